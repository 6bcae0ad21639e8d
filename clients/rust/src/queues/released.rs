//! Reads what release 55996a6f stored about a queue's jobs, in the cache `NAME.jobs`.
//!
//! | Key | Value |
//! |---|---|
//! | `id/INCARNATION/ID` | `scheduled SHARD ADDED_MS DUE_MS`, `appended SHARD/OFFSET`, `cancelled` or `gone` |
//! | `progress/INCARNATION/SHARD/OFFSET/ATTEMPT/GROUP` | the progress |
//! | `result/INCARNATION/SHARD/OFFSET/RECEIPT/GROUP` | the attempt, then a space and the result if there is one |
//! | `writable` | nothing |
//!
//! The group's receipt names the result of the attempt that finished the job; 0 stands for none. A job that says
//! `scheduled` may have fallen due since, and then only its record's header tells its offset.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use felix_model::Records;
use felix_wire::extension::requests::{AdoptedJob, JOB_ID_HEADER, JobGet, JobState, ScheduleList};
use felix_wire::{Code, Failure};
use tokio::time::{Instant, sleep, timeout};

use super::layout::Layout;
use super::{KEEP_DEFAULT, PAUSE, Queue, read_all};
use crate::calls::{CallOptions, Repeat};
use crate::clock::now_ms;
use crate::error::{CacheFailed, CallFailed, Refused, Retry};
use crate::groups::{JobAddress, millis};
use crate::keyed::{ListOptions, unsendable};
use crate::raw::transactions::KafkaFetch;
use crate::raw::{FetchShard, FetchStream, FetchedShard, List, RawError};

const FETCH_BYTES: u32 = 1 << 20;

/// How far the clock of a job's adder may have been ahead of the broker's.
const CLOCK_SLACK_MS: u64 = 60_000;

/// A leader that is silent for longer may have been replaced.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// The jobs of a queue's cache.
#[derive(Debug, Default)]
pub(super) struct Released {
    /// What each group and shard must learn.
    pub(super) jobs: BTreeMap<(String, u32), Vec<AdoptedJob>>,
    /// The number of jobs, without the pointers to them.
    pub(super) count: u64,
    /// Whether a queue has written every key.
    pub(super) is_understood: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Stored {
    Id(String, Whereabouts),
    /// With the attempt.
    Progress(Run, u64, Bytes),
    /// With the receipt.
    Result(Run, u64, Finished),
    /// The entry is of no use any more.
    Nothing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Whereabouts {
    Scheduled(Schedule),
    Appended(JobAddress),
    /// It was cancelled before it was due.
    Cancelled,
}

/// Where and when a job was scheduled, in Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Schedule {
    shard: u32,
    added_ms: u64,
    due_ms: u64,
}

/// A job in one group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Run {
    group: String,
    address: JobAddress,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Finished {
    attempts: u32,
    result: Option<Bytes>,
}

/// The entries about one job in one group.
#[derive(Debug, Default)]
struct Entries {
    id: Option<String>,
    by_attempt: BTreeMap<u64, Bytes>,
    by_receipt: BTreeMap<u64, Finished>,
    kept_ms: u64,
}

/// An id, and how much longer the cache would have kept it.
type KeptId = (String, u64);

pub(super) fn cache_name(queue: &str) -> String {
    format!("{queue}.jobs")
}

impl Released {
    pub(super) async fn read(queue: &Queue, layout: &Layout) -> Result<Self, CallFailed> {
        let (stored, is_understood) = queue.list_cache(layout).await.map_err(call_failed)?;
        let mut released = Self {
            is_understood,
            ..Self::default()
        };
        let group = queue.group().name();
        let mut runs = BTreeMap::<Run, Entries>::new();
        let mut ids = Vec::new();
        for (entry, kept_ms) in stored {
            match entry {
                Stored::Id(id, whereabouts) => ids.push(((id, kept_ms), whereabouts)),
                Stored::Progress(run, attempt, progress) => {
                    let entries = Entries::of(&mut runs, run, kept_ms);
                    entries.by_attempt.insert(attempt, progress);
                }
                Stored::Result(run, receipt, finished) => {
                    let entries = Entries::of(&mut runs, run, kept_ms);
                    entries.by_receipt.insert(receipt, finished);
                }
                Stored::Nothing => {}
            }
        }
        for ((id, kept_ms), whereabouts) in queue.locate(ids).await? {
            let home = layout.home(&id);
            let shard = whereabouts.shard();
            released.count += u64::from(!matches!(whereabouts, Whereabouts::Appended(_)));
            // With an id alone, this stands for a cancelled job.
            if shard != Some(home) {
                let job = AdoptedJob {
                    elsewhere: shard.map(u64::from),
                    ..adopted(Some(id.clone()), kept_ms)
                };
                released.push(group.to_owned(), home, job);
            }
            if let Whereabouts::Appended(address) = whereabouts {
                let group = group.to_owned();
                Entries::of(&mut runs, Run { group, address }, kept_ms).id = Some(id);
            }
        }
        let mut reads = Vec::new();
        for (run, entries) in runs {
            reads.push(queue.clone().adopted_job(run, entries));
        }
        for (run, job) in read_all(reads).await? {
            released.count += 1;
            released.push(run.group, run.address.shard, job);
        }
        Ok(released)
    }

