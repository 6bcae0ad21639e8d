//! Lists a shard's aborted transactions. The newest are in memory, and the older ones in files.
//!
//! ```text
//! file:  magic "FXA1" | block | entries, sorted | crc32c u32                                     (big-endian)
//! block: first u64 | first marker u64 | end u64 | id u32
//! entry: producer u64 | the marker's offset u64 | the offset at which the transaction began u64
//! ```

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use felix_model::batch::checksum;
use felix_model::codec::{Counted, Cursor, Encoding, Envelope, Field, Length, ToEnd, layout};
use felix_model::transaction::{Control, Outcome, Step};
use felix_model::{BatchHeader, Offset, ProducerId, TimeMs};

use super::gate::Gate;

/// How many aborted transactions are archived in one file. A file takes 192 KiB. It is loaded whenever the part of the
/// log that it covers is read.
pub const BLOCK_ABORTS: usize = 8192;

const FILE: Envelope = Envelope::new(b"FXA1");

/// One aborted transaction. Entries sort by their producer, and then by their marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    producer: ProducerId,
    marker: Offset,
    /// The offset at which the transaction began.
    first: Offset,
}

layout! {
    Entry { producer, marker, first }
    AbortBlock { first, first_marker, end, id }
}

/// A log's aborted transactions. Transactions that wrote no records are left out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Aborts {
    /// The offset at which each recently aborted transaction began, keyed by its producer and the offset of its marker.
    recent: BTreeMap<(ProducerId, Offset), Offset>,
    /// The archived aborts, oldest first. Each block is paired with the lowest offset at which a transaction began, in
    /// that block or any later one.
    blocks: Vec<(AbortBlock, Offset)>,
    compacted_to: Offset,
}

/// Describes one file of archived aborts, which are no longer in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AbortBlock {
    first: Offset,
    first_marker: Offset,
    end: Offset,
    /// A checksum of the entries. It detects a stale file that was written when the log had different records at these
    /// offsets.
    id: u32,
}

/// The aborts of one block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AbortList {
    block: AbortBlock,
    entries: Vec<Entry>,
}

/// Rebuilds a block's list from the log.
///
/// The replay looks only at control records. It cannot rely on the aborted records themselves, because compaction may
/// remove them after a reader has loaded them. Their markers stay in the log for much longer.
#[derive(Debug)]
pub struct AbortReplay {
    list: AbortList,
    gate: Gate,
    /// The offset of each producer's last `Begin` or marker.
    last_control: BTreeMap<ProducerId, Offset>,
}

impl Aborts {
    /// Whether a batch belongs to an aborted transaction that is not archived yet. The caller must also check any
    /// blocks that [`Self::blocks_over`] returns. There are no such blocks for a batch that the shard has in memory.
    pub fn is_recent(&self, batch: &BatchHeader) -> bool {
        let Some(producer) = writer(batch) else {
            return false;
        };
        let later = (producer, batch.base())..=(producer, Offset::MAX);
        let next = self.recent.range(later).next();
        next.is_some_and(|(_, first)| *first <= batch.base())
    }

    /// The blocks whose aborted transactions may include the batch at `offset`.
    pub fn blocks_over(&self, offset: Offset) -> impl Iterator<Item = AbortBlock> {
        let earlier = self.blocks.partition_point(|(it, _)| it.end <= offset);
        let later = self.blocks.iter().skip(earlier);
        let near = later.take_while(move |(_, lowest)| *lowest <= offset);
        near.map(|it| it.0).filter(move |it| it.first <= offset)
    }

    /// All blocks, oldest first.
    pub fn blocks(&self) -> impl Iterator<Item = AbortBlock> {
        self.blocks.iter().map(|it| it.0)
    }

    /// Aborts below this offset may have been forgotten, because compaction has removed their records. This list is
    /// therefore incomplete for a copy of the log that still has those records.
    pub fn compacted_to(&self) -> Offset {
        self.compacted_to
    }

    /// The oldest aborts in memory, if enough of them ended below `offset` to fill a block.
    pub(crate) fn next_list(&self, offset: Offset) -> Option<AbortList> {
        if self.recent.len() < BLOCK_ABORTS {
            return None;
        }
        let all = self.recent.iter();
        let ended = all.filter(|((_, marker), _)| *marker < offset);
        let entries = ended.map(|(&(producer, marker), &first)| Entry {
            producer,
            marker,
            first,
        });
        let mut entries: Vec<Entry> = entries.collect();
        if entries.len() < BLOCK_ABORTS {
            return None;
        }
        let (_, last, _) =
            entries.select_nth_unstable_by_key(BLOCK_ABORTS - 1, |entry| entry.marker);
        let end = last.marker.plus(1);
        entries.truncate(BLOCK_ABORTS);
        entries.sort_unstable();
        let mut bytes = Vec::new();
        <ToEnd>::put(&entries, &mut bytes);
        let block = AbortBlock {
            first: entries.iter().map(|entry| entry.first).min()?,
            first_marker: entries.iter().map(|entry| entry.marker).min()?,
            end,
            id: checksum(&bytes),
        };
        Some(AbortList { block, entries })
    }

    /// Drops the aborts that [`Self::next_list`] last returned from memory, and keeps their block instead.
    pub(super) fn archive(&mut self, block: AbortBlock) {
        self.recent.retain(|(_, marker), _| *marker >= block.end);
        let earlier = self.blocks.iter_mut().rev().map(|(_, lowest)| lowest);
        for lowest in earlier.take_while(|lowest| **lowest > block.first) {
            *lowest = block.first;
        }
        self.blocks.push((block, block.first));
    }

