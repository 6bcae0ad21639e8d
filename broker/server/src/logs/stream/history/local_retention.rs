//! Decides which uploaded records may leave the disk.

use felix_model::{Offset, TimeMs};

use super::repair::Repairs;
use super::worker::Job;
use crate::clock::now;
use crate::logs::log::RecoveryError;
use crate::logs::stream::read::blocking;

impl Job {
    /// Releases the records that local retention has reached, once the store has confirmed that it still has them. A low
    /// disk does not wait for that, because publishes must go on while the store is down.
    pub(super) async fn apply_local_retention(
        &self,
        repairs: &mut Repairs,
    ) -> Result<(), RecoveryError> {
        let released = self.remote.state.lock().released;
        let job = self.clone();
        let mut end = blocking(move || job.local_retention_end(released)).await??;
        if end > released && !self.log.space.is_low() {
            if self.log.is_held() {
                return Ok(());
            }
            end = self.check_pieces(repairs, end).await?;
        }
        if end <= released {
            return Ok(());
        }
        let job = self.clone();
        blocking(move || job.release(end)).await?
    }

    /// The end of the records that the disk need not keep. It never passes the uploaded end of the committed record.
    /// Blocking.
    fn local_retention_end(&self, released: Offset) -> Result<Offset, RecoveryError> {
        let actor = self.actor();
        let record = actor.history_record().filter(|it| it.end > released);
        let Some((record, limits)) = record.zip(self.served.0.spec().local_retention) else {
            return Ok(released);
        };
        let (mut end, now) = (record.end, now());
        if !self.log.space.is_low() {
            let by_log = self.log.first_retained(limits, now, actor.marks().stable)?;
            let by_record = limits.max_age_ms.map_or(Offset::ZERO, |age| {
                actor.retained(|it| it.appended_before(TimeMs(now.0.saturating_sub(age))))
            });
            end = end.min(by_log.max(by_record));
        }
        // The disk may have the last copy of a damaged object's records.
        let on_disk = actor.first_on_disk();
        for damage in self.damage() {
            if damage.offsets.end > on_disk {
                end = end.min(damage.offsets.start);
            }
        }
        Ok(end)
    }

    /// Lets the records below `end` leave the disk, unless a backup holds them. Blocking.
    fn release(&self, end: Offset) -> Result<(), RecoveryError> {
        if self.log.is_held() {
            // A disk can stay low for months, so a backup gives way only if it keeps much of the remaining space.
            let space = &self.log.space;
            if !space.is_low() || self.log.reader().bytes_below(end) < space.free() / 4 {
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
