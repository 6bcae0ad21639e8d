//! Decides which uploaded records may leave the disk, and first checks that the store still has them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use felix_engine::history::HistoryRecord;
use felix_journal::RetentionPolicy;
use felix_model::{Offset, Remedy, TimeMs};

use super::objects::Miss;
use super::worker::{Job, Worker};
use super::{Damage, ShardHistory};
use crate::clock::now;
use crate::logs::log::RecoveryError;
use crate::logs::stream::read::{ReadFailed, blocking};

/// The most pieces that one turn checks. Uploads wait meanwhile.
const CHECKS_AT_ONCE: usize = 64;

/// How long the store must be down before a low disk is freed without checks. A shorter outage is waited out.
const OUTAGE_MIN: Duration = Duration::from_secs(15);

/// Why every turn fails to check the pieces that are due to leave the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CheckFailure {
    /// The store has been down since then.
    Store(Instant),
    /// An object has failed since then, although the store was up.
    Object(Instant),
    /// An object has failed for [`OUTAGE_MIN`] while the store was up. A later outage does not change this, because the
    /// disk may have its only readable copy.
    Unreadable,
}

impl CheckFailure {
    /// The state after another failed check.
    fn after(earlier: Option<Self>, is_store_down: bool, now: Instant) -> Self {
        match (earlier, is_store_down) {
            (Some(Self::Object(since)), false) if now >= since + OUTAGE_MIN => Self::Unreadable,
            (Some(same @ Self::Unreadable), _)
            | (Some(same @ Self::Object(_)), false)
            | (Some(same @ Self::Store(_)), true) => same,
            (_, true) => Self::Store(now),
            (_, false) => Self::Object(now),
        }
    }
}

/// The records that the disk need not keep.
#[derive(Clone, Copy, Default)]
struct RemovableRecords {
    end: Offset,
    /// The records below this offset exceed the size limit. Their piece leaves even if it ends above `end`.
    excess_end: Offset,
}

impl Job {
    /// Releases the pieces that local retention has passed. A piece leaves the disk whole, so that it can be uploaded
    /// again until then.
    pub(super) async fn apply_local_retention(
        &self,
        worker: &mut Worker,
    ) -> Result<(), RecoveryError> {
        let failing = worker.failing_checks.take();
        let job = self.clone();
        let released = self.remote.state.lock().released;
        let due = blocking(move || job.due(released)).await??;
        if due.end <= released {
            return Ok(());
        }
        let end = if self.must_free_unchecked(failing).await {
            worker.failing_checks = failing;
            tracing::warn!(
                shard = self.remote.prefix,
                "the disk is low, so uploaded records leave it although the history store is down; {} once it is back",
                Remedy::VerifyHistory
            );
            due.end
        } else {
            let from = released.max(self.actor().first_on_disk()).min(due.end);
            let checked = self.check_pieces(from, due).await;
            if checked.is_err() {
                let now = Instant::now();
                worker.failing_checks = Some(CheckFailure::after(
                    failing,
                    self.is_store_down().await,
                    now,
                ));
            }
            checked?
        };
        // A reader or `verify` may have found damage that the footers do not show.
        let end = self.before_damage(end);
        if end <= released {
            return Ok(());
        }
        let job = self.clone();
        blocking(move || job.release(end, due.end)).await?
    }

    /// Publishes must go on while the store is down.
    async fn must_free_unchecked(&self, failing: Option<CheckFailure>) -> bool {
        self.log.space.is_low()
            && matches!(failing, Some(CheckFailure::Store(since)) if since.elapsed() >= OUTAGE_MIN)
            && self.is_store_down().await
    }

    async fn is_store_down(&self) -> bool {
        match self.remote.store.remote.reader() {
            Ok(open) => Box::pin(open.store.is_down(&open.owner)).await,
            Err(_) => true,
        }
    }

    /// Checks the pieces from `from` on that are due, and returns the offset up to which the store has them. It goes
    /// on after a lost piece, so that one round can replace several.
    async fn check_pieces(
        &self,
        mut from: Offset,
        due: RemovableRecords,
    ) -> Result<Offset, ReadFailed> {
        let actor = self.actor();
        let start = from;
        let mut first_lost = None;
        for _ in 0..CHECKS_AT_ONCE {
            if from >= due.end {
                break;
            }
            let checking = actor.in_store(move |remote, it| check_next(remote, it, from, due));
            from = match checking.await {
                Ok(Some(end)) => end,
                Ok(None) => break,
                Err(ReadFailed::Lost { offset }) => {
                    first_lost.get_or_insert(from);
                    actor.end_of_damage(offset).unwrap_or(due.end)
                }
                // Let the checked pieces go. The next turn begins with this one, and reports its failure.
                Err(_) if first_lost.is_none() && from > start => break,
                Err(failed) => return Err(failed),
            };
        }
        Ok(first_lost.unwrap_or(from))
    }

