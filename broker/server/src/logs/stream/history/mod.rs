//! Keeps a stream shard's old records in the history store. [`felix_engine::history`] decides what to upload and delete.
//!
//! The shard's **start** is the first offset that readers can get. Its **local start** is the first offset from which
//! the disk has every record. Outside this module, only reads and retention see the local start.

mod admin;
mod backup;
mod budget;
mod deletion;
mod local_retention;
pub(crate) mod object_store;
mod objects;
mod repair;
mod rewind;
mod stamp;
mod traffic;
mod upload;
mod worker;

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use felix_engine::history::{
    HistoryRecord, Manifest, NeedsSection, ObjectKind, ObjectName, Sections,
};
use felix_journal::RetentionPolicy;
use felix_model::{Incarnation, Offset, ShardIndex, StreamId, TimeMs};
use felix_store::stream_prefix;
use felix_wire::extension::raw::ObjectFault;
use parking_lot::Mutex;

pub(super) use self::budget::Uploads;
pub(super) use self::objects::Stored;
use self::stamp::Stamp;
use self::traffic::Traffic;
use self::worker::Worker;
use super::StreamSpec;
use super::shard::StreamActor;
use crate::clock::now;
use crate::logs::log::Store;
use crate::logs::readers::Readable;
use crate::logs::registry::spec::Spec as _;
use crate::metrics::Metrics;

/// How long a failed read is reported, unless a later read succeeds.
const READ_ERROR_SHOWN: Duration = Duration::from_secs(60);

/// One open shard's part of the history store.
pub(crate) struct ShardHistory {
    store: Arc<Store>,
    metrics: Arc<Metrics>,
    tenant: String,
    prefix: String,
    /// `None` in a cluster.
    stamp: Option<Stamp>,
    state: Mutex<HistoryState>,
    /// Locked by the one task that uploads and deletes.
    worker: Arc<tokio::sync::Mutex<Worker>>,
}

#[derive(Default)]
struct HistoryState {
    /// Whether the stream's history is turned on.
    is_on: bool,
    /// The newest manifest that was written or downloaded, and those of its sections that were needed.
    manifest: Option<(ObjectName, Arc<Manifest>)>,
    sections: Sections,
    /// Local retention has released the records below this offset.
    released: Offset,
    /// The first offset that waits for an upload, and when it was appended.
    waiting_since: Option<(Offset, TimeMs)>,
    traffic: Traffic,
    /// Whether the disks have room for all shards' records to wait longer than their local retention.
    has_room: bool,
    /// Whether released records stay on disk until their whole segment is released.
    frees_whole_segments: bool,
    work_error: Option<String>,
    read_error: Option<(String, Instant)>,
    damage: Vec<Damage>,
}

impl HistoryState {
    /// Why the last read from the store failed, if that was recent.
    fn recent_read_error(&self) -> Option<&String> {
        let (error, at) = self.read_error.as_ref()?;
        (at.elapsed() < READ_ERROR_SHOWN).then_some(error)
    }
}

/// Offsets that should be in the store, and cannot be read from it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Damage {
    /// The missing or damaged object. `None` if the offsets left the disk without an upload.
    object: Option<ObjectName>,
    offsets: Range<Offset>,
    /// The size that the manifest lists.
    bytes: u64,
    /// The key that the object is encrypted with, if this broker lacks it.
    key: Option<String>,
}

/// The first offset from which the disk has every record. It has its own type so that it is never taken for the start:
/// the records below it are not removed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LocalStart(Offset);

impl LocalStart {
    /// The first offset on disk that is at or above `from`.
    pub(super) fn first_from(self, from: Offset) -> Offset {
        self.0.max(from)
    }

    /// Whether the record at `offset` has left the disk.
    pub(super) fn is_past(self, offset: Offset) -> bool {
        offset < self.0
    }
}

/// The records that are ready for an upload.
#[derive(Clone, Copy, Default)]
struct UploadBacklog {
    /// The end of these records. It excludes the broker's own control records at the log's tail, or an idle log would
    /// upload for ever.
    end: Offset,
    bytes: u64,
    since: Option<TimeMs>,
}

/// A stream's retention limits, as they apply to its pieces.
#[derive(Clone, Copy)]
struct Cutoff {
    start: Offset,
    appended_before: Option<TimeMs>,
    bytes_kept: Option<u64>,
}

impl Cutoff {
    fn first_retained(
        &self,
        manifest: &Manifest,
        known: &Sections,
    ) -> Result<Offset, NeedsSection> {
        manifest.retained_start(self.start, self.appended_before, self.bytes_kept, known)
    }
}

