//! Limits the memory and the rate of the uploads of all shards on a broker.

use std::sync::Arc;

use bytes::Bytes;
use felix_engine::history::RoundLimits;
use parking_lot::Mutex;
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};

/// The most pieces that one broker builds and sends at a time, which bounds their memory.
const PIECES_AT_ONCE: usize = 8;

/// The capacity of a piece's buffer. glibc may keep a freed allocation of up to 32 MiB for each thread, but returns a
/// larger one to the system. Pages that are never written take no memory.
const BUFFER_BYTES: usize = 33 << 20;

/// The lowest rate limit, in bytes a second. It takes about a tenth of a core.
const RATE_MIN: u64 = 16 << 20;

/// There is no rate limit while more than this share of the disk's free space waits for upload. `doctor` warns
/// at a quarter.
const FREE_SPACE_DIVISOR: u64 = 8;

/// The limits that all shards of a broker share.
#[derive(Debug)]
pub(crate) struct Uploads {
    turns: Arc<Semaphore>,
    /// The memory of finished pieces. Mapping and freeing it for each piece would block a core for milliseconds.
    buffers: Arc<Mutex<Vec<Vec<u8>>>>,
    /// Each operator's request that waits for a round holds a clone.
    hurry: Arc<()>,
}

/// The right to build and send one piece.
pub(super) struct Turn {
    buffers: Arc<Mutex<Vec<Vec<u8>>>>,
    _permit: OwnedSemaphorePermit,
}

/// The records of one shard that wait for upload.
#[derive(Clone, Copy, Debug)]
pub(super) struct Backlog {
    pub(super) bytes: u64,
    /// Zero on a low disk, which keeps no uploaded records.
    pub(super) local_retention_ms: u64,
    /// Whether a disk is full, or retention has overtaken the uploads.
    pub(super) is_urgent: bool,
}

impl Default for Uploads {
    fn default() -> Self {
        Self {
            turns: Arc::new(Semaphore::new(PIECES_AT_ONCE)),
            buffers: Arc::default(),
            hurry: Arc::default(),
        }
    }
}

impl Uploads {
    /// Waits for a turn, and returns it with the memory for its piece.
    pub(super) async fn begin_piece(&self) -> Result<(Turn, Vec<u8>), AcquireError> {
        let turn = Turn {
            _permit: Arc::clone(&self.turns).acquire_owned().await?,
            buffers: Arc::clone(&self.buffers),
        };
        let spare = self.buffers.lock().pop();
        let buffer = spare.unwrap_or_else(|| Vec::with_capacity(BUFFER_BYTES));
        Ok((turn, buffer))
    }

    /// Blocking.
    pub(super) fn free_buffers_if_idle(&self) {
        if self.turns.available_permits() == PIECES_AT_ONCE {
            let unused = std::mem::take(&mut *self.buffers.lock());
            // Free them after the lock is released.
            drop(unused);
        }
    }

    /// Removes the rate limit until the result is dropped.
    pub(super) fn hurry(&self) -> Arc<()> {
        Arc::clone(&self.hurry)
    }

    pub(super) fn is_hurried(&self) -> bool {
        Arc::strong_count(&self.hurry) > 1
    }

    /// The bytes a second at which each backlog is uploaded in the time between its rounds. A backlog includes the
    /// running round and grows meanwhile, so under steady traffic a round takes three quarters of that time, and uploads
    /// never fall behind. `None` means no limit.
    pub(super) fn rate(
        &self,
        backlogs: impl Iterator<Item = Backlog>,
        free_bytes: u64,
    ) -> Option<u64> {
        let limits = RoundLimits::default();
        let mut rate = 0_u64;
        let mut waiting = 0_u64;
        for backlog in backlogs {
            if backlog.is_urgent && backlog.bytes >= limits.small_piece_bytes {
                return None;
            }
            let within_ms = limits.interval_ms(backlog.local_retention_ms);
            rate = rate.saturating_add(backlog.bytes.saturating_mul(1000) / within_ms);
            waiting = waiting.saturating_add(backlog.bytes);
        }
        (has_room(waiting, free_bytes) && !self.is_hurried()).then_some(rate.max(RATE_MIN))
    }
}

/// Whether the disk has enough room that the waiting records can be uploaded slowly.
pub(super) fn has_room(waiting_bytes: u64, free_bytes: u64) -> bool {
    waiting_bytes <= free_bytes / FREE_SPACE_DIVISOR
}

impl Turn {
    /// Keeps a piece's memory for the next turn, unless a request to the store still uses it.
    pub(super) fn finish(self, piece: Bytes) {
        if let Ok(unused) = piece.try_into_mut() {
            self.buffers.lock().push(unused.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FREE_BYTES: u64 = 60_000_000_000;
    const SIX_HOURS: Backlog = Backlog {
        bytes: 3_000_000_000,
        local_retention_ms: 6 * 3_600_000,
        is_urgent: false,
    };

    fn rate(backlogs: &[Backlog]) -> Option<u64> {
        Uploads::default().rate(backlogs.iter().copied(), FREE_BYTES)
    }

    #[test]
    fn every_backlog_is_uploaded_before_its_next_round() {
        let three_seconds = Backlog {
            local_retention_ms: 3_000,
            ..SIX_HOURS
        };
        assert_eq!(rate(&[]), Some(RATE_MIN));
        assert_eq!(rate(&[SIX_HOURS]), Some(50_000_000));
        assert_eq!(rate(&[SIX_HOURS, three_seconds]), Some(1_050_000_000));
    }

    #[test]
    fn an_urgent_backlog_removes_the_limit_unless_it_is_tiny() {
        let urgent = |bytes| Backlog {
            bytes,
            is_urgent: true,
            ..SIX_HOURS
        };
        assert_eq!(rate(&[SIX_HOURS, urgent(1 << 20)]), None);
        assert_eq!(rate(&[urgent(100)]), Some(RATE_MIN));
    }

    #[test]
    fn backlogs_that_together_strain_the_disk_remove_the_limit() {
        assert_eq!(rate(&[SIX_HOURS; 2]), Some(100_000_000));
        assert_eq!(rate(&[SIX_HOURS; 3]), None);
    }

    #[test]
    fn a_waiting_operator_removes_the_limit() {
        let uploads = Uploads::default();
        let hurry = uploads.hurry();
        assert_eq!(uploads.rate([SIX_HOURS].into_iter(), FREE_BYTES), None);
        drop(hurry);
        assert_eq!(
            uploads.rate([SIX_HOURS].into_iter(), FREE_BYTES),
            Some(50_000_000)
        );
    }

    #[tokio::test]
    async fn a_pieces_memory_is_reused_until_the_uploads_end() {
        let uploads = Uploads::default();
        let (running, _) = uploads.begin_piece().await.unwrap();
        let (turn, _) = uploads.begin_piece().await.unwrap();
        turn.finish(vec![1; 1000].into());
        uploads.free_buffers_if_idle();
        let (turn, buffer) = uploads.begin_piece().await.unwrap();
        assert_eq!(buffer.capacity(), 1000);

        turn.finish(buffer.into());
        drop(running);
        uploads.free_buffers_if_idle();
        let (_, buffer) = uploads.begin_piece().await.unwrap();
        assert_eq!(buffer.capacity(), BUFFER_BYTES);
    }
}
