//! Records that are appended at a given time.

use std::collections::HashMap;
use std::future::poll_fn;
use std::task::Poll;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use felix_model::Recurrence;
use felix_wire::extension::requests::{
    self as wire, Asks, Header, List, RecurringAdd, RecurringList, ScheduleAdd, ScheduleCancel,
    ScheduleFound, ScheduleGet, ScheduleList, ScheduleOwnerList, ScheduleRun, Scheduled, Text,
};
use felix_wire::publish::Names;
use felix_wire::{Code, Failure};
use tokio::task::coop::unconstrained;

use super::{oversized, unsendable};
use crate::calls::{CallOptions, Repeat};
use crate::client::Client;
use crate::clock::now_ms;
use crate::error::CallFailed;
use crate::record::Record;

/// How many records [`Schedule::add_many`] keeps in flight.
const ADDS_IN_FLIGHT: usize = 1_024;

/// A placeholder for a new record's shard, which the broker chooses. Each record is sent first to the broker that the
/// last redirect named.
const ANY_SHARD: u32 = u32::MAX;

/// The scheduled records of a stream. Needs a broker with the `requests` extension. Made by [`Client::schedule`].
#[derive(Clone, Debug)]
pub struct Schedule {
    client: Client,
    names: Names,
}

/// A record for [`Schedule::add_many`] or [`Transaction::schedule`](crate::Transaction::schedule).
#[derive(Clone, Debug)]
pub struct Delayed {
    pub(crate) id: Option<String>,
    pub(crate) due: SystemTime,
    pub(crate) record: Record,
}

impl Delayed {
    /// A record to append at `due`, under a random name.
    pub fn new(due: SystemTime, record: impl Into<Record>) -> Self {
        Self {
            id: None,
            due,
            record: record.into(),
        }
    }

    /// Names the record, as [`Schedule::add_named`] does.
    #[must_use]
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.id = Some(id.into());
        self
    }
}

/// One page of scheduled records.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SchedulePage {
    /// The records, shard by shard. Within each shard, the soonest come first.
    pub records: Vec<Waiting>,
    /// The `after` of the next page, which may be empty. `None` on the last page.
    pub next: Option<String>,
}

/// A record that was scheduled.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScheduledRecord {
    /// The name to pass to [`Schedule::cancel`].
    pub id: String,
    /// The shard that the record will be appended to.
    pub shard: u32,
    /// When the record is due, in Unix milliseconds on the broker's clock.
    pub due_ms: u64,
    /// Whether a record of this name was already scheduled. If so, the other fields describe that record.
    pub repeated: bool,
}

/// A scheduled record that has not been appended yet.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Waiting {
    /// The name to pass to [`Schedule::cancel`].
    pub id: String,
    /// The shard that the record will be appended to.
    pub shard: u32,
    /// When the record is due, in Unix milliseconds on the broker's clock.
    pub due_ms: u64,
    /// The record's key.
    pub key: Option<Bytes>,
    /// The record's headers, in order.
    pub headers: Vec<(Bytes, Option<Bytes>)>,
    /// The record's value.
    pub value: Option<Bytes>,
    /// The recurrence, if the record recurs. `due_ms` is then its next run.
    pub recurrence: Option<Recurrence>,
    /// The principal that added it. `None` if an older release did, and in [`Schedule::list_on`].
    pub added_by: Option<String>,
}

impl Waiting {
    /// Whether the schedule's runs are skipped, because the principal that added it may no longer publish to the stream.
    #[must_use]
    pub fn is_suspended(&self) -> bool {
        let name = wire::Waiting::SUSPENDED_HEADER;
        self.headers.iter().any(|(key, _)| key == name)
    }
}

impl Client {
    /// Returns a handle for a stream's scheduled records.
    ///
    /// # Errors
    /// When the stream name is invalid.
    pub fn schedule(&self, stream: &str) -> Result<Schedule, CallFailed> {
        Ok(Schedule {
            client: self.clone(),
            names: self.named(stream)?,
        })
    }
}

