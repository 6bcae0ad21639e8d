//! Enforces the topic settings that limit each record of a batch.

use bytes::Bytes;
use felix_meta::{StreamRecord, Timestamps};
use felix_model::limits::UNPACKED_BYTES_MAX;
use felix_model::{Records, TimeMs};

use crate::wire::codes::{INVALID_RECORD, INVALID_TIMESTAMP};

/// The settings that [`check`] reads. Kafka 3 had the third in place of the first two.
pub(in crate::api) const RECORD_LIMITS: [&str; 4] = [
    "message.timestamp.before.max.ms",
    "message.timestamp.after.max.ms",
    "message.timestamp.difference.max.ms",
    "max.decompressed.message.bytes",
];

/// The timestamp of a record that has none.
const NO_TIMESTAMP: i64 = -1;

/// Checks each record against the topic's limits. It reads the batch only if the topic has one, and leaves a malformed
/// batch for the broker to refuse.
///
/// # Errors
/// Kafka's error code for the first record that exceeds a limit.
pub(super) fn check(
    stream: &StreamRecord,
    batch: &Bytes,
    is_compressed: bool,
    now: TimeMs,
) -> Result<(), i16> {
    let [before, after, either, bytes] =
        RECORD_LIMITS.map(|name| stream.kafka_configs.get(name)?.parse::<u64>().ok());
    let [before, after] = [before, after].map(|limit| {
        let applies =
            |ms: &u64| stream.timestamps == Timestamps::Create && *ms < i64::MAX.unsigned_abs();
        limit.or(either).filter(applies)
    });
    let bytes = bytes.filter(|bytes| is_compressed && *bytes < UNPACKED_BYTES_MAX as u64);
    if before.or(after).or(bytes).is_none() {
        return Ok(());
    }
    let now = now.0.cast_signed();
    for record in Records::new(batch)
        .into_iter()
        .flatten()
        .map_while(Result::ok)
    {
        let time = record.timestamp_ms;
        let limit = if time < now { before } else { after };
        if time != NO_TIMESTAMP && limit.is_some_and(|limit| time.abs_diff(now) > limit) {
            return Err(INVALID_TIMESTAMP);
        }
        let headers = record
            .headers
            .iter()
            .flat_map(|(name, value)| [Some(name), value]);
        let size: usize = headers
            .chain([record.key, record.value])
            .flatten()
            .map(|part| part.len())
            .sum();
        if bytes.is_some_and(|limit| size as u64 > limit) {
            return Err(INVALID_RECORD);
        }
    }
    Ok(())
}
