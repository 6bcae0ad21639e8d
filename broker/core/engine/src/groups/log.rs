//! The record format of the group log.
//!
//! The group log is an ordinary log in which each record holds one change. The key is the group's name, or empty for a
//! change to the whole shard. A value begins with a version and a kind. Numbers are unsigned LEB128 varints.
//!
//! ```text
//! 1  delivered    next, runs            first deliveries: attempts 1
//! 2  redelivered  count, (offset, attempts)*        also a release, which lowers the attempts
//! 3  finished     runs
//! 4  returned     count, (offset, due ms)*          due 0: at once
//! 5  letter       offset, attempts, at ms, reason, record batch v2 of one record, or nothing
//! 6  redriven     runs
//! 7  discarded    runs
//! 8  moved        to                    a seek; also creates a group
//! 9  deleted
//! 10 skipped      below                 retention removed the records below this offset
//! 11 cut          end                   the stream's log lost the records at or above this offset
//! 12 policy       0, or 1, attempts, backoff ms, maximum ms, multiplier, jitter percent
//! 13 settings     shared, running limit or 0, rate or 0, period ms, shard, shards
//! 14 queued       next, runs, count, (offset, key hash)*    taken from the stream: attempts 0
//! 15 started      at ms, count          counts against the rate
//! 16 scheduled    due ms, record batch v2 of one record     (key: the schedule's id, as for the next three)
//! 17 firing       data end              from here on the record may be in the stream, at or above this offset
//! 18 fired        at ms
//! 19 cancelled                          also ends the schedule of a queue's job that was appended
//! 20 recurring    due ms, record batch v2 of one record, cron expression, time zone, choice for missed runs
//! 21 advanced     due ms                the next run of a recurring schedule, or a job that is run early
//! 22 retained     start, covers commits, count, (offset, append ms)*, keys from, count, (key, digest, offset, ms)*
//! 23 control      at ms, a transaction's `Begin` or marker as a control batch, count, (group, runs)*,
//!                 and if it schedules records: count, (id, due ms, record batch v2 of one record)*,
//!                 and if it changes jobs: count, intents                 (see `queue/transaction.rs`)
//! 24 shelf        0 waiting or 1 fired, count, (offset of a shelf that it replaces)*, jobs     (see `schedule/shelf.rs`)
//! 25 unshelved    shelf's offset, position, due ms, offset of the record 16, size       (key: the schedule's id)
//! 26 paused       1, or 0 to resume
//! 27 failed       offset, error         the last error of an unfinished record
//! 28 withdrawn    runs                  cancelled jobs; also removes their dead letters
//! 29 receipt      offset, receipt       finishes the record
//! 30 undecided                          polls without a consumer's name do not decide whether the group is shared
//! 31 share        shard, version, running jobs, starts      a shard's permits under the group's limits
//! 32 checkpoint   everything before it is superseded by the states that follow in the same batch
//! 33 group        the state of a group
//! 34 schedule     the state of a schedule
//! 35 retention    like 22, but replaces the earlier retention state
//! 36 gate         the open transactions and the fences; a record 23 for each open transaction follows
//! 37 shelf state  0 waiting or 1 fired, offset, jobs, size, count, (index, 64 bits that mark the jobs that left)*
//! 38 backlog      the fields of 14, a 64-bit Roaring bitmap of the offsets that enter the backlog,
//!                 count, (key hash, first offset, last offset)*       in a checkpoint, it follows its group's 33
//! 39 ended        offset, 0 done or 1 cancelled or 2 expired, attempts, at ms, offset of the record's copy?,
//!                 0, or 1 and a result: 0, or 1 and its bytes            finishes the job
//! 40 progress     offset, attempts, bytes
//! 41 copied       offset, record batch v2 of one record      an unfinished job no longer needs the stream
//! 42 tracked                            the queue keeps the ends of this group's jobs
//! 43 job id       0, offset, expiry ms?; or 1, cancelled at ms, offset of the record 16?; or 2, at ms, shard?  (key: the id)
//! 44 index        keep ms, offset below which all ids are stored, count, (at ms, first needed offset)*,
//!                 count, (sender, request, at ms, count, (index, jobs, first offset?)*)*
//! 45 live         count, tracked groups, a bitmap of the earlier records that the queue needs      only in a checkpoint
//!
//! x? = 0 for nothing, or else x + 1
//! runs = count, (gap since the end of the run before, length)*
//! ```

