//! Commits a transaction in three round trips: one `Add`, the appends of all shards at once, and one `Commit`.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use felix_model::transaction::{ProducerEpoch, Stamp, set_transactional};
use felix_model::{BatchOptions, ProducerId, ProducerStamp};
use felix_wire::error::Code;
use felix_wire::extension::requests::JobWrite;
use felix_wire::publish::Names;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::Transactions;
use super::ids::{Pool, Session};
use super::outcome::{Next, Pending, stamp_of};
use super::writes::{Publish, Scheduled, Writes, within_limit};
use crate::calls::{Repeat, Width, ask_width};
use crate::client::Inner;
use crate::error::{CallFailed, Retry, TransactionFailed};
use crate::keyed::{checked_headers, oversized, unsendable};
use crate::limits::METADATA_TTL;
use crate::publish::batch_with;
use crate::raw::transactions::{
    CacheWrite, ClaimsOf, ScheduleWrite, TransactionAdd, TransactionAnswer, TransactionAppend,
    TransactionCommit, TransactionDescribe, TransactionError, TransactionInit,
};
use crate::raw::{Coordinated, List, Raw, RawError, ShardsOf};
use crate::record::Record;

/// The pause before a call to the coordinator is repeated.
const PAUSE: Duration = Duration::from_millis(50);

/// How long to wait for the abort after a failed commit. If the abort fails too, the transaction is aborted later, by
/// the next commit with the same id or by its timeout.
const ABORT_TIMEOUT: Duration = Duration::from_secs(3);

/// The coordinator answers a commit once every shard has its outcome, or after it has waited a second for them. So if a
/// commit took less than this, its id is free for the next one.
const SURELY_FINISHED_WITHIN: Duration = Duration::from_millis(900);

/// A shard's records are split into batches of about this size, far below the limit of a frame.
const BATCH_BYTES: usize = 1024 * 1024;

/// The cached shard count of each stream, and when that entry expires.
#[derive(Debug, Default)]
pub(crate) struct Widths(Mutex<HashMap<Names, (Width, Instant)>>);

/// The records of a transaction that go to one shard.
struct ShardRecords {
    stream: Names,
    shard: u32,
    records: Vec<Record>,
}

/// A transaction's writes, ready to be sent.
struct Plan {
    shards: Vec<ShardRecords>,
    caches: List<CacheWrite>,
    claims: List<ClaimsOf>,
    schedules: List<ScheduleWrite>,
    jobs: Option<List<JobWrite>>,
}

/// One commit under one transactional id.
struct Commit<'a> {
    raw: Raw,
    pool: &'a Pool,
    session: &'a mut Session,
    timeout_ms: u32,
    /// When the caller must have the outcome.
    deadline: Instant,
    /// Whether a quota has delayed an append.
    throttled: Arc<AtomicBool>,
    /// The refusal of a quota that the transaction is waiting for, which is the cause if its time runs out.
    over_quota: Option<CallFailed>,
}

/// Takes a commit's outcome before its id is cleaned up, for a caller that cannot wait for that.
type EarlyOutcome = oneshot::Sender<Result<(), TransactionFailed>>;

/// Commits, and returns by `deadline`. The work has a task of its own, because its transactional id must return to the
/// client's pool even if the caller stops waiting.
pub(super) async fn commit(
    options: Transactions,
    writes: Writes,
    deadline: Instant,
) -> Result<(), TransactionFailed> {
    let (early, early_outcome) = oneshot::channel();
    let mut task = tokio::spawn(commit_with_id(options, writes, deadline, early));
    let joined = match timeout_at(deadline, &mut task).await {
        Ok(joined) => joined,
        Err(_) => match early_outcome.await {
            Ok(outcome) => return outcome,
            Err(_) => task.await,
        },
    };
    joined.map_err(|error| TransactionFailed::OutcomeUnknown(error.to_string()))?
}

async fn commit_with_id(
    options: Transactions,
    writes: Writes,
    deadline: Instant,
    early: EarlyOutcome,
) -> Result<(), TransactionFailed> {
    let inner = &options.client.inner;
    let pool = inner.transactional_ids.pool(&options.id);
    let prepare = async {
        let plan = Plan {
            caches: writes.caches()?,
            claims: writes.claims()?,
            jobs: writes.jobs.encode()?,
            schedules: Box::pin(route_schedules(inner, writes.schedules)).await?,
            shards: route(inner, writes.records).await?,
        };
        Ok::<_, TransactionFailed>((plan, pool.take().await?))
    };
    let prepared = timeout_at(deadline, prepare).await;
    let (plan, (mut session, _permit)) = prepared.map_err(|_| too_late())??;
    let commit = Commit {
        raw: options.client.raw(),
        pool: &pool,
        session: &mut session,
        timeout_ms: options.timeout_ms(),
        deadline,
        throttled: Arc::default(),
        over_quota: None,
    };
    let outcome = Box::pin(commit.run(plan, early)).await;
    pool.give_back(session);
    outcome
}

