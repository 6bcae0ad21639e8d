//! Lets transactions acknowledge claimed records, and schedule new ones (`schedule/reserved.rs`).
//!
//! A transaction's `Begin` reserves its records. A commit finishes them, and an abort returns them
//! to their workers. Only one transaction can acknowledge a record, because a record that is
//! reserved or finished cannot be reserved again.
//!
//! A non-transactional request to settle a reserved record waits until the transaction ends. Seeking or deleting a
//! group drops its reservations, with the same result as if the transactions had ended just before the seek or
//! deletion.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use felix_model::transaction::{Control, Outcome, Step};
use felix_model::{Offset, ProducerId, TimeMs};

use super::core::Core;
use super::fold::{Fold, Phase};
use super::group::{Group, UNKNOWN_HOLDER};
use super::log::{Fields, Writer, kind};
use super::queue::{Intent, Intents, JobWrite};
use super::ranges::Run;
use super::request::{GroupName, GroupRefused, GroupReply, Holder, Item, Settle, Ticket, Verb};
use super::schedule::{NewSchedule, Schedules};
use super::settle::RecordState;
use super::{Groups, limits};
use crate::input::CloseReason;
use crate::refused::AppendRefused;
use crate::transactions::{Gate, OpenTransaction, Rejection, RejectionKind, Ruling};

/// The claims that a transaction acknowledges on one shard, by group.
pub type Acks = BTreeMap<GroupName, Vec<Item>>;

/// Offsets, by group.
type Records = Vec<(GroupName, Vec<Run>)>;

/// Why a `Begin` reserved nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ControlRefused {
    /// The `Begin` arrived too late or too early. The coordinator sends it again if it is still
    /// needed.
    #[error(transparent)]
    OutOfTurn(AppendRefused),
    /// The transaction must abort.
    #[error(transparent)]
    Rejected(Rejection),
}

/// A worker's claim on a record that a transaction has reserved. The claim does not expire during the reservation. Its
/// deadline applies again if the transaction aborts.
#[derive(Debug)]
pub(super) struct ParkedClaim {
    pub(super) holder: Holder,
    pub(super) deadline: TimeMs,
}

impl ParkedClaim {
    pub(super) fn of_unknown_holder(deadline: TimeMs) -> Self {
        let holder = UNKNOWN_HOLDER;
        Self { holder, deadline }
    }
}

/// A `Begin` or a marker in the group log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ControlRecord {
    control: Control,
    at: TimeMs,
    /// The records that a `Begin` reserves.
    records: Records,
    /// The records that the transaction schedules.
    schedules: Vec<NewSchedule>,
    jobs: Vec<Intent>,
}

impl ControlRecord {
    fn encode(&self) -> Writer {
        let mut out = Writer::of(kind::CONTROL);
        out.number(self.at.0);
        // Encoding cannot fail, because the control record was itself decoded from a batch.
        out.bytes(&self.control.batch(0).unwrap_or_default());
        out.number(self.records.len() as u64);
        for (group, runs) in &self.records {
            out.bytes(group.as_str().as_bytes());
            out.runs(runs.iter().copied(), runs.len());
        }
        if !self.schedules.is_empty() || !self.jobs.is_empty() {
            out.number(self.schedules.len() as u64);
            self.schedules.iter().for_each(|it| it.encode(&mut out));
        }
        if !self.jobs.is_empty() {
            out.number(self.jobs.len() as u64);
            self.jobs.iter().for_each(|it| it.encode(&mut out));
        }
        out
    }

    /// Returns `None` if the record is malformed.
    pub(super) fn decode(mut fields: Fields) -> Option<Self> {
        Some(Self {
            at: TimeMs(fields.number()?),
            control: Control::parse(&fields.bytes()?)?,
            records: fields.pairs(|it| Some((GroupName::new(&it.text()?).ok()?, it.runs()?)))?,
            schedules: match fields.is_empty() {
                true => Vec::new(),
                false => fields.pairs(NewSchedule::decode)?,
            },
            jobs: match fields.is_empty() {
                true => Vec::new(),
                false => fields.pairs(Intent::decode)?,
            },
        })
    }
}

/// The open transactions of a shard's groups.
#[derive(Debug, Default)]
pub(super) struct Reservations {
    pub(super) gate: Gate,
    /// The records that each `Begin` reserved, by producer. An entry can be stale: a record is still reserved only if
    /// its own state names that producer.
    records: BTreeMap<ProducerId, Records>,
    /// The end of the group log after each open transaction's `Begin`. A replayed one is committed, and has no entry.
    begin_ends: BTreeMap<ProducerId, u64>,
}