mod batches;
mod fields;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::Bytes;
use felix_model::batch::BuildRefused;
use felix_model::{
    BatchBuilder, BatchOptions, Generation, Offset, Record, Records, RetryPolicy, TimeMs, patch,
};

pub(super) use self::batches::GroupLogWriter;
use self::fields::VERSION;
pub(super) use self::fields::{Fields, Writer};
use super::backlog::Backlog;
use super::queue::{Ended, QueueRecord};
use super::ranges::Run;
use super::reservations::ControlRecord;
use super::sharing::Share;
use super::{Cron, RecordRead, Retained, ScheduleId, ShardSettings};
use crate::transactions::Gate;

/// A stored change to one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Delivered {
        next: u64,
        runs: Vec<Run>,
    },
    Redelivered(Vec<(u64, u32)>),
    Finished(Vec<Run>),
    Returned(Vec<(u64, u64)>),
    DeadLetter(Box<NewDeadLetter>),
    Redriven(Vec<Run>),
    Discarded(Vec<Run>),
    Moved {
        to: u64,
    },
    Deleted,
    Skipped {
        below: u64,
    },
    Cut {
        end: u64,
    },
    Policy(Option<RetryPolicy>),
    Settings(ShardSettings),
    Share(Share),
    Queued {
        next: u64,
        runs: Vec<Run>,
        keys: Vec<(u64, u64)>,
        /// Further records below `next`, which do not become open.
        backlog: Backlog,
    },
    Started {
        at: u64,
        count: u64,
    },
    Paused(bool),
    Undecided,
    Failed {
        offset: u64,
        error: Arc<str>,
    },
    Cancelled(Vec<Run>),
    Receipt {
        offset: u64,
        receipt: u64,
    },
    Ended(Ended),
    Progress {
        offset: u64,
        attempts: u32,
        value: Bytes,
    },
    Copied {
        offset: u64,
        batch: Bytes,
    },
    Tracked,
}

/// A dead letter as it is written to the group log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NewDeadLetter {
    pub(super) offset: u64,
    pub(super) attempts: u32,
    pub(super) at: TimeMs,
    pub(super) reason: Arc<str>,
    /// The record, encoded as a single-record batch. Empty if no copy is stored.
    pub(super) batch: Bytes,
}

/// A stored change to one schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ScheduleChange {
    Scheduled {
        due: TimeMs,
        batch: Bytes,
        cron: Option<Arc<Cron>>,
    },
    Advanced {
        due: TimeMs,
    },
    Unshelved {
        shelf: u64,
        position: u64,
        due: TimeMs,
        record: u64,
        bytes: u64,
    },
    Firing {
        data_end: u64,
    },
    Fired {
        at: TimeMs,
    },
    Cancelled,
}

/// A decoded record of the group log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Entry {
    Group(Bytes, Change),
    Schedule(Bytes, ScheduleChange),
    Checkpoint,
    GroupState(Bytes, Fields),
    ScheduleState(Bytes, Fields),
    Shelf(Fields),
    ShelfState(Fields),
    Retained(Retained),
    RetentionState(Retained),
    Control(ControlRecord),
    Gate(Gate),
    Queue(Bytes, QueueRecord),
}

/// Why a record of the group log cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GroupLogRefused {
    /// The record is truncated, or one of its fields is out of range.
    #[error("the record at offset {at} of the group log is malformed")]
    Malformed {
        /// The record's offset.
        at: Offset,
    },
    /// A newer build of Felix wrote the record.
    #[error(
        "a newer build wrote the group log's record at offset {at} (version {version}, kind {kind}); start that build"
    )]
    Newer {
        /// The record's offset.
        at: Offset,
        version: u8,
        kind: u8,
    },
    /// The batch that holds the record cannot be read.
    #[error("a batch of the group log cannot be read: {0}")]
    Batch(#[from] felix_model::BatchRefused),
}

