//! Fetches record batches from many shards, exactly as they are stored.

use std::collections::VecDeque;

use bytes::{BufMut as _, Bytes, BytesMut};

use crate::cursor::{Cursor, Malformed};
use crate::extension::HEADER_BYTES;
use crate::extension::requests::Reply;
use crate::extension::requests::field::{Field, List, Text, item, layout, length};
use crate::limits::PAYLOAD_BYTES_MAX;
use crate::publish::PublishTooLong;

item! {
    /// One shard of a fetch.
    FetchShard {
        /// The shard.
        shard: u32,
        /// The first offset wanted. The batch that holds it is sent whole.
        offset: u64,
        /// The size limit for this shard's batches, in bytes. The first batch of the reply may exceed it.
        max_bytes: u32,
        /// The shard's generation (Kafka's leader epoch), as last seen by the sender.
        generation: Option<u64>,
        /// The generation of the sender's last record, used to detect that its log has diverged.
        last_generation: Option<u64>,
    }
}

item! {
    /// The shards of one stream that are fetched.
    FetchStream {
        /// The namespace.
        namespace: Text,
        /// The stream.
        stream: Text,
        /// The stream's incarnation; 0 for the current one.
        incarnation: u64,
        /// The shards, in the order in which they are served.
        shards: List<FetchShard>,
    }
}

layout! {
    /// Fetches whole batches. Waits until there are enough bytes, a shard has an error, or the time is up.
    RawFetch {
        /// The size limit for all batches in the reply, in bytes. The first batch may exceed it.
        max_bytes: u32,
        /// How many bytes to wait for.
        min_bytes: u32,
        /// How long to wait, in milliseconds.
        max_wait_ms: u32,
        /// Only records below the last stable offset (Kafka's `read_committed`).
        committed: bool = 0x0001,
        /// The streams and shards to fetch.
        streams: List<FetchStream>,
    }
}

item! {
    /// The result of a fetch for one shard.
    FetchedShard {
        /// A Kafka error code, or 0 for success. With an error there are no batches.
        error: i16,
        /// The offset after the last record that may be read.
        high_watermark: u64,
        /// The last stable offset, below which no transaction is open.
        stable: u64,
        /// The oldest offset.
        start: u64,
        /// If the sender's log has diverged from this one, the last generation that both logs may have in common.
        diverging: Option<u64>,
        /// The offset at which the generation `diverging` ends in this log. Meaningless without `diverging`.
        diverging_end: u64,
        /// How many bytes of the reply's `batches` belong to this shard.
        bytes: u32,
    }
}

layout! {
    /// The reply to a fetch.
    RawFetched {
        /// One result for each requested shard, in request order.
        shards: List<FetchedShard>,
        /// The batches of all shards, in the same order. It is the last field, so that it can be sent without copying.
        batches: Pieces,
    }
}

impl RawFetched {
    /// Pairs each shard with its batches, without copying them.
    pub fn iter(&self) -> impl Iterator<Item = (FetchedShard, Pieces)> + use<> {
        let mut rest = self.batches.clone();
        self.shards.iter().map(move |shard| {
            let bytes = usize::try_from(shard.bytes).unwrap_or(usize::MAX);
            (shard, rest.split_to(bytes))
        })
    }
}

/// Bytes held in one or more buffers. On the wire they are contiguous.
#[derive(Clone, Debug, Default)]
pub struct Pieces(VecDeque<Bytes>);

impl Pieces {
    /// How many bytes there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.iter().map(Bytes::len).sum()
    }

    /// Whether there are no bytes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(Bytes::is_empty)
    }

    /// Joins the pieces into one buffer. A single piece is not copied.
    #[must_use]
    pub fn joined(mut self) -> Bytes {
        if self.0.len() > 1 {
            return self.0.into_iter().flatten().collect();
        }
        self.0.pop_front().unwrap_or_default()
    }

    /// Removes and returns the first `bytes` bytes, or all of them if there are fewer.
    pub fn split_to(&mut self, mut bytes: usize) -> Self {
        let mut taken = VecDeque::new();
        while bytes > 0
            && let Some(piece) = self.0.front_mut()
        {
            if piece.len() > bytes {
                taken.push_back(piece.split_to(bytes));
                break;
            }
            bytes -= piece.len();
            taken.extend(self.0.pop_front());
        }
        Self(taken)
    }
}

impl From<Bytes> for Pieces {
    fn from(bytes: Bytes) -> Self {
        Self(VecDeque::from([bytes]))
    }
}

