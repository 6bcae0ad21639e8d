//! A batch of records, before and after it gets its offsets.

use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use bytes::{Bytes, BytesMut};
use felix_model::batch::{self, BatchHeader, BatchRefused, BuildRefused};
use felix_model::forms::TransactionRecord;
use felix_model::native::Payloads;
use felix_model::transaction::{Control, Step, is_transactional};
use felix_model::{Generation, Offset, TimeMs};

use crate::producers::kafka::KafkaProduced;
use crate::transactions::Writer;

/// How many encodings of a batch are cached. Each combination of features that readers negotiate
/// needs its own encoding, and only a few combinations are in use.
pub const BATCH_FRAME_SLOTS: usize = 4;

/// Added to every batch's size, so that empty batches count against the limits too. It covers the
/// struct, its reference counts, its queue entries and its framing.
const BATCH_OVERHEAD_BYTES: u64 = 256;

/// Whether readers see a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchKind {
    /// Records for readers.
    Data,
    /// An internal batch, such as the start of a generation. It takes offsets and is never delivered.
    Control,
}

/// A batch that has no offsets yet.
#[derive(Debug)]
pub struct Draft {
    count: u32,
    timestamp_ms: TimeMs,
    kind: BatchKind,
    log: BytesMut,
    native: Option<Payloads>,
    publisher: Option<Arc<str>>,
    key: Option<Bytes>,
    /// Whether the batch's header carries a producer id and a sequence number.
    is_sequenced: bool,
    part: Option<Box<Part>>,
}

/// A batch's role in a transaction.
#[derive(Debug)]
pub(crate) enum Part {
    Control(Control),
    Write(Writer),
}

impl Draft {
    /// Wraps a record batch v2 that the caller has verified. Only the header is read.
    ///
    /// # Errors
    /// The header is not a valid record batch v2 header.
    pub fn from_log(log: BytesMut) -> Result<Self, BatchRefused> {
        let header = BatchHeader::parse(&log)?;
        Ok(Self {
            count: count(&header),
            timestamp_ms: TimeMs(u64::try_from(header.max_timestamp).unwrap_or(0)),
            kind: kind(&header),
            log,
            native: None,
            publisher: None,
            key: None,
            is_sequenced: false,
            part: None,
        })
    }

    /// Like [`Self::from_log`], but the shard deduplicates the batch by the producer in its header.
    ///
    /// # Errors
    /// The header is not a valid record batch v2 header.
    pub fn from_kafka(log: BytesMut) -> Result<Self, BatchRefused> {
        Ok(Self {
            is_sequenced: true,
            ..Self::from_log(log)?
        })
    }

    /// Makes a transaction's `Begin` or marker.
    ///
    /// # Errors
    /// The producer id is out of range.
    pub fn from_control(control: &Control, timestamp_ms: TimeMs) -> Result<Self, BuildRefused> {
        Ok(Self {
            count: 1,
            timestamp_ms,
            kind: BatchKind::Control,
            log: control.batch(timestamp_ms.0.cast_signed())?,
            native: None,
            publisher: None,
            key: None,
            is_sequenced: false,
            part: Some(Box::new(Part::Control(*control))),
        })
    }

    /// Makes the shard refuse the batch unless the writer's transaction is open. The batch's header must have the
    /// transactional bit and the writer's producer.
    #[must_use]
    pub fn in_transaction(mut self, writer: Writer) -> Self {
        self.part = Some(Box::new(Part::Write(writer)));
        self
    }

    pub(crate) fn part(&self) -> Option<&Part> {
        self.part.as_deref()
    }

    /// Wraps a list of payloads. The batch has no record batch v2 bytes yet: an in-memory stream builds them only when
    /// a reader asks for that format.
    pub fn from_payloads(native: Payloads, timestamp_ms: TimeMs) -> Self {
        Self {
            count: native.count,
            timestamp_ms,
            kind: BatchKind::Data,
            log: BytesMut::new(),
            native: Some(native),
            publisher: None,
            key: None,
            is_sequenced: false,
            part: None,
        }
    }