/// Encodes a record as a single-record batch, keeping its key, headers and timestamp.
pub(super) fn encode_single(record: &Record) -> Result<Bytes, BuildRefused> {
    let internal = !record.internal.is_empty();
    let headers = if internal {
        &record.internal
    } else {
        &record.headers
    };
    let pairs: Vec<(Bytes, Option<Bytes>)> = headers.iter().collect();
    let pairs: Vec<(&[u8], Option<&[u8]>)> = pairs
        .iter()
        .map(|(key, value)| (key.as_ref(), value.as_deref()))
        .collect();
    let mut builder = BatchBuilder::new(BatchOptions {
        internal,
        ..BatchOptions::default()
    });
    builder.push(
        record.timestamp_ms,
        record.key.as_deref(),
        record.value.as_deref(),
        &pairs,
    )?;
    let mut batch = builder.finish()?;
    patch(&mut batch, record.offset, Generation::ZERO);
    Ok(batch.freeze())
}

/// The only record of a batch.
pub(super) fn decode_single(batch: &Bytes) -> Option<Record> {
    Records::new(batch).ok()?.next()?.ok()
}

/// The id and the stream record of a schedule, given the result of reading its group log record.
pub(super) fn read_schedule(found: RecordRead) -> Option<(ScheduleId, Record)> {
    let RecordRead::Record(record) = found else {
        return None;
    };
    let entry = Entry::read(record.offset, &record).ok()?;
    let Entry::Schedule(id, ScheduleChange::Scheduled { batch, .. }) = entry else {
        return None;
    };
    ScheduleId::new(&id).ok().zip(decode_single(&batch))
}

/// The part of a group log record that answers a read: the copy of a stream record, or the whole record of a
/// schedule, a shelf, a progress or a result.
pub(super) fn read_stored(at: Offset, group_log: &Record) -> Option<Record> {
    match Entry::read(at, group_log).ok()? {
        Entry::Group(_, Change::DeadLetter(letter)) => decode_single(&letter.batch),
        Entry::Group(_, Change::Copied { batch, .. }) => decode_single(&batch),
        Entry::Schedule(_, ScheduleChange::Scheduled { .. })
        | Entry::Shelf(_)
        | Entry::Group(_, Change::Ended(_) | Change::Progress { .. }) => Some(group_log.clone()),
        Entry::Group(..)
        | Entry::Schedule(..)
        | Entry::Checkpoint
        | Entry::GroupState(..)
        | Entry::ScheduleState(..)
        | Entry::ShelfState(_)
        | Entry::Retained(_)
        | Entry::RetentionState(_)
        | Entry::Control(_)
        | Entry::Gate(_)
        | Entry::Queue(..) => None,
    }
}

/// The progress or the result in a record of the group log.
pub(super) fn read_job_value(record: &Record) -> Option<Bytes> {
    let Entry::Group(_, change) = Entry::read(record.offset, record).ok()? else {
        return None;
    };
    if let Change::Progress { value, .. } = change {
        return Some(value);
    }
    let Change::Ended(ended) = change else {
        return None;
    };
    ended.result?
}

