//! Decides when a log is worth compacting, and implements the rule for streams: keep each key's newest record.

mod key_filter;
mod passes;
mod transactions;

use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher, BuildHasherDefault, Hasher, RandomState};
use std::ops::ControlFlow;

use bytes::Bytes;
use felix_model::forms::schedule_id;
use felix_model::transaction::{is_native_producers, is_stub};
use felix_model::{BatchHeader, BatchRefused, Offset, Record, Records, TimeMs};

use self::key_filter::KeyFilter;
pub use self::passes::Passes;
pub use self::transactions::{Decisions, EmptyTransactions, WithTransactions};
use crate::limits;
use crate::log::{BatchFate, CompactOptions, Damage, DamageKind, Keep, Pace};
use crate::reader::{LogReader, ReadRefused};

/// How much of a log must be uncompacted for a pass. Both numbers must be exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Threshold {
    /// The uncompacted bytes.
    pub bytes: u64,
    /// Their share of the log. With the default of 50, each byte is rewritten about twice.
    pub percent: u8,
}

impl Default for Threshold {
    fn default() -> Self {
        Self {
            bytes: limits::COMPACT_FROM_BYTES,
            percent: 50,
        }
    }
}

impl Threshold {
    fn is_passed(self, log: &LogReader, dirty: u64) -> bool {
        dirty > self.bytes
            && dirty.saturating_mul(100) > log.bytes().saturating_mul(self.percent.into())
    }
}

/// Whether enough of a log is uncompacted for a pass.
#[must_use]
pub fn is_due(log: &LogReader, threshold: Threshold) -> bool {
    threshold.is_passed(log, log.dirty_bytes())
}

/// Like [`is_due`], for a log that cannot be compacted from `end` on, as when a transaction is open there. Only the bytes
/// below `end` count, even if that offset is in the middle of a segment.
#[must_use]
pub fn is_due_below(log: &LogReader, end: Offset, threshold: Threshold) -> bool {
    threshold.is_passed(log, dirty_bytes_below(log, end))
}

/// About how many uncompacted bytes lie below an offset.
#[must_use]
pub fn dirty_bytes_below(log: &LogReader, offset: Offset) -> u64 {
    let clean = log.bytes_below(log.cleaned_to());
    log.bytes_below(offset).saturating_sub(clean)
}

/// Bytes read at a time while the keys are gathered.
const PAGE_BYTES: usize = 1024 * 1024;

/// The compaction rule for streams. It keeps the newest record of each key, records without a key, and records that
/// carry the broker's own operations. A tombstone stays for a grace period, so that readers see the deletion; see
/// [`Passes`].
#[derive(Debug)]
pub struct NewestByKey {
    /// Two keyed hashes form a 128-bit hash, so that a publisher cannot craft colliding keys.
    hashers: [RandomState; 2],
    newest: HashMap<[u64; 2], u64, BuildHasherDefault<Folded>>,
    covered: Offset,
    remembered: ProducerBatches,
    leaves_stubs: bool,
    leaves_native_stubs: bool,
    /// A Bloom filter of the keys for which this pass has kept a value. A deleted value can survive, for example in a
    /// batch that `remembered` keeps whole. Its tombstone must then outlast the grace period, or the value would
    /// reappear. A false positive only delays a tombstone's removal, because each pass hashes differently.
    kept_values: KeyFilter,
    recent_since: i64,
    expired_below: Offset,
    deletions_below: Offset,
}

/// The first offsets of idempotent producers' batches. Compaction keeps them whole, unless it may leave
/// stubs; see [`NewestByKey::with_stubs`] and [`NewestByKey::with_native_stubs`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProducerBatches {
    /// Each producer's last committed batch, which determines its next sequence number.
    pub last: BTreeSet<Offset>,
    /// Each producer's earlier batches, which are needed to detect retries. They are kept for
    /// [`limits::PRODUCER_GRACE_MS`].
    pub earlier: BTreeSet<Offset>,
}

/// A trivial hasher for map keys that are already hashes.
#[derive(Clone, Copy, Debug, Default)]
struct Folded(u64);

impl Hasher for Folded {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = self.0.rotate_left(8) ^ u64::from(*byte);
        }
    }

    fn write_u64(&mut self, half: u64) {
        self.0 ^= half;
    }

    fn write_usize(&mut self, _length: usize) {}
}

