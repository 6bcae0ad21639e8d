//! Runs a follower's retention and compaction in the background.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use bytes::Bytes;
use felix_journal::replica::Survivors;
use felix_journal::{LogHandle, RetentionPolicy};
use felix_model::Offset;
use tokio::sync::{RwLock, RwLockReadGuard, Semaphore};

use crate::context::{Context, blocking, lock, wall_clock};
use crate::limits::DATING;
use crate::store::Store;

type Outcome = Result<(), Box<dyn std::error::Error>>;

/// The cleanup of one log.
#[derive(Default)]
pub(crate) struct Cleanup {
    jobs: Arc<Jobs>,
    dated: Option<Instant>,
}

#[derive(Default)]
struct Jobs {
    is_cancelled: AtomicBool,
    /// Held for reading by each job that may change the log.
    running: RwLock<()>,
    /// The newest list of survivors that waits for its turn.
    survivors: Mutex<Option<Bytes>>,
}

impl Cleanup {
    /// Ends all jobs. A broker that replayed the log during one could see a value and miss its deletion.
    pub(crate) async fn cancel(&mut self) {
        let jobs = std::mem::take(&mut self.jobs);
        jobs.is_cancelled.store(true, Ordering::SeqCst);
        drop(jobs.running.write().await);
    }

    pub(crate) fn compact(&self, store: &Store, list: Bytes) {
        if lock(&self.jobs.survivors).replace(list).is_none() {
            self.spawn(store, |context| &context.compaction, Jobs::compact);
        }
    }

    /// Removes the segments below the leader's start.
    pub(crate) fn trim(&self, store: &Store, start: Offset) {
        self.spawn(store, disk_jobs, move |jobs, _, log| {
            if log.reader().start() < start
                && let Some(_running) = jobs.enter()
            {
                // Rolling whenever the leader drops a segment keeps segments about as small as the leader's.
                let rolled = log.roll();
                log.forget_before(start)?;
                rolled?;
            }
            Ok(())
        });
    }

    /// Lets the log note when it grew, which retention by age needs after a take-over.
    pub(crate) fn date(&mut self, store: &Store) {
        if self.dated.is_none_or(|dated| dated.elapsed() >= DATING) {
            self.dated = Some(Instant::now());
            self.spawn(store, disk_jobs, |_, _, log| {
                log.retain(RetentionPolicy::default(), wall_clock(), log.reader().end())?;
                Ok(())
            });
        }
    }

    fn spawn(
        &self,
        store: &Store,
        turns: fn(&Context) -> &Semaphore,
        work: impl FnOnce(&Jobs, &Store, &LogHandle) -> Outcome + Send + 'static,
    ) {
        let (jobs, context, store) = (
            Arc::clone(&self.jobs),
            Arc::clone(&store.context),
            store.clone(),
        );
        tokio::spawn(async move {
            let _turn = turns(&context).acquire().await;
            blocking(move || {
                if let Some(Err(error)) = store.log.as_ref().map(|log| work(&jobs, &store, log)) {
                    tracing::warn!(log = &*store.id, %error, "a follower could not free disk space");
                }
            })
            .await;
        });
    }
}

impl Jobs {
    fn enter(&self) -> Option<RwLockReadGuard<'_, ()>> {
        let running = self.running.try_read().ok();
        running.filter(|_| !self.is_cancelled.load(Ordering::SeqCst))
    }

    fn compact(&self, store: &Store, log: &LogHandle) -> Outcome {
        let survivors = lock(&self.survivors).take().and_then(Survivors::parse);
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
        // A take-over must not wait while other logs are compacted first.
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

fn disk_jobs(context: &Context) -> &Semaphore {
    &context.disk_jobs
}