impl Reservations {
    /// Applies a control record. Returns the records and the intents of the transaction that it ends.
    fn apply(
        &mut self,
        record: ControlRecord,
        schedules: &mut Schedules,
        intents: &mut Intents,
    ) -> (Records, Vec<Intent>) {
        let producer = record.control.producer.id;
        // Pass a dummy offset. The gate records offsets only to hold back a stream's readers, and the group log has no
        // such readers.
        let ends = self.gate.apply(record.control, Offset::ZERO, record.at);
        match record.control.step {
            Step::Begin { .. } => {
                schedules.reserve(producer, &record.schedules);
                intents.reserve(producer, record.jobs);
                self.records.insert(producer, record.records);
            }
            Step::Marker(_) if ends => {
                schedules.release(producer);
                let records = self.records.remove(&producer).unwrap_or_default();
                return (records, intents.release(producer));
            }
            Step::Marker(_) => {}
        }
        Default::default()
    }

    /// Replays a control record. Replaying a commit marker finishes no records, because their `Finished` changes come
    /// before the marker in the log.
    pub(super) fn replay(
        &mut self,
        record: ControlRecord,
        folds: &mut BTreeMap<GroupName, Fold>,
        schedules: &mut Schedules,
        intents: &mut Intents,
    ) {
        let producer = record.control.producer.id;
        for (group, runs) in &record.records {
            if let Some(fold) = folds.get_mut(group) {
                fold.set_state(offsets(runs), Phase::Reserved(producer));
            }
        }
        for (group, runs) in self.apply(record, schedules, intents).0 {
            if let Some(fold) = folds.get_mut(&group) {
                let reserved = fold.reserved_by(producer, &runs);
                fold.set_state(offsets(&reserved), Phase::Owed);
            }
        }
    }
}

impl Groups {
    /// The transactions that have begun here and have no marker yet.
    pub fn open_transactions(&self) -> impl Iterator<Item = &OpenTransaction> {
        self.reservations.gate.iter()
    }

    /// The open transactions and the fences.
    pub fn gate(&self) -> &Gate {
        &self.reservations.gate
    }

    pub(super) fn control(
        &mut self,
        ticket: Ticket,
        control: Control,
        acks: &Acks,
        schedules: Vec<NewSchedule>,
        jobs: Vec<JobWrite>,
    ) {
        let has_intents = self.core.queue.intents.has(control.producer.id);
        let needs_shelves = has_intents || !schedules.is_empty() || !jobs.is_empty();
        let result = match (self.reservations.gate.judge(&control), control.step) {
            (Ruling::Refuse(refused), _) => Err(ControlRefused::OutOfTurn(refused)),
            (Ruling::Acknowledge, _) => Ok(()),
            (Ruling::Append, _) if needs_shelves && !self.schedules.is_loaded() => {
                let reason = CloseReason::Reopening;
                Err(ControlRefused::OutOfTurn(AppendRefused::Closed { reason }))
            }
            (Ruling::Append, Step::Begin { .. }) => self
                .begin(control, acks, schedules, jobs)
                .map_err(ControlRefused::Rejected),
            (Ruling::Append, Step::Marker(outcome)) => {
                self.end(control, outcome);
                Ok(())
            }
        };
        self.core.answer(ticket, GroupReply::Control(result));
    }

    /// Reserves all of a transaction's records, or none.
    fn begin(
        &mut self,
        control: Control,
        acks: &Acks,
        mut schedules: Vec<NewSchedule>,
        jobs: Vec<JobWrite>,
    ) -> Result<(), Rejection> {
        schedules.retain(|schedule| !self.is_job_id(&schedule.id));
        let schedules = self.schedules.admit_all(&self.core, schedules);
        let schedules = schedules.map_err(|refused| Rejection {
            kind: RejectionKind::WriteRefused,
            message: refused.to_string(),
        })?;
        let mut records = Records::new();
        for (name, items) in acks {
            let (group, core) = self.find(name).ok_or_else(|| Rejection {
                kind: RejectionKind::ClaimLost,
                message: format!("group `{name}` has handed out no record of this shard"),
            })?;
            records.push((name.clone(), group.check_claims(core, items)?));
        }
        let jobs = self.plan_jobs(jobs)?;
        for (name, runs) in &records {
            if let Some((group, core)) = self.find(name) {
                group.reserve(core, control.producer.id, runs);
            }
        }
        let at = self.core.wall();
        let core = &mut self.core;
        let record = ControlRecord {
            control,
            at,
            records,
            schedules,
            jobs,
        };
        core.group_log
            .push_flushed(at, &record.encode(), &mut core.effects);
        let begin_ends = &mut self.reservations.begin_ends;
        begin_ends.insert(control.producer.id, core.group_log.end());
        let intents = &mut core.queue.intents;
        self.reservations
            .apply(record, &mut self.schedules, intents);
        Ok(())
    }

