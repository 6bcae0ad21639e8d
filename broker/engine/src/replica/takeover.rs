//! Takes over a log: fences a majority, fetches the furthest log and appends the start record.

use bytes::BytesMut;
use felix_model::batch::{ATTR_CONTROL, BuildRefused};
use felix_model::{BatchBuilder, BatchOptions, TimeMs};

use super::assignment::{Cause, Event, MemberId};
use super::history::Tip;
use super::io::Forgotten;
use super::lead::Leading;
use super::local::Disk;
use super::member::{Replica, Role};
use super::message::Answer;
use super::receive::Receiver;
use super::send::Sender;

/// How many offsets a log skips for each loss that was accepted. Nobody knows where the lost log ended, so this is far
/// more than a replica falls behind.
pub const OFFSETS_SKIPPED: u32 = 1_000_000_000;

impl Replica {
    pub(super) fn fence(&mut self) {
        let others = self
            .assignment
            .members()
            .into_iter()
            .filter(|id| *id != self.local.me);
        self.senders = others.map(|id| (id, Sender::new(id))).collect();
        self.role = Role::Fencing;
        self.local.stalls_at = Some(self.local.deadline());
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

    fn answer_of(&self, member: MemberId) -> Option<Answer> {
        if member == self.local.me {
            return Some(self.local.answer());
        }
        self.senders.get(&member)?.answer
    }

    /// Whether older leaders are stopped and the answers include every committed record.
    ///
    /// The joining set has no say here: until it is seated, every commit includes a majority of the replica set.
    fn is_fenced(&self) -> bool {
        let replicas = &self.assignment.replicas;
        let count = |at_most: Forgotten| {
            let answers = replicas.iter().filter_map(|id| self.answer_of(*id));
            answers.filter(|answer| answer.forgotten <= at_most).count()
        };
        let answered = count(Forgotten::Anything);
        let tolerated = match replicas.len() {
            1 => Forgotten::Anything,
            all if all == answered => Forgotten::Suffix,
            _ => Forgotten::Nothing,
        };
        // Half of the set, rounded up, overlaps every majority.
        answered > replicas.len() / 2 && count(tolerated) >= replicas.len().div_ceil(2)
    }

    /// The furthest log that answered; the local one in a tie.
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

    fn start(&mut self, wall_clock: TimeMs) {
        let local = &mut self.local;
        let last = local.answer().tip.generation;
        let (records, offsets) = match self.assignment.loss {
            // A log that was lost entirely may have skipped offsets after each earlier loss too.
            Some(loss) if last < loss.generation => (loss.count.max(1), OFFSETS_SKIPPED),
            Some(_) | None => (1, 1),
        };
        let Ok(record) = start_record(local.me, wall_clock, offsets) else {
            return self.step_down(Cause::Used);
        };
        local
            .promise
            .history
            .begin(local.promise.generation, local.end);
        local.promise.forgotten = Forgotten::Nothing;
        local.save();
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

/// Kafka's `LEADER_CHANGE` control batch, so that its clients skip it and its tools can print it. It takes `offsets`
/// offsets, like a batch that compaction has thinned.
fn start_record(me: MemberId, wall_clock: TimeMs, offsets: u32) -> Result<BytesMut, BuildRefused> {
    /// The low byte of a batch's attributes.
    const ATTRIBUTES_AT: usize = 22;
    const LAST_OFFSET_DELTA: std::ops::Range<usize> = 23..27;
    // Version 0 and type 2.
    let key = [0, 0, 0, 2];
    // Version 0, the leader, two empty lists of voters and no tagged fields.
    let value = [&[0, 0][..], &me.0.to_be_bytes(), &[1, 1, 0]].concat();
    let time = i64::try_from(wall_clock.0).unwrap_or(i64::MAX);
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.push(time, Some(&key), Some(&value), &[])?;
    let mut batch = builder.finish()?;
    if let Some(attributes) = batch.get_mut(ATTRIBUTES_AT) {
        *attributes |= ATTR_CONTROL as u8;
    }
    if let Some(delta) = batch.get_mut(LAST_OFFSET_DELTA) {
        delta.copy_from_slice(&(offsets - 1).to_be_bytes());
    }
    // This also computes the checksum again.
    felix_model::set_max_timestamp(&mut batch, time);
    Ok(batch)
}
