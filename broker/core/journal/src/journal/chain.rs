//! Makes a series of writes to several logs durable with one flush, although each depends on those before it.
//!
//! A power cut may keep any of the unflushed writes to segments. So a chain goes to a write-ahead file first, as one
//! round, and to its segments only after that is flushed. If it cannot use the file, each write is flushed in turn.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use parking_lot::MutexGuard;

use super::pool::{Pool, Turn};
use super::queued_log::QueuedLog;
use super::writer::Writer;

/// Holds back the batches of some logs until it is dropped. See [`Journal::chain`](super::Journal::chain).
#[derive(Debug)]
pub struct Chain<'a> {
    pool: &'a Pool,
    held: Held,
}

/// The logs of a chain, and its writes in order.
#[derive(Debug, Default)]
pub(super) struct Held {
    logs: Vec<Arc<QueuedLog>>,
    /// Each has the index of its log.
    writes: Vec<(usize, Vec<Bytes>)>,
}

impl<'a> Chain<'a> {
    pub(super) fn begin<'l>(
        pool: &'a Pool,
        logs: impl Iterator<Item = &'l Arc<QueuedLog>>,
    ) -> Option<Self> {
        if !pool.may_write_ahead() || !pool.begin_chain() {
            return None;
        }
        let held = Held::default();
        let mut chain = Self { pool, held };
        for log in logs {
            chain.held.logs.push(log.hold().then(|| Arc::clone(log))?);
        }
        Some(chain)
    }

    /// Ends a step. No batch that these logs get from now on survives a crash without those that they have got so far.
    pub fn end_step(&mut self) {
        let taken = self.held.logs.iter().map(|log| log.take_held()).enumerate();
        let writes = taken.filter(|(_, batches)| !batches.is_empty());
        self.held.writes.extend(writes);
    }
}

impl Drop for Chain<'_> {
    fn drop(&mut self) {
        self.end_step();
        let held = std::mem::take(&mut self.held);
        if held.writes.is_empty() {
            self.pool.end_chain();
            held.logs.iter().for_each(|log| log.release(self.pool));
        } else {
            self.pool.queue(Turn::Chain(held));
        }
    }
}

impl Held {
    /// Stores the writes, reports them, and releases the logs.
    pub(super) fn run(self, pool: &Arc<Pool>) {
        // These locks also keep each log from returning its ticket, and a checkpoint from passing it too early.
        let mut writers: Vec<_> = self.logs.iter().map(|log| log.writer()).collect();
        let is_stored = pool.while_flushing(|| {
            let is_durable = self.write_ahead(pool, &writers);
            self.write_segments(&mut writers, is_durable)
        });
        // Any log may have batches that depend on the failed write. If the round is durable, a replay restores them.
        if !is_stored {
            writers.iter().for_each(|writer| writer.log.poison());
        }
        pool.end_chain();
        for (log, mut writer) in self.logs.iter().zip(writers) {
            writer.last_write = Instant::now();
            writer.report_chain();
            log.plan_chores(&mut writer, pool);
            drop(writer);
            log.release(pool);
        }
    }

    /// Writes the whole chain as one round. Returns whether that is durable.
    fn write_ahead(&self, pool: &Pool, writers: &[MutexGuard<'_, Writer>]) -> bool {
        let (mut entries, mut logs) = (Vec::new(), Vec::new());
        for (index, (log, writer)) in self.logs.iter().zip(writers).enumerate() {
            let own = self.writes.iter().filter(|(of, _)| *of == index);
            let batches: Vec<_> = own.flat_map(|(_, batches)| batches.clone()).collect();
            if batches.is_empty() {
                continue;
            }
            let Some(entry) = writer.log.entry_before_append(batches) else {
                return false;
            };
            entries.push(entry);
            logs.push(log);
        }
        pool.write_ahead().append(pool, &entries, logs.into_iter())
    }

    /// Appends the writes in order, so that a kill leaves no step without those before it. Stops at a failure.
    fn write_segments(&self, writers: &mut [MutexGuard<'_, Writer>], is_durable: bool) -> bool {
        self.writes.iter().all(|(index, batches)| {
            writers.get_mut(*index).is_some_and(|writer| {
                let log = &mut writer.log;
                log.append(batches).is_ok() && (is_durable || log.sync_records().is_ok())
            })
        })
    }
}
