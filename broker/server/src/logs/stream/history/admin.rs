//! Verifies and skips a shard's objects, and resumes its deletions, for operators.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use felix_engine::history::{
    DeletionPause, HistoryRecord, MANIFEST_BYTES_MAX, Manifest, ObjectKind, ObjectName, Planner,
    RoundLimits, Span,
};
use felix_model::Offset;
use felix_store::PieceRef;
use felix_wire::error::{Code, Failure, Retry};
use felix_wire::extension::raw::ObjectFault;

use super::objects::Miss;
use super::worker::{Job, Worker};
use super::{Damage, ShardHistory};
use crate::logs::log::RecoveryError;
use crate::logs::registry::OpenShard;
use crate::logs::stream::read::{ReadFailed, blocking};
use crate::logs::stream::shard::StreamActor;
use crate::logs::stream::{StreamSpec, Streams};

/// The most pieces that one call verifies, so that the call ends long before a client gives up on it.
const VERIFIED_AT_ONCE: usize = 16;

/// The result of checking some objects of a shard.
#[derive(Default)]
pub(crate) struct Verification {
    /// The number of intact pieces.
    pub(crate) pieces: u64,
    pub(crate) faults: Vec<ObjectFault>,
    /// The offset at which the next check begins, unless the shard has no more objects.
    pub(crate) next: Option<Offset>,
}

/// An object that passed its check.
pub(super) struct Intact {
    name: ObjectName,
    /// The key that it is encrypted with.
    key: Option<String>,
}

impl ShardHistory {
    /// Downloads an object and checks it, without the read cache. Returns `None` for a gap, which has no object.
    pub(super) async fn verify(&self, object: Damage) -> Result<Option<Intact>, Miss> {
        let Some(name) = object.object else {
            return Ok(None);
        };
        let open = self.store.remote.reader()?;
        let path = self.path(name);
        let checked = if name.kind == ObjectKind::Piece {
            let piece = PieceRef {
                name: path,
                bytes: object.bytes,
                offsets: object.offsets.clone(),
            };
            open.store.verify_piece(&piece).await
        } else {
            let reading = open.store.verify_sealed(&path, MANIFEST_BYTES_MAX as u64);
            reading.await
        };
        let key = checked.map_err(|error| Miss::of(&error, object))?;
        self.note_intact(name);
        Ok(Some(Intact { name, key }))
    }

    /// Checks a damaged object again. A manifest or section that is still in memory is written again.
    pub(super) async fn mend(&self, record: HistoryRecord, damage: &Damage) -> Result<(), Miss> {
        let Some(name) = damage.object else {
            return Err(Miss::gap(damage.offsets.clone()));
        };
        let bytes = match name.kind {
            ObjectKind::Piece => return self.verify(damage.clone()).await.map(drop),
            ObjectKind::Manifest => self.manifest(record).await?.encode(),
            ObjectKind::Section => {
                let manifest = self.manifest(record).await?;
                self.section(&manifest, name).await?.encode()
            }
        };
        let open = self.store.remote.writer()?;
        let path = self.path(name);
        self.check_owner().await?;
        let written = open.store.put_sealed(&path, &bytes).await;
        written.map_err(|error| error.to_string())?;
        self.check_owner().await?;
        self.note_intact(name);
        Ok(())
    }
}

