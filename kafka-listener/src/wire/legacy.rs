//! Translates OffsetCommit version 1, which Kafka 4 and our decoder have dropped, into version 2.
//!
//! sarama 1.38 sends it by default without asking which versions are served. Both versions have the same response.

use bytes::Bytes;

use super::read::{Malformed, Reader};
use super::write::Writer;

/// Rewrites a version 1 body as version 2. Version 2 adds a retention time and drops each partition's timestamp. Felix
/// uses neither field.
///
/// # Errors
/// [`Malformed`] if the body is not a version 1 request.
pub(super) fn offset_commit_v2(v1: Bytes) -> Result<Bytes, Malformed> {
    const TOPIC_BYTES_MIN: usize = 6;
    const PARTITION_BYTES_MIN: usize = 22;
    const DEFAULT_RETENTION: i64 = -1;

    let mut to = Writer::new(false, v1.len() + 8);
    let mut from = Reader::new(v1);
    to.text(&from.text(false)?); // group_id
    to.i32(from.i32()?); // generation_id
    to.text(&from.text(false)?); // member_id
    to.i64(DEFAULT_RETENTION);
    let topics = from.count(false, TOPIC_BYTES_MIN)?;
    to.count(topics);
    for _ in 0..topics {
        to.text(&from.text(false)?); // name
        let partitions = from.count(false, PARTITION_BYTES_MIN)?;
        to.count(partitions);
        for _ in 0..partitions {
            to.i32(from.i32()?); // partition_index
            to.i64(from.i64()?); // committed_offset
            from.i64()?; // commit_timestamp
            match from.nullable_text(false)? {
                Some(metadata) => to.text(&metadata),
                None => to.null_text(),
            }
        }
    }
    Ok(to.out.freeze())
}
