//! The limits of transactions, and the control records that begin and end a transaction in each participant's log. A
//! participant is a shard that the transaction writes to.
//!
//! Each control record is stored in its own control batch. The batch's header has the transactional bit, the producer
//! id and the epoch. The record's key and value use Kafka's format, so Kafka clients recognise commit and abort
//! markers. They never get a `Begin`.
//!
//! ```text
//! key:            version i16 (0) | type i16 (0 abort, 1 commit, 101 begin)
//! value:          version i16 (0) | the coordinator's generation i32
//! header `felix`: version u8 (1) | coordinator u32 | number | position | for begin: id hash [16] | timeout_ms u32
//! number, position: generation u32 | end u64
//! ```

use std::fmt;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::batch::{
    ATTR_CONTROL, ATTR_TRANSACTIONAL, BatchBuilder, BatchHeader, BatchOptions, BuildRefused,
    ProducerStamp, Records, control_batch, put_header, seal,
};
use crate::codec::{self, Cursor, Field, layout};
use crate::{Generation, Offset, ProducerId, ShardIndex};

/// Longest transactional id. It leaves room for the ids of Kafka Streams, Flink and Connect, which append a UUID or two
/// numbers to a name.
pub const ID_BYTES_MAX: usize = 512;

/// Longest timeout of a transaction: one hour, which is Flink's default.
pub const TIMEOUT_MS_MAX: u32 = 3_600_000;

/// The maximum number of shards in one transaction. It is limited because the coordinator rewrites the whole list each
/// time shards are added.
pub const PARTICIPANTS_MAX: usize = 4096;

/// The maximum size of one transaction's cache writes, and likewise of its acknowledgements, in bytes. Both must fit in
/// the frame that commits the transaction.
pub const WRITES_BYTES_MAX: usize = 1024 * 1024;

const ABORT: u8 = 0;
const COMMIT: u8 = 1;
const BEGIN: u8 = 101;
/// The control record type that replaces an aborted batch, either in a reply or in a compacted log.
const PLACEHOLDER: i16 = 102;

const HEADER: &[u8] = b"felix";
const VERSION: u8 = 1;

/// A position in a coordinator's log, given as one record's generation and end offset. A later record always has a
/// greater stamp, even if the log was truncated in between.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamp {
    /// The generation in which the record was written.
    pub generation: Generation,
    /// The offset after the record.
    pub end: Offset,
}

impl Stamp {
    /// The position of the marker that [`Control::fence_reset`] builds. No coordinator's log reaches it.
    pub const RESET: Self = Self {
        generation: Generation(u32::MAX),
        end: Offset::MAX,
    };

    /// Appends the stamp's twelve bytes.
    pub fn put(self, to: &mut impl BufMut) {
        Field::put(&self, to);
    }

    /// Reads a stamp. `None` if too few bytes remain.
    pub fn read(from: &mut impl Buf) -> Option<Self> {
        let mut bytes = [0; 12];
        from.try_copy_to_slice(&mut bytes).ok()?;
        codec::decode(&bytes)
    }
}

impl fmt::Display for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.generation, self.end)
    }
}

/// One instance of a transactional producer: its id and epoch. An instance with a higher epoch fences the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProducerEpoch {
    /// The producer.
    pub id: ProducerId,
    /// The epoch; never negative.
    pub epoch: i16,
}

/// The hash of a tenant and a transactional id. Each write must give the matching transactional id, because a producer
/// id is public and so does not prove who the writer is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdHash(pub [u8; 16]);

/// How a transaction ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Outcome {
    /// None of its writes take effect.
    Abort,
    /// All of its writes take effect.
    Commit,
}

/// A control record's effect on its transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Opens the transaction on this shard.
    Begin {
        /// The hash of the transactional id that the transaction's writes must give.
        id: IdHash,
        /// How long the transaction may stay open, in milliseconds.
        timeout_ms: u32,
    },
    /// Commits or aborts the transaction on this shard.
    Marker(Outcome),
}

