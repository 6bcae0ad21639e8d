//! A group's durable state, and how each change updates it. Live requests and replay both go through [`Fold::apply`],
//! so a restart arrives at the same state.
//!
//! ```text
//!   0         position                    next                     tail
//!   |  finished  |  finished, except the    |  never handed out       |
//!   |            |  backlog and the open    |  (acks from before a    |
//!   |            |  records                 |   restart may lie here) |
//! ```
//!
//! Finished records are not stored. A record below `next` is finished unless it is open or in the backlog.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use felix_model::{ProducerId, RetryPolicy, TimeMs};

use super::backlog::Backlog;
use super::core::LeaseId;
use super::io::ReadId;
use super::job_notes::JobNotes;
use super::key_order::KeyOrder;
use super::log::{Change, Fields, NewDeadLetter, Writer, kind};
use super::queue::Ending;
use super::ranges::{Ranges, Run};
use super::settings::ShardSettings;
use super::sharing::Share;

/// The durable part of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Fold {
    /// Whether the group log has a record of this group.
    pub(super) persisted: bool,
    /// The first offset never handed out.
    pub(super) next: u64,
    /// Records that were handed out or redriven, and are not finished.
    pub(super) open: BTreeMap<u64, Open>,
    /// Finished offsets at or above `next`.
    pub(super) ahead: Ranges,
    /// Dead letters, by offset.
    pub(super) dead_letters: BTreeMap<u64, DeadLetter>,
    /// The total size of the dead letters' stored records.
    pub(super) dead_letter_bytes: u64,
    /// The total size of the dead letters' reasons.
    pub(super) reason_bytes: usize,
    pub(super) policy: Option<RetryPolicy>,
    /// The group's settings, or `None` until the group is first used. A retry policy, a pause or a cancellation does
    /// not count as using the group, and nothing does while [`JobNotes::is_undecided`] is set.
    pub(super) settings: Option<ShardSettings>,
    /// The unfinished records of each key, for claims that are ordered by key.
    pub(super) order: KeyOrder,
    pub(super) backlog: Backlog,
    /// How many jobs started at each recent time. Tracked only while the group has a rate limit.
    pub(super) starts: BTreeMap<u64, u64>,
    /// The stored permits by shard. Shard 0 has those of all other shards, and each other shard only its own.
    pub(super) shares: BTreeMap<u32, Share>,
    pub(super) notes: JobNotes,
}

/// One record that was handed out and is not finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Open {
    pub(super) attempts: u32,
    /// The offset of its copy in the group log. A redriven dead letter has one, and so has an old job of a queue.
    pub(super) kept: Option<u64>,
    pub(super) state: Phase,
    /// When this leader first saw the latest delivery claimed, by the wall clock. It is not stored.
    pub(super) claimed_at: Option<TimeMs>,
    /// How many of the latest attempts ended without an answer. It is not stored.
    pub(super) unanswered: u32,
}

/// The state of an unfinished record. Only `Resting` (delayed) and `Reserved` survive a restart. The other states
/// become `Owed` (waiting for redelivery).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Owed,
    Resting(TimeMs),
    /// The record is being read for a poll.
    Fetching(ReadId),
    Claimed(LeaseId),
    /// The record is being read so that it can be copied into a dead letter.
    Burying,
    /// An open transaction of this producer has reserved the record, to acknowledge it.
    Reserved(ProducerId),
}

/// A record that the group has given up on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DeadLetter {
    pub(super) attempts: u32,
    pub(super) at: TimeMs,
    pub(super) reason: Arc<str>,
    /// The size of the stored copy, or 0 if there is none.
    pub(super) bytes: u64,
    /// The offset of the copy in the group log.
    pub(super) group_log: u64,
}

impl Open {
    pub(super) fn owed(attempts: u32) -> Self {
        Self {
            attempts,
            kept: None,
            state: Phase::Owed,
            claimed_at: None,
            unanswered: 0,
        }
    }
}

impl Fold {
    /// The offset below which every record is finished.
    pub(super) fn position(&self) -> u64 {
        self.first_unfinished(self.open.keys().next().copied())
    }

    /// The offset below which every record is finished, or has a copy in the group log.
    pub(super) fn first_uncopied(&self) -> u64 {
        let open = self.open.iter().find(|(_, open)| open.kept.is_none());
        self.first_unfinished(open.map(|(offset, _)| *offset))
    }

