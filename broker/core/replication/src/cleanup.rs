//! Runs a follower's retention and compaction in the background.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use bytes::Bytes;
use felix_journal::replica::Survivors;
use felix_journal::{LogHandle, RetentionPolicy, is_worth_freeing};
use felix_model::Offset;
use parking_lot::Mutex;
use tokio::sync::{RwLock, RwLockReadGuard, Semaphore};

use crate::context::{Context, blocking};
use crate::limits::{CLEANUP_RETRY, DATING};
use crate::store::Store;

type Outcome = Result<(), Box<dyn std::error::Error + Send + Sync>>;

/// Runs the background retention and compaction jobs of one log.
#[derive(Default)]
pub(crate) struct Cleanup {
    jobs: Arc<Jobs>,
    dated: Option<Instant>,
}

#[derive(Default)]
struct Jobs {
    is_cancelled: AtomicBool,
    /// Each job that may change the log holds a read lock on this, so that `cancel` can wait for it.
    running: RwLock<()>,
    /// The leader's newest list of the records that survived compaction. It waits here until a job applies it.
    survivors: Mutex<Option<Bytes>>,
    /// The highest start offset that the leader has sent.
    start: Mutex<Offset>,
}

impl Cleanup {
    /// Cancels all jobs and waits for them to stop. If the broker replayed the log while a job was running, it could
    /// read a value and then miss the tombstone that deleted it.
    pub(crate) async fn cancel(&mut self) {
        let jobs = std::mem::take(&mut self.jobs);
        jobs.is_cancelled.store(true, Ordering::SeqCst);
        drop(jobs.running.write().await);
    }

    pub(crate) fn compact(&self, store: &Store, list: Bytes) {
        if self.jobs.survivors.lock().replace(list).is_none() {
            self.spawn(store, |context| &context.compaction, Jobs::compact);
        }
    }

    /// Removes the records below the leader's start offset.
    pub(crate) fn trim(&self, store: &Store, start: Offset) {
        *self.jobs.start.lock() = start;
        self.spawn(store, disk_jobs, move |jobs, store, log| {
            jobs.trim(store, log, start)
        });
    }

    /// Records the log's append times. If this follower becomes the leader, it needs them for retention by age.
    pub(crate) fn date(&mut self, store: &Store) {
        if self.dated.is_none_or(|dated| dated.elapsed() >= DATING) {
            self.dated = Some(Instant::now());
            self.spawn(store, disk_jobs, |_, store, log| date(store, log));
        }
    }

    /// Repeats a job until it succeeds or is cancelled, because the leader asks only once.
    fn spawn(
        &self,
        store: &Store,
        turns: fn(&Context) -> &Semaphore,
        work: impl Fn(&Jobs, &Store, &LogHandle) -> Outcome + Copy + Send + 'static,
    ) {
        let jobs = Arc::clone(&self.jobs);
        let store = store.clone();
        tokio::spawn(async move {
            while !jobs.is_cancelled.load(Ordering::SeqCst) {
                let turn = turns(&store.context).acquire().await;
                let jobs = Arc::clone(&jobs);
                let copy = store.clone();
                let working = blocking(move || work(&jobs, &copy, copy.log.as_ref()?).err());
                let Some(error) = working.await else { return };
                drop(turn);
                tracing::warn!(log = &*store.id, %error, "a follower could not free disk space; retrying");
                tokio::time::sleep(CLEANUP_RETRY).await;
            }
        });
    }
}

impl Jobs {
    fn enter(&self) -> Option<RwLockReadGuard<'_, ()>> {
        let running = self.running.try_read().ok();
        running.filter(|_| !self.is_cancelled.load(Ordering::SeqCst))
    }

    fn trim(&self, store: &Store, log: &LogHandle, start: Offset) -> Outcome {
        let reader = log.reader();
        let is_needed = reader.start() < start && *self.start.lock() == start;
        let Some(_running) = self.enter().filter(|_| is_needed) else {
            return Ok(());
        };
        // Record the append times first, because they are derived from the files' modification times. Trimming copies a
        // segment into a new file, so its records would otherwise look new.
        date(store, log)?;
        // Roll whenever the leader drops a segment, so that segments stay about as small as the leader's.
        let rolled = log.roll();
        log.forget_before(start)?;
        rolled?;
        if is_worth_freeing(reader.bytes_below(start), reader.bytes())
            && reader.cleaned_to() <= reader.start()
        {
            return Err("the oldest segment is in use".into());
        }
        Ok(())
    }

    fn compact(&self, store: &Store, log: &LogHandle) -> Outcome {
        let Some(list) = self.survivors.lock().take() else {
            return Ok(());
        };
        self.compact_to(store, log, list.clone()).inspect_err(|_| {
            self.survivors.lock().get_or_insert(list);
        })
    }

    fn compact_to(&self, store: &Store, log: &LogHandle, list: Bytes) -> Outcome {
        let survivors = Survivors::parse(list);
        let survivors = survivors.filter(|survivors| survivors.below() > log.cleaned_to());
        let Some((survivors, running)) = survivors.zip(self.enter()) else {
            return Ok(());
        };
        store
            .context
            .options
            .snapshots
            .discard(&store.storage.dir, Offset::ZERO)?;
        if log.reader().closed_end() < survivors.below() {
            log.roll()?;
        }
        log.flush()?;
        // Release the lock while waiting for other logs' compactions. This broker must be able to cancel the job and
        // take over as leader without waiting for them.
        drop(running);
        let mut running = None;
        log.compact_to(survivors, &mut |_| {
            let Some(entered) = self.enter() else {
                return ControlFlow::Break(());
            };
            running.get_or_insert(entered);
            ControlFlow::Continue(())
        })?;
        Ok(())
    }
}

fn date(store: &Store, log: &LogHandle) -> Outcome {
    let now = (store.context.options.clock)();
    log.first_retained(RetentionPolicy::default(), now, log.reader().end())?;
    Ok(())
}

fn disk_jobs(context: &Context) -> &Semaphore {
    &context.disk_jobs
}
