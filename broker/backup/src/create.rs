//! Copies each shard from its leader, and then the ledger.
//!
//! Copying the shards in the order of [`Turn`] keeps the backup consistent. A cluster that uses transactions needs more
//! steps, which are in `ends.rs`. The ledger is copied last, so it lists every stream that was copied. Then everything
//! is read back and checked.

mod ends;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use felix_controlplane_client::{Api, CallFailed, TokenSource};
use felix_meta::backup::{ShardEnd, Turn};
use felix_meta::{BrokerRecord, Catalogue, ResourceId};
use felix_model::ShardIndex;
use felix_process::tls;
use futures_util::{StreamExt as _, TryStreamExt as _};
use object_store::ObjectStoreExt as _;
use object_store::buffered::BufWriter;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tokio::io::AsyncWriteExt as _;
use tokio::sync::Mutex;

use crate::manifest::{Manifest, Part, hex};
use crate::store::Store;
use crate::{Failure, restore};

const SHARDS_AT_ONCE: usize = 4;
/// The most attempts at copying the shards before the backup fails.
const ATTEMPTS: u32 = 3;
/// How long to keep retrying a shard whose copy fails, for example while its leader changes.
const RETRY_TIME: Duration = Duration::from_secs(60);
const TOKEN_CACHE_TIME: Duration = Duration::from_secs(20);
const UPLOAD_PART_BYTES_MIN: u64 = 16 << 20;
/// Half of the parts that S3 allows in one upload, because an archive's size is only an estimate.
const UPLOAD_PARTS_MAX: u64 = 5000;

#[derive(Debug)]
pub(crate) struct Cluster {
    api: Api,
    http: reqwest::Client,
    token: Mutex<Option<(Instant, String)>>,
    next_part: AtomicUsize,
}

type Shard = (ResourceId, ShardIndex);

pub(crate) async fn run(cluster: &Cluster, to: &str) -> Result<Manifest, Failure> {
    let began_ms = felix_process::unix_ms();
    let catalogue = cluster.catalogue().await?;
    if !catalogue.cluster().is_formed() {
        return Err(Failure::Invalid(
            "this is not a cluster; `felixctl backup` copies a single node".into(),
        ));
    }
    let store = &Store::create(to).await?;
    let mut parts = cluster.copy_all(store).await?;
    parts.push(cluster.copy_ledger(store).await?);
    let manifest = Manifest::new(began_ms, parts);
    // The backup's disk is more likely to have free space than the temporary directory.
    let room = if to.contains("://") {
        std::env::temp_dir()
    } else {
        PathBuf::from(to)
    };
    match restore::verify(store, &manifest, &room).await {
        Ok(()) => manifest.write(store).await?,
        Err(Failure::Damaged(why)) => return Err(Failure::CheckFailed(why)),
        Err(failure) => return Err(Failure::CheckFailed(failure.to_string())),
    }
    Manifest::read(store).await
}

impl Cluster {
    pub(crate) fn new(url: &str, ca_file: &Path) -> Result<Self, Failure> {
        let bad_ca = |error: &dyn std::fmt::Display| {
            Failure::Invalid(format!("{}: {error}", ca_file.display()))
        };
        let ca = tls::read_pem(ca_file).map_err(|error| bad_ca(&error))?;
        let api = Api::trusting(url, TokenSource::None, &ca)
            .map_err(|error| Failure::Invalid(error.to_string()))?;
        let roots = tls::parse_certificates(&ca).map_err(|error| bad_ca(&error))?;
        let roots: Result<Vec<_>, _> = roots
            .iter()
            .map(|root| reqwest::Certificate::from_der(root))
            .collect();
        let http = reqwest::Client::builder()
            .tls_certs_only(roots.map_err(|error| bad_ca(&error))?)
            .no_proxy()
            .connect_timeout(Duration::from_secs(5))
            // A host sends nothing while it copies a large shard, so only keepalives can detect a dead host.
            .tcp_keepalive(Duration::from_secs(15))
            .read_timeout(Duration::from_secs(6 * 3600))
            .build()
            .map_err(|error| bad_ca(&error))?;
        Ok(Self {
            api,
            http,
            token: Mutex::default(),
            next_part: AtomicUsize::new(0),
        })
    }

    /// Copies every durable shard, and starts over if the copies are inconsistent with each other.
    async fn copy_all(&self, store: &Store) -> Result<Vec<Part>, Failure> {
        let mut attempts = 0;
        loop {
            let copied = match self.uses_transactions().await? {
                true => self.copy_at_one_moment(store).await,
                false => self.copy_in_order(store).await,
            };
            attempts += 1;
            match copied {
                Err(Failure::StartOver(why)) if attempts < ATTEMPTS => {
                    eprintln!("starting over: {why}");
                    let mut objects = store.objects.list(None);
                    while let Some(object) = objects.try_next().await? {
                        store.objects.delete(&object.location).await?;
                    }
                }
                copied => return copied,
            }
        }
    }

