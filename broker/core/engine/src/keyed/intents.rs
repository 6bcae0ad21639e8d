//! The writes that undecided transactions have reserved on a cache's shard, and the keys that they lock.
//!
//! ```text
//! writes   each: kind u8 | key length u16 | key | 0 put: TTL u64 (all ones: none) | length u32 | value
//!                                               | 1 delete | 2 add: delta i64 | 3 check
//!                                               | 4 add with a TTL: delta i64 | TTL u64
//!                                               | 5 counter is, 6 is at least, 7 is at most: sum i64
//! ```

use std::collections::BTreeMap;
use std::ops::{Bound, RangeInclusive};

use bytes::Bytes;
use felix_model::codec::{Cursor, Encoding, Field, NoneIfMax, Prefixed};
use felix_model::transaction::{Control, Step};
use felix_model::{Offset, TimeMs};

use super::Key;
use crate::transactions::Gate;

const PUT: u8 = 0;
const DELETE: u8 = 1;
const ADD: u8 = 2;
const CHECK: u8 = 3;
const ADD_WITH_TTL: u8 = 4;
const COUNTER_IS: u8 = 5;
const COUNTER_AT_LEAST: u8 = 6;
const COUNTER_AT_MOST: u8 = 7;

/// A transaction's change to one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Sets the entry.
    Put {
        /// The new value.
        value: Bytes,
        /// The time to live in milliseconds, counted from the commit's marker. `None` never expires.
        ttl_ms: Option<u64>,
    },
    /// Removes the entry.
    Delete,
    /// Adds to the counter.
    Add {
        /// The amount to add.
        delta: i64,
        /// The time to live in milliseconds, counted from the commit's marker, for a counter that has no expiry yet.
        ttl_ms: Option<u64>,
    },
    /// Writes nothing, but keeps other writers from changing the entry.
    Check,
    /// Writes nothing, but keeps other writers from taking the counter out of a bound.
    Bound(CounterBound),
}

/// A condition on a counter, without the transaction's own adds. A missing counter is at 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CounterBound {
    /// The transaction has read this sum.
    Is(i64),
    AtLeast(i64),
    AtMost(i64),
}

impl CounterBound {
    fn range(self) -> RangeInclusive<i128> {
        match self {
            Self::Is(sum) => sum.into()..=sum.into(),
            Self::AtLeast(sum) => sum.into()..=i128::MAX,
            Self::AtMost(sum) => i128::MIN..=sum.into(),
        }
    }

    /// Whether it holds for `sum`, whichever of some adds follow.
    pub(crate) fn always_holds(self, sum: i64, adds: CounterExtremes) -> bool {
        let holds = |by| self.range().contains(&(i128::from(sum) + by));
        holds(adds.down) && holds(adds.up)
    }

    /// Whether it fails for `sum`, whichever of some adds follow.
    pub(crate) fn never_holds(self, sum: i64, adds: CounterExtremes) -> bool {
        let sum = i128::from(sum);
        sum + adds.up < *self.range().start() || sum + adds.down > *self.range().end()
    }
}

/// A transaction's lock on an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lock {
    /// The transaction only checks the entry. Other transactions and requests may still read and check it.
    Shared,
    Exclusive,
}

/// The largest decrease and increase that a series of adds can cause in a counter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CounterExtremes {
    down: i128,
    up: i128,
}

impl CounterExtremes {
    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            down: self.down + other.down,
            up: self.up + other.up,
        }
    }

    fn minus(self, other: Self) -> Self {
        Self {
            down: self.down - other.down,
            up: self.up - other.up,
        }
    }

    /// Whether the adds can be applied to `sum` without overflow.
    pub(crate) fn fits(self, sum: i64) -> bool {
        let fits = |by| i64::try_from(i128::from(sum) + by).is_ok();
        fits(self.down) && fits(self.up)
    }
}

