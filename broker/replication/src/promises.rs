//! Keeps the promises of all logs in one file. Promises that are saved at the same time share one flush.
//!
//! ```text
//! block:        "FXP1" | crc32c of body u32 | length u32 | body
//! first body:   boot id u128 | key stamp u128 | entries           later bodies: entries
//! entry:        log id | 0 (no promise), 1 and the promise, 2 and the replica sets, or 3 (neither)
//! ```

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use felix_engine::replica::{Forgotten, Promise};
use felix_journal::{Disk, DiskError, DiskFile, durable};
use felix_model::batch::checksum;
use tokio::sync::{mpsc, oneshot};

use crate::codec::{Field, get, put_bytes};
use crate::context::{blocking, lock};
use crate::limits::PROMISES_SLACK_BYTES;
use crate::options::{LogId, Sets};

/// The file's name.
pub(crate) const FILE: &str = "promises";
const MAGIC: u32 = u32::from_be_bytes(*b"FXP1");
/// Where the system has no boot id, every crash counts as a power cut.
const UNKNOWN_BOOT: u128 = u128::MAX;

type Entry = (LogId, Change);
type Request = (Entry, oneshot::Sender<Result<(), DiskError>>);

/// What an entry says about its log.
#[derive(Debug)]
pub(crate) enum Change {
    DropPromise,
    Promised(Promise),
    Learned(Sets),
    DropAll,
}

#[derive(Debug, Default)]
struct Table {
    promises: BTreeMap<LogId, Promise>,
    sets: BTreeMap<LogId, Sets>,
}

/// The promise log of a broker.
#[derive(Debug)]
pub(crate) struct Promises {
    /// Only flushed promises.
    table: Arc<Mutex<Table>>,
    /// The promise of a log that has none in the file.
    blank: Promise,
    /// Each log has at most one request waiting.
    requests: mpsc::UnboundedSender<Request>,
}

impl Promises {
    /// Reads the file, notes what may have been forgotten since it was written, and rewrites it. Blocking.
    ///
    /// A `key_stamp` other than the stored one means that the directory is a copy, which may be out of date.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        key_stamp: u128,
    ) -> Result<Self, DiskError> {
        let path = dir.join(FILE);
        let boot = disk.boot().map_or(UNKNOWN_BOOT, u128::from_be_bytes);
        let ((last_boot, last_stamp), mut table) = match durable::read(disk.as_ref(), &path)? {
            Some(bytes) => parse(bytes.into()).ok_or_else(|| damaged(&path))?,
            None => ((boot, key_stamp), Table::default()),
        };
        let mut blank = Promise::default();
        if last_stamp != key_stamp {
            tracing::warn!(dir = %dir.display(), "the data directory was copied or restored; its replicas catch up before they count");
            blank.forgotten = Forgotten::Suffix;
        }
        for promise in table.promises.values_mut() {
            promise.forgotten = promise.forgotten.max(blank.forgotten);
            if boot == UNKNOWN_BOOT || boot != last_boot {
                promise.lose_unflushed();
            }
        }
        let table = Arc::new(Mutex::new(table));
        let mut writer = Writer {
            disk,
            path,
            head: (boot, key_stamp),
            table: Arc::clone(&table),
            file: None,
            bytes: 0,
            rewrite_at: 0,
        };
        writer.file = Some(writer.rewrite()?);
        let (requests, queue) = mpsc::unbounded_channel();
        tokio::spawn(writer.run(queue));
        Ok(Self {
            table,
            blank,
            requests,
        })
    }

    pub(crate) fn contains(&self, log: &str) -> bool {
        lock(&self.table).promises.contains_key(log)
    }

    pub(crate) fn get(&self, log: &str) -> Promise {
        lock(&self.table)
            .promises
            .get(log)
            .unwrap_or(&self.blank)
            .clone()
    }

    pub(crate) fn sets(&self, log: &str) -> Option<Sets> {
        lock(&self.table).sets.get(log).cloned()
    }

    /// Writes a change and waits for the flush.
    pub(crate) async fn save(&self, log: &LogId, change: Change) -> Result<(), DiskError> {
        let (reply, answer) = oneshot::channel();
        let _ = self.requests.send(((Arc::clone(log), change), reply));
        let stopped =
            |_| DiskError::new("write", Path::new(FILE), &io::ErrorKind::Interrupted.into());
        answer.await.map_err(stopped)?
    }
}