impl FromIterator<Bytes> for Pieces {
    fn from_iter<T: IntoIterator<Item = Bytes>>(pieces: T) -> Self {
        Self(pieces.into_iter().collect())
    }
}

impl IntoIterator for Pieces {
    type Item = Bytes;
    type IntoIter = std::collections::vec_deque::IntoIter<Bytes>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

/// Compares the bytes, however they are split into pieces.
impl PartialEq for Pieces {
    fn eq(&self, other: &Self) -> bool {
        let bytes = |pieces: &Self| pieces.0.clone().into_iter().flatten();
        self.len() == other.len() && bytes(self).eq(bytes(other))
    }
}

impl Eq for Pieces {}

impl Field for Pieces {
    fn put(&self, into: &mut BytesMut, field: &'static str) -> Result<(), PublishTooLong> {
        into.put_u32(length(self.len(), field)?);
        for piece in &self.0 {
            into.put_slice(piece);
        }
        Ok(())
    }

    fn read(cursor: &mut Cursor, field: &'static str) -> Result<Self, Malformed> {
        Bytes::read(cursor, field).map(Self::from)
    }
}

/// The part of a fetch reply that precedes the batches.
#[derive(Clone, Debug)]
pub struct FetchHead {
    /// One result for each requested shard.
    pub shards: List<FetchedShard>,
    /// The size of the batches that the caller sends after the head, in bytes.
    pub bytes: usize,
}

impl FetchHead {
    /// Builds the complete reply with these batches.
    #[must_use]
    pub fn with(self, batches: Vec<Bytes>) -> Reply {
        Reply::RawFetch(RawFetched {
            shards: self.shards,
            batches: batches.into_iter().collect(),
        })
    }

    /// Encodes the frame up to the batches.
    ///
    /// # Errors
    /// If the frame would exceed the size limit.
    pub fn encode(self, correlation: u64) -> Result<BytesMut, PublishTooLong> {
        let reply = Reply::RawFetch(RawFetched {
            shards: self.shards,
            batches: Pieces::default(),
        });
        let mut head = BytesMut::new();
        reply.encode_into(correlation, &mut head)?;
        lengthen(&mut head, self.bytes)?;
        Ok(head)
    }
}

/// Updates the frame's length and the length prefix of its last field, which must still be empty. The caller then sends
/// `more` bytes as that field's contents.
pub(in crate::extension) fn lengthen(
    frame: &mut BytesMut,
    more: usize,
) -> Result<(), PublishTooLong> {
    let length = frame.len() - HEADER_BYTES + more;
    let limit = PAYLOAD_BYTES_MAX;
    let too_long = PublishTooLong::Frame { length, limit };
    let lengths = u32::try_from(length).ok().zip(u32::try_from(more).ok());
    let (whole, last) = lengths.filter(|_| length <= limit).ok_or(too_long)?;
    let end = frame.len();
    for (at, number) in [(HEADER_BYTES - 4, whole), (end - 4, last)] {
        if let Some(place) = frame.get_mut(at..at + 4) {
            place.copy_from_slice(&number.to_be_bytes());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shard(bytes: u32) -> FetchedShard {
        FetchedShard {
            error: 0,
            high_watermark: 9,
            stable: 9,
            start: 1,
            diverging: None,
            diverging_end: 0,
            bytes,
        }
    }

    #[test]
    fn a_head_followed_by_its_batches_equals_the_whole_frame() {
        let shards = List::build([shard(2), shard(0), shard(3)]).unwrap();
        let batches: Pieces = ["a", "abb", "b"].map(Bytes::from).into_iter().collect();
        let mut apart = FetchHead {
            shards: shards.clone(),
            bytes: batches.len(),
        }
        .encode(9)
        .unwrap();
        batches
            .clone()
            .into_iter()
            .for_each(|piece| apart.extend_from_slice(&piece));
        let mut whole = BytesMut::new();
        let fetched = RawFetched { shards, batches };
        let parts: Vec<_> = fetched.iter().map(|(_, batches)| batches).collect();
        assert_eq!(
            parts,
            ["aa", "", "bbb"].map(|part| Pieces::from(Bytes::from(part)))
        );
        Reply::RawFetch(fetched).encode_into(9, &mut whole).unwrap();
        assert_eq!(apart, whole);
    }

    #[test]
    fn batches_that_no_frame_can_carry_are_refused_before_they_are_sent() {
        let shards = List::build([shard(0)]).unwrap();
        let bytes = PAYLOAD_BYTES_MAX;
        assert!(FetchHead { shards, bytes }.encode(1).is_err());
    }
}
