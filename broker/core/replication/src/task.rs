//! Runs one replica: feeds commands to its state machine and carries out the effects.

use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use felix_engine::replica::StoredMarks;
use felix_engine::replica::{
    AcceptedLeader, Assignment, Cause, DiskOp, Effect, Event, Fault, Health, Input, Limits,
    MemberId, Promise, Replica,
};
use felix_journal::{Completions, WriteFailure};
use felix_model::{Offset, TimeMs};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::cleanup::Cleanup;
use crate::context::{Assign, Command, Context, Mailbox, Running, extent};
use crate::leader::{Leader, OnConfirmed};
use crate::limits::{APPEND_BYTES, COMMANDS_PER_TURN, RETRY, WINDOW_BYTES};
use crate::options::{LogId, Storage};
use crate::promises::Change;
use crate::reads::Reads;
use crate::repairs::Repairs;
use crate::shrink;
use crate::store::{Failure, Store};

struct Task {
    me: MemberId,
    replica: Replica,
    store: Store,
    reads: Reads,
    cleanup: Cleanup,
    commands: mpsc::UnboundedReceiver<Command>,
    /// Commands that arrived while a promise could not be saved. They are handled before the queued commands.
    deferred: Vec<Command>,
    started: Instant,
    /// Callers of `lead` that wait for earlier writes to be committed.
    waiting: VecDeque<(Arc<dyn Completions>, oneshot::Sender<Leader>)>,
    writer: Option<Writer>,
    /// The serial number of the newest [`Leader`] handle.
    serial: u64,
    /// The last failure that was logged, so that a repeated failure is logged only once.
    last_failure: String,
    health: Arc<Mutex<Health>>,
    /// See [`Running::followed`].
    followed: Arc<Mutex<Option<AcceptedLeader>>>,
    /// The end of the log's stored records and its committed mark, as last passed to `Promises::note_marks`.
    noted: StoredMarks,
}

/// The state kept for the current [`Leader`] handle.
struct Writer {
    completions: Arc<dyn Completions>,
    committed: Offset,
    /// The waiting reads, each with the confirmation round that it needs.
    reads: VecDeque<(u64, OnConfirmed)>,
    /// See [`Leader::timed_out`].
    timed_out: Arc<AtomicBool>,
}

pub(crate) fn spawn(
    context: &Arc<Context>,
    id: &LogId,
    me: MemberId,
    storage: Storage,
    assignment: Assignment,
) -> Running {
    let (sender, commands) = mpsc::unbounded_channel();
    let mailbox = Mailbox(sender);
    let limits = Limits {
        commit_deadline_ms: context.options.commit_deadline.as_millis() as u64,
        window_bytes: WINDOW_BYTES,
        append_bytes: APPEND_BYTES,
    };
    let repairs = Repairs::new(context, id, me, storage.dir.clone(), assignment.clone());
    let run = RandomState::new().hash_one(id);
    let mut replica = Replica::new(me, context.promises.get(id), assignment, limits, run);
    replica.start_bare(storage.starts_bare);
    let committed = context.promises.committed(id);
    replica.handle(TimeMs::ZERO, Input::WasCommitted(committed));
    let health = Arc::default();
    let followed = Arc::default();
    let task = Box::new(Task {
        me,
        replica,
        store: Store {
            context: Arc::clone(context),
            id: Arc::clone(id),
            mailbox: mailbox.clone(),
            storage,
            log: None,
            opening: 0,
            repairs: Arc::clone(&repairs),
        },
        reads: Reads::default(),
        cleanup: Cleanup::default(),
        commands,
        deferred: Vec::new(),
        started: Instant::now(),
        waiting: VecDeque::new(),
        writer: None,
        serial: 0,
        last_failure: String::new(),
        health: Arc::clone(&health),
        followed: Arc::clone(&followed),
        noted: StoredMarks {
            held: Offset::ZERO,
            committed,
        },
    });
    context.runtime.spawn(task.run());
    Running {
        mailbox,
        health,
        followed,
        repairs,
    }
}