pub(super) mod kind {
    pub(in super::super) const DELIVERED: u8 = 1;
    pub(in super::super) const REDELIVERED: u8 = 2;
    pub(in super::super) const FINISHED: u8 = 3;
    pub(in super::super) const RETURNED: u8 = 4;
    pub(in super::super) const LETTER: u8 = 5;
    pub(in super::super) const REDRIVEN: u8 = 6;
    pub(in super::super) const DISCARDED: u8 = 7;
    pub(in super::super) const MOVED: u8 = 8;
    pub(in super::super) const DELETED: u8 = 9;
    pub(in super::super) const SKIPPED: u8 = 10;
    pub(in super::super) const CUT: u8 = 11;
    pub(in super::super) const POLICY: u8 = 12;
    pub(in super::super) const SETTINGS: u8 = 13;
    pub(in super::super) const QUEUED: u8 = 14;
    pub(in super::super) const STARTED: u8 = 15;
    pub(in super::super) const SCHEDULED: u8 = 16;
    pub(in super::super) const FIRING: u8 = 17;
    pub(in super::super) const FIRED: u8 = 18;
    pub(in super::super) const CANCELLED: u8 = 19;
    pub(in super::super) const RECURRING: u8 = 20;
    pub(in super::super) const ADVANCED: u8 = 21;
    pub(in super::super) const RETAINED: u8 = 22;
    pub(in super::super) const CONTROL: u8 = 23;
    pub(in super::super) const SHELF: u8 = 24;
    pub(in super::super) const UNSHELVED: u8 = 25;
    pub(in super::super) const PAUSED: u8 = 26;
    pub(in super::super) const FAILED: u8 = 27;
    pub(in super::super) const WITHDRAWN: u8 = 28;
    pub(in super::super) const RECEIPT: u8 = 29;
    pub(in super::super) const UNDECIDED: u8 = 30;
    pub(in super::super) const SHARE: u8 = 31;
    pub(in super::super) const CHECKPOINT: u8 = 32;
    pub(in super::super) const GROUP: u8 = 33;
    pub(in super::super) const SCHEDULE: u8 = 34;
    pub(in super::super) const RETENTION: u8 = 35;
    pub(in super::super) const GATE: u8 = 36;
    pub(in super::super) const SHELF_STATE: u8 = 37;
    pub(in super::super) const BACKLOG: u8 = 38;
    pub(in super::super) const ENDED: u8 = 39;
    pub(in super::super) const PROGRESS: u8 = 40;
    pub(in super::super) const COPIED: u8 = 41;
    pub(in super::super) const TRACKED: u8 = 42;
    pub(in super::super) const JOB_ID: u8 = 43;
    pub(in super::super) const INDEX: u8 = 44;
    pub(in super::super) const LIVE: u8 = 45;
}

impl Change {
    pub(super) fn encode(&self, out: &mut Writer) {
        match self {
            Self::Delivered { next, runs } => {
                out.kind(kind::DELIVERED);
                out.number(*next);
                out.runs(runs.iter().copied(), runs.len());
            }
            Self::Redelivered(list) => {
                out.kind(kind::REDELIVERED);
                out.number(list.len() as u64);
                for (offset, attempts) in list {
                    out.number(*offset);
                    out.number(u64::from(*attempts));
                }
            }
            Self::Finished(runs) => out.kind_and_runs(kind::FINISHED, runs),
            Self::Returned(list) => {
                out.kind(kind::RETURNED);
                out.number_pairs(list.iter().copied());
            }
            Self::DeadLetter(letter) => {
                out.kind(kind::LETTER);
                out.number(letter.offset);
                out.number(u64::from(letter.attempts));
                out.number(letter.at.0);
                out.bytes(letter.reason.as_bytes());
                out.bytes(&letter.batch);
            }
            Self::Redriven(runs) => out.kind_and_runs(kind::REDRIVEN, runs),
            Self::Discarded(runs) => out.kind_and_runs(kind::DISCARDED, runs),
            Self::Moved { to } => {
                out.kind(kind::MOVED);
                out.number(*to);
            }
            Self::Policy(policy) => {
                out.kind(kind::POLICY);
                out.policy(*policy);
            }
            Self::Settings(settings) => {
                out.kind(kind::SETTINGS);
                settings.encode(out);
            }
            Self::Share(share) => {
                out.kind(kind::SHARE);
                share.encode(out);
            }
            Self::Queued {
                next,
                runs,
                keys,
                backlog,
            } => {
                out.kind(match backlog.is_empty() {
                    true => kind::QUEUED,
                    false => kind::BACKLOG,
                });
                out.number(*next);
                out.runs(runs.iter().copied(), runs.len());
                out.number_pairs(keys.iter().copied());
                if !backlog.is_empty() {
                    backlog.encode(out);
                }
            }
            Self::Started { at, count } => {
                out.kind(kind::STARTED);
                out.number(*at);
                out.number(*count);
            }
            Self::Deleted => out.kind(kind::DELETED),
            Self::Undecided => out.kind(kind::UNDECIDED),
            Self::Skipped { below } => {
                out.kind(kind::SKIPPED);
                out.number(*below);
            }
            Self::Cut { end } => {
                out.kind(kind::CUT);
                out.number(*end);
            }
            Self::Paused(is_paused) => {
                out.kind(kind::PAUSED);
                out.number((*is_paused).into());
            }
            Self::Failed { offset, error } => {
                out.kind(kind::FAILED);
                out.number(*offset);
                out.bytes(error.as_bytes());
            }
            Self::Cancelled(runs) => out.kind_and_runs(kind::WITHDRAWN, runs),
            Self::Receipt { offset, receipt } => {
                out.kind(kind::RECEIPT);
                out.number(*offset);
                out.number(*receipt);
            }
            Self::Ended(ended) => {
                out.kind(kind::ENDED);
                ended.encode(out);
            }
            Self::Progress {
                offset,
                attempts,
                value,
            } => {
                out.kind(kind::PROGRESS);
                out.number(*offset);
                out.number((*attempts).into());
                out.bytes(value);
            }
            Self::Copied { offset, batch } => {
                out.kind(kind::COPIED);
                out.number(*offset);
                out.bytes(batch);
            }
            Self::Tracked => out.kind(kind::TRACKED),
        }
    }

