//! Reads a shard's objects, and tells an object that is gone from a store that is down.

use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use felix_engine::history::{
    HistoryRecord, Manifest, NeedsSection, ObjectKind, ObjectName, OffsetLocation, Section,
    Sections, Span,
};
use felix_journal::{Page, TimePoint, TimeScope};
use felix_model::{BatchHeader, Generation, Offset, Remedy};
use felix_store::{ErrorKind, PIECES_AHEAD, PieceRef, StoreError};

use super::{Damage, ShardHistory};
use crate::logs::stream::history::object_store::OpenStore;
use crate::logs::stream::read::ReadFailed;
use crate::logs::stream::shard::StreamActor;

/// The store's answer to a read.
pub(in crate::logs::stream) enum Stored {
    /// A page, and the first offsets of its aborted batches.
    Page(Page, Vec<Offset>),
    /// The next records are on disk, from this offset.
    OnDisk(Offset),
}

/// A failed lookup in the store.
pub(in crate::logs::stream) struct Miss {
    pub(super) why: String,
    /// Set if asking again will not help, unless a newer manifest has dropped the object.
    pub(super) damage: Option<Damage>,
    /// Whether the store is down, slow or throttling.
    pub(super) is_outage: bool,
}

impl Miss {
    /// Classifies an error from reading `object`. An unmounted directory lacks every object, so check the store's owner
    /// before acting on the damage.
    pub(super) fn of(error: &StoreError, object: Damage) -> Self {
        let is_gone = matches!(error.kind(), ErrorKind::Missing | ErrorKind::Damaged);
        let key = error.missing_key();
        let mut why = error.to_string();
        if let Some(name) = object.object.filter(|it| !why.contains(&it.to_string())) {
            why = format!("cannot read {name}: {why}");
        }
        Self {
            why,
            damage: (is_gone || key.is_some()).then_some(Damage { key, ..object }),
            is_outage: error.kind() == ErrorKind::Unavailable,
        }
    }

    pub(super) fn gap(offsets: Range<Offset>) -> Self {
        Self {
            why: "these offsets left the disk without an upload".to_owned(),
            damage: Some(Damage {
                object: None,
                offsets,
                bytes: 0,
                key: None,
            }),
            is_outage: false,
        }
    }

    pub(super) fn expired() -> Self {
        "the records expired during the read".to_owned().into()
    }
}

impl From<String> for Miss {
    fn from(why: String) -> Self {
        Self {
            why,
            damage: None,
            is_outage: false,
        }
    }
}

impl Damage {
    pub(super) fn of(span: &Span) -> Self {
        Self {
            object: Some(span.name),
            offsets: span.offsets.clone(),
            bytes: span.bytes,
            key: None,
        }
    }

    pub(super) fn of_manifest(record: &HistoryRecord) -> Self {
        Self {
            object: Some(record.manifest),
            offsets: record.start..record.end,
            bytes: 0,
            key: None,
        }
    }

    /// Whether the log still depends on the object. `manifest` is the one that `record` names, if it is loaded.
    pub(super) fn is_listed(
        &self,
        record: &HistoryRecord,
        manifest: Option<&Manifest>,
        sections: &Sections,
    ) -> bool {
        let Range { start, end } = self.offsets;
        match (self.object, manifest) {
            (Some(name), _) if name.kind == ObjectKind::Manifest => name == record.manifest,
            (object, Some(manifest)) => {
                let covers = |range: &Range<Offset>| range.start <= start && end <= range.end;
                let is_replaced = match object {
                    Some(name) if name.kind == ObjectKind::Section => {
                        manifest.sections.iter().all(|it| it.name != name)
                    }
                    _ => matches!(
                        manifest.locate(start.max(manifest.start), sections),
                        Ok(OffsetLocation::Piece(piece, from)) if from < end && Some(piece.name) != object
                    ),
                };
                !manifest.skipped.iter().any(covers) && !is_replaced
            }
            (_, None) => true,
        }
    }
}

impl ShardHistory {
    fn note_unavailable(&self, why: String) -> ReadFailed {
        self.metrics.history_read_failures.increment(1);
        self.state.lock().read_error = Some((why.clone(), Instant::now()));
        ReadFailed::Unavailable(why)
    }