    /// Attaches the same records as a payload list, so that readers at the tail need no conversion.
    #[must_use]
    pub fn with_native(mut self, native: Payloads) -> Self {
        self.native = Some(native);
        self
    }

    /// Sets the publisher that readers see.
    #[must_use]
    pub fn with_publisher(mut self, publisher: Arc<str>) -> Self {
        self.publisher = Some(publisher);
        self
    }

    /// Sets the key that all its records share.
    #[must_use]
    pub fn with_key(mut self, key: Bytes) -> Self {
        self.key = Some(key);
        self
    }

    /// How many offsets the batch will take.
    pub fn count(&self) -> u32 {
        self.count
    }

    /// The batch's size as counted against the shard's limits.
    pub fn bytes_len(&self) -> u64 {
        bytes_len(self.log.len(), self.native.as_ref())
    }

    /// How many bytes the batch adds to the log. `None` for a batch that is accepted even when the disk is full: any
    /// control batch except `Begin`.
    pub fn data_bytes(&self) -> Option<u64> {
        let is_begin = || matches!(self.part(), Some(Part::Control(it)) if matches!(it.step, Step::Begin { .. }));
        (self.kind == BatchKind::Data || is_begin()).then_some(self.log.len() as u64)
    }

    pub(crate) fn kafka(&self) -> Option<KafkaProduced> {
        let header = self
            .is_sequenced
            .then(|| BatchHeader::parse(&self.log).ok());
        KafkaProduced::of(&header.flatten()?)
    }

    /// Whether the batch ends a transaction in a cache's log. Such a batch is exempt from all
    /// limits.
    #[cold]
    pub(crate) fn is_cache_marker(&self) -> bool {
        self.part.is_none()
            && is_transactional(&self.log)
            && TransactionRecord::is_marker_batch(&Bytes::copy_from_slice(&self.log))
    }

    pub(crate) fn has_log(&self) -> bool {
        !self.log.is_empty()
    }

    /// Assigns the batch's offsets, and writes the base offset and generation into its record batch header.
    pub(crate) fn seal(mut self, base: Offset, generation: Generation) -> Batch {
        let bytes_len = self.bytes_len();
        if !self.log.is_empty() {
            batch::patch(&mut self.log, base, generation);
        }
        Batch {
            base,
            count: self.count,
            end: Offset(base.0.saturating_add(u64::from(self.count))),
            generation,
            timestamp_ms: self.timestamp_ms,
            kind: self.kind,
            is_transactional: self.part.is_some(),
            bytes_len,
            publisher: self.publisher,
            key: self.key,
            log: once((!self.log.is_empty()).then(|| self.log.freeze())),
            native: once(self.native),
            shown: OnceLock::new(),
            frames: Default::default(),
        }
    }
}

/// A batch in the log. All readers share it, so each of its encodings is built only once.
#[derive(Debug)]
pub struct Batch {
    /// Offset of its first record.
    pub base: Offset,
    /// How many offsets it takes.
    pub count: u32,
    /// The offset after its last record: `base + count`.
    pub end: Offset,
    /// The generation in which it was appended.
    pub generation: Generation,
    /// The newest timestamp of its records.
    pub timestamp_ms: TimeMs,
    /// Whether readers see it.
    pub kind: BatchKind,
    /// Whether it is a write, a `Begin` or a marker of a transaction.
    pub is_transactional: bool,
    /// Its size as counted against limits: its log bytes, its payload list, and a fixed overhead.
    pub bytes_len: u64,
    /// The publisher. Set only on newly published batches. A batch that was read from the log carries the publisher in
    /// its internal headers.
    pub publisher: Option<Arc<str>>,
    /// The key that all its records share. Set only on batches that a native client has just published.
    pub key: Option<Bytes>,
    log: OnceLock<Bytes>,
    native: OnceLock<Payloads>,
    shown: OnceLock<Bytes>,
    frames: [OnceLock<Bytes>; BATCH_FRAME_SLOTS],
}

