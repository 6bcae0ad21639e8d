//! The handle through which an application reads and writes in one transaction.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use felix_wire::error::Code;
use felix_wire::extension::requests::CounterGet;
use felix_wire::extension::transactions::TransactionGet;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::writes::{GroupShard, Key, Publish, Scheduled, Writes};
use super::{Transactions, commit};
use crate::backoff::{self, Backoff, ReconnectPolicy};
use crate::calls::{CallOptions, Repeat};
use crate::client::Client;
use crate::error::{CallFailed, Refused, Retry, TransactionFailed};
use crate::groups::{ActiveJob, Claim, Group, GroupRecord, Origin};
use crate::keyed::{Condition, Delayed, random_id, unix_ms};
use crate::limits::RETRY_TIME_MIN;
use crate::queues::JobWrites;
use crate::raw::transactions::TransactionError;
use crate::record::Record;

/// The waits between attempts. They start short, because a conflict ends as soon as the other transaction's commit
/// does.
const RERUNS: ReconnectPolicy = ReconnectPolicy {
    first: Duration::from_millis(10),
    longest: Duration::from_secs(1),
    give_up_after: Duration::from_secs(60),
};

/// Writes that take effect together, or not at all. Nothing is sent before [`commit`](Self::commit), except reads.
/// Clones share the transaction.
///
/// Streams and caches are in the client's namespace. Conditions are checked against a key's state before the
/// transaction, ignoring the transaction's own writes.
#[derive(Clone, Debug)]
pub struct Transaction {
    options: Transactions,
    /// `None` once the transaction has ended.
    writes: Arc<Mutex<Option<Writes>>>,
    notes: Arc<Mutex<Notes>>,
    attempt: u32,
    first_began: Instant,
    backoff: Backoff,
    /// Set on the handle that [`Transactions::run`] passes to its closure. `run` does the commit, so this handle must
    /// not.
    is_borrowed: bool,
}

/// What a transaction must still know once its writes have gone to the commit.
#[derive(Debug, Default)]
struct Notes {
    /// The job that it acknowledges, if one of this client's workers is running that job.
    job: Option<ActiveJob>,
    /// Whether the application set a condition of its own, which may never hold.
    has_checks: bool,
    /// The reads of an aborted transaction, until they are checked.
    reads: Writes,
    /// The time that this and the earlier attempts have spent on commits, pauses and failed reads.
    waited: Duration,
}

impl Transaction {
    pub(super) fn new(options: Transactions) -> Self {
        Self {
            options,
            writes: Arc::new(Mutex::new(Some(Writes::default()))),
            notes: Arc::default(),
            attempt: 1,
            first_began: Instant::now(),
            backoff: Backoff::new(RERUNS),
            is_borrowed: false,
        }
    }

    /// Returns a handle that can do everything but commit.
    pub(super) fn lend(&self) -> Self {
        Self {
            is_borrowed: true,
            ..self.clone()
        }
    }

    /// Publishes a record to the shard of its key. The records of a shard keep their order.
    pub fn publish(
        &self,
        stream: &str,
        record: impl Into<Record>,
    ) -> Result<(), TransactionFailed> {
        self.push(stream, None, record.into())
    }

    /// Publishes a record to the given shard.
    pub fn publish_to(
        &self,
        stream: &str,
        shard: u32,
        record: impl Into<Record>,
    ) -> Result<(), TransactionFailed> {
        self.push(stream, Some(shard), record.into())
    }

    /// Acknowledges a record that `group` delivered. The commit fails with [`TransactionFailed::ClaimLost`] if the
    /// claim is gone by then. After the commit, drop the [`Job`](crate::Job) or [`Delivery`](crate::Delivery).
    pub fn ack(&self, group: &Group, record: &GroupRecord) -> Result<(), TransactionFailed> {
        let offset = record.offset;
        let attempts = record.attempts;
        self.ack_claim(
            group,
            record.origin,
            record.shard,
            Claim { offset, attempts },
        )
    }

