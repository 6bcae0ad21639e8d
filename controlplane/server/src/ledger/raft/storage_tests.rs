//! Runs openraft's own storage tests on our log and state machine.

use std::io;
use std::path::Path;
use std::sync::Arc;

use felix_journal::{LogOptions, SimDisk};
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::testing::blank_ent;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{LogIdOptionExt as _, OptionalSend, StorageError};

use super::log_store::LogStore;
use super::machine::Machine;
use super::raft_dir::RaftDir;
use super::records::RecordLog;
use super::types::{Entry, LogId, StorageId, Types, Vote};

#[tokio::test(start_paused = true)]
async fn the_storage_passes_the_suite_of_openraft() {
    assert_eq!(Suite::test_all(EmptyDisk).await, Ok(()));
}

struct EmptyDisk;

impl StoreBuilder<Types, Consecutive, Machine> for EmptyDisk {
    async fn build(&self) -> Result<((), Consecutive, Machine), StorageError<Types>> {
        let raft_dir = RaftDir::new(Arc::new(SimDisk::new(1)), Path::new("/data"));
        let (options, storage) = (LogOptions::default(), StorageId(1));
        LogStore::create(&raft_dir, options, storage).unwrap();
        let log = LogStore::open(raft_dir.clone(), options, storage).unwrap();
        let records = RecordLog::open(raft_dir, options).unwrap();
        Ok((
            (),
            Consecutive(log),
            Machine::open(Arc::new(records)).unwrap(),
        ))
    }
}

/// Adapts our log to openraft's test suite. The suite sets up some tests by appending entries out of sequence, which
/// Raft never does and our log refuses. This wrapper fills the gaps with blank entries and skips purged entries.
struct Consecutive(LogStore);

impl RaftLogStorage<Types> for Consecutive {
    type LogReader = LogStore;

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let state = self.0.get_log_state().await?;
        let mut entries: Vec<Entry> = entries.into_iter().collect();
        entries.retain(|entry| entry.log_id.index >= state.last_purged_log_id.next_index());
        let gap =
            state.last_log_id.next_index()..entries.first().map_or(0, |entry| entry.log_id.index);
        let mut all: Vec<Entry> = gap.map(|index| blank_ent::<Types>(0, 0, index)).collect();
        all.extend(entries);
        self.0.append(all, callback).await
    }

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        self.0.get_log_state().await
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.0.get_log_reader().await
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.0.save_vote(vote).await
    }

    async fn truncate_after(&mut self, kept: Option<LogId>) -> io::Result<()> {
        self.0.truncate_after(kept).await
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        self.0.purge(log_id).await
    }
}