    fn first_unfinished(&self, open: Option<u64>) -> u64 {
        let next = self.ahead.end_of(self.next).unwrap_or(self.next);
        open.into_iter()
            .chain(self.backlog.first())
            .fold(next, u64::min)
    }

    /// Whether a record is open or finished.
    pub(super) fn has_passed(&self, offset: u64) -> bool {
        (offset < self.next && !self.backlog.contains(offset)) || self.ahead.contains(offset)
    }

    /// Applies a change that is, or will be, at offset `group_log` of the group log, with the timestamp `at`.
    pub(super) fn apply(&mut self, change: &Change, group_log: u64, at: TimeMs) {
        self.persisted = true;
        self.order.unblocked.clear();
        self.notes.counts.note(change, at);
        if !self.notes.is_undecided
            && !matches!(
                change,
                Change::Policy(_)
                    | Change::Skipped { .. }
                    | Change::Cut { .. }
                    | Change::Paused(_)
                    | Change::Undecided
                    | Change::Cancelled(_)
                    | Change::Ended(_)
            )
        {
            self.settings.get_or_insert_default();
        }
        match change {
            Change::Delivered { next, runs } => {
                for offset in runs.iter().copied().flat_map(Run::offsets) {
                    self.open.insert(offset, Open::owed(1));
                }
                self.pass(*next);
            }
            Change::Queued {
                next,
                runs,
                keys,
                backlog,
            } => {
                let offsets = runs.iter().copied().flat_map(Run::offsets);
                self.open
                    .extend(offsets.map(|offset| (offset, Open::owed(0))));
                for &(offset, key) in keys {
                    self.order.insert(offset, key);
                    self.backlog.mark_open(offset, key);
                }
                self.backlog.extend(backlog, &self.order);
                self.pass(*next);
            }
            Change::Settings(settings) => {
                self.settings = Some(*settings);
                self.notes.is_undecided = false;
            }
            Change::Undecided => self.notes.is_undecided = true,
            Change::Share(share) => {
                self.shares.insert(share.shard, *share);
            }
            Change::Started { at, count } => {
                let rate = self.settings.and_then(|settings| settings.group.rate);
                // Keep the counts for two periods of the rate limit, because `at` is rounded up and can be ahead of the
                // current time.
                let kept_ms = rate.map_or(0, |rate| rate.per_ms().saturating_mul(2));
                self.starts.retain(|step, _| step.abs_diff(*at) <= kept_ms);
                *self.starts.entry(*at).or_default() += count;
            }
            Change::Redelivered(list) => {
                for &(offset, attempts) in list {
                    if let Some(open) = self.open.get_mut(&offset) {
                        open.attempts = attempts;
                        open.claimed_at = None;
                        open.state = Phase::Owed;
                    }
                }
            }
            Change::Finished(runs) => {
                for &run in runs {
                    self.finish(run);
                }
            }
            Change::Returned(list) => {
                for &(offset, due) in list {
                    if let Some(open) = self.open.get_mut(&offset) {
                        open.state = match due {
                            0 => Phase::Owed,
                            due => Phase::Resting(TimeMs(due)),
                        };
                    }
                }
            }
            Change::DeadLetter(letter) => self.set_aside(letter, group_log),
            Change::Redriven(runs) => {
                for offset in runs.iter().copied().flat_map(Run::offsets) {
                    self.redrive(offset);
                }
            }
            Change::Discarded(runs) => {
                for offset in runs.iter().copied().flat_map(Run::offsets) {
                    self.take_dead_letter(offset);
                }
            }
            Change::Moved { to } => {
                self.notes.seek(self.position(), *to);
                self.open.clear();
                self.order = KeyOrder::default();
                self.backlog = Backlog::default();
                self.ahead = self.notes.cancelled.clone();
                self.ahead.remove_below(*to);
                self.next = *to;
            }
            Change::Policy(policy) => self.policy = *policy,
            Change::Deleted => *self = Self::default(),
            Change::Skipped { below } => self.skip(*below),
            Change::Cut { end } => {
                for offset in self.open.split_off(end).into_keys() {
                    self.order.remove(offset);
                }
                self.backlog.cut(*end);
                self.ahead.remove_from(*end);
                self.next = self.next.min(*end);
                self.notes.remove_from(*end);
            }
            Change::Paused(is_paused) => self.notes.is_paused = *is_paused,
            Change::Failed { offset, error } => {
                if self.open.contains_key(offset) {
                    self.notes.set_error(*offset, Arc::clone(error));
                }
            }
            Change::Cancelled(runs) => runs.iter().for_each(|run| self.cancel(*run)),
            Change::Receipt { offset, receipt } => {
                self.finish(Run {
                    start: *offset,
                    count: 1,
                });
                self.notes.add_receipt(*offset, *receipt);
            }
            Change::Ended(ended) => {
                let run = Run::of(ended.offset..ended.offset.saturating_add(1));
                match ended.how {
                    Ending::Done => self.finish(run),
                    Ending::Cancelled | Ending::Expired => self.cancel(run),
                }
            }
            Change::Copied { offset, .. } => {
                if let Some(open) = self.open.get_mut(offset) {
                    open.kept = Some(group_log);
                }
            }
            Change::Progress { .. } | Change::Tracked => {}
        }
    }

