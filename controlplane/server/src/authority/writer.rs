//! The thread that writes to the ledger and applies other instances' records.

use std::collections::VecDeque;
use std::sync::Arc;
use std::thread::JoinHandle;

use crate::clock::now;
use bytes::Bytes;
use felix_meta::{
    By, Catalogue, Change, Command, Decision, Entry, Event, Observed, Revision, changes,
};
use parking_lot::{Mutex, RwLock};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{mpsc, oneshot, watch};

use super::{StartFailed, WriteFailed, record, sessions};
use crate::history::History;
use crate::ledger::{AppendRefused, Ledger};
use crate::limits::{
    COMMANDS_PER_FLUSH, FLUSH_BYTES, FOLLOW_RETRY, RACES_MAX, REPLAY_BYTES, SNAPSHOT_ENTRIES,
};
use crate::vault::{StoredKey, Vault};

/// A queued command.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) command: Command,
    /// The caller, or `None` for the control plane itself.
    pub(super) by: Option<By>,
    pub(super) secrets: Vec<StoredKey>,
    /// Free space on each broker's disk, if the command needs it.
    pub(super) observed: Option<Observed>,
    pub(super) answer: oneshot::Sender<Result<Option<Event>, WriteFailed>>,
}

pub(super) struct Writer {
    ledger: Arc<Box<dyn Ledger>>,
    /// A runtime that is only used to wait on several channels at once.
    waits: Runtime,
    /// The catalogue with all accepted changes, durable or not. Between flushes it equals the published catalogue.
    staged: Catalogue,
    show: watch::Sender<Arc<Catalogue>>,
    trouble: watch::Sender<Option<String>>,
    vault: Arc<RwLock<Vault>>,
    history: Arc<Mutex<History>>,
}

/// A queued command and the result of checking it against the catalogue.
struct CheckedJob {
    job: Job,
    outcome: Result<Option<Staged>, WriteFailed>,
}

/// An accepted change, which may not be durable yet.
struct Staged {
    entry: Arc<Entry>,
    /// The rows that this change adds to the tenant, namespace, stream and cache feeds.
    rows: Vec<Change>,
    record: Bytes,
}

/// The writer's next step.
enum Next {
    Write(Box<Job>),
    Follow,
    End,
}

/// Why a flush did not succeed.
enum Unwritten {
    /// Another instance wrote first, so the commands must be checked again against the new state.
    Raced,
    /// The commands fail with this error.
    Failed(WriteFailed),
}

impl Writer {
    pub(super) fn new(
        ledger: Arc<Box<dyn Ledger>>,
        staged: Catalogue,
        show: watch::Sender<Arc<Catalogue>>,
        trouble: watch::Sender<Option<String>>,
        vault: Arc<RwLock<Vault>>,
        history: Arc<Mutex<History>>,
    ) -> Result<Self, StartFailed> {
        let waits = Builder::new_current_thread()
            .enable_time()
            .build()
            .map_err(|error| StartFailed::Thread(error.to_string()))?;
        Ok(Self {
            ledger,
            waits,
            staged,
            show,
            trouble,
            vault,
            history,
        })
    }

    /// Writes commands and applies other instances' records until all command senders are dropped. Then it joins the
    /// `reading` thread and closes the ledger.
    pub(super) fn run(mut self, mut waiting: mpsc::Receiver<Job>, reading: JoinHandle<()>) {
        let mut moved = self.ledger.watch();
        // Pick up records that were appended since the replay.
        moved.mark_changed();
        let mut snapshot_at = self.staged.revision();
        let mut expired = self.staged.audit_retention().expired_through;
        let mut snapshots = None::<JoinHandle<()>>;
        loop {
            // Expired audit rows leave the disk after a snapshot.
            let is_due = self.staged.revision().0 / SNAPSHOT_ENTRIES
                > snapshot_at.0 / SNAPSHOT_ENTRIES
                || self.staged.audit_retention().expired_through > expired;
            if is_due && snapshots.as_ref().is_none_or(JoinHandle::is_finished) {
                snapshot_at = self.staged.revision();
                expired = self.staged.audit_retention().expired_through;
                snapshots = self.snapshot();
            }
            match self.next(&mut waiting, &mut moved) {
                Next::Write(first) => self.flush(*first, &mut waiting),
                Next::Follow => {
                    let wanted = *moved.borrow_and_update();
                    // The ledger may announce a revision before it is readable, so try again.
                    if self.catch_up().is_ok() && self.staged.revision() < wanted {
                        moved.mark_changed();
                    }
                }
                Next::End => break,
            }
        }
        let Self {
            ledger, trouble, ..
        } = self;
        for thread in snapshots.into_iter().chain([reading]) {
            if thread.join().is_err() {
                tracing::error!("a ledger thread panicked");
            }
        }
        match Arc::try_unwrap(ledger) {
            Ok(ledger) => ledger.close(),
            Err(_) => tracing::warn!("the ledger is still in use and was not closed cleanly"),
        }
        // Dropping this channel signals that the writer has ended, so it must come after closing the ledger.
        drop(trouble);
    }

