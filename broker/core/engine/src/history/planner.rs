//! Decides when a leader starts a round of uploads, and what the round covers.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use felix_model::{Generation, Offset, TimeMs};

use super::manifest::{Manifest, NeedsSection, Sections, Span};
use super::name::Round;
use super::record::HistoryRecord;
use super::upload::{Finished, Upload};

/// The batches of one piece take at most this many bytes, unless there is only one.
pub const PIECE_BYTES: u64 = 16 << 20;

/// The shortest pause between rounds, unless a full piece waits on a low disk.
const PAUSE_MIN_MS: u64 = 1_000;
/// The pause after a failed round doubles up to this.
const RETRY_MAX_MS: u64 = 16_000;

/// The sizes and times that shape rounds. Only tests change them.
#[derive(Clone, Copy, Debug)]
pub struct RoundLimits {
    /// This many waiting bytes start a round.
    pub piece_bytes: u64,
    /// A last piece below this size is replaced by a longer one.
    pub small_piece_bytes: u64,
    /// The number of pieces in a section.
    pub section_pieces: usize,
    /// The time from one round's start to the next. A shorter local retention shortens it.
    pub pause_ms: u64,
    /// The longest time that a record waits for a round.
    pub wait_ms: u64,
}

impl Default for RoundLimits {
    fn default() -> Self {
        Self {
            piece_bytes: PIECE_BYTES,
            small_piece_bytes: 1 << 20,
            section_pieces: 1024,
            pause_ms: 60_000,
            wait_ms: 3_600_000,
        }
    }
}

impl RoundLimits {
    /// The time from one round's start to the next, for a stream with this local retention.
    #[must_use]
    pub fn interval_ms(&self, local_retention_ms: u64) -> u64 {
        self.pause_ms.min(local_retention_ms.max(PAUSE_MIN_MS))
    }
}

/// The state of the log from which the planner decides on a round.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogView {
    /// The current time.
    pub now: TimeMs,
    /// The first offset that readers can get. Its trim must be committed.
    pub start: Offset,
    /// The first offset on disk.
    pub local_start: Offset,
    /// The end of the committed batches that no open transaction holds back.
    pub stable_end: Offset,
    /// The size of the batches from the uploaded end to the stable end.
    pub waiting_bytes: u64,
    /// When the oldest of those batches was appended. `None` if they are all our own control records, or if the stream's
    /// history is turned off. Nothing is uploaded then.
    pub waiting_since: Option<TimeMs>,
    /// The stream's local retention.
    pub local_retention_ms: u64,
    /// Whether the disk needs space now.
    pub is_disk_low: bool,
}

impl LogView {
    /// The part of `offsets` that readers can still get, if the disk has all of it.
    #[must_use]
    pub fn on_disk(&self, offsets: &Range<Offset>) -> Option<Range<Offset>> {
        let retained = offsets.start.max(self.start)..offsets.end;
        (self.local_start <= retained.start && !retained.is_empty()).then_some(retained)
    }
}

/// The rounds that failed in a row.
#[derive(Clone, Copy, Debug)]
struct Failures {
    count: u32,
    last_at: TimeMs,
}

/// Plans the rounds of one leader. It is dropped when the leadership ends, because the next leader may delete the
/// objects of its uncommitted rounds.
#[derive(Debug)]
pub struct Planner {
    limits: RoundLimits,
    record: Option<HistoryRecord>,
    manifest: Arc<Manifest>,
    generation: Generation,
    last_began: Option<TimeMs>,
    is_in_round: bool,
    /// Whether the last round left records behind, so that the next need not wait.
    is_behind: bool,
    /// Whether a round was requested, and none has committed since.
    is_requested: bool,
    /// The number of rounds that have failed in a row, and when the last did.
    failures: Option<Failures>,
    /// The offsets that an operator gave up, until a committed manifest has them.
    skips: Vec<Range<Offset>>,
}

impl Planner {
    /// Starts from the log's newest record and its manifest. Call this only after the take-over has committed the whole
    /// log, so that no older round can still commit.
    #[must_use]
    pub fn new(
        generation: Generation,
        committed: Option<(HistoryRecord, Arc<Manifest>)>,
        limits: RoundLimits,
    ) -> Self {
        let (record, manifest) = committed.unzip();
        Self {
            limits,
            record,
            manifest: manifest.unwrap_or_default(),
            generation,
            last_began: None,
            is_in_round: false,
            is_behind: false,
            is_requested: false,
            failures: None,
            skips: Vec::new(),
        }
    }

    /// The newest committed record.
    #[must_use]
    pub fn record(&self) -> Option<HistoryRecord> {
        self.record
    }

    /// The current manifest, which the newest committed record names.
    #[must_use]
    pub fn manifest(&self) -> &Arc<Manifest> {
        &self.manifest
    }

