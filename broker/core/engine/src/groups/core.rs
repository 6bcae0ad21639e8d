//! State shared by all groups of a shard: the group log, claims, timers and pending answers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use felix_model::{Offset, TimeMs};

use super::io::{Effect, FeedId, LogKind, Moment, ReadId, RecordToRead};
use super::limits;
use super::log::GroupLogWriter;
use super::queue::{JobRead, Queue};
use super::request::{GroupReply, Holder, Outcome, Poll, SettleRefused, Ticket};
use super::sharing::Outbox;
use crate::options::CommitWhen;

/// Identifies a group in memory. Ids are never reused, so a late event for a deleted group cannot reach another group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct GroupId(pub(super) u64);

/// Identifies a [`Lease`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct LeaseId(u64);

/// The claims on the records of one delivery. These claims expire together.
#[derive(Debug)]
pub(super) struct Lease {
    pub(super) group: GroupId,
    pub(super) holder: Holder,
    pub(super) deadline: TimeMs,
    /// The offsets of the delivered records. Some of these records may no longer be claimed under this lease.
    pub(super) offsets: Vec<u64>,
    /// How many of the records are still claimed under this lease.
    left: usize,
    /// The member that renewed the claim. After a restart, that is the only way to learn the worker's name.
    renewed_by: Option<Arc<[u8]>>,
}

impl Lease {
    /// The member that processes the records, if it is known.
    pub(super) fn worker(&self) -> Option<Arc<[u8]>> {
        let member = self.holder.member.as_ref();
        member.or(self.renewed_by.as_ref()).cloned()
    }
}

/// The action to take when a timer fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Timer {
    Lapse(LeaseId),
    Wait(GroupId, Ticket),
    Rest(GroupId, u64),
    Rate(GroupId),
    Share(GroupId),
    Schedules,
    /// A wait for a job's end is over.
    Job(Ticket),
}

/// Which records a poll takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// The next records, whatever their keys.
    Poll,
    /// The first unfinished record of each key.
    Claim,
    /// The first unfinished record of each key, and the later records with the same key.
    ClaimSequence,
    /// The poll takes no records. It only waits until a record is available.
    Wait,
}

impl Mode {
    pub(super) fn keeps_order(self) -> bool {
        matches!(self, Self::Claim | Self::ClaimSequence)
    }
}

/// A poll that was not answered yet.
#[derive(Debug)]
pub(super) struct WaitingPoll {
    pub(super) ticket: Ticket,
    pub(super) poll: Poll,
    pub(super) mode: Mode,
    pub(super) deadline: TimeMs,
}

/// The purpose of a read.
#[derive(Debug)]
pub(super) enum Reading {
    /// Records to redeliver to a poll.
    Poll {
        group: GroupId,
        waiting: WaitingPoll,
        /// The records' offsets, in delivery order.
        offsets: Vec<u64>,
    },
    /// Records to copy into dead letters.
    Bury {
        group: GroupId,
        burials: Vec<PendingDeadLetter>,
    },
    /// The first records of a group's backlog at or above an offset.
    Backlog { group: GroupId, from: u64 },
    /// Dead letters, for a listing.
    DeadLetters {
        ticket: Ticket,
        letters: Vec<(super::request::DeadLetterView, RecordToRead)>,
        more: bool,
    },
    /// Scheduled records, for a listing.
    Schedules {
        ticket: Ticket,
        listing: super::schedule::Listing,
    },
    /// A scheduled record, for its owner.
    Owner(super::request::ScheduleId),
    /// Scheduled records that are due, or their shelves.
    Schedule(super::schedule::ScheduleRead),
    /// A job's owner, progress or result.
    Job(Box<JobRead>),
    /// Old jobs, to copy them into the group log.
    Copies(GroupId),
}

/// The place of one record's result in a worker's request.
#[derive(Clone, Copy, Debug)]
pub(super) struct SettlingSlot {
    pub(super) request: SettlingId,
    pub(super) index: usize,
}

