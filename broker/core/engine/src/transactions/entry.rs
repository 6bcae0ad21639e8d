//! Runs the transactions of one transactional id.
//!
//! An id handles one call at a time, and has at most one write in flight. Its record changes only when a write is
//! committed, so every message and answer is based on committed state.

use std::collections::{BTreeSet, VecDeque};

use felix_model::transaction::{Control, Outcome, ProducerEpoch, Stamp, Step};
use felix_model::{ShardIndex, TimeMs};

use super::calls::{
    Call, CoordinatorReply, Delivery, Effect, Message, Options, Refused, Rejection, RejectionKind,
};
use super::plan::{Goal, decided, fenced, plan};
use super::record::{Participant, ParticipantKind, Record, State, Transaction, TransactionalId};
use crate::input::Ticket;

/// The most calls that wait for one id. A correct client sends one at a time.
const QUEUED_MAX: usize = 16;

/// The delay before a background write (one that no call asked for). It applies after a failed write, and before
/// recording that a transaction has finished. A busy id never needs to record that, because its next transaction
/// replaces the record anyway.
const BACKGROUND_PAUSE_MS: u64 = 1_000;

/// The coordinator's state that an [`Entry`] needs to handle one event.
pub(super) struct Context<'a> {
    pub(super) now: TimeMs,
    pub(super) id: &'a TransactionalId,
    pub(super) options: &'a Options,
    pub(super) shard: ShardIndex,
    /// The position of the coordinator's newest committed record.
    pub(super) committed: Stamp,
    /// The newest revision of the catalogue that the coordinator has seen.
    pub(super) revision: Option<u64>,
    pub(super) effects: &'a mut Vec<Effect>,
}

/// The state of one id.
#[derive(Debug, Default)]
pub(super) struct Entry {
    record: Option<Record>,
    /// The record that is being written. An inner `None` means that the id is being deleted.
    writing: Option<Box<Option<Record>>>,
    active: Option<Box<Active>>,
    queued: VecDeque<Queued>,
    /// The participants to which this coordinator has sent `Begin`. Those that have committed it are also in `begun`.
    asked: BTreeSet<Participant>,
    begun: BTreeSet<Participant>,
    /// When the open transaction times out.
    expires: TimeMs,
    /// Whether all markers are committed but the stored record does not say so yet.
    is_unsaved: bool,
    /// Whether the id's tenant was deleted. If so, calls wait until the id's transaction has ended and its record is
    /// deleted.
    is_orphaned: bool,
    /// Background writes (writes that no call asked for) wait until this time.
    paused_until: TimeMs,
    /// The time under which this entry is filed in the coordinator's timers.
    pub(super) due: Option<TimeMs>,
}

#[derive(Debug)]
struct Queued {
    ticket: Ticket,
    call: Call,
    deadline: TimeMs,
}

/// The call that is being carried out.
#[derive(Debug)]
struct Active {
    ticket: Ticket,
    deadline: TimeMs,
    goal: Goal,
    /// The participants that have not yet committed the `Begin` that this call waits for.
    awaited: BTreeSet<Participant>,
    rejection: Option<Rejection>,
    has_written: bool,
}

impl Entry {
    pub(super) fn record(&self) -> Option<&Record> {
        self.record.as_ref()
    }

    /// The record, unless it belongs to a deleted tenant.
    pub(super) fn visible_record(&self) -> Option<&Record> {
        self.record().filter(|_| !self.is_orphaned)
    }

    pub(super) fn orphan(&mut self) {
        self.is_orphaned = true;
    }

    pub(super) fn state(&self) -> State {
        self.record().map_or(State::Empty, Record::state)
    }

    /// Whether the id has no pending call, no write in flight and no unfinished transaction.
    pub(super) fn is_unused(&self) -> bool {
        self.writing.is_none()
            && self.active.is_none()
            && self.queued.is_empty()
            && !self.state().is_unfinished()
    }

    /// Whether a decision is being written.
    pub(super) fn is_deciding(&self) -> bool {
        let writing = self.writing.as_deref().and_then(Option::as_ref);
        writing.is_some_and(|record| record.decision().is_some())
    }

    fn transaction(&self) -> Option<&Transaction> {
        self.record()?.transaction.as_ref()
    }

