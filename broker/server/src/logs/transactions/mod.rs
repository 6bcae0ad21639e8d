//! Runs the coordinators of transactions on the internal stream `_transactions`.

pub(crate) mod one_flush;
pub(crate) mod upkeep;

use std::collections::BTreeMap;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use felix_engine::transactions::{
    self as engine, Call, Coordinator, CoordinatorReply, Delivery, Effect, Message, Options,
    Participant, Record, Refused, TransactionalId,
};
use felix_engine::{AppendRefused, Appended, Draft, Ticket};
use felix_journal::LogReader;
use felix_meta::Revision;
use felix_model::batch::{BatchBuilder, BatchOptions};
use felix_model::routing::TRANSACTION_SHARDS;
use felix_model::transaction::{Outcome, Stamp};
use felix_model::{Generation, Offset, Records, ShardIndex, StreamId};
use felix_wire::error::{Code, Failure, Retry};
use felix_wire::extension::requests::JobWrite;
use felix_wire::extension::transactions::{CacheWrite, ClaimsOf, ScheduleWrite};
use slab::Slab;

use super::driver::attached::Attached;
use super::driver::timers::Deadlines;
use super::driver::{Driver, Input, Io, StateMachine};
use super::log::{self, Log, RecoveryError};
use super::stream::Streams;
use super::stream::shard::{self as stream, StreamActor};
use crate::clock::{now, steady};
use crate::metrics::Metrics;

const OPTIONS: Options = Options {
    wait_ms: 5_000,
    markers_wait_ms: 1_000,
    idle_ms: 7 * 24 * 3_600_000,
    ids_of_tenant_max: 250_000 / TRANSACTION_SHARDS as usize,
};

/// The longest pause before a `Begin` or a marker is sent again. The pause doubles from 1 ms.
const RESEND_PAUSE_MS_MAX: u64 = 200;

/// The transaction coordinators of the shards that this broker leads.
pub(crate) type Transactions = Attached<TransactionCoordinatorShard>;

/// The coordinator of one shard of `_transactions`.
pub(crate) type TransactionShard = Driver<TransactionCoordinatorShard>;

/// The writes that a commit carries for one participant.
#[derive(Clone, Debug, Default)]
pub(crate) struct Writes {
    /// One batch for a stream.
    pub(crate) records: Option<Bytes>,
    pub(crate) caches: Vec<CacheWrite>,
    pub(crate) claims: Vec<ClaimsOf>,
    pub(crate) schedules: Vec<ScheduleWrite>,
    pub(crate) jobs: Vec<JobWrite>,
    /// The principal that adds the schedules and writes the jobs.
    pub(crate) owner: Option<Arc<str>>,
}

impl Writes {
    /// The size of the records, keys and values.
    pub(crate) fn bytes(&self) -> usize {
        let caches = self
            .caches
            .iter()
            .flat_map(|it| [it.key.bytes(), &it.value]);
        let schedules = self.schedules.iter().map(|it| &it.value);
        let jobs = self.jobs.iter().map(|it| &it.job.value);
        let all = caches.chain(schedules).chain(jobs).chain(&self.records);
        all.map(Bytes::len).sum()
    }
}

/// A function that delivers a coordinator's message to a participant, on this broker or another.
pub(crate) type Courier = Arc<dyn Fn(&Message, Writes) -> DeliveryFuture + Send + Sync>;
pub(crate) type DeliveryFuture = Pin<Box<dyn Future<Output = Delivery> + Send>>;

type OnReply = Box<dyn FnOnce(CoordinatorReply) + Send>;

pub(crate) struct TransactionCoordinatorShard {
    core: Coordinator,
    effects: Vec<Effect>,
    stream: Arc<StreamActor>,
    generation: Generation,
    courier: Courier,
    metrics: Arc<Metrics>,
    /// The calls that are not answered yet, by ticket.
    calls: Slab<PendingCall>,
    /// The last catalogue revision at which no open transaction was affected by an accepted data loss.
    losses_checked: Option<Revision>,
}

/// Work that the coordinator's driver does after releasing its lock.
pub(crate) enum Task {
    Answer(OnReply, CoordinatorReply),
    /// Answers once a majority has confirmed that this broker still leads the log.
    Confirm(OnReply, CoordinatorReply, Log),
    Send(Box<Message>, DeliveryFuture),
}

/// A call that is not answered yet.
struct PendingCall {
    done: OnReply,
    writes: BTreeMap<Participant, Writes>,
}

impl StateMachine for TransactionCoordinatorShard {
    type Request = engine::Input;
    type Answer = Task;

    fn handle(&mut self, input: Input<engine::Input>, _: &mut Io<Self>) {
        let input = match input {
            Input::Request(input) => input,
            Input::Timeout => engine::Input::Timeout,
            // The coordinator has no log of its own.
            Input::Write(_) => return,
        };
        self.core.handle(steady(), input, &mut self.effects);
    }

