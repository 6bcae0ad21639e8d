//! Encodes the record of one member of a KIP-848 or native group.
//!
//! ```text
//! flags u8 (1 instance, 2 rack, 4 assignor, 8 away, 16 range, 32 native, 64 classic, 128 pattern), instance text,
//! rack text, rebalance_ms u64, client text, host text, epoch u32, epoch_before u32,
//! reads u32 times: namespace text, stream text, is_known u8, number u64 and width u32 if so,
//! then the assigned, revoking and target partitions, each:
//! streams u32 times: number u64, shards u32 times: shard u32
//! then for a native member: session timeout ms u64, epoch of its join u32
//! then for a member of the classic protocol: see `classic_record.rs`
//! then for a member with a pattern: pattern text, matches u32 times: namespace text, stream text
//! text: length u16, UTF-8
//! ```
//!
//! A text field is present only if its flag is set.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BufMut;
use felix_model::codec::{Cursor, Field, layout};

use super::assign::{Assignor, Partition};
use super::consumer::{MemberRecord, NativeSession, Pattern, Topic, TopicName};

const INSTANCE: u8 = 1;
const RACK: u8 = 2;
const ASSIGNOR: u8 = 4;
const AWAY: u8 = 8;
const RANGE: u8 = 16;
const NATIVE: u8 = 32;
const CLASSIC: u8 = 64;
const PATTERN: u8 = 128;

layout! {
    TopicName { namespace, stream }
    Topic { number, width }
    NativeSession { timeout_ms, joined }
    Pattern { text, matches }
}

impl Field for MemberRecord {
    fn put(&self, to: &mut impl BufMut) {
        flags(self).put(to);
        if let Some(instance) = &self.instance {
            instance.put(to);
        }
        if let Some(rack) = &self.rack {
            rack.put(to);
        }
        self.rebalance_ms.put(to);
        self.client.put(to);
        self.host.put(to);
        self.epoch.put(to);
        self.epoch_before.put(to);
        self.reads.put(to);
        for partitions in [&self.assigned, &self.revoking, &self.target] {
            put_partitions(partitions, to);
        }
        if let Some(native) = &self.native {
            native.put(to);
        }
        if let Some(classic) = &self.classic {
            classic.put(to);
        }
        if let Some(pattern) = &self.pattern {
            pattern.put(to);
        }
    }

    fn read(from: &mut impl Cursor) -> Option<Self> {
        let flags: u8 = from.field()?;
        let has = |flag| flags & flag != 0;
        let assignor = if has(RANGE) {
            Assignor::Range
        } else {
            Assignor::Uniform
        };
        Some(Self {
            assignor: has(ASSIGNOR).then_some(assignor),
            is_away: has(AWAY),
            instance: from.field_if(has(INSTANCE))?,
            rack: from.field_if(has(RACK))?,
            rebalance_ms: from.field()?,
            client: from.field()?,
            host: from.field()?,
            epoch: from.field()?,
            epoch_before: from.field()?,
            reads: from.field()?,
            assigned: read_partitions(from)?,
            revoking: read_partitions(from)?,
            target: read_partitions(from)?,
            native: from.field_if(has(NATIVE))?,
            classic: from.field_if(has(CLASSIC))?.map(Box::new),
            pattern: from.field_if(has(PATTERN))?.map(Box::new),
        })
    }
}

fn flags(member: &MemberRecord) -> u8 {
    let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
    flag(member.instance.is_some(), INSTANCE)
        | flag(member.rack.is_some(), RACK)
        | flag(member.assignor.is_some(), ASSIGNOR)
        | flag(member.is_away, AWAY)
        | flag(member.native.is_some(), NATIVE)
        | flag(member.classic.is_some(), CLASSIC)
        | flag(member.pattern.is_some(), PATTERN)
        | flag(member.assignor == Some(Assignor::Range), RANGE)
}

fn put_partitions(partitions: &BTreeSet<Partition>, to: &mut impl BufMut) {
    let mut streams: BTreeMap<u64, Vec<u32>> = BTreeMap::new();
    for partition in partitions {
        let shards = streams.entry(partition.number).or_default();
        shards.push(partition.shard);
    }
    streams.put(to);
}

fn read_partitions(from: &mut impl Cursor) -> Option<BTreeSet<Partition>> {
    let mut partitions = BTreeSet::new();
    for (number, shards) in from.field::<Vec<(u64, Vec<u32>)>>()? {
        partitions.extend(shards.into_iter().map(|shard| Partition { number, shard }));
    }
    Some(partitions)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::super::{Change, ClassicSession, GroupId};
    use super::*;
    use crate::membership::Protocol;

    fn some_partitions() -> impl Strategy<Value = BTreeSet<Partition>> {
        let partition = (0..3_u64, any::<u32>());
        let partition = partition.prop_map(|(number, shard)| Partition { number, shard });
        prop::collection::btree_set(partition, 0..6)
    }

    fn members() -> impl Strategy<Value = MemberRecord> {
        let topic = (any::<u64>(), any::<u32>());
        let topic = topic.prop_map(|(number, width)| Topic { number, width });
        let name = ("[a-z]{0,3}", "[ä-ü]{1,3}");
        let name = name.prop_map(|(namespace, stream)| TopicName { namespace, stream });
        let reads = prop::collection::btree_map(name, prop::option::of(topic), 0..4);
        let assignor = prop_oneof![Just(Assignor::Uniform), Just(Assignor::Range)];
        let texts = (
            prop::option::of("[a-z]{1,4}"),
            prop::option::of(".{0,4}"),
            ".{0,4}",
            ".{0,4}",
        );
        let sets = (some_partitions(), some_partitions(), some_partitions());
        let rest = (
            reads,
            prop::option::of(assignor),
            any::<(u64, u32, u32, bool)>(),
        );
        (texts, sets, rest).prop_map(|(texts, sets, (reads, assignor, numbers))| MemberRecord {
            instance: texts.0.map(Into::into),
            rack: texts.1,
            rebalance_ms: numbers.0,
            pattern: (numbers.2 % 2 == 0).then(|| {
                Box::new(Pattern {
                    text: "a.*".to_owned(),
                    matches: reads.keys().cloned().collect(),
                })
            }),
            reads,
            assignor,
            client: texts.2,
            host: texts.3,
            epoch: numbers.1,
            epoch_before: numbers.2,
            is_away: numbers.3,
            assigned: sets.0,
            revoking: sets.1,
            target: sets.2,
            native: numbers.3.then_some(NativeSession {
                timeout_ms: numbers.0,
                joined: numbers.2,
            }),
            classic: (numbers.1 % 2 == 0).then(|| {
                Box::new(ClassicSession {
                    timeout_ms: numbers.0,
                    protocols: vec![Protocol {
                        name: "range".into(),
                        metadata: "topics".into(),
                    }],
                    assignment: "partitions".into(),
                })
            }),
        })
    }

    proptest! {
        #[test]
        fn a_member_record_round_trips_and_is_refused_if_truncated(
            kept in members(),
            cut: prop::sample::Index,
        ) {
            let group_id = GroupId { tenant: "t".to_owned(), group: "g".to_owned() };
            let change = Change::Member { group_id, member: "m".into(), kept: Some(kept) };
            let value = change.value().unwrap_or_default();
            let read = Change::read(&change.key(), Some(&value));
            prop_assert_eq!(read.as_ref(), Ok(&change));
            let short: Bytes = value.slice(..cut.index(value.len()));
            prop_assert!(Change::read(&change.key(), Some(&short)).is_err());
        }
    }
}