    pub(super) fn call(&mut self, ticket: Ticket, call: Call, cx: &mut Context<'_>) {
        if self.queued.len() >= QUEUED_MAX {
            return self.answer(ticket, Err(Refused::Busy), false, cx.effects);
        }
        self.queued.push_back(Queued {
            ticket,
            call,
            deadline: cx.now.plus(cx.options.wait_ms),
        });
    }

    pub(super) fn delete(&mut self, cx: &mut Context<'_>) {
        self.write(None, cx);
    }

    pub(super) fn close(&mut self, effects: &mut Vec<Effect>) {
        let active = self.active.take().map(|active| active.ticket);
        let queued = std::mem::take(&mut self.queued).into_iter();
        for ticket in active.into_iter().chain(queued.map(|it| it.ticket)) {
            self.answer(ticket, Err(Refused::NotCoordinator), false, effects);
        }
    }

    pub(super) fn written(&mut self, position: Option<Stamp>, cx: &mut Context<'_>) {
        let Some(record) = self.writing.take() else {
            return;
        };
        let Some(position) = position else {
            self.paused_until = cx.now.plus(BACKGROUND_PAUSE_MS);
            if let Some(active) = self.active.take() {
                self.answer(active.ticket, Err(Refused::Busy), false, cx.effects);
            }
            return;
        };
        self.adopt(record.map(|record| record.written_at(position)), cx);
        if let Some(active) = &mut self.active {
            active.has_written = true;
            if active.goal == Goal::Finish {
                active.deadline = cx.now.plus(cx.options.markers_wait_ms);
            }
        }
        self.send_begins(cx);
    }

    /// The record that is being written, if it opens this call's commit in one request.
    pub(super) fn listing_of(&self, ticket: Ticket) -> Option<&Record> {
        self.active.as_ref().filter(|it| it.ticket == ticket)?;
        let record = self.writing.as_deref()?.as_ref()?;
        (record.transaction.as_ref()?.is_one_request).then_some(record)
    }

    /// Skips from the write of a listing to its committed decision.
    pub(super) fn committed(&mut self, decision: Record, position: Stamp, cx: &mut Context<'_>) {
        self.writing = Some(Box::new(Some(decision)));
        if let Some(active) = &mut self.active {
            active.goal = Goal::Finish;
            active.awaited.clear();
        }
        self.written(Some(position), cx);
    }

    /// Makes a committed record the id's current record. If its transaction is decided, sends the markers.
    pub(super) fn adopt(&mut self, record: Option<Record>, cx: &mut Context<'_>) {
        let was_open = self.state() == State::Open;
        self.is_orphaned &= record.is_some();
        self.record = record;
        self.is_unsaved = false;
        let Some(record) = &self.record else { return };
        if record.state() == State::Open {
            if !was_open {
                self.expires = cx.now.plus(record.timeout_ms.into());
                self.paused_until = TimeMs::ZERO;
            }
            return;
        }
        self.asked.clear();
        self.begun.clear();
        for participant in self.transaction().iter().flat_map(|it| &it.participants) {
            self.send(participant.clone(), 0, cx);
        }
    }

    pub(super) fn sent(&mut self, message: Message, delivery: Delivery, cx: &mut Context<'_>) {
        let Message {
            participant,
            control,
            writes_of,
            ..
        } = message;
        let is_marker = matches!(control.step, Step::Marker(_));
        let record = self.record.as_mut();
        let Some(transaction) = record.and_then(|record| record.transaction.as_mut()) else {
            return;
        };
        if transaction.number != control.number || transaction.outcome.is_some() != is_marker {
            return;
        }
        match delivery {
            Delivery::Committed | Delivery::Gone if is_marker => {
                transaction.participants.remove(&participant);
                if transaction.participants.is_empty() {
                    self.is_unsaved = true;
                    self.paused_until = cx.now.plus(BACKGROUND_PAUSE_MS);
                }
            }
            Delivery::Gone if writes_of.is_some() => self.reject(Rejection {
                kind: match participant.kind == ParticipantKind::Groups {
                    true => RejectionKind::ClaimLost,
                    false => RejectionKind::ConditionFailed,
                },
                message: format!("`{}` was deleted or recreated", participant.name),
            }),
            Delivery::Rejected(rejection) if writes_of.is_some() => {
                self.reject(rejection);
            }
            Delivery::Committed | Delivery::Gone => {
                if let Some(active) = &mut self.active {
                    active.awaited.remove(&participant);
                }
                self.begun.insert(participant);
            }
            Delivery::Failed | Delivery::Rejected(_) => {
                self.send(participant, message.failures.saturating_add(1), cx);
            }
        }
    }

