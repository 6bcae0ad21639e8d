//! Takes over a log as its new leader: makes a majority reject older leaders, fetches the most up-to-date log, and
//! starts the new generation.

use felix_model::{Offset, TimeMs};

use super::assignment::{Cause, Event, MemberId};
use super::history::Tip;
use super::io::Forgotten;
use super::lead::Leading;
use super::local::Disk;
use super::member::{Replica, Role};
use super::message::ReplicaReport;
use super::receive::Receiver;
use super::send::Sender;
use super::start::{OFFSETS_SKIPPED, Shortfall, StartRecord};

/// The number of skipped offsets doubles with each accepted loss, up to this many losses. The cap exists because every
/// two billion skipped offsets need another segment file.
const LOSSES_DOUBLED: u32 = 10;

/// In a set of two replicas, how long the new leader waits for the other replica before it
/// continues alone.
const ALONE_AFTER_MS: u64 = 500;

impl Replica {
    pub(super) fn fence(&mut self) {
        let others = self
            .assignment
            .members()
            .into_iter()
            .filter(|id| *id != self.local.me);
        self.senders = others.map(|id| (id, Sender::new(id))).collect();
        self.role = Role::Fencing;
        self.local.stalls_at = Some(if self.may_go_on_alone() {
            self.local.now.plus(ALONE_AFTER_MS)
        } else {
            self.local.deadline()
        });
    }

    /// Whether this replica can take over without an answer from the other. It can if the set is
    /// shrinking from two members to just this one, and this one has lost no records. That is safe
    /// because a set of two commits a record only when both members have it.
    fn may_go_on_alone(&self) -> bool {
        self.assignment.replicas.len() == 2
            && self.assignment.joining == [self.local.me]
            && self.local.promise.forgotten == Forgotten::Nothing
    }

    pub(super) fn advance_takeover(&mut self, wall_clock: TimeMs) {
        let now = self.local.now;
        let has_stalled = self.local.stalls_at.take_if(|at| *at <= now).is_some();
        let is_settled = self.local.is_settled();
        match self.role {
            Role::Fencing if is_settled && self.is_fenced() => match self.furthest() {
                Some((_, member)) if member == self.local.me => return self.start(wall_clock),
                Some((tip, member)) => return self.fetch(tip, member),
                None => {}
            },
            Role::Fencing if has_stalled && self.may_go_on_alone() => {
                if self.local.disk == Disk::Open {
                    let generation = self.local.promise.generation;
                    self.local.report(Event::Seated { generation });
                } else {
                    self.local.stalls_at = Some(now.plus(ALONE_AFTER_MS));
                }
                return;
            }
            Role::Fetching(tip) if is_settled && self.has_fetched(tip) => {
                return self.start(wall_clock);
            }
            Role::Fetching(_) if has_stalled => return self.step_down(Cause::NoMajority),
            Role::Follower | Role::Fencing | Role::Fetching(_) | Role::Leading(_) => {}
        }
        if has_stalled {
            let generation = self.local.promise.generation;
            self.local.report(Event::Stalled { generation });
        }
    }

    fn answer_of(&self, member: MemberId) -> Option<ReplicaReport> {
        if member == self.local.me {
            return Some(self.local.answer());
        }
        self.senders.get(&member)?.answer
    }

    /// Whether enough replicas have answered to guarantee two things: older leaders can no longer commit, and at least
    /// one replica that answered has every committed record.
    ///
    /// The next replica set does not count here: until it becomes the current set, every commit includes a majority of
    /// the current one.
    fn is_fenced(&self) -> bool {
        let replicas = &self.assignment.replicas;
        let answered = self.answers(Forgotten::Anything);
        let tolerated = match replicas.len() {
            1 => Forgotten::Anything,
            all if all == answered => Forgotten::Suffix,
            _ => Forgotten::Nothing,
        };
        // Half of the set, rounded up, overlaps every majority.
        answered > replicas.len() / 2 && self.answers(tolerated) >= replicas.len().div_ceil(2)
    }