/// A record to turn into a dead letter, and the worker's request that waits for the result.
#[derive(Clone, Debug)]
pub(super) struct PendingDeadLetter {
    pub(super) offset: u64,
    pub(super) reason: Arc<str>,
    pub(super) waiter: Option<SettlingSlot>,
}

/// Identifies a settlement (a worker's ack, nack or similar request) that still waits for dead letters to be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SettlingId(u64);

#[derive(Debug)]
struct Settling {
    ticket: Ticket,
    results: Vec<Result<Outcome, SettleRefused>>,
    left: usize,
}

/// An answer that waits for the group log.
#[derive(Debug)]
struct PendingAnswer {
    /// The answer is sent once the group log is committed up to this offset.
    needs: u64,
    ticket: Ticket,
    answer: GroupReply,
}

#[derive(Debug)]
struct EarlyRead {
    /// The offset up to which the group log must be committed first.
    needs: u64,
    read: ReadId,
    wants: Vec<RecordToRead>,
}

/// The state that the groups of a shard share.
#[derive(Debug)]
pub(super) struct Core {
    pub(super) options: super::GroupOptions,
    pub(super) moment: Moment,
    /// The stream's committed mark, or 0 if the driver has not set it.
    pub(super) stream_committed: Offset,
    pub(super) group_log: GroupLogWriter,
    committed: u64,
    pub(super) flushed: u64,
    held: VecDeque<PendingAnswer>,
    leases: BTreeMap<LeaseId, Lease>,
    pub(super) claims: usize,
    /// The number of unfinished records that all groups track.
    pub(super) open: usize,
    /// Whether a poll is waiting because the shard is at its limit of claims or unfinished records. While this is set,
    /// groups are served round robin.
    pub(super) crowded: bool,
    /// Whether new dead letters are postponed, because the disk has no room for the record copies that they store.
    pub(super) are_dead_letters_paused: bool,
    pub(super) are_backlogs_allowed: bool,
    /// The total size of all groups' last errors.
    pub(super) error_bytes: usize,
    /// The total size of the reasons of all groups' dead letters.
    pub(super) reason_bytes: usize,
    /// Offsets of the stream that are known to hold no record.
    pub(super) skipped: Vec<Range<Offset>>,
    /// The group that was served last.
    pub(super) last: GroupId,
    /// The waiting polls of all groups.
    pub(super) polls: BTreeMap<Ticket, GroupId>,
    timers: BTreeSet<(TimeMs, Timer)>,
    pub(super) reads: BTreeMap<ReadId, Reading>,
    /// Reads that are held back until the group log is committed up to the given offset.
    early_reads: Vec<EarlyRead>,
    settling: BTreeMap<SettlingId, Settling>,
    pub(super) feeds: BTreeMap<FeedId, GroupId>,
    /// This shard's number, if it was added after its stream was created.
    pub(super) added_shard: Option<u32>,
    pub(super) outbox: Outbox,
    pub(super) queue: Queue,
    names: u64,
    pub(super) effects: Vec<Effect>,
}

impl Core {
    pub(super) fn new(options: super::GroupOptions, moment: Moment, group_log_end: Offset) -> Self {
        Self {
            options,
            moment,
            stream_committed: Offset::ZERO,
            group_log: GroupLogWriter::new(group_log_end, options.generation),
            committed: group_log_end.0,
            flushed: group_log_end.0,
            held: VecDeque::new(),
            leases: BTreeMap::new(),
            claims: 0,
            open: 0,
            crowded: false,
            are_dead_letters_paused: false,
            are_backlogs_allowed: false,
            error_bytes: 0,
            reason_bytes: 0,
            skipped: Vec::new(),
            last: GroupId(0),
            polls: BTreeMap::new(),
            timers: BTreeSet::new(),
            reads: BTreeMap::new(),
            early_reads: Vec::new(),
            settling: BTreeMap::new(),
            feeds: BTreeMap::new(),
            added_shard: None,
            outbox: Outbox::new(),
            queue: Queue::default(),
            names: 0,
            effects: Vec::new(),
        }
    }

    /// How many of these offsets the log has skipped.
    pub(super) fn skipped_in(&self, Range { start, end }: Range<u64>) -> u64 {
        let overlap = |it: &Range<Offset>| it.end.0.min(end).saturating_sub(it.start.0.max(start));
        self.skipped.iter().map(overlap).sum()
    }