/// One transaction's writes to one shard, in order.
#[derive(Debug, Default)]
pub(crate) struct Intent {
    pub(crate) writes: Vec<(Key, Change)>,
    pub(crate) entries: BTreeMap<Key, Lock>,
    /// The counters that it adds to or bounds.
    pub(crate) counters: BTreeMap<Key, CounterExtremes>,
    /// The size of its keys and values.
    bytes: u64,
    pub(crate) bounds: BTreeMap<Key, Vec<CounterBound>>,
}

impl Intent {
    pub(crate) fn new(writes: Vec<(Key, Change)>) -> Self {
        let mut intent = Self::default();
        let mut totals = BTreeMap::<&Key, i128>::new();
        for (key, change) in &writes {
            intent.bytes += key.len() as u64;
            let lock = match change {
                Change::Put { value, .. } => {
                    intent.bytes += value.len() as u64;
                    Lock::Exclusive
                }
                Change::Delete => Lock::Exclusive,
                Change::Check => Lock::Shared,
                Change::Bound(bound) => {
                    intent.counters.entry(Key::clone(key)).or_default();
                    intent
                        .bounds
                        .entry(Key::clone(key))
                        .or_default()
                        .push(*bound);
                    continue;
                }
                Change::Add { delta, .. } => {
                    let total = totals.entry(key).or_default();
                    *total += i128::from(*delta);
                    let swing = intent.counters.entry(Key::clone(key)).or_default();
                    swing.down = swing.down.min(*total);
                    swing.up = swing.up.max(*total);
                    continue;
                }
            };
            let held = intent.entries.entry(Key::clone(key)).or_insert(lock);
            *held = lock.max(*held);
        }
        Self { writes, ..intent }
    }

    /// Whether the transaction changes an entry whose key starts with `prefix` and is greater than
    /// `after`.
    pub(crate) fn changes_entries(&self, prefix: &[u8], after: Option<&[u8]>) -> bool {
        listed(&self.entries, prefix, after).any(|lock| *lock == Lock::Exclusive)
    }

    /// Like [`Self::changes_entries`], for counters.
    pub(crate) fn changes_counters(&self, prefix: &[u8], after: Option<&[u8]>) -> bool {
        listed(&self.counters, prefix, after).next().is_some()
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for (key, change) in &self.writes {
            let kind = match change {
                Change::Put { .. } => PUT,
                Change::Delete => DELETE,
                Change::Add { ttl_ms: None, .. } => ADD,
                Change::Add { .. } => ADD_WITH_TTL,
                Change::Check => CHECK,
                Change::Bound(CounterBound::Is(_)) => COUNTER_IS,
                Change::Bound(CounterBound::AtLeast(_)) => COUNTER_AT_LEAST,
                Change::Bound(CounterBound::AtMost(_)) => COUNTER_AT_MOST,
            };
            kind.put(&mut out);
            Prefixed::<u16>::put(key, &mut out);
            match change {
                Change::Put { value, ttl_ms } => {
                    NoneIfMax::put(ttl_ms, &mut out);
                    value.put(&mut out);
                }
                Change::Add { delta, ttl_ms } => {
                    delta.put(&mut out);
                    if let Some(ttl_ms) = ttl_ms {
                        ttl_ms.put(&mut out);
                    }
                }
                Change::Bound(
                    CounterBound::Is(sum) | CounterBound::AtLeast(sum) | CounterBound::AtMost(sum),
                ) => sum.put(&mut out),
                Change::Delete | Change::Check => {}
            }
        }
        out
    }

    /// `None` if the bytes are malformed.
    pub(crate) fn decode(mut from: &[u8]) -> Option<Self> {
        let mut writes = Vec::new();
        while let Some(kind) = from.field::<u8>() {
            let key = Prefixed::<u16>::read(&mut from)?;
            let change = match kind {
                PUT => Change::Put {
                    ttl_ms: NoneIfMax::read(&mut from)?,
                    value: from.field()?,
                },
                DELETE => Change::Delete,
                ADD | ADD_WITH_TTL => Change::Add {
                    delta: from.field()?,
                    ttl_ms: from.field_if(kind == ADD_WITH_TTL)?,
                },
                CHECK => Change::Check,
                COUNTER_IS => Change::Bound(CounterBound::Is(from.field()?)),
                COUNTER_AT_LEAST => Change::Bound(CounterBound::AtLeast(from.field()?)),
                COUNTER_AT_MOST => Change::Bound(CounterBound::AtMost(from.field()?)),
                _ => return None,
            };
            writes.push((key, change));
        }
        Some(Self::new(writes))
    }
}