    fn end(&mut self, control: Control, outcome: Outcome) {
        let producer = control.producer.id;
        let at = self.core.wall();
        let record = ControlRecord {
            control,
            at,
            records: Records::new(),
            schedules: Vec::new(),
            jobs: Vec::new(),
        };
        let marker = record.encode();
        let mut schedules = self.schedules.reserved_by(producer);
        let intents = &mut self.core.queue.intents;
        let (records, jobs) = self
            .reservations
            .apply(record, &mut self.schedules, intents);
        // A marker for another transaction of the producer ends nothing.
        schedules.retain(|_| self.reservations.gate.open(producer).is_none());
        // The order in the log matters. A commit writes its schedules and `Finished` changes before the marker.
        // An abort writes the marker before any change to the released records.
        let has_jobs = !jobs.is_empty();
        if outcome == Outcome::Commit {
            self.commit_jobs(producer, jobs);
            self.schedules.add_reserved(&mut self.core, schedules);
            for (name, runs) in &records {
                if let Some((group, core)) = self.find(name) {
                    group.finish(core, group.fold.reserved_by(producer, runs));
                }
            }
        }
        let core = &mut self.core;
        core.group_log.push_flushed(at, &marker, &mut core.effects);
        // A marker that does not wait for its `Begin` to commit may belong to a decision that is not durable either.
        // A new job must not take an id that the transaction frees, because a crash could still undo that.
        let begin_end = self.reservations.begin_ends.remove(&producer);
        if begin_end.is_some_and(|end| core.committed() < end) {
            core.queue.adds_wait_for = core.group_log.end();
        }
        if has_jobs {
            self.schedules.fire(core);
            for group in self
                .groups
                .values_mut()
                .filter(|it| !it.deferred.is_empty())
            {
                group.resume_deferred(core);
                group.serve(core);
            }
        }
        for (name, runs) in &records {
            if let Some((group, core)) = self.find(name) {
                group.hand_back(core, &group.fold.reserved_by(producer, runs));
                group.resume_deferred(core);
                group.serve(core);
            }
        }
    }

    /// Adds the open transactions, fences and reservations to a checkpoint. They must come after the groups' states.
    pub(super) fn encode_reservations(&self, states: &mut Vec<(Bytes, Writer)>) {
        let mut gate = Vec::new();
        let mut out = Writer::of(kind::GATE);
        self.reservations.gate.put(&mut gate);
        out.bytes(&gate);
        states.push((Bytes::new(), out));
        for &OpenTransaction { control, at, .. } in self.open_transactions() {
            let producer = control.producer.id;
            let listed = self.reservations.records.get(&producer).into_iter();
            let records = listed.flatten().filter_map(|(name, runs)| {
                let group = self.groups.get(self.names.get(name)?)?;
                Some((name.clone(), group.fold.reserved_by(producer, runs)))
            });
            let record = ControlRecord {
                control,
                at,
                records: records.collect(),
                schedules: self.schedules.reserved_by(producer),
                jobs: self.core.queue.intents.of(producer),
            };
            states.push((Bytes::new(), record.encode()));
        }
    }
}

