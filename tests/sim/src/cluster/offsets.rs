//! Checks the offsets of a log that has recovered: that they have no gaps, and where its readers resume.

use std::convert::Infallible;

use bytes::Bytes;
use felix_engine::replica::{History, LaterBatch, StartRecord};
use felix_model::{BatchHeader, Generation, Offset};

use super::check::{Check, Served, Twin, generation_of};
use super::disk::end_of;
use super::world::{Cluster, Starts};

type Committed = [(Bytes, Generation)];

impl Cluster {
    pub(super) fn check_density(&mut self) {
        let checker = &mut self.world.checker;
        let headers = checker.committed.iter();
        let mut headers = headers.filter_map(|(batch, _)| BatchHeader::parse(batch).ok());
        if self.world.plan.starts == Starts::Bare
            && let Some(gap) = headers.find(|header| header.is_control() && header.offsets() == 1)
        {
            let detail = format!("offset {} has no client's record", gap.base());
            checker.fail(Check::Dense, detail);
        }
    }

    /// Checks that a reader of each generation is reset exactly when it should be.
    pub(super) fn check_resets(&mut self) {
        let leader = self.serving().and_then(|(_, id)| self.brokers.get(&id));
        let Some(mut history) = leader.map(|leader| leader.disk.promise.history.clone()) else {
            return;
        };
        if self.world.is(Twin::DropsEmptyGenerations) {
            history.starts.reverse();
            history.starts.dedup_by_key(|(_, start)| *start);
            history.starts.reverse();
        }
        let misses_fork = self.world.is(Twin::MissesFork);
        let checker = &mut self.world.checker;
        let log = checker.committed.clone();
        let has_lost = checker.may_have_lost || self.world.assignment.loss.is_some();
        for (
            reader,
            Served {
                losses,
                batches,
                has_lost_start,
            },
        ) in checker.served.clone()
        {
            let later = later_batch(&log, reader);
            let is_unchecked = later.record.is_none() && is_forgotten(&history, reader);
            let Ok(kept) = match misses_fork {
                true => Ok(later.offset),
                false => history.kept_since(reader, || Ok::<_, Infallible>(later)),
            };
            let kept = log.partition_point(|(batch, _)| end_of(batch) <= kept);
            let seen = checker.before_losses.get(losses).unwrap_or(&log).iter();
            let pairs = seen.take(batches).zip(&log);
            let same = pairs.take_while(|((old, _), (new, _))| old == new).count();
            let has_written = log.iter().any(|(it, _)| generation_of(it) == Some(reader));
            let detail = if same < batches.min(kept) && !is_unchecked {
                format!("a reader of generation {reader} keeps lost batch {same}")
            } else if kept < same && (has_written || !(has_lost || has_lost_start)) {
                format!("a reader of generation {reader} is reset without a reason")
            } else {
                continue;
            };
            checker.fail(Check::ReaderReset, detail);
        }
    }
}

/// Whether a generation is older than the history. Batches alone cannot show a fork that left no start record.
fn is_forgotten(history: &History, generation: Generation) -> bool {
    let oldest = history.starts.first();
    oldest.is_some_and(|(oldest, _)| generation < *oldest)
}

fn later_batch(log: &Committed, generation: Generation) -> LaterBatch {
    let index = log.partition_point(|(batch, _)| generation_of(batch) <= Some(generation));
    let before = index.checked_sub(1).and_then(|before| log.get(before));
    LaterBatch {
        offset: before.map_or(Offset::ZERO, |(batch, _)| end_of(batch)),
        record: log
            .get(index)
            .and_then(|(batch, _)| StartRecord::parse(batch)),
    }
}