impl Task {
    async fn run(mut self: Box<Self>) {
        let mut next = ControlFlow::Continue(());
        // Carry out the effects even after the stop command, because one of them may save the fact that records were
        // lost.
        while self.carry_out().await.is_continue() && next.is_continue() {
            next = self.take_commands().await;
        }
        *self.followed.lock() = None;
        self.fail_writer();
        self.cleanup.cancel().await;
        if self.store.log.is_none() {
            return;
        }
        let mut promise = self.store.context.promises.get(&self.store.id);
        if self.store.close().await.is_err() {
            promise.lose_unflushed();
        }
        if std::mem::take(&mut promise.is_dirty) {
            // If saving fails, the promise stays marked dirty. That is safe: after a reboot the replica assumes that it
            // lost unflushed records.
            let _ = self
                .store
                .context
                .promises
                .save(&self.store.id, Change::Promised(promise))
                .await;
        }
    }

    /// Waits for a command or the replica's timeout, then takes what is queued.
    async fn take_commands(&mut self) -> ControlFlow<()> {
        if !self.deferred.is_empty() {
            let now = self.now();
            let deferred = std::mem::take(&mut self.deferred);
            return deferred
                .into_iter()
                .try_for_each(|command| self.take(now, command));
        }
        let first = match self.replica.next_timeout() {
            Some(due) => {
                let due = self.started + Duration::from_millis(due.0);
                timeout_at(due, self.commands.recv()).await.ok().flatten()
            }
            None => self.commands.recv().await,
        };
        let now = self.now();
        first
            .into_iter()
            .try_for_each(|command| self.take(now, command))?;
        for _ in 1..COMMANDS_PER_TURN {
            let Ok(command) = self.commands.try_recv() else {
                break;
            };
            self.take(now, command)?;
        }
        ControlFlow::Continue(())
    }

    fn take(&mut self, now: TimeMs, command: Command) -> ControlFlow<()> {
        match command {
            Command::Input(input) => self.replica.handle(now, input),
            Command::Journal(opening, input) if opening == self.store.opening => {
                self.replica.handle(now, input)
            }
            Command::Assign(assigned) => {
                let Assign {
                    storage,
                    assignment,
                    input,
                } = *assigned;
                if storage.sync != self.store.storage.sync {
                    self.replica.handle(now, Input::Failed(Fault::Reconfigured));
                }
                self.replica.start_bare(storage.starts_bare);
                self.store.storage = storage;
                self.replica.handle(now, input(assignment));
            }
            Command::Lead(completions, reply) => {
                self.fail_writer();
                self.waiting.push_back((completions, reply));
            }
            Command::Write(serial, batch) if serial == self.serial && self.writer.is_some() => {
                self.replica.handle(now, Input::Propose(batch));
            }
            Command::Confirm(serial, reply) if serial == self.serial => {
                if let Some((writer, round)) = self.writer.as_mut().zip(self.replica.confirm()) {
                    writer.reads.push_back((round, reply));
                }
            }
            Command::Release(serial) if serial == self.serial => self.writer = None,
            Command::Status(reply) => drop(reply.send(self.replica.status())),
            Command::Reader(reply) => {
                let status = self.replica.status();
                if let Some(log) = &self.store.log {
                    let _ = reply.send((log.reader(), status.committed.min(status.end)));
                }
            }
            Command::Intact(opening, generation) if opening == self.store.opening => {
                self.report(Event::Seated { generation });
            }
            Command::Sweep => {
                if let Some(log) = &self.store.log {
                    self.replica
                        .handle(now, Input::Shrunk(extent(&log.reader())));
                }
                if !self.replica.is_serving() {
                    self.cleanup.date(&self.store);
                }
            }
            Command::Stop => return ControlFlow::Break(()),
            Command::Journal(..)
            | Command::Intact(..)
            | Command::Write(..)
            | Command::Confirm(..)
            | Command::Release(_) => {}
        }
        ControlFlow::Continue(())
    }

