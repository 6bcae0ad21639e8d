//! Replays the group log, writes checkpoints, and decides what compaction may drop.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use felix_model::{BatchHeader, Offset, Record, Records, TimeMs};
use roaring::RoaringTreemap;

use super::core::{Core, GroupId};
use super::deletion::Deletion;
use super::fold::Fold;
use super::group::Group;
use super::io::Moment;
use super::log::{self, Change, Entry, GroupLogRefused, ScheduleChange, Writer, kind};
use super::queue::{Intents, JobTag, QueueRecord, Table};
use super::request::{GroupName, ScheduleId};
use super::reservations::Reservations;
use super::schedule::{InDoubt, Schedules, ShelvedRecords};
use super::{GroupOptions, Groups, Retained};

/// Reads a group log to its end, from its beginning or from a [checkpoint](Self::is_checkpoint).
#[derive(Debug)]
pub struct Replay {
    options: GroupOptions,
    folds: BTreeMap<GroupName, Fold>,
    /// When groups that were not created again were deleted, by the wall clock.
    deleted_at: BTreeMap<GroupName, TimeMs>,
    schedules: Schedules,
    retained: Retained,
    reservations: Reservations,
    table: Table,
    intents: Intents,
    /// The records before the latest checkpoint that the table needs.
    earlier: RoaringTreemap,
    has_new_earlier: bool,
    /// The jobs that were found in the stream.
    unindexed: Vec<(Offset, JobTag)>,
    checkpoint: u64,
    bytes_since_checkpoint: usize,
    stream_committed: Offset,
    cut: Option<Offset>,
}

impl Replay {
    /// Starts with no groups.
    pub fn new(options: GroupOptions) -> Self {
        Self {
            options,
            folds: BTreeMap::new(),
            deleted_at: BTreeMap::new(),
            schedules: Schedules::default(),
            retained: Retained::default(),
            reservations: Reservations::default(),
            table: Table::default(),
            intents: Intents::default(),
            earlier: RoaringTreemap::new(),
            has_new_earlier: false,
            unindexed: Vec::new(),
            checkpoint: 0,
            bytes_since_checkpoint: 0,
            stream_committed: Offset::ZERO,
            cut: None,
        }
    }

    /// Tells the replay where the stream's log ended at recovery, in case the log has grown since.
    /// After several calls, the lowest end applies. The default is the stream's committed mark.
    pub fn cut(&mut self, end: Offset) {
        self.cut = Some(self.cut.map_or(end, |cut| cut.min(end)));
    }

    /// Sets the stream's committed mark. It is ahead of [`Moment::tail`] while the stream has an
    /// open transaction.
    pub fn set_stream_committed(&mut self, committed: Offset) {
        self.stream_committed = committed;
    }

    /// Whether a batch is a checkpoint. A replay may begin there.
    pub fn is_checkpoint(batch: &Bytes) -> bool {
        BatchHeader::parse(batch).is_ok_and(|header| !header.is_control())
            && log::decode_single(batch).is_some_and(|first| {
                first.value.as_deref() == Some(&*Writer::of(kind::CHECKPOINT).0)
            })
    }

    /// Applies the next batch. Compaction may have removed single records or whole batches.
    ///
    /// # Errors
    /// [`GroupLogRefused`]: a record is malformed, or a newer build wrote it.
    pub fn batch(&mut self, batch: &Bytes) -> Result<(), GroupLogRefused> {
        // Skip the control batches that replication writes. They hold no group state.
        if BatchHeader::parse(batch)?.is_control() {
            return Ok(());
        }
        let checkpoint = self.checkpoint;
        for record in Records::new(batch)? {
            self.record(&record?)?;
        }
        self.bytes_since_checkpoint += batch.len();
        if self.checkpoint != checkpoint {
            self.bytes_since_checkpoint = 0;
        }
        Ok(())
    }

    /// After a checkpoint, the offsets before it that a queue still needs. Pass their batches to
    /// [`Self::earlier_batch`] before the batch that follows the checkpoint.
    pub fn take_earlier(&mut self) -> Option<Range<Offset>> {
        std::mem::take(&mut self.has_new_earlier).then_some(())?;
        // A log reads only whole batches. The checkpoint begins one, but the last needed record may not end its own.
        Some(Offset(self.earlier.min()?)..Offset(self.checkpoint))
    }

