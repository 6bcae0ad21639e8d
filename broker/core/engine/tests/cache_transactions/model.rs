//! Checks each answer of the shard against a serial model.
//!
//! The model changes only when the shard answers. Writes are answered in log order, so each answer must be right for
//! the model as it is then.

use std::collections::BTreeSet;

use bytes::Bytes;
use felix_engine::cache::{CacheAnswer, CacheOp, CacheRefused, Condition, TransactionWrite};
use felix_engine::keyed::{Change, CounterBound};
use felix_engine::transactions::RejectionKind;
use felix_model::forms::Keyed;
use felix_model::transaction::{Control, Outcome, Step, is_transactional};
use felix_model::{Offset, Record, Records, TimeMs};

use super::world::World;

pub(super) struct Transaction {
    pub(super) begin: Control,
    pub(super) writes: Vec<TransactionWrite>,
    pub(super) marker: Option<Control>,
    /// The step at which the shard accepted its `Begin`.
    pub(super) prepared: Option<u64>,
    pub(super) is_finished: bool,
}

impl Transaction {
    fn is_locking(&self) -> bool {
        self.prepared.is_some() && !self.is_finished
    }

    pub(super) fn touches(&self, key: &[u8], how: fn(&Change) -> bool) -> bool {
        (self.writes.iter()).any(|write| write.key == key && how(&write.change))
    }
}

pub(super) fn adds(change: &Change) -> bool {
    matches!(change, Change::Add { .. } | Change::Bound(_))
}

pub(super) fn uses_entry(change: &Change) -> bool {
    !adds(change)
}

fn changes_entry(change: &Change) -> bool {
    matches!(change, Change::Put { .. } | Change::Delete)
}

impl World {
    fn live(&self, key: &[u8]) -> Option<&Bytes> {
        let (value, expires) = self.entries.get(key)?;
        expires.is_none_or(|at| at > self.now).then_some(value)
    }

    pub(super) fn version(&self, key: &[u8]) -> Option<Offset> {
        self.live(key).map(|value| self.versions[value])
    }

    fn holds(&self, write: &TransactionWrite) -> bool {
        write.condition.is_none_or(|condition| match condition {
            Condition::Absent => self.live(&write.key).is_none(),
            Condition::Version(version) => self.version(&write.key) == Some(version),
        })
    }

    fn is_within_bounds(&self, write: &TransactionWrite) -> bool {
        let sum = self.sums.get(&write.key).copied().unwrap_or(0);
        match write.change {
            Change::Bound(CounterBound::Is(read)) => sum == read,
            Change::Bound(CounterBound::AtLeast(min)) => sum >= min,
            Change::Bound(CounterBound::AtMost(max)) => sum <= max,
            Change::Put { .. } | Change::Delete | Change::Add { .. } | Change::Check => true,
        }
    }

    pub(super) fn locking(&self) -> impl Iterator<Item = &Transaction> {
        self.transactions.iter().filter(|it| it.is_locking())
    }

    pub(super) fn note(&mut self, happened: bool, case: &'static str) {
        self.seen.extend(happened.then_some(case));
    }

    /// Watches show every record that has a key, so none may hold an undecided or aborted value.
    pub(super) fn written(&mut self, batch: &Bytes) {
        let records: Vec<Record> = Records::new(batch).unwrap().map(Result::unwrap).collect();
        assert_eq!(is_transactional(batch), records[0].key.is_none());
        for record in records.iter().filter(|record| record.key.is_some()) {
            let Keyed::Put { value, .. } = Keyed::read(record).unwrap() else {
                continue;
            };
            let is_it = |write: &TransactionWrite| matches!(&write.change, Change::Put { value: own, .. } if *own == value);
            let mut all = self.transactions.iter();
            if let Some(writer) = all.find(|it| it.writes.iter().any(is_it)) {
                let step = writer.marker.map(|marker| marker.step);
                assert_eq!(step, Some(Step::Marker(Outcome::Commit)));
            }
            self.versions.insert(value, record.offset);
        }
        self.in_flight.push_back(records);
    }

