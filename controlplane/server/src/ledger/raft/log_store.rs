//! Stores the Raft log, the vote and the purge point on disk.
//!
//! Each entry is its own journal batch, so that the log can be truncated between any two entries. Entry `base + n` is
//! at offset `n` in the directory that `log.json` names. A purge beyond the last entry leaves a gap in the Raft
//! indexes. Journal offsets cannot have gaps, so such a purge starts a new directory.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use felix_journal::{Log, LogOptions, LogReader, durable};
use felix_model::{BatchBuilder, BatchOptions, BatchRefused, Generation, Offset, Records, patch};
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{LogIdOptionExt as _, OptionalSend, RaftLogReader};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use super::codec::{self, Malformed};
use super::frozen;
use super::log_failed::LogFailed;
use super::raft_dir::{RaftDir, RaftDirRefused};
use super::room::when_there_is_room;
use super::types::{Entry, LogId, StorageId, Types, Vote};
use crate::ledger::{NotWhole, whole};

const VOTE: &str = "vote.json";
const LOG: &str = "log.json";
const LOST: &str = "lost";

/// Bytes of entries read at once for a lagging member. One RPC carries at most this much, or a single larger entry.
const READ_BYTES: usize = 1024 * 1024;

/// The contents of `vote.json`, which stores this member's Raft vote.
#[derive(Debug, Serialize, Deserialize)]
struct VoteFile {
    storage: StorageId,
    #[serde(default, with = "frozen")]
    vote: Option<Vote>,
}

/// The contents of `log.json`, which locates the current Raft log.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct LogFile {
    storage: StorageId,
    /// The number `n` of the current log directory, `log-<n>`.
    directory: u64,
    /// Index of the entry at offset 0.
    base: u64,
    /// Entries up to this one were applied and purged.
    #[serde(default, with = "frozen")]
    purged: Option<LogId>,
}

/// The raft log. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct LogStore {
    held: Arc<Mutex<StoreState>>,
}

#[derive(Debug)]
struct StoreState {
    raft_dir: RaftDir,
    options: LogOptions,
    log: Log,
    reader: LogReader,
    file: LogFile,
    last: Option<LogId>,
    vote: Option<Vote>,
}

impl LogStore {
    /// Creates an empty log, and removes any leftovers of an interrupted creation.
    pub(crate) fn create(
        raft_dir: &RaftDir,
        options: LogOptions,
        storage: StorageId,
    ) -> Result<(), LogFailed> {
        durable::create_dirs(&*raft_dir.disk, &raft_dir.root)?;
        let file = LogFile {
            storage,
            directory: 0,
            base: 0,
            purged: None,
        };
        remove_directories(raft_dir, None)?;
        raft_dir.remove(LOST)?;
        let (log, _) = Log::open(Arc::clone(&raft_dir.disk), &directory(raft_dir, 0), options)?;
        log.close()?;
        raft_dir.write(
            VOTE,
            &VoteFile {
                storage,
                vote: None,
            },
        )?;
        Ok(raft_dir.write(LOG, &file)?)
    }

    /// Opens an existing log.
    ///
    /// # Errors
    /// [`LogFailed`], with `Partial` when one of its files is missing.
    pub(crate) fn open(
        raft_dir: RaftDir,
        options: LogOptions,
        storage: StorageId,
    ) -> Result<Self, LogFailed> {
        let partial = |file| RaftDirRefused::Partial {
            dir: raft_dir.root.clone(),
            file,
        };
        let vote: VoteFile = raft_dir.read(VOTE)?.ok_or_else(|| partial(VOTE))?;
        let file: LogFile = raft_dir.read(LOG)?.ok_or_else(|| partial(LOG))?;
        if vote.storage != storage {
            return Err(partial(VOTE).into());
        }
        if file.storage != storage {
            return Err(partial(LOG).into());
        }
        remove_directories(&raft_dir, Some(file.directory))?;
        let dir = directory(&raft_dir, file.directory);
        if raft_dir.disk.list(&dir).is_err() {
            return Err(partial(LOG).into());
        }
        let opened = whole::open(&raft_dir.disk, &dir, options, &raft_dir.file(LOST));
        let (log, recovered) = opened.map_err(|why| match why {
            NotWhole::Lost { bytes, .. } => LogFailed::Lost { bytes },
            NotWhole::Open(refused) => LogFailed::Open(refused),
            NotWhole::Disk(error) => LogFailed::Disk(error),
        })?;
        if recovered.truncated_bytes > 0 {
            let bytes = recovered.truncated_bytes;
            tracing::warn!(
                bytes,
                "truncated an incomplete write at the end of the raft log"
            );
        }
        let mut held = StoreState {
            reader: log.reader(),
            log,
            last: file.purged,
            vote: vote.vote,
            raft_dir,
            options,
            file,
        };
        let end = held.next();
        if end > held.first() {
            held.last = held.entry(end - 1)?.map(|entry| entry.log_id);
        }
        Ok(Self {
            held: Arc::new(Mutex::new(held)),
        })
    }