/// A coordinator's message to a participant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Control {
    /// The transaction's producer.
    pub producer: ProducerEpoch,
    /// The shard of `_transactions` that coordinates the transaction.
    pub coordinator: ShardIndex,
    /// The transaction's number, which is the position in the coordinator's log of the record that opened it.
    pub number: Stamp,
    /// A position in the coordinator's log. For a marker, it is where the outcome was decided. For `Begin`, it is a
    /// committed position at which the transaction was still undecided.
    pub position: Stamp,
    /// Whether this message begins or ends the transaction.
    pub step: Step,
}

/// The start of a control record's `felix` header.
struct ControlHeader {
    coordinator: ShardIndex,
    number: Stamp,
    position: Stamp,
}

layout! {
    Stamp { generation, end }
    ProducerEpoch { id, epoch }
    IdHash { 0 }
    ControlHeader [VERSION] { coordinator, number, position }
}

impl Control {
    /// The marker that makes a restored log forget the positions of its former coordinators. It ends no transaction.
    /// Without it, the log would refuse as late every `Begin` from a coordinator whose own log is shorter.
    #[must_use]
    pub fn fence_reset() -> Self {
        Self {
            producer: ProducerEpoch {
                id: ProducerId(0),
                epoch: 0,
            },
            coordinator: ShardIndex::ZERO,
            number: Stamp::default(),
            position: Stamp::RESET,
            step: Step::Marker(Outcome::Abort),
        }
    }

    /// Encodes the message as a control batch at offset 0.
    ///
    /// # Errors
    /// If the producer id is out of range.
    pub fn batch(&self, timestamp_ms: i64) -> Result<BytesMut, BuildRefused> {
        let mut header = codec::encode(&ControlHeader {
            coordinator: self.coordinator,
            number: self.number,
            position: self.position,
        });
        let kind = match self.step {
            Step::Marker(Outcome::Abort) => ABORT,
            Step::Marker(Outcome::Commit) => COMMIT,
            Step::Begin { id, timeout_ms } => {
                (id, timeout_ms).put(&mut header);
                BEGIN
            }
        };
        let mut batch = BatchBuilder::new(BatchOptions {
            producer: Some(ProducerStamp {
                id: self.producer.id,
                epoch: self.producer.epoch,
                base_sequence: -1,
            }),
            ..BatchOptions::default()
        });
        let key = [0, 0, 0, kind];
        let value: [u8; 6] = codec::encode_array(&(0_i16, self.position.generation));
        let headers = [(HEADER, Some(header.as_slice()))];
        batch.push(timestamp_ms, Some(&key), Some(&value), &headers)?;
        batch.finish_with(ATTR_CONTROL | ATTR_TRANSACTIONAL)
    }

    /// Decodes a batch that [`Self::batch`] wrote. Returns `None` for any other batch.
    #[must_use]
    pub fn parse(batch: &Bytes) -> Option<Self> {
        let mut records = Records::new(batch).ok()?;
        let header = *records.header();
        if !header.is_control() || !header.is_transactional() {
            return None;
        }
        let record = records.next()?.ok()?;
        let (_, own) = record.headers.iter().find(|(name, _)| name == HEADER)?;
        let mut from = own?;
        let ControlHeader {
            coordinator,
            number,
            position,
        } = from.field()?;
        Some(Self {
            producer: ProducerEpoch {
                id: header.producer()?,
                epoch: header.producer_epoch,
            },
            coordinator,
            number,
            position,
            step: match *record.key? {
                [0, 0, 0, ABORT] => Step::Marker(Outcome::Abort),
                [0, 0, 0, COMMIT] => Step::Marker(Outcome::Commit),
                [0, 0, 0, BEGIN] => Step::Begin {
                    id: from.field()?,
                    timeout_ms: from.field()?,
                },
                _ => return None,
            },
        })
    }
}

