//! Job queues with ids, status, progress and results.
//!
//! A queue is a stream and a group, and each shard knows its own jobs. `layout` finds a job's shard, `sender` and
//! `transaction` add jobs, `handle` asks about them, `work` runs them, and `adopt` takes over an older release's queue.

mod add;
mod adopt;
mod handle;
mod layout;
mod list;
mod released;
mod sender;
mod transaction;
mod turns;
mod work;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use felix_wire::error::Code;
use felix_wire::extension::requests::{Asks, NOT_ADOPTED, QueueGet, QueueGot, Text};
use felix_wire::publish::Names;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

pub use self::add::NewJob;
pub use self::adopt::Adoption;
pub use self::handle::{JobHandle, QueueJobState, QueueJobStatus};
use self::layout::{KnownLayout, WhenMissing};
pub use self::list::{QueueJob, QueueJobPage};
use self::sender::Senders;
pub(crate) use self::transaction::JobWrites;
use self::turns::Turns;
use crate::calls::{CallOptions, Repeat};
use crate::catalogue::StreamDescription;
use crate::client::Client;
use crate::error::{CallFailed, Refused};
use crate::groups::{Group, millis};

const GROUP_DEFAULT: &str = "workers";

const KEEP_DEFAULT: Duration = Duration::from_secs(24 * 3_600);

/// A shorter time could end before a waiting caller has read the result.
const KEEP_MIN: Duration = Duration::from_secs(1);

/// The pause before a call is repeated at a shard that is not ready for it.
const PAUSE: Duration = Duration::from_millis(50);

/// How many reads are under way at once when many jobs are looked up.
const READS_IN_FLIGHT: usize = 256;

/// The options of a queue.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[must_use]
pub struct QueueOptions {
    group: Option<String>,
    creates: bool,
    keep: Option<Duration>,
    keeps_results: bool,
}

/// A job queue. Clones share their requests and what they know of the queue, so make it once. Made by [`Client::queue`].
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
    /// Replaces `group` if the options name none.
    catalogued_group: OnceLock<Group>,
    layout: Mutex<KnownLayout>,
    /// Lets concurrent calls share one look at the catalogue.
    opening: tokio::sync::Mutex<()>,
    /// Lets concurrent calls share one adoption.
    adopting: tokio::sync::Mutex<()>,
    /// Whether a shard has answered a call, which shows that no adoption is needed.
    has_answered: AtomicBool,
    has_warned_of_keep: AtomicBool,
    order: Arc<CallOrder>,
}

/// What keeps a client's calls on one queue in order, whichever handle makes them.
#[derive(Debug, Default)]
struct CallOrder {
    senders: Mutex<Senders>,
    turns: Turns,
}

/// The queues for which a client has handles.
#[derive(Debug, Default)]
pub(crate) struct OpenQueues(Mutex<HashMap<Names, Weak<CallOrder>>>);

impl OpenQueues {
    fn order_of(&self, names: &Names) -> Arc<CallOrder> {
        let mut open = self.0.lock();
        if let Some(order) = open.get(names).and_then(Weak::upgrade) {
            return order;
        }
        if open.len() == open.capacity() {
            open.retain(|_, order| order.strong_count() > 0);
        }
        let order = Arc::default();
        open.insert(names.clone(), Arc::downgrade(&order));
        order
    }
}

impl Default for QueueOptions {
    fn default() -> Self {
        Self {
            group: None,
            creates: false,
            keep: None,
            keeps_results: true,
        }
    }
}

impl QueueOptions {
    /// The group that runs the jobs. By default it is the one that the queue was created with, or else `workers`.
    pub fn group(mut self, name: impl Into<String>) -> Self {
        self.group = Some(name.into());
        self
    }

    /// Whether to create the queue on first use, if it is missing. It then flushes `on_commit`. If it is deleted later,
    /// only an add or [`Queue::open`] creates it again.
    pub fn create(mut self, creates: bool) -> Self {
        self.creates = creates;
        self
    }

    /// How long a job, its id and its result are known after its end; a day by default. It applies to a new queue and to
    /// an ordinary stream. An existing queue keeps its own setting.
    pub fn keep(mut self, keep: Duration) -> Self {
        self.keep = Some(keep);
        self
    }

    /// Whether workers store results. They do by default.
    pub fn results(mut self, keeps_results: bool) -> Self {
        self.keeps_results = keeps_results;
        self
    }
}

impl Client {
    /// Returns the queue whose stream is `name`. It makes no call yet.
    ///
    /// # Errors
    /// The code is `invalid_argument` for a bad name or option.
    pub fn queue(&self, name: &str, options: QueueOptions) -> Result<Queue, CallFailed> {
        if options.keep.is_some_and(|keep| keep < KEEP_MIN) {
            return Err(Refused::invalid_argument("keep must be at least a second").into());
        }
        if let Err(why) = felix_model::StreamName::new(name) {
            return Err(Refused::invalid_argument(format!("name is invalid: {why}")).into());
        }
        Ok(Queue(Arc::new(Shared {
            client: self.clone(),
            name: name.to_owned(),
            group: self.group(name, options.group.as_deref().unwrap_or(GROUP_DEFAULT))?,
            catalogued_group: OnceLock::new(),
            options,
            layout: Mutex::default(),
            opening: tokio::sync::Mutex::default(),
            adopting: tokio::sync::Mutex::default(),
            has_answered: AtomicBool::new(false),
            has_warned_of_keep: AtomicBool::new(false),
            order: self.inner.queues.order_of(&self.named(name)?),
        })))
    }
}