impl Batch {
    /// Wraps a batch that was read from the journal.
    ///
    /// # Errors
    /// The header is not a valid record batch v2 header, or its base offset is negative.
    pub fn from_log(log: Bytes) -> Result<Self, BatchRefused> {
        let header = BatchHeader::parse(&log)?;
        let base = Offset(header.base_offset.unsigned_abs());
        let count = count(&header);
        Ok(Self {
            base,
            count,
            end: Offset(base.0.saturating_add(u64::from(count))),
            generation: Generation(header.leader_epoch.unsigned_abs()),
            timestamp_ms: TimeMs(u64::try_from(header.max_timestamp).unwrap_or(0)),
            kind: kind(&header),
            is_transactional: header.is_transactional(),
            bytes_len: bytes_len(log.len(), None),
            publisher: None,
            key: None,
            log: once(Some(log)),
            native: OnceLock::new(),
            shown: OnceLock::new(),
            frames: Default::default(),
        })
    }

    /// The size of the batch's record batch v2 or, if it has none, of its payload list, in bytes.
    pub fn size(&self) -> u64 {
        let log = self.log.get().map(Bytes::len);
        let native = || self.native.get().map_or(0, |payloads| payloads.bytes.len());
        log.unwrap_or_else(native) as u64
    }

    /// The batch in the record batch v2 format, with final offsets. Always `Some` on a durable stream.
    pub fn log(&self) -> Option<&Bytes> {
        self.log.get()
    }

    /// The batch in the record batch v2 format, which `make` builds on first use. `make` must write [`Self::base`] and
    /// [`Self::generation`] into the header.
    pub fn log_or(&self, make: impl FnOnce() -> Bytes) -> &Bytes {
        self.log.get_or_init(make)
    }

    /// The batch's payload list, if the batch was created with a list or [`Self::native_or`] has built one.
    pub fn native(&self) -> Option<&Payloads> {
        self.native.get()
    }

    /// Its payload list, which `make` builds on first use.
    pub fn native_or(&self, make: impl FnOnce() -> Payloads) -> &Payloads {
        self.native.get_or_init(make)
    }

    /// The record batch v2 with the broker's internal data removed, if [`Self::shown_or`] has built it.
    pub fn shown(&self) -> Option<&Bytes> {
        self.shown.get()
    }

    /// The record batch v2 with the broker's internal data removed, for readers. `make` builds it on first use.
    pub fn shown_or(&self, make: impl FnOnce() -> Bytes) -> &Bytes {
        self.shown.get_or_init(make)
    }

    /// The encoded form cached in `slot`, if it has been built.
    pub fn made_frame(&self, slot: usize) -> Option<&Bytes> {
        self.frames.get(slot)?.get()
    }

    /// The encoded form cached in `slot`, which `make` builds on first use. The caller decides what each slot means.
    /// Returns `None` unless `slot` is below [`BATCH_FRAME_SLOTS`].
    pub fn frame(&self, slot: usize, make: impl FnOnce() -> Bytes) -> Option<&Bytes> {
        self.frames.get(slot).map(|frame| frame.get_or_init(make))
    }
}

/// Batches in offset order, shared by the readers that receive them. They are contiguous unless the log was compacted.
#[derive(Clone, Debug)]
pub struct Run(Arc<[Arc<Batch>]>);

impl From<Vec<Arc<Batch>>> for Run {
    fn from(batches: Vec<Arc<Batch>>) -> Self {
        Self(batches.into())
    }
}

impl Deref for Run {
    type Target = [Arc<Batch>];

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

fn once<T>(value: Option<T>) -> OnceLock<T> {
    value.map_or_else(OnceLock::new, OnceLock::from)
}

fn bytes_len(log: usize, native: Option<&Payloads>) -> u64 {
    let native = native.map_or(0, |payloads| payloads.bytes.len());
    BATCH_OVERHEAD_BYTES + log as u64 + native as u64
}

fn count(header: &BatchHeader) -> u32 {
    header.last_offset_delta.unsigned_abs().saturating_add(1)
}

fn kind(header: &BatchHeader) -> BatchKind {
    if header.is_control() {
        BatchKind::Control
    } else {
        BatchKind::Data
    }
}