    fn finish(&mut self, io: &mut Io<Self>) {
        while !self.effects.is_empty() {
            for effect in std::mem::take(&mut self.effects) {
                self.perform(effect, io);
            }
        }
    }

    fn next_timeout(&self) -> Deadlines {
        Deadlines {
            steady: self.core.next_timeout(),
            ..Deadlines::default()
        }
    }

    fn answer(driver: &Arc<TransactionShard>, tasks: Vec<Task>) {
        for task in tasks {
            match task {
                Task::Answer(done, answer) => done(answer),
                Task::Confirm(done, answer, log) => drop(driver.runtime.spawn(async move {
                    let deposed = CoordinatorReply {
                        result: Err(Refused::NotCoordinator),
                        stamp: None,
                    };
                    done(log.confirm().await.map_or(deposed, |()| answer));
                })),
                Task::Send(message, sending) => {
                    let sent = Arc::clone(driver).send(*message, sending);
                    driver.runtime.spawn(sent);
                }
            }
        }
    }
}

impl TransactionCoordinatorShard {
    fn perform(&mut self, effect: Effect, io: &mut Io<Self>) {
        match effect {
            Effect::Write { id, record } => self.write(id, record.as_ref(), io),
            Effect::Send(message) => {
                let call = message.writes_of.map(|ticket| ticket.0 as usize);
                let writes =
                    call.and_then(|call| self.calls.get(call)?.writes.get(&message.participant));
                // Skip a `Begin` whose call has already ended. The call's writes are gone, so the `Begin` would reserve
                // nothing.
                if call.is_none() || writes.is_some() {
                    let sending = (self.courier)(&message, writes.cloned().unwrap_or_default());
                    io.answer(Task::Send(Box::new(message), sending));
                }
            }
            Effect::Answer {
                ticket,
                answer,
                must_confirm,
            } => {
                if let Some(PendingCall { done, .. }) = self.calls.try_remove(ticket.0 as usize) {
                    io.answer(match self.stream.log().filter(|_| must_confirm) {
                        Some(log) => Task::Confirm(done, answer, log),
                        None => Task::Answer(done, answer),
                    });
                }
            }
        }
    }

    fn write(&mut self, id: TransactionalId, record: Option<&Record>, io: &mut Io<Self>) {
        let Some(batch) = draft(&id, record) else {
            let failed = engine::Input::Written { id, position: None };
            return self.core.handle(steady(), failed, &mut self.effects);
        };
        let decisions = record
            .and_then(Record::decision)
            .map(|decision| match decision {
                Outcome::Commit => self.metrics.transactions_committed.clone(),
                Outcome::Abort => self.metrics.transactions_aborted.clone(),
            });
        let generation = self.generation;
        let link = io.link(move |outcome| {
            let Ok(position) = position_of(outcome, generation) else {
                return Some(engine::Input::Close);
            };
            if let Some(decisions) = decisions.as_ref().filter(|_| position.is_some()) {
                decisions.increment(1);
            }
            let id = id.clone();
            Some(engine::Input::Written { id, position })
        });
        io.send_to(&self.stream, stream::Request::append(batch, link));
    }

    fn remember(
        &mut self,
        writes: BTreeMap<Participant, Writes>,
        done: impl FnOnce(CoordinatorReply) + Send + 'static,
    ) -> Ticket {
        let done = Box::new(done);
        Ticket(self.calls.insert(PendingCall { done, writes }) as u64)
    }
}

/// The outcome of a write is unknown, because the shard is closing or must be recovered. Its next coordinator will read
/// whatever was stored.
struct Unknown;

/// The position of a record that was appended, or `None` if it is certainly not in the log.
fn position_of(
    outcome: Result<Appended, AppendRefused>,
    generation: Generation,
) -> Result<Option<Stamp>, Unknown> {
    match outcome {
        Ok(Appended::Committed { end, .. }) => Ok(Some(Stamp { generation, end })),
        Err(refused @ (AppendRefused::StorageFull | AppendRefused::Busy { .. })) => {
            tracing::warn!(%refused, "failed to write the state of a transaction");
            Ok(None)
        }
        Ok(_) | Err(_) => Err(Unknown),
    }
}

impl TransactionShard {
    /// Runs a client's call. For a commit, `writes` holds the writes for each prepared participant.
    pub(crate) fn call(
        self: &Arc<Self>,
        id: TransactionalId,
        call: Call,
        writes: BTreeMap<Participant, Writes>,
        done: impl FnOnce(CoordinatorReply) + Send + 'static,
    ) {
        self.with(|machine, io| {
            let ticket = machine.remember(writes, done);
            machine.handle(Input::Request(engine::Input::Call { ticket, id, call }), io);
        });
    }

    /// Reads the coordinator's state, which may be stale.
    pub(crate) fn with_state<T>(&self, look: impl FnOnce(&Coordinator) -> T) -> T {
        look(&self.lock().core)
    }