    /// Applies a batch of [`Self::take_earlier`].
    ///
    /// # Errors
    /// As for [`Self::batch`].
    pub fn earlier_batch(&mut self, batch: &Bytes) -> Result<(), GroupLogRefused> {
        let header = BatchHeader::parse(batch)?;
        let mut needed = self.earlier.iter();
        needed.advance_to(header.base().0);
        if header.is_control() || needed.next().is_none_or(|at| at >= header.next_offset().0) {
            return Ok(());
        }
        for record in Records::new(batch)? {
            let record = record?;
            let at = record.offset;
            if !self.earlier.contains(at.0) {
                continue;
            }
            let entry = Entry::read(at, &record)?;
            if let Entry::Queue(key, queue) = &entry {
                self.table.apply(key, queue, at.0);
            } else if let Entry::Group(name, change) = &entry {
                let name = group(name).ok_or(GroupLogRefused::Malformed { at })?;
                self.table.apply_change(&name, change, at.0, |_| true);
            }
        }
        Ok(())
    }

    /// If the shard has a queue, the offset from which the stream may have jobs that the group log does not know. Pass
    /// the stream's batches from there to [`Self::stream_batch`].
    pub fn unindexed_from(&self) -> Option<Offset> {
        let saved = Offset(self.table.saved);
        let from = self.cut.map_or(saved, |cut| cut.min(saved));
        self.table.is_tracking().then_some(from)
    }

    /// Looks for jobs in a batch of the stream.
    ///
    /// # Errors
    /// The batch cannot be read.
    pub fn stream_batch(&mut self, batch: &Bytes) -> Result<(), GroupLogRefused> {
        let header = BatchHeader::parse(batch)?;
        if header.is_control() || !header.is_internal() {
            return Ok(());
        }
        for record in Records::new(batch)? {
            let record = record?;
            if Some(record.offset) >= self.unindexed_from() {
                let tag = JobTag::in_stream(&record);
                self.unindexed.extend(tag.map(|tag| (record.offset, tag)));
            }
        }
        Ok(())
    }

    fn record(&mut self, record: &Record) -> Result<(), GroupLogRefused> {
        let at = record.offset;
        let malformed = || GroupLogRefused::Malformed { at };
        let time = TimeMs(u64::try_from(record.timestamp_ms).unwrap_or(0));
        match Entry::read(at, record)? {
            Entry::Group(name, change) => {
                let name = group(&name).ok_or_else(malformed)?;
                let fold = self.folds.entry(name.clone()).or_default();
                fold.apply(&change, at.0, time);
                let has_passed = |offset| fold.has_passed(offset);
                self.table.apply_change(&name, &change, at.0, has_passed);
                if change == Change::Deleted {
                    self.folds.remove(&name);
                    self.deleted_at.insert(name, time);
                } else {
                    self.deleted_at.remove(&name);
                }
            }
            Entry::Schedule(id, planned) => {
                let id = ScheduleId::new(&id).map_err(|_| malformed())?;
                if let ScheduleChange::Scheduled { batch, .. } = &planned
                    && self.table.is_tracking()
                    && let Some(tag) = log::decode_single(batch).as_ref().and_then(JobTag::of)
                {
                    match tag.stamp {
                        Some(stamp) => self.table.senders.note(stamp, None, time),
                        None => self.intents.note_scheduled(&id),
                    }
                }
                self.schedules.apply(id, &planned, at.0);
            }
            Entry::Queue(key, queue) => {
                self.table.apply(&key, &queue, at.0);
                if let QueueRecord::Live { records, .. } = queue {
                    (self.earlier, self.has_new_earlier) = (records, true);
                }
            }
            Entry::Checkpoint => {
                self.folds.clear();
                self.schedules = Schedules::default();
                self.retained = Retained::default();
                self.reservations = Reservations::default();
                (self.table, self.intents) = Default::default();
                self.checkpoint = at.0;
            }
            Entry::GroupState(name, fields) => {
                let name = group(&name).ok_or_else(malformed)?;
                let fold = Fold::decode(fields).ok_or_else(malformed)?;
                self.folds.insert(name, fold);
            }
            Entry::ScheduleState(id, fields) => {
                let id = ScheduleId::new(&id).map_err(|_| malformed())?;
                self.schedules.decode(id, fields).ok_or_else(malformed)?;
            }
            Entry::Shelf(fields) => {
                let replayed = self.schedules.replay_shelf(at.0, fields);
                replayed.ok_or_else(malformed)?;
            }
            Entry::ShelfState(fields) => {
                self.schedules.decode_shelf(fields).ok_or_else(malformed)?;
            }
            Entry::Retained(change) => self.retained.merge(change),
            Entry::RetentionState(retained) => self.retained = retained,
            Entry::Control(record) => {
                self.reservations.replay(
                    record,
                    &mut self.folds,
                    &mut self.schedules,
                    &mut self.intents,
                );
            }
            Entry::Gate(gate) => self.reservations.gate = gate,
        }
        Ok(())
    }

