//! Writes the members and the Kafka positions of one shard's groups to its log, and answers once they are committed.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use felix_engine::coordinator::{
    Change, Coordinator, GroupAnswer, GroupEffect, GroupOptions, Replay,
};
use felix_engine::membership::MembershipRefused;
use felix_engine::{Draft, Ticket};
use felix_model::batch::{BatchBuilder, BatchOptions};
use felix_model::{Records, TimeMs};
use felix_wire::error::{Code, Failure, Retry};
use tokio::sync::{Notify, mpsc, oneshot};

use crate::clock::now;
use crate::logs::leadership::Leadership;
use crate::logs::lock;
use crate::logs::spec::OpenShard;
use crate::logs::stream::shard::StreamActor;
use crate::logs::work_queue::timers::steady;

type Callback<T> = Box<dyn FnOnce(T) + Send>;

/// The coordinator of one shard of `_groups`.
pub(crate) struct CoordinatorShard {
    actor: Arc<StreamActor>,
    core: Mutex<Coordinator>,
    parked: Mutex<ParkedCalls>,
    /// The next deadline may have changed, or the shard is closed.
    wake: Notify,
    /// Finished writes, and whether they were committed. Unanswered calls bound their number.
    written: mpsc::UnboundedSender<(Write, bool)>,
}

#[derive(Default)]
struct ParkedCalls {
    next: u64,
    calls: HashMap<Ticket, Callback<GroupAnswer>>,
    closed: bool,
}

/// Changes, and the calls that wait for them.
#[derive(Default)]
struct Write {
    changes: Vec<Change>,
    answers: Vec<(Ticket, GroupAnswer)>,
    done: Option<Callback<bool>>,
}

impl CoordinatorShard {
    /// Replays a shard and begins to serve its groups.
    pub(super) async fn open(
        actor: Arc<StreamActor>,
        options: GroupOptions,
    ) -> Result<Arc<Self>, Failure> {
        let closed = actor.closed();
        let reading = Arc::clone(&actor);
        let read = tokio::task::spawn_blocking(move || read(&reading, options));
        let core = read
            .await
            .map_err(|_| Failure::new(Code::Internal, "reading the groups was interrupted"))??;
        let (written, finished) = mpsc::unbounded_channel();
        let coordinator = Arc::new(Self {
            actor,
            core: Mutex::new(core),
            parked: Mutex::default(),
            wake: Notify::new(),
            written,
        });
        tokio::spawn(Arc::clone(&coordinator).serve(finished, closed));
        Ok(coordinator)
    }

    pub(super) fn is_of(&self, actor: &Arc<StreamActor>) -> bool {
        Arc::ptr_eq(&self.actor, actor) && !self.is_closed()
    }

    pub(super) fn is_closed(&self) -> bool {
        lock(&self.parked).closed
    }

    /// Tells every parked call that the coordinator is gone.
    pub(super) fn close(&self) {
        let mut parked = lock(&self.parked);
        parked.closed = true;
        let calls = std::mem::take(&mut parked.calls);
        drop(parked);
        for done in calls.into_values() {
            done(Err(MembershipRefused::NotCoordinator));
        }
        self.wake.notify_one();
    }

    pub(crate) fn leadership(&self) -> Leadership {
        self.actor.leadership()
    }

    /// Reads the groups.
    pub(crate) fn look<T>(&self, look: impl FnOnce(&Coordinator) -> T) -> T {
        look(&lock(&self.core))
    }

