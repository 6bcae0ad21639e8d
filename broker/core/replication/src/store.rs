//! Opens, truncates and replaces one replica's log.

use std::sync::Arc;

use felix_engine::replica::{Chunk, DiskOp, Fault, Forgotten, Input, OpenedLog};
use felix_journal::backup::CopyRefused;
use felix_journal::replica::{self, CutFailed, NotMended, Prefix, Source};
use felix_journal::{
    Completions, DiskError, LogHandle, OpenRefused, SyncMode, TruncateRefused, WriteFailure,
    durable,
};
use felix_model::{Generation, Offset};

use crate::context::{Command, Context, LogBounds, Mailbox, SweptLog, blocking, extent};
use crate::limits::{RETRY, SILENCE};
use crate::options::{LogId, Options, Storage};
use crate::promises::stamp;
use crate::repairs::{Mender, OpenLog, Repairs};
use crate::watch;

/// The directory, inside [`Options::dir`], for acknowledged records that were cut from a log.
pub(crate) const SET_ASIDE: &str = "set-aside";

/// One log on disk.
#[derive(Clone)]
pub(crate) struct Store {
    pub(crate) context: Arc<Context>,
    pub(crate) id: LogId,
    pub(crate) mailbox: Mailbox,
    pub(crate) storage: Storage,
    pub(crate) log: Option<LogHandle>,
    /// Counts how often the log was closed. Each journal completion carries this number, so a late completion from
    /// before a close can be ignored.
    pub(crate) opening: u64,
    pub(crate) repairs: Arc<Repairs>,
}

/// A fault, and its description for the operator.
pub(crate) struct Failure {
    pub(crate) fault: Fault,
    pub(crate) message: String,
}

impl Store {
    pub(crate) async fn perform(&mut self, op: DiskOp) -> Result<Input, Failure> {
        self.off_runtime(move |store| store.perform_here(&op)).await
    }

    /// Closes the log, which also disables the handle of a former leader.
    pub(crate) async fn close(&mut self) -> Result<(), Failure> {
        self.off_runtime(Self::close_here).await
    }

    /// Flushes the log in the background, and reports the result to its task.
    pub(crate) fn flush(&self, ticket: u64) {
        let (store, Some(log)) = (self.clone(), self.log.clone()) else {
            return;
        };
        tokio::spawn(async move {
            let _turn = store.context.disk_jobs.acquire().await;
            let input = match blocking(move || log.flush()).await {
                Ok(_) => Input::Flushed(ticket),
                Err(_) => Input::Failed(Fault::Unflushed),
            };
            store.mailbox.post(Command::Journal(store.opening, input));
        });
    }