impl StreamActor {
    /// Downloads and checks the first few objects from `from` on, which is zero in the first call. An object whose key
    /// is forgotten is a fault even if this broker still has the key, because the operator is about to remove it.
    pub(crate) async fn verify_history(
        &self,
        spec: &StreamSpec,
        from: Offset,
        is_forgotten: impl Fn(&String) -> bool,
    ) -> Result<Verification, Failure> {
        let has_record = self.history_record().is_some();
        let uses_store = has_record || spec.local_retention.is_some();
        let Some(remote) = self.remote().filter(|_| uses_store) else {
            return Ok(Verification::default());
        };
        // Without its `owner` the store takes no uploads, however intact its other objects are.
        let owned = remote.check_owner().await;
        owned.map_err(|error| failed(error).with_retry(Retry::Fatal))?;
        if !has_record {
            return Ok(Verification::default());
        }
        let verified = Box::pin(self.verify_objects(from)).await;
        // The store was already retried, and the client would silently repeat the call for minutes.
        let (intact, next) = verified.map_err(|error| match self.is_store_failing() {
            true => failed(error).with_retry(Retry::Fatal),
            false => failed(error),
        })?;
        let start = self.marks().start;
        let record = self.history_record();
        let mut damage = record.map_or_else(Vec::new, |record| remote.damage(start, &record));
        damage.retain(|it| it.offsets.end > from && next.is_none_or(|next| it.offsets.end <= next));
        let damaged = damage.iter().map(|it| remote.describe(it));
        let forgotten = intact.iter().filter_map(|object| {
            let key = object.key.as_ref().filter(|key| is_forgotten(key))?;
            Some(ObjectFault {
                object: remote.path(object.name).into(),
                start: 0,
                end: 0,
                key: Some(key.as_str().into()),
                is_manifest: (object.name.kind == ObjectKind::Manifest).into(),
                is_intact: 1,
            })
        });
        let pieces = intact.iter().filter(|it| it.name.kind == ObjectKind::Piece);
        Ok(Verification {
            pieces: pieces.count() as u64,
            faults: damaged.chain(forgotten).collect(),
            next,
        })
    }

    async fn verify_objects(
        &self,
        mut from: Offset,
    ) -> Result<(Vec<Intact>, Option<Offset>), ReadFailed> {
        let mut intact = Vec::new();
        if from == Offset::ZERO {
            let checking = self.in_store(|remote, record| async move {
                remote.verify(Damage::of_manifest(&record)).await
            });
            intact.extend(pass_over_loss(checking.await)?.flatten());
        }
        // Each step asks the newest manifest, because rounds go on meanwhile.
        for _ in 0..VERIFIED_AT_ONCE {
            from = from.max(self.marks().start);
            let manifest = pass_over_loss(self.uploaded_manifest().await)?.unwrap_or_default();
            let Some(listed) = next_span(&manifest, from) else {
                return Ok((intact, None));
            };
            let checking = self.in_store(move |remote, record| verify_next(remote, record, from));
            match checking.await {
                Ok(Some((piece, end))) => {
                    intact.push(piece);
                    from = end;
                }
                Ok(None) => return Ok((intact, None)),
                Err(ReadFailed::Lost { offset }) => {
                    from = self.end_of_damage(offset).unwrap_or(listed.offsets.end);
                }
                Err(ReadFailed::Unavailable(_)) if self.marks().start > from => {}
                Err(failed) => return Err(failed),
            }
            // The pieces were found through a cached section, so check its object too.
            if listed.name.kind == ObjectKind::Section && from >= listed.offsets.end {
                let checking = self.in_store(|remote, _| {
                    let section = Damage::of(&listed);
                    async move { remote.verify(section).await }
                });
                intact.extend(pass_over_loss(checking.await)?.flatten());
            }
        }
        Ok((intact, Some(from)))
    }