/// A report for operators on which of a shard's records are on disk and which are in the store.
#[derive(Clone, Debug, Default)]
pub(crate) struct HistoryStatus {
    pub(crate) start: Offset,
    pub(crate) local_start: Offset,
    pub(crate) uploaded_end: Offset,
    pub(crate) end: Offset,
    pub(crate) local_bytes: u64,
    pub(crate) remote_bytes: u64,
    pub(crate) waiting_bytes: u64,
    pub(crate) last_error: Option<String>,
    /// The objects that were found missing or damaged.
    pub(crate) damaged: Vec<ObjectFault>,
    /// Whether deletion from the store waits for an operator.
    pub(crate) is_paused: bool,
}

/// The prefix of a shard's objects.
pub(crate) fn shard_prefix(id: &StreamId, incarnation: Incarnation, shard: ShardIndex) -> String {
    format!("{}/{}", stream_prefix(id, incarnation), shard.0)
}

impl ShardHistory {
    /// Also records a loss if a single broker's files are a copy, which pauses deletion. Blocking.
    pub(super) fn new(
        store: &Arc<Store>,
        metrics: &Arc<Metrics>,
        spec: &StreamSpec,
        shard: ShardIndex,
    ) -> Self {
        let stamp = store
            .cluster
            .has_one_broker()
            .then(|| Stamp::beside(&spec.directory(&store.root, shard)));
        if let Some(stamp) = stamp.as_ref().filter(|stamp| stamp.is_copy()) {
            store.losses.note_restore(&[spec.key(shard)]);
            stamp.renew();
        }
        Self {
            stamp,
            store: Arc::clone(store),
            metrics: Arc::clone(metrics),
            tenant: spec.id.tenant.to_string(),
            prefix: shard_prefix(&spec.id, spec.incarnation, shard),
            state: Mutex::new(HistoryState {
                is_on: spec.local_retention.is_some(),
                ..HistoryState::default()
            }),
            worker: Arc::default(),
        }
    }

    /// An object's name below the store's location.
    fn path(&self, name: ObjectName) -> String {
        format!("{}/{name}", self.prefix)
    }

    fn describe(&self, damage: &Damage) -> ObjectFault {
        let object = damage
            .object
            .map_or_else(|| self.prefix.clone(), |name| self.path(name));
        let kind = damage.object.map(|name| name.kind);
        ObjectFault {
            object: object.into(),
            start: damage.offsets.start.0,
            end: damage.offsets.end.0,
            key: damage.key.clone().map(Into::into),
            is_manifest: (kind == Some(ObjectKind::Manifest)).into(),
            is_intact: 0,
        }
    }

    /// The damage that readers of the log can still run into.
    fn damage(&self, start: Offset, record: &HistoryRecord) -> Vec<Damage> {
        let mut state = self.state.lock();
        let HistoryState {
            damage,
            manifest,
            sections,
            ..
        } = &mut *state;
        let current = manifest
            .as_ref()
            .filter(|(name, _)| *name == record.manifest);
        let current = current.map(|(_, manifest)| &**manifest);
        damage.retain(|it| it.offsets.end > start && it.is_listed(record, current, sections));
        damage.clone()
    }
}

impl StreamActor {
    fn remote(&self) -> Option<Arc<ShardHistory>> {
        self.lock().remote.clone()
    }

    /// The newest committed history record, and its offset.
    fn newest_history_record(&self) -> Option<(Offset, HistoryRecord)> {
        self.lock().shard().producers().remote
    }

    /// The newest committed history record.
    pub(crate) fn history_record(&self) -> Option<HistoryRecord> {
        self.newest_history_record().map(|(_, record)| record)
    }

    /// The local start of a shard with history, or else zero. It may be below the start.
    pub(super) fn local_start(&self) -> LocalStart {
        let history = self.history_record().zip(self.log());
        history.map_or_else(LocalStart::default, |(record, log)| {
            let log = log.reader();
            LocalStart(log.start().max(log.cleaned_to().min(record.end)))
        })
    }

    /// The start or the local start, whichever is greater.
    pub(crate) fn first_on_disk(&self) -> Offset {
        self.local_start().first_from(self.marks().start)
    }

    /// Whether a read at `offset` goes to the history store.
    pub(crate) fn is_in_store(&self, offset: Offset) -> bool {
        self.local_start().is_past(offset)
    }

    /// Whether a read from the history store has failed recently, and none has succeeded since.
    pub(crate) fn is_store_failing(&self) -> bool {
        self.remote()
            .is_some_and(|remote| remote.state.lock().recent_read_error().is_some())
    }