    /// Runs a step of the core and writes its changes. Then `done` gets its result, and whether they were committed.
    pub(crate) fn decide<T: Send + 'static>(
        &self,
        step: impl FnOnce(TimeMs, &mut Coordinator, &mut Vec<GroupEffect>) -> T,
        done: impl FnOnce(T, bool) + Send + 'static,
    ) {
        let (mut effects, mut writes, mut at_once) = (Vec::new(), Vec::new(), Write::default());
        let mut core = lock(&self.core);
        let deadline = core.next_deadline();
        let result = step(steady(), &mut core, &mut effects);
        if core.next_deadline() != deadline {
            self.wake.notify_one();
        }
        for effect in effects {
            match effect {
                GroupEffect::Answer { ticket, answer } => at_once.answers.push((ticket, answer)),
                GroupEffect::Write { changes, then } => writes.push(Write {
                    changes,
                    answers: then,
                    done: None,
                }),
            }
        }
        writes.last_mut().unwrap_or(&mut at_once).done =
            Some(Box::new(move |committed| done(result, committed)));
        // Under the lock, so that the log has the order of the decisions.
        for write in writes {
            self.append(write);
        }
        drop(core);
        self.answer(at_once, true);
    }

    /// Runs a step that has no result.
    pub(super) fn run(&self, step: impl FnOnce(TimeMs, &mut Coordinator, &mut Vec<GroupEffect>)) {
        self.decide(step, |(), _| {});
    }

    /// Runs a step whose answer may come from a later one, under the ticket that it is given.
    pub(crate) fn park(
        &self,
        step: impl FnOnce(TimeMs, &mut Coordinator, Ticket, &mut Vec<GroupEffect>),
        done: impl FnOnce(GroupAnswer) + Send + 'static,
    ) {
        let mut parked = lock(&self.parked);
        if parked.closed {
            return done(Err(MembershipRefused::NotCoordinator));
        }
        parked.next += 1;
        let ticket = Ticket(parked.next);
        parked.calls.insert(ticket, Box::new(done));
        drop(parked);
        self.run(|now, core, effects| step(now, core, ticket, effects));
    }

    /// Like [`Self::decide`], for changes that take effect only once they are committed, such as positions.
    pub(crate) fn write<T: Send + 'static>(
        &self,
        done: impl FnOnce(T, bool) + Send + 'static,
        plan: impl FnOnce(&Coordinator) -> (Vec<Change>, T),
    ) {
        self.decide(
            |_, core, effects| {
                let (changes, result) = plan(core);
                if !changes.is_empty() {
                    effects.push(GroupEffect::Write {
                        changes,
                        then: Vec::new(),
                    });
                }
                result
            },
            done,
        );
    }

    pub(super) fn sweep(&self, exists: &dyn Fn(&str, u64) -> bool) {
        // Members age by the steady clock and positions by the wall clock. The earlier one deletes nothing too soon.
        self.write(
            |(), _| {},
            |core| (core.sweep(now().min(steady()), exists), ()),
        );
    }

    fn append(&self, write: Write) {
        let draft = match draft(&write.changes) {
            Ok(draft) => draft,
            Err(why) => {
                tracing::error!(%why, "changes of groups cannot be written");
                return self.answer(write, false);
            }
        };
        let written = self.written.clone();
        self.actor.append(
            draft,
            None,
            None,
            Box::new(move |outcome, _| {
                if let Err(refused) = &outcome {
                    tracing::warn!(%refused, "changes of groups were not written");
                }
                // If the task is gone, the dropped callers report an unknown outcome.
                let _ = written.send((write, outcome.is_ok()));
            }),
        );
    }

    fn finish(&self, mut write: Write, committed: bool) {
        if committed {
            let mut core = lock(&self.core);
            write
                .changes
                .drain(..)
                .for_each(|change| core.apply(change));
        }
        self.answer(write, committed);
    }

    fn answer(&self, write: Write, committed: bool) {
        for (ticket, answer) in write.answers {
            let done = lock(&self.parked).calls.remove(&ticket);
            if let Some(done) = done {
                done(if committed {
                    answer
                } else {
                    Err(MembershipRefused::NotCoordinator)
                });
            }
        }
        if let Some(done) = write.done {
            done(committed);
        }
    }

    /// Applies finished writes in the order of the log, and expires sessions, until the shard closes.
    async fn serve(
        self: Arc<Self>,
        mut finished: mpsc::UnboundedReceiver<(Write, bool)>,
        mut closed: oneshot::Receiver<()>,
    ) {
        while !self.is_closed() {
            let deadline = self.look(Coordinator::next_deadline);
            let wait = deadline.map_or(Duration::MAX, |due| {
                Duration::from_millis(due.since(steady()))
            });
            tokio::select! {
                biased;
                Some((write, committed)) = finished.recv() => self.finish(write, committed),
                _ = &mut closed => self.close(),
                () = self.wake.notified() => {}
                () = tokio::time::sleep(wait) => self.run(|now, core, effects| core.tick(now, effects)),
            }
        }
        finished.close();
        while let Some((write, committed)) = finished.recv().await {
            self.finish(write, committed);
        }
    }
}

impl std::fmt::Debug for CoordinatorShard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CoordinatorShard").finish_non_exhaustive()
    }
}

fn draft(changes: &[Change]) -> Result<Draft, String> {
    let mut batch = BatchBuilder::new(BatchOptions::default());
    let time = i64::try_from(now().0).unwrap_or(i64::MAX);
    for change in changes {
        let value = change.value();
        batch
            .push(time, Some(&change.key()), value.as_deref(), &[])
            .map_err(|error| error.to_string())?;
    }
    let log = batch.finish().map_err(|error| error.to_string())?;
    Draft::from_log(log).map_err(|error| error.to_string())
}

/// Reads all groups of a shard. Blocking.
fn read(actor: &StreamActor, options: GroupOptions) -> Result<Coordinator, Failure> {
    let failed = |error: &dyn std::fmt::Display| {
        tracing::error!(%error, "the groups of a shard cannot be read");
        Failure::new(Code::Storage, error.to_string()).with_retry(Retry::Retry)
    };
    let mut replay = Replay::new(options);
    let Some(log) = actor.log() else {
        return Err(failed(&"the groups' stream has no log"));
    };
    let marks = actor.marks();
    let read = log.replay(marks.start..marks.committed, |batch| {
        for record in Records::new(batch)? {
            let record = record?;
            let key = record.key.as_deref().unwrap_or_default();
            replay.take(Change::read(key, record.value.as_deref())?);
        }
        Ok(())
    });
    read.map_err(|error| failed(&error))?;
    Ok(replay.done(steady()))
}