    pub(super) fn insert(&mut self, producer: ProducerId, first: Offset, marker: Offset) {
        self.recent.insert((producer, marker), first);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.recent.is_empty() && self.blocks.is_empty()
    }

    /// Forgets the aborts that ended below `offset`.
    pub(super) fn forget(&mut self, offset: Offset) {
        self.recent.retain(|(_, marker), _| *marker >= offset);
        self.blocks.retain(|(block, _)| block.end > offset);
    }

    pub(super) fn forget_compacted(&mut self, offset: Offset) {
        self.compacted_to = self.compacted_to.max(offset);
        self.forget(offset);
    }

    /// Appends the aborts to a snapshot: `compacted to u64 | count u64, each: entry | count u64, each: block`.
    pub(super) fn put(&self, to: &mut Vec<u8>) {
        self.compacted_to.put(to);
        Counted::<u64>::put(&self.recent, to);
        u64::put_length(self.blocks.len(), to);
        self.blocks().for_each(|block| block.put(to));
    }

    pub(super) fn read(from: &mut &[u8]) -> Option<Self> {
        let compacted_to = from.field()?;
        let recent = Counted::<u64>::read(from)?;
        let blocks: Vec<AbortBlock> = Counted::<u64>::read(from)?;
        let mut read = Self::default();
        blocks.into_iter().for_each(|block| read.archive(block));
        Some(Self {
            recent,
            compacted_to,
            ..read
        })
    }
}

impl AbortBlock {
    /// The range of offsets that holds all batches of the block's transactions.
    pub fn offsets(&self) -> Range<Offset> {
        self.first..self.end
    }
}

impl AbortList {
    /// The block that describes this list.
    pub fn block(&self) -> AbortBlock {
        self.block
    }

    /// Whether a batch belongs to one of the listed transactions.
    pub fn contains(&self, batch: &BatchHeader) -> bool {
        let Some(writer) = writer(batch) else {
            return false;
        };
        let base = batch.base();
        let earlier = self
            .entries
            .partition_point(|entry| (entry.producer, entry.marker) < (writer, base));
        let next = self.entries.get(earlier);
        next.is_some_and(|entry| entry.producer == writer && entry.first <= base)
    }

    /// Encodes the list as the contents of a file.
    pub fn encode(&self) -> Vec<u8> {
        FILE.encode_with(|to| {
            self.block.put(to);
            <ToEnd>::put(&self.entries, to);
        })
    }

    /// Reads a block's file. `None` if it is damaged or belongs to another block.
    pub fn decode(block: AbortBlock, file: &[u8]) -> Option<Self> {
        let mut from = FILE.open(file).ok()?;
        from.constant(&block)?;
        let entries = from.whole_fields().collect();
        Some(Self { block, entries })
    }
}

impl AbortReplay {
    /// Starts a replay of [`AbortBlock::offsets`].
    pub fn new(block: AbortBlock) -> Self {
        let entries = Vec::new();
        Self {
            list: AbortList { block, entries },
            gate: Gate::default(),
            last_control: BTreeMap::new(),
        }
    }

    /// Applies the log's next batch.
    pub fn observe(&mut self, header: &BatchHeader, batch: &Bytes) {
        if !header.is_control() {
            return;
        }
        let block = self.list.block;
        let offset = header.base();
        let applies = |control: &Control| self.gate.apply(*control, offset, TimeMs::ZERO);
        let Some(control) = Control::parse(batch).filter(applies) else {
            return;
        };
        let producer = control.producer.id;
        // The transaction began at the producer's previous control record. If retention has removed that `Begin`, use
        // the block's start.
        let first = self.last_control.insert(producer, offset);
        let first = first.unwrap_or(block.first);
        if control.step == Step::Marker(Outcome::Abort) && offset >= block.first_marker {
            self.list.entries.push(Entry {
                producer,
                marker: offset,
                first,
            });
        }
    }

    /// Returns the list.
    pub fn finish(mut self) -> AbortList {
        self.list.entries.sort_unstable();
        self.list
    }
}

/// The producer of a batch that holds a transaction's records.
fn writer(batch: &BatchHeader) -> Option<ProducerId> {
    let is_write = batch.is_transactional() && !batch.is_control();
    batch.producer().filter(|_| is_write)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden;

    const BLOCK: AbortBlock = AbortBlock {
        first: Offset(10),
        first_marker: Offset(12),
        end: Offset(21),
        id: 77,
    };

    #[test]
    fn the_aborts_of_a_snapshot_keep_their_bytes() {
        let mut aborts = Aborts::default();
        aborts.forget_compacted(Offset(5));
        aborts.archive(BLOCK);
        aborts.insert(ProducerId(7), Offset(30), Offset(33));
        let mut encoded = Vec::new();
        aborts.put(&mut encoded);
        golden::check("aborts-in-snapshot", &aborts, &encoded, |mut bytes| {
            Aborts::read(&mut bytes)
        });
    }

    #[test]
    fn a_file_of_aborts_keeps_its_bytes() {
        let entry = |producer, marker, first| Entry {
            producer: ProducerId(producer),
            marker: Offset(marker),
            first: Offset(first),
        };
        let list = AbortList {
            block: BLOCK,
            entries: vec![entry(7, 12, 10), entry(8, 20, 15)],
        };
        golden::check("aborts-file", &list, &list.encode(), |file| {
            AbortList::decode(BLOCK, file)
        });
    }
}