    fn held(&self) -> MutexGuard<'_, StoreState> {
        self.held.lock()
    }

    /// Whether this member has never voted or stored an entry.
    pub(crate) fn is_blank(&self) -> bool {
        let held = self.held();
        held.vote.is_none() && held.last.is_none()
    }

    /// Makes the log consistent with the last applied entry. If that entry is missing and was not purged, the log is
    /// replaced by an empty one that starts after the entry. This is safe because an applied entry is committed, so any
    /// entries that conflict with it were never committed.
    pub(crate) fn agree_with(&self, applied: Option<LogId>) -> Result<(), LogFailed> {
        let Some(applied) = applied else {
            return Ok(());
        };
        let mut held = self.held();
        if held
            .file
            .purged
            .is_some_and(|purged| purged.index >= applied.index)
        {
            return Ok(());
        }
        match held.entry(applied.index)? {
            Some(entry) if entry.log_id == applied => Ok(()),
            _ => {
                tracing::warn!(
                    index = applied.index,
                    "the raft log lacks the last applied entry; starting an empty log after that entry"
                );
                held.begin_at(applied)
            }
        }
    }
}

impl StoreState {
    /// Index of the first entry that is readable.
    fn first(&self) -> u64 {
        self.file.purged.map_or(0, |purged| purged.index + 1)
    }

    /// Index of the next entry.
    fn next(&self) -> u64 {
        self.file.base + self.log.end().0
    }

    fn entry(&self, index: u64) -> Result<Option<Entry>, LogFailed> {
        Ok(self.read(index, index + 1, 1)?.pop())
    }

    /// Reads entries in `from..until`: up to about `bytes_max` bytes, and at least one if there is any.
    fn read(&self, from: u64, until: u64, bytes_max: usize) -> Result<Vec<Entry>, LogFailed> {
        let mut from = from.max(self.first());
        let until = until.min(self.next());
        let mut entries = Vec::new();
        let mut bytes = 0;
        while from < until && (bytes < bytes_max || entries.is_empty()) {
            let page = self.reader.read(
                Offset(from - self.file.base),
                bytes_max.saturating_sub(bytes).max(1),
                Offset(until - self.file.base),
            )?;
            if page.batches.is_empty() {
                return Err(LogFailed::entry(from, "is missing"));
            }
            for batch in &page.batches {
                bytes += batch.len();
                entries.push(entry_of(batch, from)?);
                from += 1;
            }
        }
        Ok(entries)
    }

    /// Appends entries and syncs them. Skips those already written by an earlier attempt that hit a full disk.
    fn append(&mut self, from: u64, entries: &[Entry]) -> Result<(), LogFailed> {
        let mut batches = Vec::with_capacity(entries.len());
        let next = self.next();
        let done = usize::try_from(next.saturating_sub(from)).unwrap_or(usize::MAX);
        let last = entries.last().map(|entry| entry.log_id);
        for (expected, entry) in (next..).zip(entries.iter().skip(done)) {
            let found = entry.log_id.index;
            if found != expected {
                return Err(LogFailed::Gap { expected, found });
            }
            batches.push(batch_of(entry, Offset(found - self.file.base))?);
        }
        self.log.append(&batches)?;
        self.log.sync()?;
        self.last = last.or(self.last);
        Ok(())
    }

    /// Removes the entries from `index` on.
    fn truncate(&mut self, index: u64) -> Result<(), LogFailed> {
        if index < self.first() {
            return Err(LogFailed::Gap {
                expected: self.first(),
                found: index,
            });
        }
        self.log
            .truncate_to(Offset(index.saturating_sub(self.file.base)))?;
        let end = self.next();
        self.last = if end > self.first() {
            self.entry(end - 1)?.map(|entry| entry.log_id)
        } else {
            self.file.purged
        };
        Ok(())
    }

    fn purge(&mut self, upto: LogId) -> Result<(), LogFailed> {
        if self
            .file
            .purged
            .is_some_and(|purged| purged.index >= upto.index)
        {
            return Ok(());
        }
        if upto.index >= self.next() {
            return self.begin_at(upto);
        }
        // Write the purge point before deleting any entries, so that a restart never tries to read deleted ones.
        let file = LogFile {
            purged: Some(upto),
            ..self.file.clone()
        };
        self.raft_dir.write(LOG, &file)?;
        self.file = file;

        let end = Offset(upto.index + 1 - self.file.base);
        if let Err(error) = self.log.forget_before(end) {
            // Only warn, because the entries are already unreachable and the next purge removes them.
            tracing::warn!(%error, "cannot delete purged entries from the raft log");
        }
        Ok(())
    }