/// Groups records by their stream and shard.
async fn route(
    inner: &Inner,
    records: Vec<Publish>,
) -> Result<Vec<ShardRecords>, TransactionFailed> {
    let mut shards = HashMap::<_, Vec<Record>>::new();
    let mut widths = HashMap::new();
    for Publish {
        stream,
        shard,
        record,
    } in records
    {
        let shard = match shard {
            Some(shard) => shard,
            None => {
                // Use one shard count for the whole transaction. Otherwise, if the stream gained shards meanwhile,
                // records with the same key could go to different shards.
                let width = match widths.get(&stream) {
                    Some(&width) => width,
                    None => Box::pin(width(inner, &stream)).await?,
                };
                widths.insert(stream.clone(), width);
                // If the stream does not exist, use an impossible shard number. The coordinator then refuses it, with
                // an error that suggests similar stream names.
                width.map_or(u32::MAX, |it| it.choose_shard(record.key.as_deref()))
            }
        };
        shards.entry((stream, shard)).or_default().push(record);
    }
    Ok(shards
        .into_iter()
        .map(|((stream, shard), records)| ShardRecords {
            stream,
            shard,
            records,
        })
        .collect())
}

async fn route_schedules(
    inner: &Inner,
    schedules: Vec<Scheduled>,
) -> Result<List<ScheduleWrite>, TransactionFailed> {
    let mut writes = Vec::new();
    for scheduled in schedules {
        let shard = shard_of_scheduled(inner, &scheduled).await?;
        let Publish { stream, record, .. } = scheduled.publish;
        writes.push(ScheduleWrite {
            namespace: stream.namespace().into(),
            stream: stream.stream().into(),
            shard,
            id: scheduled.id.into(),
            due_ms: scheduled.due_ms,
            headers: checked_headers(&record)?,
            key: record.key,
            value: record.payload,
        });
    }
    let writes = List::build(writes).map_err(oversized("scheduled records"))?;
    within_limit(writes, "scheduled records")
}

/// The shard that the broker would choose outside a transaction, because only that shard knows the id.
async fn shard_of_scheduled(
    inner: &Inner,
    scheduled: &Scheduled,
) -> Result<u32, TransactionFailed> {
    let Scheduled { publish, id, .. } = scheduled;
    // If the stream does not exist, the coordinator says so.
    let Some(width) = width(inner, &publish.stream).await? else {
        return Ok(0);
    };
    let by_id = width.spread_keyless.then_some(id.as_bytes());
    Ok(width.choose_shard(publish.record.key.as_deref().or(by_id)))
}

/// Returns the stream's shard count and routing, or `None` if the stream does not exist.
async fn width(inner: &Inner, stream: &Names) -> Result<Option<Width>, TransactionFailed> {
    let known = inner.widths.0.lock().get(stream).copied();
    if let Some((width, _)) = known.filter(|(_, until)| *until > Instant::now()) {
        return Ok(Some(width));
    }
    let width = match ask_width(&inner.brokers, stream).await {
        Err(failed) if failed.code() == Code::NotFound.name() => return Ok(None),
        width => width.map_err(TransactionFailed::before_commit)?,
    };
    let mut widths = inner.widths.0.lock();
    let now = Instant::now();
    widths.retain(|_, (_, until)| *until > now);
    widths.insert(stream.clone(), (width, now + METADATA_TTL));
    Ok(Some(width))
}