    /// Scheduled records that may already be in the stream. The caller must search the stream for
    /// them, and pass the ones it finds to [`Self::finish`].
    pub fn in_doubt(&self) -> Vec<InDoubt> {
        self.schedules.in_doubt()
    }

    /// Ends the replay and returns the groups. `appended` lists the records of [`Self::in_doubt`] that are in the
    /// stream.
    ///
    /// Records at or above the stream's recovered end (see [`Self::cut`]) were lost in a power cut. The groups forget
    /// those offsets, so that new records there are delivered.
    pub fn finish(self, moment: Moment, group_log_end: Offset, appended: &[ScheduleId]) -> Groups {
        // A time in the future comes from a wrong clock, and would stop new workers too.
        let deleted = self.deleted_at.into_iter();
        let deletions = deleted
            .filter(|(_, at)| *at <= moment.wall)
            .map(|(name, at)| {
                let deletion = Deletion {
                    known_at: moment.now,
                    earlier_ms: moment.wall.since(at),
                };
                (name, deletion)
            });
        let mut groups = Groups {
            core: Core::new(self.options, moment, group_log_end),
            groups: BTreeMap::new(),
            names: BTreeMap::new(),
            deletions: deletions.collect(),
            schedules: self.schedules,
            retained: self.retained,
            reservations: self.reservations,
            checkpoint: self.checkpoint,
            idle_at: moment.now,
            stopped: None,
        };
        let committed = self.stream_committed.max(moment.tail);
        let end = self.cut.map_or(committed, |cut| cut.min(committed)).0;
        let core = &mut groups.core;
        core.group_log.bytes_since_checkpoint = self.bytes_since_checkpoint;
        core.stream_committed = committed;
        (core.queue.table, core.queue.intents) = (self.table, self.intents);
        if groups.retained.cut(committed) {
            let state = groups.retained.encode(kind::RETENTION);
            core.group_log
                .push_shard(moment.now, &state, &mut core.effects);
        }
        // Nothing may fire until every doubt is settled, or later records would pass those that were not appended.
        for doubt in groups.schedules.in_doubt() {
            if appended.contains(&doubt.id) {
                groups.schedules.finish_append(core, doubt.id);
            } else {
                groups.schedules.make_pending(&doubt.id);
            }
        }
        for (name, mut fold) in self.folds {
            fold.forget_holders();
            let id = GroupId(core.name());
            let mut group = Group::new(id, name.clone(), fold, core);
            let beyond = group.fold.next > end
                || (core.queue.table.tracks(&name) && core.queue.table.reaches(end))
                || group.fold.open.range(end..).next().is_some()
                || group
                    .fold
                    .ahead
                    .iter()
                    .any(|run| run.start + run.count > end);
            if beyond {
                group.commit(core, &Change::Cut { end });
                // Reset the count of unfinished records. `commit` has just adjusted it, but the replayed records are
                // not counted until `restore` runs below.
                core.open = 0;
            }
            groups.names.insert(name, id);
            groups.groups.insert(id, group);
        }
        core.open = 0;
        for group in groups.groups.values_mut() {
            group.restore(core);
            group.set_share_timer(core);
        }
        groups.recover_queue(self.unindexed, committed.0);
        groups
    }
}

fn group(name: &[u8]) -> Option<GroupName> {
    GroupName::new(std::str::from_utf8(name).ok()?).ok()
}