    pub(super) fn decode(kind: u8, fields: &mut Fields) -> Option<Self> {
        Some(match kind {
            kind::DELIVERED => Self::Delivered {
                next: fields.number()?,
                runs: fields.runs()?,
            },
            kind::REDELIVERED => {
                Self::Redelivered(fields.pairs(|fields| Some((fields.number()?, fields.small()?)))?)
            }
            kind::FINISHED => Self::Finished(fields.runs()?),
            kind::RETURNED => Self::Returned(fields.number_pairs()?),
            kind::LETTER => Self::DeadLetter(Box::new(NewDeadLetter {
                offset: fields.number()?,
                attempts: fields.small()?,
                at: TimeMs(fields.number()?),
                reason: fields.text()?,
                batch: fields.bytes()?,
            })),
            kind::REDRIVEN => Self::Redriven(fields.runs()?),
            kind::DISCARDED => Self::Discarded(fields.runs()?),
            kind::MOVED => Self::Moved {
                to: fields.number()?,
            },
            kind::POLICY => Self::Policy(fields.policy()?),
            kind::SETTINGS => Self::Settings(ShardSettings::decode(fields)?),
            kind::SHARE => Self::Share(Share::decode(fields)?),
            kind::QUEUED | kind::BACKLOG => Self::Queued {
                next: fields.number()?,
                runs: fields.runs()?,
                keys: fields.number_pairs()?,
                backlog: match kind {
                    kind::BACKLOG => Backlog::decode(fields)?,
                    _ => Backlog::default(),
                },
            },
            kind::STARTED => Self::Started {
                at: fields.number()?,
                count: fields.number()?,
            },
            kind::DELETED => Self::Deleted,
            kind::UNDECIDED => Self::Undecided,
            kind::SKIPPED => Self::Skipped {
                below: fields.number()?,
            },
            kind::CUT => Self::Cut {
                end: fields.number()?,
            },
            kind::PAUSED => Self::Paused(fields.number()? != 0),
            kind::FAILED => Self::Failed {
                offset: fields.number()?,
                error: fields.text()?,
            },
            kind::WITHDRAWN => Self::Cancelled(fields.runs()?),
            kind::RECEIPT => Self::Receipt {
                offset: fields.number()?,
                receipt: fields.number()?,
            },
            kind::ENDED => Self::Ended(Ended::decode(fields)?),
            kind::PROGRESS => Self::Progress {
                offset: fields.number()?,
                attempts: fields.small()?,
                value: fields.bytes()?,
            },
            kind::COPIED => Self::Copied {
                offset: fields.number()?,
                batch: fields.bytes()?,
            },
            kind::TRACKED => Self::Tracked,
            _ => return None,
        })
    }
}

