//! Writes the promises file. Changes that arrive at the same time share one flush.

use std::io::IoSlice;
use std::path::PathBuf;
use std::sync::Arc;

use felix_engine::replica::Forgotten;
use felix_journal::{Disk, DiskError, DiskFile, durable};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use super::table::{Change, Entry, Table, put_entry};
use super::{format, stamp};
use crate::context::{blocking, wall_clock};
use crate::limits::PROMISES_SLACK_BYTES;
use crate::options::LogId;

pub(super) type Request = (Vec<Entry>, oneshot::Sender<Result<(), DiskError>>);

/// The state that the writer shares with its callers.
#[derive(Debug, Default)]
pub(super) struct WriterState {
    /// The file's contents. Promises and this broker's progress counter appear here only after they are flushed.
    pub(super) table: Table,
    /// Whether the next write starts the progress counter.
    pub(super) starts_progress: bool,
    /// A value of this broker's progress counter that others remember, but that its disk has lost. This proves that the
    /// disk was restored. The field is cleared once the file records the restore.
    pub(super) lost: Option<u64>,
    /// Whether a peer or the control plane has revealed a restored disk since the broker started.
    pub(super) went_back: bool,
}

pub(super) struct Writer {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    boot: u128,
    state: Arc<Mutex<WriterState>>,
    /// The open file. It is `None` after a failure, so that the next write creates a new file: a failed flush must not
    /// be retried on the same one.
    file: Option<Arc<dyn DiskFile>>,
    bytes: u64,
    rewrite_at: u64,
}

impl Writer {
    /// Rewrites the file, then serves requests in the background. Blocking.
    pub(super) fn start(
        disk: Arc<dyn Disk>,
        path: PathBuf,
        boot: u128,
        state: Arc<Mutex<WriterState>>,
    ) -> Result<mpsc::UnboundedSender<Request>, DiskError> {
        let mut writer = Self {
            disk,
            path,
            boot,
            state,
            file: None,
            bytes: 0,
            rewrite_at: 0,
        };
        writer.file = Some(writer.rewrite()?);
        let (requests, queue) = mpsc::unbounded_channel();
        tokio::spawn(writer.run(queue));
        Ok(requests)
    }

    async fn run(mut self, mut queue: mpsc::UnboundedReceiver<Request>) {
        let mut group = Vec::new();
        while queue.recv_many(&mut group, usize::MAX).await > 0 {
            let (entries, replies): (Vec<_>, Vec<_>) = group.drain(..).unzip();
            let entries = entries.into_iter().flatten().collect();
            let was_working = self.file.is_some();
            let result;
            (result, self) = blocking(move || (self.append(entries), self)).await;
            if was_working && let Err(error) = &result {
                tracing::error!(%error, "cannot write the promises file; this broker cannot lead or follow a new leader until its disk works");
            }
            for reply in replies {
                let _ = reply.send(result.clone());
            }
        }
    }

    fn append(&mut self, mut entries: Vec<Entry>) -> Result<(), DiskError> {
        let (starts_progress, is_restored) = {
            let state = self.state.lock();
            (state.starts_progress, state.lost.is_some())
        };
        // These promises were made before their replicas learned of the restore, so mark the possible loss here.
        for (_, change) in entries.iter_mut().filter(|_| is_restored) {
            if let Change::Promised(promise) = change {
                promise.forgotten = promise.forgotten.max(Forgotten::Suffix);
            }
        }
        let is_current = !starts_progress && !is_restored && self.bytes < self.rewrite_at;
        let file = match self.file.take() {
            Some(file) if is_current => file,
            Some(_) | None => self.rewrite()?,
        };
        let mut progress = self.state.lock().table.progress.clone();
        // Saving a peer's progress counter does not advance ours. Otherwise two idle brokers would keep saving each
        // other's counters forever.
        if progress.value > 0 && entries.iter().any(|(log, _)| !log.is_empty()) {
            progress.advance();
            entries.push((LogId::default(), Change::Progressed(progress)));
        }
        if !entries.is_empty() {
            let mut body = Vec::new();
            entries.iter().for_each(|entry| put_entry(entry, &mut body));
            let blocks = format::twice(&body);
            file.write_at(&[IoSlice::new(&blocks)], self.bytes)
                .and_then(|()| file.sync_data())
                .map_err(|error| DiskError::new("write", &self.path, &error))?;
            self.bytes += blocks.len() as u64;
        }
        self.file = Some(file);
        let table = &mut self.state.lock().table;
        entries.into_iter().for_each(|entry| table.apply(entry));
        Ok(())
    }

    /// Replaces the file with one that has no obsolete entries. If a restore was detected, the same write records the
    /// restore and marks every promise as possibly having lost records.
    fn rewrite(&mut self) -> Result<Arc<dyn DiskFile>, DiskError> {
        let (mut table, starts_progress, lost) = {
            let state = self.state.lock();
            (state.table.clone(), state.starts_progress, state.lost)
        };
        if starts_progress {
            table.progress.start(wall_clock());
        }
        if let Some(lost) = lost {
            table.mark_restored();
            table.progress.accept_loss(lost);
        }
        let progress = table.progress.clone();
        let disk = self.disk.as_ref();
        let temporary = self.path.with_added_extension("tmp");
        durable::unlink(disk, &temporary)?;
        let failed = |error| DiskError::new("write", &temporary, &error);
        let file = disk.create(&temporary).map_err(failed)?;
        let stamp = if progress.value > 0 {
            stamp::of
        } else {
            stamp::legacy
        };
        let head = format::head(format::Head {
            boot: self.boot,
            stamp: stamp(&temporary),
        });
        let bytes = [head, format::twice(&table.encode())].concat();
        file.write_at(&[IoSlice::new(&bytes)], 0)
            .and_then(|()| file.sync_data())
            .map_err(failed)?;
        durable::rename(disk, &temporary, &self.path)?;
        self.bytes = bytes.len() as u64;
        self.rewrite_at = 2 * self.bytes + PROMISES_SLACK_BYTES;
        let mut state = self.state.lock();
        state.table.progress = progress;
        state.starts_progress &= !starts_progress;
        if state
            .lost
            .take_if(|pending| Some(*pending) == lost)
            .is_some()
        {
            state.table.mark_restored();
        }
        drop(state);
        disk.open(&self.path)
            .map_err(|error| DiskError::new("open", &self.path, &error))
    }
}