/// The records that compaction of the group log must keep.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LiveRecords {
    /// The offset of the newest checkpoint. Every record at or above it is needed.
    pub from: Offset,
    refs: BTreeSet<u64>,
    shelved: ShelvedRecords,
    queue: RoaringTreemap,
}

impl LiveRecords {
    /// Whether the record at this offset of the group log is needed.
    pub fn keeps(&self, at: Offset) -> bool {
        at >= self.from
            || self.refs.contains(&at.0)
            || self.shelved.contains(at.0)
            || self.queue.contains(at.0)
    }

    /// The lowest offset that is needed.
    pub fn oldest(&self) -> Offset {
        let older = [
            self.refs.first().copied(),
            self.shelved.oldest(),
            self.queue.min(),
        ];
        Offset(older.into_iter().flatten().fold(self.from.0, u64::min))
    }
}

impl Groups {
    /// The records of the group log that are still needed. Before dropping the other records, the caller must flush the
    /// log up to the [`Groups::group_log_end`] at the time of this call.
    pub fn keeping(&self) -> LiveRecords {
        let mut refs = BTreeSet::new();
        for group in self.groups.values() {
            group.fold.group_log_refs(&mut refs);
        }
        self.schedules.group_log_refs(&mut refs);
        // Until the shelves are loaded, any record may be that of a shelved job.
        let is_known = self.schedules.is_loaded();
        LiveRecords {
            from: Offset(if is_known { self.checkpoint } else { 0 }),
            refs,
            shelved: self.schedules.shelved_records(),
            queue: self.core.queue.table.live_records().clone(),
        }
    }

    /// Estimates the size of the group log after compaction: the stored records and one checkpoint.
    pub fn live_bytes(&self) -> u64 {
        const GROUP: u64 = 64;
        const OPEN: u64 = 8;
        const ENTRY: u64 = 64;
        let groups: u64 = self
            .groups
            .values()
            .map(|group| {
                let fold = &group.fold;
                let letters = fold.dead_letters.len() as u64;
                let open = (fold.open.len() + fold.ahead.len()) as u64;
                let notes = (fold.notes.cancelled.len()
                    + fold.notes.receipts.len()
                    + fold.notes.counts.len()) as u64;
                let texts = (fold.reason_bytes + fold.notes.error_bytes) as u64;
                let stored = fold.dead_letter_bytes + fold.backlog.bytes() as u64;
                GROUP + stored + texts + letters * ENTRY + (open + notes) * OPEN
            })
            .sum();
        groups
            + self.schedules.bytes()
            + self.schedules.len() as u64 * ENTRY
            + self.retained.bytes()
            + self.core.queue.table.live_bytes()
    }

    pub(super) fn write_checkpoint(&mut self) {
        let mut states: Vec<(Bytes, Writer)> = Vec::new();
        for group in self.groups.values().filter(|group| group.fold.persisted) {
            let name = Bytes::copy_from_slice(group.name.as_str().as_bytes());
            states.push((name.clone(), group.fold.encode()));
            states.extend(group.fold.encode_backlog().map(|backlog| (name, backlog)));
        }
        self.schedules.encode(&mut states);
        self.core.queue.table.encode(&mut states);
        if self.retained != Retained::default() {
            states.push((Bytes::new(), self.retained.encode(kind::RETENTION)));
        }
        let has_transactions = !self.reservations.gate.is_unused();
        if has_transactions {
            self.encode_reservations(&mut states);
        }
        let core = &mut self.core;
        let deletions = self.deletions.iter();
        let deleted_at: Vec<_> = deletions
            .map(|(name, it)| (name, it.wall_time(core.moment)))
            .collect();
        // Skip a checkpoint that is too large for a batch. The group log grows until the state shrinks.
        if let Ok(at) = core.group_log.push_checkpoint(
            core.moment.wall,
            &deleted_at,
            &states,
            has_transactions,
            &mut core.effects,
        ) {
            self.checkpoint = at;
        }
    }

    /// Turns a record of the group log into the answer to a [read](super::Effect::Read) of that record.
    pub fn kept(at: Offset, group_log: &Record) -> Option<Record> {
        log::read_stored(at, group_log)
    }
}
