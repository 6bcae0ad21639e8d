//! Writes objects again that the store has lost, while the leader still has their contents.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use felix_engine::remote::{LogView, ObjectKind, ObjectName, Upload};
use felix_model::Offset;

use super::Damage;
use super::worker::Job;
use crate::logs::log::RecoveryError;
use crate::logs::object_store::OpenStore;

/// The most pieces that one round uploads again. It uploads as many new ones, so repairs keep up with publishes.
const PIECES_AT_ONCE: usize = 64;

/// The pause before the same records are written again. A store that loses every upload would otherwise cause a busy loop.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// A shard's recent repairs.
#[derive(Default)]
pub(super) struct Repairs {
    /// By the piece's end offset, which its replacement shares.
    pieces: BTreeMap<Offset, Attempt>,
    /// When a manifest or a section last could not be written again.
    rewrite_failed_at: Option<Instant>,
}

struct Attempt {
    at: Instant,
    is_unreadable: bool,
}

/// A piece that the store has lost, and whose records are on disk.
pub(super) struct LostPiece {
    pub(super) name: ObjectName,
    pub(super) offsets: Range<Offset>,
}

impl LostPiece {
    fn of(damage: &Damage, log: &LogView) -> Option<Self> {
        Some(Self {
            name: damage.object.filter(|it| it.kind == ObjectKind::Piece)?,
            offsets: log.on_disk(&damage.offsets)?,
        })
    }
}

impl Repairs {
    /// Whether this is a piece that a round will upload again.
    pub(super) fn can_replace(&self, damage: &Damage, log: &LogView) -> bool {
        let attempt = self.pieces.get(&damage.offsets.end);
        LostPiece::of(damage, log).is_some() && attempt.is_none_or(|it| !it.is_unreadable)
    }

    /// The pieces that the next round should upload again.
    pub(super) fn due(&mut self, damage: &[Damage], log: &LogView) -> Vec<LostPiece> {
        let is_recent = |it: &Attempt| it.at.elapsed() < RETRY_AFTER;
        (self.pieces).retain(|end, it| is_recent(it) || (it.is_unreadable && *end > log.start));
        let lost = damage.iter().filter_map(|it| LostPiece::of(it, log));
        lost.filter(|it| !self.pieces.get(&it.offsets.end).is_some_and(is_recent))
            .take(PIECES_AT_ONCE)
            .collect()
    }
}

impl Job {
    /// Uploads lost pieces again, and returns the names of those that `upload` now replaces. It fails only if the store
    /// took none, so that the round keeps what the store has confirmed.
    pub(super) async fn replace_pieces(
        &self,
        open: &OpenStore,
        upload: &mut Upload,
        lost: Vec<LostPiece>,
        repairs: &mut Repairs,
    ) -> Result<Vec<ObjectName>, RecoveryError> {
        let _hurry = (!lost.is_empty()).then(|| self.streams.common.uploads.hurry());
        let mut replaced = Vec::new();
        for piece in lost {
            let is_replaced = match self.upload_again(open, upload, &piece).await {
                Ok(is_replaced) => is_replaced,
                Err(error) if replaced.is_empty() => return Err(error),
                Err(_) => break,
            };
            replaced.extend(is_replaced.then_some(piece.name));
            // A trim may have removed the first records during the attempt. The next one then begins after them.
            let is_unreadable = !is_replaced && self.actor().first_on_disk() <= piece.offsets.start;
            let at = Instant::now();
            (repairs.pieces).insert(piece.offsets.end, Attempt { at, is_unreadable });
        }
        Ok(replaced)
    }

    /// Writes a lost manifest or section again, if it is still in memory. Otherwise it stays reported as damaged.
    pub(super) async fn rewrite_manifest_and_sections(&self, repairs: &mut Repairs) {
        let is_due = (repairs.rewrite_failed_at).is_none_or(|at| at.elapsed() >= RETRY_AFTER);
        let Some(record) = self.actor().history_record().filter(|_| is_due) else {
            return;
        };
        for damage in self.damage() {
            let Some(name) = damage.object.filter(|it| it.kind != ObjectKind::Piece) else {
                continue;
            };
            match self.remote.mend(record, &damage).await {
                Ok(()) => self.report_repair(name),
                Err(_) => repairs.rewrite_failed_at = Some(Instant::now()),
            }
        }
    }

    pub(super) fn report_repair(&self, name: ObjectName) {
        tracing::warn!(
            object = self.remote.path(name),
            "wrote an object again that the history store had lost; find out why, and run `felixctl history verify`"
        );
        self.remote.metrics.history_repaired_objects.increment(1);
    }
}
