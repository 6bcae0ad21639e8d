//! Reads and writes the subscriptions and assignments of Kafka's classic consumers.
//!
//! ```text
//! subscription: version i16, topics [text], user data bytes?, from version 1 owned partitions, later fields
//! assignment:   version i16, partitions, user data bytes?
//! partitions:   [topic text, [partition i32]]
//! [x]: count i32, then the items     text: length i16, UTF-8     bytes?: length i32 (-1: none), content
//! ```

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::assign::Partition;
use super::change::text;
use super::consumer::{Topic, TopicName};
use super::member_record::{put_count, put_text};
use crate::membership::Protocol;

/// Finds the stream that Kafka clients know by a topic's name.
pub type FindTopic<'a> = &'a dyn Fn(&str) -> Option<(TopicName, Topic)>;

/// A member's topics and owned partitions. Topics that do not exist are left out.
#[derive(Debug)]
pub(super) struct Subscription {
    topics: BTreeMap<String, (TopicName, Topic)>,
    /// Empty for a member that uses eager rebalancing, because it gives up all partitions before it joins.
    pub(super) owned: BTreeSet<Partition>,
}

impl Subscription {
    /// Reads the subscription in a member's first protocol. All of a member's protocols name the same topics.
    pub(super) fn read(protocols: &[Protocol], find: FindTopic<'_>) -> Option<Self> {
        let mut from: &[u8] = &protocols.first()?.metadata;
        let version = from.try_get_i16().ok()?;
        let mut topics = BTreeMap::new();
        for _ in 0..count(&mut from)? {
            let name = text(&mut from).ok()?;
            topics.extend(find(&name).map(|found| (name, found)));
        }
        let user_data = count(&mut from)?;
        from = from.get(user_data..)?;
        // Some clients send version 1 or later but omit the fields of that version.
        let owned = if version >= 1 && !from.is_empty() {
            partitions(&mut from, find)?
        } else {
            BTreeSet::new()
        };
        Some(Self { topics, owned })
    }

    pub(super) fn reads(&self) -> BTreeMap<TopicName, Option<Topic>> {
        let topics = self.topics.values();
        topics
            .map(|(name, topic)| (name.clone(), Some(*topic)))
            .collect()
    }

    /// Encodes an assignment of the subscribed topics' partitions. Uses version 0, which every client can read.
    pub(super) fn assignment(&self, assigned: &BTreeSet<Partition>) -> Bytes {
        let mut topics = Vec::new();
        for (name, (_, topic)) in &self.topics {
            let own = assigned.iter().filter(|it| it.number == topic.number);
            let shards: Vec<u32> = own.map(|it| it.shard).collect();
            if !shards.is_empty() {
                topics.push((name, shards));
            }
        }
        let mut to = BytesMut::new();
        to.put_i16(0);
        put_count(&mut to, topics.len());
        for (name, shards) in topics {
            put_text(&mut to, name);
            put_count(&mut to, shards.len());
            shards.into_iter().for_each(|shard| to.put_u32(shard));
        }
        to.put_i32(-1);
        to.freeze()
    }
}

/// A member's assignment, as the leader of a classic group encoded it.
#[derive(Debug, Default)]
pub(super) struct Assignment {
    pub(super) partitions: BTreeSet<Partition>,
    pub(super) has_user_data: bool,
}

impl Assignment {
    pub(super) fn read(mut from: &[u8], find: FindTopic<'_>) -> Option<Self> {
        if from.is_empty() {
            return Some(Self::default());
        }
        from.try_get_i16().ok()?;
        Some(Self {
            partitions: partitions(&mut from, find)?,
            has_user_data: count(&mut from)? > 0,
        })
    }
}

fn partitions(from: &mut &[u8], find: FindTopic<'_>) -> Option<BTreeSet<Partition>> {
    let mut partitions = BTreeSet::new();
    for _ in 0..count(from)? {
        let topic = find(&text(from).ok()?).map(|(_, topic)| topic);
        for _ in 0..count(from)? {
            let shard = from.try_get_u32().ok()?;
            if let Some(Topic { number, .. }) = topic.filter(|topic| shard < topic.width) {
                partitions.insert(Partition { number, shard });
            }
        }
    }
    Some(partitions)
}

/// Reads a count or a length. Null is read as 0.
fn count(from: &mut &[u8]) -> Option<usize> {
    Some(usize::try_from(from.try_get_i32().ok()?).unwrap_or(0))
}