    /// Like [`Self::with_state`], but fails unless this broker still leads the shard afterwards.
    pub(crate) async fn read<T>(&self, look: impl FnOnce(&Coordinator) -> T) -> Result<T, Failure> {
        let (found, stream) = {
            let machine = self.lock();
            let found = (!machine.core.is_closed()).then(|| look(&machine.core));
            (found, Arc::clone(&machine.stream))
        };
        let (found, log) = found.zip(stream.log()).ok_or_else(not_coordinator)?;
        log.confirm().await.map(|()| found)
    }

    async fn send(self: Arc<Self>, message: Message, sending: DeliveryFuture) {
        let delivery = sending.await;
        let is_resent = match delivery {
            Delivery::Committed | Delivery::Gone => false,
            Delivery::Failed => true,
            Delivery::Rejected(_) => message.writes_of.is_none(),
        };
        // Back off here, before the coordinator builds the retry. If the pause came after a `Begin` was built, the
        // markers of other transactions would overtake that `Begin` every time.
        if is_resent {
            let pause = 2u64.saturating_pow(message.failures);
            tokio::time::sleep(Duration::from_millis(pause.min(RESEND_PAUSE_MS_MAX))).await;
        }
        self.request(engine::Input::Sent { message, delivery });
    }
}

/// The error for a call that its coordinator could not finish.
pub(crate) fn not_coordinator() -> Failure {
    Failure::new(Code::ShardUnavailable, Refused::NotCoordinator.to_string())
        .with_reason("not_ready")
}

impl Default for Transactions {
    fn default() -> Self {
        Self::new(StreamId::transactions())
    }
}

impl Transactions {
    /// The coordinator of an open shard.
    pub(crate) async fn of_open_shard(
        &self,
        streams: &Arc<Streams>,
        shard: ShardIndex,
        actor: &Arc<StreamActor>,
        courier: impl FnOnce() -> Courier,
    ) -> Result<Arc<TransactionShard>, Failure> {
        let replay = async {
            let stream = Arc::clone(actor);
            let read = tokio::task::spawn_blocking(move || read(&stream)).await;
            let read = read.unwrap_or_else(|error| Err(error.into()));
            let (records, committed) = read.map_err(|error| {
                tracing::error!(%error, shard = shard.0, "the transactions of a shard cannot be read");
                Failure::new(Code::Storage, error.to_string()).with_retry(Retry::Retry)
            })?;
            let mut effects = Vec::new();
            let core =
                Coordinator::open(steady(), OPTIONS, shard, committed, records, &mut effects);
            let machine = TransactionCoordinatorShard {
                core,
                effects,
                stream: Arc::clone(actor),
                generation: committed.generation,
                courier: courier(),
                metrics: Arc::clone(&streams.metrics),
                calls: Slab::new(),
                losses_checked: None,
            };
            let coordinator = TransactionShard::start(machine, None, &streams.timers);
            coordinator.with(|_, io| {
                let link = io.link(|()| Some(engine::Input::Close));
                io.send_to(actor, stream::Request::OnClose(link));
            });
            Ok(coordinator)
        };
        self.get_or_replay(streams, shard, actor, replay).await
    }
}

fn draft(id: &TransactionalId, record: Option<&Record>) -> Option<Draft> {
    let draft = encode(id, record).and_then(|batch| Ok(Draft::from_log(batch)?));
    draft
        .inspect_err(|error| tracing::error!(%error, "failed to encode the state of a transaction"))
        .ok()
}

fn encode(id: &TransactionalId, record: Option<&Record>) -> Result<BytesMut, RecoveryError> {
    let mut batch = BatchBuilder::new(BatchOptions::default());
    let value = record.map(Record::encode);
    batch.push(
        now().0.cast_signed(),
        Some(&id.key()),
        value.as_deref(),
        &[],
    )?;
    Ok(batch.finish()?)
}

/// Reads the newest record of each transactional id, and the position of the log's end. Blocking.
fn read(actor: &StreamActor) -> Result<(BTreeMap<TransactionalId, Record>, Stamp), RecoveryError> {
    let log = actor.log().ok_or("the shard has no log")?;
    let marks = actor.marks();
    let newest = newest(&log.reader(), marks.start..marks.committed)?;
    let generation = actor.generation();
    let end = marks.committed;
    Ok((newest, Stamp { generation, end }))
}

fn newest(
    log: &LogReader,
    range: Range<Offset>,
) -> Result<BTreeMap<TransactionalId, Record>, RecoveryError> {
    let mut newest = BTreeMap::new();
    log::replay(log, range, |batch| {
        let records = Records::new(batch)?;
        let generation = records.header().generation().unwrap_or_default();
        for record in records {
            let record = record?;
            let id = TransactionalId::read(record.key.as_deref().unwrap_or_default())?;
            let end = record.offset.plus(1);
            match record.value.as_deref().map(Record::decode).transpose()? {
                Some(stored) => newest.insert(id, stored.written_at(Stamp { generation, end })),
                None => newest.remove(&id),
            };
        }
        Ok(())
    })?;
    Ok(newest)
}
