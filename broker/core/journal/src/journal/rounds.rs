//! Gathers the commits of many logs into rounds, and writes one round at a time.

use std::sync::Arc;
use std::time::Instant;

use felix_model::Offset;
use felix_model::transaction::needs_flush;
use parking_lot::{Condvar, Mutex};

use super::pace::Pace;
use super::pool::{Pool, Turn};
use super::queued_log::QueuedLog;
use crate::write_ahead::Entry;

/// A log that waits for its entry to become durable. It takes no further turn meanwhile, so its next batches collect in
/// its inbox.
#[derive(Debug)]
pub(super) struct Commit {
    pub(super) log: Arc<QueuedLog>,
    pub(super) entry: Entry,
    /// The offset after the entry's last record.
    pub(super) end: Offset,
}

#[derive(Debug, Default)]
pub(super) struct Rounds {
    waiting: Mutex<Waiting>,
    /// Notified when a round has enough commits.
    filled: Condvar,
}

#[derive(Debug, Default)]
struct Waiting {
    commits: Vec<Commit>,
    /// Whether a round is queued or being written.
    is_planned: bool,
    pace: Pace,
}

impl Rounds {
    /// Adds a commit to the next round. Returns whether the caller must see to it that this round is run.
    pub(super) fn add(&self, commit: Commit) -> bool {
        let is_transactional = commit.entry.batches.iter().any(needs_flush);
        let mut waiting = self.waiting.lock();
        waiting
            .pace
            .add(Instant::now(), commit.entry.ticket, is_transactional);
        waiting.commits.push(commit);
        if waiting.pace.due().is_none() {
            self.filled.notify_one();
        }
        !std::mem::replace(&mut waiting.is_planned, true)
    }

    /// Waits until the round is due, and takes its commits.
    fn gather(&self) -> Vec<Commit> {
        let mut waiting = self.waiting.lock();
        while let Some(due) = waiting.pace.due().filter(|due| *due > Instant::now()) {
            self.filled.wait_until(&mut waiting, due);
        }
        waiting.pace.begin(Instant::now());
        std::mem::take(&mut waiting.commits)
    }

    /// Writes the waiting commits as one round, and reports them. If the round fails, their batches are still in their
    /// segments, so each log flushes its own.
    pub(super) fn run(&self, pool: &Arc<Pool>) {
        let commits = pool.while_flushing(|| self.gather());
        let (logs, entries): (Vec<_>, Vec<_>) = commits
            .into_iter()
            .map(|commit| ((commit.log, commit.end), commit.entry))
            .unzip();
        let is_durable = pool.while_flushing(|| {
            let logs = logs.iter().map(|(log, _)| log);
            pool.write_ahead().append(pool, &entries, logs)
        });
        // Another thread writes the next round while this one reports.
        if self.has_more() {
            pool.queue(Turn::Round);
        }
        for (log, end) in logs {
            if !is_durable {
                pool.queue(Turn::Flush(log));
            } else if log.written_ahead(end) {
                pool.queue(Turn::Write(log));
            }
        }
    }

    /// Ends a round, and returns whether another must follow.
    fn has_more(&self) -> bool {
        let mut waiting = self.waiting.lock();
        waiting.pace.end(Instant::now());
        waiting.is_planned = !waiting.commits.is_empty();
        waiting.is_planned
    }
}