struct Writer {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    head: (u128, u128),
    table: Arc<Mutex<Table>>,
    /// None after a failure: a failed flush must not be repeated on the same file.
    file: Option<Arc<dyn DiskFile>>,
    bytes: u64,
    rewrite_at: u64,
}

impl Writer {
    async fn run(mut self, mut queue: mpsc::UnboundedReceiver<Request>) {
        let mut group = Vec::new();
        while queue.recv_many(&mut group, usize::MAX).await > 0 {
            let (entries, replies): (Vec<_>, Vec<_>) = group.drain(..).unzip();
            let was_working = self.file.is_some();
            let result;
            (result, self) = blocking(move || (self.append(entries), self)).await;
            if was_working && let Err(error) = &result {
                tracing::error!(%error, "promises cannot be saved; this broker joins no new generation until its disk works");
            }
            for reply in replies {
                let _ = reply.send(result.clone());
            }
        }
    }

    fn append(&mut self, entries: Vec<Entry>) -> Result<(), DiskError> {
        let file = match self.file.take() {
            Some(file) if self.bytes < self.rewrite_at => file,
            Some(_) | None => self.rewrite()?,
        };
        let mut body = Vec::new();
        entries.iter().for_each(|entry| entry.put(&mut body));
        let block = block(&body);
        file.write_at(&[IoSlice::new(&block)], self.bytes)
            .and_then(|()| file.sync_data())
            .map_err(|error| DiskError::new("write", &self.path, &error))?;
        self.bytes += block.len() as u64;
        self.file = Some(file);
        let mut table = lock(&self.table);
        entries
            .into_iter()
            .for_each(|entry| apply(&mut table, entry));
        Ok(())
    }

    fn rewrite(&mut self) -> Result<Arc<dyn DiskFile>, DiskError> {
        let mut body = Vec::new();
        self.head.put(&mut body);
        let table = lock(&self.table);
        for (log, promise) in &table.promises {
            (Arc::clone(log), Change::Promised(promise.clone())).put(&mut body);
        }
        for (log, sets) in &table.sets {
            (Arc::clone(log), Change::Learned(sets.clone())).put(&mut body);
        }
        drop(table);
        let block = block(&body);
        durable::replace(self.disk.as_ref(), &self.path, &block)?;
        self.bytes = block.len() as u64;
        self.rewrite_at = 2 * self.bytes + PROMISES_SLACK_BYTES;
        self.disk
            .open(&self.path)
            .map_err(|error| DiskError::new("open", &self.path, &error))
    }
}

fn block(body: &[u8]) -> Vec<u8> {
    let mut block = Vec::new();
    (MAGIC, checksum(body)).put(&mut block);
    put_bytes(body, &mut block);
    block
}

/// The body of the block at the front, and what follows it.
fn split_block(mut file: Bytes) -> Option<(Bytes, Bytes)> {
    let ((magic, sum), body): ((u32, u32), Bytes) = get(&mut file)?;
    (magic == MAGIC && sum == checksum(&body)).then_some((body, file))
}

fn parse(file: Bytes) -> Option<((u128, u128), Table)> {
    let (mut body, mut rest) = split_block(file)?;
    let head = get(&mut body)?;
    let mut table = Table::default();
    loop {
        while !body.is_empty() {
            apply(&mut table, get(&mut body)?);
        }
        let Some(next) = split_block(rest.clone()) else {
            break;
        };
        (body, rest) = next;
    }
    // Each block is flushed before the next is written, so a crash tears only the last.
    let is_damaged = (1..rest.len()).any(|at| split_block(rest.slice(at..)).is_some());
    (!is_damaged).then_some((head, table))
}

fn apply(table: &mut Table, (log, change): Entry) {
    match change {
        Change::DropPromise => drop(table.promises.remove(&log)),
        Change::Promised(promise) => drop(table.promises.insert(log, promise)),
        Change::Learned(sets) => drop(table.sets.insert(log, sets)),
        Change::DropAll => {
            table.promises.remove(&log);
            table.sets.remove(&log);
        }
    }
}

fn damaged(path: &Path) -> DiskError {
    let advice = "the file is damaged; start this broker on an empty data directory, and it copies its logs from its peers";
    DiskError::new(
        "read",
        path,
        &io::Error::new(io::ErrorKind::InvalidData, advice),
    )
}