    /// Advances the offset of the next first delivery to `next`.
    fn pass(&mut self, next: u64) {
        self.next = self.next.max(next);
        self.ahead.remove_below(self.next);
    }

    fn finish(&mut self, run: Run) {
        for offset in run.offsets() {
            self.close(offset);
        }
        let end = run.start.saturating_add(run.count);
        let start = run.start.max(self.next);
        if start < end {
            let count = end - start;
            self.ahead.insert(Run { start, count });
        }
    }

    /// Removes an unfinished record.
    fn close(&mut self, offset: u64) {
        if self.open.remove(&offset).is_none() {
            self.backlog.remove(offset);
        }
        if let Some(key) = self.order.remove(offset) {
            self.backlog.mark_ready(key);
        }
        self.notes.remove_error(offset);
    }

    fn cancel(&mut self, run: Run) {
        self.finish(run);
        for offset in run.offsets() {
            self.take_dead_letter(offset);
        }
        self.notes.add_cancelled(run);
    }

    fn set_aside(&mut self, letter: &NewDeadLetter, group_log: u64) {
        self.finish(Run {
            start: letter.offset,
            count: 1,
        });
        self.take_dead_letter(letter.offset);
        let bytes = letter.batch.len() as u64;
        self.dead_letter_bytes += bytes;
        self.reason_bytes += letter.reason.len();
        self.dead_letters.insert(
            letter.offset,
            DeadLetter {
                attempts: letter.attempts,
                at: letter.at,
                reason: Arc::clone(&letter.reason),
                bytes,
                group_log,
            },
        );
    }

    /// Queues a dead letter for redelivery. If a backward seek has already delivered the record again, the record keeps
    /// its attempt count.
    fn redrive(&mut self, offset: u64) {
        let Some(letter) = self.take_dead_letter(offset) else {
            return;
        };
        let kept = (letter.bytes > 0).then_some(letter.group_log);
        let open = self.open.entry(offset).or_insert_with(|| Open::owed(0));
        open.kept = kept;
        self.backlog.remove(offset);
    }

    fn take_dead_letter(&mut self, offset: u64) -> Option<DeadLetter> {
        let letter = self.dead_letters.remove(&offset)?;
        self.dead_letter_bytes -= letter.bytes;
        self.reason_bytes -= letter.reason.len();
        Some(letter)
    }

    /// Drops the records below `below`, which retention removed. Two kinds stay: claimed records, which their workers
    /// still have, and records with a copy in the group log.
    fn skip(&mut self, below: u64) {
        let lost: Vec<u64> = self.lost_below(below).collect();
        for offset in lost {
            self.close(offset);
        }
        self.backlog.remove_range(..below);
        self.pass(below);
    }