impl Queue {
    /// The name of the queue and its stream.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// The queue's group, which has its retry policy, limits and dead letters, and can be paused. If the options name no
    /// group, it is `workers` until the queue is [open](Self::open).
    #[must_use]
    pub fn group(&self) -> &Group {
        self.0.catalogued_group.get().unwrap_or(&self.0.group)
    }

    /// Describes the stream. It first creates a missing queue if the options allow that, and [adopts](Self::adopt) one of
    /// an older release. The queue's other methods do this by themselves, but those of its [group](Self::group) do not.
    pub async fn open(&self) -> Result<StreamDescription, CallFailed> {
        self.doubt_layout();
        let layout = self.layout(WhenMissing::Create).await?;
        if layout.stream.queue.is_some() {
            return Ok(layout.stream.clone());
        }
        match self.probe().await {
            // An account that may only add jobs cannot see that job.
            Err(failed) if failed.code() == Code::Forbidden.name() && !is_unadopted(&failed) => {}
            probed => drop(probed?),
        }
        Ok(self.layout(WhenMissing::Fail).await?.stream.clone())
    }

    /// Finds out whether the broker takes this queue's calls.
    async fn probe(&self) -> Result<QueueGot, CallFailed> {
        let how = CallOptions::new(Repeat::Always);
        self.ask(0, self.probe_call(), how).await
    }

    fn probe_call(&self) -> QueueGet {
        QueueGet {
            offset: Some(0),
            ..self.get_call(0)
        }
    }

    /// A call that names no job yet.
    fn get_call(&self, shard: u32) -> QueueGet {
        QueueGet {
            shard,
            group: self.group_name(),
            wait_ms: 0,
            id: None,
            offset: None,
            wants_result: false,
            wants_progress: false,
            only_taken: false,
        }
    }

    /// Sends a call to a shard's leader. If the queue is an older release's, it adopts the queue and repeats the call.
    async fn ask<A: Asks + Clone>(
        &self,
        shard: u32,
        call: A,
        how: CallOptions,
    ) -> Result<A::Reply, CallFailed> {
        let mut deadline = None;
        loop {
            match self.ask_once(shard, call.clone(), how).await {
                Err(failed) if is_unadopted(&failed) => match deadline {
                    None => {
                        Box::pin(self.adopt_on_demand()).await?;
                        deadline = Some(Instant::now() + self.request_timeout());
                    }
                    // The shard's leader may learn of the adoption a moment later.
                    Some(deadline) if Instant::now() < deadline => sleep(PAUSE).await,
                    Some(_) => return Err(failed),
                },
                answer => return answer,
            }
        }
    }

    async fn ask_once<A: Asks>(
        &self,
        shard: u32,
        call: A,
        how: CallOptions,
    ) -> Result<A::Reply, CallFailed> {
        let inner = &self.0.client.inner;
        let names = self.0.group.names();
        let answer = Box::pin(inner.ask_leader(None, names, shard, call, how)).await;
        match &answer {
            Ok(_) => self.0.has_answered.store(true, Relaxed),
            Err(failed) if may_be_misrouted(failed) => self.doubt_layout(),
            Err(_) => {}
        }
        answer
    }

    fn group_name(&self) -> Text {
        self.group().wire_name()
    }

    fn keep_ms(&self) -> Option<u64> {
        self.0.options.keep.map(millis)
    }

    fn request_timeout(&self) -> Duration {
        self.0.client.inner.brokers.config.request_timeout
    }
}

fn is_unadopted(failed: &CallFailed) -> bool {
    matches!(failed, CallFailed::Refused(it) if it.reason.as_deref() == Some(NOT_ADOPTED))
}

/// Whether the stream may have been deleted, or created again with other shards.
fn may_be_misrouted(failed: &CallFailed) -> bool {
    let codes = [Code::NotFound, Code::InvalidRequest].map(Code::name);
    codes.contains(&failed.code())
}

/// Runs the reads at the same time, and returns their answers in the same order.
async fn read_all<T, F>(reads: impl IntoIterator<Item = F>) -> Result<Vec<T>, CallFailed>
where
    T: Send + 'static,
    F: Future<Output = Result<T, CallFailed>> + Send + 'static,
{
    let mut reads = reads.into_iter().enumerate();
    let mut running = JoinSet::new();
    let mut answers = Vec::new();
    loop {
        for (index, read) in reads.by_ref().take(READS_IN_FLIGHT - running.len()) {
            running.spawn(async move { Ok::<_, CallFailed>((index, read.await?)) });
        }
        let Some(answer) = running.join_next().await else {
            break;
        };
        answers.push(answer.map_err(interrupted)??);
    }
    answers.sort_by_key(|(index, _)| *index);
    Ok(answers.into_iter().map(|(_, answer)| answer).collect())
}

/// The error of a read whose task ended without an answer.
fn interrupted(why: impl std::fmt::Display) -> CallFailed {
    CallFailed::Unanswered {
        why: why.to_string(),
        changes: false,
    }
}
