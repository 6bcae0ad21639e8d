//! Encodes a queue's records of the group log. `log.rs` lists their fields.

use std::collections::VecDeque;

use bytes::Bytes;
use felix_model::TimeMs;
use roaring::RoaringTreemap;

use super::senders::Senders;
use crate::groups::log::{Fields, Writer, kind};
use crate::groups::{GroupName, JobState};

/// How a job ended. A dead letter has not ended, because it can be redriven.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::groups) enum Ending {
    Done,
    Cancelled,
    Expired,
}

/// Finishes a job, unless it is finished already, and says how it ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::groups) struct Ended {
    pub(in crate::groups) offset: u64,
    pub(in crate::groups) how: Ending,
    pub(super) attempts: u32,
    pub(in crate::groups) at: TimeMs,
    /// The offset of the copy of the job's record in the group log.
    pub(super) copy: Option<u64>,
    /// `Some(None)` if the handler returned nothing.
    pub(in crate::groups) result: Option<Option<Bytes>>,
}

/// What an id stands for, unless a schedule has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::groups) enum Named {
    InStream {
        offset: u64,
        expires: Option<TimeMs>,
    },
    /// A job that was cancelled before it was due. `schedule` is the offset of its record in the group log.
    Cancelled {
        at: TimeMs,
        schedule: Option<u64>,
    },
    Elsewhere {
        at: TimeMs,
        shard: u32,
    },
}

/// A record that belongs to no single group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::groups) enum QueueRecord {
    /// The record's key is the id.
    Id(Named),
    Index {
        keep_ms: u64,
        saved: u64,
        marks: VecDeque<(TimeMs, u64)>,
        senders: Senders,
    },
    /// Part of a checkpoint.
    Live {
        groups: Vec<GroupName>,
        records: RoaringTreemap,
    },
}

impl Ending {
    const ALL: [Self; 3] = [Self::Done, Self::Cancelled, Self::Expired];

    pub(super) fn state(self) -> JobState {
        match self {
            Self::Done => JobState::Done,
            Self::Cancelled => JobState::Cancelled,
            Self::Expired => JobState::Expired,
        }
    }
}

impl Ended {
    pub(in crate::groups) fn encode(&self, out: &mut Writer) {
        for number in [
            self.offset,
            self.how as u64,
            self.attempts.into(),
            self.at.0,
        ] {
            out.number(number);
        }
        out.optional(self.copy);
        out.number(self.result.is_some().into());
        if let Some(result) = &self.result {
            out.optional_bytes(result.as_deref());
        }
    }

    pub(in crate::groups) fn decode(fields: &mut Fields) -> Option<Self> {
        Some(Self {
            offset: fields.number()?,
            how: *Ending::ALL.get(fields.small()? as usize)?,
            attempts: fields.small()?,
            at: TimeMs(fields.number()?),
            copy: fields.optional()?,
            result: match fields.number()? {
                0 => None,
                _ => Some(fields.optional_bytes()?),
            },
        })
    }
}

impl QueueRecord {
    pub(in crate::groups) fn encode(&self) -> Writer {
        match self {
            Self::Id(named) => {
                let (form, first, second) = match *named {
                    Named::InStream { offset, expires } => (0, offset, expires.map(|it| it.0)),
                    Named::Cancelled { at, schedule } => (1, at.0, schedule),
                    Named::Elsewhere { at, shard } => (2, at.0, Some(shard.into())),
                };
                let mut out = Writer::of(kind::JOB_ID);
                out.number(form);
                out.number(first);
                out.optional(second);
                out
            }
            Self::Index {
                keep_ms,
                saved,
                marks,
                senders,
            } => {
                let mut out = Writer::of(kind::INDEX);
                out.number(*keep_ms);
                out.number(*saved);
                out.number_pairs(marks.iter().map(|(at, offset)| (at.0, *offset)));
                senders.encode(&mut out);
                out
            }
            Self::Live { groups, records } => {
                let mut out = Writer::of(kind::LIVE);
                out.number(groups.len() as u64);
                for group in groups {
                    out.bytes(group.as_str().as_bytes());
                }
                out.bitmap(records);
                out
            }
        }
    }

