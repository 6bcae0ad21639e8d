//! Decompresses records, and enforces the size limits in [`crate::limits`]. This module never reserves more memory than
//! the compressed bytes could expand to.

use std::fmt;
use std::io::{self, Read};

use bytes::Bytes;
use flate2::bufread::MultiGzDecoder;

use super::varint::{RecordFields as _, VARINT_BYTES_MAX};
use super::{BatchRefused, Compression};
use crate::limits::{
    UNPACKED_BYTES_FREE, UNPACKED_BYTES_MAX, UNPACKED_RATIO_MAX, ZSTD_WINDOW_LOG_MAX,
};

mod blocks;
mod lz4;
mod snappy;

use blocks::BlockReader;

/// The bytes requested from a codec in one read.
const STEP_BYTES: usize = 16 * 1024;

/// The limit on the decompressed size, for an input of `packed` bytes.
fn limit_for(packed: usize) -> usize {
    packed
        .saturating_mul(UNPACKED_RATIO_MAX)
        .clamp(UNPACKED_BYTES_FREE, UNPACKED_BYTES_MAX)
}

/// Decompresses all of `packed` into one buffer, which grows with the output.
pub(super) fn unpack(codec: Compression, packed: &[u8]) -> Result<Bytes, BatchRefused> {
    let mut source = Unpacker::new(codec, packed)?;
    // Reserve four times the input. Little of that is wasted, because most batches expand by more.
    let mut out = Vec::with_capacity(packed.len().saturating_mul(4).min(UNPACKED_BYTES_MAX));
    while source.read_to(&mut out, STEP_BYTES)? > 0 {}
    Ok(Bytes::from(out))
}

/// Decompresses one block, and enforces the size limit.
struct Unpacker<'a> {
    codec: Compression,
    source: Box<dyn Read + 'a>,
    packed: usize,
    unpacked: usize,
    limit: usize,
}

impl<'a> Unpacker<'a> {
    fn new(codec: Compression, packed: &'a [u8]) -> Result<Self, BatchRefused> {
        let limit = limit_for(packed.len());
        let source: Box<dyn Read + 'a> = match codec {
            Compression::None => Box::new(packed),
            Compression::Gzip => Box::new(MultiGzDecoder::new(packed)),
            Compression::Snappy => Box::new(BlockReader::new(snappy::Blocks::new(packed, limit))),
            Compression::Lz4 => Box::new(BlockReader::new(lz4::Blocks::new(packed))),
            Compression::Zstd => Box::new(zstd_reader(packed).map_err(|_| undecodable(codec))?),
        };
        Ok(Self {
            codec,
            source,
            packed: packed.len(),
            unpacked: 0,
            limit,
        })
    }

    /// Appends up to `bytes` decompressed bytes to `out`, and returns how many. Returns 0 at the end of the input.
    fn read_to(&mut self, out: &mut Vec<u8>, bytes: usize) -> Result<usize, BatchRefused> {
        let start = out.len();
        out.resize(start + bytes, 0);
        let space = out.get_mut(start..).unwrap_or_default();
        let outcome = self.source.read(space).map_err(|why| self.refusal(&why));
        out.truncate(start + outcome.as_ref().map_or(0, |read| *read));
        let read = outcome?;
        self.unpacked += read;
        if self.unpacked > self.limit {
            Err(self.bomb())
        } else {
            Ok(read)
        }
    }

    fn refusal(&self, why: &io::Error) -> BatchRefused {
        if why.kind() == blocks::OVER_LIMIT {
            self.bomb()
        } else {
            undecodable(self.codec)
        }
    }

    fn bomb(&self) -> BatchRefused {
        BatchRefused::Bomb {
            compressed: self.packed,
            limit: self.limit,
        }
    }
}

impl fmt::Debug for Unpacker<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Unpacker")
            .field("codec", &self.codec)
            .field("packed", &self.packed)
            .field("unpacked", &self.unpacked)
            .field("limit", &self.limit)
            .finish_non_exhaustive()
    }
}

fn undecodable(codec: Compression) -> BatchRefused {
    BatchRefused::Undecodable {
        codec: codec.as_str(),
    }
}

/// Creates a zstd decoder with a limited window size. The decoder allocates a frame's whole window before it produces
/// any output, so limiting the output alone would not bound memory.
fn zstd_reader(packed: &[u8]) -> io::Result<zstd::stream::read::Decoder<'static, &[u8]>> {
    let mut decoder = zstd::stream::read::Decoder::with_buffer(packed)?;
    decoder.window_log_max(ZSTD_WINDOW_LOG_MAX)?;
    Ok(decoder)
}

/// A sliding window over the decompressed records.
///
/// ```text
///            start
///   |  seen    |  visible        |  not yet unpacked …
///   '------- buffer -------------'
/// ```
#[derive(Debug)]
pub(super) struct Window<'a> {
    source: Unpacker<'a>,
    buffer: Vec<u8>,
    start: usize,
}

impl<'a> Window<'a> {
    pub(super) fn new(codec: Compression, packed: &'a [u8]) -> Result<Self, BatchRefused> {
        Ok(Self {
            source: Unpacker::new(codec, packed)?,
            buffer: Vec::new(),
            start: 0,
        })
    }

    /// Decompresses and returns enough bytes to cover the next record, or all that remain if it is truncated.
    pub(super) fn show_record(&mut self) -> Result<&[u8], BatchRefused> {
        self.show(VARINT_BYTES_MAX)?;
        let mut head = self.visible();
        let before = head.len();
        // An invalid or negative length is not an error here. The caller reports it when it decodes the record.
        let length = head
            .varint()
            .ok()
            .and_then(|length| usize::try_from(length).ok());
        let field = before - head.len();
        self.show(length.unwrap_or(0).saturating_add(field))?;
        Ok(self.visible())
    }

    /// Skips bytes that have been read.
    pub(super) fn advance(&mut self, bytes: usize) {
        self.start = self.start.saturating_add(bytes).min(self.buffer.len());
    }

    /// The number of decompressed bytes that are buffered and unread. It is 0 only at the end of the input.
    pub(super) fn left(&mut self) -> Result<usize, BatchRefused> {
        self.show(1)?;
        Ok(self.visible().len())
    }

    fn visible(&self) -> &[u8] {
        self.buffer.get(self.start..).unwrap_or_default()
    }

    /// Decompresses until at least `bytes` unread bytes are buffered, or the input ends. `bytes` comes from untrusted
    /// input, so that much memory is not reserved in advance.
    fn show(&mut self, bytes: usize) -> Result<(), BatchRefused> {
        while self.visible().len() < bytes {
            // Discarding consumed bytes shifts the rest of the buffer. Wait until half of it is consumed, so that each
            // byte is shifted only once on average.
            if self.start >= STEP_BYTES && self.start * 2 >= self.buffer.len() {
                self.buffer.drain(..self.start);
                self.start = 0;
            }
            if self.source.read_to(&mut self.buffer, STEP_BYTES)? == 0 {
                return Ok(());
            }
        }
        Ok(())
    }
}