    async fn carry_out(&mut self) -> ControlFlow<()> {
        let mut must_poll = true;
        while std::mem::take(&mut must_poll) {
            let effects = self
                .replica
                .poll(self.now(), (self.store.context.options.clock)());
            // Before any effect, because one may be a promise to a newer leader.
            *self.followed.lock() = self.replica.followed();
            // Set `timed_out` before carrying out the effects. The `Deposed` effect fails the waiting writes, and the
            // event that reports the timeout comes only after it.
            if let Some(writer) = &self.writer
                && effects.iter().any(reports_no_majority)
            {
                writer.timed_out.store(true, Ordering::Release);
            }
            let mut together = None;
            for effect in effects {
                if !matches!(effect, Effect::Write(..)) {
                    together = None;
                }
                match effect {
                    Effect::Save(promise) => self.save(promise).await?,
                    Effect::Disk(op) => {
                        self.change_log(op).await;
                        must_poll = true;
                    }
                    Effect::Write(batch, end) => {
                        if let Some(log) = &self.store.log {
                            together.get_or_insert_with(|| log.together());
                            log.write(batch, end);
                        }
                    }
                    Effect::Flush(ticket) => self.store.flush(ticket),
                    Effect::Read(to, ticket, read) => {
                        self.reads.start(&self.store, to, ticket, read)
                    }
                    Effect::Send(to, message) => {
                        self.store.context.peers.send(to, &self.store.id, &message)
                    }
                    Effect::Trim(start) => self.cleanup.trim(&self.store, start),
                    Effect::Compact(list) => self.cleanup.compact(&self.store, list),
                    Effect::Committed(end) => {
                        self.writer.iter_mut().for_each(|writer| writer.commit(end))
                    }
                    Effect::Confirmed(round) => self
                        .writer
                        .iter_mut()
                        .for_each(|writer| writer.confirm(round)),
                    Effect::Event(Event::Seated { generation })
                        if shrink::needs_check(&self.store) =>
                    {
                        shrink::check(&self.store, generation);
                    }
                    Effect::Event(event) => {
                        if let Event::Leading { generation } = event {
                            self.cleanup.cancel().await;
                            let Store { context, id, .. } = &self.store;
                            if let Some(log) = context.open_logs.lock().get_mut(id) {
                                log.led_in = generation;
                            }
                        }
                        self.report(event);
                    }
                }
            }
        }
        if let Some(shortfall) = self.replica.take_shortfall() {
            let Store { context, id, .. } = &self.store;
            context.shortfalls.lock().push((Arc::clone(id), shortfall));
        }
        self.reads.release_copies(&self.replica);
        self.hand_out_leader();
        self.replica.update_health(&mut self.health.lock());
        let marks = self.replica.stored_marks();
        if std::mem::replace(&mut self.noted, marks) != marks {
            let Store { context, id, .. } = &self.store;
            context.promises.note_marks(id, marks);
        }
        ControlFlow::Continue(())
    }

