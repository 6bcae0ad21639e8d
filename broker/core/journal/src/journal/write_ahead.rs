//! Lets a journal's two write-ahead files take turns. One takes rounds while the other waits for its checkpoint.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::pool::{Chore, Pool};
use super::queued_log::QueuedLog;
use crate::disk::{Disk, DiskError};
use crate::limits;
use crate::write_ahead::{self, Entry, Unreadable, Unreplayed, WriteAheadFile};

const USE_FOR: Duration = Duration::from_millis(limits::WRITE_AHEAD_USE_MS);
const CONFIRM_AFTER: Duration = Duration::from_millis(limits::WRITE_AHEAD_CONFIRM_MS);

#[derive(Debug)]
pub(super) struct WriteAhead {
    disk: Arc<dyn Disk>,
    root: PathBuf,
    /// Whether every log that needs a replay is known.
    may_be_emptied: bool,
    /// The size at which a file is full. Zero until the files are in use.
    file_bytes: AtomicU64,
    /// The files that can take rounds. The first takes the next one, and this lock is held meanwhile.
    ready: Mutex<VecDeque<Ready>>,
    /// Whether `ready` has a file, for reading without its lock.
    is_ready: AtomicBool,
    retired: Mutex<Vec<Retired>>,
    /// Held during a checkpoint. The value says whether the last one failed.
    checkpoint: Mutex<bool>,
    /// The logs whose replay has failed so far. No file is emptied while there are any. Held during a replay.
    unreplayed: Mutex<BTreeSet<Unreplayed>>,
}

/// The logs that have entries in a file, by the numbers of their tickets.
type Logs = BTreeMap<u64, Weak<QueuedLog>>;

#[derive(Debug)]
struct Ready {
    file: WriteAheadFile,
    logs: Logs,
    since: Instant,
    /// When the last round was written, if it has entries.
    unconfirmed: Option<Instant>,
}

/// A file that waits for its checkpoint.
#[derive(Debug)]
struct Retired {
    path: PathBuf,
    /// The file, if it was filled. Any other is replaced with a blank one.
    full: Option<WriteAheadFile>,
    logs: Logs,
}

impl WriteAhead {
    /// Replays the logs under `root` that were not closed cleanly. If that fails for a log, it is tried again later.
    pub(super) fn recover(disk: Arc<dyn Disk>, root: &Path) -> Self {
        let mut logs = BTreeSet::new();
        let searched = write_ahead::find_unreplayed(disk.as_ref(), root, &mut logs);
        if let Err(error) = &searched {
            tracing::error!(%error, "a log there may need the write-ahead files, so they are not used; mend the directory and restart the broker");
        }
        let files = Self {
            disk,
            root: root.to_path_buf(),
            may_be_emptied: searched.is_ok(),
            file_bytes: AtomicU64::default(),
            ready: Mutex::default(),
            is_ready: AtomicBool::default(),
            retired: Mutex::default(),
            checkpoint: Mutex::default(),
            unreplayed: Mutex::default(),
        };
        files.replay(logs, Unreadable::Damaged);
        files
    }

    /// Creates the files, unless they are already in use.
    pub(super) fn begin(&self, file_bytes: u64) {
        if self.may_be_emptied && self.file_bytes.swap(file_bytes.max(1), Relaxed) == 0 {
            let files = write_ahead::paths(&self.root).map(|path| Retired {
                path,
                full: None,
                logs: Logs::new(),
            });
            self.retired.lock().extend(files);
            self.checkpoint();
        }
    }

    /// Whether a file can take a round now.
    pub(super) fn is_ready(&self) -> bool {
        self.is_ready.load(Relaxed)
    }