    fn push(&mut self, group: String, shard: u32, job: AdoptedJob) {
        self.jobs.entry((group, shard)).or_default().push(job);
    }
}

impl Entries {
    fn of(runs: &mut BTreeMap<Run, Self>, run: Run, kept_ms: u64) -> &mut Self {
        let entries = runs.entry(run).or_default();
        entries.kept_ms = entries.kept_ms.max(kept_ms);
        entries
    }
}

impl Queue {
    /// Returns each entry with the time that it has left, and whether a queue has written all of them.
    async fn list_cache(&self, layout: &Layout) -> Result<(Vec<(Stored, u64)>, bool), CacheFailed> {
        let name = cache_name(self.name());
        let cache = self.0.client.cache(&name)?;
        let counters = self.0.client.counter(&name)?;
        let mut options = ListOptions::default();
        let mut is_understood = counters.list(options.clone()).await?.counters.is_empty();
        let mut stored = Vec::new();
        options.values = true;
        loop {
            let page = cache.list(options.clone()).await?;
            for listed in page.entries {
                let parsed =
                    Stored::parse(&listed.key, &listed.entry.value, layout.stream.incarnation);
                let parsed = parsed.filter(|it| it.shard() < Some(layout.stream.shards));
                let left = |at: u64| at.saturating_sub(now_ms());
                let kept_ms = listed
                    .entry
                    .expires_at_ms
                    .map_or_else(|| millis(KEEP_DEFAULT), left);
                is_understood &= parsed.is_some();
                stored.extend(parsed.map(|it| (it, kept_ms)));
            }
            options.after = page.next;
            if options.after.is_none() {
                return Ok((stored, is_understood));
            }
        }
    }

    /// Finds out what became of the jobs that were scheduled. Those that have left no trace are dropped.
    async fn locate(
        &self,
        ids: Vec<(KeptId, Whereabouts)>,
    ) -> Result<Vec<(KeptId, Whereabouts)>, CallFailed> {
        let mut located = Vec::new();
        let mut by_shard = BTreeMap::<u32, Vec<(KeptId, Schedule)>>::new();
        for (id, whereabouts) in ids {
            match whereabouts {
                Whereabouts::Scheduled(it) => by_shard.entry(it.shard).or_default().push((id, it)),
                Whereabouts::Appended(_) | Whereabouts::Cancelled => {
                    located.push((id, whereabouts))
                }
            }
        }
        for (shard, jobs) in by_shard {
            // A job leaves the schedules only once it is in the stream, so look there first.
            let pending = self.pending_ids(shard).await?;
            let due = jobs.iter().filter(|((id, _), _)| !pending.contains(id));
            let since_ms = due.clone().map(|(_, it)| it.added_ms.min(it.due_ms)).min();
            let mut offsets = due.map(|((id, _), _)| (id.clone().into(), None)).collect();
            if let Some(since_ms) = since_ms {
                self.find_offsets(shard, since_ms, &mut offsets).await?;
            }
            for (id, schedule) in jobs {
                let whereabouts = match offsets.get(id.0.as_bytes()) {
                    None => Whereabouts::Scheduled(schedule),
                    Some(&Some(offset)) => Whereabouts::Appended(JobAddress { shard, offset }),
                    Some(None) if now_ms() < schedule.due_ms => Whereabouts::Cancelled,
                    Some(None) => continue,
                };
                located.push((id, whereabouts));
            }
        }
        Ok(located)
    }

