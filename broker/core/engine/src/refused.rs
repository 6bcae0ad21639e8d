//! The errors of appends, subscriptions and writes.

use felix_model::Offset;

use crate::input::CloseReason;

/// How the journal failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteFailure {
    /// The disk is full. No part of the batch was stored, and the journal resumes once there is
    /// space.
    Full,
    /// A write failed and was undone. The shard still stops and goes through recovery, because a disk that fails writes
    /// cannot be trusted.
    Io,
    /// A flush failed, or a failed write could not be undone. What is on disk is known only after
    /// recovery.
    Poisoned,
}

/// Why an append was refused.
///
/// Nothing was appended, with one exception: after [`AppendRefused::OutcomeUnknown`] recovery may or may not find the
/// batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AppendRefused {
    /// A conditional publish expected another offset.
    #[error("the next offset is {tail}, not the expected one")]
    OffsetMismatch {
        /// The next offset, appends in flight included.
        tail: Offset,
    },
    /// The producer skipped a sequence number.
    #[error("the batch is out of sequence; the next sequence of this producer is {expected}")]
    SequenceGap {
        /// The next sequence number.
        expected: u64,
    },
    /// The sequence number is too old to check for a duplicate.
    #[error(
        "the sequence number is too old to check for a duplicate; only the last {remembered} are remembered"
    )]
    SequenceExpired {
        /// How many batches are remembered.
        remembered: u32,
    },
    /// The sequence number was already used for different payloads.
    #[error("the sequence number was already used for different payloads, at offset {base}")]
    SequenceReused {
        /// The offset of the earlier batch's first record.
        base: Offset,
        /// The offset after the earlier batch.
        end: Offset,
    },
    /// The producer is unknown or was evicted, and the sequence number is not 0.
    #[error("the producer is not known to this shard")]
    UnknownProducer,
    /// The batch has no records.
    #[error("the batch holds no record")]
    Empty,
    /// The batch is larger than the whole in-memory stream.
    #[error("batch of {size} bytes is over the limit of {limit}")]
    TooLarge {
        /// The batch's size.
        size: u64,
        /// The stream's capacity.
        limit: u64,
    },
    /// A Kafka producer skipped a batch, or repeated one that is too old to recognise.
    ///
    /// Released versions of the pipeline client parse the sequence number from the last word of this message, so the
    /// number must stay last.
    #[error("the batch is out of sequence; the next sequence of this producer is {expected}")]
    KafkaSequence {
        /// The next sequence number.
        expected: i32,
    },
    /// A producer with a newer epoch has taken over the id.
    #[error("a newer producer, with epoch {epoch}, has taken over this producer id")]
    ProducerFenced {
        /// The current epoch.
        epoch: i16,
    },
    /// The batch belongs to a transaction that is not open on this shard.
    #[error("the producer has no such open transaction on this shard; it has ended or timed out")]
    NoTransaction,
    /// The producer has a transaction open on this shard, and the batch is not part of it.
    #[error("the producer has a transaction open on this shard, and must end it first")]
    TransactionOpen,
    /// The `Begin` is older than a marker from the same coordinator. The coordinator sends a new
    /// `Begin` if the transaction still needs one.
    #[error("the request to begin came too late; the transaction may have ended already")]
    LateBegin,
    /// Too many bytes are in flight to the journal. Try again.
    #[error(
        "too many bytes are waiting to be committed ({in_flight}; the limit is {limit}); try again"
    )]
    Busy {
        /// Bytes admitted and not yet committed.
        in_flight: u64,
        /// The shard's limit.
        limit: u64,
    },
    /// This in-memory stream waits for slow readers (`overflow: block`), and they have not caught up. Try again.
    #[error("the stream is full, and {held} batches are waiting for slow readers")]
    Blocked {
        /// Batches that wait for readers.
        held: u32,
    },
    /// The disk is full. Try again when there is space.
    #[error("the disk is full")]
    StorageFull,
    /// The shard stopped after a failed write and will be reopened. No part of this batch is in the log. Try again.
    #[error("the shard failed to write and waits for recovery")]
    Poisoned,
    /// The batch was handed to the journal, and then a flush failed or a failed write could not be
    /// undone.
    #[error("a write failed, so the batch may or may not be in the log")]
    OutcomeUnknown,
    /// The shard no longer accepts appends on this broker.
    #[error("the shard is closed on this broker: {reason:?}")]
    Closed {
        /// Why it closed.
        reason: CloseReason,
    },
}

/// Why a subscription did not begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SubscribeRefused {
    /// Retention has removed the offset.
    #[error("the requested offset is no longer retained; the oldest offset is {oldest}")]
    TooOld {
        /// First offset that is still there.
        oldest: Offset,
    },
    /// The offset lies beyond the end.
    #[error("the requested offset is past the end of the shard; the next offset is {next}")]
    InFuture {
        /// The offset at which a reader of new records would begin.
        next: Offset,
    },
    /// The shard is at its limit of readers.
    #[error("the shard has reached its limit of {limit} readers")]
    TooManyReaders {
        /// [`Limits::readers_max`](crate::Limits::readers_max).
        limit: u32,
    },
    /// The driver reused a reader's id. The existing reader is not affected.
    #[error("the reader is subscribed already")]
    Duplicate,
    /// The shard no longer serves readers on this broker.
    #[error("the shard is closed on this broker: {reason:?}")]
    Closed {
        /// Why it closed.
        reason: CloseReason,
    },
}

/// Why a subscription ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReaderEnd {
    /// Retention removed the reader's next record.
    TooOld {
        /// The first offset that was not delivered.
        position: Offset,
        /// The first offset that is still there: where to resume.
        oldest: Offset,
    },
    /// The journal cannot read the reader's next record.
    Unreadable {
        /// The first offset that was not delivered.
        position: Offset,
    },
    /// The shard closed.
    Closed {
        /// Why it closed.
        reason: CloseReason,
        /// The first offset that was not delivered: where to resume.
        resume: Offset,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kafka_sequence_refusal_ends_with_the_number_that_pipelines_read() {
        let message = AppendRefused::KafkaSequence { expected: 45 }.to_string();
        assert_eq!(message.rsplit(' ').next(), Some("45"));
    }
}