    /// Saves a snapshot and trims the ledger on a separate thread, so that writes continue.
    fn snapshot(&self) -> Option<JoinHandle<()>> {
        let ledger = Arc::clone(&self.ledger);
        let catalogue = self.staged.clone();
        let vault = self.vault.read().clone();
        super::thread("felix-snapshot", move || {
            record::keep_snapshot(&**ledger, &catalogue, &vault)
        })
        .inspect_err(|error| tracing::warn!(%error, "cannot start the snapshot thread; the ledger was not trimmed"))
        .ok()
    }

    fn next(
        &self,
        waiting: &mut mpsc::Receiver<Job>,
        moved: &mut watch::Receiver<Revision>,
    ) -> Next {
        let behind = self.trouble.borrow().is_some();
        self.waits.block_on(async {
            tokio::select! {
                biased;
                Ok(()) = moved.changed() => Next::Follow,
                job = waiting.recv() => job.map_or(Next::End, |job| Next::Write(Box::new(job))),
                () = tokio::time::sleep(FOLLOW_RETRY), if behind => Next::Follow,
            }
        })
    }

    /// Executes a job and those queued behind it with one append. Retries if another instance writes first.
    fn flush(&mut self, first: Job, waiting: &mut mpsc::Receiver<Job>) {
        let mut jobs = VecDeque::from([first]);
        let mut failed = WriteFailed::Busy;
        for _ in 0..RACES_MAX {
            let before = self.staged.revision();
            let (decided, records) = self.decide(jobs, waiting);
            let unwritten = match self.write(before, &records) {
                Ok(()) => return self.answer(decided),
                Err(unwritten) => unwritten,
            };
            self.staged = Catalogue::clone(&self.show.borrow());
            jobs = decided.into_iter().map(|decided| decided.job).collect();
            if let Unwritten::Failed(error) = unwritten {
                failed = error;
                break;
            }
            if self.catch_up().is_err() {
                failed = WriteFailed::Unreachable;
                break;
            }
        }
        // Fail every job, even those that were refused or changed nothing: they may have been checked against a stale
        // catalogue.
        for job in jobs {
            let _ = job.answer.send(Err(failed.clone()));
        }
    }

    /// Checks these jobs against the catalogue, along with further jobs from the queue. Returns the results and the
    /// records to append.
    fn decide(
        &mut self,
        mut jobs: VecDeque<Job>,
        waiting: &mut mpsc::Receiver<Job>,
    ) -> (Vec<CheckedJob>, Vec<Bytes>) {
        let mut decided = Vec::new();
        let mut records = Vec::new();
        let mut bytes = 0;
        let mut next = jobs.pop_front();
        while let Some(mut job) = next {
            job.command.date(now());
            let outcome = self.decide_one(&job);
            if let Ok(Some(staged)) = &outcome {
                bytes += staged.record.len();
                records.push(staged.record.clone());
            }
            decided.push(CheckedJob { job, outcome });
            let room = decided.len() < COMMANDS_PER_FLUSH && bytes < FLUSH_BYTES;
            next = match jobs.pop_front() {
                None if room => waiting.try_recv().ok(),
                next => next,
            };
        }
        (decided, records)
    }

    fn decide_one(&mut self, job: &Job) -> Result<Option<Staged>, WriteFailed> {
        let mut decision = match &job.observed {
            Some(observed) => self.staged.observing(observed).decide(&job.command),
            None => self.staged.decide(&job.command),
        };
        if let Ok(Decision::Change(Event::SessionOpened {
            tenant_id,
            session,
            ended,
            ..
        })) = &decision
            && !ended.is_empty()
        {
            let current = sessions::with_competitors(
                &**self.ledger,
                &self.staged,
                tenant_id,
                &session.principal_id,
            );
            decision = current
                .map_err(|_| WriteFailed::Unreachable)?
                .decide(&job.command);
        }
        let event = match decision? {
            Decision::Change(event) => event,
            Decision::Unchanged => return Ok(None),
        };
        let rows = changes(&self.staged, &event);
        let entry = self.staged.entry(now(), event, job.by.clone());
        self.staged.apply_entry(&entry);
        // Events have only string keys, so they always serialise to JSON. If serialising fails anyway, the record is
        // left empty, which makes the flush fail before it writes anything.
        let record = record::write(&entry, job.secrets.clone()).unwrap_or_default();
        Ok(Some(Staged {
            entry: Arc::new(entry),
            rows,
            record,
        }))
    }

