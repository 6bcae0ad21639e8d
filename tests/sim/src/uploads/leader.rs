//! Runs a leader's rounds, retention and listings, as the broker's shell does.

use std::ops::Range;
use std::sync::Arc;

use felix_engine::history::{
    Finished, Garbage, HistoryRecord, LogView, Manifest, NewPiece, ObjectKind, ObjectName, Planner,
    RoundLimits, Sections, Upload,
};
use felix_model::{Generation, Offset, TimeMs};

use super::Twin;
use super::store::Object;
use super::world::World;

/// Each batch counts as one byte.
const LIMITS: RoundLimits = RoundLimits {
    piece_bytes: 3,
    small_piece_bytes: 2,
    section_pieces: 3,
    pause_ms: 2_000,
    wait_ms: 5_000,
};

#[derive(Debug)]
pub(super) struct Leader {
    pub(super) id: u64,
    /// `None` for a deposed leader, whose appends never commit.
    pub(super) appended: Option<Vec<(Offset, Finished)>>,
    planner: Planner,
    sections: Sections,
    /// Whether the planner's manifest was rebuilt after a loss, and no round has committed since.
    is_rebuilt: bool,
    /// The round whose objects are on their way to the store.
    uploading: Option<Finished>,
    /// The log as this leader last saw it.
    view: LogView,
}

impl Leader {
    /// Takes over the log. Returns `None` if the manifest can be neither read nor rebuilt.
    pub(super) fn new(id: u64, generation: Generation, world: &mut World) -> Option<Self> {
        let record = first_record(world);
        let paused = record.filter(|_| world.is_paused());
        let rebuilt = paused.and_then(|it| rebuild(&it, generation, world));
        let is_rebuilt = rebuilt.is_some();
        let (committed, sections) = match record {
            Some(record) => {
                let (manifest, sections) = match rebuilt {
                    Some(rebuilt) => rebuilt,
                    None => world.read_manifest(&record.manifest)?,
                };
                (Some((record, manifest)), sections)
            }
            None => (None, Sections::new()),
        };
        let mut planner = Planner::new(generation, committed, LIMITS);
        if is_rebuilt {
            planner.request_round();
            world.count("rebuilt manifests");
        }
        Some(Self {
            id,
            appended: Some(Vec::new()),
            planner,
            sections,
            is_rebuilt,
            uploading: None,
            view: LogView::default(),
        })
    }

    /// Does whatever the current round needs next.
    pub(super) fn advance(&mut self, world: &mut World) {
        self.notice_commits(world);
        let is_confirmed =
            !world.store.is_awaited_by(self.id) || world.is(Twin::AppendsUnconfirmed);
        if let Some(round) = self.uploading.take_if(|_| is_confirmed) {
            return self.append(round, world);
        }
        if self.appended.is_some() {
            self.view = view(self.planner.manifest(), world);
        }
        self.view.now = world.now;
        let lost = self.lost_pieces(world);
        if !lost.is_empty() {
            self.planner.request_round();
        }
        if let Some(mut upload) = self.planner.begin(&self.view, &self.sections) {
            for (name, offsets) in lost {
                let piece = self.put_piece(&upload, offsets, &mut 0, world);
                if upload.replace_piece(name, piece).is_ok() {
                    world.count("repairs");
                }
            }
            self.uploading = Some(self.upload(upload, world));
        }
    }

    /// Abandons the round, because one of its requests failed.
    pub(super) fn fail(&mut self, world: &mut World) {
        world.store.give_up(self.id);
        if self.uploading.take().is_some() {
            self.planner.abandon(world.now);
            world.count("abandoned rounds");
        }
    }

    /// Raises the local start and, at times, the start.
    pub(super) fn retain(&self, world: &mut World) {
        let first_lost = world.lost_pieces().first().map(|it| it.offsets.start);
        let first_lost = first_lost.filter(|_| !world.is(Twin::DropsLocalUnchecked));
        let (manifest, log) = (self.planner.manifest(), &mut world.log);
        if self.appended.is_none() {
            return;
        }
        let start = match world.random.below(12) {
            0 => Offset(
                world
                    .random
                    .between(log.start.0, log.committed.0.max(log.start.0)),
            ),
            1 | 2 => {
                let kept = world.random.between(5, 30);
                let start = manifest.retained_start(log.start, None, Some(kept), &self.sections);
                start.unwrap_or(log.start)
            }
            _ => log.start,
        };
        if start > log.start {
            (log.start, log.flushed) = (start, log.committed);
        }
        if self.is_rebuilt {
            // The last small piece may have to be uploaded again.
            log.local_start = log.local_start.max(log.start);
            return;
        }
        let early = self
            .uploading
            .as_ref()
            .filter(|_| world.plan.twin == Some(Twin::DropsLocalEarly));
        let uploaded = early.map_or(manifest.end, |round| round.record.end);
        // Repairs in sections need a disk that keeps many pieces.
        let kept = if world.plan.loses_pieces { 8 } else { 0 } + world.random.below(4);
        let wanted = Offset(uploaded.0.saturating_sub(kept)).min(first_lost.unwrap_or(Offset::MAX));
        log.local_start = log.local_start.max(log.start).max(wanted);
    }

