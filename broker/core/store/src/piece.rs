//! The format of a piece: blocks of whole batches, then a footer in an envelope.
//!
//! ```text
//! footer:  first offset u64 | blocks u32 | each block | each aborted range                           (big-endian)
//! block:   end offset u64 | largest time i64 | stored length u32 | crc32c of the stored bytes u32
//! aborted: first offset u64 | end offset u64
//! ```
//!
//! Each block begins where the previous one ends, both in offsets and in bytes.

use std::ops::Range;

use bytes::Bytes;
use felix_journal::TimeScope;
use felix_model::batch::checksum;
use felix_model::codec::{self, Field, ToEnd, ValidOffset, layout};
use felix_model::limits::BATCH_BYTES_MAX;
use felix_model::{BatchHeader, Offset, verify_checksum};

use crate::envelope::{Cipher, Envelope, Magic, OVERHEAD};
use crate::error::{Result, StoreError};
use crate::keys::Keys;

/// A piece holds up to this many bytes of batches, or one larger batch.
pub const PIECE_BYTES: usize = 16 << 20;

/// A block holds up to this many bytes of batches, or one larger batch.
pub(crate) const BLOCK_BYTES: u64 = 256 << 10;

/// Enough for a piece of the smallest batches, each aborted on its own.
pub(crate) const FOOTER_BYTES_MAX: u64 = 8 << 20;

const MAGIC: Magic = *b"FXPC";

/// A piece, as its manifest describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PieceRef {
    /// The object's name.
    pub name: String,
    /// The object's size.
    pub bytes: u64,
    /// The offsets that it covers. Its first batch may begin before or after their start.
    pub offsets: Range<Offset>,
}

/// A piece that is ready for upload.
#[derive(Clone, Debug)]
pub struct BuiltPiece {
    /// The object.
    pub bytes: Bytes,
    /// The offsets that it holds.
    pub offsets: Range<Offset>,
    /// The size of its batches.
    pub batch_bytes: u64,
    /// The largest time of its records and transaction markers, or -1.
    pub max_time: i64,
}

/// A batch that was read from a piece.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryBatch {
    /// The batch, as the log had it.
    pub bytes: Bytes,
    /// Whether its transaction was aborted.
    pub is_aborted: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Block {
    pub(crate) number: u32,
    pub(crate) offsets: Range<Offset>,
    pub(crate) position: Range<u64>,
    pub(crate) max_time: i64,
    checksum: u32,
}

impl Block {
    pub(crate) fn bytes(&self) -> u64 {
        self.position.end - self.position.start
    }
}

/// A footer as it is stored.
struct StoredFooter {
    first: Offset,
    blocks: Vec<StoredBlock>,
    aborted: Vec<Range<Offset>>,
}

struct StoredBlock {
    end: Offset,
    max_time: i64,
    bytes: u32,
    checksum: u32,
}

layout! {
    StoredFooter { first as ValidOffset, blocks, aborted as ToEnd<ValidOffset> }
    StoredBlock { end as ValidOffset, max_time, bytes, checksum }
}

/// Collects batches into a piece.
#[derive(Debug)]
pub struct PieceBuilder {
    name: String,
    cipher: Cipher,
    bytes: Vec<u8>,
    batch_bytes: usize,
    blocks: Vec<Block>,
    /// The block that takes the next batch.
    open: Option<Block>,
    aborted: Vec<Range<Offset>>,
}

impl PieceBuilder {
    /// Starts the piece that will be stored as `name`.
    pub fn new(keys: &Keys, name: &str) -> Result<Self> {
        Ok(Self {
            name: name.to_owned(),
            cipher: Cipher::new(keys, name)?,
            bytes: Vec::new(),
            batch_bytes: 0,
            blocks: Vec::new(),
            open: None,
            aborted: Vec::new(),
        })
    }

    /// Builds in the memory of an earlier piece, whose bytes are discarded. Call it before the first [`Self::push`].
    #[must_use]
    pub fn reusing(self, mut bytes: Vec<u8>) -> Self {
        bytes.clear();
        Self { bytes, ..self }
    }

    /// Whether the piece has no batch yet.
    pub fn is_empty(&self) -> bool {
        self.batch_bytes == 0
    }

    /// Whether a batch of this size still fits.
    pub fn has_room(&self, batch_bytes: usize) -> bool {
        self.is_empty() || self.batch_bytes + batch_bytes <= PIECE_BYTES
    }

