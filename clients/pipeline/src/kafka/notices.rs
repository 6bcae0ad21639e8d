//! Learns topic ids and offset resets by parsing librdkafka's log, because its Rust interface exposes neither.
//!
//! librdkafka queues each log line before it fetches the affected records. Another thread parses the lines, so a feed
//! must wait for that thread before it trusts its records.
//!
//! librdkafka is linked statically. If a new version changes these lines, the tests of recreated and trimmed topics
//! fail.

use std::collections::BTreeMap;

use crate::record::Partition;

/// The id of a topic that librdkafka has not looked up, or whose broker is older than Kafka 2.8.
const NO_ID: &str = "AAAAAAAAAAAAAAAAAAAAAA";

/// The topic ids and offset resets that librdkafka has logged for one consumer.
#[derive(Default)]
pub(super) struct Notices {
    topic_ids: BTreeMap<String, String>,
    has_recreated_topic: bool,
    /// For each partition, the out-of-range offsets that made librdkafka reset its position, earliest reset first.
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

    /// Parses a line such as `Topic orders changed id from OLD to NEW`.
    fn read_topic_id(&mut self, line: &str) -> Option<()> {
        let (before, ids) = line.split_once(" changed id from ")?;
        let topic = before.rsplit(' ').next()?;
        let id = ids.rsplit(' ').next()?;
        if id != NO_ID {
            let known = self.topic_ids.entry(topic.to_owned());
            self.has_recreated_topic |= known.or_insert_with(|| id.to_owned()) != id;
        }
        Some(())
    }

    /// Parses a line such as `orders [0]: offset reset (at offset 10 (leader epoch 0), broker 1) to ...`.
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

    /// The offset of the partition's earliest reset. Discards any resets at the offset `handled` first.
    pub(super) fn reset(&mut self, partition: &Partition, handled: Option<u64>) -> Option<u64> {
        let resets = self.resets.get_mut(partition)?;
        resets.retain(|offset| Some(*offset) != handled);
        resets.first().copied()
    }

    pub(super) fn forget_reset(&mut self, partition: &Partition) {
        self.resets.remove(partition);
    }
}
