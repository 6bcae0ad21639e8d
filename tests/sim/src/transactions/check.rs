//! Compares what clients asked for and were told with what the logs hold at the end of a run.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Buf;
use felix_engine::coordinator::{Change, GroupId};
use felix_engine::transactions::{Record, TransactionalId};
use felix_model::transaction::{Outcome, ProducerEpoch, Stamp, Step};
use felix_model::{Offset, Records, TimeMs};

use super::coordinator::decode;
use super::log::{Entry, Role};
use super::participant::changes;
use super::world::{CACHE, GROUPS, IDS, STREAMS, World, Writes};
use super::{cache, jobs};

/// A rule of transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    /// A transaction's writes take effect once each or not at all, and only if its client asked to commit.
    Atomic,
    /// Every participant gets the outcome that the coordinator's log holds.
    Decision,
    /// Subscribers and Kafka clients get exactly the plain and committed records below the stable mark. After a
    /// commit is answered, the cache shows its writes.
    Read,
    /// The stable mark, the visible end and Kafka's ends are exact.
    Marks,
    /// Offsets move with their output, a later plain commit wins, and a pending offset is unstable.
    Offsets,
    /// A job is finished exactly if a transaction that acknowledges it commits, and only one such does.
    Jobs,
    /// A compacted log keeps each key's newest committed record, its open transactions, fences and sequences.
    Compaction,
    /// A backup holds a committed transaction whole, and its restore ends every other.
    Backup,
    /// An answer's outcome is the real one, and a passing fault never looks like fencing.
    Answers,
    /// A table that is replayed, or read from a snapshot, equals the live one.
    Replay,
    /// Once faults end, every client commits, and every stable mark and subscriber catches up.
    Live,
}

/// A broken rule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{check:?} at {at} ms: {detail}")]
pub struct Violation {
    /// The rule.
    pub check: Check,
    /// The simulated time.
    pub at: TimeMs,
    /// A description of the violation.
    pub detail: String,
}

/// One transaction as its client sees it.
#[derive(Debug, Default)]
pub(super) struct Attempt {
    pub(super) id: usize,
    /// The log and the number of each record.
    pub(super) records: Vec<(usize, u64)>,
    /// The input that it consumes. It commits the end as its group's offset.
    pub(super) input: Option<Range<u64>>,
    pub(super) writes: Writes,
    pub(super) has_asked_to_commit: bool,
    pub(super) told: Option<Outcome>,
}

/// Why an id's epoch rose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    Init,
    Timeout,
}

#[derive(Default)]
pub(super) struct Checker {
    pub(super) attempts: Vec<Attempt>,
    /// The newest stored record of each id.
    pub(super) records: BTreeMap<TransactionalId, Record>,
    /// The successor of each fenced epoch.
    pub(super) successors: BTreeMap<ProducerEpoch, (ProducerEpoch, Cause)>,
    /// Each offset in `_groups`, after the indexes of its batch, its id and its partition.
    pub(super) offsets: Vec<(usize, usize, usize, u64)>,
    pub(super) violations: Vec<Violation>,
    /// The first outcome of each transaction, by its coordinator and number.
    decisions: BTreeMap<(usize, Stamp), Outcome>,
}

impl Checker {
    /// Notes a batch of a coordinator's log.
    pub(super) fn observe(&mut self, coordinator: usize, entry: &Entry) {
        let Some((id, record)) = decode(entry) else {
            return;
        };
        let (before, Some(record)) = (self.records.remove(&id), record) else {
            return;
        };
        if let Some(before) = before.filter(|it| it.producer != record.producer) {
            // Every `Init` asks for another timeout.
            let cause = match before.timeout_ms == record.timeout_ms {
                true => Cause::Timeout,
                false => Cause::Init,
            };
            (self.successors).insert(before.producer, (record.producer, cause));
        }
        if let Some(transaction) = &record.transaction
            && let Some(outcome) = transaction.outcome
        {
            let name = (coordinator, transaction.number);
            self.decisions.entry(name).or_insert(outcome);
        }
        self.records.insert(id, record);
    }

    /// Notes the batch of `_groups` that has the index `at`.
    pub(super) fn observe_offsets(&mut self, groups: &[GroupId], at: usize, entry: &Entry) {
        for (change, _) in changes(entry) {
            if let Change::Position {
                group_id,
                partition,
                position: Some(position),
            } = change
                && let Some(id) = groups.iter().position(|it| *it == group_id)
            {
                (self.offsets).push((at, id, partition.shard as usize, position.offset));
            }
        }
    }
}

