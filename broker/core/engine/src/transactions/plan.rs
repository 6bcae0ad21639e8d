//! Checks a call against the stored record of its transactional id, and builds the new record to write.

use std::collections::BTreeSet;

use felix_model::transaction::{Outcome, PARTICIPANTS_MAX, ProducerEpoch, Stamp, TIMEOUT_MS_MAX};
use felix_model::{ProducerId, TimeMs};

use super::calls::{Call, Refused};
use super::record::{OWN_POSITION, Participant, Record, State, Transaction};

/// The highest epoch that a producer can get. The next epoch is reserved for fencing the producer after a timeout.
const EPOCH_MAX: i16 = i16::MAX - 1;

/// The first step of a call.
pub(super) struct Plan {
    pub(super) write: Option<Record>,
    pub(super) goal: Goal,
    /// The participants that must commit a `Begin`.
    pub(super) participants: BTreeSet<Participant>,
}

/// The event that a call waits for after its write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Goal {
    /// Answer once the participants have begun.
    Begin,
    /// Commit once the participants have reserved their writes.
    Prepare,
    /// Answer once the markers are committed.
    Finish,
}

impl Plan {
    fn finish(write: Option<Record>) -> Self {
        Self {
            write,
            goal: Goal::Finish,
            participants: BTreeSet::new(),
        }
    }
}

pub(super) fn plan(record: Option<&Record>, call: Call, now: TimeMs) -> Result<Plan, Refused> {
    match call {
        Call::Init {
            timeout_ms,
            current,
            fresh,
        } => init(record, timeout_ms, current, fresh, now).map(Plan::finish),
        Call::Add {
            producer,
            stamp,
            participants,
        } => Ok(Plan {
            write: added(check(record, producer, stamp)?, &participants, now)?,
            goal: Goal::Begin,
            participants,
        }),
        Call::End {
            producer,
            stamp,
            outcome,
            prepared,
        } => end(
            check(record, producer, Some(stamp))?,
            outcome,
            prepared,
            now,
        ),
        Call::OneRequest {
            producer,
            stamp,
            outcome,
            prepared,
        } => one_request(
            check(record, producer, Some(stamp))?,
            outcome,
            prepared,
            now,
        ),
        Call::Abort => {
            let record = record.ok_or(Refused::UnknownProducer)?;
            match record.state() {
                State::Open => Ok(Plan::finish(Some(fenced(record, now)))),
                state @ (State::Empty | State::Decided(_) | State::Finished(_)) => {
                    Err(Refused::InvalidState(state))
                }
            }
        }
    }
}

/// Checks that the sender holds the id, and that its call is not a delayed duplicate from an earlier transaction.
fn check(
    record: Option<&Record>,
    producer: ProducerEpoch,
    stamp: Option<Stamp>,
) -> Result<&Record, Refused> {
    let record = record.filter(|record| record.producer.id == producer.id);
    let record = record.ok_or(Refused::UnknownProducer)?;
    if record.producer != producer || producer.epoch > EPOCH_MAX {
        return Err(Refused::Fenced);
    }
    if stamp.is_some_and(|stamp| stamp != record.stamp) {
        return Err(Refused::StaleStamp);
    }
    Ok(record)
}

/// Builds the record that starts a new epoch of the id. Returns `None` if the call is a retry of the call that started
/// the current epoch.
fn init(
    record: Option<&Record>,
    timeout_ms: u32,
    current: Option<ProducerEpoch>,
    fresh: ProducerId,
    now: TimeMs,
) -> Result<Option<Record>, Refused> {
    if !(1..=TIMEOUT_MS_MAX).contains(&timeout_ms) {
        return Err(Refused::InvalidTimeout);
    }
    let (id, epoch) = match record {
        None => (fresh, 0),
        Some(record) if current.is_some() && current == record.previous => {
            if !has_timed_out(record) {
                return Ok(None);
            }
            (record.producer.id, record.producer.epoch)
        }
        // Refuse a stale producer without changing anything, so that it cannot disturb its successor. Kafka would first
        // abort the open transaction and fence the current producer.
        Some(record) if current.is_some_and(|it| it != record.producer) => {
            return Err(Refused::Fenced);
        }
        // The epochs are used up, so switch to a new producer id. Start at epoch 1, because Flink takes epoch 0 to mean
        // that the transactional id was never used.
        Some(record) if record.producer.epoch >= EPOCH_MAX => (fresh, 1),
        Some(record) => (record.producer.id, record.producer.epoch + 1),
    };
    let latest = record.and_then(|record| record.transaction.as_ref());
    let open = latest.filter(|it| it.outcome.is_none());
    Ok(Some(Record {
        producer: ProducerEpoch { id, epoch },
        previous: current,
        revision: None,
        timeout_ms,
        updated: now,
        stamp: OWN_POSITION,
        transaction: open.map(|open| Transaction {
            outcome: Some(Outcome::Abort),
            is_aborted_by_init: true,
            is_one_request: false,
            ..open.clone()
        }),
    }))
}

