//! Keeps the sessions' refreshes on disk, as a journal log with one [`RefreshChange`] in JSON for each batch.
//!
//! Once most of the log is outdated, the current refreshes are appended again, and everything before them is dropped.

use std::path::PathBuf;
use std::sync::Arc;

use felix_journal::{Disk, Log, LogOptions, OpenRefused};
use felix_model::Records;

use super::batch::{self, failed};
use super::refreshes::{Refresh, RefreshChange, RefreshTable};
use super::{AppendRefused, NotWhole, ReadFailed, whole};
use crate::limits::REPLAY_BYTES;

/// The name of the log's directory.
pub(crate) const REFRESHES: &str = "refreshes";

/// A smaller log is not worth compacting.
const OUTDATED_MIN: usize = 500;

const OPTIONS: LogOptions = LogOptions {
    segment_bytes: 1024 * 1024,
    verify_bytes: u64::MAX,
};

#[derive(Debug)]
pub(crate) struct RefreshLog {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// `None` until the first change.
    log: Option<Log>,
    table: RefreshTable,
    /// How many refreshes and removals the log holds.
    logged: usize,
}

impl RefreshLog {
    pub(crate) fn open(disk: Arc<dyn Disk>, dir: PathBuf) -> Result<Self, ReadFailed> {
        let is_missing = |error: std::io::Error| error.kind() == std::io::ErrorKind::NotFound;
        let mut this = Self {
            disk,
            dir,
            log: None,
            table: RefreshTable::default(),
            logged: 0,
        };
        if !this.disk.list(&this.dir).is_err_and(is_missing) {
            let replayed = this.replay();
            replayed.map_err(|error| ReadFailed(format!("{}: {error}", this.dir.display())))?;
        }
        Ok(this)
    }

    /// The refreshes of some sessions, or of all.
    pub(crate) fn get(&self, sessions: Option<&[String]>) -> Vec<Refresh> {
        self.table.get(sessions)
    }

    /// Returns once the change is durable.
    pub(crate) fn change(&mut self, change: &RefreshChange) -> Result<(), AppendRefused> {
        self.append(change)?;
        self.log()?.sync().map_err(failed)?;
        self.table.apply(change);
        if self.logged > 2 * self.table.len() + OUTDATED_MIN
            && let Err(error) = self.compact()
        {
            tracing::warn!(%error, "cannot compact the refreshes of sessions");
        }
        Ok(())
    }

    fn replay(&mut self) -> Result<(), Box<dyn std::error::Error>> {
        let log = self.log()?;
        let reader = log.reader();
        let mut at = log.start();
        let end = log.end();
        while at < end {
            let batches = reader.read(at, REPLAY_BYTES, end)?.batches;
            if batches.is_empty() {
                return Err(format!("record {} is missing", at.0).into());
            }
            for batch in batches {
                for record in Records::new(&batch)? {
                    let change = serde_json::from_slice(&record?.value.unwrap_or_default())?;
                    self.table.apply(&change);
                    self.logged += change.len();
                    at.0 += 1;
                }
            }
        }
        Ok(())
    }

    fn compact(&mut self) -> Result<(), AppendRefused> {
        // Reset first, so that a compaction that fails is not repeated with every change.
        self.logged = 0;
        let start = self.log()?.close_segment().map_err(failed)?;
        for change in RefreshChange::storing(&self.get(None)) {
            self.append(&change)?;
        }
        self.log()?.sync().map_err(failed)?;
        self.log()?.forget_before(start).map_err(failed)
    }

    fn append(&mut self, change: &RefreshChange) -> Result<(), AppendRefused> {
        batch::append(self.log()?, &[change.to_json().into()])?;
        self.logged += change.len();
        Ok(())
    }

    fn log(&mut self) -> Result<&mut Log, AppendRefused> {
        let open = || {
            whole::open(
                &self.disk,
                &self.dir,
                OPTIONS,
                &self.dir.with_extension("lost"),
            )
        };
        match self
            .log
            .take()
            .map_or_else(|| open().map(|(log, _)| log), Ok)
        {
            Ok(log) => Ok(self.log.insert(log)),
            Err(NotWhole::Open(OpenRefused::Io(error))) if error.is_full() => {
                Err(AppendRefused::Full)
            }
            Err(error) => Err(failed(error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use felix_journal::SimDisk;
    use felix_journal::disk::Fault;

    use super::*;
    use crate::ledger::contract::refresh;

    #[test]
    fn a_year_of_refreshes_leaves_a_small_log() {
        let disk = SimDisk::new(1);
        let mut log = open(&disk);
        store(&mut log, "idle", 1).unwrap();
        for generation in 1..=365 * 144 {
            store(&mut log, "busy", generation).unwrap();
        }
        let log = open(&disk);
        assert_eq!(
            log.get(None),
            [refresh("busy", 365 * 144), refresh("idle", 1)]
        );
        assert!(log.logged < 2 * OUTDATED_MIN, "{}", log.logged);
    }

    #[test]
    fn a_power_cut_at_any_step_of_a_compaction_loses_no_refresh() {
        for step in 0..60 {
            let disk = SimDisk::new(step);
            let mut log = open(&disk);
            store(&mut log, "idle", 1).unwrap();
            log.logged = 2 * OUTDATED_MIN;
            disk.fail(disk.calls() + step, Fault::Io);
            let is_acknowledged = store(&mut log, "busy", 1).is_ok();
            disk.power_cut(step);
            disk.heal();
            let kept = open(&disk).get(None);
            assert!(kept.contains(&refresh("idle", 1)), "{step}");
            assert!(
                kept.contains(&refresh("busy", 1)) || !is_acknowledged,
                "{step}"
            );
        }
    }

    fn open(disk: &SimDisk) -> RefreshLog {
        RefreshLog::open(Arc::new(disk.clone()), "/data/refreshes".into()).unwrap()
    }

    fn store(log: &mut RefreshLog, session: &str, generation: u64) -> Result<(), AppendRefused> {
        log.change(&RefreshChange::Store(vec![refresh(session, generation)]))
    }
}
