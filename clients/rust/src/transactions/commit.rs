//! Commits a transaction in one request. One with too many records for that takes three round trips: one `Add`, the
//! appends of all shards at once, and one `Commit`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use felix_model::ProducerId;
use felix_model::transaction::{ProducerEpoch, Stamp, WRITES_BYTES_MAX};
use felix_wire::error::Code;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::Transactions;
use super::ids::{Pool, Session};
use super::outcome::{Next, Pending, is_overloaded, stamp_of};
use super::plan::{Plan, ShardRecords, encode};
use super::writes::Writes;
use crate::calls::Repeat;
use crate::error::{CallFailed, Retry, TransactionFailed};
use crate::keyed::unsendable;
use crate::limits::METADATA_TTL;
use crate::raw::transactions::{
    StreamWrite, TransactionAdd, TransactionAnswer, TransactionAppend, TransactionCommit,
    TransactionDescribe, TransactionError, TransactionInit,
};
use crate::raw::{Coordinated, List, Raw, RawError, ShardsOf};

/// The pause before a call to the coordinator is repeated.
const PAUSE: Duration = Duration::from_millis(50);

/// While a quota refuses a commit, the pause doubles up to this.
const QUOTA_PAUSE_MAX: Duration = Duration::from_millis(500);

/// A commit that has only been refused is not sent again this close to its deadline.
const LAST_ATTEMPT_BEFORE: Duration = Duration::from_millis(250);

/// How long to wait for the abort after a failed commit. If the abort fails too, the transaction is aborted later, by
/// the next commit with the same id or by its timeout.
const ABORT_TIMEOUT: Duration = Duration::from_secs(3);

/// The coordinator answers a commit once every shard has its outcome, or after it has waited a second for them. So if a
/// commit took less than this, its id is free for the next one.
const SURELY_FINISHED_WITHIN: Duration = Duration::from_millis(900);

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
    /// When the commit was last sent.
    sent_at: Option<Instant>,
    /// Whether an attempt in one request may have arrived before the commit fell back to several. An `Add` that finds
    /// the stamp unchanged rules that out.
    may_have_arrived: bool,
}

/// The encoded batches of each shard.
type Batches<'a> = Vec<(&'a ShardRecords, Vec<Bytes>)>;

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
        let plan = Plan::of(inner, writes).await?;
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
        sent_at: None,
        may_have_arrived: false,
    };
    let outcome = Box::pin(commit.run(plan, early)).await;
    pool.give_back(session);
    outcome
}

