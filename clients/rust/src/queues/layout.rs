//! Reads a queue's description from the catalogue, and chooses the shards of its jobs by it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use felix_model::Remedy;
use felix_model::routing::job_home;
use felix_wire::error::{Code, Failure};
use tokio::time::Instant;

use super::add::CheckedJob;
use super::{KEEP_DEFAULT, Queue, Shared};
use crate::backoff;
use crate::catalogue::{StreamDescription, StreamSettings, SyncMode};
use crate::error::{CallFailed, Refused};
use crate::limits::METADATA_TTL;

/// A queue's stream.
#[derive(Debug)]
pub(super) struct Layout {
    pub(super) stream: StreamDescription,
}

/// The layout that a queue has last read.
#[derive(Debug, Default)]
pub(super) struct KnownLayout {
    last: Option<Arc<Layout>>,
    /// `None` if a refusal has put the layout in doubt.
    fresh_until: Option<Instant>,
}

/// What to do about a missing queue, if the options allow creating it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WhenMissing {
    Create,
    /// Creates it only if this handle has never seen it.
    Fail,
}

impl Queue {
    pub(super) async fn layout(&self, missing: WhenMissing) -> Result<Arc<Layout>, CallFailed> {
        match self.fresh_layout() {
            Some(layout) => Ok(layout),
            None => Box::pin(self.refresh_layout(missing)).await,
        }
    }

    pub(super) fn fresh_layout(&self) -> Option<Arc<Layout>> {
        let known = self.0.layout.lock();
        known.last.clone().filter(|_| known.is_fresh())
    }

    pub(super) fn last_layout(&self) -> Option<Arc<Layout>> {
        self.0.layout.lock().last.clone()
    }

    /// Makes the next call read the catalogue.
    pub(super) fn doubt_layout(&self) {
        self.0.layout.lock().fresh_until = None;
    }

    async fn refresh_layout(&self, missing: WhenMissing) -> Result<Arc<Layout>, CallFailed> {
        let read = async {
            let _opening = self.0.opening.lock().await;
            if let Some(layout) = self.fresh_layout() {
                return Ok(layout);
            }
            let may_create = missing == WhenMissing::Create || self.last_layout().is_none();
            let mut stream = self.0.client.known_stream(self.name()).await?;
            if stream.is_none() && may_create && self.0.options.creates {
                stream = self.create().await?;
            }
            self.learn(stream)
        };
        // During an outage, each caller would otherwise wait for the time-outs of all those before it.
        let read = tokio::time::timeout(2 * self.request_timeout(), read).await;
        read.unwrap_or_else(|_| {
            let why = "the queue could not be opened in time".to_owned();
            Err(CallFailed::NotSent { why })
        })
    }

    async fn create(&self) -> Result<Option<StreamDescription>, CallFailed> {
        let Shared { client, name, .. } = &*self.0;
        let keep = self.0.options.keep.unwrap_or(KEEP_DEFAULT);
        let settings = StreamSettings::default().sync(SyncMode::OnCommit);
        let settings = settings.queue(self.group().name(), keep);
        match client.create_stream(name, &settings).await {
            // Another program has just created it with other settings.
            Err(failed) if failed.code() == "already_exists" => {}
            created => drop(created?),
        }
        client.known_stream(name).await
    }

    /// Checks that the stream is fit for jobs, and remembers it.
    pub(super) fn learn(
        &self,
        stream: Option<StreamDescription>,
    ) -> Result<Arc<Layout>, CallFailed> {
        let Shared { name, options, .. } = &*self.0;
        let Some(stream) = stream else {
            let message = match options.creates {
                true => format!("the queue {name} was deleted"),
                false => format!("there is no queue {name}; set the option `create`"),
            };
            return Err(Refused::by_client("not_found", message).into());
        };
        if !stream.durable || stream.compact {
            let message = format!(
                "the stream {name} could lose jobs; a queue must be durable, and not compacted"
            );
            return Err(Refused::invalid_argument(message).into());
        }
        if let Some(queue) = &stream.queue {
            if options.group.is_none() {
                let group = self.0.client.group(name, &queue.group)?;
                self.0.catalogued_group.get_or_init(|| group);
            }
            if let Some(keep) = options.keep
                && keep.as_millis() != queue.keep.as_millis()
                && !self.0.has_warned_of_keep.swap(true, Relaxed)
            {
                tracing::warn!(
                    "the queue {name} keeps its jobs for {:?}, so this program's keep of {keep:?} has no effect; {}",
                    queue.keep,
                    Remedy::ChangeKeep { name }
                );
            }
        }
        let layout = Arc::new(Layout { stream });
        *self.0.layout.lock() = KnownLayout {
            last: Some(Arc::clone(&layout)),
            fresh_until: Some(Instant::now() + METADATA_TTL),
        };
        Ok(layout)
    }
}

impl KnownLayout {
    fn is_fresh(&self) -> bool {
        self.fresh_until.is_some_and(|until| Instant::now() < until)
    }
}

impl Layout {
    /// The shard that knows an id.
    pub(super) fn home(&self, id: &str) -> u32 {
        job_home(id.as_bytes(), self.stream.first_shards).0
    }

    /// Chooses a job's shard, and draws an id if the job needs one. `turn` spreads the jobs without a key.
    pub(super) fn place(&self, job: &mut CheckedJob, turn: u64) -> u32 {
        let stream = &self.stream;
        let shard = match (&job.wire.key, &job.wire.id) {
            (Some(key), _) => stream.routing.shard(Some(key), stream.shards).0,
            (None, Some(id)) => self.home(id.as_str()),
            (None, None) if stream.spread_keyless => {
                let shards = match job.needs_id {
                    true => stream.first_shards,
                    false => stream.shards,
                };
                u32::try_from(turn % u64::from(shards.max(1))).unwrap_or(0)
            }
            (None, None) => 0,
        };
        if job.needs_id && job.wire.id.is_none() {
            job.wire.id = Some(self.draw_id(job.entropy, shard).into());
        }
        shard
    }

    /// A random id whose home is `shard`, if that shard is a home at all.
    fn draw_id(&self, entropy: u128, shard: u32) -> String {
        let mut number = entropy;
        loop {
            let id = format!("{number:032x}");
            if shard >= self.stream.first_shards || self.home(&id) == shard {
                return id;
            }
            number = number.wrapping_add(backoff::random().into());
        }
    }

    /// Refuses a job that the broker would refuse, together with all others of its request.
    pub(super) fn check_size(&self, job: &CheckedJob) -> Result<(), CallFailed> {
        let length = |value: Option<Bytes>| value.map_or(0, |it| it.len());
        let headers = job.wire.headers.iter();
        let headers: usize = headers.map(|it| 2 + it.key.len() + length(it.value)).sum();
        let size = job.wire.value.len() + headers;
        let limit = self.stream.max_record_bytes as usize;
        if size <= limit {
            return Ok(());
        }
        let message = format!(
            "with its headers, the job's data has {size} bytes, but the stream's limit is {limit}"
        );
        let failure = Failure::new(Code::LimitExceeded, message).with_reason("record_bytes");
        Err(Refused::from(failure).into())
    }
}