    /// Returns a fresh id.
    pub(super) fn name(&mut self) -> u64 {
        self.names += 1;
        self.names
    }

    pub(super) fn now(&self) -> TimeMs {
        self.moment.now
    }

    /// The wall-clock time.
    pub(super) fn wall(&self) -> TimeMs {
        self.moment.wall
    }

    /// The offset after the stream's last committed record.
    pub(super) fn stream_end(&self) -> u64 {
        self.moment.tail.max(self.stream_committed).0
    }

    pub(super) fn observe(&mut self, moment: Moment) {
        let now = moment.now.max(self.moment.now);
        self.moment = Moment { now, ..moment };
    }

    /// Sends an answer once every earlier change to the group log is committed. Reads wait too,
    /// because their answers may reflect an uncommitted change.
    pub(super) fn answer(&mut self, ticket: Ticket, answer: GroupReply) {
        let needs = self.group_log.end();
        if self.held.is_empty() && needs <= self.committed {
            self.effects.push(Effect::Answer { ticket, answer });
        } else {
            self.held.push_back(PendingAnswer {
                needs,
                ticket,
                answer,
            });
        }
    }

    /// Sends an answer that depends on no change to the group log.
    pub(super) fn answer_now(&mut self, ticket: Ticket, answer: GroupReply) {
        self.effects.push(Effect::Answer { ticket, answer });
    }

    pub(super) fn written(&mut self, end: Offset) {
        if self.options.commit == CommitWhen::Written {
            self.commit(end.0);
        }
    }

    pub(super) fn flush(&mut self, end: Offset) {
        self.flushed = self.flushed.max(end.0);
        self.commit(end.0);
    }

    fn commit(&mut self, end: u64) {
        self.committed = self.committed.max(end.min(self.group_log.end()));
        let committed = self.committed;
        while let Some(held) = self.held.pop_front_if(|held| held.needs <= committed) {
            let PendingAnswer { ticket, answer, .. } = held;
            self.effects.push(Effect::Answer { ticket, answer });
        }
        for EarlyRead { needs, read, wants } in std::mem::take(&mut self.early_reads) {
            if needs <= committed {
                self.start_read(read, wants);
            } else {
                self.early_reads.push(EarlyRead { needs, read, wants });
            }
        }
    }

    /// The committed mark of the group log.
    pub(super) fn committed(&self) -> u64 {
        self.committed
    }

    /// Refuses every pending answer and settlement, in order.
    pub(super) fn refuse_held(&mut self, refused: super::request::GroupRefused) {
        for held in std::mem::take(&mut self.held) {
            self.effects.push(Effect::Answer {
                ticket: held.ticket,
                answer: GroupReply::Refused(refused),
            });
        }
        for (_, settling) in std::mem::take(&mut self.settling) {
            self.effects.push(Effect::Answer {
                ticket: settling.ticket,
                answer: GroupReply::Refused(refused),
            });
        }
    }

    pub(super) fn lease(
        &mut self,
        group: GroupId,
        holder: Holder,
        ms: u64,
        offsets: Vec<u64>,
    ) -> LeaseId {
        let id = LeaseId(self.name());
        let deadline = self.now().plus(ms);
        self.timers.insert((deadline, Timer::Lapse(id)));
        self.claims += offsets.len();
        let left = offsets.len();
        self.leases.insert(
            id,
            Lease {
                group,
                holder,
                deadline,
                offsets,
                left,
                renewed_by: None,
            },
        );
        id
    }