    /// Adds the next batch. It refuses one that is damaged, out of order or too large.
    pub fn push(&mut self, batch: &Bytes, is_aborted: bool) -> Result<()> {
        let refused = |why: &dyn std::fmt::Display| {
            StoreError::invalid(format!("cannot add a batch to {}: {why}", self.name))
        };
        let header = verify_checksum(batch).map_err(|why| refused(&why))?;
        let offsets = header.base()..header.next_offset();
        let last = self.open.as_ref().or_else(|| self.blocks.last());
        let start = last.map_or(offsets.start, |block| block.offsets.end);
        if offsets.start < start {
            return Err(refused(&"its offset is below the previous batch's end"));
        }
        if header.total_bytes() != batch.len() || !self.has_room(batch.len()) {
            return Err(refused(&"it does not fit"));
        }
        let is_full = |open: &Block| open.bytes() + batch.len() as u64 > BLOCK_BYTES;
        if self.open.as_ref().is_some_and(is_full) {
            self.close_block()?;
        }
        let number = self.blocks.len() as u32;
        let position = self.bytes.len() as u64;
        let open = self.open.get_or_insert(Block {
            number,
            offsets: start..start,
            position: position..position,
            max_time: -1,
            checksum: 0,
        });
        open.offsets.end = offsets.end;
        open.position.end += batch.len() as u64;
        if TimeScope::RecordsAndMarkers.includes(&header, batch) {
            open.max_time = open.max_time.max(header.max_timestamp);
        }
        self.bytes.extend_from_slice(batch);
        self.batch_bytes += batch.len();
        if is_aborted {
            match self.aborted.last_mut() {
                Some(last) if last.end == offsets.start => last.end = offsets.end,
                _ => self.aborted.push(offsets),
            }
        }
        Ok(())
    }

    pub(crate) fn close_block(&mut self) -> Result<()> {
        if let Some(mut block) = self.open.take() {
            let start = block.position.start as usize;
            self.cipher
                .encrypt(block.number.into(), &mut self.bytes, start)?;
            block.position.end = self.bytes.len() as u64;
            block.checksum = checksum(self.bytes.get(start..).unwrap_or_default());
            self.blocks.push(block);
        }
        Ok(())
    }

    /// Adds the footer. It fails if the piece is empty.
    pub fn finish(mut self) -> Result<BuiltPiece> {
        self.close_block()?;
        let (Some(first), Some(last)) = (self.blocks.first(), self.blocks.last()) else {
            return Err(StoreError::invalid(format!("{} has no batch", self.name)));
        };
        let mut bytes = self.bytes;
        let start = bytes.len();
        let blocks = self.blocks.iter().map(|block| StoredBlock {
            end: block.offsets.end,
            max_time: block.max_time,
            bytes: block.bytes() as u32,
            checksum: block.checksum,
        });
        let footer = StoredFooter {
            first: first.offsets.start,
            blocks: blocks.collect(),
            aborted: self.aborted,
        };
        footer.put(&mut bytes);
        self.cipher.seal(&self.name, MAGIC, &mut bytes, start)?;
        let times = self.blocks.iter().map(|block| block.max_time);
        Ok(BuiltPiece {
            bytes: bytes.into(),
            offsets: first.offsets.start..last.offsets.end,
            batch_bytes: self.batch_bytes as u64,
            max_time: times.max().unwrap_or(-1),
        })
    }
}

/// A piece's parsed footer, which is needed to read any of its blocks.
#[derive(Debug)]
pub(crate) struct Footer {
    name: String,
    cipher: Cipher,
    pub(crate) offsets: Range<Offset>,
    pub(crate) blocks: Vec<Block>,
    aborted: Vec<Range<Offset>>,
}

impl Footer {
    /// Parses the footer at the end of `tail`, which is the end of an object of `object_bytes`.
    pub(crate) fn parse(keys: &Keys, name: &str, tail: &[u8], object_bytes: u64) -> Result<Self> {
        let envelope = Envelope::at_end(name, tail)?;
        let (cipher, body) = envelope.open(keys, name, MAGIC)?;
        let footer_bytes = envelope.bytes() as u64;
        let fits = |footer: &Self| {
            let end = footer.blocks.last().map(|block| block.position.end);
            end.is_some_and(|end| end + footer_bytes == object_bytes)
        };
        (footer_bytes <= FOOTER_BYTES_MAX)
            .then(|| Self::parse_body(name, cipher, &body))
            .flatten()
            .filter(fits)
            .ok_or_else(|| StoreError::damaged(name, "its footer does not describe it"))
    }

    fn parse_body(name: &str, cipher: Cipher, body: &[u8]) -> Option<Self> {
        let StoredFooter {
            first,
            blocks: stored_blocks,
            mut aborted,
        } = codec::decode(body)?;
        let mut end = first;
        let mut position = 0;
        let mut blocks = Vec::with_capacity(stored_blocks.len());
        for (stored, number) in stored_blocks.into_iter().zip(0..) {
            let block = Block {
                number,
                offsets: end..stored.end,
                max_time: stored.max_time,
                position: position..position + u64::from(stored.bytes),
                checksum: stored.checksum,
            };
            let sizes = 1..=BATCH_BYTES_MAX as u64 + OVERHEAD;
            if block.offsets.is_empty() || !sizes.contains(&block.bytes()) {
                return None;
            }
            end = block.offsets.end;
            position = block.position.end;
            blocks.push(block);
        }
        let mut floor = first;
        for range in &aborted {
            if range.start < floor || range.is_empty() || range.end > end {
                return None;
            }
            floor = range.end;
        }
        aborted.shrink_to_fit();
        Some(Self {
            name: name.to_owned(),
            cipher,
            offsets: first..end,
            blocks,
            aborted,
        })
    }