    pub(super) fn note_damage(&self, damage: Damage, why: &str) {
        let object = self.describe(&damage).to_string();
        let known = &mut self.state.lock().damage;
        if !known.contains(&damage) {
            tracing::error!(
                object,
                why,
                "records are missing from the history store; unless they can be uploaded again from the disk, readers stop there until you {}",
                Remedy::RestoreOrSkip
            );
            known.push(damage);
        }
    }

    /// Notes that a read succeeded. That clears no damage, because it may have come from the cache, or from an intact
    /// block of a damaged piece.
    fn note_read(&self) {
        self.state.lock().read_error = None;
    }

    /// Notes that a whole object was just checked in the store, or written to it.
    pub(super) fn note_intact(&self, name: ObjectName) {
        let mut state = self.state.lock();
        state.damage.retain(|it| it.object != Some(name));
        state.read_error = None;
    }

    pub(super) fn piece(&self, span: &Span) -> PieceRef {
        PieceRef {
            name: self.path(span.name),
            bytes: span.bytes,
            offsets: span.offsets.clone(),
        }
    }

    fn open(&self) -> Result<Arc<OpenStore>, Miss> {
        Ok(self.store.remote.reader()?)
    }

    /// Fails unless the store's `owner` can be read now, and is this cluster's.
    pub(super) async fn check_owner(&self) -> Result<(), String> {
        let open = self.store.remote.reader()?;
        open.check_owner().await.map_err(|error| error.to_string())
    }

    /// Keeps a manifest in memory, unless a newer one is there.
    pub(super) fn keep_manifest(&self, name: ObjectName, manifest: &Arc<Manifest>) {
        let mut state = self.state.lock();
        if state
            .manifest
            .as_ref()
            .is_none_or(|(known, _)| known.round <= name.round)
        {
            state.manifest = Some((name, Arc::clone(manifest)));
            let is_listed = |name: &ObjectName| manifest.sections.iter().any(|it| it.name == *name);
            state.sections.retain(|name, _| is_listed(name));
        }
    }

    pub(super) async fn manifest(&self, record: HistoryRecord) -> Result<Arc<Manifest>, Miss> {
        let known = self.state.lock().manifest.clone();
        if let Some((_, manifest)) = known.filter(|(name, _)| *name == record.manifest) {
            return Ok(manifest);
        }
        let open = self.open()?;
        let path = self.path(record.manifest);
        let decode: fn(&[u8]) -> Option<Manifest> = |bytes| Manifest::decode(bytes).ok();
        let loaded = open.reader.decoded(&self.tenant, &path, decode).await;
        let manifest = loaded.map_err(|error| Miss::of(&error, Damage::of_manifest(&record)))?;
        self.note_read();
        self.keep_manifest(record.manifest, &manifest);
        Ok(manifest)
    }

    pub(super) async fn section(
        &self,
        manifest: &Manifest,
        name: ObjectName,
    ) -> Result<Arc<Section>, Miss> {
        let known = self.state.lock().sections.get(&name).cloned();
        if let Some(section) = known {
            return Ok(section);
        }
        let open = self.open()?;
        let path = self.path(name);
        let listed = manifest.sections.iter().find(|span| span.name == name);
        let span = listed.ok_or_else(|| format!("the manifest does not list {path}"))?;
        let decode: fn(&[u8]) -> Option<Section> = |bytes| Section::decode(bytes).ok();
        let loaded = open.reader.decoded(&self.tenant, &path, decode).await;
        let section = loaded.map_err(|error| Miss::of(&error, Damage::of(span)))?;
        self.note_read();
        let kept = Arc::clone(&section);
        self.state.lock().sections.insert(name, kept);
        Ok(section)
    }

    /// Runs a lookup in a manifest, and downloads the sections that it needs.
    pub(super) async fn ask<T>(
        &self,
        manifest: &Manifest,
        question: impl Fn(&Sections) -> Result<T, NeedsSection>,
    ) -> Result<T, Miss> {
        loop {
            let name = match question(&self.state.lock().sections) {
                Ok(answer) => return Ok(answer),
                Err(NeedsSection(name)) => name,
            };
            self.section(manifest, name).await?;
        }
    }

