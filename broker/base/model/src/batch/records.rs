//! Iterates over the records of a batch.

use std::fmt;

use bytes::Bytes;

use super::record::{RecordRef, Walk};
use super::unpack::unpack;
use super::varint::RecordFields as _;
use super::{BatchHeader, BatchRefused, Compression, HEADER_BYTES};
use crate::Offset;
use crate::native::split_whole;

/// A record. Key, value and headers share memory with the batch or its decompressed copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The record's offset in the shard.
    pub offset: Offset,
    /// The creation or append time in milliseconds, or -1 if the producer gave none.
    pub timestamp_ms: i64,
    /// The key for routing and compaction.
    pub key: Option<Bytes>,
    /// The payload; `None` is a tombstone.
    pub value: Option<Bytes>,
    /// The user's headers. In a batch marked [`super::ATTR_INTERNAL`], only an idempotent publish has them here.
    pub headers: Headers,
    /// The broker's internal headers. Empty unless the batch is marked internal, so a user's header can never pass for
    /// an internal one.
    pub internal: Headers,
}

/// A record's headers, decoded lazily. A record may have hundreds of thousands of headers, so nothing is allocated for
/// them up front.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Headers {
    /// The encoded headers, without the count. They were validated, so reading them cannot fail.
    encoded: Bytes,
    count: u32,
}

impl Headers {
    /// The number of headers.
    #[must_use]
    pub fn len(&self) -> usize {
        self.count as usize
    }

    /// Whether there are no headers.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Keys and values in the order they were given; a key may occur more than once.
    #[must_use]
    pub fn iter(&self) -> HeadersIter<'_> {
        HeadersIter {
            headers: self,
            rest: &self.encoded,
            left: self.count,
        }
    }

    /// The value of the last header with this key, which is the one that Kafka clients use. Returns `None` if there is
    /// no such header, and `Some(None)` if its value is null.
    #[must_use]
    pub fn last(&self, key: &[u8]) -> Option<Option<Bytes>> {
        self.iter()
            .filter(|(found, _)| found == key)
            .map(|(_, value)| value)
            .last()
    }
}

impl Record {
    /// Copies the record into its own memory, so that one small record does not keep a large batch alive.
    #[must_use]
    pub fn detached(&self) -> Self {
        let copy = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
        let headers = |headers: &Headers| Headers {
            encoded: copy(&headers.encoded),
            count: headers.count,
        };
        Self {
            offset: self.offset,
            timestamp_ms: self.timestamp_ms,
            key: self.key.as_ref().map(copy),
            value: self.value.as_ref().map(copy),
            headers: headers(&self.headers),
            internal: headers(&self.internal),
        }
    }
}

impl fmt::Debug for Headers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl<'a> IntoIterator for &'a Headers {
    type Item = (Bytes, Option<Bytes>);
    type IntoIter = HeadersIter<'a>;

    fn into_iter(self) -> HeadersIter<'a> {
        self.iter()
    }
}

/// Reads [`Headers`] one by one.
#[derive(Clone, Debug)]
pub struct HeadersIter<'a> {
    headers: &'a Headers,
    rest: &'a [u8],
    left: u32,
}

impl Iterator for HeadersIter<'_> {
    type Item = (Bytes, Option<Bytes>);

    fn next(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        let key = self.rest.nullable().ok()??;
        let value = self.rest.nullable().ok()?;
        let shared = |slice| self.headers.encoded.slice_ref(slice);
        Some((shared(key), value.map(shared)))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left as usize, Some(self.left as usize))
    }
}

impl ExactSizeIterator for HeadersIter<'_> {}

/// Reads the records of a batch in order, and decompresses them if necessary.
///
/// It does not check the checksum, because callers have usually verified the batch on arrival or when reading
/// it from disk. Any input yields records or an error, never a panic.
#[derive(Clone, Debug)]
pub struct Records {
    header: BatchHeader,
    body: Body,
}

impl Records {
    /// Prepares to read the batch at the front of `batch`. Uncompressed records are read in place. Compressed
    /// ones are decompressed here, within the bounds of [`crate::limits`].
    ///
    /// # Errors
    /// When the header is invalid, the batch is truncated, or the records cannot be decompressed.
    pub fn new(batch: &Bytes) -> Result<Self, BatchRefused> {
        let header = BatchHeader::parse(batch)?;
        Ok(Self {
            header,
            body: Body::new(&header, batch)?,
        })
    }

    /// The batch's header.
    #[must_use]
    pub fn header(&self) -> &BatchHeader {
        &self.header
    }
}

impl Iterator for Records {
    type Item = Result<Record, BatchRefused>;

    fn next(&mut self) -> Option<Self::Item> {
        let Body { bytes, progress } = &mut self.body;
        let record = match progress.next(bytes)? {
            Ok(record) => record,
            Err(why) => return Some(Err(why)),
        };
        let shared = |slice| bytes.slice_ref(slice);
        let ours = Headers {
            encoded: shared(record.headers),
            count: record.header_count,
        };
        let (headers, internal) = if !self.header.is_internal() {
            (ours, Headers::default())
        } else if let Some((_, users)) = split_whole(record.headers) {
            let encoded = shared(users);
            let count = record.header_count.saturating_sub(1);
            (Headers { encoded, count }, Headers::default())
        } else {
            (Headers::default(), ours)
        };
        Some(Ok(Record {
            offset: self.header.base().plus(u64::from(record.offset_delta)),
            timestamp_ms: record.timestamp_ms,
            key: record.key.map(shared),
            value: record.value.map(shared),
            headers,
            internal,
        }))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        // Add one, because the iterator may yield an error after the last record.
        (0, Some(self.body.progress.walk.left() as usize + 1))
    }
}

/// A batch's decompressed records, without the batch's header.
#[derive(Clone, Debug)]
pub(crate) struct Body {
    pub(crate) bytes: Bytes,
    pub(crate) progress: Progress,
}

impl Body {
    pub(crate) fn new(header: &BatchHeader, batch: &Bytes) -> Result<Self, BatchRefused> {
        let need = header.total_bytes();
        if batch.len() < need {
            return Err(BatchRefused::Short {
                have: batch.len(),
                need,
            });
        }
        let packed = batch.slice(HEADER_BYTES..need);
        let codec = header.compression()?;
        let bytes = if codec == Compression::None {
            packed
        } else {
            unpack(codec, &packed)?
        };
        Ok(Self {
            bytes,
            progress: Progress {
                walk: Walk::new(header),
                read: 0,
                ended: false,
            },
        })
    }
}

/// The read position in a [`Body`]. It is stored apart from the bytes, so that it can advance while a returned record
/// still borrows them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Progress {
    walk: Walk,
    read: usize,
    /// Set after the last record or an error.
    ended: bool,
}

impl Progress {
    /// The next record of `bytes`, or `None` after the last record or an error.
    pub(crate) fn next<'a>(
        &mut self,
        bytes: &'a [u8],
    ) -> Option<Result<RecordRef<'a>, BatchRefused>> {
        if self.ended {
            return None;
        }
        let mut rest = bytes.get(self.read..).unwrap_or_default();
        if self.walk.left() == 0 {
            self.ended = true;
            return self.walk.finish(rest.len()).err().map(Err);
        }
        let record = self.walk.next(&mut rest);
        self.read = bytes.len() - rest.len();
        self.ended = record.is_err();
        Some(record)
    }
}