impl Commit<'_> {
    async fn run(mut self, plan: Plan, early: EarlyOutcome) -> Result<(), TransactionFailed> {
        let written = timeout_at(self.deadline, self.write(&plan)).await;
        let began = Instant::now();
        let is_written = matches!(written, Ok(Ok(_)));
        let outcome = match written {
            Ok(Ok((producer, number))) if began < self.deadline => {
                self.end(plan, producer, number).await
            }
            Ok(Err(failed)) => Err(failed),
            _ if self.throttled.load(Ordering::Relaxed) => Err(too_large_for_quota()),
            // As a conflict, it costs a worker's job no attempt.
            _ => Err(self.over_quota.take().map_or_else(too_late, |refused| {
                TransactionFailed::Conflict(refused.to_string())
            })),
        };
        // The caller may have stopped waiting.
        drop(early.send(outcome.clone().map_err(fenced_as_aborted)));
        let is_decided = is_written && self.session.timeout_ms.is_some();
        let is_slow = began.elapsed() >= SURELY_FINISHED_WITHIN;
        if is_decided && is_slow && self.session.is_random && !self.is_finished().await {
            // A shard is down, and the id's next transaction would wait for it. This retires the id.
            self.session.timeout_ms = None;
            return outcome;
        }
        // If the transaction may still be open, abort it now, so that readers need not wait for its timeout.
        let mut has_lost_id = false;
        if self.session.timeout_ms.is_none() && self.session.producer.is_some() {
            let aborted = timeout(ABORT_TIMEOUT, self.init()).await;
            has_lost_id = matches!(aborted, Ok(Err(TransactionFailed::Fenced(_))));
        }
        match has_lost_id {
            true => outcome,
            false => outcome.map_err(fenced_as_aborted),
        }
    }

    /// Starts a new epoch, and records in the pool whether the id can be used. Workers stop if it cannot.
    async fn init(&mut self) -> Result<ProducerEpoch, TransactionFailed> {
        let started = self.start_epoch().await;
        let refusal = started.as_ref().err().and_then(TransactionFailed::as_fatal);
        self.pool.set_refusal(self.timeout_ms, refusal);
        started
    }

    /// A new epoch aborts the id's open transaction, and resets all sequences.
    async fn start_epoch(&mut self) -> Result<ProducerEpoch, TransactionFailed> {
        self.session.timeout_ms = None;
        loop {
            let held = self.session.producer;
            let init = TransactionInit {
                id: self.session.id.clone(),
                timeout_ms: self.timeout_ms,
                producer: held.map(|held| held.id.0),
                epoch: held.map_or(0, |held| held.epoch),
            };
            let answer = ask(&self.raw, init).await?;
            let may_take_anew = match TransactionError::from_number(answer.error) {
                Some(TransactionError::UnknownProducer) => true,
                Some(TransactionError::Fenced) => self.session.is_random,
                _ => false,
            };
            if may_take_anew && self.session.producer.take().is_some() {
                continue;
            }
            if answer.error != 0 {
                return Err(TransactionFailed::answered(&answer));
            }
            let id = ProducerId(answer.producer);
            let epoch = answer.epoch;
            self.session.timeout_ms = Some(self.timeout_ms);
            self.session.stamp = stamp_of(&answer);
            self.session.sequences.clear();
            return Ok(*self.session.producer.insert(ProducerEpoch { id, epoch }));
        }
    }

    /// Opens the transaction and appends its records. Returns the producer and the transaction's number.
    async fn write(&mut self, plan: &Plan) -> Result<(ProducerEpoch, Stamp), TransactionFailed> {
        // Wait out any quota delay before opening the transaction, because an open transaction blocks the readers of its
        // streams.
        if let Some(until) = self.session.throttled_until {
            sleep_until(until).await;
            self.session.throttled_until = None;
        }
        let producer = match self.session.producer {
            Some(producer) if self.session.timeout_ms == Some(self.timeout_ms) => producer,
            _ => self.init().await?,
        };
        // Mark the epoch as unusable until the coordinator decides the transaction, so that any failure before then
        // starts a new epoch.
        self.session.timeout_ms = None;
        let mut batches = Vec::new();
        for routed in &plan.shards {
            let key = (routed.stream.clone(), routed.shard);
            let sequence = self.session.sequences.entry(key).or_default();
            batches.push((routed, encode(&routed.records, producer, sequence)?));
        }
        let deadline = Instant::now() + Duration::from_millis(self.timeout_ms.into());
        let number = self.add(plan, producer).await?;
        let mut appends = JoinSet::new();
        let throttled = Arc::clone(&self.throttled);
        for (routed, batches) in batches {
            let names = &routed.stream;
            let stream = self.raw.stream(names.namespace(), names.stream())?;
            let id = self.session.id.clone();
            let shard = routed.shard;
            let throttled = Arc::clone(&throttled);
            appends.spawn(async move {
                for batch in batches {
                    let append = TransactionAppend {
                        id: id.clone(),
                        number: Some(number.into()),
                        shard,
                        generation: None,
                        batch,
                    };
                    let appended = stream.transaction_append(append).await?;
                    throttled.fetch_or(appended.throttle_ms > 0, Ordering::Relaxed);
                }
                Ok(())
            });
        }
        while let Some(appended) = appends.join_next().await {
            let appended =
                appended.map_err(|error| TransactionFailed::Aborted(error.to_string()))?;
            if appended.is_err() && throttled.load(Ordering::Relaxed) && Instant::now() > deadline {
                return Err(too_large_for_quota());
            }
            appended.map_err(TransactionFailed::before_commit)?;
        }
        Ok((producer, number))
    }

    async fn add(
        &mut self,
        plan: &Plan,
        producer: ProducerEpoch,
    ) -> Result<Stamp, TransactionFailed> {
        let mut streams = Vec::new();
        for ShardRecords { stream, shard, .. } in &plan.shards {
            streams.push(ShardsOf {
                namespace: stream.namespace().into(),
                stream: stream.stream().into(),
                shards: List::build([*shard]).map_err(unsendable)?,
            });
        }
        let streams = List::build(streams).map_err(unsendable)?;
        loop {
            let add = TransactionAdd {
                id: self.session.id.clone(),
                producer: producer.id.0,
                epoch: producer.epoch,
                // Have the coordinator check the stamp, which changes with each transaction. Otherwise a delayed
                // duplicate of this call could open a new transaction after this one has ended.
                checks_stamp: true,
                stamp: self.session.stamp.map(Into::into),
                streams: streams.clone(),
                group: None,
            };
            let answer = match self.raw.ask_coordinator(add.clone(), Repeat::Never).await {
                Ok(answer) if answer.error != TransactionError::Busy.number() => answer,
                first => {
                    let is_overloaded = |it: &CallFailed| it.code() == Code::Overloaded.name();
                    self.over_quota = first.err().filter(is_overloaded);
                    ask(&self.raw, add).await?
                }
            };
            self.over_quota = None;
            self.session.note_throttle(&answer);
            let is_stale = answer.error == TransactionError::StaleStamp.number();
            if is_stale && stamp_of(&answer) != self.session.stamp {
                self.session.stamp = stamp_of(&answer);
                continue;
            }
            if answer.error != 0 {
                return Err(TransactionFailed::answered(&answer));
            }
            let mut errors = answer.errors.iter();
            let skipped = [0, TransactionError::NotAttempted.number()];
            if let Some(error) = errors.find(|error| !skipped.contains(error)) {
                return Err(shard_refused(error, answer.message.to_string()));
            }
            let what = "the coordinator opened a transaction without a number".to_owned();
            return Ok(stamp_of(&answer).ok_or(CallFailed::Protocol { what })?);
        }
    }

    /// Sends the commit until its outcome is known, or the time is up.
    async fn end(
        &mut self,
        plan: Plan,
        producer: ProducerEpoch,
        number: Stamp,
    ) -> Result<(), TransactionFailed> {
        let deadline = self.deadline;
        let mut pending = Pending::new(number);
        let mut why = "the coordinator did not answer in time".to_owned();
        while Instant::now() < deadline {
            let answer = self.send_commit(&plan, producer, pending.stamp);
            let Ok(answer) = timeout_at(deadline, answer).await else {
                break;
            };
            if let Ok(answer) = &answer {
                self.session.note_throttle(answer);
            }
            match pending.next(answer) {
                Next::Repeat(cause) => why = cause,
                Next::Decided(outcome, stamp) => {
                    self.session.stamp = stamp;
                    self.session.timeout_ms = Some(self.timeout_ms);
                    return outcome;
                }
                Next::Failed(failed) => return Err(failed),
                Next::Unknown(cause) => {
                    if let Ok(Some(outcome)) = timeout_at(deadline, self.look_up(producer)).await {
                        return outcome;
                    }
                    return Err(TransactionFailed::OutcomeUnknown(cause));
                }
            }
            sleep(PAUSE).await;
        }
        Err(TransactionFailed::OutcomeUnknown(why))
    }

    /// Sends the commit once, because [`Pending`] must see the result of every attempt.
    async fn send_commit(
        &self,
        plan: &Plan,
        producer: ProducerEpoch,
        stamp: Stamp,
    ) -> Result<TransactionAnswer, CallFailed> {
        let commit = TransactionCommit {
            id: self.session.id.clone(),
            producer: producer.id.0,
            epoch: producer.epoch,
            stamp: Some(stamp.into()),
            caches: plan.caches.clone(),
            claims: plan.claims.clone(),
            schedules: plan.schedules.clone(),
            jobs: plan.jobs.clone(),
        };
        self.raw.ask_coordinator(commit, Repeat::Never).await
    }

    /// Whether every shard is known to have the outcome of the id's last transaction.
    async fn is_finished(&self) -> bool {
        let id = self.session.id.clone();
        let described = self.raw.transaction(TransactionDescribe { id });
        let Ok(Ok(described)) = timeout(ABORT_TIMEOUT, described).await else {
            return false;
        };
        let mut listed = described.transactions.iter();
        listed.all(|it| matches!(it.state.as_str(), "CompleteCommit" | "CompleteAbort"))
    }

    /// Finds out whether the coordinator aborted the transaction when it fenced the producer. This works only for a
    /// random id: no other client uses it, so its latest transaction must be this client's.
    async fn look_up(&self, producer: ProducerEpoch) -> Option<Result<(), TransactionFailed>> {
        let id = self.session.is_random.then(|| self.session.id.clone())?;
        let described = self.raw.transaction(TransactionDescribe { id }).await;
        let latest = described.ok()?.transactions.iter().next()?;
        let is_fenced = latest.producer == producer.id.0 && latest.epoch > producer.epoch;
        let is_aborted = matches!(latest.state.as_str(), "PrepareAbort" | "CompleteAbort");
        let why = "it timed out before its commit arrived".to_owned();
        (is_fenced && is_aborted).then_some(Err(TransactionFailed::Aborted(why)))
    }
}