    /// Whether the last round failed.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.failures.is_some()
    }

    /// Gives up a range of offsets. It takes effect when the next round commits, and that round starts at once.
    pub fn skip(&mut self, offsets: Range<Offset>) {
        self.skips.push(offsets);
    }

    /// Makes a round due at once, even if it has nothing to upload. The request stands until a round commits.
    pub fn request_round(&mut self) {
        self.is_requested = true;
    }

    /// Starts a round if one is due. It must end in [`Self::abandon`] or [`Self::commit`] before another can start.
    pub fn begin(&mut self, log: &LogView, sections: &Sections) -> Option<Upload> {
        if self.is_in_round || !self.is_due(log, sections) {
            return None;
        }
        self.is_in_round = true;
        self.last_began = Some(log.now);

        let mut manifest = Manifest::clone(&self.manifest);
        manifest.start = manifest.start.max(log.start);
        manifest.end = manifest.end.max(manifest.start);
        for offsets in &self.skips {
            // Offsets that are still on disk and not uploaded are never given up.
            let end = offsets.end.min(manifest.end.max(log.local_start));
            manifest.skip(offsets.start..end);
            manifest.end = manifest.end.max(end);
        }
        Some(Upload {
            round: self.next_round(),
            previous: Arc::clone(&self.manifest),
            previous_name: self.record.map(|record| record.manifest),
            remaining: self.to_upload(&manifest, log),
            manifest,
            replacements: BTreeMap::new(),
            section_pieces: self.limits.section_pieces.max(1),
        })
    }

    /// Ends a round whose record is certainly not in the log. If that is unknown, drop the planner instead.
    pub fn abandon(&mut self, now: TimeMs) {
        self.is_in_round = false;
        let earlier = self.failures.map_or(0, |failures| failures.count);
        self.failures = Some(Failures {
            count: earlier.saturating_add(1),
            last_at: now,
        });
    }

    /// Ends a round whose record is committed.
    pub fn commit(&mut self, round: &Finished) {
        self.is_in_round = false;
        self.failures = None;
        self.is_behind = round.is_short;
        self.is_requested = false;
        self.record = Some(round.record);
        self.manifest = Arc::clone(&round.manifest);
        let Manifest {
            start,
            end,
            skipped,
            ..
        } = &*self.manifest;
        self.skips.retain(|asked| {
            let asked = asked.start.max(*start)..asked.end.min(*end);
            let covers =
                |range: &Range<Offset>| range.start <= asked.start && asked.end <= range.end;
            !asked.is_empty() && !skipped.iter().any(covers)
        });
    }

    /// A failed round's number is used again. The next commit then covers its orphans, even after a restart.
    fn next_round(&self) -> Round {
        let first = Round {
            generation: self.generation,
            number: 0,
        };
        let mut round = self.record.map_or(first, |it| it.manifest.round.max(first));
        round.number = round.number.saturating_add(1);
        round
    }

    fn is_due(&self, log: &LogView, sections: &Sections) -> bool {
        let limits = &self.limits;
        let waited = log.waiting_since.map(|since| log.now.since(since));
        let is_full = waited.is_some() && log.waiting_bytes >= limits.piece_bytes;
        let is_old = waited.is_some_and(|ms| ms >= limits.wait_ms.min(log.local_retention_ms));
        let is_urgent = waited.is_some() && (log.is_disk_low || self.is_behind);
        let is_forced = self.is_requested || !self.skips.is_empty();
        if !(is_full || is_old || is_urgent || is_forced || self.has_expired(log.start, sections)) {
            return false;
        }
        // A clock that stepped back ends the pause, or uploads would stop until it had caught up.
        let has_passed = |since: TimeMs, ms: u64| log.now < since || log.now.since(since) >= ms;
        if let Some(Failures {
            count,
            last_at: since,
        }) = self.failures
        {
            let pause = PAUSE_MIN_MS.saturating_mul(2_u64.saturating_pow(count - 1));
            return has_passed(since, pause.min(RETRY_MAX_MS));
        }
        let pause = if (is_urgent && is_full) || is_forced {
            0
        } else if is_urgent {
            PAUSE_MIN_MS
        } else {
            limits.interval_ms(log.local_retention_ms)
        };
        self.last_began.is_none_or(|since| has_passed(since, pause))
    }

    /// Whether the oldest piece lies below `start`. If its section is not downloaded, it is assumed to.
    fn has_expired(&self, start: Offset, sections: &Sections) -> bool {
        let mut pieces = self.manifest.pieces_from(Offset::ZERO, sections);
        let is_expired = |piece: Result<&Span, NeedsSection>| {
            piece.ok().is_none_or(|it| it.offsets.end <= start)
        };
        start > self.manifest.start && pieces.next().is_some_and(is_expired)
    }

    fn to_upload(&self, manifest: &Manifest, log: &LogView) -> Range<Offset> {
        let next = manifest.end.max(log.local_start);
        if log.waiting_since.is_none() || log.stable_end <= next {
            return next..next;
        }
        let small = manifest.pieces.last().filter(|last| {
            let is_on_disk = last.offsets.start >= log.local_start.max(manifest.start);
            last.bytes < self.limits.small_piece_bytes && last.offsets.end == next && is_on_disk
        });
        small.map_or(next, |last| last.offsets.start)..log.stable_end
    }
}