impl Schedule {
    /// Schedules a record under a random name, and retries until it gets an answer.
    pub async fn add(
        &self,
        due: SystemTime,
        record: impl Into<Record>,
    ) -> Result<ScheduledRecord, CallFailed> {
        self.add_named(&random_id()?, due, record).await
    }

    /// Schedules a record under this name. If the name is already scheduled, changes nothing and returns the existing
    /// record. Only the record's shard knows the name, so a repeat may be scheduled again if its key, the stream's
    /// shard count or `spread_keyless` has changed.
    pub async fn add_named(
        &self,
        id: &str,
        due: SystemTime,
        record: impl Into<Record>,
    ) -> Result<ScheduledRecord, CallFailed> {
        crate::Refused::check_due(due)?;
        let record = record.into();
        let request = ScheduleAdd {
            due_ms: unix_ms(due),
            headers: checked_headers(&record)?,
            key: record.key,
            value: record.payload,
            id: Some(id.into()),
            shard: None,
        };
        let inner = &self.client.inner;
        let how = CallOptions::new(Repeat::Always);
        let added = inner.ask_leader(None, &self.names, ANY_SHARD, request, how);
        Ok(added.await?.into())
    }

    /// Schedules many records without waiting for each answer, and returns the answers in the same order.
    ///
    /// # Errors
    /// The first failure. Other records may have been scheduled, so [name them](Delayed::id) if you want to repeat
    /// the call safely.
    pub async fn add_many(
        &self,
        records: impl IntoIterator<Item = Delayed>,
    ) -> Result<Vec<ScheduledRecord>, CallFailed> {
        let mut records = records.into_iter();
        let mut added = Vec::new();
        loop {
            let mut round = Vec::new();
            for delayed in records.by_ref().take(ADDS_IN_FLIGHT) {
                round.push((Box::pin(self.add_delayed(delayed)), None));
            }
            if round.is_empty() {
                return Ok(added);
            }
            let answers = poll_fn(|cx| {
                let mut all = Poll::Ready(());
                for (add, answer) in round.iter_mut().filter(|(_, answer)| answer.is_none()) {
                    match add.as_mut().poll(cx) {
                        Poll::Ready(ready) => *answer = Some(ready),
                        Poll::Pending => all = Poll::Pending,
                    }
                }
                all
            });
            // Tokio's budget would stop each pass after a few dozen records, and every pass polls the whole round.
            unconstrained(answers).await;
            for (_, answer) in round {
                added.extend(answer.transpose()?);
            }
        }
    }

    async fn add_delayed(&self, delayed: Delayed) -> Result<ScheduledRecord, CallFailed> {
        let Delayed { id, due, record } = delayed;
        let id = id.map_or_else(random_id, Ok)?;
        self.add_named(&id, due, record).await
    }

    /// Appends a record at every run of `recurrence`, until it is [cancelled](Self::cancel). The header
    /// `felix-scheduled-at` holds the time of the run in Unix milliseconds.
    ///
    /// The call replaces any schedule with the same name, so a program may repeat it at every start. The time of the
    /// next run is kept, unless the expression, the time zone or the key's shard changes.
    ///
    /// # Errors
    /// [`CallFailed`]; the reason is `bad_recurrence` for a bad expression or time zone.
    pub async fn add_recurring(
        &self,
        id: &str,
        recurrence: &Recurrence,
        record: impl Into<Record>,
    ) -> Result<ScheduledRecord, CallFailed> {
        let record = record.into();
        let shards = self.client.stream_shards(self.names.stream()).await?.shards;
        let add = RecurringAdd {
            id: id.into(),
            recurrence: recurrence.clone(),
            headers: checked_headers(&record)?,
            key: record.key,
            value: record.payload,
        };
        let mut scheduled = self.ask(add.clone(), Repeat::Always).await?;
        let mut has_replaced = false;
        // Cancel this name on all other shards. An earlier call with a different key may have scheduled it there.
        for shard in (0..shards).filter(|shard| *shard != scheduled.shard) {
            has_replaced |= self.cancel_on(shard, id).await?;
        }
        if has_replaced {
            // A concurrent call may have cancelled ours while we cancelled its schedule, so add ours again.
            scheduled = self.ask(add, Repeat::Always).await?;
            scheduled.repeated = true;
        }
        Ok(scheduled.into())
    }

