//! Job queues with ids, status, progress and results.
//!
//! A queue is a stream and a group. A job's state comes from the group, and the rest from a cache (`store.rs`).

mod add;
mod handle;
mod search;
mod store;
mod transaction;
mod work;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use felix_model::CacheName;

pub use self::add::NewJob;
pub use self::handle::{JobHandle, QueueJobState, QueueJobStatus};
use crate::catalogue::{CacheSettings, StreamDescription, StreamSettings, SyncMode};
use crate::client::Client;
use crate::error::{CallFailed, Refused};
use crate::groups::Group;
use crate::keyed::Cache;

/// The header that holds the id of a job that was delayed or given an id.
const ID_HEADER: &str = "felix-job-id";

const GROUP_DEFAULT: &str = "workers";

const KEEP_DEFAULT: Duration = Duration::from_secs(24 * 3_600);

/// A shorter time could end before a waiting caller has read the result.
const KEEP_MIN: Duration = Duration::from_secs(1);

/// The options of a queue. The programs that add its jobs and those that run them should agree on them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[must_use]
pub struct QueueOptions {
    group: String,
    creates: bool,
    keep: Duration,
    keeps_results: bool,
}

/// A job queue. Clones share their producer, so make it once. Made by [`Client::queue`].
///
/// ```no_run
/// # use felix_client::{Client, Error, QueueOptions};
/// # async fn example(client: Client) -> Result<(), Error> {
/// let emails = client.queue("emails", QueueOptions::default().create(true))?;
/// let job = emails.add("ann").await?;
/// let worker = client.worker("worker-1");
/// let worker = worker.serve_queue(&emails, None, async |_job| Ok(Some("sent".into())));
/// worker.until_empty().run().await?;
/// assert_eq!(job.result().await?.as_deref(), Some(&b"sent"[..]));
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Queue(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    client: Client,
    name: String,
    options: QueueOptions,
    group: Group,
    cache: Cache,
    /// Whether the stream was found fit for jobs, and has not been missed since.
    is_open: AtomicBool,
    /// Lets concurrent adds share one check of the stream.
    opening: tokio::sync::Mutex<()>,
}

impl Default for QueueOptions {
    fn default() -> Self {
        Self {
            group: GROUP_DEFAULT.to_owned(),
            creates: false,
            keep: KEEP_DEFAULT,
            keeps_results: true,
        }
    }
}

impl QueueOptions {
    /// The group that runs the jobs; `workers` by default.
    pub fn group(mut self, name: impl Into<String>) -> Self {
        self.group = name.into();
        self
    }

    /// Whether to create the stream and its cache on first use, if they are missing. Both then flush `on_commit`.
    pub fn create(mut self, creates: bool) -> Self {
        self.creates = creates;
        self
    }

    /// How long results and progress are kept, and ids after their job was due; a day by default.
    pub fn keep(mut self, keep: Duration) -> Self {
        self.keep = keep;
        self
    }

    /// Whether workers store results, which costs one write for each job. They do by default.
    pub fn results(mut self, keeps_results: bool) -> Self {
        self.keeps_results = keeps_results;
        self
    }
}

impl Client {
    /// Returns the queue that consists of the stream `name` and the cache `name.jobs`. It makes no call yet.
    ///
    /// # Errors
    /// The code is `invalid_argument` for a bad name or option.
    pub fn queue(&self, name: &str, options: QueueOptions) -> Result<Queue, CallFailed> {
        if options.keep < KEEP_MIN {
            return Err(Refused::invalid_argument("keep must be at least a second").into());
        }
        let cache = cache_name(name);
        if let Err(why) = CacheName::new(&cache) {
            let message = format!("name is invalid for the queue's cache {cache:?}: {why}");
            return Err(Refused::invalid_argument(message).into());
        }
        Ok(Queue(Arc::new(Shared {
            client: self.clone(),
            name: name.to_owned(),
            group: self.group(name, &options.group)?,
            cache: self.cache(&cache)?,
            options,
            is_open: AtomicBool::new(false),
            opening: tokio::sync::Mutex::default(),
        })))
    }
}

impl Queue {
    /// The name of the queue and its stream.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// The queue's group, which has its retry policy, limits and dead letters, and can be paused.
    #[must_use]
    pub fn group(&self) -> &Group {
        &self.0.group
    }

    /// Describes the stream, after creating the queue if it is missing and the options allow that. The queue's other
    /// methods do this by themselves, but those of its [group](Self::group) do not.
    pub async fn open(&self) -> Result<StreamDescription, CallFailed> {
        let Shared { client, name, .. } = &*self.0;
        // A scheduled job is appended only after a flush, and a result must be as safe as its job's acknowledgement.
        let sync = SyncMode::OnCommit;
        if self.0.options.creates {
            let cache = cache_name(name);
            if client.known_cache(&cache).await?.is_none() {
                let settings = CacheSettings::default().sync(sync);
                client.create_cache(&cache, &settings).await?;
            }
            if client.known_stream(name).await?.is_none() {
                let settings = StreamSettings::default().sync(sync);
                client.create_stream(name, &settings).await?;
            }
        }
        let Some(stream) = client.known_stream(name).await? else {
            let message = format!("there is no queue {name}; set the option `create`");
            return Err(Refused::by_client("not_found", message).into());
        };
        if !stream.durable || stream.compact {
            let message = format!(
                "the stream {name} could lose jobs; a queue must be durable, and not compacted"
            );
            return Err(Refused::invalid_argument(message).into());
        }
        Ok(stream)
    }
}

fn cache_name(queue: &str) -> String {
    format!("{queue}.jobs")
}