    /// Lists the store and deletes the orphans.
    pub(super) fn sweep(&self, world: &mut World) {
        if world.is_paused() {
            return;
        }
        let Some(HistoryRecord {
            manifest: mut name, ..
        }) = self.planner.record()
        else {
            return;
        };
        let own = name;
        if world.is(Twin::DeletesLaterRounds) {
            name.round.generation = Generation(u32::MAX);
        }
        let Ok(garbage) = Garbage::new(name, self.planner.manifest(), &self.sections) else {
            return;
        };
        let listed = world.store.objects.keys().copied();
        let orphans: Vec<_> = listed
            .filter(|it| garbage.contains(it) && *it != own)
            .collect();
        for orphan in orphans {
            world.store.delete(orphan);
            world.count(if self.appended.is_some() {
                "orphans"
            } else {
                "deletions by a deposed leader"
            });
        }
    }

    /// The names and offsets of the pieces that the store has lost, and that the disk has.
    fn lost_pieces(&self, world: &World) -> Vec<(ObjectName, Range<Offset>)> {
        let pieces = self
            .planner
            .manifest()
            .pieces_from(self.view.start, &self.sections);
        pieces
            .flatten()
            .filter(|it| world.vanished.contains(&it.name) && !world.is(Twin::SkipsRepairs))
            .filter_map(|it| Some((it.name, self.view.on_disk(&it.offsets)?)))
            .collect()
    }

    fn put_piece(
        &self,
        upload: &Upload,
        offsets: Range<Offset>,
        names: &mut u64,
        world: &mut World,
    ) -> NewPiece {
        let piece = NewPiece {
            name: upload.piece_name(world.random_name(names)),
            end: offsets.end,
            bytes: offsets.end.since(offsets.start),
            largest_time: None,
            last_append: world.now,
        };
        let offsets = (offsets.start.0..offsets.end.0).map(Offset);
        let batches = offsets.filter_map(|offset| Some((offset, world.log.get(offset)?.id)));
        let object = Object::Piece(batches.collect());
        world.store.put(self.id, piece.name, object);
        piece
    }

    fn upload(&self, mut upload: Upload, world: &mut World) -> Finished {
        let mut names = 0;
        let mut reused = Vec::new();
        while !upload.remaining().is_empty() && !world.random.percent(20) {
            let remaining = upload.remaining();
            let wanted = remaining
                .start
                .plus(world.random.between(1, LIMITS.piece_bytes));
            let end = wanted.min(remaining.end);
            let piece = self.put_piece(&upload, remaining.start..end, &mut names, world);
            if upload.add_piece(piece).is_err() {
                break;
            }
            if world.is(Twin::KeepsOldUploads) {
                let earlier = *world
                    .uploads
                    .entry((remaining.start, end))
                    .or_insert(piece.name);
                reused.push((piece.name, earlier));
            }
        }
        let mut round = upload.finish(&self.sections, || world.random_name(&mut names));
        for (own, earlier) in reused {
            let pieces = Arc::make_mut(&mut round.manifest).pieces.iter_mut();
            let is_new_leader = own.round.generation > earlier.round.generation;
            pieces
                .filter(|it| it.name == own && is_new_leader)
                .for_each(|it| it.name = earlier);
        }
        for (name, section) in &round.sections {
            world
                .store
                .put(self.id, *name, Object::Encoded(section.encode()));
        }
        world.store.put(
            self.id,
            round.record.manifest,
            Object::Encoded(round.manifest.encode()),
        );
        round
    }