    async fn off_runtime<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut Self) -> T + Send + 'static,
    ) -> T {
        let mut store = self.clone();
        let turn = self.context.disk_jobs.acquire().await;
        let (result, store) = blocking(move || (work(&mut store), store)).await;
        drop(turn);
        *self = store;
        result
    }

    fn perform_here(&mut self, op: &DiskOp) -> Result<Input, Failure> {
        loop {
            match self.attempt(op) {
                Err(
                    failure @ Failure {
                        fault: Fault::Damaged | Fault::Missing,
                        ..
                    },
                ) => {
                    self.mend(op, failure)?;
                }
                result => return result,
            }
        }
    }

    /// Repairs one segment of the closed log. If the repair fails but may succeed later, returns [`Fault::Refused`]
    /// instead of `failure`, so that the replica keeps its copy.
    fn mend(&self, op: &DiskOp, failure: Failure) -> Result<(), Failure> {
        let promise = self.context.promises.get(&self.id);
        let suspect = match op {
            _ if promise.forgotten == Forgotten::Anything || promise.history.starts.is_empty() => {
                return Err(failure);
            }
            DiskOp::Stage(_) => return Err(failure),
            DiskOp::Truncate(end) | DiskOp::SetAside(end) => Some(*end),
            DiskOp::Open | DiskOp::OpenIntact => None,
        };
        let Storage { dir, options, .. } = &self.storage;
        let disk = &self.context.options.disk;
        let peers = Mender::new(&self.repairs, None);
        let mended = replica::mend(disk.as_ref(), dir, *options, suspect, &peers);
        let mut waiting = self.repairs.waiting.lock();
        *waiting = None;
        mended.map_err(|why| match why {
            NotMended::Gone => failure,
            NotMended::Unavailable | NotMended::Io(_) => {
                let damage = waiting.insert(failure.message);
                Failure {
                    fault: Fault::Refused,
                    message: format!("{damage}; {why}"),
                }
            }
        })
    }

    fn attempt(&mut self, op: &DiskOp) -> Result<Input, Failure> {
        let Options {
            disk, snapshots, ..
        } = &self.context.options.clone();
        let dir = &self.storage.dir.clone();
        if let DiskOp::Stage(chunk) = op {
            self.check_room(chunk)?;
            replica::stage(disk.as_ref(), dir, chunk.index, &chunk.bytes)?;
            if !chunk.is_last() {
                return Ok(Input::Staged);
            }
        }
        self.close_here()?;
        match op {
            DiskOp::Open => {
                replica::finish_replacement(disk.as_ref(), dir)?;
                self.check_tail()?;
                self.check_start()?;
            }
            DiskOp::OpenIntact => {
                replica::finish_replacement(disk.as_ref(), dir)?;
                self.check_tail()?;
                if !replica::is_intact(disk.as_ref(), dir, self.storage.options)? {
                    return Err(Failure {
                        fault: Fault::Missing,
                        message: "flushed records are missing".to_owned(),
                    });
                }
                self.check_start()?;
                let forgotten = self.context.promises.get(&self.id).forgotten;
                if forgotten == Forgotten::Nothing && stamp::copied_at(dir).is_some() {
                    let why = "the log's files were restored from a copy".to_owned();
                    return Err(Failure {
                        fault: Fault::Restored,
                        message: why,
                    });
                }
            }
            DiskOp::Truncate(end) => {
                tracing::info!(log = &*self.id, %end, "truncating a replica to match its leader");
                snapshots.discard(dir, *end)?;
                let forgotten = self.context.promises.get(&self.id).forgotten;
                if *end == Offset::ZERO && forgotten == Forgotten::Anything {
                    replica::keep_damaged_copy(disk.as_ref(), dir)?;
                }
                replica::truncate(disk, dir, *end)?;
            }
            DiskOp::SetAside(end) => {
                self.set_aside(*end)?;
                snapshots.discard(dir, *end)?;
                replica::truncate(disk, dir, *end)?;
            }
            DiskOp::Stage(chunk) => {
                tracing::info!(log = &*self.id, end = %chunk.end, "replacing a replica by a copy from a peer");
                snapshots.discard(dir, Offset::ZERO)?;
                replica::replace(disk.as_ref(), dir)?;
            }
        }
        let opened = self.open()?;
        let promises = &self.context.promises;
        let held = promises.held(&self.id);
        if matches!(op, DiskOp::OpenIntact)
            && opened.end < held
            && promises.get(&self.id).forgotten == Forgotten::Nothing
        {
            let why = format!("the log ends at {}, but it once reached {held}", opened.end);
            return Err(Failure {
                fault: Fault::Restored,
                message: why,
            });
        }
        stamp::accept_copy(dir);
        Ok(Input::Opened(opened))
    }

    /// Handles a log whose newest records were lost with a write-ahead file. A replica goes on once its promise records
    /// that. A single copy waits for the operator, also while it is being moved.
    fn check_tail(&self) -> Result<(), Failure> {
        let (disk, dir) = (self.context.options.disk.as_ref(), &self.storage.dir);
        if self.repairs.assignment.lock().replicas.len() <= 1 {
            replica::check_tail(disk, dir).map_err(|refused| Failure {
                fault: Fault::Refused,
                message: refused.to_string(),
            })?;
        } else if self.context.promises.get(&self.id).forgotten == Forgotten::Anything {
            replica::accept_lost_tail(disk, dir)?;
        }
        Ok(())
    }

    /// Fails if the oldest segments were removed by hand and the peers still have them. Otherwise this replica could
    /// become the leader, and its higher start offset would make the peers delete those records too.
    fn check_start(&self) -> Result<(), Failure> {
        let disk = self.context.options.disk.as_ref();
        let has_peers = self.repairs.assignment.lock().replicas.len() > 1;
        let Some(start) = replica::missing_start(disk, &self.storage.dir)?.filter(|_| has_peers)
        else {
            return Ok(());
        };
        let missing = format!("the segment from offset {start} is missing");
        match Mender::new(&self.repairs, None).fetch(start, &|_| true) {
            Ok(_) => Err(Failure {
                fault: Fault::Damaged,
                message: missing,
            }),
            Err(NotMended::Gone) => Ok(()),
            Err(why) => Err(Failure {
                fault: Fault::Refused,
                message: format!("{missing}; {why}"),
            }),
        }
    }

    /// Checks that there is room for a copy of the log that a peer is sending. Fails if the disk counts as full and the
    /// rest of the copy would take more than half of the free space. In that case it also empties the existing log if
    /// that is larger than the copy, because nothing else would ever free its space.
    ///
    /// Emptying the log loses nothing. A peer sends a copy only after records beyond this log's end were committed
    /// without this replica.
    fn check_room(&mut self, chunk: &Chunk) -> Result<(), Failure> {
        let context = Arc::clone(&self.context);
        let options = &context.options;
        let parts = chunk.count.saturating_sub(1);
        let rest = Prefix::bytes_of(parts.saturating_sub(chunk.index));
        if !options.journal.is_full() || rest <= options.journal.room().free() / 2 {
            return Ok(());
        }
        let held = self.log.as_ref().map_or(0, |log| log.reader().bytes());
        if held <= Prefix::bytes_of(parts) {
            return Err(Failure {
                fault: Fault::Refused,
                message: "the disk is full".to_owned(),
            });
        }
        self.close_here()?;
        options.snapshots.discard(&self.storage.dir, Offset::ZERO)?;
        replica::truncate(&options.disk, &self.storage.dir, Offset::ZERO)?;
        let why =
            "the disk is full, so an outdated log was emptied to make room for a smaller copy";
        Err(Failure {
            fault: Fault::Missing,
            message: why.to_owned(),
        })
    }

    /// Saves the records from `end` on in the `set-aside` directory. If they cannot all be read, moves the whole log
    /// there, and the log is then copied again from a peer.
    fn set_aside(&self, end: Offset) -> Result<(), Failure> {
        let Options { disk, dir, .. } = &self.context.options;
        let log = &self.storage.dir;
        let generation = self.context.promises.get(&self.id).generation;
        let name = format!("{}.{generation}", self.id.replace(['/', ':'], "_"));
        let kept = dir.join(SET_ASIDE).join(name);
        let result = match replica::set_aside(disk, log, end, &kept).map_err(Failure::from) {
            Err(Failure {
                fault: Fault::Damaged,
                message: damage,
            }) => {
                durable::create_dirs(disk.as_ref(), &kept)?;
                durable::rename(disk.as_ref(), log, &kept.join("damaged"))?;
                Err(Failure {
                    fault: Fault::Missing,
                    message: damage,
                })
            }
            Ok(false) => return Ok(()),
            result => Ok(result.map(drop)?),
        };
        tracing::error!(
            log = &*self.id, from = %end, directory = %kept.display(),
            "the leader lacks acknowledged records that this copy held; they are set aside, and you can delete them once you have recovered them"
        );
        result
    }

    fn open(&mut self) -> Result<OpenedLog, Failure> {
        let Storage {
            dir, options, sync, ..
        } = &self.storage;
        let Options {
            journal,
            snapshots,
            disk,
            ..
        } = &self.context.options;
        let flushes = *sync == SyncMode::OnCommit;
        let reporter = Arc::new(Reporter {
            mailbox: self.mailbox.clone(),
            opening: self.opening,
            flushes,
        });
        let began = std::time::Instant::now();
        let (log, recovered) = loop {
            match journal.open_log(dir, *options, *sync, Arc::clone(&reporter) as _) {
                // The log was not replicated until now, and the broker is still closing it.
                Err(OpenRefused::InUse { .. }) if began.elapsed() < SILENCE => {
                    std::thread::sleep(RETRY / 10)
                }
                opened => break opened?,
            }
        };
        let reader = log.reader();
        let end = recovered.end;
        self.log = Some(log);
        let open = OpenLog {
            task: self.mailbox.clone(),
            opening: self.opening,
        };
        let mender = Arc::new(Mender::new(&self.repairs, Some(open)));
        if disk.list(&replica::damaged_copy(dir)).is_ok() {
            let removal = Mender::remove_damaged_copy(Arc::downgrade(&mender));
            self.context.runtime.spawn(removal);
        }
        reader.set_source(Some(mender));
        watch::mark_first(&self.context, &reader);
        *self.repairs.waiting.lock() = None;
        if self.context.promises.get(&self.id).forgotten != Forgotten::Nothing {
            // The log may have lost records, and new records may reuse their offsets. Discard the snapshots that cover
            // them.
            snapshots.discard(dir, end)?;
        }
        let extent = extent(&reader);
        let watched = SweptLog {
            reader,
            mailbox: self.mailbox.clone(),
            seen: LogBounds { extent, end },
            reported: Offset::ZERO,
            idle_sweeps: 0,
            led_in: Generation::ZERO,
        };
        self.context
            .open_logs
            .lock()
            .insert(Arc::clone(&self.id), watched);
        Ok(OpenedLog {
            extent,
            end,
            last_generation: recovered.last_generation,
            flushes,
        })
    }

    fn close_here(&mut self) -> Result<(), Failure> {
        let Some(log) = self.log.take() else {
            return Ok(());
        };
        self.opening += 1;
        log.reader().set_source(None);
        self.context.open_logs.lock().remove(&self.id);
        log.close().map_err(|error| Failure {
            fault: Fault::Unflushed,
            message: error.to_string(),
        })
    }
}

