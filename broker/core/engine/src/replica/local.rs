//! Tracks a replica's own log and its stored state (the [`Promise`]), and collects its effects.

use bytes::Bytes;
use felix_model::{BatchHeader, Generation, Offset, TimeMs};

use super::assignment::{Event, MemberId};
use super::history::{History, Tip};
use super::io::{DiskOp, Effect, Extent, Fault, Forgotten, Limits, OpenedLog, Promise};
use super::message::{Body, Message, ReplicaReport};
use super::tail::Tail;

/// The wait before a log whose disk failed is opened again.
const REOPEN_MS: u64 = 1_000;

/// A log without writes for this long is flushed and marked clean. The next write then waits until
/// `is_dirty` is set on disk again.
const QUIET_MS: u64 = 5_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Disk {
    /// The log is closed, and will be opened at this time.
    Closed(TimeMs),
    Busy,
    Open,
    Damaged,
}

/// The state of the flush after which [`Promise::is_dirty`] can be cleared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flush {
    NotNeeded,
    Due(TimeMs),
    /// The flush with this ticket is running, and nothing was written since it began.
    Running(u64),
}

/// The state that a replica needs in every role.
#[derive(Debug)]
pub(super) struct Local {
    pub(super) me: MemberId,
    pub(super) limits: Limits,
    pub(super) now: TimeMs,
    pub(super) promise: Promise,
    pub(super) run: u64,
    pub(super) disk: Disk,
    pub(super) extent: Extent,
    /// The end of the log, including queued writes. Invariant: `held <= end`.
    pub(super) end: Offset,
    pub(super) held: Offset,
    pub(super) committed: Offset,
    /// The committed mark from before the broker restarted.
    pub(super) was_committed: Offset,
    /// The highest committed mark that was found to lie beyond the log's end when the log was opened. It shows that
    /// committed records were lost.
    pub(super) lost_committed: Offset,
    /// The generation in which an operator last accepted a loss.
    pub(super) loss: Generation,
    /// See [`OpenedLog::flushes`].
    flushes: bool,
    flush: Flush,
    pub(super) tail: Tail,
    /// When a take-over counts as stalled, unless it makes progress first.
    pub(super) stalls_at: Option<TimeMs>,
    last_ticket: u64,
    pub(super) effects: Vec<Effect>,
}

impl Local {
    pub(super) fn new(me: MemberId, promise: Promise, limits: Limits, run: u64) -> Self {
        Self {
            me,
            limits,
            now: TimeMs::ZERO,
            promise,
            run,
            disk: Disk::Closed(TimeMs::ZERO),
            extent: Extent::default(),
            end: Offset::ZERO,
            held: Offset::ZERO,
            committed: Offset::ZERO,
            was_committed: Offset::ZERO,
            lost_committed: Offset::ZERO,
            loss: Generation::ZERO,
            flushes: true,
            flush: Flush::NotNeeded,
            tail: Tail::default(),
            stalls_at: None,
            last_ticket: run,
            effects: Vec::new(),
        }
    }

    /// Whether this member is the leader of the generation that it has accepted.
    pub(super) fn is_leader(&self) -> bool {
        self.promise.leader == Some(self.me)
    }

    /// Whether no write or other change of the log is under way.
    pub(super) fn is_settled(&self) -> bool {
        matches!(self.disk, Disk::Open | Disk::Damaged) && self.held == self.end
    }

    pub(super) fn known_committed(&self) -> Offset {
        self.committed.max(self.was_committed)
    }

    pub(super) fn answer(&self) -> ReplicaReport {
        // A damaged log cannot be fetched, so it must never look the most up to date.
        let tip = match self.disk {
            Disk::Damaged => Tip::default(),
            Disk::Closed(_) | Disk::Busy | Disk::Open => self.promise.history.tip(self.end),
        };
        ReplicaReport {
            run: self.run,
            tip,
            forgotten: self.promise.forgotten,
        }
    }

    /// Queues a batch if it continues the log.
    pub(super) fn write(&mut self, batch: Bytes) -> bool {
        match BatchHeader::parse(&batch) {
            Ok(header) if header.base() == self.end && header.total_bytes() == batch.len() => {
                self.mark_dirty();
                self.end = header.next_offset();
                self.effects.push(Effect::Write(batch, self.end));
                true
            }
            Ok(_) | Err(_) => false,
        }
    }

    /// Like [`Local::write`], but also keeps the batch in memory for the followers.
    pub(super) fn propose(&mut self, batch: Bytes) -> bool {
        let base = self.end;
        let is_written = self.write(batch.clone());
        if is_written {
            self.tail.push(base..self.end, batch);
        }
        is_written
    }

    /// Sets and stores [`Promise::is_dirty`], unless the log flushes each write before it is acknowledged.
    pub(super) fn mark_dirty(&mut self) {
        if !self.flushes {
            self.flush = Flush::Due(self.now.plus(QUIET_MS));
            if !std::mem::replace(&mut self.promise.is_dirty, true) {
                self.save();
            }
        }
    }

