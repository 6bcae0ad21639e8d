//! Checks what leaders acknowledge against one history.

use std::collections::BTreeSet;

use bytes::Bytes;
use felix_model::{BatchHeader, Generation};

/// A rule of replication.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    /// A committed offset keeps its record: nothing acknowledged is lost, changed or reordered.
    Durable,
    /// Each generation is started once.
    OneWriter,
    /// A confirmed read includes every write that was acknowledged before it began.
    Linearizable,
    /// Once faults end, the log takes writes and its replicas catch up.
    Live,
    /// Replicas that have caught up are equal byte for byte.
    Equal,
    /// An idle log sends nothing.
    Quiet,
    /// Without faults, a planned change of leader fails no write.
    Seamless,
}

/// A broken rule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{check:?}: {detail}")]
pub struct Violation {
    /// The rule.
    pub check: Check,
    /// What was found.
    pub detail: String,
}

/// A deliberate defect that the checks must catch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Twin {
    /// Acknowledges after the leader's own write.
    AcksAlone,
    /// Trusts a replica that may have lost records.
    IgnoresLoss,
    /// Loses its promised generation in a restart.
    ForgetsPromise,
    /// Answers reads without a round.
    ReadsAlone,
    /// The control plane changes the set without waiting for the leader.
    SeatsEarly,
    /// The control plane ignores requests for a generation.
    KeepsGeneration,
    /// A follower stores other bytes than it was sent.
    AltersRecords,
    /// A leader confirms itself all the time.
    Chatters,
    /// The next leader does not wait for the previous one.
    HandsOverAtOnce,
}

#[derive(Debug, Default)]
pub(super) struct Checker {
    /// By offset: the record, and the generation that first committed it.
    pub(super) committed: Vec<(Bytes, Generation)>,
    started: BTreeSet<Generation>,
    pub(super) violations: Vec<Violation>,
}

impl Checker {
    pub(super) fn fail(&mut self, check: Check, detail: String) {
        if self.violations.iter().all(|known| known.check != check) {
            self.violations.push(Violation { check, detail });
        }
    }

    pub(super) fn start(&mut self, generation: Generation) {
        if !self.started.insert(generation) {
            self.fail(
                Check::OneWriter,
                format!("generation {generation} started twice"),
            );
        }
    }

    pub(super) fn commit(&mut self, offset: usize, record: &Bytes, generation: Generation) {
        match self.committed.get(offset) {
            None => self.committed.push((record.clone(), generation)),
            Some((first, _)) if first == record => {}
            Some((_, first)) => {
                let detail = format!(
                    "generations {first} and {generation} committed different records at {offset}"
                );
                self.fail(Check::Durable, detail);
            }
        }
    }

    /// How much of a log is committed, up to a record that its own generation committed.
    pub(super) fn committed_prefix(&self, log: &[Bytes]) -> usize {
        let equal = self
            .committed
            .iter()
            .zip(log)
            .take_while(|((first, _), record)| first == *record);
        let own = equal
            .zip(1..)
            .filter(|(((_, by), record), _)| generation_of(record) == Some(*by));
        own.last().map_or(0, |(_, length)| length)
    }
}

fn generation_of(record: &Bytes) -> Option<Generation> {
    BatchHeader::parse(record).ok()?.generation()
}