    /// Like [`ack`](Self::ack), given only the record's origin, shard and claim.
    pub fn ack_claim(
        &self,
        group: &Group,
        origin: Origin,
        shard: u32,
        claim: Claim,
    ) -> Result<(), TransactionFailed> {
        let names = group.names();
        let invalid = |message| TransactionFailed::refused(Code::InvalidRequest.name(), message);
        if names.tenant() != self.options.client.inner.brokers.config.tenant.as_str() {
            let message = "the group and the transaction belong to different tenants";
            return Err(invalid(message.to_owned()));
        }
        if origin.group != group.fingerprint() {
            let group = group.name();
            let stream = names.stream();
            return Err(invalid(format!(
                "the job is not from group `{group}` of `{stream}`; acknowledge it for the group that delivered it"
            )));
        }
        let at = GroupShard {
            namespace: names.namespace().into(),
            stream: names.stream().into(),
            group: group.name().into(),
            shard,
            incarnation: origin.known_incarnation(),
        };
        self.edit(|writes| writes.ack(at, claim))?;
        if let Some(job) = group.active_job(origin, shard, claim) {
            job.note_transaction();
            self.notes.lock().job = Some(job);
        }
        Ok(())
    }

    /// Reads a key, or returns this transaction's own write to it. The commit fails with
    /// [`TransactionFailed::ConditionFailed`] if the key changes meanwhile. Reads are not a snapshot: until the commit or
    /// [`check_reads`](Self::check_reads) succeeds, values of different keys may be inconsistent with each other.
    pub async fn get(&self, cache: &str, key: &str) -> Result<Option<Bytes>, TransactionFailed> {
        let key = self.key(cache, key)?;
        if let Some(value) = self.edit(|writes| writes.value(&key))? {
            return Ok(value);
        }
        let client = &self.options.client;
        let names = client.named(cache)?;
        let how = CallOptions::new(Repeat::Always);
        let get = TransactionGet {
            key: key.key.clone(),
        };
        let got = self.in_time(client.inner.ask(&names, get, how)).await?;
        self.edit(|writes| writes.read(key, got))
    }

    /// Sets a key with no expiry.
    pub fn put(
        &self,
        cache: &str,
        key: &str,
        value: impl Into<Bytes>,
    ) -> Result<(), TransactionFailed> {
        self.write(cache, key, Some(value.into()), None)
    }

    /// Sets a key that expires after `ttl`.
    pub fn put_with_ttl(
        &self,
        cache: &str,
        key: &str,
        value: impl Into<Bytes>,
        ttl: Duration,
    ) -> Result<(), TransactionFailed> {
        self.write(cache, key, Some(value.into()), Some(ttl))
    }

    /// Removes a key.
    pub fn delete(&self, cache: &str, key: &str) -> Result<(), TransactionFailed> {
        self.write(cache, key, None, None)
    }

    /// Makes the commit depend on a key's version, or on its absence. With a put or a delete of the same key, this is a
    /// conditional write.
    pub fn check(
        &self,
        cache: &str,
        key: &str,
        condition: Condition,
    ) -> Result<(), TransactionFailed> {
        let key = self.key(cache, key)?;
        self.notes.lock().has_checks = true;
        self.edit(|writes| writes.check(key, condition))
    }

    /// Adds to a counter.
    pub fn add(&self, cache: &str, key: &str, delta: i64) -> Result<(), TransactionFailed> {
        let key = self.key(cache, key)?;
        self.edit(|writes| writes.add(key, delta, None))?
    }

    /// Adds to a counter. If it has no expiry yet, it expires `ttl` after the commit.
    pub fn add_with_ttl(
        &self,
        cache: &str,
        key: &str,
        delta: i64,
        ttl: Duration,
    ) -> Result<(), TransactionFailed> {
        let key = self.key(cache, key)?;
        self.edit(|writes| writes.add(key, delta, Some(ttl)))?
    }

    /// Reads a counter, with this transaction's own adds. A missing counter is at 0. The commit fails with
    /// [`TransactionFailed::ConditionFailed`] if the counter changes meanwhile, so on a busy counter prefer
    /// [`bound_counter`](Self::bound_counter).
    pub async fn counter(&self, cache: &str, key: &str) -> Result<i64, TransactionFailed> {
        let key = self.key(cache, key)?;
        let sum = match self.edit(|writes| writes.sum_read(&key))? {
            Some(sum) => sum,
            None => self.read_sum(&key).await?,
        };
        self.edit(|writes| writes.read_counter(key, sum))?
    }

    pub(super) async fn read_sum(&self, key: &Key) -> Result<i64, CallFailed> {
        let client = self.client();
        let names = client.named(key.cache.as_str())?;
        let how = CallOptions::new(Repeat::Always);
        let get = CounterGet {
            key: key.key.clone(),
        };
        let got = self.in_time(client.inner.ask(&names, get, how)).await?;
        Ok(got.value.unwrap_or(0))
    }