/// Passes the journal's completions to the log's task.
struct Reporter {
    mailbox: Mailbox,
    opening: u64,
    flushes: bool,
}

impl Completions for Reporter {
    fn written(&self, end: Offset) {
        if !self.flushes {
            self.mailbox
                .post(Command::Journal(self.opening, Input::Held(end)));
        }
    }

    fn flushed(&self, end: Offset) {
        if self.flushes {
            self.mailbox
                .post(Command::Journal(self.opening, Input::Held(end)));
        }
    }

    fn failed(&self, _from: Offset, why: WriteFailure) {
        let fault = match why {
            WriteFailure::Full | WriteFailure::Io => Fault::Refused,
            WriteFailure::Poisoned => Fault::Unflushed,
        };
        self.mailbox
            .post(Command::Journal(self.opening, Input::Failed(fault)));
    }
}

impl From<DiskError> for Failure {
    fn from(error: DiskError) -> Self {
        Self {
            fault: Fault::Refused,
            message: error.to_string(),
        }
    }
}

impl From<OpenRefused> for Failure {
    fn from(refused: OpenRefused) -> Self {
        CutFailed::Open(refused).into()
    }
}

impl From<CutFailed> for Failure {
    fn from(failed: CutFailed) -> Self {
        let fault = match failed {
            CutFailed::Truncate(TruncateRefused::Io(_) | TruncateRefused::Poisoned)
            | CutFailed::Io(_) => Fault::Refused,
            CutFailed::Open(OpenRefused::Damaged(_))
            | CutFailed::Copy(CopyRefused::Damaged(_))
            | CutFailed::Truncate(_) => Fault::Damaged,
            CutFailed::Open(_) | CutFailed::Copy(_) => Fault::Refused,
        };
        Self {
            fault,
            message: failed.to_string(),
        }
    }
}