    /// The first piece that ends above `from`, or `None` at the uploaded end.
    pub(super) async fn next_piece(
        &self,
        record: HistoryRecord,
        from: Offset,
    ) -> Result<Option<Span>, Miss> {
        let manifest = self.manifest(record).await?;
        let next = self.ask(&manifest, |known| manifest.locate(from, known));
        match next.await? {
            OffsetLocation::Piece(span, _) => Ok(Some(span)),
            OffsetLocation::Lost(offsets) => Err(Miss::gap(offsets)),
            OffsetLocation::Local(_) => Ok(None),
            OffsetLocation::Expired => Err(Miss::expired()),
        }
    }

    /// Reads a page at `from`. The disk began at `on_disk` before `record` was looked up.
    async fn read(
        self: Arc<Self>,
        record: HistoryRecord,
        from: Offset,
        max_bytes: usize,
        on_disk: Offset,
    ) -> Result<Stored, Miss> {
        let manifest = self.manifest(record).await?;
        let place = self.ask(&manifest, |known| manifest.locate(from, known));
        let (span, from) = match place.await? {
            OffsetLocation::Piece(span, from) => (span, from),
            OffsetLocation::Local(offset) if offset < on_disk => {
                return Err(Miss::gap(manifest.end..on_disk));
            }
            OffsetLocation::Local(offset) => return Ok(Stored::OnDisk(offset)),
            OffsetLocation::Lost(offsets) => return Err(Miss::gap(offsets)),
            OffsetLocation::Expired => return Err(Miss::expired()),
        };
        let mut pieces = vec![self.piece(&span)];
        {
            let state = self.state.lock();
            let later = manifest.pieces_from(span.offsets.end, &state.sections);
            let ahead = later.map_while(Result::ok).take(PIECES_AHEAD);
            pieces.extend(ahead.map(|span| self.piece(span)));
        }
        let open = self.open()?;
        let read = open.reader.read(&self.tenant, &pieces, from, max_bytes);
        let page = read
            .await
            .map_err(|error| Miss::of(&error, Damage::of(&span)))?;
        self.note_read();
        let aborted = page.batches.iter().filter(|batch| batch.is_aborted);
        let bases = aborted.filter_map(|batch| Some(BatchHeader::parse(&batch.bytes).ok()?.base()));
        let aborted = bases.collect();
        let page = Page {
            batches: page.batches.into_iter().map(|batch| batch.bytes).collect(),
            start: record.start,
            // The log may have been compacted before it had history, and an operator may have skipped offsets.
            is_sparse: true,
            next: page.next,
        };
        Ok(Stored::Page(page, aborted))
    }

    /// Finds the first record in `offsets` whose timestamp is at least `time`.
    pub(in crate::logs::stream) async fn find_time(
        self: Arc<Self>,
        record: HistoryRecord,
        scope: TimeScope,
        time: i64,
        mut offsets: Range<Offset>,
    ) -> Result<Option<TimePoint>, Miss> {
        let manifest = self.manifest(record).await?;
        loop {
            let from = offsets.start;
            let next = self.ask(&manifest, |known| {
                let is_late = move |span: &Span| span.largest_time >= Some(time);
                let first = manifest.pieces_where(from, known, is_late).next();
                first.transpose().map(|span| span.cloned())
            });
            let Some(span) = next.await?.filter(|span| span.offsets.start < offsets.end) else {
                return Ok(None);
            };
            let open = self.open()?;
            let piece = self.piece(&span);
            let finding =
                open.reader
                    .offset_for_time(&self.tenant, &piece, scope, time, offsets.clone());
            match finding
                .await
                .map_err(|error| Miss::of(&error, Damage::of(&span)))?
            {
                None => offsets.start = span.offsets.end,
                found => return Ok(found),
            }
        }
    }

    /// The larger of `time` and the largest timestamp in `offsets`.
    pub(in crate::logs::stream) async fn max_time(
        self: Arc<Self>,
        record: HistoryRecord,
        scope: TimeScope,
        mut time: i64,
        offsets: Range<Offset>,
    ) -> Result<i64, Miss> {
        let manifest = self.manifest(record).await?;
        let from = offsets.start;
        let floor = time;
        let listing = self.ask(&manifest, |known| {
            let is_later = move |span: &Span| span.largest_time > Some(floor);
            let later = manifest.pieces_where(from, known, is_later);
            later.map(|span| span.cloned()).collect()
        });
        let mut later: Vec<Span> = listing.await?;
        later.retain(|span| span.offsets.start < offsets.end);
        later.sort_by_key(|span| span.largest_time);
        while let Some(span) = later.pop().filter(|span| span.largest_time > Some(time)) {
            let open = self.open()?;
            let piece = self.piece(&span);
            let finding = open
                .reader
                .max_time(&self.tenant, &piece, scope, offsets.clone());
            let found = finding
                .await
                .map_err(|error| Miss::of(&error, Damage::of(&span)))?;
            time = time.max(found);
        }
        Ok(time)
    }
}