    /// Whether the store has every object that readers need, given the names that it lists. Only objects that are not
    /// listed, or are known as damaged, are downloaded. The first that fails is reported as damaged.
    pub(super) async fn has_all_objects(
        &self,
        listed: &BTreeSet<String>,
    ) -> Result<bool, ReadFailed> {
        let start = self.marks().start;
        let checking = self.in_store(move |remote, record| async move {
            let manifest = remote.manifest(record).await?;
            let listing = remote.ask(&manifest, |known| {
                let pieces = manifest.pieces_from(start, known);
                pieces.map(|span| span.map(Damage::of)).collect()
            });
            let mut needed: Vec<Damage> = listing.await?;
            for section in &manifest.sections {
                needed.extend(manifest.needs(section).then(|| Damage::of(section)));
            }
            needed.push(Damage::of_manifest(&record));
            let damage = remote.damage(start, &record);
            let damaged: BTreeSet<_> = damage.iter().filter_map(|it| it.object).collect();
            for object in needed {
                let is_doubtful = object.object.is_some_and(|name| {
                    damaged.contains(&name) || !listed.contains(&remote.path(name))
                });
                if is_doubtful && object.offsets.end > start {
                    remote.verify(object).await?;
                }
            }
            Ok::<_, Miss>(())
        });
        Ok(pass_over_loss(checking.await)?.is_some())
    }

    /// The end of the damaged piece, section or gap that holds `offset`.
    pub(super) fn end_of_damage(&self, offset: Offset) -> Option<Offset> {
        let remote = self.remote()?;
        let state = remote.state.lock();
        let holding = state
            .damage
            .iter()
            .filter(|it| it.offsets.contains(&offset));
        holding.map(|it| it.offsets.end).min()
    }
}

/// The first section or piece that ends above `from`.
fn next_span(manifest: &Manifest, from: Offset) -> Option<Span> {
    let is_next = |span: &&Span| span.offsets.end > from && manifest.needs(span);
    manifest.spans().find(is_next).cloned()
}

/// Checks the first piece that ends above `from`, and returns it with its end.
async fn verify_next(
    remote: Arc<ShardHistory>,
    record: HistoryRecord,
    from: Offset,
) -> Result<Option<(Intact, Offset)>, Miss> {
    let Some(span) = remote.next_piece(record, from).await? else {
        return Ok(None);
    };
    let piece = remote.verify(Damage::of(&span)).await?;
    Ok(piece.map(|it| (it, span.offsets.end)))
}

/// Turns a lost object into `None`, so that verification continues. [`StreamActor::in_store`] has recorded the loss.
fn pass_over_loss<T>(result: Result<T, ReadFailed>) -> Result<Option<T>, ReadFailed> {
    match result {
        Err(ReadFailed::Lost { .. }) => Ok(None),
        result => result.map(Some),
    }
}

impl Streams {
    /// Gives up the objects that were found missing or damaged and still are, so that readers pass over them. Returns
    /// their offsets. A piece that can be uploaded again is not given up.
    pub(crate) async fn skip_history(
        self: &Arc<Self>,
        served: &OpenShard<StreamSpec>,
    ) -> Result<Vec<Range<Offset>>, Failure> {
        let Some(job) = self.job(served).await? else {
            return Ok(Vec::new());
        };
        // Work in a separate task, so that a client that disconnects cannot cancel a round halfway.
        let skipping = tokio::spawn(Box::pin(async move {
            let _hurry = job.streams.common.uploads.hurry();
            let mut worker = job.remote.worker.lock().await;
            let skipped = job.skip(&mut worker).await;
            // The next turn plans from the log's record, whether or not the skip is in it.
            worker.planner = None;
            skipped
        }));
        // The store was already retried, and the client would silently repeat the call for minutes.
        let skipped = skipping.await.map_err(failed)?;
        skipped.map_err(|error| failed(error).with_retry(Retry::Fatal))
    }

    /// Lets a shard delete from the store again after a loss.
    pub(crate) async fn resume_history(
        self: &Arc<Self>,
        served: &OpenShard<StreamSpec>,
    ) -> Result<(), Failure> {
        let Some(job) = self.job(served).await? else {
            return Ok(());
        };
        let resuming = tokio::spawn(async move {
            let _hurry = job.streams.common.uploads.hurry();
            let mut worker = job.remote.worker.lock().await;
            Box::pin(job.resume(&mut worker)).await
        });
        resuming.await.map_err(failed)?
    }