    async fn pending_ids(&self, shard: u32) -> Result<BTreeSet<String>, CallFailed> {
        let mut ids = BTreeSet::new();
        let mut cursor = None;
        loop {
            let list = ScheduleList {
                limit: 0,
                shard: Some(shard),
                cursor,
                want_values: false,
            };
            let how = CallOptions::new(Repeat::Always);
            let page = self.ask_once(shard, list, how).await?;
            ids.extend(page.records.iter().map(|it| it.id.to_string()));
            cursor = page.cursor;
            if cursor.is_none() {
                return Ok(ids);
            }
        }
    }

    /// Reads a shard once, and notes the last offset that has each of the ids.
    async fn find_offsets(
        &self,
        shard: u32,
        since_ms: u64,
        offsets: &mut BTreeMap<Bytes, Option<u64>>,
    ) -> Result<(), CallFailed> {
        // A lookup by time does not see beyond an open transaction, so the search then starts at the visible end.
        let visible_end = self.group().describe(shard).await?.tail;
        let since_ms = since_ms.min(now_ms()).saturating_sub(CLOCK_SLACK_MS);
        let since = UNIX_EPOCH + Duration::from_millis(since_ms);
        let first = self.0.client.offset_for_time(self.name(), shard, since);
        let mut from = first.await?.unwrap_or(visible_end);
        let mut end = u64::MAX;
        while from < end {
            let (fetched, mut batches) = self.fetch(shard, from).await?;
            end = end.min(fetched.high_watermark);
            if batches.is_empty() && fetched.start <= from {
                break;
            }
            from = from.max(fetched.start);
            while !batches.is_empty() {
                let records = Records::new(&batches).map_err(unreadable)?;
                let header = *records.header();
                for record in records {
                    let record = record.map_err(unreadable)?;
                    let id = record.headers.last(JOB_ID_HEADER.as_bytes()).flatten();
                    if let Some(offset) = id.and_then(|id| offsets.get_mut(&id)) {
                        *offset = Some(record.offset.0);
                    }
                }
                from = from.max(header.next_offset().0);
                batches = batches.slice(header.total_bytes().min(batches.len())..);
            }
        }
        Ok(())
    }

    /// Picks the result and the progress of the attempt that counts.
    async fn adopted_job(
        self,
        run: Run,
        mut entries: Entries,
    ) -> Result<(Run, AdoptedJob), CallFailed> {
        let JobAddress { shard, offset } = run.address;
        let mut job = adopted(entries.id, entries.kept_ms);
        job.offset = Some(offset);
        if entries.by_attempt.is_empty() && entries.by_receipt.is_empty() {
            return Ok((run, job));
        }
        let get = JobGet {
            shard,
            group: run.group.as_str().into(),
            offset,
            incarnation: None,
        };
        let how = CallOptions::new(Repeat::Always);
        let status = self.ask_once(shard, get, how).await?.job;
        job.attempts = status.attempts;
        if status.state == JobState::Done
            && let Some(finished) = entries.by_receipt.remove(&status.receipt.unwrap_or(0))
        {
            job.attempts = finished.attempts;
            job.has_result = 1;
            job.result = finished.result;
        }
        job.progress = entries.by_attempt.remove(&job.attempts.into());
        Ok((run, job))
    }