impl ScheduleChange {
    fn encode(&self, out: &mut Writer) {
        match self {
            Self::Scheduled { due, batch, cron } => {
                out.kind(cron.as_ref().map_or(kind::SCHEDULED, |_| kind::RECURRING));
                out.number(due.0);
                out.bytes(batch);
                if let Some(cron) = cron {
                    cron.encode(out);
                }
            }
            Self::Advanced { due } => {
                out.kind(kind::ADVANCED);
                out.number(due.0);
            }
            Self::Unshelved {
                shelf,
                position,
                due,
                record,
                bytes,
            } => {
                out.kind(kind::UNSHELVED);
                for number in [*shelf, *position, due.0, *record, *bytes] {
                    out.number(number);
                }
            }
            Self::Firing { data_end } => {
                out.kind(kind::FIRING);
                out.number(*data_end);
            }
            Self::Fired { at } => {
                out.kind(kind::FIRED);
                out.number(at.0);
            }
            Self::Cancelled => out.kind(kind::CANCELLED),
        }
    }

    fn decode(kind: u8, fields: &mut Fields) -> Option<Self> {
        Some(match kind {
            kind::SCHEDULED | kind::RECURRING => Self::Scheduled {
                due: TimeMs(fields.number()?),
                batch: fields.bytes()?,
                cron: match kind {
                    kind::RECURRING => Some(Arc::new(Cron::decode(fields)?)),
                    _ => None,
                },
            },
            kind::ADVANCED => Self::Advanced {
                due: TimeMs(fields.number()?),
            },
            kind::UNSHELVED => Self::Unshelved {
                shelf: fields.number()?,
                position: fields.number()?,
                due: TimeMs(fields.number()?),
                record: fields.number()?,
                bytes: fields.small()?.into(),
            },
            kind::FIRING => Self::Firing {
                data_end: fields.number()?,
            },
            kind::FIRED => Self::Fired {
                at: TimeMs(fields.number()?),
            },
            kind::CANCELLED => Self::Cancelled,
            _ => return None,
        })
    }
}

impl Entry {
    /// Reads one record of a group log.
    pub(super) fn read(at: Offset, record: &Record) -> Result<Self, GroupLogRefused> {
        let malformed = || GroupLogRefused::Malformed { at };
        let mut fields = Fields(record.value.clone().ok_or_else(malformed)?);
        let version = fields.byte().ok_or_else(malformed)?;
        let kind = fields.byte().ok_or_else(malformed)?;
        let newer = GroupLogRefused::Newer { at, version, kind };
        if version > VERSION {
            return Err(newer);
        }
        let key = || record.key.clone().ok_or_else(malformed);
        match kind {
            kind::DELIVERED..=kind::STARTED
            | kind::PAUSED..=kind::SHARE
            | kind::BACKLOG..=kind::TRACKED => {
                let change = Change::decode(kind, &mut fields).ok_or_else(malformed)?;
                Ok(Self::Group(key()?, change))
            }
            kind::SCHEDULED..=kind::ADVANCED | kind::UNSHELVED => {
                let planned = ScheduleChange::decode(kind, &mut fields).ok_or_else(malformed)?;
                Ok(Self::Schedule(key()?, planned))
            }
            kind::JOB_ID..=kind::LIVE => {
                let queue = QueueRecord::decode(kind, &mut fields).ok_or_else(malformed)?;
                Ok(Self::Queue(record.key.clone().unwrap_or_default(), queue))
            }
            kind::CHECKPOINT => Ok(Self::Checkpoint),
            kind::GROUP => Ok(Self::GroupState(key()?, fields)),
            kind::SCHEDULE => Ok(Self::ScheduleState(key()?, fields)),
            kind::SHELF => Ok(Self::Shelf(fields)),
            kind::SHELF_STATE => Ok(Self::ShelfState(fields)),
            kind::RETAINED => Retained::decode(fields)
                .map(Self::Retained)
                .ok_or_else(malformed),
            kind::RETENTION => Retained::decode(fields)
                .map(Self::RetentionState)
                .ok_or_else(malformed),
            kind::CONTROL => ControlRecord::decode(fields)
                .map(Self::Control)
                .ok_or_else(malformed),
            kind::GATE => fields
                .bytes()
                .and_then(|bytes| Gate::read(&mut &*bytes))
                .map(Self::Gate)
                .ok_or_else(malformed),
            _ => Err(newer),
        }
    }
}