    async fn job(self: &Arc<Self>, served: &OpenShard<StreamSpec>) -> Result<Option<Job>, Failure> {
        let store = Arc::clone(&self.store);
        let losses = blocking(move || store.list_losses()).await;
        let losses = losses.map_err(ReadFailed::into_failure)?;
        Ok(Job::new(self, served, &losses))
    }
}

impl Job {
    async fn resume(&self, worker: &mut Worker) -> Result<(), Failure> {
        // Only a paused shard rebuilds a manifest that was deleted in the lost part of its log.
        if self.actor().history_record().is_some() && self.is_doubtful(worker) {
            let round = Box::pin(self.round(worker, self.pause())).await;
            if round.is_err() || self.is_doubtful(worker) {
                let why = round.map_or_else(|it| it.to_string(), |_| "an upload has failed".into());
                let message = format!(
                    "deletion stays paused until the shard has checked its history; fix this, and try again: {why}"
                );
                return Err(failed(message).with_retry(Retry::Fatal));
            }
        }
        let pause = DeletionPause {
            is_paused: false,
            ..self.pause()
        };
        worker.list_at = Some(Instant::now());
        match self.actor().history_record().filter(|it| it.pause != pause) {
            Some(record) => self.append(record, pause).await.map_err(failed),
            None => Ok(()),
        }
    }

    async fn skip(&self, worker: &mut Worker) -> Result<Vec<Range<Offset>>, RecoveryError> {
        let actor = self.actor();
        let remote = &self.remote;
        let Some(record) = actor.history_record() else {
            return Ok(Vec::new());
        };
        let mut lost = Vec::new();
        let mut pause = self.pause();
        let mut manifest = None;
        let start = actor.marks().start;
        let job = self.clone();
        let view = blocking(move || job.view()).await?;
        for damage in remote.damage(start, &record) {
            if worker.repairs.can_replace(&damage, &view) {
                continue;
            }
            let Err(miss) = remote.mend(record, &damage).await else {
                continue;
            };
            remote.check_owner().await?;
            // A lost key may turn up again.
            pause.is_paused |= miss.damage.ok_or(miss.why)?.key.is_some();
            let kind = damage.object.map(|name| name.kind);
            if kind == Some(ObjectKind::Manifest) {
                let on_disk = view.local_start.max(remote.state.lock().released);
                let mut empty = Manifest::instead_of(&record);
                // The uploaded end goes back, so that the records on disk are uploaded again.
                empty.end = empty.end.min(on_disk.max(empty.start));
                manifest = Some(Arc::new(empty));
            }
            // The pieces of a lost manifest or section may be intact, and an operator may want to recover them.
            pause.is_paused |= matches!(kind, Some(ObjectKind::Manifest | ObjectKind::Section));
            lost.push(damage.offsets);
        }
        if lost.is_empty() {
            return Ok(lost);
        }
        let manifest = match manifest {
            Some(empty) => {
                lost = Vec::from_iter(Some(empty.start..empty.end).filter(|it| !it.is_empty()));
                empty
            }
            None => actor.uploaded_manifest().await?,
        };
        let committed = Some((record, manifest));
        let mut planner = Planner::new(actor.generation(), committed, RoundLimits::default());
        for offsets in &lost {
            planner.skip(offsets.clone());
        }
        planner.request_round();
        worker.planner = Some(planner);
        Box::pin(self.round(worker, pause)).await?;
        // Otherwise this leader would serve skipped records from memory, and the next leader would not.
        for offsets in &lost {
            actor.evict_before(offsets.end);
        }
        remote.state.lock().read_error = None;
        tracing::warn!(shard = remote.prefix, offsets = ?lost, "an operator gave up objects that the history store lacks");
        Ok(lost)
    }
}

pub(super) fn failed(error: impl std::fmt::Display) -> Failure {
    Failure::new(Code::Storage, error.to_string()).with_retry(Retry::Retry)
}