impl NewestByKey {
    /// Collects a log's keys, from the end of its compacted part up to `options.below`. Stops early at
    /// [`limits::COMPACT_KEYS_MAX`] keys; see [`NewestByKey::covered`]. `pause` works as in [`crate::CompactJob::run`].
    ///
    /// # Errors
    /// If the log cannot be read. Records that retention removes meanwhile are skipped.
    pub fn gather(
        log: &LogReader,
        options: CompactOptions,
        pause: &mut dyn FnMut(u64) -> ControlFlow<()>,
    ) -> Result<Self, ReadRefused> {
        Self::gather_at_most(limits::COMPACT_KEYS_MAX, log, options, pause)
    }

    /// Like [`NewestByKey::gather`], but the caller sets the maximum number of keys.
    pub fn gather_at_most(
        keys_max: usize,
        log: &LogReader,
        options: CompactOptions,
        pause: &mut dyn FnMut(u64) -> ControlFlow<()>,
    ) -> Result<Self, ReadRefused> {
        Self::gather_committed(keys_max, log, options, &|_| false, pause)
    }

    /// Like [`NewestByKey::gather_at_most`], but skips aborted batches, because an aborted record does not supersede
    /// older records with the same key.
    pub fn gather_committed(
        keys_max: usize,
        log: &LogReader,
        options: CompactOptions,
        is_aborted: &dyn Fn(&BatchHeader) -> bool,
        pause: &mut dyn FnMut(u64) -> ControlFlow<()>,
    ) -> Result<Self, ReadRefused> {
        let below = options.below;
        let mut pace = Pace::new(options.bytes_per_second, pause);
        let mut keys = Self {
            hashers: [RandomState::new(), RandomState::new()],
            newest: HashMap::default(),
            covered: log.cleaned_to().max(log.start()),
            remembered: ProducerBatches::default(),
            leaves_stubs: false,
            leaves_native_stubs: false,
            kept_values: KeyFilter::new(log.bytes()),
            recent_since: 0,
            expired_below: Offset::ZERO,
            deletions_below: Offset::ZERO,
        };
        while keys.covered < below {
            let page = match log.read(keys.covered, PAGE_BYTES, below) {
                Ok(page) => page,
                Err(ReadRefused::BelowStart { oldest }) if oldest > keys.covered => {
                    keys.covered = oldest;
                    continue;
                }
                Err(refused) => return Err(refused),
            };
            let mut bytes = 0;
            for batch in &page.batches {
                bytes += batch.len() as u64;
                let records = Records::new(batch);
                let noted = records.and_then(|records| keys.note(records, keys_max, is_aborted));
                match noted.map_err(|refused| unreadable(log, keys.covered, &refused))? {
                    ControlFlow::Continue(next) => keys.covered = next,
                    ControlFlow::Break(()) => return Ok(keys),
                }
            }
            if page.next <= keys.covered && page.batches.is_empty() {
                break;
            }
            keys.covered = keys.covered.max(page.next);
            if pace.spend(bytes).is_break() {
                break;
            }
        }
        Ok(keys)
    }

    /// Adds a batch's keys and returns its end offset. Breaks when `keys_max` is reached.
    fn note(
        &mut self,
        records: Records,
        keys_max: usize,
        is_aborted: &dyn Fn(&BatchHeader) -> bool,
    ) -> Result<ControlFlow<(), Offset>, BatchRefused> {
        let header = *records.header();
        if header.is_control() || is_aborted(&header) {
            return Ok(ControlFlow::Continue(header.next_offset()));
        }
        for record in records {
            let record = record?;
            let Some(key) = &record.key else { continue };
            if self.newest.len() >= keys_max {
                return Ok(ControlFlow::Break(()));
            }
            let hash = self.hash(key);
            self.newest.insert(hash, record.offset.0);
        }
        Ok(ControlFlow::Continue(header.next_offset()))
    }

    /// Makes compaction keep the `remembered` batches whole, so that idempotent producers are recognised after a
    /// restart.
    #[must_use]
    pub fn with_remembered(mut self, remembered: ProducerBatches, now: TimeMs) -> Self {
        let since = now.0.saturating_sub(limits::PRODUCER_GRACE_MS);
        self.recent_since = i64::try_from(since).unwrap_or(i64::MAX);
        self.remembered = remembered;
        self
    }

    /// Makes compaction thin the remembered batches of Kafka's producers too. Their sequence numbers are in the header,
    /// which stays as a stub if no record does.
    #[must_use]
    pub fn with_stubs(mut self, leaves_stubs: bool) -> Self {
        self.leaves_stubs = leaves_stubs;
        self
    }

