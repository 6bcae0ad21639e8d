//! An in-memory ledger, for tests and for nodes without persistent state.

use std::sync::Arc;

use bytes::Bytes;
use felix_meta::Revision;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::refreshes::{Refresh, RefreshChange, RefreshTable};
use super::{AppendRefused, ConfirmFailed, Ledger, LedgerStatus, ReadFailed, Rewrite};

/// Holds records in a vector. Clones share them, like instances that share one database.
#[derive(Clone, Debug)]
pub struct MemoryLedger {
    kept: Arc<Mutex<LedgerContents>>,
    moved: watch::Sender<Revision>,
}

#[derive(Debug, Default)]
struct LedgerContents {
    records: Vec<Bytes>,
    refreshes: RefreshTable,
    snapshot: Option<(Revision, Vec<u8>)>,
}

impl Default for MemoryLedger {
    fn default() -> Self {
        Self {
            kept: Arc::default(),
            moved: watch::Sender::new(Revision(0)),
        }
    }
}

impl MemoryLedger {
    /// An empty ledger.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    fn kept(&self) -> MutexGuard<'_, LedgerContents> {
        self.kept.lock()
    }
}

impl Ledger for MemoryLedger {
    fn revision(&self) -> Revision {
        *self.moved.borrow()
    }

    fn watch(&self) -> watch::Receiver<Revision> {
        self.moved.subscribe()
    }

    fn append(&self, expected: Revision, records: &[Bytes]) -> Result<(), AppendRefused> {
        let mut kept = self.kept();
        let found = Revision(kept.records.len() as u64);
        if expected != found {
            return Err(AppendRefused::Raced { expected, found });
        }
        kept.records.extend_from_slice(records);
        if !records.is_empty() {
            self.moved.send_replace(Revision(kept.records.len() as u64));
        }
        Ok(())
    }

    fn read_after(&self, after: Revision, bytes_max: usize) -> Result<Vec<Bytes>, ReadFailed> {
        let from = usize::try_from(after.0).unwrap_or(usize::MAX);
        let kept = self.kept();
        let rest = kept.records.get(from..).unwrap_or_default();
        Ok(super::archive::page(rest.iter().cloned(), bytes_max))
    }

    fn confirm(&self) -> Result<Revision, ConfirmFailed> {
        Ok(self.revision())
    }

    fn keep_snapshot(&self, at: Revision, state: &[u8]) -> Result<(), ReadFailed> {
        let snapshot = &mut self.kept().snapshot;
        if snapshot.as_ref().is_none_or(|(kept, _)| *kept <= at) {
            *snapshot = Some((at, state.to_vec()));
        }
        Ok(())
    }

    fn rewrite_archive(&self, through: Revision, rewrite: Rewrite<'_>) -> Result<(), ReadFailed> {
        let mut kept = self.kept();
        rewrite(super::archive::first_of(&mut kept.records, through.0)).map(drop)
    }

    fn snapshot(&self) -> Result<Option<(Revision, Vec<u8>)>, ReadFailed> {
        Ok(self.kept().snapshot.clone())
    }

    fn change_refreshes(&self, change: &RefreshChange) -> Result<(), AppendRefused> {
        self.kept().refreshes.apply(change);
        Ok(())
    }

    fn refreshes(&self, sessions: Option<&[String]>) -> Result<Vec<Refresh>, ReadFailed> {
        Ok(self.kept().refreshes.get(sessions))
    }

    fn standing(&self) -> LedgerStatus {
        LedgerStatus::alone("memory", None)
    }

    fn close(self: Box<Self>) {}
}