    fn reject(&mut self, rejection: Rejection) {
        if let Some(active) = self.active.as_mut().filter(|it| it.goal == Goal::Prepare) {
            active.rejection.get_or_insert(rejection);
        }
    }

    /// Runs all steps that can be taken without another input.
    pub(super) fn advance(&mut self, cx: &mut Context<'_>) {
        while self.writing.is_none() && self.step(cx) {}
        while let Some(late) = self.queued.pop_front_if(|it| it.deadline <= cx.now) {
            self.answer(late.ticket, Err(Refused::Busy), false, cx.effects);
        }
    }

    /// Takes the next step, and returns whether there was one.
    fn step(&mut self, cx: &mut Context<'_>) -> bool {
        if self.active.is_some() {
            return self.continue_call(cx);
        }
        let is_due = self
            .background_due(cx.options)
            .is_some_and(|it| it <= cx.now);
        // Two background writes go before any call: an abort that is due, and the deletion of an id whose tenant was
        // deleted. Other background writes wait until no call is queued.
        if self.is_orphaned || self.must_abort(cx.now) || (is_due && self.queued.is_empty()) {
            if is_due {
                self.write(self.background_write(cx.now), cx);
            }
            return is_due;
        }
        self.start_call(cx)
    }

    pub(super) fn next_timeout(&self, options: &Options) -> Option<TimeMs> {
        let own = match (&self.writing, &self.active) {
            (Some(_), _) => None,
            (None, Some(active)) => Some(active.deadline),
            (None, None) => self.background_due(options),
        };
        let queued = self.queued.front().map(|queued| queued.deadline);
        own.into_iter().chain(queued).min()
    }

    /// Whether the open transaction has writes that were sent with its commit. If no call is active, that commit was
    /// interrupted and will never be completed.
    fn is_abandoned(&self) -> bool {
        // Checking the last participant is enough, because the prepared kinds sort last.
        self.transaction().is_some_and(|it| {
            let last = it.participants.last();
            it.is_one_request || last.is_some_and(|last| last.kind.is_prepared())
        })
    }

    fn must_abort(&self, now: TimeMs) -> bool {
        self.state() == State::Open && (self.expires <= now || self.is_abandoned())
    }

    /// When the id's next background write is due.
    fn background_due(&self, options: &Options) -> Option<TimeMs> {
        let due = match self.record()?.state() {
            State::Decided(_) => return None,
            _ if self.is_orphaned => TimeMs::ZERO,
            State::Open if self.is_abandoned() => TimeMs::ZERO,
            State::Open => self.expires,
            State::Finished(_) if self.is_unsaved => TimeMs::ZERO,
            State::Empty | State::Finished(_) => self.record()?.updated.plus(options.idle_ms),
        };
        Some(due.max(self.paused_until))
    }

    fn background_write(&self, now: TimeMs) -> Option<Record> {
        let record = self.record()?;
        match record.state() {
            State::Open if self.expires <= now => Some(fenced(record, now)),
            State::Open => Some(decided(record, Outcome::Abort, now)),
            State::Empty | State::Decided(_) | State::Finished(_) => {
                (self.is_unsaved && !self.is_orphaned).then(|| record.clone())
            }
        }
    }

    fn start_call(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(next) = self.queued.front() else {
            return false;
        };
        // A new transaction replaces the list of participants, so the call waits until every participant has its
        // marker.
        let waits = match next.call {
            Call::Init { .. } | Call::Add { .. } => true,
            // With another stamp, the call only asks what became of its first attempt.
            Call::OneRequest { stamp, .. } => self.record().is_some_and(|it| it.stamp == stamp),
            Call::End { .. } | Call::Abort => false,
        };
        if waits && matches!(self.state(), State::Decided(_)) {
            return false;
        }
        let Some(next) = self.queued.pop_front() else {
            return false;
        };
        let is_init = matches!(next.call, Call::Init { .. });
        let mut plan = match plan(self.record(), next.call, cx.now) {
            Ok(plan) => plan,
            Err(refused) => {
                self.answer(next.ticket, Err(refused), true, cx.effects);
                return true;
            }
        };
        if let Some(record) = plan.write.as_mut().filter(|_| is_init) {
            record.revision = cx.revision;
        }
        self.active = Some(Box::new(Active {
            ticket: next.ticket,
            deadline: match plan.goal {
                Goal::Begin | Goal::Prepare => next.deadline,
                Goal::Finish => cx.now.plus(cx.options.markers_wait_ms),
            },
            goal: plan.goal,
            awaited: &plan.participants - &self.begun,
            rejection: None,
            has_written: false,
        }));
        match plan.write {
            Some(record) => self.write(Some(record), cx),
            None => self.send_begins(cx),
        }
        true
    }