    pub(super) fn flush_due(&self) -> Option<TimeMs> {
        match self.flush {
            Flush::Due(due) => Some(due),
            Flush::NotNeeded | Flush::Running(_) => None,
        }
    }

    pub(super) fn flush_if_quiet(&mut self) {
        if self.flush_due().is_none_or(|due| self.now < due) {
            return;
        }
        if self.is_settled() {
            let ticket = self.ticket();
            self.flush = Flush::Running(ticket);
            self.effects.push(Effect::Flush(ticket));
        } else {
            self.mark_dirty();
        }
    }

    pub(super) fn flushed(&mut self, ticket: u64) {
        if self.flush == Flush::Running(ticket) {
            self.flush = Flush::NotNeeded;
            self.promise.is_dirty = false;
            self.save();
        }
    }

    /// Truncates the log to match `leader`'s history. Removed records that may have been acknowledged to clients are
    /// saved first.
    pub(super) fn truncate(&mut self, keep: Offset, leader: &History) {
        let last = self.promise.history.last_written(self.end);
        let committed = self.known_committed();
        let is_committed = keep < committed && !leader.begins_after(last, committed);
        self.begin(if keep < self.end && (is_committed || last < self.loss) {
            DiskOp::SetAside(keep)
        } else {
            DiskOp::Truncate(keep)
        });
    }

    pub(super) fn begin(&mut self, op: DiskOp) {
        self.disk = Disk::Busy;
        self.effects.push(Effect::Disk(op));
    }

    pub(super) fn save(&mut self) {
        if let Some(Effect::Save(_)) = self.effects.last() {
            self.effects.pop();
        }
        self.effects.push(Effect::Save(self.promise.clone()));
    }

    pub(super) fn send(&mut self, to: MemberId, body: Body) {
        let generation = self.promise.generation;
        self.effects
            .push(Effect::Send(to, Message { generation, body }));
    }

    pub(super) fn report(&mut self, event: Event) {
        self.effects.push(Effect::Event(event));
    }

    pub(super) fn ticket(&mut self) -> u64 {
        self.last_ticket = self.last_ticket.wrapping_add(1);
        self.last_ticket
    }

    /// The time that is `commit_deadline_ms` from now.
    pub(super) fn deadline(&self) -> TimeMs {
        self.now.plus(self.limits.commit_deadline_ms)
    }

    /// Postpones the time at which a take-over counts as stalled.
    pub(super) fn note_progress(&mut self) {
        self.stalls_at = self.stalls_at.map(|_| self.deadline());
    }

    pub(super) fn opened(&mut self, opened: OpenedLog) {
        self.disk = Disk::Open;
        self.extent = opened.extent;
        self.end = opened.end;
        self.held = opened.end;
        if opened.end < self.known_committed() {
            self.lost_committed = self.lost_committed.max(self.known_committed());
        }
        self.committed = self.committed.min(opened.end);
        self.was_committed = self.was_committed.min(opened.end);
        self.note_progress();
        if self.promise.generation == Generation::ZERO {
            self.promise.generation = opened.last_generation;
            if opened.end > Offset::ZERO {
                self.promise.history = History::from(vec![(Generation::ZERO, Offset::ZERO)]);
            }
        }
        self.flushes = opened.flushes;
        self.flush = Flush::NotNeeded;
        if self.promise.is_dirty && opened.flushes {
            self.promise.is_dirty = false;
            self.save();
        } else if self.promise.is_dirty {
            self.mark_dirty();
        }
    }

    pub(super) fn failed(&mut self, fault: Fault) {
        self.run = self.ticket();
        self.end = Offset::ZERO;
        self.held = Offset::ZERO;
        self.flush = Flush::NotNeeded;
        self.disk = match fault {
            Fault::Reconfigured | Fault::Restored | Fault::Missing => Disk::Closed(self.now),
            Fault::Refused | Fault::Unflushed => Disk::Closed(self.now.plus(REOPEN_MS)),
            Fault::Damaged => Disk::Damaged,
        };
        match fault {
            Fault::Reconfigured | Fault::Refused => return,
            Fault::Unflushed => self.promise.lose_unflushed(),
            Fault::Restored => {
                self.promise.forgotten = self.promise.forgotten.max(Forgotten::Suffix)
            }
            Fault::Missing | Fault::Damaged => self.promise.forgotten = Forgotten::Anything,
        }
        // Update `forgotten` in the queued `Save` effects too. If the driver found that the disk was restored, it has
        // already stored the new value, and those effects would overwrite it with the old value.
        for effect in &mut self.effects {
            if let Effect::Save(promise) = effect {
                promise.forgotten = self.promise.forgotten;
            }
        }
        self.save();
    }
}