    /// Makes the commit fail with [`TransactionFailed::OutOfBounds`] unless the counter, with this transaction's adds so
    /// far, is at least `min` and at most `max`. Other transactions may add to it at the same time, while there is room
    /// for all of them.
    pub fn bound_counter(
        &self,
        cache: &str,
        key: &str,
        min: Option<i64>,
        max: Option<i64>,
    ) -> Result<(), TransactionFailed> {
        if let Some((min, max)) = min.zip(max).filter(|(min, max)| min > max) {
            let message = format!("min is {min}, which is above max, {max}");
            return Err(CallFailed::from(Refused::invalid_argument(message)).into());
        }
        let key = self.key(cache, key)?;
        self.edit(|writes| writes.bound(key, min, max))
    }

    /// Schedules a record, and returns its name. As with [`Schedule::add_named`](crate::Schedule::add_named), a name that
    /// is already scheduled adds nothing.
    pub fn schedule(&self, stream: &str, record: Delayed) -> Result<String, TransactionFailed> {
        let scheduled = self.scheduled(stream, record)?;
        let id = scheduled.id.clone();
        self.edit(|writes| writes.schedules.push(scheduled))?;
        Ok(id)
    }

    pub(crate) fn edit_jobs<T>(
        &self,
        edit: impl FnOnce(&mut JobWrites) -> T,
    ) -> Result<T, TransactionFailed> {
        self.edit(|writes| edit(&mut writes.jobs))
    }

    pub(crate) fn client(&self) -> &Client {
        &self.options.client
    }

    /// Applies all writes, or none. If this is cancelled, the commit goes on in the background.
    ///
    /// # Errors
    /// [`TransactionFailed`]. A stale read wins over a refusal or a passed bound. After a lost answer, the client asks
    /// for the outcome until the [timeout](Transactions::timeout). Only then does it return
    /// [`TransactionFailed::OutcomeUnknown`].
    pub async fn commit(&self) -> Result<(), TransactionFailed> {
        if self.is_borrowed {
            let message = "`run` commits this transaction; do not commit it yourself".to_owned();
            let code = Code::InvalidRequest.name();
            return Err(TransactionFailed::refused(code, message));
        }
        let mut writes = self.writes.lock().take().ok_or(TransactionFailed::Ended)?;
        if writes.is_empty() {
            return Ok(());
        }
        let job = self.notes.lock().job.clone();
        if job.as_ref().is_some_and(ActiveJob::is_cancelled) {
            let why = "the worker has cancelled this attempt at the job".to_owned();
            return Err(TransactionFailed::ClaimLost(why));
        }
        // The commit has its own deadline, and a slow broker is not the handler's fault.
        let _pause = job.as_ref().map(ActiveJob::pause_time);
        let (conditions, bounds) = (writes.conditions(), writes.bounds());
        let chosen_ids = std::mem::take(&mut writes.jobs.chosen_ids);
        if let Err(failed) = self.send(writes).await {
            if job.is_some() && failed.code() == TransactionError::QueueFull.word() {
                // As a conflict, it costs the job no attempt.
                return Err(TransactionFailed::Conflict(failed.to_string()));
            }
            let failed = Box::pin(chosen_ids.explain(self.client(), failed)).await;
            return Err(Box::pin(self.validate(failed, conditions, &bounds)).await);
        }
        if let Some(job) = &job {
            job.note_committed();
        }
        Ok(())
    }

    /// Discards all writes. It has no effect once [`commit`](Self::commit) has started.
    pub fn abort(&self) {
        let writes = self.writes.lock().take();
        if let Some(writes) = writes {
            self.notes.lock().reads = writes.reads();
        }
    }

    /// Discards all writes, and checks that everything that the transaction has read holds at one moment. Call it before
    /// you act on those values without a commit. [`Transactions::run`] does so when its closure fails.
    ///
    /// # Errors
    /// As for [`commit`](Self::commit). The values may then never have existed together.
    pub async fn check_reads(&self) -> Result<(), TransactionFailed> {
        self.abort();
        let reads = std::mem::take(&mut self.notes.lock().reads);
        // The worker ignores the outcome of a job that it has cancelled.
        let job = self.notes.lock().job.clone();
        if reads.is_empty() || job.as_ref().is_some_and(ActiveJob::is_cancelled) {
            return Ok(());
        }
        self.send(reads).await
    }

    /// Makes one commit, in the time that is left.
    pub(super) async fn send(&self, writes: Writes) -> Result<(), TransactionFailed> {
        let is_read_only = writes.is_read_only();
        let began = Instant::now();
        let outcome = commit::commit(self.options.clone(), writes, began + self.time_left()).await;
        self.notes.lock().waited += began.elapsed();
        match outcome {
            Err(TransactionFailed::OutcomeUnknown(why)) if is_read_only => {
                Err(TransactionFailed::Aborted(why))
            }
            outcome => outcome,
        }
    }

