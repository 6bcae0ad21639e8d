//! Frees the disk below the start of a shard with entity state.
//!
//! Values are read from the commits that wrote them, so those commits stay in the log, where no reader sees them.
//! Compaction drops everything else. Followers, backups and a replay therefore need nothing but the log.

use felix_engine::state::Sieve;
use felix_journal::{CompactOptions, Keep, is_worth_freeing, limits};
use felix_meta::Cleanup;
use felix_model::forms::Commit;
use felix_model::{BatchHeader, Offset, Record};

use super::compact::NotCompacted;
use super::shard::StreamActor;
use super::{Kind, StreamSpec, Streams};
use crate::logs::lock;
use crate::logs::registry::Served;
use crate::logs::spec::OpenShard;

impl Streams {
    /// Sifts every open shard in which that frees enough. Blocking, and slow on purpose.
    pub(crate) fn sift(&self) {
        for served in self.open_shards_of(|spec| spec.retention().is_some()) {
            let (handle, shard, actor) = &served;
            if actor.has_state()
                && !self.is_stopping()
                && let Err(error) = self.sift_shard(&served)
            {
                tracing::warn!(stream = %handle.spec().id, shard = shard.0, %error, "removed records stay on disk until the next sweep");
                self.metrics.compaction_failures.increment(1);
            }
        }
    }

    fn sift_shard(&self, (handle, shard, actor): &Served<StreamSpec>) -> Result<(), NotCompacted> {
        let (Some(files), Some(log)) = (handle.state(*shard), actor.log()) else {
            return Ok(());
        };
        let (reader, mut keep) = (log.reader(), NeededByState::of(actor));
        let by_key = matches!(handle.spec().kind, Kind::Durable { cleanup, .. } if cleanup != Cleanup::Delete);
        // Compaction by key cleans beyond the start, so its mark does not say what was sifted.
        let sifted_to = match by_key {
            true => *lock(&files.sifted_to),
            false => reader.cleaned_to(),
        };
        let removed = reader.bytes_below(keep.start);
        let unsifted = removed.saturating_sub(reader.bytes_below(sifted_to));
        if !is_worth_freeing(unsifted, reader.bytes()) {
            return Ok(());
        }
        if by_key {
            self.compact_stream(actor, &log)?;
            *lock(&files.sifted_to) = keep.start;
            return Ok(());
        }
        if reader.closed_end() < keep.start {
            log.roll()?;
        }
        log.flush().map_err(felix_journal::CompactFailed::from)?;
        let options = CompactOptions {
            below: keep.start,
            bytes_per_second: Some(limits::COMPACT_BYTES_PER_SECOND),
        };
        self.compact_log(&log, options, &mut keep)?;
        Ok(())
    }
}

/// Of the records below a shard's start, keeps the commits that its state needs.
pub(super) struct NeededByState<'a> {
    actor: &'a StreamActor,
    pub(super) start: Offset,
    sieve: Sieve,
}

impl<'a> NeededByState<'a> {
    pub(super) fn of(actor: &'a StreamActor) -> Self {
        Self {
            actor,
            start: actor.marks().start,
            sieve: Sieve::default(),
        }
    }
}

impl Keep for NeededByState<'_> {
    fn keep(&mut self, _: &BatchHeader, records: &[Record], stay: &mut Vec<bool>) {
        stay.extend(records.iter().map(|record| match Commit::read(record) {
            Ok(Some(commit)) => self.actor.sift(&mut self.sieve, record.offset, &commit),
            Ok(None) => false,
            // It may hold a value.
            Err(_) => true,
        }));
    }

    fn deletions_below(&self) -> Offset {
        self.sieve.deletions_below()
    }
}
