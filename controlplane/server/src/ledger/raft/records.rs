//! The record log, which holds one committed record per revision on this member's disk.
//!
//! Each proposal becomes one batch. An internal header on its first record holds the proposal's id and the Raft log id
//! at which it was committed:
//!
//! ```text
//!   "raft"     term u64 | leader u64 | index u64 | proposal u64 u64
//! ```
//!
//! The last header shows how far the Raft log was applied, so the record log needs no sync on each write. If a power
//! cut loses the newest records, they are applied again from the Raft log, which keeps every entry since the last
//! checkpoint.

use std::sync::Arc;

use bytes::Bytes;
use felix_journal::{AppendFailed, Log, LogOptions, OpenRefused, SyncFailed};
use felix_model::batch::BuildRefused;
use felix_model::codec::{self, Cursor, layout};
use felix_model::{BatchBuilder, BatchHeader, BatchOptions, Generation, Offset, Record, patch};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};

use felix_meta::Revision;

use super::codec::StoredLogId;
use super::frozen;
use super::raft_dir::{RaftDir, RaftDirRefused};
use super::types::{ApplyOutcome, LogId, Proposal, ProposalId, StoredMembership, log_id};
use crate::ledger::archive::Archive;
use crate::ledger::refresh_log::{REFRESHES, RefreshLog};
use crate::ledger::{AppendRefused, ReadFailed, Rewrite};

pub(crate) const APPLIED: &str = "applied.json";
const HEADER: &[u8] = b"raft";
const RECORDS: &str = "records";