    /// Writes one round, with an entry for each of `logs`. Returns whether the entries are durable.
    pub(super) fn append<'a>(
        &self,
        pool: &Pool,
        entries: &[Entry],
        logs: impl Iterator<Item = &'a Arc<QueuedLog>>,
    ) -> bool {
        let mut ready = self.ready.lock();
        let Some(current) = ready.front_mut() else {
            return false;
        };
        for (entry, log) in entries.iter().zip(logs) {
            let known = current.logs.entry(entry.ticket);
            known.or_insert_with(|| Arc::downgrade(log));
        }
        let appended = current.file.append(entries);
        current.unconfirmed = (!entries.is_empty()).then(Instant::now);
        if let Err(error) = &appended {
            tracing::error!(%error, "a write-ahead file failed, and is replaced; check this disk");
        }
        let is_full = appended.is_ok() && current.file.bytes() >= self.file_bytes.load(Relaxed);
        if is_full || appended.is_err() {
            self.retire(&mut ready, is_full);
            pool.plan(Instant::now(), Chore::Checkpoint);
        }
        appended.is_ok()
    }

    fn retire(&self, ready: &mut VecDeque<Ready>, is_full: bool) {
        let retired = ready.pop_front().map(|Ready { file, logs, .. }| Retired {
            path: file.path().to_path_buf(),
            full: is_full.then_some(file),
            logs,
        });
        self.retired.lock().extend(retired);
        self.is_ready.store(!ready.is_empty(), Relaxed);
        if let Some(next) = ready.front_mut() {
            next.since = Instant::now();
        }
    }

    /// Does the work that is due at `now` although no log asks for it.
    pub(super) fn tend(&self, pool: &Pool, now: Instant) {
        // Do not wait for a round, or a hung disk would hold up every background thread.
        if let Some(mut ready) = self.ready.try_lock()
            && let Some(current) = ready.front()
        {
            if now >= current.since + USE_FOR && !current.file.is_blank() {
                self.retire(&mut ready, false);
            } else if current
                .unconfirmed
                .is_some_and(|written| now >= written + CONFIRM_AFTER)
            {
                drop(ready);
                self.append(pool, &[], [].iter());
            }
        }
        self.checkpoint();
    }

    /// Flushes the segments that the retired files have entries for, and makes those files ready again. After a
    /// failure, [`Self::tend`] tries again.
    pub(super) fn checkpoint(&self) {
        let Some(mut has_failed) = self.checkpoint.try_lock() else {
            return;
        };
        loop {
            let mut retired = std::mem::take(&mut *self.retired.lock());
            let emptied = self.empty(&mut retired);
            let had_failed = std::mem::replace(&mut *has_failed, emptied.is_err());
            match emptied {
                Ok(files) if files.is_empty() => return,
                Ok(files) => {
                    let mut ready = self.ready.lock();
                    ready.extend(files);
                    self.is_ready.store(true, Relaxed);
                }
                Err(error) => {
                    if !had_failed {
                        tracing::error!(%error, "cannot empty the write-ahead files; writes are slower until the disk works");
                    }
                    return self.retired.lock().extend(retired);
                }
            }
        }
    }

    /// Empties all of these files or returns none, because a replay takes a missing file for a lost one.
    fn empty(&self, retired: &mut [Retired]) -> Result<Vec<Ready>, DiskError> {
        let logs = retired
            .iter_mut()
            .flat_map(|it| std::mem::take(&mut it.logs));
        let failed = logs.filter_map(|(_, log)| log.upgrade()?.checkpoint());
        let failed: Vec<_> = failed.collect();
        // Keep this lock while the files are emptied, because a replay writes to them.
        let mut unreplayed = self.unreplayed.lock();
        unreplayed.extend(failed);
        write_ahead::replay(
            self.disk.as_ref(),
            &self.root,
            &mut unreplayed,
            Unreadable::Retry,
        )?;
        let empty = |retired: &mut Retired| {
            let file = match retired.full.take() {
                Some(file) => file.reuse()?,
                None => WriteAheadFile::create(self.disk.as_ref(), &retired.path)?,
            };
            Ok(Ready {
                file,
                logs: Logs::new(),
                since: Instant::now(),
                unconfirmed: None,
            })
        };
        retired.iter_mut().map(empty).collect()
    }

    /// Replays logs that cannot flush their own segments any more.
    pub(super) fn replay(&self, mut logs: BTreeSet<Unreplayed>, unreadable: Unreadable) {
        let mut unreplayed = self.unreplayed.lock();
        if let Err(error) =
            write_ahead::replay(self.disk.as_ref(), &self.root, &mut logs, unreadable)
        {
            tracing::error!(%error, logs = logs.len(), "cannot restore logs from the write-ahead files; they stay closed until the disk works");
        }
        unreplayed.append(&mut logs);
    }
}
