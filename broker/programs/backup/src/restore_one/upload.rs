//! Uploads a stream or cache to the brokers: each shard after its history, and then the Kafka groups.

use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use felix_backup::{Failure, Selection};
use felix_controlplane_client::routes::quote;
use felix_meta::ResourceId;
use felix_meta::backup::RestoredGroups;
use felix_meta::http::RestoreEnd;
use felix_model::{ShardIndex, StreamId};
use http_body::Frame;
use http_body_util::StreamBody;

use crate::create::{Cluster, RETRY_TIME, send, warn_of_retry};

const CHUNK_BYTES: usize = 1 << 20;

pub(super) struct Uploader<'a> {
    pub(super) cluster: &'a Cluster<'a>,
    pub(super) selection: &'a Selection<'a>,
    pub(super) target: &'a RestoreEnd,
}

/// The outcome of the uploads.
#[derive(Default)]
pub(super) struct Uploaded {
    pub(super) kafka_groups: Vec<String>,
    pub(super) warnings: Vec<String>,
}

/// One request, which goes to the leader of a shard.
struct Upload<'a> {
    route: &'static str,
    /// The stream or cache whose shard decides the broker.
    led_by: &'a ResourceId,
    shard: ShardIndex,
    /// Further parameters, each with its `&`.
    query: String,
    content: Content,
}

enum Content {
    Archive(Arc<File>),
    Object(Bytes),
}

impl Uploader<'_> {
    pub(super) async fn upload_all(&self, accept_loss: bool) -> Result<Uploaded, Failure> {
        let mut uploaded = Uploaded::default();
        self.selection.begin_reading();
        for shard in &self.selection.shards {
            let archive = self.selection.read(shard).await?;
            let uploading = self.upload_shard(shard.index, archive, accept_loss);
            uploaded.warnings.extend(Box::pin(uploading).await?);
        }
        self.selection.end_reading();
        for shard in &self.selection.groups {
            let archive = self.selection.read(shard).await?;
            let groups = Box::pin(self.upload_groups(shard.index, archive)).await?;
            uploaded.kafka_groups.extend(groups.restored);
            let refused = groups.refused.into_iter();
            let warning =
                |(group, why)| format!("the Kafka group {group:?} is not restored: {why}");
            uploaded.warnings.extend(refused.map(warning));
        }
        uploaded.kafka_groups.sort();
        Ok(uploaded)
    }

    /// Returns a warning for each damaged object of history, which must not prevent the restore of everything else.
    async fn upload_shard(
        &self,
        shard: ShardIndex,
        archive: File,
        accept_loss: bool,
    ) -> Result<Vec<String>, Failure> {
        let led_by = &self.target.resource;
        let warnings = RefCell::new(Vec::new());
        let upload_object = async |name: &str, object| {
            let upload = Upload {
                route: "upload-history",
                led_by,
                shard,
                query: format!("&object={}", quote(name)),
                content: Content::Object(object),
            };
            match self.send(&upload).await {
                Err(Failure::Damaged(why)) => {
                    warnings
                        .borrow_mut()
                        .push(format!("{why}; it is left out, and readers stop there"));
                    Ok(())
                }
                sent => sent.map(drop),
            }
        };
        let history = self
            .selection
            .for_each_history_object(&archive, accept_loss, upload_object);
        let start = Box::pin(history).await?;
        let upload = Upload {
            route: "upload",
            led_by,
            shard,
            query: start
                .map(|start| format!("&start={}", start.0))
                .unwrap_or_default(),
            content: Content::Archive(Arc::new(archive)),
        };
        self.send(&upload).await?;
        Ok(warnings.take())
    }

    async fn upload_groups(
        &self,
        shard: ShardIndex,
        archive: File,
    ) -> Result<RestoredGroups, Failure> {
        let upload = Upload {
            route: "upload-groups",
            led_by: &ResourceId::Stream(StreamId::kafka_groups()),
            shard,
            query: String::new(),
            content: Content::Archive(Arc::new(archive)),
        };
        let answer = self.send(&upload).await?;
        Ok(serde_json::from_slice(&answer).map_err(io::Error::from)?)
    }

    /// Sends a request, and retries for a while if the leader is unavailable. Returns the body of the answer.
    async fn send(&self, upload: &Upload<'_>) -> Result<Bytes, Failure> {
        let name = format!("{}/{}", upload.led_by, upload.shard);
        let mut deadline = None;
        loop {
            let why = match Box::pin(self.try_send(upload)).await {
                Err(Failure::Unavailable(why)) => format!("cannot upload {name}: {why}"),
                Err(Failure::Damaged(why)) => {
                    return Err(Failure::Damaged(format!("{name}: {why}")));
                }
                Err(Failure::Conflict { code, message }) => {
                    let message = format!("cannot upload {name}: {message}");
                    return Err(Failure::Conflict { code, message });
                }
                outcome => return outcome,
            };
            if deadline.is_none() {
                warn_of_retry(&why);
            }
            if *deadline.get_or_insert_with(|| Instant::now() + RETRY_TIME) < Instant::now() {
                return Err(Failure::Unavailable(format!("{why}; nothing was restored")));
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    async fn try_send(&self, upload: &Upload<'_>) -> Result<Bytes, Failure> {
        let Self {
            cluster,
            selection,
            target,
        } = self;
        let catalogue = cluster.try_catalogue().await?;
        let brokers = catalogue.cluster();
        let assignment = brokers.assignment(upload.led_by, upload.shard);
        let Some(leader) = assignment.and_then(|it| brokers.broker(it.leader)) else {
            return Err(Failure::Conflict {
                code: "restore_overtaken",
                message: "it was removed during the restore".into(),
            });
        };
        let (bytes, body) = match &upload.content {
            Content::Archive(archive) => (archive.metadata()?.len(), body_of(Arc::clone(archive))),
            Content::Object(object) => (object.len() as u64, object.clone().into()),
        };
        let route = format!(
            "{}?resource={}&incarnation={}&shard={}&source={}&source_incarnation={}&bytes={bytes}{}",
            upload.route,
            quote(&target.resource.to_string()),
            target.incarnation,
            upload.shard,
            quote(&selection.record.id().to_string()),
            selection.record.incarnation(),
            upload.query,
        );
        let request = cluster.post(leader, &route).await?.body(body);
        let answering = async {
            let answer = send(request).await?.bytes().await;
            answer.map_err(|error| Failure::Unavailable(error.to_string()))
        };
        cluster.unless_down(leader, answering).await
    }
}

fn body_of(archive: Arc<File>) -> reqwest::Body {
    let mut position = 0;
    let mut read = move || -> io::Result<Option<Frame<Bytes>>> {
        let mut chunk = vec![0; CHUNK_BYTES];
        let count = archive.read_at(&mut chunk, position)?;
        chunk.truncate(count);
        position += count as u64;
        Ok((count > 0).then(|| Frame::data(chunk.into())))
    };
    let frames = std::iter::from_fn(move || read().transpose());
    reqwest::Body::wrap(StreamBody::new(futures_util::stream::iter(frames)))
}