    /// The result never passes the uploaded end of the committed record. Blocking.
    fn due(&self, released: Offset) -> Result<RemovableRecords, RecoveryError> {
        let actor = self.actor();
        let record = actor.history_record().filter(|it| it.end > released);
        let Some((record, limits)) = record.zip(self.served.handle.spec().local_retention) else {
            return Ok(RemovableRecords::default());
        };
        let mut end = record.end;
        let mut excess_end = Offset::ZERO;
        let now = now();
        if !self.log.space.is_low() {
            let first_retained =
                |limits| self.log.first_retained(limits, now, actor.marks().stable);
            if limits.max_bytes.is_some() {
                excess_end = first_retained(RetentionPolicy {
                    max_age_ms: None,
                    ..limits
                })?;
            }
            let by_log = first_retained(limits)?;
            let by_record = limits.max_age_ms.map_or(Offset::ZERO, |age| {
                actor.retained(|it| it.appended_before(TimeMs(now.0.saturating_sub(age))))
            });
            end = end.min(by_log.max(by_record));
        }
        end = self.before_damage(end);
        Ok(match self.is_kept_for_backup(end) {
            true => RemovableRecords::default(),
            false => RemovableRecords { end, excess_end },
        })
    }

    /// A disk can stay low for months, so a backup gives way only if it keeps much of the remaining space. Blocking.
    fn is_kept_for_backup(&self, end: Offset) -> bool {
        let log = &self.log;
        let space = &self.log.space;
        log.is_held() && (!space.is_low() || log.reader().bytes_below(end) < space.least_free() / 4)
    }

    /// Lowers `end` to the first damaged object whose records may have their last copy on disk.
    fn before_damage(&self, end: Offset) -> Offset {
        let on_disk = self.actor().first_on_disk();
        let damage = self.damage();
        let kept = damage.iter().filter(|it| it.offsets.end > on_disk);
        kept.map(|it| it.offsets.start).fold(end, Offset::min)
    }

    /// Lets the records below `end` leave the disk. Those below `due` will follow. Blocking.
    fn release(&self, end: Offset, due: Offset) -> Result<(), RecoveryError> {
        if self.log.is_held() {
            // The backup may have begun during the check.
            if self.is_kept_for_backup(due) {
                return Ok(());
            }
            self.remote.store.holds.release_all();
        }
        if self.actor().has_commits() {
            self.streams.record_keys(&self.served, end)?;
        }
        self.remote.state.lock().released = end;
        Ok(())
    }
}

/// Checks the footer of the first piece that ends above `from`, and the manifest and the section that list it. Returns
/// the piece's end, or `None` if it is not due.
async fn check_next(
    remote: Arc<ShardHistory>,
    record: HistoryRecord,
    from: Offset,
    due: RemovableRecords,
) -> Result<Option<Offset>, Miss> {
    let Some(span) = remote.next_piece(record, from).await? else {
        // An operator has skipped the remaining offsets.
        return Ok(Some(due.end));
    };
    if span.offsets.end > due.end && from >= due.excess_end {
        return Ok(None);
    }
    let open = remote.store.remote.reader()?;
    let piece = remote.piece(&span);
    let (footer, manifest) = tokio::join!(
        open.store.check_footer(&piece),
        remote.verify(Damage::of_manifest(&record))
    );
    manifest?;
    footer.map_err(|error| Miss::of(&error, Damage::of(&span)))?;
    let manifest = remote.manifest(record).await?;
    let mut sections = manifest.sections.iter();
    if let Some(section) = sections.find(|it| it.offsets.contains(&span.offsets.start)) {
        remote.verify(Damage::of(section)).await?;
    }
    Ok(Some(span.offsets.end))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each check has its second, and whether the store is down then.
    fn after_checks(start: Instant, checks: &[(u64, bool)]) -> Option<CheckFailure> {
        checks.iter().fold(None, |earlier, (second, is_down)| {
            Some(CheckFailure::after(
                earlier,
                *is_down,
                start + Duration::from_secs(*second),
            ))
        })
    }

    #[test]
    fn an_outage_counts_from_the_last_time_that_the_store_went_down() {
        let start = Instant::now();
        let failing = after_checks(start, &[(0, true), (1, false), (21, true), (40, true)]);
        assert_eq!(
            failing,
            Some(CheckFailure::Store(start + Duration::from_secs(21)))
        );
    }

    #[test]
    fn an_outage_does_not_hide_an_unreadable_object() {
        let start = Instant::now();
        let failing = after_checks(start, &[(0, false), (20, false), (21, true), (90, true)]);
        assert_eq!(failing, Some(CheckFailure::Unreadable));
    }
}