impl World {
    pub(super) fn check_history(&mut self) {
        let (mut found, applied) = (self.wrong_markers(), cache::applied(self));
        found.extend(self.stray_markers());
        let (mut inputs, mut acknowledged) = (vec![Vec::new(); IDS], Vec::new());
        for (attempt, got) in self
            .checker
            .attempts
            .iter()
            .zip(self.committed_records(&applied))
        {
            let (mut all, Writes { intent, claim, .. }) = (attempt.records.clone(), attempt.writes);
            all.retain(|(log, _)| self.logs[*log].is_intact());
            all.extend(intent.map(|_| (CACHE, 0)));
            all.sort_unstable();
            let may_commit =
                attempt.has_asked_to_commit && intent.is_none_or(|it| it.meets_condition);
            let is_committed = !got.is_empty();
            if is_committed && !(may_commit && got == all) {
                found.push((Check::Atomic, format!("{attempt:?} wrote {got:?}")));
            }
            if (attempt.told).is_some_and(|it| (it == Outcome::Commit) != is_committed) {
                found.push((Check::Answers, format!("{attempt:?} wrote {got:?}")));
            }
            inputs[attempt.id].extend(attempt.input.clone().filter(|_| is_committed));
            acknowledged.extend(claim.filter(|_| is_committed).map(|it| it.offset));
        }
        let finished = jobs::finished(self);
        acknowledged.sort_unstable();
        if !acknowledged.iter().eq(&finished) {
            let detail =
                format!("commits acknowledged {acknowledged:?}, but finished {finished:?}");
            found.push((Check::Jobs, detail));
        }
        finished.iter().for_each(|_| self.count("finished jobs"));
        for (id, inputs) in inputs.iter().enumerate() {
            let offsets = self.committed_offsets(id);
            let starts = std::iter::once(0).chain(offsets.iter().copied());
            let steps = starts.zip(&offsets).map(|(start, end)| start..*end);
            if !steps.eq(inputs.iter().cloned()) {
                let detail = format!("id {id} processed {inputs:?} and committed {offsets:?}");
                found.push((Check::Offsets, detail));
            }
        }
        for (check, detail) in found {
            self.fail(check, detail);
        }
    }

    fn wrong_markers(&self) -> Vec<(Check, String)> {
        let spans = self.logs.iter().flat_map(|log| &log.spans);
        let markers = spans.filter_map(|span| Some(span.marker?.1));
        // An operator's marker has no position, and stands for no decision.
        let wrong = markers.filter(|it| {
            let name = (it.coordinator.0 as usize, it.number);
            let decided = self.checker.decisions.get(&name).copied();
            it.position != Stamp::default() && decided.map(Step::Marker) != Some(it.step)
        });
        let describe = |marker| (Check::Decision, format!("{marker:?} was not decided"));
        wrong.map(describe).collect()
    }

    /// Kafka clients see no numbers, so they would take an earlier transaction's marker for the end of the open one.
    fn stray_markers(&self) -> Vec<(Check, String)> {
        let mut found = Vec::new();
        for log in &self.logs[STREAMS] {
            for span in &log.spans {
                let end = span.marker.map_or(Offset::MAX, |it| it.0);
                for entry in log.between(span.offset, end) {
                    if let Role::Marker(marker) = entry.role
                        && marker.producer.id == span.begin.producer.id
                        && marker.number < span.begin.number
                    {
                        found.push((Check::Read, format!("{marker:?} is in a later transaction")));
                    }
                }
            }
        }
        found
    }

    /// For each attempt, the log and the number of its records that took effect, in order.
    fn committed_records(&self, applied: &BTreeMap<usize, i64>) -> Vec<Vec<(usize, u64)>> {
        let mut all = vec![Vec::new(); self.checker.attempts.len()];
        for (attempt, times) in applied {
            all[*attempt].extend((0..*times).map(|_| (CACHE, 0)));
        }
        for index in STREAMS.filter(|it| self.logs[*it].is_intact()) {
            let log = &self.logs[index];
            let counts = |it: &&Entry| it.role != Role::Plain && log.counts(it, Offset::MAX);
            let batches = log.entries.iter().filter(counts);
            for record in batches
                .flat_map(|it| Records::new(&it.bytes))
                .flatten()
                .flatten()
            {
                let mut value = record.value.unwrap_or_default();
                let [attempt, number] = [(); 2].map(|()| value.try_get_u64().unwrap_or_default());
                all[attempt as usize].push((index, number));
            }
        }
        all.iter_mut().for_each(|it| it.sort_unstable());
        all
    }

    /// The offset that each committed transaction left in an id's first partition.
    fn committed_offsets(&self, id: usize) -> Vec<u64> {
        let (log, mut by_span) = (&self.logs[GROUPS], BTreeMap::new());
        for &(at, of, partition, offset) in &self.checker.offsets {
            if let entry = &log.entries[at]
                && let Role::Write(span) = entry.role
                && (of, partition) == (id, 0)
                && log.counts(entry, Offset::MAX)
            {
                by_span.insert(span, offset);
            }
        }
        by_span.into_values().collect()
    }
}