impl Commit<'_> {
    async fn run(mut self, plan: Plan, early: EarlyOutcome) -> Result<(), TransactionFailed> {
        let outcome = self.attempt(&plan).await;
        // The caller may have stopped waiting.
        drop(early.send(outcome.clone().map_err(fenced_as_aborted)));
        let is_decided = self.session.timeout_ms.is_some();
        let is_slow = self
            .sent_at
            .is_some_and(|it| it.elapsed() >= SURELY_FINISHED_WITHIN);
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

    async fn attempt(&mut self, plan: &Plan) -> Result<(), TransactionFailed> {
        let begun = timeout_at(self.deadline, self.begin(plan)).await;
        let (producer, batches) = begun.map_err(|_| self.late())??;
        if let Some((stamp, streams)) = self.session.stamp.zip(self.one_request(&batches)) {
            let pending = Pending::one_request(stamp);
            if let Some(outcome) = self.end(plan, producer, pending, Some(streams)).await {
                return outcome;
            }
            self.session.in_steps_until = Some(Instant::now() + METADATA_TTL);
        }
        let written = timeout_at(self.deadline, self.write(plan, producer, batches)).await;
        let number = match written.unwrap_or_else(|_| Err(self.late())) {
            Err(failed) if self.may_have_arrived => {
                Err(TransactionFailed::OutcomeUnknown(failed.to_string()))
            }
            written => written,
        }?;
        let outcome = self.end(plan, producer, Pending::new(number), None).await;
        outcome.unwrap_or_else(|| Err(self.late()))
    }

    /// The error of a transaction whose time ran out, and that has certainly not committed.
    fn late(&mut self) -> TransactionFailed {
        if self.throttled.load(Ordering::Relaxed) {
            return too_large_for_quota();
        }
        // As a conflict, it costs a worker's job no attempt.
        self.over_quota.take().map_or_else(too_late, |refused| {
            TransactionFailed::Conflict(refused.to_string())
        })
    }

    /// The records as one request carries them. `None` if they are too many, or the broker needs several requests.
    fn one_request(&self, batches: &Batches<'_>) -> Option<List<StreamWrite>> {
        let bytes: usize = batches.iter().flat_map(|it| &it.1).map(Bytes::len).sum();
        if bytes > WRITES_BYTES_MAX || self.session.in_steps_until > Some(Instant::now()) {
            return None;
        }
        let writes = batches.iter().map(|(routed, batches)| {
            let [batch] = batches.as_slice() else {
                return None;
            };
            Some(StreamWrite {
                namespace: routed.stream.namespace().into(),
                stream: routed.stream.stream().into(),
                shard: routed.shard,
                batch: batch.clone(),
            })
        });
        let writes = List::build(writes.collect::<Option<Vec<_>>>()?).ok()?;
        (writes.bytes_len() <= WRITES_BYTES_MAX).then_some(writes)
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

    /// Makes the id ready for a transaction, and encodes the records for its producer.
    async fn begin<'p>(
        &mut self,
        plan: &'p Plan,
    ) -> Result<(ProducerEpoch, Batches<'p>), TransactionFailed> {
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
        Ok((producer, batches))
    }

    /// Opens the transaction and appends its records. Returns the transaction's number.
    async fn write(
        &mut self,
        plan: &Plan,
        producer: ProducerEpoch,
        batches: Batches<'_>,
    ) -> Result<Stamp, TransactionFailed> {
        let deadline = Instant::now() + Duration::from_millis(self.timeout_ms.into());
        let number = self.add(plan, producer).await?;
        self.may_have_arrived = false;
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
        Ok(number)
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
                    self.over_quota = first.err().filter(is_overloaded);
                    ask(&self.raw, add).await?
                }
            };
            self.over_quota = None;
            self.session.note_throttle(&answer);
            let is_stale = answer.error == TransactionError::StaleStamp.number();
            if is_stale && !self.may_have_arrived && stamp_of(&answer) != self.session.stamp {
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

    /// Sends the commit until its outcome is known, or the time is up. With `streams`, it is the whole transaction.
    /// Returns `None` if the broker cannot take that.
    async fn end(
        &mut self,
        plan: &Plan,
        producer: ProducerEpoch,
        mut pending: Pending,
        streams: Option<List<StreamWrite>>,
    ) -> Option<Result<(), TransactionFailed>> {
        let deadline = self.deadline;
        let mut pause = PAUSE;
        let mut why = "the coordinator did not answer in time".to_owned();
        while Instant::now() < deadline {
            let commit = TransactionCommit {
                id: self.session.id.clone(),
                producer: producer.id.0,
                epoch: producer.epoch,
                stamp: Some(pending.stamp.into()),
                caches: plan.caches.clone(),
                claims: plan.claims.clone(),
                schedules: plan.schedules.clone(),
                jobs: plan.jobs.clone(),
                streams: streams.clone().filter(|_| !pending.is_opened),
            };
            self.sent_at.get_or_insert_with(Instant::now);
            // Send it once, because `Pending` must see the result of every attempt.
            let answer = self.raw.ask_coordinator(commit, Repeat::Never);
            let Ok(answer) = timeout_at(deadline, answer).await else {
                return Some(Err(TransactionFailed::OutcomeUnknown(why)));
            };
            if let Ok(answer) = &answer {
                self.session.note_throttle(answer);
            }
            self.over_quota = answer
                .as_ref()
                .err()
                .filter(|it| is_overloaded(it))
                .cloned();
            match pending.next(answer) {
                Next::Repeat(cause) => why = cause,
                Next::InSteps => {
                    self.may_have_arrived = pending.is_in_doubt;
                    return None;
                }
                Next::Decided(outcome, stamp) => {
                    self.session.stamp = stamp;
                    self.session.timeout_ms = Some(self.timeout_ms);
                    return Some(outcome);
                }
                Next::Failed(failed) => return Some(Err(failed)),
                Next::Unknown(cause) => {
                    let found = timeout_at(deadline, self.look_up(producer)).await;
                    let unknown = Err(TransactionFailed::OutcomeUnknown(cause));
                    return Some(found.ok().flatten().unwrap_or(unknown));
                }
            }
            // An attempt that the deadline cuts short would leave the outcome unknown.
            let left = deadline.saturating_duration_since(Instant::now() + LAST_ATTEMPT_BEFORE);
            if !pending.is_in_doubt && left.is_zero() {
                break;
            }
            pause = match self.over_quota {
                Some(_) => (pause * 2).min(QUOTA_PAUSE_MAX).min(left).max(PAUSE),
                None => PAUSE,
            };
            sleep(pause).await;
        }
        Some(Err(match pending.is_in_doubt {
            true => TransactionFailed::OutcomeUnknown(why),
            false => self.late(),
        }))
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