impl Group {
    /// Checks that a transaction may acknowledge these claims, and returns their offsets. A claim
    /// that expired or was lost in a restart is still accepted until its record is redelivered.
    fn check_claims(&self, core: &Core, items: &[Item]) -> Result<Vec<Run>, Rejection> {
        use RejectionKind::{ClaimLost, Conflict};
        let named: BTreeSet<u64> = items.iter().map(|item| item.offset.0).collect();
        for &Item { offset, attempts } in items {
            let previous = self.fold.order.previous(offset.0);
            let is_early = previous.is_some_and(|previous| !named.contains(&previous));
            let open = self.fold.open.get(&offset.0);
            let current = open.filter(|open| attempts > 0 && open.attempts == attempts);
            let (kind, why) = match current.map(|open| open.state) {
                None if open.is_none() => (ClaimLost, "is finished, or was not handed out"),
                None => (ClaimLost, "was released or handed out again"),
                Some(Phase::Resting(_) | Phase::Burying) => (ClaimLost, "has failed"),
                Some(Phase::Reserved(_)) => (Conflict, "is reserved by another transaction"),
                Some(_) if core.queue.intents.cancels(offset.0) => {
                    (Conflict, "may be cancelled by another transaction")
                }
                Some(Phase::Claimed(_)) if is_early => (Conflict, AFTER_UNFINISHED),
                Some(Phase::Owed | Phase::Fetching(_)) if is_early => (ClaimLost, AFTER_UNFINISHED),
                Some(Phase::Claimed(_) | Phase::Owed | Phase::Fetching(_)) => continue,
            };
            let message = format!("record {offset} of group `{}` {why}", self.name);
            return Err(Rejection { kind, message });
        }
        Ok(Run::covering(named))
    }

    fn reserve(&mut self, core: &mut Core, producer: ProducerId, runs: &[Run]) {
        self.used = core.now();
        for offset in offsets(runs) {
            let mut claim = ParkedClaim::of_unknown_holder(core.now());
            if let Some(Phase::Claimed(lease)) = self.fold.open.get(&offset).map(|it| it.state)
                && let Some(lease) = core.lease_of(lease)
            {
                claim.holder = lease.holder.clone();
                claim.deadline = lease.deadline;
            }
            self.leave(core, offset);
            self.parked.insert(offset, claim);
            self.claimed += 1;
        }
        let reserved = Phase::Reserved(producer);
        self.fold.set_state(offsets(runs), reserved);
    }

    /// Returns reserved records to their workers. A record whose claim has expired is queued for
    /// redelivery instead.
    fn hand_back(&mut self, core: &mut Core, runs: &[Run]) {
        let mut expired = Vec::new();
        for offset in offsets(runs) {
            let claim = self.parked.remove(&offset);
            let now = core.now();
            self.leave(core, offset);
            match claim.filter(|claim| claim.deadline > now) {
                Some(claim) => {
                    self.claim(core, claim.holder, claim.deadline.since(now), &[offset]);
                }
                None => expired.push(offset),
            }
        }
        self.suspect(core, &expired);
    }

    /// Whether a request would settle a record that a transaction has reserved, or may cancel.
    pub(super) fn must_defer(&self, core: &Core, settle: &Settle) -> bool {
        let is_reserved = |item: &Item| {
            let state = self.record_state(core, *item, settle.holder.as_ref());
            matches!(state, Ok(RecordState::Open(Phase::Reserved(_))))
                || core.queue.intents.cancels(item.offset.0)
        };
        (!self.parked.is_empty() || !core.queue.intents.is_empty())
            && !matches!(settle.verb, Verb::Extend { .. } | Verb::Progress(_))
            && settle.items.iter().any(is_reserved)
    }

    pub(super) fn defer(&mut self, core: &mut Core, ticket: Ticket, settle: Settle) {
        let deferred: usize = self.deferred.iter().map(|(_, it)| it.items.len()).sum();
        if deferred + settle.items.len() > limits::DEFERRED_MAX {
            return core.answer(ticket, GroupReply::Refused(GroupRefused::Reserved));
        }
        self.deferred.push((ticket, settle));
    }

    /// Carries out the deferred requests whose records are no longer reserved.
    pub(super) fn resume_deferred(&mut self, core: &mut Core) {
        for (ticket, settle) in std::mem::take(&mut self.deferred) {
            if self.must_defer(core, &settle) {
                self.deferred.push((ticket, settle));
            } else {
                self.apply_settlement(core, ticket, settle);
            }
        }
    }
}

const AFTER_UNFINISHED: &str = "follows an unfinished record with the same key";

impl Fold {
    /// The records among `runs` that a producer has reserved.
    fn reserved_by(&self, producer: ProducerId, runs: &[Run]) -> Vec<Run> {
        let state = |offset: &u64| self.open.get(offset).map(|open| open.state);
        Run::covering(
            offsets(runs).filter(|offset| state(offset) == Some(Phase::Reserved(producer))),
        )
    }

    fn set_state(&mut self, offsets: impl Iterator<Item = u64>, state: Phase) {
        for offset in offsets {
            if let Some(open) = self.open.get_mut(&offset) {
                open.state = state;
            }
        }
    }
}

fn offsets(runs: &[Run]) -> impl Iterator<Item = u64> + '_ {
    runs.iter().copied().flat_map(Run::offsets)
}