    pub(super) fn lost_below(&self, below: u64) -> impl Iterator<Item = u64> + '_ {
        self.open
            .range(..below)
            .filter(|(_, open)| {
                open.kept.is_none() && matches!(open.state, Phase::Owed | Phase::Resting(_))
            })
            .map(|(&offset, _)| offset)
    }

    /// Collects the offsets of the record copies in the group log that this group still needs.
    pub(super) fn group_log_refs(&self, refs: &mut BTreeSet<u64>) {
        let letters = self.dead_letters.values().filter(|letter| letter.bytes > 0);
        refs.extend(letters.map(|letter| letter.group_log));
        refs.extend(self.open.values().filter_map(|open| open.kept));
    }

    /// The record that follows [`Self::encode`]'s in a checkpoint, if the group has a backlog.
    pub(super) fn encode_backlog(&self) -> Option<Writer> {
        (!self.backlog.is_empty()).then(|| {
            let mut out = Writer::new();
            let change = Change::Queued {
                next: self.next,
                runs: Vec::new(),
                keys: Vec::new(),
                backlog: self.backlog.clone(),
            };
            change.encode(&mut out);
            out
        })
    }

    /// The whole state but the backlog, as one group log record.
    pub(super) fn encode(&self) -> Writer {
        let mut out = Writer::of(kind::GROUP);
        out.number(self.next);
        out.number(self.open.len() as u64);
        let mut before = 0;
        for (&offset, open) in &self.open {
            out.number(offset - before);
            before = offset;
            out.number(u64::from(open.attempts));
            out.number(match open.state {
                Phase::Resting(due) => due.0,
                // A checkpoint stores reservations in separate records.
                Phase::Owed
                | Phase::Fetching(_)
                | Phase::Claimed(_)
                | Phase::Burying
                | Phase::Reserved(_) => 0,
            });
            out.number(open.kept.map_or(0, |group_log| group_log + 1));
        }
        out.runs(self.ahead.iter(), self.ahead.len());
        out.number(self.dead_letters.len() as u64);
        for (&offset, letter) in &self.dead_letters {
            out.number(offset);
            out.number(u64::from(letter.attempts));
            out.number(letter.at.0);
            out.bytes(letter.reason.as_bytes());
            out.number(letter.bytes);
            out.number(letter.group_log);
        }
        out.policy(self.policy);
        out.number(self.settings.is_some().into());
        if let Some(settings) = self.settings {
            settings.encode(&mut out);
        }
        out.number_pairs(self.order.iter());
        out.number_pairs(self.starts.iter().map(|(at, count)| (*at, *count)));
        let has_notes =
            self.notes.has_notes() || self.notes.known_from > 0 || !self.notes.counts.is_empty();
        if has_notes || !self.shares.is_empty() {
            out.number(self.shares.len() as u64);
            for share in self.shares.values() {
                share.encode(&mut out);
            }
        }
        if has_notes {
            self.notes.encode(&mut out);
        }
        out
    }

    /// Returns `None` if the record is malformed.
    pub(super) fn decode(mut fields: Fields) -> Option<Self> {
        let mut fold = Self {
            persisted: true,
            next: fields.number()?,
            ..Self::default()
        };
        let mut offset = 0_u64;
        let open = fields.pairs(|fields| {
            offset = offset.checked_add(fields.number()?)?;
            let attempts = fields.small()?;
            let state = match fields.number()? {
                0 => Phase::Owed,
                due => Phase::Resting(TimeMs(due)),
            };
            let kept = fields.number()?.checked_sub(1);
            let open = Open {
                attempts,
                kept,
                state,
                claimed_at: None,
                unanswered: 0,
            };
            Some((offset, open))
        })?;
        fold.open.extend(open);
        for run in fields.runs()? {
            fold.ahead.insert(run);
        }
        let letters = fields.pairs(|fields| {
            let offset = fields.number()?;
            let letter = DeadLetter {
                attempts: fields.small()?,
                at: TimeMs(fields.number()?),
                reason: fields.text()?,
                bytes: fields.number()?,
                group_log: fields.number()?,
            };
            Some((offset, letter))
        })?;
        for (offset, letter) in letters {
            fold.dead_letter_bytes += letter.bytes;
            fold.reason_bytes += letter.reason.len();
            fold.dead_letters.insert(offset, letter);
        }
        // Checkpoints from older releases end here, or after the retry policy.
        if !fields.is_empty() {
            fold.policy = fields.policy()?;
        }
        if fields.is_empty() {
            fold.settings = Some(ShardSettings::default());
            return Some(fold);
        }
        if fields.number()? != 0 {
            fold.settings = Some(ShardSettings::decode(&mut fields)?);
        }
        for (offset, key) in fields.number_pairs()? {
            fold.order.insert(offset, key);
        }
        fold.starts.extend(fields.number_pairs()?);
        if !fields.is_empty() {
            let shares = fields.pairs(Share::decode)?.into_iter();
            fold.shares.extend(shares.map(|share| (share.shard, share)));
        }
        if !fields.is_empty() {
            fold.notes = JobNotes::decode(&mut fields)?;
        }
        Some(fold)
    }

    /// Drops all claims, as a restart does.
    pub(super) fn forget_holders(&mut self) {
        for open in self.open.values_mut() {
            if !matches!(open.state, Phase::Resting(_) | Phase::Reserved(_)) {
                open.state = Phase::Owed;
            }
        }
    }
}