    /// Returns `None` if the record is malformed.
    pub(in crate::groups) fn decode(of_kind: u8, fields: &mut Fields) -> Option<Self> {
        Some(match of_kind {
            kind::JOB_ID => {
                let (form, first, second) =
                    (fields.number()?, fields.number()?, fields.optional()?);
                Self::Id(match form {
                    0 => Named::InStream {
                        offset: first,
                        expires: second.map(TimeMs),
                    },
                    1 => Named::Cancelled {
                        at: TimeMs(first),
                        schedule: second,
                    },
                    2 => Named::Elsewhere {
                        at: TimeMs(first),
                        shard: second?.try_into().ok()?,
                    },
                    _ => return None,
                })
            }
            kind::INDEX => Self::Index {
                keep_ms: fields.number()?,
                saved: fields.number()?,
                marks: fields
                    .pairs(|it| Some((TimeMs(it.number()?), it.number()?)))?
                    .into(),
                senders: Senders::decode(fields)?,
            },
            _ => Self::Live {
                groups: fields.pairs(|it| GroupName::new(&it.text()?).ok())?,
                records: fields.bitmap()?,
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::senders::Stamp;
    use super::*;
    use crate::golden;
    use crate::groups::log::Change;

    #[test]
    fn a_queues_records_keep_their_encoding() {
        let (at, offset) = (TimeMs(1_000), 7);
        let mut senders = Senders::default();
        for (index, offset) in [(0, Some(7)), (1, Some(8)), (2, None)] {
            let (sender, request) = (u64::MAX, 3);
            senders.note(
                Stamp {
                    sender,
                    request,
                    index,
                },
                offset,
                at,
            );
        }
        senders.take_unsaved();
        let records = vec![
            QueueRecord::Id(Named::InStream {
                offset,
                expires: Some(at),
            }),
            QueueRecord::Id(Named::Cancelled {
                at,
                schedule: Some(9),
            }),
            QueueRecord::Id(Named::Elsewhere { at, shard: 2 }),
            QueueRecord::Index {
                keep_ms: 60_000,
                saved: 9,
                marks: [(at, offset)].into(),
                senders,
            },
            QueueRecord::Live {
                groups: vec![GroupName::new("g").unwrap()],
                records: [3, 4, 1 << 40].into(),
            },
        ];
        let encoded: Vec<u8> = records.iter().flat_map(|it| it.encode().0).collect();
        golden::check("group-log-queue", &records, &encoded, |bytes| {
            decode_all(bytes, QueueRecord::decode)
        });
    }

    #[test]
    fn the_changes_to_a_job_keep_their_encoding() {
        let (offset, attempts, bytes) = (7, 2, Bytes::from_static(b"b"));
        let ended = |how, copy, result| {
            Change::Ended(Ended {
                offset,
                how,
                attempts,
                at: TimeMs(1_000),
                copy,
                result,
            })
        };
        let changes = vec![
            Change::Tracked,
            ended(Ending::Done, Some(9), Some(Some(bytes.clone()))),
            ended(Ending::Done, None, Some(None)),
            ended(Ending::Cancelled, None, None),
            ended(Ending::Expired, None, None),
            Change::Progress {
                offset,
                attempts,
                value: bytes.clone(),
            },
            Change::Copied {
                offset,
                batch: bytes,
            },
        ];
        let mut out = Writer::new();
        changes.iter().for_each(|it| it.encode(&mut out));
        golden::check("group-log-job-changes", &changes, &out.0, |bytes| {
            decode_all(bytes, Change::decode)
        });
    }

    /// Decodes records that follow each other. Each begins with the format's version and its kind.
    fn decode_all<T>(bytes: &[u8], decode: fn(u8, &mut Fields) -> Option<T>) -> Option<Vec<T>> {
        let (mut fields, mut all) = (Fields(Bytes::copy_from_slice(bytes)), Vec::new());
        while !fields.is_empty() {
            let (_, of_kind) = (fields.number()?, fields.number()?);
            all.push(decode(of_kind.try_into().ok()?, &mut fields)?);
        }
        Some(all)
    }
}