/// Sends a call that is safe to repeat, until the coordinator answers it.
async fn ask<A>(raw: &Raw, request: A) -> Result<TransactionAnswer, TransactionFailed>
where
    A: Coordinated<Reply = TransactionAnswer> + Clone,
{
    loop {
        match raw.transaction(request.clone()).await {
            Ok(answer) if answer.error == TransactionError::Busy.number() => {}
            Err(failed) if failed.retry() == Retry::OutcomeUnknown => {}
            answer => return answer.map_err(TransactionFailed::before_commit),
        }
        sleep(PAUSE).await;
    }
}

/// Encodes a shard's records as transactional batches, and advances its sequence.
fn encode(
    mut records: &[Record],
    producer: ProducerEpoch,
    sequence: &mut i32,
) -> Result<Vec<Bytes>, CallFailed> {
    let mut batches = Vec::new();
    while !records.is_empty() {
        let mut bytes = 0;
        let fitting = records.iter().take_while(|record| {
            bytes += record.bytes();
            bytes <= BATCH_BYTES
        });
        let (first, rest) = records.split_at(fitting.count().max(1));
        let options = BatchOptions {
            producer: Some(ProducerStamp {
                id: producer.id,
                epoch: producer.epoch,
                base_sequence: *sequence,
            }),
            ..BatchOptions::default()
        };
        let mut batch = batch_with(options, first)
            .map_err(|failed| crate::Refused::by_client(failed.code(), failed.to_string()))?;
        set_transactional(&mut batch, true);
        batches.push(batch.freeze());
        // Sequences wrap to 0, as in Kafka.
        let count = i32::try_from(first.len()).map_err(unsendable)?;
        *sequence = sequence.wrapping_add(count) & i32::MAX;
        records = rest;
    }
    Ok(batches)
}