    fn continue_call(&mut self, cx: &mut Context<'_>) -> bool {
        let is_decided = matches!(self.state(), State::Decided(_));
        let (Some(active), Some(record)) = (&mut self.active, &self.record) else {
            return false;
        };
        let is_done = match active.goal {
            Goal::Begin | Goal::Prepare => active.awaited.is_empty() || active.rejection.is_some(),
            Goal::Finish => !is_decided,
        };
        if !is_done && cx.now < active.deadline {
            return false;
        }
        let result = match active.goal {
            Goal::Begin if is_done => Ok(record.producer),
            Goal::Begin => Err(Refused::Busy),
            Goal::Finish => match active.rejection.take() {
                Some(rejection) => Err(Refused::Rejected(rejection)),
                None => Ok(record.producer),
            },
            Goal::Prepare => {
                if let Some(late) = active.awaited.first() {
                    active.rejection.get_or_insert_with(|| Rejection {
                        kind: RejectionKind::Conflict,
                        message: format!("shard {} of `{}` is unavailable", late.shard, late.name),
                    });
                }
                let outcome = match active.rejection {
                    Some(_) => Outcome::Abort,
                    None => Outcome::Commit,
                };
                active.goal = Goal::Finish;
                active.awaited.clear();
                self.write(Some(decided(record, outcome, cx.now)), cx);
                return true;
            }
        };
        let ticket = active.ticket;
        let must_confirm = !active.has_written;
        self.active = None;
        self.answer(ticket, result, must_confirm, cx.effects);
        true
    }

    /// Sends `Begin` to the active call's participants. The committed record already lists them, so each is sure to get
    /// a marker later.
    fn send_begins(&mut self, cx: &mut Context<'_>) {
        let Some(active) = &self.active else { return };
        for participant in &active.awaited - &self.asked {
            self.asked.insert(participant.clone());
            self.send(participant, 0, cx);
        }
    }

    /// Sends the marker if the committed record has an outcome, and otherwise `Begin`.
    fn send(&self, participant: Participant, failures: u32, cx: &mut Context<'_>) {
        let Some((record, transaction)) = self.record().zip(self.transaction()) else {
            return;
        };
        let (step, position) = match transaction.outcome {
            Some(outcome) => (Step::Marker(outcome), record.stamp),
            None => {
                let id = cx.id.hashed();
                let timeout_ms = record.timeout_ms;
                (Step::Begin { id, timeout_ms }, cx.committed)
            }
        };
        let mut writes_of = None;
        let is_prepared = transaction.is_one_request || participant.kind.is_prepared();
        if transaction.outcome.is_none() && is_prepared {
            let Some(active) = self.active.as_ref().filter(|it| it.goal == Goal::Prepare) else {
                return;
            };
            writes_of = Some(active.ticket);
        }
        cx.effects.push(Effect::Send(Message {
            id: cx.id.clone(),
            participant,
            control: Control {
                producer: transaction.producer,
                coordinator: cx.shard,
                number: transaction.number,
                position,
                step,
            },
            writes_of,
            failures,
        }));
    }

    fn write(&mut self, record: Option<Record>, cx: &mut Context<'_>) {
        self.writing = Some(Box::new(record.clone()));
        let id = cx.id.clone();
        cx.effects.push(Effect::Write { id, record });
    }

    fn answer(
        &self,
        ticket: Ticket,
        result: Result<ProducerEpoch, Refused>,
        must_confirm: bool,
        effects: &mut Vec<Effect>,
    ) {
        let stamp = self.record().map(|record| record.stamp);
        effects.push(Effect::Answer {
            ticket,
            answer: CoordinatorReply { result, stamp },
            must_confirm,
        });
    }
}