    /// Copies each shard up to its current end.
    async fn copy_in_order(&self, store: &Store) -> Result<Vec<Part>, Failure> {
        let mut parts = Vec::new();
        for turn in Turn::ALL {
            // Reload the catalogue, because the consumer positions just copied may refer to new streams.
            let catalogue = self.catalogue().await?;
            let shards = durable_shards(&catalogue).filter(|it| Turn::of(&it.0) == turn);
            let shards = shards.map(|shard| (shard, None)).collect();
            parts.extend(self.copy_shards(&catalogue, shards, store).await?);
        }
        Ok(parts)
    }

    /// Copies shards. A shard that is paired with a `ShardEnd` is copied only up to that end.
    async fn copy_shards(
        &self,
        catalogue: &Catalogue,
        shards: Vec<(Shard, Option<ShardEnd>)>,
        store: &Store,
    ) -> Result<Vec<Part>, Failure> {
        let copies = futures_util::stream::iter(shards).map(|(shard, until)| async move {
            let number = self.next_part.fetch_add(1, Ordering::Relaxed);
            let object = format!("shard-{number:06}.tar");
            self.copy_shard(catalogue, (&shard, until), store, &object)
                .await
        });
        let copied: Vec<Option<Part>> = copies
            .buffer_unordered(SHARDS_AT_ONCE)
            .try_collect()
            .await?;
        Ok(copied.into_iter().flatten().collect())
    }