/// Unless another client took the id, its producer is fenced because the transaction timed out or an operator aborted it.
fn fenced_as_aborted(failed: TransactionFailed) -> TransactionFailed {
    if let TransactionFailed::Fenced(why) = failed {
        return TransactionFailed::Aborted(why);
    }
    failed
}

fn too_late() -> TransactionFailed {
    TransactionFailed::Aborted("the coordinator or a shard did not answer in time".to_owned())
}

/// Not worth a retry, because each attempt would block readers until its timeout and then fail in the same way.
fn too_large_for_quota() -> TransactionFailed {
    let message = "a quota delayed the transaction's records past its timeout; \
                   commit fewer records at once, or raise the timeout or the quota";
    TransactionFailed::refused(Code::LimitExceeded.name(), message.to_owned())
}

/// Converts the Kafka error code with which the coordinator refused a shard.
fn shard_refused(error: i16, message: String) -> TransactionFailed {
    let code = match RawError::from_number(error) {
        Some(RawError::UnknownTopicOrPartition) => Code::NotFound,
        Some(RawError::TopicAuthorizationFailed) => Code::Forbidden,
        Some(RawError::NotLeader | RawError::LeaderNotAvailable | RawError::RequestTimedOut) => {
            return TransactionFailed::Aborted(message);
        }
        _ => Code::InvalidRequest,
    };
    TransactionFailed::refused(code.name(), message)
}