    /// Like [`Self::with_stubs`], for the batches of native producers.
    #[must_use]
    pub fn with_native_stubs(mut self, leaves_stubs: bool) -> Self {
        self.leaves_native_stubs = leaves_stubs;
        self
    }

    /// Makes compaction drop the tombstones below an offset, which [`Passes::expired_below`] gives.
    #[must_use]
    pub fn with_tombstones_expired_below(mut self, offset: Offset) -> Self {
        self.expired_below = offset;
        self
    }

    /// The offset up to which keys were collected (exclusive). Compact the log below it.
    #[must_use]
    pub fn covered(&self) -> Offset {
        self.covered
    }

    /// How many keys are known.
    #[must_use]
    pub fn keys(&self) -> usize {
        self.newest.len()
    }

    /// Whether this is the newest known record of its key. Always true for a record without a key.
    #[must_use]
    pub fn is_newest(&self, record: &Record) -> bool {
        let known = record
            .key
            .as_ref()
            .and_then(|key| self.newest.get(&self.hash(key)));
        known.is_none_or(|newest| *newest <= record.offset.0)
    }

    fn hash(&self, key: &[u8]) -> [u64; 2] {
        self.hashers.each_ref().map(|hasher| hasher.hash_one(key))
    }

    fn is_remembered(&self, batch: &BatchHeader) -> bool {
        let base = batch.base();
        let is_recent = batch.max_timestamp >= self.recent_since;
        self.remembered.last.contains(&base)
            || (is_recent && self.remembered.earlier.contains(&base))
    }

    fn note_whole(&mut self, records: &[Record]) {
        let values = records.iter().filter(|record| record.value.is_some());
        for key in values.filter_map(|record| record.key.as_ref()) {
            self.kept_values.insert(self.hash(key));
        }
    }

    fn stays(&mut self, record: &Record) -> bool {
        let Some(key) = &record.key else { return true };
        let hash = self.hash(key);
        if has_operations(record) {
            self.kept_values.insert(hash);
            return true;
        }
        let newest = self.newest.get(&hash).copied();
        if newest.is_some_and(|newest| newest > record.offset.0) {
            return false;
        }
        if record.value.is_some() {
            self.kept_values.insert(hash);
            return true;
        }
        if record.offset >= self.expired_below || self.kept_values.may_contain(hash) {
            return true;
        }
        self.deletions_below = self.deletions_below.max(record.offset.plus(1));
        false
    }
}

/// Whether a record carries operations for the broker. That is the case if it has any internal header besides the
/// publisher's name and the producer's sequence number. A scheduled record never counts, because the headers that
/// follow its schedule header come from the user.
fn has_operations(record: &Record) -> bool {
    if schedule_id(record).is_ok_and(|id| id.is_some()) {
        return false;
    }
    let mut headers = record.internal.iter();
    headers.any(|(name, _)| !matches!(name.as_ref(), b"@" | b"#"))
}

impl Keep for NewestByKey {
    fn keep(&mut self, batch: &BatchHeader, records: &[Record], stay: &mut Vec<bool>) {
        if self.is_remembered(batch) && !self.needs_stub(batch) {
            return self.note_whole(records);
        }
        stay.extend(records.iter().map(|record| self.stays(record)));
    }

    fn judge(&mut self, header: &BatchHeader, _batch: &Bytes) -> BatchFate {
        match self.leaves_stubs && is_stub(header) && !self.needs_stub(header) {
            true => BatchFate::Dropped,
            false => BatchFate::ByRecord,
        }
    }

    fn needs_stub(&self, batch: &BatchHeader) -> bool {
        if is_native_producers(batch) {
            return self.leaves_native_stubs && self.is_remembered(batch);
        }
        let ProducerBatches { last, earlier } = &self.remembered;
        let is_kafkas = !batch.is_internal() && batch.base_sequence >= 0;
        self.leaves_stubs
            && is_kafkas
            && (last.contains(&batch.base()) || earlier.contains(&batch.base()))
    }

    fn deletions_below(&self) -> Offset {
        self.deletions_below
    }
}

fn unreadable(log: &LogReader, offset: Offset, refused: &BatchRefused) -> ReadRefused {
    ReadRefused::Damaged(Damage {
        file: log.shared().dir.clone(),
        position: 0,
        offset,
        kind: DamageKind::Batch(refused.to_string()),
    })
}