impl StreamActor {
    /// Runs a lookup in the store with the newest manifest. An object counts as lost only if this broker still leads,
    /// and no newer manifest or start has dropped the object.
    pub(in crate::logs::stream) async fn in_store<T, F: Future<Output = Result<T, Miss>>>(
        &self,
        question: impl Fn(Arc<ShardHistory>, HistoryRecord) -> F,
    ) -> Result<T, ReadFailed> {
        let mut has_seen_owner = false;
        loop {
            let history = self.remote().zip(self.history_record());
            let (remote, record) = history.ok_or_else(ReadFailed::overtaken)?;
            let Miss { why, damage, .. } = match question(Arc::clone(&remote), record).await {
                Ok(answer) => return Ok(answer),
                Err(miss) => miss,
            };
            let Some(damage) = damage else {
                return Err(remote.note_unavailable(why));
            };
            // A broker may not write while it lacks a key of the catalogue. So an object counts as lost only after an
            // operator has had the catalogue forget its key.
            if let Some(key) = damage.key.clone()
                && remote.store.remote.writer().is_err()
            {
                remote.note_unavailable(why);
                return Err(ReadFailed::NeedsKey { key });
            }
            if let Err(why) = remote.check_owner().await {
                return Err(remote.note_unavailable(why));
            }
            // The directory may have been mounted only after the miss, so look once more.
            if !std::mem::replace(&mut has_seen_owner, true) {
                continue;
            }
            let leadership = self.leadership();
            let is_leading = leadership.confirm().await.is_ok() && !self.is_closed();
            let start = self.marks().start;
            if !is_leading || damage.offsets.end <= start {
                return Err(ReadFailed::overtaken());
            }
            if self.history_record().map(|it| it.manifest) == Some(record.manifest) {
                let offset = damage.offsets.start.max(start);
                remote.metrics.history_read_failures.increment(1);
                remote.note_damage(damage, &why);
                return Err(ReadFailed::Lost { offset });
            }
        }
    }

    /// Reads a page that the disk does not have.
    pub(in crate::logs::stream) async fn read_store(
        &self,
        from: Offset,
        max_bytes: usize,
    ) -> Result<Stored, ReadFailed> {
        // Retention raises the start before it frees the disk, so look at the disk first.
        let on_disk = self.log().map_or(Offset::ZERO, |log| log.reader().start());
        let oldest = self.marks().start;
        if from < oldest {
            return Err(ReadFailed::BelowStart { oldest });
        }
        self.in_store(|remote, record| remote.read(record, from, max_bytes, on_disk))
            .await
    }

    /// The current manifest, which the newest committed record names.
    pub(in crate::logs::stream) async fn uploaded_manifest(
        &self,
    ) -> Result<Arc<Manifest>, ReadFailed> {
        self.in_store(|remote, record| async move { remote.manifest(record).await })
            .await
    }

    /// The generation of an uploaded offset, if the manifest is in memory.
    pub(in crate::logs::stream) fn uploaded_generation(
        &self,
        offset: Offset,
    ) -> Option<Generation> {
        let remote = self.remote()?;
        let (_, manifest) = remote.state.lock().manifest.clone()?;
        let start = manifest.generations.iter().rfind(|it| it.offset <= offset);
        start.map(|start| start.generation)
    }

    /// The headers of the trim that moved the start to `start`, if the manifest has them.
    pub(crate) async fn uploaded_trim_headers(self: Arc<Self>, start: Offset) -> Option<Bytes> {
        self.history_record().filter(|it| it.start == start)?;
        let manifest = self.uploaded_manifest().await.ok()?;
        let headers = manifest.trim_headers.clone();
        (manifest.start == start && !headers.is_empty()).then_some(headers)
    }
}
