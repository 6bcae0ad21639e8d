//! Changes one log of a journal, and reports the results to its completion callbacks.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use felix_model::{BatchHeader, Offset};

use super::{Completions, WriteFailure};
use crate::log::{AppendFailed, Log, SyncFailed};
use crate::write_ahead::{self, Unreplayed};

pub(super) struct Writer {
    pub(super) log: Log,
    pub(super) completions: Arc<dyn Completions>,
    /// Set after a failure is reported. While it is set, batches are dropped, because the caller queued them before it
    /// knew of the failure. The first batch that begins at the log's end clears it.
    rewinding: bool,
    poison_told: bool,
    pub(super) last_write: Instant,
}

impl Writer {
    pub(super) fn new(log: Log, completions: Arc<dyn Completions>) -> Self {
        Self {
            log,
            completions,
            rewinding: false,
            poison_told: false,
            last_write: Instant::now(),
        }
    }

    /// Drops the batches that were queued before the caller learned of a failure.
    pub(super) fn without_stale(&mut self, mut group: Vec<Bytes>) -> Vec<Bytes> {
        if !self.rewinding {
            return group;
        }
        let end = self.log.end();
        let fresh = group.iter().position(|batch| base_of(batch) == Some(end));
        match fresh {
            Some(fresh) if !self.log.is_poisoned() => {
                self.rewinding = false;
                group.drain(..fresh);
                group
            }
            Some(_) | None => Vec::new(),
        }
    }

    /// Appends a group of batches. If one is invalid, the batches before it are still appended.
    pub(super) fn append(&mut self, group: &[Bytes]) -> Result<(), AppendFailed> {
        match self.log.append(group) {
            Err(AppendFailed::NotContiguous { .. } | AppendFailed::Malformed(_)) => group
                .iter()
                .try_for_each(|batch| self.log.append(std::slice::from_ref(batch))),
            other => other,
        }
    }

    pub(super) fn append_failed(&mut self, failed: &AppendFailed) {
        match failed {
            // If the log is poisoned, report `Poisoned` whatever caused the failure. The other errors promise that
            // nothing was written, but this write may not have been undone, so recovery could still find it.
            _ if self.log.is_poisoned() => self.poisoned(),
            AppendFailed::Poisoned => self.poisoned(),
            AppendFailed::Full => self.fail(WriteFailure::Full),
            AppendFailed::Io(_) => self.fail(WriteFailure::Io),
            AppendFailed::NotContiguous { .. } | AppendFailed::Malformed(_) => {
                tracing::error!(error = %failed, dir = %self.log.dir().display(), "cannot append a batch to the log");
                self.fail(WriteFailure::Io);
            }
        }
    }

    pub(super) fn fail(&mut self, why: WriteFailure) {
        self.rewinding = true;
        self.completions.failed(self.log.end(), why);
    }

    pub(super) fn poisoned(&mut self) {
        self.rewinding = true;
        if !std::mem::replace(&mut self.poison_told, true) {
            self.completions
                .failed(self.log.durable_end(), WriteFailure::Poisoned);
        }
    }

    /// Syncs the batches written so far, and reports the result at the earliest moment.
    pub(super) fn commit(&mut self) {
        let mut has_failed = false;
        self.log.sync_and_report(|result| match result {
            Ok(end) => self.completions.flushed(end),
            Err(_) => has_failed = true,
        });
        if has_failed {
            self.poisoned();
        }
    }

    pub(super) fn take_ticket(&mut self) {
        let is_due = self.log.ticket().is_none() && !self.log.is_poisoned();
        if is_due && self.log.take_ticket(write_ahead::random()).is_err() {
            self.poisoned();
        }
    }

    /// Whether the next batches will be accepted, and may become an entry.
    pub(super) fn can_write_ahead(&self) -> bool {
        self.log.ticket().is_some() && !self.rewinding && !self.log.is_poisoned()
    }

    /// Reports the writes of a chain, which are durable unless the log is poisoned.
    pub(super) fn report_chain(&mut self) {
        let result = self.log.written_ahead(self.log.end());
        self.completions.written(self.log.durable_end());
        self.completions.flushed(self.log.durable_end());
        if result.is_err() {
            self.poisoned();
        }
    }

    /// The log with its ticket, if it holds one.
    pub(super) fn unreplayed(&self) -> Option<Unreplayed> {
        Some(Unreplayed {
            ticket: self.log.ticket()?,
            dir: self.log.dir().to_path_buf(),
        })
    }

    pub(super) fn report_flush(&mut self, result: &Result<Offset, SyncFailed>) {
        match result {
            Ok(end) => self.completions.flushed(*end),
            Err(_) => self.poisoned(),
        }
    }

    pub(super) fn rest(&mut self) {
        let before = self.log.durable_end();
        let result = self.log.rest();
        let end = self.log.durable_end();
        match result {
            Ok(()) if end > before => self.completions.flushed(end),
            Ok(()) => {}
            Err(_) => self.poisoned(),
        }
    }
}

fn base_of(batch: &Bytes) -> Option<Offset> {
    let header = BatchHeader::parse(batch).ok()?;
    u64::try_from(header.base_offset).ok().map(Offset)
}