    /// Cancels a scheduled record. Returns `false` if it was already appended or cancelled, or never existed.
    pub async fn cancel(&self, id: &str) -> Result<bool, CallFailed> {
        let id = Text::from(id);
        let request = ScheduleCancel { id, shard: None };
        Ok(self.ask(request, Repeat::Always).await?.existed)
    }

    /// Like [`Self::cancel`], if the record's shard is known.
    async fn cancel_on(&self, shard: u32, id: &str) -> Result<bool, CallFailed> {
        let request = ScheduleCancel {
            id: id.into(),
            shard: Some(shard),
        };
        Ok(self.ask(request, Repeat::Always).await?.existed)
    }

    /// Whether a record on a shard is due, and has yet to be appended.
    pub(crate) async fn has_due_on(&self, shard: u32) -> Result<bool, CallFailed> {
        let request = ScheduleList {
            limit: 1,
            shard: Some(shard),
            cursor: None,
            want_values: false,
        };
        let listed = self.ask(request, Repeat::Always).await?;
        Ok(listed.records.iter().any(|it| it.due_ms <= now_ms()))
    }

    /// When a scheduled record is due, in Unix milliseconds. Returns `None` if it was already appended or cancelled, or
    /// never existed.
    pub async fn due_ms(&self, id: &str) -> Result<Option<u64>, CallFailed> {
        let get = |shard| ScheduleGet {
            shard,
            id: id.into(),
        };
        self.find(get, Repeat::Always).await
    }

    /// Appends a scheduled record now. A recurring schedule gets one extra run, and keeps its other runs. Returns
    /// `false` if the record was already appended or cancelled, or never existed.
    ///
    /// # Errors
    /// [`CallFailed`]. [`Unanswered`](CallFailed::Unanswered) means that the record may have been appended. The call is
    /// not retried, because a recurring schedule would run twice.
    pub async fn run_now(&self, id: &str) -> Result<bool, CallFailed> {
        let run = |shard| ScheduleRun {
            shard,
            id: id.into(),
        };
        Ok(self.find(run, Repeat::Unapplied).await?.is_some())
    }

    /// Asks one shard after another, until one has the schedule. Returns its due time.
    async fn find<A: Asks<Reply = ScheduleFound>>(
        &self,
        request: impl Fn(u32) -> A,
        repeat: Repeat,
    ) -> Result<Option<u64>, CallFailed> {
        let mut shard = 0;
        loop {
            let found = self.ask(request(shard), repeat).await?;
            shard += 1;
            if found.due_ms.is_some() || shard >= found.shards {
                return Ok(found.due_ms);
            }
        }
    }

    /// Lists up to `most` scheduled records. Within each shard, the soonest come first.
    pub async fn list(&self, most: usize) -> Result<Vec<Waiting>, CallFailed> {
        Ok(self.page(None, most).await?.records)
    }

    /// Lists up to `most` scheduled records. `after` is the previous page's [`SchedulePage::next`], which stays valid
    /// through a failover.
    pub async fn page(&self, after: Option<&str>, most: usize) -> Result<SchedulePage, CallFailed> {
        let mut records = Vec::new();
        let mut cursor = after.map(parse_cursor).transpose()?;
        while records.len() < most {
            let left = most - records.len();
            let limit = u32::try_from(left).unwrap_or(u32::MAX);
            let request = ScheduleOwnerList { limit, cursor };
            let listed = self.ask(request, Repeat::Always).await?;
            let mut owners = listed.owners.iter().map(|owner| owner.to_string());
            records.extend(listed.records.iter().take(left).map(|record| Waiting {
                added_by: owners.next().filter(|owner| !owner.is_empty()),
                ..waiting(record)
            }));
            cursor = listed.cursor;
            if cursor.is_none() {
                break;
            }
        }
        for records in records.chunk_by_mut(|one, next| one.shard == next.shard) {
            self.add_recurrences(records).await?;
        }
        let hex = |cursor: Bytes| cursor.iter().map(|byte| format!("{byte:02x}")).collect();
        let next = cursor.map(hex);
        Ok(SchedulePage { records, next })
    }