fn listed<'a, T>(
    map: &'a BTreeMap<Key, T>,
    prefix: &'a [u8],
    after: Option<&[u8]>,
) -> impl Iterator<Item = &'a T> {
    let after = after.filter(|after| *after >= prefix);
    let from = after.map_or(Bound::Included(prefix), Bound::Excluded);
    let rows = map.range::<[u8], _>((from, Bound::Unbounded));
    rows.map_while(move |(key, it)| key.starts_with(prefix).then_some(it))
}

/// The transactions of one cache shard.
///
/// A transaction's intent (its reserved writes) holds its locks from the moment it is admitted until its marker is
/// committed.
#[derive(Debug, Default)]
pub struct Intents {
    committed: Gate,
    by_offset: BTreeMap<Offset, Intent>,
}

impl Intents {
    /// The open transactions and fences as of the committed mark.
    pub fn committed(&self) -> &Gate {
        &self.committed
    }

    /// The bytes that the undecided transactions will write if they commit.
    pub fn reserved_bytes(&self) -> u64 {
        self.by_offset.values().map(|intent| intent.bytes).sum()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_offset.is_empty()
    }

    pub(crate) fn get(&self, offset: Offset) -> Option<&Intent> {
        self.by_offset.get(&offset)
    }

    /// The offset of the oldest intent that matches.
    pub(crate) fn find(&self, matches: impl Fn(&Intent) -> bool) -> Option<Offset> {
        let found = self.by_offset.iter().find(|(_, intent)| matches(intent));
        found.map(|(offset, _)| *offset)
    }

    /// The oldest intent whose lock on an entry conflicts with the lock `wanted`.
    pub(crate) fn holder(&self, key: &[u8], wanted: Lock) -> Option<Offset> {
        let conflicts = |held: &Lock| wanted.max(*held) == Lock::Exclusive;
        self.find(|intent| intent.entries.get(key).is_some_and(conflicts))
    }

    /// The largest decrease and increase that the open transactions can cause in a counter,
    /// whichever of them commit and in whatever order.
    pub(crate) fn swing(&self, key: &[u8]) -> CounterExtremes {
        let swings = self
            .by_offset
            .values()
            .filter_map(|it| it.counters.get(key));
        swings.fold(CounterExtremes::default(), |all, one| all.plus(*one))
    }

    /// Whether every open transaction can still commit if a counter is at `sum`, and `adds` may follow.
    pub(crate) fn allows(&self, key: &[u8], sum: i64, adds: CounterExtremes) -> bool {
        let all = self.swing(key).plus(adds);
        let keeps_bounds = |intent: &Intent| {
            let others = all.minus(intent.counters.get(key).copied().unwrap_or_default());
            let mut bounds = intent.bounds.get(key).into_iter().flatten();
            bounds.all(|bound| bound.always_holds(sum, others))
        };
        all.fits(sum) && self.by_offset.values().all(keeps_bounds)
    }

    pub(crate) fn admit(&mut self, offset: Offset, intent: Intent) {
        self.by_offset.insert(offset, intent);
    }

    /// Applies a committed `Begin` or marker. A marker releases its transaction's locks.
    pub(crate) fn commit(&mut self, control: Control, offset: Offset, at: TimeMs) {
        let open = self.committed.open(control.producer.id).copied();
        if self.committed.apply(control, offset, at)
            && let Some(ended) = open
        {
            self.by_offset.remove(&ended.offset);
        }
    }

    /// Applies a record of the log. `None` if its writes are malformed.
    pub(crate) fn replay(
        &mut self,
        control: Control,
        writes: &[u8],
        offset: Offset,
        at: TimeMs,
    ) -> Option<()> {
        if let Step::Begin { .. } = control.step {
            self.admit(offset, Intent::decode(writes)?);
        }
        self.commit(control, offset, at);
        Some(())
    }