/// Whether a batch has the transactional bit. It reads only that bit.
#[inline]
#[must_use]
pub fn is_transactional(batch: &[u8]) -> bool {
    const LOW_ATTRIBUTES: usize = 22;
    let bits = batch.get(LOW_ATTRIBUTES);
    bits.is_some_and(|bits| i16::from(*bits) & ATTR_TRANSACTIONAL != 0)
}

/// The type of the control record that names a log's manifest in the history store.
pub const REMOTE_RECORD: u8 = 102;

/// Whether a replica must flush a batch before it counts as stored, regardless of the stream's `sync`. A transaction's
/// batches are never sent again, and a [`REMOTE_RECORD`] allows older data to be deleted.
#[inline]
pub fn needs_flush(batch: &Bytes) -> bool {
    const LOW_ATTRIBUTES: usize = 22;
    let bits = batch.get(LOW_ATTRIBUTES).map_or(0, |bits| i16::from(*bits));
    bits & (ATTR_TRANSACTIONAL | ATTR_CONTROL) != 0
        && (bits & ATTR_TRANSACTIONAL != 0 || is_remote_record(batch))
}

#[cold]
fn is_remote_record(batch: &Bytes) -> bool {
    let first = Records::new(batch).ok().and_then(|mut it| it.next()?.ok());
    first.is_some_and(|record| record.key.as_deref() == Some(&[0, 0, 0, REMOTE_RECORD][..]))
}

/// Sets or clears the transactional bit of a whole batch, and recomputes its checksum if the bit changes.
pub fn set_transactional(batch: &mut [u8], is_transactional: bool) {
    if let Ok(mut header) = BatchHeader::parse(batch)
        && header.is_transactional() != is_transactional
    {
        header.attributes ^= ATTR_TRANSACTIONAL;
        replace_header(batch, &header);
    }
}

/// Builds a control batch that covers the same offsets as an aborted batch. It lets a reader that does not support
/// transactions advance past those offsets.
///
/// # Errors
/// If the batch cannot be built.
pub fn placeholder(aborted: &BatchHeader) -> Result<BytesMut, BuildRefused> {
    let mut batch = control_batch(PLACEHOLDER, aborted.max_timestamp, &[0; 6])?;
    if let Ok(own) = BatchHeader::parse(&batch) {
        let header = BatchHeader {
            base_offset: aborted.base_offset,
            leader_epoch: aborted.leader_epoch,
            last_offset_delta: aborted.last_offset_delta,
            ..own
        };
        replace_header(&mut batch, &header);
    }
    Ok(batch)
}

/// A [`placeholder`] that keeps the aborted batch's producer and sequences. If a producer's last batch was aborted
/// or loses all its records, compaction replaces it with a stub, so that replaying the log still finds the producer's
/// next sequence. The stub of a native producer's batch has the epoch -1.
///
/// # Errors
/// If the batch cannot be built.
pub fn stub(aborted: &BatchHeader) -> Result<BytesMut, BuildRefused> {
    let mut batch = placeholder(aborted)?;
    if let Ok(own) = BatchHeader::parse(&batch) {
        let header = BatchHeader {
            producer_id: aborted.producer_id,
            producer_epoch: match is_native_producers(aborted) {
                true => NATIVE_STUB_EPOCH,
                false => aborted.producer_epoch,
            },
            base_sequence: aborted.base_sequence,
            ..own
        };
        replace_header(&mut batch, &header);
    }
    Ok(batch)
}

/// Whether a batch was built by [`stub`]. Stubs are the only control batches that have a sequence number.
#[must_use]
pub fn is_stub(header: &BatchHeader) -> bool {
    header.is_control() && header.base_sequence >= 0
}

/// No Kafka producer has a negative epoch.
const NATIVE_STUB_EPOCH: i16 = -1;

/// Whether a batch comes from a native idempotent producer, or is the [`stub`] of such a batch.
#[must_use]
pub fn is_native_producers(header: &BatchHeader) -> bool {
    let is_native = match header.is_control() {
        true => header.producer_epoch == NATIVE_STUB_EPOCH,
        false => header.is_internal() && !header.is_transactional(),
    };
    is_native && header.base_sequence >= 0
}