    /// Lists up to `most` scheduled records of one shard, soonest first. This works while other shards are down, but
    /// the broker does not send [`Waiting::added_by`].
    pub async fn list_on(&self, shard: u32, most: usize) -> Result<Vec<Waiting>, CallFailed> {
        let mut records = Vec::new();
        let mut cursor = None;
        while records.len() < most {
            let left = most - records.len();
            let request = ScheduleList {
                limit: u32::try_from(left).unwrap_or(u32::MAX),
                shard: Some(shard),
                cursor,
                want_values: true,
            };
            let listed = self.ask(request, Repeat::Always).await?;
            records.extend(listed.records.iter().take(left).map(waiting));
            cursor = listed.cursor;
            if cursor.is_none() {
                break;
            }
        }
        if !records.is_empty() {
            self.add_recurrences(&mut records).await?;
        }
        Ok(records)
    }

    /// Fills in the `recurrence` field of `records`, which must all belong to the same shard.
    async fn add_recurrences(&self, records: &mut [Waiting]) -> Result<(), CallFailed> {
        let shard = records.first().map_or(0, |record| record.shard);
        let listed = self.ask(RecurringList { shard }, Repeat::Always).await?;
        let mut by_id: HashMap<_, _> = listed
            .schedules
            .iter()
            .map(|it| (it.id.to_string(), it.recurrence))
            .collect();
        for record in records {
            record.recurrence = by_id.remove(&record.id);
        }
        Ok(())
    }

    async fn ask<A: Asks>(&self, request: A, repeat: Repeat) -> Result<A::Reply, CallFailed> {
        let inner = &self.client.inner;
        inner
            .ask(&self.names, request, CallOptions::new(repeat))
            .await
    }
}

impl From<Scheduled> for ScheduledRecord {
    fn from(scheduled: Scheduled) -> Self {
        Self {
            id: scheduled.id.to_string(),
            shard: scheduled.shard,
            due_ms: scheduled.due_ms,
            repeated: scheduled.repeated,
        }
    }
}

fn waiting(record: wire::Waiting) -> Waiting {
    Waiting {
        id: record.id.to_string(),
        shard: record.shard,
        due_ms: record.due_ms,
        key: record.key,
        headers: headers(&record.headers),
        value: record.value,
        recurrence: None,
        added_by: None,
    }
}

pub(crate) fn random_id() -> Result<String, CallFailed> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(unsendable)?;
    Ok(format!("{:032x}", u128::from_be_bytes(bytes)))
}

fn parse_cursor(hex: &str) -> Result<Bytes, CallFailed> {
    let byte = |at: usize| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok();
    let bytes: Option<Bytes> = (0..hex.len()).step_by(2).map(byte).collect();
    let message = "invalid cursor; use the one returned with the previous page";
    bytes.ok_or_else(|| CallFailed::Refused(Failure::new(Code::InvalidRequest, message).into()))
}

/// Checks that a record can be scheduled, and returns its headers.
pub(crate) fn checked_headers(record: &Record) -> Result<List<Header>, CallFailed> {
    if record.is_tombstone {
        return Err(CallFailed::Unsupported {
            feature: "scheduled tombstones",
        });
    }
    let headers = record.headers.iter().cloned();
    List::build(headers.map(|(key, value)| Header { key, value })).map_err(oversized("headers"))
}

pub(crate) fn headers(list: &List<Header>) -> Vec<(Bytes, Option<Bytes>)> {
    list.iter()
        .map(|header| (header.key, header.value))
        .collect()
}

pub(crate) fn unix_ms(time: SystemTime) -> u64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
