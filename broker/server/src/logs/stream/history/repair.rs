//! Writes objects again that the store has lost, while the leader still has their contents.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use felix_engine::history::{LogView, ObjectKind, ObjectName, Upload};
use felix_model::{Offset, Remedy};

use super::Damage;
use super::worker::Job;
use crate::logs::log::RecoveryError;
use crate::logs::stream::history::object_store::OpenStore;

/// The most pieces that one round uploads again. It uploads as many new ones, so repairs keep up with publishes.
const PIECES_AT_ONCE: usize = 64;

/// The pause before the same contents are written again. A store that loses every upload would otherwise cause a busy loop.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// A shard's recent repairs.
#[derive(Default)]
pub(super) struct Repairs {
    /// By the piece's end offset, which its replacement shares.
    pieces: BTreeMap<Offset, Attempt>,
    /// When each manifest or section was last written again, or could not be.
    rewrites: BTreeMap<ObjectName, Instant>,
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
        let is_recent = |attempt: &Attempt| attempt.at.elapsed() < RETRY_AFTER;
        self.pieces
            .retain(|end, it| is_recent(it) || (it.is_unreadable && *end > log.start));
        let lost = damage.iter().filter_map(|it| LostPiece::of(it, log));
        lost.filter(|it| !self.pieces.get(&it.offsets.end).is_some_and(is_recent))
            .take(PIECES_AT_ONCE)
            .collect()
    }

    /// Notes an attempt to write a manifest or a section again. Returns `false` if the last attempt is too recent.
    fn begin_rewrite(&mut self, name: ObjectName, now: Instant) -> bool {
        self.rewrites
            .retain(|_, at| now.duration_since(*at) < RETRY_AFTER);
        let is_due = !self.rewrites.contains_key(&name);
        self.rewrites.entry(name).or_insert(now);
        is_due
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
                Err(error) => {
                    let piece = self.remote.path(piece.name);
                    tracing::warn!(piece, %error, "cannot upload a lost piece again; the next round retries");
                    break;
                }
            };
            replaced.extend(is_replaced.then_some(piece.name));
            // A trim may have removed the first records during the attempt. The next one then begins after them.
            let is_unreadable = !is_replaced && self.actor().first_on_disk() <= piece.offsets.start;
            let at = Instant::now();
            repairs
                .pieces
                .insert(piece.offsets.end, Attempt { at, is_unreadable });
        }
        Ok(replaced)
    }

    /// Writes a lost manifest or section again, if it is still in memory. Otherwise it stays reported as damaged.
    pub(super) async fn rewrite_manifest_and_sections(&self, repairs: &mut Repairs) {
        let Some(record) = self.actor().history_record() else {
            return;
        };
        for damage in self.damage() {
            let Some(name) = damage.object.filter(|it| it.kind != ObjectKind::Piece) else {
                continue;
            };
            if repairs.begin_rewrite(name, Instant::now())
                && self.remote.mend(record, &damage).await.is_ok()
            {
                self.report_repair(name);
            }
        }
    }

    pub(super) fn report_repair(&self, name: ObjectName) {
        tracing::warn!(
            object = self.remote.path(name),
            "wrote an object again that the history store had lost; find out why, and {}",
            Remedy::VerifyHistory
        );
        self.remote.metrics.history_repaired_objects.increment(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_manifest_or_section_is_written_again_at_most_once_a_minute() {
        let name = |kind| ObjectName::parse(&format!("1-1-{:032x}.{kind}", 7)).unwrap();
        let (mut repairs, start) = (Repairs::default(), Instant::now());
        let mut begins =
            |kind, seconds| repairs.begin_rewrite(name(kind), start + Duration::from_secs(seconds));
        assert!(begins("manifest", 0));
        assert!(begins("section", 1));
        assert!(!begins("manifest", 59));
        assert!(begins("manifest", 60));
        assert!(!begins("section", 60));
    }
}