    /// Ends a read when the transaction's time is up. A read that succeeds uses none of that time, so a transaction may
    /// make any number of them.
    pub(crate) async fn in_time<T, E: From<CallFailed>>(
        &self,
        read: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let began = Instant::now();
        let late = CallFailed::Unanswered {
            why: "the transaction's time is up".to_owned(),
            changes: false,
        };
        let outcome = timeout(self.time_left(), Box::pin(read)).await;
        let outcome = outcome.unwrap_or_else(|_| Err(late.into()));
        outcome.inspect_err(|_| self.notes.lock().waited += began.elapsed())
    }

    fn time_left(&self) -> Duration {
        let notes = self.notes.lock();
        let limit = self.options.time_limit(notes.job.is_some());
        limit.saturating_sub(notes.waited)
    }

    /// Waits briefly and begins the next attempt, as [`Transactions::run`] does after a failed commit.
    ///
    /// # Errors
    /// Returns `failed` unchanged if another attempt would be unsafe or useless, or if no attempts or time are left.
    pub async fn retry(&self, failed: TransactionFailed) -> Result<Self, TransactionFailed> {
        let contended = self.contended_job(&failed);
        if let Some(job) = &contended {
            job.note_conflict();
        }
        let is_refused = matches!(failed, TransactionFailed::Call(_));
        if is_refused || failed.retry() != Retry::Retry || self.attempt >= self.options.attempts {
            return Err(failed);
        }
        let mut backoff = self.backoff.clone();
        let elapsed = self.first_began.elapsed();
        let wait = backoff.next(elapsed, Duration::ZERO, backoff::random());
        // An attempt that began later could be cut off in its commit, which would make its outcome unknown.
        let margin = RETRY_TIME_MIN.min(self.options.time_limit(false) / 4);
        let Some(wait) = wait.filter(|wait| *wait + margin < self.time_left()) else {
            return Err(failed);
        };
        tracing::debug!(%failed, attempt = self.attempt, "running a transaction again");
        sleep(wait).await;
        if let Some(job) = &contended {
            job.wait_for_rerun_turn().await;
        }
        let notes = Notes {
            waited: self.notes.lock().waited + wait,
            ..Notes::default()
        };
        Ok(Self {
            notes: Arc::new(Mutex::new(notes)),
            attempt: self.attempt + 1,
            first_began: self.first_began,
            backoff,
            ..self.options.begin()
        })
    }

    /// The worker's job that this transaction acknowledges, if the commit failed only because of another writer.
    fn contended_job(&self, failed: &TransactionFailed) -> Option<ActiveJob> {
        let notes = self.notes.lock();
        let (job, has_checks) = (notes.job.clone(), notes.has_checks);
        let is_stale_read = matches!(failed, TransactionFailed::ConditionFailed(_)) && !has_checks;
        job.filter(|_| is_stale_read || matches!(failed, TransactionFailed::Conflict(_)))
    }

    fn push(
        &self,
        stream: &str,
        shard: Option<u32>,
        record: Record,
    ) -> Result<(), TransactionFailed> {
        let stream = self.options.client.named(stream)?;
        self.edit(|writes| {
            writes.records.push(Publish {
                stream,
                shard,
                record,
            })
        })
    }

    fn scheduled(&self, stream: &str, delayed: Delayed) -> Result<Scheduled, CallFailed> {
        Refused::check_due(delayed.due)?;
        Ok(Scheduled {
            publish: Publish {
                stream: self.client().named(stream)?,
                shard: None,
                record: delayed.record,
            },
            id: delayed.id.map_or_else(random_id, Ok)?,
            due_ms: unix_ms(delayed.due),
        })
    }

    fn write(
        &self,
        cache: &str,
        key: &str,
        value: Option<Bytes>,
        ttl: Option<Duration>,
    ) -> Result<(), TransactionFailed> {
        let key = self.key(cache, key)?;
        self.edit(|writes| writes.write(key, value, ttl))
    }

    fn key(&self, cache: &str, key: &str) -> Result<Key, CallFailed> {
        let names = self.options.client.named(cache)?;
        Ok(Key {
            namespace: names.namespace().into(),
            cache: cache.into(),
            key: key.into(),
        })
    }

    fn edit<T>(&self, edit: impl FnOnce(&mut Writes) -> T) -> Result<T, TransactionFailed> {
        let mut writes = self.writes.lock();
        writes.as_mut().map(edit).ok_or(TransactionFailed::Ended)
    }
}