/// Whether a batch commits or aborts a transaction. These are the only control batches that Kafka gives its clients.
#[must_use]
pub fn is_marker(batch: &Bytes) -> bool {
    let Ok(mut records) = Records::new(batch) else {
        return false;
    };
    let header = *records.header();
    let key = records.next().and_then(|record| record.ok()?.key);
    header.is_control()
        && header.is_transactional()
        && matches!(key.as_deref(), Some([0, 0, 0, ABORT | COMMIT]))
}

/// Builds a data batch without records that covers the offsets of another batch, as Kafka's compaction leaves one.
#[must_use]
pub fn emptied(other: &BatchHeader) -> Bytes {
    const LENGTH: i32 = 49;
    let header = BatchHeader {
        batch_length: LENGTH,
        attributes: 0,
        base_timestamp: -1,
        producer_id: -1,
        producer_epoch: -1,
        base_sequence: -1,
        record_count: 0,
        ..*other
    };
    let mut batch = BytesMut::new();
    put_header(&mut batch, &header);
    seal(&mut batch);
    batch.freeze()
}

fn replace_header(batch: &mut [u8], header: &BatchHeader) {
    let mut front = BytesMut::new();
    put_header(&mut front, header);
    if let Some(place) = batch.get_mut(..front.len()) {
        place.copy_from_slice(&front);
        seal(batch);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden;
    use crate::verify;

    fn control(step: Step) -> Control {
        let stamp = |generation, end| Stamp {
            generation: Generation(generation),
            end: Offset(end),
        };
        Control {
            producer: ProducerEpoch {
                id: ProducerId(7),
                epoch: 3,
            },
            coordinator: ShardIndex(15),
            number: stamp(1, 40),
            position: stamp(2, 44),
            step,
        }
    }

    #[test]
    fn every_control_record_reads_back() {
        let begin = Step::Begin {
            id: IdHash([9; 16]),
            timeout_ms: 60_000,
        };
        let markers = [Outcome::Abort, Outcome::Commit].map(Step::Marker);
        for control in markers.into_iter().chain([begin]).map(control) {
            let batch = control.batch(5).unwrap().freeze();
            verify(&batch).unwrap();
            assert_eq!(Control::parse(&batch), Some(control));
        }
    }

    #[test]
    fn a_marker_has_the_key_and_value_that_kafka_clients_parse() {
        let marker = control(Step::Marker(Outcome::Commit));
        let batch = marker.batch(5).unwrap().freeze();
        let record = Records::new(&batch).unwrap().next().unwrap().unwrap();
        assert_eq!(*record.key.unwrap(), [0, 0, 0, 1]);
        assert_eq!(*record.value.unwrap(), [0, 0, 0, 0, 0, 2]);
    }

    #[test]
    fn a_placeholder_covers_the_offsets_of_the_aborted_batch() {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        (0..3).for_each(|_| builder.push(5, None, Some(b"x"), &[]).unwrap());
        let mut batch = builder.finish().unwrap();
        crate::patch(&mut batch, Offset(10), Generation(4));
        set_transactional(&mut batch, true);
        let aborted = verify(&batch).unwrap();
        assert!(aborted.is_transactional());

        let header = verify(&placeholder(&aborted).unwrap()).unwrap();
        assert!(header.is_control() && !header.is_transactional());
        assert_eq!(header.base()..header.next_offset(), Offset(10)..Offset(13));
    }

    #[test]
    fn every_control_record_keeps_its_bytes() {
        let begin = Step::Begin {
            id: IdHash([9; 16]),
            timeout_ms: 60_000,
        };
        for (name, step) in [
            ("control-begin", begin),
            ("control-abort", Step::Marker(Outcome::Abort)),
            ("control-commit", Step::Marker(Outcome::Commit)),
        ] {
            let control = control(step);
            golden::check(name, &control, &control.batch(5).unwrap(), |batch| {
                Control::parse(&Bytes::copy_from_slice(batch))
            });
        }
    }
}