/// Whether [`fenced`] started the current epoch, and no producer has asked for that epoch yet.
fn has_timed_out(record: &Record) -> bool {
    let latest = record.transaction.as_ref();
    latest.is_some_and(|it| it.producer != record.producer && !it.is_aborted_by_init)
}

/// Builds a record whose open transaction includes these participants. Returns `None` if the open transaction already
/// includes them all.
fn added(
    record: &Record,
    participants: &BTreeSet<Participant>,
    now: TimeMs,
) -> Result<Option<Record>, Refused> {
    let open = record
        .transaction
        .as_ref()
        .filter(|it| it.outcome.is_none());
    if open.is_some_and(|open| open.participants.is_superset(participants)) {
        return Ok(None);
    }
    let mut transaction = open.cloned().unwrap_or(Transaction {
        number: OWN_POSITION,
        producer: record.producer,
        started: now,
        outcome: None,
        is_aborted_by_init: false,
        is_one_request: false,
        participants: BTreeSet::new(),
    });
    let all = &mut transaction.participants;
    all.extend(participants.iter().cloned());
    if all.len() > PARTICIPANTS_MAX {
        return Err(Refused::TooManyParticipants);
    }
    Ok(Some(Record {
        updated: now,
        stamp: transaction.number,
        transaction: Some(transaction),
        ..*record
    }))
}

fn one_request(
    record: &Record,
    outcome: Outcome,
    prepared: BTreeSet<Participant>,
    now: TimeMs,
) -> Result<Plan, Refused> {
    if record.state() == State::Open {
        return Err(Refused::Busy);
    }
    if outcome == Outcome::Abort {
        let opened = added(record, &BTreeSet::new(), now)?;
        return Ok(Plan::finish(opened.map(|it| decided(&it, outcome, now))));
    }
    let mut write = added(record, &prepared, now)?;
    if let Some(transaction) = write.as_mut().and_then(|it| it.transaction.as_mut()) {
        transaction.is_one_request = true;
    }
    Ok(Plan {
        write,
        goal: Goal::Prepare,
        participants: prepared,
    })
}

fn end(
    record: &Record,
    outcome: Outcome,
    prepared: BTreeSet<Participant>,
    now: TimeMs,
) -> Result<Plan, Refused> {
    let is_own = record
        .transaction
        .as_ref()
        .is_some_and(|it| it.producer == record.producer);
    match record.state() {
        State::Open if outcome == Outcome::Commit && !prepared.is_empty() => Ok(Plan {
            write: added(record, &prepared, now)?,
            goal: Goal::Prepare,
            participants: prepared,
        }),
        State::Open => Ok(Plan::finish(Some(decided(record, outcome, now)))),
        _ if !is_own => Err(Refused::InvalidState(State::Empty)),
        State::Decided(it) | State::Finished(it) if it == outcome => Ok(Plan::finish(None)),
        state @ (State::Empty | State::Decided(_) | State::Finished(_)) => {
            Err(Refused::InvalidState(state))
        }
    }
}

/// Builds the record that commits or aborts the open transaction.
pub(super) fn decided(record: &Record, outcome: Outcome, now: TimeMs) -> Record {
    let mut record = record.clone();
    record.stamp = OWN_POSITION;
    record.updated = now;
    if let Some(transaction) = &mut record.transaction {
        transaction.outcome = Some(outcome);
        transaction.is_one_request = false;
    }
    record
}

/// Builds the record that aborts the open transaction when its producer has not asked for that. It raises the epoch,
/// because the producer would otherwise commit the rest of its work as a new transaction.
pub(super) fn fenced(record: &Record, now: TimeMs) -> Record {
    let mut record = decided(record, Outcome::Abort, now);
    // As in Kafka, the fenced producer may ask for the new epoch. By asking, it shows that it has given up the aborted
    // transaction.
    record.previous = Some(record.producer).filter(|it| it.epoch < EPOCH_MAX);
    record.producer.epoch = record.producer.epoch.saturating_add(1);
    record
}