    /// Checks that the manifest describes this piece.
    pub(crate) fn check(&self, piece: &PieceRef) -> Result<()> {
        if self.offsets.end == piece.offsets.end {
            return Ok(());
        }
        let found = self.offsets.end;
        let listed = piece.offsets.end;
        let why = format!("it ends at offset {found}, but its manifest says {listed}");
        Err(StoreError::damaged(&self.name, why))
    }

    /// Roughly how much memory it takes.
    pub(crate) fn memory(&self) -> u64 {
        (size_of_val(self.blocks.as_slice()) + size_of_val(self.aborted.as_slice())) as u64
    }

    /// The block that holds `offset`, and all later ones.
    pub(crate) fn blocks_from(&self, offset: Offset) -> &[Block] {
        let earlier = self.blocks.partition_point(|it| it.offsets.end <= offset);
        self.blocks.get(earlier..).unwrap_or_default()
    }

    pub(crate) fn is_aborted(&self, offset: Offset) -> bool {
        let earlier = self.aborted.partition_point(|range| range.end <= offset);
        let next = self.aborted.get(earlier);
        next.is_some_and(|range| range.start <= offset)
    }

    /// Checks and decrypts a block. The result is a sequence of whole batches that fills the block's offsets.
    pub(crate) fn open_block(&self, block: &Block, stored: Vec<u8>) -> Result<Bytes> {
        let damaged = |why| {
            let number = block.number;
            let first = block.offsets.start;
            StoreError::damaged(
                &self.name,
                format!("block {number}, from offset {first}, {why}"),
            )
        };
        if checksum(&stored) != block.checksum {
            return Err(damaged("has a wrong checksum"));
        }
        let plain = self
            .cipher
            .decrypt(&self.name, block.number.into(), stored)?;
        let mut end = block.offsets.start;
        let mut bytes = 0;
        for (header, batch) in batches(plain.clone()) {
            if header.base() < end {
                break;
            }
            end = header.next_offset();
            bytes += batch.len();
        }
        if end != block.offsets.end || bytes != plain.len() {
            return Err(damaged("does not hold the batches that the footer lists"));
        }
        Ok(plain)
    }

    /// Like [`Self::open_block`], given the whole object.
    pub(crate) fn open_block_of(&self, object: &[u8], block: &Block) -> Result<Bytes> {
        let stored = object.get(block.position.start as usize..block.position.end as usize);
        self.open_block(block, stored.unwrap_or_default().to_vec())
    }

    /// Checks every block and batch of the whole object.
    pub(crate) fn verify(&self, object: &[u8]) -> Result<()> {
        for block in &self.blocks {
            for (_, batch) in batches(self.open_block_of(object, block)?) {
                verify_checksum(&batch).map_err(|why| StoreError::damaged(&self.name, why))?;
            }
        }
        Ok(())
    }
}

/// Splits a block into batches.
pub(crate) fn batches(mut block: Bytes) -> impl Iterator<Item = (BatchHeader, Bytes)> {
    std::iter::from_fn(move || {
        let header = BatchHeader::parse(&block).ok()?;
        let bytes = header.total_bytes();
        (bytes <= block.len()).then(|| (header, block.split_to(bytes)))
    })
}

/// Checks every byte of a piece, and returns its offsets.
pub fn verify_piece(keys: &Keys, name: &str, object: &[u8]) -> Result<Range<Offset>> {
    let footer = Footer::parse(keys, name, object, object.len() as u64)?;
    footer.verify(object)?;
    Ok(footer.offsets)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden;

    #[test]
    fn a_piece_keeps_its_bytes() {
        let keys = Keys::default();
        let cipher = || Cipher::derive(&keys, keys.current_id(), [5; 16], "piece").unwrap();
        let mut builder = PieceBuilder {
            cipher: cipher(),
            ..PieceBuilder::new(&keys, "piece").unwrap()
        };
        for (offset, is_aborted) in [(10, false), (12, true)] {
            let mut batch = felix_model::BatchBuilder::new(felix_model::BatchOptions::default());
            batch.push(1_000, None, Some(b"value"), &[]).unwrap();
            let mut batch = batch.finish().unwrap();
            felix_model::patch(&mut batch, Offset(offset), felix_model::Generation(3));
            builder.push(&batch.freeze(), is_aborted).unwrap();
            builder.close_block().unwrap();
        }
        let describe = |footer: Footer| format!("{:?} {:?}", footer.blocks, footer.aborted);
        let written = format!("{:?} {:?}", builder.blocks, builder.aborted);
        let piece = builder.finish().unwrap().bytes;
        golden::check("store-piece", &written, &piece, |piece| {
            Footer::parse(&keys, "piece", piece, piece.len() as u64)
                .ok()
                .map(describe)
        });
        let envelope = Envelope::at_end("piece", &piece).unwrap();
        let (_, footer) = envelope.open(&keys, "piece", MAGIC).unwrap();
        golden::check("store-piece-footer", &written, &footer, |footer| {
            Footer::parse_body("piece", cipher(), footer).map(describe)
        });
    }
}
