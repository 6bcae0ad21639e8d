//! Finds objects that the store has lost while the leader still has their contents, and writes them again.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use felix_engine::remote::{LogView, ObjectKind, ObjectName, RemoteRecord};
use felix_model::Offset;

use super::objects::Miss;
use super::worker::Job;
use super::{Damage, Remote};
use crate::logs::stream::read::ReadFailed;

/// The most pieces that one turn checks, and that one round uploads again. New records wait meanwhile.
const CHECKS_AT_ONCE: usize = 64;
const REPAIRS_AT_ONCE: usize = 4;

/// The pause after an object could not be written again.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// The progress of a shard's checks and repairs.
#[derive(Default)]
pub(super) struct Repairs {
    /// The pieces below this offset were found in the store when local retention reached them.
    checked: Offset,
    /// When to upload lost pieces again, if the last attempt failed.
    retry_pieces_at: Option<Instant>,
    /// The same for manifests and sections.
    retry_lists_at: Option<Instant>,
}

/// A piece that the store has lost, and whose records are on disk.
pub(super) struct LostPiece {
    pub(super) name: ObjectName,
    pub(super) offsets: Range<Offset>,
}

impl Repairs {
    /// Whether a round has committed without a piece that it should have uploaded again.
    pub(super) fn has_failed(&self) -> bool {
        self.retry_pieces_at.is_some()
    }
}

impl Damage {
    /// Returns `None` unless this is a piece that can be built again from the disk.
    pub(super) fn on_disk(&self, log: &LogView) -> Option<LostPiece> {
        Some(LostPiece {
            name: self.object.filter(|name| name.kind == ObjectKind::Piece)?,
            offsets: log.on_disk(&self.offsets)?,
        })
    }
}

impl Job {
    /// Checks that the store still has the pieces below `end`, before their records leave the disk. Returns the offset
    /// up to which they may leave. A piece that is lost is reported as damaged.
    pub(super) async fn check_pieces(
        &self,
        repairs: &mut Repairs,
        end: Offset,
    ) -> Result<Offset, ReadFailed> {
        let actor = self.actor();
        for _ in 0..CHECKS_AT_ONCE {
            let from = repairs.checked.max(actor.first_on_disk());
            if from >= end {
                return Ok(end);
            }
            let checking = actor.in_store(move |remote, record| check_next(remote, record, from));
            match checking.await {
                Ok(next) => repairs.checked = next.unwrap_or(end),
                Err(ReadFailed::Lost { .. }) => return Ok(from),
                Err(failed) => return Err(failed),
            }
        }
        Ok(repairs.checked.min(end))
    }

    /// The pieces that the next round should upload again.
    pub(super) fn lost_pieces(&self, repairs: &Repairs, log: &LogView) -> Vec<LostPiece> {
        if is_ahead(repairs.retry_pieces_at) {
            return Vec::new();
        }
        let damage = self.damage();
        let lost = damage.iter().filter_map(|it| it.on_disk(log));
        lost.take(REPAIRS_AT_ONCE).collect()
    }

    /// Reports which of `lost` the round that just committed has replaced.
    pub(super) fn note_repairs(&self, repairs: &mut Repairs, lost: &[LostPiece]) {
        let damage = self.damage();
        repairs.retry_pieces_at = None;
        for piece in lost {
            match damage.iter().any(|it| it.object == Some(piece.name)) {
                true => repairs.retry_pieces_at = Some(Instant::now() + RETRY_AFTER),
                false => self.report_repair(piece.name),
            }
        }
    }

    /// Writes a lost manifest or section again, if it is still in memory. Otherwise it stays reported as damaged.
    pub(super) async fn repair_lists(&self, repairs: &mut Repairs) {
        let record = self.actor().history_record();
        let Some(record) = record.filter(|_| !is_ahead(repairs.retry_lists_at)) else {
            return;
        };
        for damage in self.damage() {
            let Some(name) = damage.object.filter(|it| it.kind != ObjectKind::Piece) else {
                continue;
            };
            match self.remote.mend(record, &damage).await {
                Ok(()) => self.report_repair(name),
                Err(_) => repairs.retry_lists_at = Some(Instant::now() + RETRY_AFTER),
            }
        }
    }

    pub(super) fn damage(&self) -> Vec<Damage> {
        let (start, record) = (self.actor().marks().start, self.actor().history_record());
        record.map_or_else(Vec::new, |record| self.remote.damage(start, &record))
    }

    fn report_repair(&self, name: ObjectName) {
        tracing::warn!(
            object = self.remote.path(name),
            "wrote an object again that the history store had lost; find out why, and run `felixctl history verify`"
        );
        self.remote.metrics.history_repaired_objects.increment(1);
    }
}

fn is_ahead(time: Option<Instant>) -> bool {
    time.is_some_and(|time| Instant::now() < time)
}

/// Checks the footer of the first piece that ends above `from`, and returns the piece's end.
async fn check_next(
    remote: Arc<Remote>,
    record: RemoteRecord,
    from: Offset,
) -> Result<Option<Offset>, Miss> {
    let Some(span) = remote.next_piece(record, from).await? else {
        return Ok(None);
    };
    let (open, piece) = (remote.store.remote.reader()?, remote.piece(&span));
    let checked = open.store.check_footer(&piece).await;
    checked.map_err(|error| remote.miss(&error, Damage::of(&span)))?;
    remote.note_read();
    Ok(Some(span.offsets.end))
}