    /// How many replicas have accepted this leader, counting only those whose possible loss is no worse than `at_most`.
    fn answers(&self, at_most: Forgotten) -> usize {
        let replicas = self.assignment.replicas.iter();
        let answers = replicas.filter_map(|id| self.answer_of(*id));
        answers.filter(|answer| answer.forgotten <= at_most).count()
    }

    /// Whether a majority has accepted this leader, but too many replicas in that majority may have lost records.
    pub(super) fn lacks_trusted_copies(&self) -> bool {
        matches!(self.role, Role::Fencing)
            && self.answers(Forgotten::Anything) > self.assignment.replicas.len() / 2
            && !self.is_fenced()
    }

    /// The most up-to-date log among the replicas that answered. The local log wins a tie.
    fn furthest(&self) -> Option<(Tip, MemberId)> {
        let me = self.local.me;
        let candidates = self
            .assignment
            .replicas
            .iter()
            .copied()
            .filter(|id| *id != me);
        let candidates = candidates.chain((self.local.disk == Disk::Open).then_some(me));
        let tips = candidates.filter_map(|id| Some((self.answer_of(id)?.tip, id)));
        tips.max_by_key(|(tip, _)| *tip)
    }

    fn fetch(&mut self, tip: Tip, source: MemberId) {
        self.role = Role::Fetching(tip);
        self.local.stalls_at = Some(self.local.deadline());
        self.receiver
            .insert(Receiver::new(source))
            .advance(&mut self.local);
    }

    fn has_fetched(&self, tip: Tip) -> bool {
        self.local.disk == Disk::Open && self.local.answer().tip >= tip
    }

    /// How many more times the log must skip [`OFFSETS_SKIPPED`] offsets after an accepted loss. A crash may have
    /// interrupted the skipping.
    fn skips_owed(&self) -> Option<u64> {
        let loss = self.assignment.loss?;
        let end = self.local.end;
        let began = self.local.promise.history.start_of(loss.generation, end)?;
        // Skip more offsets than for all earlier losses together, because the surviving replica may have missed all of
        // those skips.
        let skips = 1_u64 << (loss.count.clamp(1, LOSSES_DOUBLED) - 1);
        let done = end.since(began) / u64::from(OFFSETS_SKIPPED);
        (done < skips).then(|| skips - done)
    }

    /// Checks whether the fetched log is missing committed records. Call it before the generation starts.
    fn find_shortfall(&self) -> Option<Shortfall> {
        let local = &self.local;
        let replicas = self.assignment.replicas.len();
        let latest = local.promise.history.starts.last().map(|(known, _)| *known);
        let is_accepted = self.assignment.loss.map(|loss| loss.generation) > latest;
        if is_accepted || self.answers(Forgotten::Nothing) >= replicas.div_ceil(2) {
            return None;
        }
        Some(if local.end < local.lost_committed {
            Shortfall::Lost(local.end..local.lost_committed)
        } else {
            Shortfall::Possible
        })
    }

    fn start(&mut self, wall_clock: TimeMs) {
        self.shortfall = self.find_shortfall();
        self.local.lost_committed = Offset::ZERO;
        let (records, offsets) = match self.skips_owed() {
            Some(skips) => (skips, OFFSETS_SKIPPED),
            None => (u64::from(!self.starts_bare), 1),
        };
        let local = &mut self.local;
        let generations = local.promise.history.continued_by(local.end);
        let record = StartRecord { generations };
        let Ok(record) = record.encode(local.me, wall_clock, offsets) else {
            return self.step_down(Cause::Used);
        };
        local
            .promise
            .history
            .begin(local.promise.generation, local.end, records == 0);
        local.promise.forgotten = Forgotten::Nothing;
        local.save();
        // The first write then need not wait for another flush of the promise.
        local.mark_dirty();
        for _ in 0..records {
            let mut record = record.clone();
            felix_model::patch(&mut record, local.end, local.promise.generation);
            local.propose(record.freeze());
        }
        local.stalls_at = Some(local.deadline());
        self.receiver = None;
        self.role = Role::Leading(Box::new(Leading::new(local)));
    }
}