    fn append(&mut self, round: Finished, world: &mut World) {
        if world.is(Twin::DeletesBeforeCommit) {
            round
                .dropped
                .iter()
                .for_each(|name| world.store.delete(*name));
        }
        if world.is(Twin::SkipsCommit) {
            self.planner.abandon(TimeMs::ZERO);
        }
        if let Some(appended) = &mut self.appended {
            world.log.append(world.now, Some(round.record));
            appended.push((world.log.end(), round));
        }
    }

    fn notice_commits(&mut self, world: &mut World) {
        let Some(appended) = &mut self.appended else {
            return;
        };
        let committed = world.log.committed;
        for (_, round) in appended.extract_if(.., |(end, _)| *end <= committed) {
            self.planner.commit(&round);
            self.is_rebuilt = false;
            world.count("rounds");
            let is_paused = world.is_paused();
            for name in round.dropped.iter().filter(|_| !is_paused) {
                world.store.delete(*name);
                world.count(match name.kind {
                    ObjectKind::Piece => "dropped pieces",
                    ObjectKind::Section => "dropped sections",
                    ObjectKind::Manifest => "dropped manifests",
                });
            }
            self.sections.extend(round.sections);
        }
    }
}

/// The record from which a new leader starts.
fn first_record(world: &World) -> Option<HistoryRecord> {
    let is_readable = |it: &HistoryRecord| world.store.read_manifest(&it.manifest).is_some();
    if world.is(Twin::KeepsOldManifest) {
        return world.log.records().find(is_readable);
    }
    let newest = world.log.records().last();
    if world.is(Twin::TrustsListing) {
        let name = *world
            .store
            .objects
            .keys()
            .rfind(|it| it.kind == ObjectKind::Manifest)?;
        let listed = newest.map(|it| HistoryRecord {
            manifest: name,
            ..it
        });
        return listed.filter(is_readable).or(newest);
    }
    newest
}

/// The manifest that must replace the one that `record` names after a loss, if any, and its sections.
fn rebuild(
    record: &HistoryRecord,
    generation: Generation,
    world: &World,
) -> Option<(Arc<Manifest>, Sections)> {
    if let Some((own, sections)) = world.read_manifest(&record.manifest) {
        return Some((Arc::new(without_lost_piece(&own, world)?), sections));
    }
    let rewound = rewind(record, generation, world)?;
    let manifest = without_lost_piece(&rewound, world).unwrap_or(rewound);
    Some((Arc::new(manifest), Sections::new()))
}

/// Rebuilds the manifest that `record` names from the newest usable one that an earlier generation stored.
fn rewind(record: &HistoryRecord, generation: Generation, world: &World) -> Option<Manifest> {
    let names = world.store.objects.keys().rev().filter(|it| {
        let is_between = it.round > record.manifest.round && it.round.generation < generation;
        it.kind == ObjectKind::Manifest && is_between
    });
    let tries = match world.is(Twin::TriesOneManifest) {
        true => 1,
        false => usize::MAX,
    };
    let mut manifest = names.take(tries).find_map(|name| {
        let (later, sections) = world.read_manifest(name)?;
        match world.is(Twin::KeepsLostRounds) {
            true => Some(Arc::unwrap_or_clone(later)),
            false => later.rewind_to(record, &sections).ok(),
        }
    })?;
    if world.is(Twin::SkipsDeletedManifest) {
        manifest.skip(record.start..record.end);
    }
    Some(manifest)
}

/// A copy of `manifest` without its last piece, if the store has lost that piece and the disk has its records.
fn without_lost_piece(manifest: &Manifest, world: &World) -> Option<Manifest> {
    let (last, log) = (manifest.pieces.last()?, &world.log);
    let is_on_disk = last.offsets.start.max(log.start) >= log.local_start;
    let is_kept = world.store.objects.contains_key(&last.name) || world.is(Twin::KeepsDeletedPiece);
    if last.offsets.end != manifest.end || !is_on_disk || is_kept {
        return None;
    }
    let mut shorter = manifest.clone();
    shorter.pieces.pop();
    shorter.end = last.offsets.start.max(manifest.start);
    Some(shorter)
}

fn view(manifest: &Manifest, world: &mut World) -> LogView {
    let log = &world.log;
    let next = manifest.end.max(log.start);
    let oldest = log
        .committed_from(next)
        .find(|batch| batch.record.is_none());
    LogView {
        now: world.now,
        start: log.start,
        local_start: log.local_start,
        stable_end: log.committed,
        waiting_bytes: log.committed.since(next),
        waiting_since: oldest.map(|batch| batch.appended),
        local_retention_ms: 4_000,
        is_disk_low: world.random.percent(20),
    }
}
