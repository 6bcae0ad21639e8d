//! Keeps the promises of all logs in one file. A promise records the newest generation and leader that a replica has
//! accepted, and whether the replica may have lost records.
//!
//! The file also holds this broker's progress counter, and the last counter seen from each peer. The counters rise as
//! logs change, and reveal a disk that was restored from an older copy.

mod format;
pub(crate) mod stamp;
mod table;
mod writer;

use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use felix_engine::replica::StoredMarks;
use felix_engine::replica::{MemberId, Promise};
use felix_journal::{Disk, DiskError, durable};
use felix_model::Offset;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot};

pub(crate) use self::table::Change;
use self::table::{Entry, Table, read_entry};
use self::writer::{Request, Writer, WriterState};
use crate::options::{LogId, Sets};

const FILE: &str = "promises";
/// Stands in for the boot id on a system that has none. On such a system, every crash counts as a power cut.
const UNKNOWN_BOOT: u128 = u128::MAX;

/// The contents of the promises file at startup.
pub(crate) struct Stored {
    head: Option<format::Head>,
    table: Table,
}

impl Stored {
    /// Reads the promises file. Returns `None` if it is missing or damaged beyond repair. Blocking.
    pub(crate) fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<Self>, DiskError> {
        let path = dir.join(FILE);
        let Some(bytes) = durable::read(disk, &path)? else {
            return Ok(None);
        };
        let Some(contents) = format::parse(&bytes.into()) else {
            tracing::error!(path = %path.display(), "the promises file is damaged beyond repair; this broker joins as a new member and copies its logs from its peers");
            durable::rename(disk, &path, &path.with_added_extension("damaged"))?;
            return Ok(None);
        };
        if contents.was_damaged {
            tracing::warn!(path = %path.display(), "the promises file was damaged; repairing it from the second copy of its entries");
        }
        let head = contents.head;
        let mut table = Table::default();
        for mut body in contents.bodies {
            while !body.is_empty() {
                table.apply(read_entry(&mut body).ok_or_else(|| too_new(&path))?);
            }
        }
        Ok(Some(Self { head, table }))
    }
}

/// A broker's open promises file.
#[derive(Debug)]
pub(crate) struct Promises {
    state: Arc<Mutex<WriterState>>,
    /// Write requests. The channel is unbounded, but each log has at most one request waiting.
    requests: mpsc::UnboundedSender<Request>,
    notes: Mutex<Notes>,
    noted: Notify,
}

/// Updates that are saved in the background a moment later. No reply to a peer waits for them.
#[derive(Debug, Default)]
struct Notes {
    /// For each log, the end of its stored records and its committed mark.
    marks: HashMap<LogId, StoredMarks>,
    peers: HashMap<MemberId, u64>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Counters {
    pub(crate) own: u64,
    /// The last counter that this broker remembers from the peer.
    pub(crate) remembered: u64,
}

impl Promises {
    /// Opens the promises file and rewrites it. After a reboot or a restore, it first marks the promises of the logs
    /// that may have lost records. Blocking.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        stored: Option<Stored>,
    ) -> Result<Self, DiskError> {
        let path = dir.join(FILE);
        let boot = disk.boot().map_or(UNKNOWN_BOOT, u128::from_be_bytes);
        let mut state = WriterState::default();
        if let Some(Stored { head, mut table }) = stored {
            if boot == UNKNOWN_BOOT || head.is_none_or(|head| head.boot != boot) {
                table
                    .promises
                    .values_mut()
                    .for_each(Promise::lose_unflushed);
            }
            if !head.is_some_and(|head| stamp::matches(&path, head.stamp)) {
                warn_of_restore();
                table.mark_restored();
            }
            state.starts_progress = table.progress.value > 0;
            state.table = table;
        }
        let state = Arc::new(Mutex::new(state));
        Ok(Self {
            requests: Writer::start(disk, path, boot, Arc::clone(&state))?,
            state,
            notes: Mutex::default(),
            noted: Notify::new(),
        })
    }

    pub(crate) fn contains(&self, log: &str) -> bool {
        self.state.lock().table.promises.contains_key(log)
    }

    pub(crate) fn get(&self, log: &str) -> Promise {
        let table = &self.state.lock().table;
        table.promises.get(log).unwrap_or(&table.blank).clone()
    }

    pub(crate) fn sets(&self, log: &str) -> Option<Sets> {
        self.state.lock().table.sets.get(log).cloned()
    }

    /// The log's committed mark, as last saved in the promises file.
    pub(crate) fn committed(&self, log: &str) -> Offset {
        let table = &self.state.lock().table;
        table.committed.get(log).copied().unwrap_or_default()
    }