/// Why the record log failed.
#[derive(Debug, thiserror::Error)]
pub enum RecordsFailed {
    /// It could not be opened.
    #[error("the records cannot be opened: {0}")]
    Open(#[from] OpenRefused),
    /// It could not be read.
    #[error("the records cannot be read: {0}")]
    Read(#[from] ReadFailed),
    /// It could not be written.
    #[error("the records cannot be written: {0}")]
    Append(#[from] AppendFailed),
    /// It could not be made durable.
    #[error("the records cannot be synced: {0}")]
    Sync(#[from] SyncFailed),
    /// A metadata file could not be read or written.
    #[error(transparent)]
    RaftDir(#[from] RaftDirRefused),
    /// The sessions' refreshes could not be written.
    #[error(transparent)]
    Refreshes(#[from] AppendRefused),
    /// An append is too large.
    #[error("the records do not fit in one batch: {0}")]
    Unfit(#[from] BuildRefused),
    /// A batch is malformed or was not written by this ledger.
    #[error("record {revision}: {why}")]
    Foreign {
        revision: u64,
        /// The decoding error.
        why: String,
    },
    /// Durable records are missing.
    #[error("the record log lost records: it has {found}, but {expected} were durable")]
    Missing {
        /// The number of records that must exist.
        expected: u64,
        /// The number found.
        found: u64,
    },
}

/// `applied.json`: the last checkpoint. It is written after the records that it covers are durable.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Applied {
    #[serde(default, with = "frozen")]
    pub(crate) log_id: Option<LogId>,
    #[serde(with = "frozen")]
    pub(crate) membership: StoredMembership,
    /// The highest member number so far, if that member was removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    highest_removed: Option<u64>,
    /// The number of records that were durable at the checkpoint.
    pub(crate) revision: u64,
}

/// How far a member has applied the Raft log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reach {
    /// The last entry of the raft log that was applied.
    pub(crate) applied: Option<LogId>,
    /// The number of records.
    pub revision: u64,
}

impl Reach {
    /// Index of the first entry that was not applied.
    #[must_use]
    pub fn next_index(&self) -> u64 {
        self.applied.map_or(0, |applied| applied.index + 1)
    }
}

/// The record log, shared by readers and the state machine.
#[derive(Debug)]
pub struct RecordLog {
    held: Mutex<RecordState>,
    /// Each change is synced at once, because a restart applies only the entries after the last record.
    pub(crate) refreshes: Mutex<RefreshLog>,
    reader: Arc<Archive>,
    /// The applied position that readers see. It may briefly lag behind `held`.
    published: Mutex<Reach>,
    moved: Notify,
    revision: watch::Sender<Revision>,
}

#[derive(Debug)]
pub(crate) struct RecordState {
    pub(crate) raft_dir: RaftDir,
    log: Log,
    reader: Arc<Archive>,
    pub(crate) applied: Option<LogId>,
    pub(crate) membership: StoredMembership,
    highest_removed: Option<u64>,
    /// Bytes added since the last checkpoint. After a crash, about this much must be applied again.
    pub(crate) unwritten: u64,
}

impl RecordLog {
    /// Opens the record log, and creates it if it is missing.
    pub(crate) fn open(raft_dir: RaftDir, options: LogOptions) -> Result<Self, RecordsFailed> {
        let kept: Applied = raft_dir.read(APPLIED)?.unwrap_or_default();
        let (log, recovered) =
            Log::open(Arc::clone(&raft_dir.disk), &raft_dir.file(RECORDS), options)?;
        let found = recovered.end.0;
        if found < kept.revision {
            return Err(RecordsFailed::Missing {
                expected: kept.revision,
                found,
            });
        }
        let reader = Arc::new(Archive::open(
            Arc::clone(&raft_dir.disk),
            &raft_dir.file(RECORDS),
            log.reader(),
            log.start(),
        )?);
        let last = match found {
            0 => None,
            end => Some(stamp_at(&reader, end - 1)?.log_id),
        };
        let refreshes = RefreshLog::open(Arc::clone(&raft_dir.disk), raft_dir.file(REFRESHES));
        let advice = "If there are other members, remove the whole raft directory instead, and this member rejoins";
        let refreshes = refreshes.map_err(|why| ReadFailed(format!("{why}. {advice}")))?;
        let held = RecordState {
            raft_dir,
            log,
            reader: Arc::clone(&reader),
            applied: kept.log_id.max(last),
            membership: kept.membership,
            highest_removed: kept.highest_removed,
            unwritten: 0,
        };
        Ok(Self {
            published: Mutex::new(held.reach()),
            held: Mutex::new(held),
            refreshes: Mutex::new(refreshes),
            reader,
            moved: Notify::new(),
            revision: watch::channel(Revision(found)).0,
        })
    }

    pub(crate) fn held(&self) -> MutexGuard<'_, RecordState> {
        self.held.lock()
    }

    /// Moves all current records into the archive. Each member trims independently.
    pub(crate) fn trim(&self) -> Result<(), ReadFailed> {
        let end = self
            .held()
            .log
            .close_segment()
            .map_err(ReadFailed::from_error)?;
        self.reader.extend(end)?;
        self.held()
            .log
            .forget_before(end)
            .map_err(ReadFailed::from_error)
    }

    /// Rewrites archived records on this member only. Each batch keeps its `raft` header.
    pub(crate) fn rewrite_archive(
        &self,
        through: Revision,
        rewrite: Rewrite<'_>,
    ) -> Result<(), ReadFailed> {
        self.reader.rewrite(through.0, rewrite, |batch, records| {
            let stamp = stamp_of(batch).map_err(ReadFailed::from_error)?;
            let proposal = Proposal {
                id: stamp.proposal,
                expected: stamp.base,
                records,
            };
            batch_of(stamp.log_id, &proposal, stamp.base).map_err(ReadFailed::from_error)
        })
    }

    /// Subscribes to changes of the revision.
    pub(crate) fn watch(&self) -> watch::Receiver<Revision> {
        self.revision.subscribe()
    }

    /// Returns the applied position that readers see.
    pub(crate) fn reach(&self) -> Reach {
        *self.published.lock()
    }

    /// Waits until the applied position satisfies `enough`.
    pub(crate) async fn until(&self, enough: impl Fn(Reach) -> bool) -> Reach {
        loop {
            let moved = self.moved.notified();
            tokio::pin!(moved);
            moved.as_mut().enable();
            let reach = self.reach();
            if enough(reach) {
                return reach;
            }
            moved.await;
        }
    }

    /// Makes the current applied position visible to readers, and wakes all waiters.
    pub(crate) fn publish(&self) {
        let reach = self.held().reach();
        // Hold the lock while updating the position and the watch channel, so that the two always agree.
        let mut published = self.published.lock();
        *published = reach;
        self.revision.send_if_modified(|known| {
            let moved = known.0 != reach.revision;
            *known = Revision(reach.revision);
            moved
        });
        drop(published);
        self.moved.notify_waiters();
    }

    /// Reads the records after a revision: up to about `bytes_max` bytes, and at least one if there is any.
    pub(crate) fn read_after(
        &self,
        after: u64,
        bytes_max: usize,
    ) -> Result<Vec<Bytes>, RecordsFailed> {
        let mut found = Vec::new();
        for batch in self.batches_after(after, u64::MAX, bytes_max)? {
            for record in felix_model::Records::new(&batch).map_err(|why| foreign(after, why))? {
                let record = record.map_err(|why| foreign(after, why))?;
                if record.offset.0 >= after {
                    found.push(record.value.unwrap_or_default());
                }
            }
        }
        Ok(found)
    }

    /// Reads whole batches after revision `after` that end at or before `upto`.
    pub(crate) fn batches_after(
        &self,
        after: u64,
        upto: u64,
        bytes_max: usize,
    ) -> Result<Vec<Bytes>, RecordsFailed> {
        let upto = upto.min(self.reach().revision);
        if after >= upto {
            return Ok(Vec::new());
        }
        let batches = self.reader.batches(after, bytes_max.max(1), upto)?;
        match batches.is_empty() {
            false => Ok(batches),
            // After a disk failure the log hides records that were not yet durable. Return an error, so that the caller
            // does not mistake the missing records for the end of the log.
            true => Err(RecordsFailed::Missing {
                expected: upto,
                found: after,
            }),
        }
    }
}

impl RecordState {
    pub(crate) fn reach(&self) -> Reach {
        Reach {
            applied: self.applied,
            revision: self.log.end().0,
        }
    }

    /// The highest number in any membership that this member has applied.
    pub(crate) fn highest_member(&self) -> Option<u64> {
        let numbers = self.membership.nodes().map(|(number, _)| *number);
        numbers.chain(self.highest_removed).max()
    }

    /// Replaces the membership, and keeps [`Self::highest_member`] from falling.
    pub(crate) fn set_membership(&mut self, membership: StoredMembership) {
        let highest = self.highest_member();
        self.highest_removed =
            highest.filter(|it| membership.nodes().all(|(number, _)| number < it));
        self.membership = membership;
    }

    /// Applies a committed proposal. The result depends only on the records and the proposal, so all members agree.
    pub(crate) fn apply(
        &mut self,
        at: LogId,
        proposal: &Proposal,
    ) -> Result<ApplyOutcome, RecordsFailed> {
        let found = self.log.end().0;
        if proposal.expected != found {
            return self.answer_again(proposal, found);
        }
        if proposal.records.is_empty() {
            return Ok(ApplyOutcome::Appended { revision: found });
        }
        let batch = batch_of(at, proposal, found)?;
        let bytes = batch.len() as u64;
        self.log.append(&[batch])?;
        self.unwritten += bytes;
        let revision = self.log.end().0;
        Ok(ApplyOutcome::Appended { revision })
    }

    /// Answers a proposal whose revision is already used: it is either a retry or a conflict.
    fn answer_again(&self, proposal: &Proposal, found: u64) -> Result<ApplyOutcome, RecordsFailed> {
        if proposal.expected >= found {
            return Ok(ApplyOutcome::Raced { found });
        }
        let stamp = stamp_at(&self.reader, proposal.expected)?;
        if stamp.base == proposal.expected && stamp.proposal == proposal.id {
            let revision = stamp.base + proposal.records.len() as u64;
            return Ok(ApplyOutcome::Appended { revision });
        }
        Ok(ApplyOutcome::Raced { found })
    }

    /// Appends committed batches that came from another member, without changing them.
    pub(crate) fn take(&mut self, batches: &[Bytes]) -> Result<(), RecordsFailed> {
        Ok(self.log.append(batches)?)
    }

    /// Syncs the records and writes a checkpoint, so that the Raft log can be purged up to it.
    pub(crate) fn checkpoint(&mut self) -> Result<Applied, RecordsFailed> {
        self.log.sync()?;
        let applied = Applied {
            log_id: self.applied,
            membership: self.membership.clone(),
            highest_removed: self.highest_removed,
            revision: self.log.end().0,
        };
        self.raft_dir.write(APPLIED, &applied)?;
        self.unwritten = 0;
        Ok(applied)
    }
}

/// A batch's base offset and the contents of its `raft` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) base: u64,
    pub(crate) log_id: LogId,
    pub(crate) proposal: ProposalId,
}

#[expect(
    clippy::needless_pass_by_value,
    reason = "callers pass errors by value"
)]
fn foreign(revision: u64, why: impl ToString) -> RecordsFailed {
    let why = why.to_string();
    RecordsFailed::Foreign { revision, why }
}

/// Reads the base offset and `raft` header of the batch that holds an offset.
fn stamp_at(reader: &Archive, offset: u64) -> Result<Stamp, RecordsFailed> {
    let batches = reader.batches(offset, 1, u64::MAX)?;
    let batch = batches
        .first()
        .ok_or_else(|| foreign(offset, "is missing"))?;
    stamp_of(batch)
}

/// The value of the `raft` header.
struct RaftHeader {
    log_id: LogId,
    proposal: ProposalId,
}

layout! { RaftHeader { log_id as StoredLogId, proposal } }

/// Decodes a batch's base offset and `raft` header.
pub(crate) fn stamp_of(batch: &Bytes) -> Result<Stamp, RecordsFailed> {
    let header = BatchHeader::parse(batch).map_err(|why| foreign(0, why))?;
    let base = header.base().0;
    let first = felix_model::Records::new(batch)
        .map_err(|why| foreign(base, why))?
        .next();
    let record: Option<Record> = first.transpose().map_err(|why| foreign(base, why))?;
    let value = record
        .and_then(|record| record.internal.last(HEADER))
        .flatten();
    let mut value = value.ok_or_else(|| foreign(base, "has no raft header"))?;
    let RaftHeader { log_id, proposal } = value
        .field()
        .ok_or_else(|| foreign(base, "has a truncated raft header"))?;
    Ok(Stamp {
        base,
        log_id,
        proposal,
    })
}

/// Puts all records of a proposal into one batch, so that they are written atomically.
fn batch_of(at: LogId, proposal: &Proposal, base: u64) -> Result<Bytes, BuildRefused> {
    let stamp: [u8; 40] = codec::encode_array(&RaftHeader {
        log_id: at,
        proposal: proposal.id,
    });
    let mut builder = BatchBuilder::new(BatchOptions {
        internal: true,
        ..BatchOptions::default()
    });
    let mut headers: &[(&[u8], Option<&[u8]>)] = &[(HEADER, Some(&stamp))];
    for record in &proposal.records {
        builder.push(0, None, Some(record), headers)?;
        headers = &[];
    }
    let mut batch = builder.finish()?;
    patch(&mut batch, Offset(base), Generation(0));
    Ok(batch.freeze())
}

/// Checks that a proposal fits in a batch, so that Raft never commits an entry that no member can apply.
pub(crate) fn check_fit(proposal: &Proposal) -> Result<(), BuildRefused> {
    let at = log_id(0, 0, 0);
    batch_of(at, proposal, proposal.expected).map(|_| ())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden;

    #[test]
    fn a_batch_of_the_record_log_keeps_its_bytes() {
        let stamp = Stamp {
            base: 41,
            log_id: log_id(7, 2, 9),
            proposal: ProposalId(3, 4),
        };
        let proposal = Proposal {
            id: stamp.proposal,
            expected: 41,
            records: vec!["one".into(), "two".into()],
        };
        let batch = batch_of(stamp.log_id, &proposal, stamp.base).unwrap();
        golden::check("raft-record-batch", &stamp, &batch, |batch| {
            stamp_of(&Bytes::copy_from_slice(batch)).ok()
        });
    }
}
