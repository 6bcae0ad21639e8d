//! Appends one record batch to a shard without re-encoding it.

use bytes::{Bytes, BytesMut};

use crate::extension::requests::field::layout;
use crate::extension::requests::{Ask, Call};
use crate::publish::{Names, PublishTooLong};

layout! {
    /// Appends one record batch. The broker rewrites only its base offset and generation.
    ///
    /// A batch with a producer id is deduplicated by its sequence, as in Kafka. The reply to a duplicate has the offset
    /// of the original.
    RawAppend {
        /// The shard.
        shard: u32,
        /// The shard's generation (Kafka's leader epoch), as last seen by the sender. If it differs from the broker's,
        /// the append is refused with `fenced_leader_epoch` or `unknown_leader_epoch`.
        generation: Option<u64> = 0x0001,
        /// Allows an answer as soon as the batch is accepted, before it is committed. Such an answer has no offset.
        early: bool = 0x0002,
        /// One record batch v2 without control or transaction bits, at base offset 0. It is the last field, so that it
        /// can be sent without copying.
        batch: Bytes,
    }
}

layout! {
    /// The batch is appended.
    RawAppended {
        /// The offset of the batch's first record. Absent if the broker answered before the offset was assigned.
        base_offset: Option<u64> = 0x0001,
        /// The append time given to the batch's records, in Unix milliseconds; -1 if they keep their own timestamps.
        append_time_ms: i64,
        /// The oldest offset of the shard.
        start: u64,
        /// How long the sender should pause to stay within its rate limit, in milliseconds.
        throttle_ms: u64,
        /// The batch is a duplicate and was not appended again.
        repeated: bool = 0x0002,
    }
}

impl RawAppend {
    /// Encodes the frame up to the batch, which the caller sends next.
    ///
    /// # Errors
    /// If the frame would exceed the size limit.
    pub fn head(&self, names: &Names, correlation: u64) -> Result<BytesMut, PublishTooLong> {
        let batch = self.batch.len();
        let call = Call {
            names: names.clone(),
            ask: Ask::RawAppend(Self {
                batch: Bytes::new(),
                ..self.clone()
            }),
        };
        let mut head = BytesMut::new();
        call.encode_into(correlation, &mut head)?;
        super::fetch::lengthen(&mut head, batch)?;
        Ok(head)
    }
}

#[cfg(test)]
mod tests {
    use bytes::BufMut as _;

    use super::*;

    #[test]
    fn a_head_followed_by_its_batch_equals_the_whole_frame() {
        let names = Names::new("t", "n", "s").unwrap();
        let append = RawAppend {
            shard: 3,
            generation: Some(7),
            early: true,
            batch: Bytes::from_static(b"batch"),
        };
        let mut apart = append.head(&names, 9).unwrap();
        apart.put_slice(&append.batch);
        let mut whole = BytesMut::new();
        let ask = append.into();
        Call { names, ask }.encode_into(9, &mut whole).unwrap();
        assert_eq!(apart, whole);
    }
}