    /// Forgets the intents at or above `end`, whose write failed.
    pub(crate) fn roll_back(&mut self, end: Offset) {
        self.by_offset.split_off(&end);
    }

    /// Encodes the committed state: first the [`Gate`], then each open transaction's writes with their length. The
    /// result is empty if the shard never took part in a transaction.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        if !self.committed.is_unused() {
            self.committed.put(&mut out);
        }
        for begun in self.committed.iter() {
            let writes = self.get(begun.offset).map(Intent::encode);
            Prefixed::<u32>::put_slice(&writes.unwrap_or_default(), &mut out);
        }
        out
    }

    /// `None` if the bytes are malformed.
    pub(super) fn decode(mut from: &[u8]) -> Option<Self> {
        let mut intents = Self::default();
        if !from.is_empty() {
            intents.committed = Gate::read(&mut from)?;
        }
        for begun in intents.committed.iter() {
            let intent = Prefixed::<u32>::parse(&mut from, Intent::decode)?;
            intents.by_offset.insert(begun.offset, intent);
        }
        Some(intents)
    }
}

#[cfg(test)]
mod tests {
    use felix_model::transaction::{IdHash, ProducerEpoch, Stamp};
    use felix_model::{Generation, ProducerId, ShardIndex};

    use super::*;
    use crate::golden;

    #[test]
    fn an_add_keeps_its_ttl_in_the_log() {
        let add = |ttl_ms| {
            (
                Key::from(b"c".as_slice()),
                Change::Add { delta: -3, ttl_ms },
            )
        };
        let intent = Intent::new(vec![add(Some(7)), add(None)]);
        let encoded = intent.encode();
        assert_eq!(Intent::decode(&encoded).unwrap().writes, intent.writes);
        assert!(Intent::decode(&encoded[..15]).is_none());
    }

    #[test]
    fn every_kind_of_write_keeps_its_bytes() {
        let put = |ttl_ms| Change::Put {
            value: "value".into(),
            ttl_ms,
        };
        let add = |ttl_ms| Change::Add { delta: -3, ttl_ms };
        let changes = [
            put(None),
            put(Some(7)),
            Change::Delete,
            add(None),
            add(Some(8)),
            Change::Check,
        ];
        let intent = Intent::new(
            changes
                .map(|change| (Key::from(b"key".as_slice()), change))
                .into(),
        );
        golden::check("cache-intent", &intent.writes, &intent.encode(), |bytes| {
            Some(Intent::decode(bytes)?.writes)
        });
    }

    #[test]
    fn bounds_on_counters_keep_their_bytes() {
        let bounds = [
            CounterBound::Is(7),
            CounterBound::AtLeast(-1),
            CounterBound::AtMost(9),
        ];
        let writes = bounds.map(|bound| (Key::from(b"key".as_slice()), Change::Bound(bound)));
        let intent = Intent::new(writes.into());
        golden::check(
            "cache-intent-bounds",
            &intent.writes,
            &intent.encode(),
            |bytes| Some(Intent::decode(bytes)?.writes),
        );
    }

    #[test]
    fn open_transactions_keep_their_bytes() {
        let stamp = |end| Stamp {
            generation: Generation(2),
            end: Offset(end),
        };
        let begin = Control {
            producer: ProducerEpoch {
                id: ProducerId(7),
                epoch: 3,
            },
            coordinator: ShardIndex(15),
            number: stamp(40),
            position: stamp(44),
            step: Step::Begin {
                id: IdHash([9; 16]),
                timeout_ms: 60_000,
            },
        };
        let writes = vec![(Key::from(b"key".as_slice()), Change::Delete)];
        let mut intents = Intents::default();
        intents.admit(Offset(5), Intent::new(writes));
        intents.commit(begin, Offset(5), TimeMs(1_000));
        golden::check(
            "cache-intents",
            &format!("{intents:?}"),
            &intents.encode(),
            |bytes| Intents::decode(bytes).map(|intents| format!("{intents:?}")),
        );
    }
}