    /// The end of the records that this replica had stored, as last saved in the promises file.
    pub(crate) fn held(&self, log: &str) -> Offset {
        let table = &self.state.lock().table;
        table.held.get(log).copied().unwrap_or_default()
    }

    /// Lowers the end offset that the promises file records for the log. Call it before truncating the log. A log that
    /// ends below its recorded end looks as if it was restored from an older copy.
    pub(crate) async fn lower_held(&self, log: &LogId, end: Offset) {
        if let Some(StoredMarks { held, .. }) = self.notes.lock().marks.get_mut(log) {
            *held = end.min(*held);
        }
        if self.held(log) > end {
            // Ignore a failure, which the writer logs. At worst the replica later assumes that it lost records.
            let _ = self.save(log, Change::Held(end)).await;
        }
    }

    /// Writes a change and waits for the flush.
    pub(crate) async fn save(&self, log: &LogId, change: Change) -> Result<(), DiskError> {
        self.write(vec![(Arc::clone(log), change)]).await
    }

    pub(crate) fn start_progress(&self) {
        let mut state = self.state.lock();
        if state.table.progress.value == 0 {
            state.starts_progress = true;
            self.noted.notify_one();
        }
    }

    pub(crate) fn progress(&self) -> u64 {
        self.state.lock().table.progress.value
    }

    /// Returns the progress counters of this broker and of `peer`.
    pub(crate) fn progress_with(&self, peer: MemberId) -> Counters {
        let table = &self.state.lock().table;
        let remembered = table.peers.get(&peer).copied();
        Counters {
            own: table.progress.value,
            remembered: remembered.unwrap_or(0),
        }
    }

    /// Checks whether `remembered` shows that this disk was restored from an older copy. If so, every log's promise is
    /// marked as possibly having lost records. Returns `true` only for a newly detected restore.
    pub(crate) fn check_progress(&self, remembered: u64) -> bool {
        let mut state = self.state.lock();
        if !state.table.progress.has_lost(remembered) {
            return false;
        }
        let is_news = state.lost.is_none();
        state.lost = state.lost.max(Some(remembered));
        if is_news {
            state.went_back = true;
            warn_of_restore();
            state.table.mark_restored();
        }
        self.noted.notify_one();
        is_news
    }

    pub(crate) fn went_back(&self) -> bool {
        self.state.lock().went_back
    }

    /// Notes the end of a log's stored records and its committed mark. They are saved in the background.
    pub(crate) fn note_marks(&self, log: &LogId, marks: StoredMarks) {
        let earlier = self.notes.lock().marks.insert(Arc::clone(log), marks);
        if earlier.is_none() {
            self.noted.notify_one();
        }
    }

    pub(crate) fn note_peer(&self, peer: MemberId, progress: u64) {
        let mut state = self.state.lock();
        let known = state.table.peers.entry(peer).or_default();
        if *known < progress {
            *known = progress;
            self.notes.lock().peers.insert(peer, progress);
            self.noted.notify_one();
        }
    }

    /// Waits until there is something for [`Promises::save_notes`] to do.
    pub(crate) async fn noted(&self) {
        self.noted.notified().await;
    }

    pub(crate) async fn save_notes(&self) {
        let Notes { marks, peers } = std::mem::take(&mut *self.notes.lock());
        let marks = marks
            .into_iter()
            .flat_map(|(log, StoredMarks { held, committed })| {
                // A closed log reports a stored end of zero, which must not overwrite the saved one.
                let held = (held > Offset::ZERO).then(|| (Arc::clone(&log), Change::Held(held)));
                held.into_iter()
                    .chain([(log, Change::Committed(committed))])
            });
        let peers = peers
            .into_iter()
            .map(|(peer, value)| Change::PeerProgressed(peer, value));
        let mut entries: Vec<_> = marks
            .chain(peers.map(|change| (LogId::default(), change)))
            .collect();
        if self.progress() == 0 {
            entries.clear();
        }
        // The writer logs a failure. Retry, because a detected restore may still be unsaved, and only a successful
        // rewrite of the file saves it.
        if self.write(entries).await.is_err() {
            self.noted.notify_one();
        }
    }

    async fn write(&self, entries: Vec<Entry>) -> Result<(), DiskError> {
        let (reply, answer) = oneshot::channel();
        let _ = self.requests.send((entries, reply));
        let stopped =
            |_| DiskError::new("write", Path::new(FILE), &io::ErrorKind::Interrupted.into());
        answer.await.map_err(stopped)?
    }
}

fn warn_of_restore() {
    tracing::warn!(
        "the data directory was copied or restored; its replicas must catch up before they count towards a new leader's majority"
    );
}

fn too_new(path: &Path) -> DiskError {
    let advice = "it was written by a later release of Felix; start that release";
    DiskError::new(
        "read",
        path,
        &io::Error::new(io::ErrorKind::InvalidData, advice),
    )
}