    /// Retries until the promise is on disk. While the disk fails or hangs, the replica ignores its peers and declines to lead.
    async fn save(&mut self, promise: Promise) -> ControlFlow<()> {
        let mut declined = (promise.leader == Some(self.me)).then_some(promise.generation);
        let context = Arc::clone(&self.store.context);
        let id = Arc::clone(&self.store.id);
        let begin = || {
            Box::pin(
                context
                    .promises
                    .save(&id, Change::Promised(promise.clone())),
            )
        };
        let mut saving = begin();
        let mut patience = context.options.commit_deadline;
        loop {
            match timeout(patience, &mut saving).await {
                Ok(Ok(())) => break,
                Ok(Err(_)) => {
                    sleep(RETRY).await;
                    saving = begin();
                }
                // A leader cannot write until its promise is saved with `is_dirty` set, so a save that times out must
                // fail the waiting writes. If there is no writer yet, keep waiting: the broker decides when to abandon
                // a slow takeover.
                Err(_) if self.writer.is_some() || patience == RETRY => patience = RETRY,
                Err(_) if context.peers.is_stopped() => return ControlFlow::Break(()),
                Err(_) => continue,
            }
            if context.peers.is_stopped() {
                return ControlFlow::Break(());
            }
            self.fail_writer();
            while let Ok(command) = self.commands.try_recv() {
                match &command {
                    Command::Stop => return ControlFlow::Break(()),
                    Command::Assign(new) => {
                        let Assignment {
                            leader, generation, ..
                        } = new.assignment;
                        declined = (leader == self.me).then_some(generation);
                        self.deferred
                            .retain(|old| !matches!(old, Command::Assign(_)));
                        self.deferred.push(command);
                    }
                    Command::Input(Input::Loaded(..) | Input::Flushed(_) | Input::Failed(_))
                    | Command::Journal(..)
                    | Command::Intact(..) => self.deferred.push(command),
                    Command::Input(_)
                    | Command::Lead(..)
                    | Command::Write(..)
                    | Command::Confirm(..)
                    | Command::Release(_)
                    | Command::Status(_)
                    | Command::Reader(_)
                    | Command::Sweep => {}
                }
            }
            if let Some(above) = declined.take() {
                self.report(Event::NeedsGeneration {
                    above,
                    cause: Cause::Disk,
                });
            }
        }
        ControlFlow::Continue(())
    }

    async fn change_log(&mut self, op: DiskOp) {
        self.cleanup.cancel().await;
        if let DiskOp::Truncate(end) | DiskOp::SetAside(end) = op {
            let Store { context, id, .. } = &self.store;
            context.promises.lower_held(id, end).await;
        }
        let result = self.store.perform(op).await.unwrap_or_else(
            |Failure {
                 fault,
                 message: error,
             }| {
                if self.last_failure != error {
                    tracing::error!(
                        log = &*self.store.id,
                        error,
                        "a replica is unavailable; it catches up from its peers once its disk works"
                    );
                    self.last_failure = error;
                }
                Input::Failed(fault)
            },
        );
        self.replica.handle(self.now(), result);
    }

    fn report(&mut self, event: Event) {
        tracing::debug!(log = &*self.store.id, ?event, "replication event");
        if matches!(event, Event::Deposed { .. }) {
            self.fail_writer();
        }
        let _ = self
            .store
            .context
            .events
            .send((Arc::clone(&self.store.id), event));
    }

    fn hand_out_leader(&mut self) {
        if !self.replica.is_serving() {
            self.waiting.clear();
        }
        while let Some((generation, end)) = self.replica.committed_end()
            && let Some((completions, reply)) = self.waiting.pop_front()
            && let Some(log) = self.store.log.clone()
        {
            self.fail_writer();
            self.serial += 1;
            let timed_out = Arc::default();
            self.writer = Some(Writer {
                completions,
                committed: end,
                reads: VecDeque::new(),
                timed_out: Arc::clone(&timed_out),
            });
            let start = log.reader().start();
            let mailbox = self.store.mailbox.clone();
            let _ = reply.send(Leader {
                generation,
                start,
                end,
                history: self.replica.history().clone(),
                log,
                serial: self.serial,
                mailbox,
                timed_out,
            });
        }
    }

    fn fail_writer(&mut self) {
        if let Some(writer) = self.writer.take() {
            writer
                .completions
                .failed(writer.committed, WriteFailure::Poisoned);
        }
    }

    fn now(&self) -> TimeMs {
        TimeMs(self.started.elapsed().as_millis() as u64)
    }
}

fn reports_no_majority(effect: &Effect) -> bool {
    matches!(effect, Effect::Event(Event::NeedsGeneration { cause, .. }) if *cause == Cause::NoMajority)
}

impl Writer {
    fn commit(&mut self, end: Offset) {
        self.committed = end;
        self.completions.written(end);
        self.completions.flushed(end);
    }

    fn confirm(&mut self, round: u64) {
        while let Some((_, then)) = self.reads.pop_front_if(|(awaited, _)| *awaited <= round) {
            then();
        }
    }
}