    /// Copies one shard from its leader. Returns `None` if its stream or cache was deleted meanwhile.
    async fn copy_shard(
        &self,
        first: &Catalogue,
        ((resource, index), until): (&Shard, Option<ShardEnd>),
        store: &Store,
        object: &str,
    ) -> Result<Option<Part>, Failure> {
        let holds = format!("{resource}/{index}");
        // Omit `until` when it is not needed, because hosts of older releases reject unknown fields.
        let body = match until {
            Some(until) => json!({ "resource": resource, "shard": index, "until": until }),
            None => json!({ "resource": resource, "shard": index }),
        };
        let (mut newer, mut deadline) = (None, None);
        loop {
            let cluster = newer.as_ref().unwrap_or(first).cluster();
            let Some(assignment) = cluster.assignment(resource, *index) else {
                return Ok(None);
            };
            let leader = cluster.broker(assignment.leader).ok_or_else(|| {
                Failure::Unavailable(format!(
                    "the backup is incomplete: no broker leads {holds}; run `felixctl doctor`"
                ))
            })?;
            let why = match self.download(leader, "shard", &body, store, object).await {
                Ok(part) => return Ok(Some(Part { holds, ..part })),
                Err(Failure::Unavailable(why)) => why,
                Err(Failure::StartOver(why)) => {
                    return Err(Failure::StartOver(format!("{holds}: {why}")));
                }
                Err(failure) => return Err(failure),
            };
            if *deadline.get_or_insert_with(|| Instant::now() + RETRY_TIME) < Instant::now() {
                let name = &leader.spec.node_id;
                return Err(Failure::Unavailable(format!(
                    "the backup is incomplete: {name} cannot send {holds}: {why}"
                )));
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
            newer = self.catalogue().await.ok().or(newer);
        }
    }

    /// Any member of the control plane can send the ledger.
    async fn copy_ledger(&self, store: &Store) -> Result<Part, Failure> {
        let mut failure = Failure::Unavailable("no host is live".into());
        for broker in self
            .catalogue()
            .await?
            .cluster()
            .brokers()
            .filter(|broker| broker.is_live())
        {
            match self
                .download(broker, "ledger", &json!({}), store, "ledger.tar")
                .await
            {
                Ok(part) => return Ok(part),
                Err(next) => failure = next,
            }
        }
        Err(failure)
    }

    async fn request(
        &self,
        to: &BrokerRecord,
        kind: &str,
        body: &Value,
    ) -> Result<reqwest::RequestBuilder, Failure> {
        let spec = &to.spec;
        let url = felix_meta::installation::host_url(&spec.client_addr, spec.kafka_addr.as_deref());
        let url = url.ok_or_else(|| {
            Failure::Unavailable(format!("{} does not run in felix-host", spec.node_id))
        })?;
        let request = self.http.post(format!("{url}/v1/backup/{kind}"));
        Ok(request.bearer_auth(self.token().await?).json(body))
    }

    async fn download(
        &self,
        from: &BrokerRecord,
        kind: &str,
        body: &Value,
        store: &Store,
        object: &str,
    ) -> Result<Part, Failure> {
        let mut response = send(self.request(from, kind, body).await?).await?;
        let size = response
            .headers()
            .get("x-felix-log-bytes")
            .and_then(|size| size.to_str().ok()?.parse::<u64>().ok());
        let part_bytes = (size.unwrap_or(0) / UPLOAD_PARTS_MAX).max(UPLOAD_PART_BYTES_MIN);
        let mut upload = BufWriter::with_capacity(
            Arc::clone(&store.objects),
            object.into(),
            part_bytes as usize,
        )
        .with_max_concurrency(2);
        let (mut digest, mut bytes) = (Sha256::new(), 0);
        let relayed = async {
            while let Some(chunk) = response.chunk().await.map_err(unavailable)? {
                digest.update(&chunk);
                bytes += chunk.len() as u64;
                upload.put(chunk).await?;
            }
            Ok::<_, Failure>(())
        };
        if let Err(failure) = relayed.await {
            // Ignore a failure to abort, so that the original error is reported.
            let _ = upload.abort().await;
            return Err(failure);
        }
        upload.shutdown().await?;
        Ok(Part {
            object: object.into(),
            holds: kind.into(),
            bytes,
            sha256: hex(digest),
        })
    }

    async fn catalogue(&self) -> Result<Catalogue, Failure> {
        match self
            .api
            .with_token(TokenSource::fixed(&self.token().await?))
            .catalogue()
            .await
        {
            Ok(snapshot) => Ok(snapshot.catalogue),
            Err(
                error @ CallFailed::Refused {
                    status: 401 | 403, ..
                },
            ) => Err(Failure::Refused(error.to_string())),
            Err(error) => Err(Failure::Unavailable(error.to_string())),
        }
    }

    /// Gets a token from `felixctl`, and caches it briefly. A backup can outlast a token, and `felixctl` can renew
    /// every kind of token.
    async fn token(&self) -> Result<String, Failure> {
        let mut cached = self.token.lock().await;
        if let Some((fetched, token)) = &*cached
            && fetched.elapsed() < TOKEN_CACHE_TIME
        {
            return Ok(token.clone());
        }
        let mut felixctl = tokio::process::Command::new("felixctl");
        let output = felixctl
            .args(["token", "show", "--controlplane"])
            .output()
            .await;
        let output =
            output.map_err(|error| Failure::Invalid(format!("felixctl cannot be run: {error}")))?;
        let text = |bytes: &[u8]| {
            String::from_utf8_lossy(bytes)
                .trim()
                .trim_start_matches("error: ")
                .to_owned()
        };
        match output.status.code() {
            Some(0) => Ok(cached
                .insert((Instant::now(), text(&output.stdout)))
                .1
                .clone()),
            Some(5 | 6) => Err(Failure::Unavailable(text(&output.stderr))),
            _ => Err(Failure::Refused(text(&output.stderr))),
        }
    }
}

fn durable_shards(catalogue: &Catalogue) -> impl Iterator<Item = Shard> {
    let in_memory = |resource: &ResourceId| {
        let [_, tenant, namespace, name] = resource.parts();
        match resource {
            ResourceId::Stream(_) => catalogue
                .stream(tenant, namespace, name)
                .is_some_and(|stream| !stream.durable),
            ResourceId::Cache(_) => catalogue
                .cache(tenant, namespace, name)
                .is_some_and(|cache| !cache.durable),
        }
    };
    let durable = catalogue
        .cluster()
        .placements()
        .filter(move |(resource, _)| !in_memory(resource));
    durable.flat_map(|(resource, placement)| {
        (0..placement.shards.len() as u32).map(|index| (resource.clone(), ShardIndex(index)))
    })
}

async fn send(request: reqwest::RequestBuilder) -> Result<reqwest::Response, Failure> {
    let response = request.send().await.map_err(unavailable)?;
    match response.status().is_success() {
        true => Ok(response),
        false => Err(refusal(response).await),
    }
}

async fn refusal(response: reqwest::Response) -> Failure {
    let status = response.status();
    let body: Value = response.json().await.unwrap_or_default();
    let message = body
        .get("message")
        .and_then(Value::as_str)
        .map_or_else(|| status.to_string(), str::to_owned);
    match status.as_u16() {
        403 => Failure::Refused(message),
        409 if body.get("code") == Some(&json!("start_over")) => Failure::StartOver(message),
        _ => Failure::Unavailable(message),
    }
}

#[expect(
    clippy::needless_pass_by_value,
    reason = "it is the argument of map_err"
)]
fn unavailable(error: reqwest::Error) -> Failure {
    let cause =
        std::iter::successors(std::error::Error::source(&error), |cause| cause.source()).last();
    Failure::Unavailable(
        cause.map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}")),
    )
}