    /// The offset below which the disk need not keep records, because they are removed or in the store.
    pub(super) fn unneeded_on_disk(&self) -> Offset {
        let start = self.marks().start;
        let Some(((at, record), remote)) = self.newest_history_record().zip(self.remote()) else {
            return start;
        };
        let roomy_log = self.log().filter(|log| !log.space.is_low());
        let state = remote.state.lock();
        let released = state.released;
        let frees_whole_segments = state.frees_whole_segments;
        drop(state);
        let unneeded = start.max(match &roomy_log {
            Some(log) if frees_whole_segments => log.reader().segment_start(released),
            Some(_) | None => released,
        });
        // Keep the history record until a round has dropped its pieces, or a new leader would not know of them.
        match record.bytes > 0 && roomy_log.is_some() {
            true => unneeded.min(at),
            false => unneeded,
        }
    }

    /// The first uploaded offset that retention keeps. This never waits for the store. Blocking.
    pub(super) fn first_retained_in_store(&self, limits: RetentionPolicy, now: TimeMs) -> Offset {
        let (Some(cutoff), Some(remote)) = (self.cutoff(limits, now), self.remote()) else {
            return Offset::ZERO;
        };
        let state = remote.state.lock();
        let manifest = state.manifest.as_ref();
        let first = manifest.and_then(|(_, it)| cutoff.first_retained(it, &state.sections).ok());
        first.unwrap_or_default()
    }

    /// Converts retention limits to a cutoff for pieces. Returns `None` if no piece can expire. Blocking.
    fn cutoff(&self, limits: RetentionPolicy, now: TimeMs) -> Option<Cutoff> {
        let record = self.history_record();
        let record = record.filter(|_| limits != RetentionPolicy::default())?;
        let log = self.log()?.reader();
        let not_uploaded = || log.bytes().saturating_sub(log.bytes_below(record.end));
        Some(Cutoff {
            start: self.marks().start,
            appended_before: limits
                .max_age_ms
                .map(|age| TimeMs(now.0.saturating_sub(age))),
            bytes_kept: limits
                .max_bytes
                .map(|max| max.saturating_sub(not_uploaded())),
        })
    }

    /// Blocking.
    fn waiting(&self, remote: &ShardHistory) -> UploadBacklog {
        let uploaded = self.history_record().map(|it| it.end);
        let marks = self.marks();
        let from = uploaded.unwrap_or_default().max(marks.start);
        let end = marks.stable.min(marks.stable_kafka.listed);
        let (is_on, known) = {
            let state = remote.state.lock();
            (state.is_on, state.waiting_since)
        };
        let Some(log) = self.log().filter(|_| is_on && from < end) else {
            return UploadBacklog::default();
        };
        let log = log.reader();
        let since = known
            .filter(|(at, _)| *at == from)
            .map_or_else(|| self.appended_by(from.plus(1)), |(_, since)| since);
        remote.state.lock().waiting_since = Some((from, since));
        UploadBacklog {
            end,
            bytes: log.bytes_below(end).saturating_sub(log.bytes_below(from)),
            since: Some(since),
        }
    }

    /// A time by which every record below `end` had been appended. Blocking.
    fn appended_by(&self, end: Offset) -> TimeMs {
        let now = now();
        let last = Offset(end.0.saturating_sub(1));
        let first_after = |times: &[(Offset, TimeMs)]| {
            let later = times.iter().find(|(next, _)| *next >= end);
            later.map(|(_, time)| *time)
        };
        let own = self.log().map(|log| log.reader().append_times(last, now));
        let own = own.and_then(|times| first_after(&times.ok()?));
        // This broker may have copied the records long after an earlier leader appended them.
        let recorded = self.retained(|retained| first_after(&retained.times));
        own.into_iter().chain(recorded).fold(now, TimeMs::min)
    }

    /// Describes the shard's history without calling the store. Blocking.
    pub(crate) fn history_status(&self) -> HistoryStatus {
        let marks = self.marks();
        let record = self.history_record();
        let mut status = HistoryStatus {
            start: marks.start,
            local_start: self.first_on_disk(),
            end: marks.visible,
            local_bytes: self.log().map_or(0, |log| log.reader().bytes()),
            ..HistoryStatus::default()
        };
        let Some(remote) = self.remote() else {
            return status;
        };
        status.waiting_bytes = self.waiting(&remote).bytes;
        if let Some(record) = record {
            let damage = remote.damage(marks.start, &record);
            status.damaged = damage.iter().map(|it| remote.describe(it)).collect();
            status.uploaded_end = record.end;
            status.remote_bytes = record.bytes;
            // Uploads include transaction markers and aborted records, which may follow the last visible record.
            status.end = status.end.max(record.end);
            status.is_paused = record.pause.is_paused;
        }
        let state = remote.state.lock();
        status.last_error = state
            .work_error
            .as_ref()
            .or_else(|| state.recent_read_error())
            .cloned();
        status
    }
}
