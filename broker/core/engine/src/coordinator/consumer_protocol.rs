//! Reads and writes the subscriptions and assignments of Kafka's classic consumers.
//!
//! ```text
//! subscription: version i16, topics [text], user data bytes?, from version 1 owned partitions, later fields
//! assignment:   version i16, partitions, user data bytes?
//! partitions:   [topic text, [partition i32]]
//! [x]: count i32, then the items     text: length i16, UTF-8     bytes?: length i32 (-1: none), content
//! ```

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Bytes, BytesMut};
use felix_model::codec::{Cursor, Field};

use super::assign::Partition;
use super::consumer::{Topic, TopicName};
use crate::membership::Protocol;

/// The version of an assignment that every client can read.
const ASSIGNMENT_VERSION: i16 = 0;
const NO_USER_DATA: i32 = -1;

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
        let version: i16 = from.field()?;
        let mut topics = BTreeMap::new();
        for _ in 0..count(&mut from)? {
            let name: String = from.field()?;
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

    /// Encodes an assignment of the subscribed topics' partitions.
    pub(super) fn assignment(&self, assigned: &BTreeSet<Partition>) -> Bytes {
        let mut topics = Vec::new();
        for (name, (_, topic)) in &self.topics {
            let own = assigned.iter().filter(|it| it.number == topic.number);
            let shards: Vec<u32> = own.map(|it| it.shard).collect();
            if !shards.is_empty() {
                topics.push((name.clone(), shards));
            }
        }
        let mut to = BytesMut::new();
        ASSIGNMENT_VERSION.put(&mut to);
        topics.put(&mut to);
        NO_USER_DATA.put(&mut to);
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
        let _version: i16 = from.field()?;
        Some(Self {
            partitions: partitions(&mut from, find)?,
            has_user_data: count(&mut from)? > 0,
        })
    }
}

fn partitions(from: &mut &[u8], find: FindTopic<'_>) -> Option<BTreeSet<Partition>> {
    let mut partitions = BTreeSet::new();
    for _ in 0..count(from)? {
        let topic = find(&from.field::<String>()?).map(|(_, topic)| topic);
        for _ in 0..count(from)? {
            let shard: u32 = from.field()?;
            if let Some(Topic { number, .. }) = topic.filter(|topic| shard < topic.width) {
                partitions.insert(Partition { number, shard });
            }
        }
    }
    Some(partitions)
}

/// Reads a count or a length. Null is read as 0.
fn count(from: &mut &[u8]) -> Option<usize> {
    Some(usize::try_from(from.field::<i32>()?).unwrap_or(0))
}