    fn write(&self, before: Revision, records: &[Bytes]) -> Result<(), Unwritten> {
        if records.is_empty() {
            return self.nothing_newer(before);
        }
        if records.iter().any(Bytes::is_empty) {
            tracing::error!("cannot serialise an event to JSON; it was not written");
            return Err(Unwritten::Failed(WriteFailed::Unconfirmed));
        }
        let refused = match self.ledger.append(before, records) {
            Ok(()) => {
                self.set_trouble(None);
                return Ok(());
            }
            Err(refused) => refused,
        };
        if let AppendRefused::Raced { expected, found } = &refused {
            tracing::debug!(%expected, %found, "another instance wrote first");
            return Err(Unwritten::Raced);
        }
        tracing::error!(error = %refused, "cannot append to the ledger");
        Err(Unwritten::Failed(refused.into()))
    }

    /// Checks that the ledger has no record newer than `decided_at`. Otherwise a command could be refused, or treated
    /// as a no-op, because of stale state.
    fn nothing_newer(&self, decided_at: Revision) -> Result<(), Unwritten> {
        match self.ledger.confirm() {
            Ok(newest) if newest > decided_at => Err(Unwritten::Raced),
            Ok(_) => Ok(()),
            Err(error) => {
                tracing::warn!(%error, "cannot confirm the newest revision; the command fails");
                Err(Unwritten::Failed(WriteFailed::Unreachable))
            }
        }
    }

    fn answer(&self, decided: Vec<CheckedJob>) {
        let mut answers = Vec::new();
        let mut changed = Vec::new();
        for CheckedJob { job, outcome } in decided {
            let answer = match outcome {
                Ok(Some(staged)) => {
                    let event = staged.entry.event.clone();
                    changed.push((staged, job.secrets));
                    Ok(Some(event))
                }
                Ok(None) => Ok(None),
                Err(failed) => Err(failed),
            };
            answers.push((job.answer, answer));
        }
        self.publish(changed);
        for (sender, answer) in answers {
            // The caller may have disconnected.
            let _ = sender.send(answer);
        }
    }

    /// Applies the records that other instances wrote.
    fn catch_up(&mut self) -> Result<(), StartFailed> {
        let caught_up = self.apply_all();
        self.set_trouble(caught_up.as_ref().err().map(ToString::to_string));
        caught_up
    }

    fn apply_all(&mut self) -> Result<(), StartFailed> {
        while self.staged.revision() < self.ledger.revision() {
            let page = self
                .ledger
                .read_after(self.staged.revision(), REPLAY_BYTES)?;
            if page.is_empty() {
                let missing = self.staged.revision().next();
                return Err(StartFailed::Missing { revision: missing });
            }
            let mut changed = Vec::new();
            let mut read = Ok(());
            for record in page {
                let (entry, secrets) = match record::read_next(&self.staged, &record) {
                    Ok(next) => next,
                    Err(error) => {
                        read = Err(error);
                        break;
                    }
                };
                let rows = changes(&self.staged, &entry.event);
                self.staged.apply_entry(&entry);
                let entry = Arc::new(entry);
                let staged = Staged {
                    entry,
                    rows,
                    record,
                };
                changed.push((staged, secrets));
            }
            // Even if a record was unreadable, publish the records that came before it.
            self.publish(changed);
            read?;
        }
        Ok(())
    }

    fn set_trouble(&self, trouble: Option<String>) {
        self.trouble.send_if_modified(|told| {
            if *told == trouble {
                return false;
            }
            if let Some(trouble) = &trouble {
                tracing::error!(%trouble, "cannot apply new records from the ledger");
            }
            *told = trouble;
            true
        });
    }

    /// Publishes durable changes: keys first, then history, then the catalogue. A reader that sees the new catalogue
    /// therefore also finds its keys and history.
    fn publish(&self, changed: Vec<(Staged, Vec<StoredKey>)>) {
        if changed.is_empty() {
            return;
        }
        let mut vault = self.vault.write();
        for (staged, secrets) in &changed {
            vault.apply(&staged.entry.event, secrets);
        }
        drop(vault);
        let mut history = self.history.lock();
        for (staged, _) in changed {
            history.remember(staged.entry, staged.rows, staged.record.len());
        }
        drop(history);
        self.show.send_replace(Arc::new(self.staged.clone()));
    }
}