    pub(super) fn plain_answered(
        &mut self,
        op: CacheOp,
        step: u64,
        outcome: Result<CacheAnswer, CacheRefused>,
    ) {
        let (key, how): (_, fn(&Change) -> bool) = match &op {
            CacheOp::Get { key } | CacheOp::List { prefix: key, .. } => (key, changes_entry),
            CacheOp::Put { key, .. } | CacheOp::Delete { key, .. } => (key, uses_entry),
            CacheOp::Add { key, .. }
            | CacheOp::Sum { key }
            | CacheOp::DeleteCounter { key, .. }
            | CacheOp::ListCounters { prefix: key, .. } => (key, adds),
        };
        let is_write = matches!(op, CacheOp::Put { .. } | CacheOp::Delete { .. });
        let must_precede = |it: &Transaction| is_write || it.prepared < Some(step);
        let overtook = (self.locking()).any(|it| must_precede(it) && it.touches(key, how));
        assert!(!overtook, "{op:?} did not wait for a locked key");
        let (version, sum) = (self.version(key), self.sums.get(key).copied());
        let is_read = matches!(op, CacheOp::Get { .. });
        self.note(is_read && step < self.step, "waiting read");
        match (op, outcome) {
            (CacheOp::Get { .. }, Ok(CacheAnswer::Value(found))) => {
                assert_eq!(found.map(|it| it.version), version);
            }
            (CacheOp::List { .. }, Ok(CacheAnswer::Page { rows, .. })) => {
                assert_eq!(rows.first().map(|(_, it)| it.version), version);
            }
            (CacheOp::Put { key, value, .. }, Ok(CacheAnswer::Put { .. })) => {
                self.entries.insert(key, (value, None));
            }
            (CacheOp::Delete { key, .. }, Ok(CacheAnswer::Deleted(_))) => {
                self.entries.remove(&key);
            }
            (CacheOp::Sum { .. }, Ok(CacheAnswer::Sum { sum: told, .. })) => {
                assert_eq!(told, sum);
            }
            (CacheOp::DeleteCounter { key, .. }, Ok(CacheAnswer::Sum { sum: told, .. })) => {
                assert_eq!(told, self.sums.remove(&key));
            }
            (CacheOp::Add { key, delta, .. }, Ok(CacheAnswer::Sum { sum: told, .. })) => {
                assert_eq!(told, sum.unwrap_or(0).checked_add(delta));
                self.sums.insert(key, told.unwrap());
            }
            (CacheOp::Add { delta, .. }, Err(CacheRefused::Overflow { .. })) => {
                assert_eq!(sum.unwrap_or(0).checked_add(delta), None);
            }
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn begin_answered(&mut self, index: usize, rejection: Option<RejectionKind>) {
        let transaction = &self.transactions[index];
        assert!(!transaction.is_finished, "a late `Begin` was not fenced");
        if transaction.prepared.is_some() {
            assert_eq!(rejection, None, "a repeat must be acknowledged");
            return self.note(true, "repeated begin");
        }
        let writes = &transaction.writes;
        let holds = writes
            .iter()
            .all(|write| self.holds(write) && self.is_within_bounds(write));
        let meets = |own: fn(&Change) -> bool, other| {
            let mut own = writes.iter().filter(|write| own(&write.change));
            own.any(|write| self.locking().any(|it| it.touches(&write.key, other)))
        };
        let collides = meets(changes_entry, uses_entry) || meets(uses_entry, changes_entry);
        let shares = [meets(adds, adds), meets(uses_entry, uses_entry)];
        match rejection {
            None => {
                assert!(holds && !collides);
                self.transactions[index].prepared = Some(self.step);
                self.note(shares[0], "shared counter");
                self.note(shares[1], "shared check");
            }
            Some(RejectionKind::ConditionFailed) => {
                assert!(!holds);
                self.note(true, "failed condition");
            }
            Some(RejectionKind::OutOfBounds) => {
                assert!(!holds);
                self.note(true, "out of bounds");
            }
            Some(RejectionKind::WriteRefused) => {
                assert!(writes.iter().any(|write| adds(&write.change)));
                self.note(true, "overflow");
            }
            Some(RejectionKind::Conflict) => self.note(true, "conflict"),
            Some(RejectionKind::ClaimLost | RejectionKind::QueueFull) => {
                panic!("a cache has no jobs")
            }
        }
    }

    pub(super) fn marker_answered(&mut self, index: usize) {
        let transaction = &mut self.transactions[index];
        let is_repeat = std::mem::replace(&mut transaction.is_finished, true);
        if is_repeat || transaction.marker.unwrap().step != Step::Marker(Outcome::Commit) {
            return;
        }
        let writes = transaction.writes.clone();
        assert!(
            writes.iter().all(|write| self.is_within_bounds(write)),
            "a bound was broken before the commit"
        );
        for TransactionWrite { key, change, .. } in writes {
            match change {
                Change::Put { value, ttl_ms } => {
                    let expires = ttl_ms.map(|ttl| self.now + ttl);
                    self.entries.insert(key, (value, expires));
                }
                Change::Delete => drop(self.entries.remove(&key)),
                Change::Add { delta, .. } => {
                    let sum = self.sums.entry(key).or_default();
                    *sum = sum.checked_add(delta).expect("a commit never overflows");
                }
                Change::Check | Change::Bound(_) => {}
            }
        }
        self.note(true, "commit");
    }

    pub(super) fn check(&self) {
        let live = (self.cache.walk(b"", None)).filter(|it| it.1.is_live(TimeMs(self.now)));
        let live = live.map(|(key, it)| (&**key, it.offset, it.expires.map(|at| at.0)));
        let expected = (self.entries.iter())
            .filter_map(|(key, (_, expires))| Some((&**key, self.version(key)?, *expires)));
        assert_eq!(live.collect::<Vec<_>>(), expected.collect::<Vec<_>>());
        let sums = self.cache.counters(None).map(|(key, it)| (&**key, it.sum));
        assert!(sums.eq(self.sums.iter().map(|(key, sum)| (&**key, *sum))));
        let open = self.cache.intents().committed().iter();
        let open: BTreeSet<_> = open.map(|it| it.control.number).collect();
        assert_eq!(open, self.locking().map(|it| it.begin.number).collect());
    }
}