    /// Starts a new, empty log after an entry.
    fn begin_at(&mut self, purged: LogId) -> Result<(), LogFailed> {
        let file = LogFile {
            directory: self.file.directory + 1,
            base: purged.index + 1,
            purged: Some(purged),
            ..self.file.clone()
        };
        let dir = directory(&self.raft_dir, file.directory);
        durable::remove_log(&*self.raft_dir.disk, &dir)?;
        let (log, _) = Log::open(Arc::clone(&self.raft_dir.disk), &dir, self.options)?;
        self.raft_dir.write(LOG, &file)?;
        self.reader = log.reader();
        self.log = log;
        self.last = Some(purged);
        let old = std::mem::replace(&mut self.file, file).directory;
        if let Err(error) =
            durable::remove_log(&*self.raft_dir.disk, &directory(&self.raft_dir, old))
        {
            tracing::warn!(%error, "cannot delete an old raft log");
        }
        Ok(())
    }

    fn save_vote(&mut self, vote: Vote) -> Result<(), LogFailed> {
        let file = VoteFile {
            storage: self.file.storage,
            vote: Some(vote),
        };
        self.raft_dir.write(VOTE, &file)?;
        self.vote = Some(vote);
        Ok(())
    }
}

fn directory(raft_dir: &RaftDir, number: u64) -> PathBuf {
    raft_dir.file(&format!("log-{number}"))
}

/// Removes all log directories except number `but`.
fn remove_directories(raft_dir: &RaftDir, but: Option<u64>) -> Result<(), LogFailed> {
    let entries = match raft_dir.disk.list(&raft_dir.root) {
        Ok(entries) => entries,
        Err(error) => {
            return Err(felix_journal::DiskError::new("list", &raft_dir.root, &error).into());
        }
    };
    for entry in entries.into_iter().filter(|entry| entry.is_dir) {
        let name = entry.name.strip_suffix(".dropped").unwrap_or(&entry.name);
        let number = name
            .strip_prefix("log-")
            .and_then(|number| number.parse().ok());
        let stale = number.is_some_and(|number: u64| Some(number) != but);
        if stale || (number.is_some() && name.len() != entry.name.len()) {
            durable::remove_log(&*raft_dir.disk, &raft_dir.file(name))?;
        }
    }
    Ok(())
}

fn batch_of(entry: &Entry, at: Offset) -> Result<Bytes, LogFailed> {
    let index = entry.log_id.index;
    let value = codec::encode_entry(entry).map_err(|why| LogFailed::entry(index, why))?;
    let unfit = |why| LogFailed::Unfit { index, why };
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.push(0, None, Some(&value), &[]).map_err(unfit)?;
    let mut batch = builder.finish().map_err(unfit)?;
    patch(&mut batch, at, Generation(0));
    Ok(batch.freeze())
}

fn entry_of(batch: &Bytes, index: u64) -> Result<Entry, LogFailed> {
    let bad = |why: BatchRefused| LogFailed::entry(index, why);
    let record = Records::new(batch).map_err(bad)?.next();
    let value = record
        .transpose()
        .map_err(bad)?
        .and_then(|record| record.value);
    let decoded = codec::decode_entry(value.unwrap_or_default());
    let entry = decoded.map_err(|why: Malformed| LogFailed::entry(index, why))?;
    if entry.log_id.index != index {
        let found = entry.log_id.index;
        return Err(LogFailed::entry(
            index,
            format!("has the wrong index, {found}"),
        ));
    }
    Ok(entry)
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<Entry>> {
        let from = match range.start_bound() {
            Bound::Included(from) => *from,
            Bound::Excluded(before) => before + 1,
            Bound::Unbounded => 0,
        };
        let until = match range.end_bound() {
            Bound::Included(last) => last + 1,
            Bound::Excluded(until) => *until,
            Bound::Unbounded => u64::MAX,
        };
        self.held()
            .read(from, until, usize::MAX)
            .map_err(LogFailed::into_io)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.held().vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.held()
            .read(start, end, READ_BYTES)
            .map_err(LogFailed::into_io)
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let held = self.held();
        Ok(LogState {
            last_purged_log_id: held.file.purged,
            last_log_id: held.last,
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        when_there_is_room(|| self.held().save_vote(*vote))
            .await
            .map_err(LogFailed::into_io)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        // Read the next index once, before the first attempt. A retry then uses it to skip the entries that are already
        // written.
        let from = self.held().next();
        when_there_is_room(|| self.held().append(from, &entries))
            .await
            .map_err(LogFailed::into_io)?;
        callback.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, kept: Option<LogId>) -> io::Result<()> {
        when_there_is_room(|| self.held().truncate(kept.next_index()))
            .await
            .map_err(LogFailed::into_io)
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        when_there_is_room(|| self.held().purge(log_id))
            .await
            .map_err(LogFailed::into_io)
    }
}
