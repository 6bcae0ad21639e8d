//! The state that the tasks of all logs share, and the commands that they take.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::SystemTime;

use bytes::Bytes;
use felix_engine::replica::{
    AcceptedLeader, Assignment, Event, Extent, Health, Input, Shortfall, Status,
};
use felix_journal::{Completions, LogReader};
use felix_model::{Generation, Offset, TimeMs};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::leader::{Leader, OnConfirmed};
use crate::limits::{DISK_JOBS, IDLE_SWEEPS, SWEEP};
use crate::options::{LogId, Options, Storage};
use crate::peers::Peers;
use crate::progress;
use crate::promises::Promises;
use crate::repairs::Repairs;
use crate::watch;

/// A request to the task of one log. Dropping a reply channel refuses the request.
pub(crate) enum Command {
    Input(Input),
    /// A completion from the journal. The number is the log's `Store::opening`, so the task can ignore a completion
    /// from before the log was last closed.
    Journal(u64, Input),
    Assign(Box<Assign>),
    Lead(Arc<dyn Completions>, oneshot::Sender<Leader>),
    /// `Write`, `Confirm` and `Release` carry the serial number of the [`Leader`] handle that sent them.
    Write(u64, Bytes),
    Confirm(u64, OnConfirmed),
    Release(u64),
    Status(oneshot::Sender<Status>),
    Reader(oneshot::Sender<(LogReader, Offset)>),
    /// The leader has checked its whole log and found it intact, so the replica set may shrink. Carries the
    /// `Store::opening` and the generation for which the check ran.
    Intact(u64, Generation),
    /// The periodic sweep found that the log's start, end or compacted part has changed.
    Sweep,
    Stop,
}

/// A new assignment from the control plane.
pub(crate) struct Assign {
    pub(crate) storage: Storage,
    pub(crate) assignment: Assignment,
    /// [`Input::Assign`] or [`Input::HandOver`].
    pub(crate) input: fn(Assignment) -> Input,
}

/// The command queue of one log's task. The channel is unbounded, but the broker's limit on writes in flight and the
/// peers' flow control windows limit its length.
#[derive(Clone, Debug)]
pub(crate) struct Mailbox(pub(crate) mpsc::UnboundedSender<Command>);

impl Mailbox {
    pub(crate) fn post(&self, command: Command) {
        let _ = self.0.send(command);
    }

    /// Posts a command and waits for its reply; `None` if the task refuses it or has ended.
    pub(crate) async fn ask<T>(&self, command: fn(oneshot::Sender<T>) -> Command) -> Option<T> {
        let (reply, answer) = oneshot::channel();
        self.post(command(reply));
        answer.await.ok()
    }

    /// Waits for the task to end.
    pub(crate) async fn closed(&self) {
        self.0.closed().await;
    }
}

#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) options: Options,
    pub(crate) promises: Arc<Promises>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) events: mpsc::UnboundedSender<(LogId, Event)>,
    pub(crate) runtime: Handle,
    pub(crate) disk_jobs: Semaphore,
    /// Limits how many follower replicas on this broker compact at a time.
    pub(crate) compaction: Semaphore,
    /// A single permit, so that only one log at a time is checked in full before its replica set shrinks.
    pub(crate) scrub: Semaphore,
    pub(crate) open_logs: Mutex<HashMap<LogId, SweptLog>>,
    /// See [`crate::Replicas::take_shortfalls`].
    pub(crate) shortfalls: Mutex<Vec<(LogId, Shortfall)>>,
}

/// The handles to one log's task.
#[derive(Debug)]
pub(crate) struct Running {
    pub(crate) mailbox: Mailbox,
    /// The replica's health. It is kept outside the task, so that reading metrics neither wakes the task nor waits for
    /// its disk operations.
    pub(crate) health: Arc<Mutex<Health>>,
    /// A copy of [`felix_engine::replica::Replica::followed`], with which a peer's connection answers its leader.
    pub(crate) followed: Arc<Mutex<Option<AcceptedLeader>>>,
    pub(crate) repairs: Arc<Repairs>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogBounds {
    pub(crate) extent: Extent,
    pub(crate) end: Offset,
}

/// An open log, and its state at the last sweep.
#[derive(Debug)]
pub(crate) struct SweptLog {
    pub(crate) reader: LogReader,
    pub(crate) mailbox: Mailbox,
    pub(crate) seen: LogBounds,
    /// The log's end at the last call of [`crate::Replicas::take_changed`].
    pub(crate) reported: Offset,
    pub(crate) idle_sweeps: u64,
    /// The last generation in which this broker led the log.
    pub(crate) led_in: Generation,
}

impl Context {
    pub(crate) fn start(
        options: Options,
        promises: Arc<Promises>,
        peers: Arc<Peers>,
        events: mpsc::UnboundedSender<(LogId, Event)>,
    ) -> Arc<Self> {
        let context = Arc::new(Self {
            compaction: Semaphore::new(options.journal.compactions()),
            options,
            promises,
            peers,
            events,
            runtime: Handle::current(),
            disk_jobs: Semaphore::new(DISK_JOBS),
            scrub: Semaphore::new(1),
            open_logs: Mutex::default(),
            shortfalls: Mutex::default(),
        });
        tokio::spawn(sweep(Arc::downgrade(&context)));
        context
            .peers
            .spawn_until_stopped(watch::run(Arc::downgrade(&context)));
        let saving =
            progress::keep_saving(Arc::clone(&context.promises), Arc::clone(&context.peers));
        context.peers.spawn_until_stopped(saving);
        context
    }
}

/// Polls all open logs on one timer, and tells a log's task when the log has grown or the broker has applied retention
/// or compaction to it. The tasks of idle logs are not woken.
async fn sweep(context: Weak<Context>) {
    loop {
        tokio::time::sleep(SWEEP).await;
        let Some(context) = context.upgrade() else {
            return;
        };
        for log in context.open_logs.lock().values_mut() {
            log.idle_sweeps += 1;
            if log.idle_sweeps > IDLE_SWEEPS && log.idle_sweeps % IDLE_SWEEPS != 0 {
                continue;
            }
            let found = LogBounds {
                extent: extent(&log.reader),
                end: log.reader.end(),
            };
            if std::mem::replace(&mut log.seen, found) != found {
                log.idle_sweeps = 0;
                log.mailbox.post(Command::Sweep);
            }
        }
    }
}

pub(crate) fn extent(log: &LogReader) -> Extent {
    Extent {
        start: log.start(),
        cleaned_to: log.cleaned_to(),
    }
}

pub(crate) fn wall_clock() -> TimeMs {
    TimeMs(
        SystemTime::UNIX_EPOCH
            .elapsed()
            .map_or(0, |since| since.as_millis() as u64),
    )
}

/// Runs disk work on a blocking thread. Never returns if the runtime shuts down first.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        Err(_) => std::future::pending().await,
    }
}
