//! Wraps the content of a small file, so that damage and foreign files are detected.

use bytes::BufMut as _;

use super::{Field, decode, encode_array};
use crate::batch::checksum;

const CHECKSUM_BYTES: usize = size_of::<u32>();

/// The frame `magic | body | crc32c u32`. The checksum covers the magic and the body.
#[derive(Clone, Copy, Debug)]
pub struct Envelope {
    magic: &'static [u8],
}

/// The reason why an envelope cannot be opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadEnvelope {
    /// The bytes are damaged or cut short.
    #[error("the checksum is wrong")]
    Checksum,
    /// The bytes are intact, but have another format.
    #[error("the format is unknown")]
    Magic,
}

impl Envelope {
    /// The envelope of a format that has only a checksum.
    pub const WITHOUT_MAGIC: Self = Self::new(b"");

    /// Returns the envelope of the format that begins with `magic`.
    #[must_use]
    pub const fn new(magic: &'static [u8]) -> Self {
        Self { magic }
    }

    /// Encodes a value in the envelope.
    pub fn encode(self, body: &impl Field) -> Vec<u8> {
        self.encode_with(|to| body.put(to))
    }

    /// Encodes the body that `put_body` appends.
    pub fn encode_with(self, put_body: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
        let mut file = self.magic.to_vec();
        put_body(&mut file);
        checksum(&file).put(&mut file);
        file
    }

    /// Encodes a value that always takes `N` bytes with its envelope, without allocating.
    ///
    /// # Panics
    /// If it takes more bytes.
    #[inline]
    pub fn encode_array<const N: usize>(self, body: &impl Field) -> [u8; N] {
        let mut file = [0; N];
        let (content, sum) = file.split_at_mut(N - CHECKSUM_BYTES);
        let mut unwritten = &mut *content;
        unwritten.put_slice(self.magic);
        body.put(&mut unwritten);
        debug_assert!(unwritten.is_empty(), "the file is shorter than {N} bytes");
        sum.copy_from_slice(&encode_array::<CHECKSUM_BYTES>(&checksum(content)));
        file
    }

    /// Checks a file, and returns its body.
    ///
    /// # Errors
    /// The checksum or the magic is wrong.
    #[inline]
    pub fn open(self, file: &[u8]) -> Result<&[u8], BadEnvelope> {
        let (content, _) = file
            .split_last_chunk::<CHECKSUM_BYTES>()
            .filter(|(content, sum)| decode(*sum) == Some(checksum(content)))
            .ok_or(BadEnvelope::Checksum)?;
        content.strip_prefix(self.magic).ok_or(BadEnvelope::Magic)
    }

    /// Decodes a file whose body is one value and nothing more.
    #[inline]
    pub fn decode<T: Field>(self, file: &[u8]) -> Option<T> {
        decode(self.open(file).ok()?)
    }
}
