//! A webhook relay: it stores each request in a stream, answers, and then delivers it to every endpoint.
//!
//! Each endpoint has a consumer group of its own, so one that is down delays no other. The broker keeps the retries
//! and the dead letters. See docs/guides/webhook-relay.md.

use std::error::Error;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::routing::post;
use bytes::Bytes;
use clap::Parser;
use felix_client::{Client, Group, GroupRecord, Publisher, Record, RetryPolicy};
use felix_pipeline::failure::Outcome;
use felix_pipeline::webhook::{Targets, Webhook};
use futures_util::future::try_join_all;
use serde::Deserialize;

/// Leaves space for headers within a stream's default record limit.
const BODY_BYTES_MAX: usize = 1_000_000;
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Stores webhooks in a Felix stream and delivers them to each endpoint.
#[derive(Parser)]
struct Arguments {
    /// The relay's settings, as YAML
    file: PathBuf,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    listen: SocketAddr,
    stream: String,
    attempts: Option<u32>,
    backoff: Option<String>,
    endpoints: Vec<Endpoint>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Endpoint {
    /// Also the name of its group.
    name: String,
    url: String,
    secret_file: PathBuf,
    #[serde(default)]
    allow_private: bool,
}

#[tokio::main]
async fn main() {
    felix_process::log_to_stderr();
    if let Err(error) = Box::pin(relay(Arguments::parse().file)).await {
        eprintln!("error: {error}");
        std::process::exit(1);
    }
}

async fn relay(file: PathBuf) -> Result<(), Box<dyn Error>> {
    let read = |path: &PathBuf| {
        felix_process::text::read(path, FILE_BYTES_MAX)
            .map_err(|error| format!("{}: {error}", path.display()))
    };
    let settings: Settings = serde_saphyr::from_str(&read(&file)?)?;
    let mut webhooks = Vec::new();
    for endpoint in &settings.endpoints {
        let secret = read(&file.with_file_name("").join(&endpoint.secret_file))?;
        let targets = if endpoint.allow_private {
            Targets::Any
        } else {
            Targets::Public
        };
        let webhook = Webhook::new(&endpoint.url, Some(secret.trim()), targets);
        webhooks.push(Arc::new(
            webhook.map_err(|failure| format!("{}: {failure}", endpoint.name))?,
        ));
    }
    let client = felix_client::connect().await?;
    let mut deliveries = Vec::new();
    for (endpoint, webhook) in settings.endpoints.iter().zip(webhooks) {
        let worker = group(&client, &settings, &endpoint.name)
            .await?
            .worker(&format!("relay-{:x}", getrandom::u64()?));
        deliveries.push(
            worker
                .concurrency(8)
                .run_until(felix_process::stop_signal(), move |record| {
                    deliver(webhook.clone(), record)
                }),
        );
    }
    let router = Router::new()
        .route("/", post(store))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX));
    let listener = tokio::net::TcpListener::bind(settings.listen).await?;
    println!("listening on {}", listener.local_addr()?);
    let server = axum::serve(
        listener,
        router.with_state(client.publisher(&settings.stream)?),
    );
    tokio::spawn(server.into_future());
    try_join_all(deliveries).await?;
    Ok(())
}

async fn group(client: &Client, settings: &Settings, name: &str) -> Result<Group, Box<dyn Error>> {
    let mut policy = RetryPolicy::default();
    policy.attempts = settings.attempts.unwrap_or(12);
    policy.backoff = felix_process::duration(settings.backoff.as_deref().unwrap_or("5s"))?;
    policy.backoff_max = policy.backoff.max(Duration::from_secs(3600));
    let group = client.group(&settings.stream, name)?;
    group.set_settings(group.settings().await?).await?;
    for shard in 0..group.shards().await? {
        group.set_retry_policy(shard, Some(policy)).await?;
    }
    Ok(group)
}

/// Answers 202 only after the stream has stored the request.
async fn store(
    State(publisher): State<Publisher>,
    headers: HeaderMap,
    body: Bytes,
) -> (StatusCode, String) {
    let Ok(random) = getrandom::u64() else {
        return (StatusCode::SERVICE_UNAVAILABLE, String::new());
    };
    let id = format!("msg_{random:016x}");
    let mut record = Record::new(body).key(id.clone());
    if let Some(content_type) = headers.get(header::CONTENT_TYPE) {
        record = record.header("content-type", content_type.as_bytes().to_vec());
    }
    match publisher.publish(record).await {
        Ok(_) => (StatusCode::ACCEPTED, id),
        Err(error) => {
            tracing::warn!(%error, "a request was not stored");
            (
                StatusCode::SERVICE_UNAVAILABLE,
                "not stored; send it again".to_owned(),
            )
        }
    }
}

async fn deliver(webhook: Arc<Webhook>, record: GroupRecord) -> Outcome {
    let id = String::from_utf8_lossy(record.key.as_deref().unwrap_or_default());
    let content_type = record
        .headers
        .iter()
        .find(|(name, _)| name == "content-type");
    let content_type =
        content_type.and_then(|(_, value)| std::str::from_utf8(value.as_ref()?).ok());
    webhook
        .post(&id, content_type, record.value.clone().unwrap_or_default())
        .await
}