    /// Returns no batches if `offset` is outside the log.
    async fn fetch(&self, shard: u32, offset: u64) -> Result<(FetchedShard, Bytes), CallFailed> {
        let client = &self.0.client;
        let wanted = FetchShard {
            shard,
            offset,
            max_bytes: FETCH_BYTES,
            generation: None,
            last_generation: None,
        };
        let stream = FetchStream {
            namespace: client.namespace.as_str().into(),
            stream: self.name().into(),
            incarnation: 0,
            shards: List::build([wanted]).map_err(unsendable)?,
        };
        // Only this kind of fetch reads beyond an open transaction.
        let fetch = KafkaFetch {
            max_bytes: FETCH_BYTES,
            min_bytes: 0,
            max_wait_ms: 0,
            committed: false,
            streams: List::build([stream]).map_err(unsendable)?,
        };
        let deadline = Instant::now() + client.inner.brokers.config.request_timeout;
        loop {
            let attempt = timeout(FETCH_TIMEOUT, self.fetch_at_leader(shard, fetch.clone()));
            match attempt.await.unwrap_or_else(|_| Err(unavailable(shard))) {
                Err(failed) if failed.retry() != Retry::Fatal && Instant::now() < deadline => {}
                fetched => return fetched,
            }
            sleep(PAUSE).await;
        }
    }

    async fn fetch_at_leader(
        &self,
        shard: u32,
        fetch: KafkaFetch,
    ) -> Result<(FetchedShard, Bytes), CallFailed> {
        let leader = self.0.client.raw().at_leader(self.name(), shard).await?;
        let answer = leader.kafka_fetch(fetch).await?;
        let fetched = answer
            .shards
            .iter()
            .next()
            .ok_or_else(|| unreadable("it has no shard"))?;
        let error = RawError::from_number(fetched.error);
        if fetched.error == 0 || error == Some(RawError::OffsetOutOfRange) {
            return Ok((fetched, answer.batches.joined()));
        }
        if error == Some(RawError::TopicAuthorizationFailed) {
            let message = "finding the jobs that have ids needs the permission to subscribe";
            return Err(Refused::from(Failure::new(Code::Forbidden, message)).into());
        }
        Err(unavailable(shard))
    }
}

fn unavailable(shard: u32) -> CallFailed {
    let message = format!("shard {shard} cannot be read now; try again");
    Refused::from(Failure::new(Code::ShardUnavailable, message)).into()
}

fn unreadable(why: impl std::fmt::Display) -> CallFailed {
    let what = format!("the answer to a fetch cannot be read: {why}");
    CallFailed::Protocol { what }
}

fn call_failed(failed: CacheFailed) -> CallFailed {
    match failed {
        CacheFailed::Call(failed) => failed,
        CacheFailed::VersionMismatch { .. } => CallFailed::Protocol {
            what: "a listing met a version mismatch".to_owned(),
        },
    }
}

fn adopted(id: Option<String>, kept_ms: u64) -> AdoptedJob {
    AdoptedJob {
        id: id.map(Into::into),
        offset: None,
        elsewhere: None,
        attempts: 0,
        kept_ms,
        has_result: 0,
        result: None,
        progress: None,
    }
}

impl Stored {
    /// Returns `None` for an entry that no queue has written.
    fn parse(key: &str, value: &Bytes, incarnation: u64) -> Option<Self> {
        if key == "writable" {
            return value.is_empty().then_some(Self::Nothing);
        }
        let (kind, rest) = key.split_once('/')?;
        let (written_for, rest) = rest.split_once('/')?;
        let stored = match kind {
            "id" if value == "gone" => Self::Nothing,
            "id" => Self::Id(rest.to_owned(), Whereabouts::parse(value)?),
            "progress" => {
                let (run, attempt) = Run::parse(rest)?;
                Self::Progress(run, attempt, value.clone())
            }
            "result" => {
                let (run, receipt) = Run::parse(rest)?;
                Self::Result(run, receipt, Finished::parse(value)?)
            }
            _ => return None,
        };
        // An earlier stream of the same name has left its entries behind.
        let is_current = written_for.parse::<u64>().ok()? == incarnation;
        Some(if is_current { stored } else { Self::Nothing })
    }

