//! Publishes one record.

use std::time::Instant;

use axum::Json;
use axum::extract::Path;
use axum::http::StatusCode;
use bytes::Bytes;
use felix_client::Record;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::caller::Caller;
use super::limits::HEADERS;
use super::refusal::Refusal;
use super::repeats::{Once, Outcome};
use super::shown::bytes_of;

/// The record to publish, with its bytes as base64.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NewRecord {
    key: Option<String>,
    #[serde(default)]
    headers: Vec<Header>,
    value: String,
    once: Option<Once>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Header {
    name: String,
    value: String,
}

/// The shard and offset of the published record.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
pub(super) struct Published {
    shard: u32,
    #[schema(required)]
    offset: Option<u64>,
}

/// Publishes a record, and replies once the broker has acknowledged it.
pub(super) async fn publish(
    caller: Caller,
    Path((namespace, stream)): Path<(String, String)>,
    Json(mut wanted): Json<NewRecord>,
) -> Result<Json<Published>, Refusal> {
    let outcome = match wanted.once.take() {
        Some(once) => caller
            .person
            .publishes
            .lock()
            .outcome(once, Instant::now())?,
        None => Outcome::default(),
    };
    // The task outlives a page that disconnects, so that the next attempt finds the outcome.
    let attempt = tokio::spawn(async move {
        let mut outcome = outcome.lock().await;
        if let Some(earlier) = outcome.clone() {
            return earlier;
        }
        let sent = send(&caller, &namespace, &stream, wanted).await;
        if !sent.as_ref().is_err_and(Refusal::is_later) {
            *outcome = Some(sent.clone());
        }
        sent
    });
    let stopped = |why| Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, "outcome_unknown", why);
    attempt.await.map_err(stopped)?.map(Json)
}

async fn send(
    caller: &Caller,
    namespace: &str,
    stream: &str,
    wanted: NewRecord,
) -> Result<Published, Refusal> {
    if wanted.headers.len() > HEADERS {
        return Err(Refusal::invalid(format!(
            "the console can publish at most {HEADERS} headers in a record"
        )));
    }
    let key = wanted
        .key
        .as_deref()
        .map(|key| bytes_of(key, "the key"))
        .transpose()?;
    let mut record = Record::new(bytes_of(&wanted.value, "the value")?);
    if let Some(key) = &key {
        record = record.key(key.clone());
    }
    for header in wanted.headers {
        let value = bytes_of(&header.value, "a header")?;
        record = record.header(Bytes::from(header.name), value);
    }
    let client = caller.client(namespace).await?;
    let width = client.stream_shards(stream).await?;
    let shard = width.choose_shard(key.as_deref());
    let published = match key {
        Some(_) => client.publish(stream, record).await?,
        None => {
            client
                .publisher(stream)?
                .shard(shard)
                .publish(record)
                .await?
        }
    };
    Ok(Published {
        shard,
        offset: published.offset,
    })
}