    pub(super) fn set_renewed_by(&mut self, id: LeaseId, caller: Option<&Holder>) {
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.renewed_by = caller.and_then(|caller| caller.member.clone());
        }
    }

    pub(super) fn leases(&self) -> impl Iterator<Item = &Lease> {
        self.leases.values()
    }

    pub(super) fn lease_of(&self, id: LeaseId) -> Option<&Lease> {
        self.leases.get(&id)
    }

    pub(super) fn holder(&self, id: LeaseId) -> Option<&Holder> {
        self.lease_of(id).map(|lease| &lease.holder)
    }

    /// Removes one record from a lease, and drops the lease when it is empty.
    pub(super) fn release(&mut self, id: LeaseId) {
        self.claims = self.claims.saturating_sub(1);
        let Some(lease) = self.leases.get_mut(&id) else {
            return;
        };
        lease.left = lease.left.saturating_sub(1);
        if lease.left == 0
            && let Some(lease) = self.leases.remove(&id)
        {
            self.timers.remove(&(lease.deadline, Timer::Lapse(id)));
        }
    }

    /// Takes the offsets of an expired lease. The caller must release each of them.
    pub(super) fn lapsed(&mut self, id: LeaseId) -> Option<(GroupId, Vec<u64>)> {
        let lease = self.leases.get_mut(&id)?;
        Some((lease.group, std::mem::take(&mut lease.offsets)))
    }

    pub(super) fn set_timer(&mut self, at: TimeMs, timer: Timer) {
        self.timers.insert((at, timer));
    }

    pub(super) fn clear_timer(&mut self, at: TimeMs, timer: Timer) {
        self.timers.remove(&(at, timer));
    }

    pub(super) fn next_timer(&self) -> Option<TimeMs> {
        self.timers.first().map(|(at, _)| *at)
    }

    pub(super) fn take_due(&mut self) -> Option<Timer> {
        let (at, _) = self.timers.first()?;
        if *at > self.now() {
            return None;
        }
        self.timers.pop_first().map(|(_, timer)| timer)
    }

    pub(super) fn read(&mut self, reading: Reading, wants: Vec<RecordToRead>) {
        let read = ReadId(self.name());
        self.read_as(read, reading, wants);
    }

    pub(super) fn read_as(&mut self, read: ReadId, reading: Reading, mut wants: Vec<RecordToRead>) {
        wants.sort_unstable();
        wants.dedup();
        self.reads.insert(read, reading);
        let in_group_log = wants.iter().filter(|want| want.place == LogKind::Group);
        let needs = in_group_log.map(|want| want.at.0 + 1).max().unwrap_or(0);
        if needs > self.committed {
            return self.early_reads.push(EarlyRead { needs, read, wants });
        }
        self.start_read(read, wants);
    }

    fn start_read(&mut self, read: ReadId, wants: Vec<RecordToRead>) {
        let max_bytes = limits::READ_BYTES;
        self.effects.push(Effect::Read {
            read,
            wants,
            max_bytes,
        });
    }

    /// Answers a worker's ack, nack or similar request, either now or after all dead letters that the request causes
    /// are written.
    pub(super) fn settled(&mut self, ticket: Ticket, settled: Settled) {
        let Settled { id, results, left } = settled;
        if left == 0 {
            return self.answer(ticket, GroupReply::Settled(results));
        }
        self.settling.insert(
            id,
            Settling {
                ticket,
                results,
                left,
            },
        );
    }

    pub(super) fn begin_settling(&mut self) -> SettlingId {
        SettlingId(self.name())
    }

    /// Stores the outcome of one dead letter in the request that caused it, and answers the request
    /// once all outcomes are known.
    pub(super) fn tell(
        &mut self,
        waiter: Option<SettlingSlot>,
        result: Result<Outcome, SettleRefused>,
    ) {
        let Some(SettlingSlot { request: id, index }) = waiter else {
            return;
        };
        let Some(settling) = self.settling.get_mut(&id) else {
            return;
        };
        if let Some(place) = settling.results.get_mut(index) {
            *place = result;
        }
        settling.left = settling.left.saturating_sub(1);
        if settling.left == 0
            && let Some(settling) = self.settling.remove(&id)
        {
            self.answer(settling.ticket, GroupReply::Settled(settling.results));
        }
    }
}

/// The results of a worker's ack, nack or similar request, as far as they are known without waiting.
#[derive(Debug)]
pub(super) struct Settled {
    pub(super) id: SettlingId,
    pub(super) results: Vec<Result<Outcome, SettleRefused>>,
    /// How many dead letters are still to be written.
    pub(super) left: usize,
}