    fn shard(&self) -> Option<u32> {
        match self {
            Self::Id(_, whereabouts) => whereabouts.shard(),
            Self::Progress(run, ..) | Self::Result(run, ..) => Some(run.address.shard),
            Self::Nothing => None,
        }
    }
}

impl Whereabouts {
    fn parse(value: &[u8]) -> Option<Self> {
        let words: Vec<&str> = str::from_utf8(value).ok()?.splitn(5, ' ').collect();
        Some(match words.as_slice() {
            ["scheduled", shard, added_ms, due_ms] => Self::Scheduled(Schedule {
                shard: shard.parse().ok()?,
                added_ms: added_ms.parse().ok()?,
                due_ms: due_ms.parse().ok()?,
            }),
            ["appended", address] => Self::Appended(address.parse().ok()?),
            ["cancelled"] => Self::Cancelled,
            _ => return None,
        })
    }

    fn shard(self) -> Option<u32> {
        match self {
            Self::Scheduled(schedule) => Some(schedule.shard),
            Self::Appended(address) => Some(address.shard),
            Self::Cancelled => None,
        }
    }
}

impl Run {
    /// Parses `SHARD/OFFSET/NUMBER/GROUP`.
    fn parse(text: &str) -> Option<(Self, u64)> {
        let mut parts = text.splitn(4, '/');
        let address = JobAddress {
            shard: parts.next()?.parse().ok()?,
            offset: parts.next()?.parse().ok()?,
        };
        let number = parts.next()?.parse().ok()?;
        let group = parts.next()?.to_owned();
        Some((Self { group, address }, number))
    }
}

impl Finished {
    fn parse(value: &Bytes) -> Option<Self> {
        let mut parts = value.splitn(2, |byte| *byte == b' ');
        Some(Self {
            attempts: str::from_utf8(parts.next()?).ok()?.parse().ok()?,
            result: parts.next().map(|result| value.slice_ref(result)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(key: &str, value: &'static str) -> Option<Stored> {
        Stored::parse(key, &value.into(), 7)
    }

    #[test]
    fn the_entries_of_the_release_are_understood() {
        let address = "1/41".parse().unwrap();
        let schedule = Schedule {
            shard: 1,
            added_ms: 20,
            due_ms: 300,
        };
        for (value, whereabouts) in [
            ("scheduled 1 20 300", Whereabouts::Scheduled(schedule)),
            ("appended 1/41", Whereabouts::Appended(address)),
            ("cancelled", Whereabouts::Cancelled),
        ] {
            let stored = Stored::Id("a/b".to_owned(), whereabouts);
            assert_eq!(parse("id/7/a/b", value), Some(stored));
        }
        let group = "g".to_owned();
        let run = Run { group, address };
        for (value, result) in [("2", None), ("2 ", Some("")), ("2 a b", Some("a b"))] {
            let finished = Finished {
                attempts: 2,
                result: result.map(Bytes::from),
            };
            let stored = Stored::Result(run.clone(), 9, finished);
            assert_eq!(parse("result/7/1/41/9/g", value), Some(stored));
        }
        let progress = Stored::Progress(run, 2, "half".into());
        assert_eq!(parse("progress/7/1/41/2/g", "half"), Some(progress));
        for (key, value) in [
            ("writable", ""),
            ("id/7/a", "gone"),
            ("id/6/a", "cancelled"),
        ] {
            assert_eq!(parse(key, value), Some(Stored::Nothing), "{key}");
        }
    }

    #[test]
    fn an_applications_own_entry_is_not_understood() {
        for (key, value) in [
            ("note", "x"),
            ("writable", "yes"),
            ("id/7/a", "x"),
            ("id/x/a", "cancelled"),
            ("result/7/1/41/0/g", "x"),
            ("progress/7/1/41", "x"),
        ] {
            assert_eq!(parse(key, value), None, "{key}");
        }
    }
}
