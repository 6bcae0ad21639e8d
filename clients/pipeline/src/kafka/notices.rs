//! Learns the ids of topics, and where fetching was reset, from librdkafka's log.
//!
//! librdkafka's Rust interface exposes neither. It queues each log line before it fetches the affected records, but
//! another thread reads the lines, so a feed must wait for that thread. librdkafka is linked statically, and the tests
//! of recreated and trimmed topics fail if a new version changes these lines.

use std::collections::BTreeMap;

use crate::record::Partition;

/// The id of a topic that librdkafka has not looked up, or whose broker is older than Kafka 2.8.
const NO_ID: &str = "AAAAAAAAAAAAAAAAAAAAAA";

/// The topic ids and offset resets that librdkafka has logged for one consumer.
#[derive(Default)]
pub(super) struct Notices {
    topic_ids: BTreeMap<String, String>,
    has_recreated_topic: bool,
    /// The offsets of each partition that the broker did not have, in the order of the fetches.
    resets: BTreeMap<Partition, Vec<u64>>,
}

impl Notices {
    /// Parses a log line. Returns whether it reported a topic id or an offset reset.
    pub(super) fn read(&mut self, facility: &str, line: &str) -> bool {
        match facility {
            "METADATA" => self.read_topic_id(line).is_some(),
            "OFFSET" => self.read_reset(line).is_some(),
            _ => false,
        }
    }

    /// `Topic orders changed id from OLD to NEW`
    fn read_topic_id(&mut self, line: &str) -> Option<()> {
        let (before, ids) = line.split_once(" changed id from ")?;
        let (topic, id) = (before.rsplit(' ').next()?, ids.rsplit(' ').next()?);
        if id != NO_ID {
            let known = self.topic_ids.entry(topic.to_owned());
            self.has_recreated_topic |= known.or_insert_with(|| id.to_owned()) != id;
        }
        Some(())
    }

    /// `orders [0]: offset reset (at offset 10 (leader epoch 0), broker 1) to ...`
    fn read_reset(&mut self, line: &str) -> Option<()> {
        let (before, after) = line.split_once("]: offset reset (at offset ")?;
        let (before, index) = before.rsplit_once(" [")?;
        let partition = Partition::new(before.rsplit(' ').next()?, index.parse().ok()?);
        let offset = after.split(' ').next()?.parse().ok()?;
        self.resets.entry(partition).or_default().push(offset);
        Some(())
    }

    /// The first id under which the consumer saw this topic.
    pub(super) fn topic_id(&self, topic: &str) -> Option<&str> {
        self.topic_ids.get(topic).map(String::as_str)
    }

    pub(super) fn has_recreated_topic(&self) -> bool {
        self.has_recreated_topic
    }

    /// The first offset that the broker did not have. Resets at `handled` are discarded.
    pub(super) fn reset(&mut self, partition: &Partition, handled: Option<u64>) -> Option<u64> {
        let resets = self.resets.get_mut(partition)?;
        resets.retain(|offset| Some(*offset) != handled);
        resets.first().copied()
    }

    pub(super) fn forget_reset(&mut self, partition: &Partition) {
        self.resets.remove(partition);
    }
}
