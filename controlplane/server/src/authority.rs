//! Holds the catalogue and makes every change to it.
//!
//! The writer thread checks the queued commands against the catalogue in order, and appends the resulting events with
//! one flush. Only then does it publish the new state and reply, so no reader sees a change that a power cut could
//! undo.
//!
//! Other processes may write to the same ledger, and the writer applies their records as they arrive. If another
//! process appends first, the writer applies that process's records and checks the commands again. A second thread runs
//! slow ledger queries, so that reads do not wait for a flush.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use felix_auth::SigningKey;
use felix_meta::{Catalogue, Command, Entry, EntryRefused, Event, Observed, Refused, Revision};
use felix_model::TenantId;
use parking_lot::{Mutex, MutexGuard, RwLock};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};

use crate::history::History;
use crate::ledger::{AppendRefused, ConfirmFailed, Ledger, LedgerStatus, Measure, ReadFailed};
use crate::limits::{COMMANDS_WAITING_MAX, CONFIRM_TIME, READS_WAITING_MAX, REFRESH_THREADS_MAX};
use crate::request;
use crate::vault::{StoredKey, Vault};

mod expired;
mod instance;
mod reader;
mod record;
mod sessions;
mod writer;

pub use instance::Instance;
use reader::ReaderQuery;
pub(crate) use record::{check_next, mark_restored};
use writer::{Job, Writer};

/// Why a command failed or was not confirmed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteFailed {
    /// The catalogue refused the command. Nothing changed.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// The queue is full, or another instance wrote first on every attempt. Nothing changed.
    #[error("too many writes at once; try again")]
    Busy,
    /// The disk is full. Nothing changed.
    #[error("the control plane's disk is full")]
    Full,
    /// The ledger's servers are unreachable or have no quorum. Nothing changed.
    #[error("the control plane's ledger cannot be reached; nothing was changed")]
    Unreachable,
    /// The ledger failed before or during the write. The change may still appear later, or after a restart.
    #[error("the change could not be confirmed and may still be made")]
    Unconfirmed,
    /// The process is shutting down and did not try the command.
    #[error("the control plane is shutting down")]
    Stopping,
}

impl From<AppendRefused> for WriteFailed {
    fn from(refused: AppendRefused) -> Self {
        match refused {
            AppendRefused::Full => Self::Full,
            AppendRefused::Unfit(_) | AppendRefused::Raced { .. } => Self::Busy,
            AppendRefused::Unreachable(_) => Self::Unreachable,
            AppendRefused::Unconfirmed(_) | AppendRefused::Failed(_) => Self::Unconfirmed,
        }
    }
}

/// Why the state could not be read from the ledger.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StartFailed {
    /// The ledger cannot be read.
    #[error("the ledger cannot be read: {0}")]
    Ledger(#[from] ReadFailed),
    /// This build cannot decode a record.
    #[error("ledger record {revision}: {why}")]
    Entry {
        /// The record's revision.
        revision: Revision,
        /// The decoding error.
        why: EntryRefused,
    },
    /// A record is out of order.
    #[error("ledger record {expected} has the wrong revision, {found}")]
    Order {
        /// The record's position in the ledger.
        expected: Revision,
        /// The revision stored in the record.
        found: Revision,
    },
    /// A record is missing from the ledger, although later records exist.
    #[error("ledger record {revision} is missing")]
    Missing { revision: Revision },
    /// A thread could not be started.
    #[error("cannot start a ledger thread: {0}")]
    Thread(String),
}

/// Reads and changes the catalogue. Clones share one state, and the threads end when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Authority {
    commands: mpsc::Sender<Job>,
    queries: mpsc::Sender<ReaderQuery>,
    seen: watch::Receiver<Arc<Catalogue>>,
    vault: Arc<RwLock<Vault>>,
    history: Arc<Mutex<History>>,
    /// The error, if any, that stops this process from writing or from applying other instances' records. The ledger
    /// reports its own errors separately.
    trouble: watch::Receiver<Option<String>>,
    /// A weak reference, so that the writer can close the ledger when the last `Authority` is dropped.
    ledger: Weak<Box<dyn Ledger>>,
    /// Limits the threads that read and write refreshes.
    threads: Arc<Semaphore>,
}

impl Authority {
    /// Reads the state from the ledger and starts the threads. Blocking.
    ///
    /// # Errors
    /// [`StartFailed`] when a record cannot be read.
    pub fn start(ledger: Box<dyn Ledger>) -> Result<Self, StartFailed> {
        let record::Replayed {
            catalogue,
            vault,
            history,
        } = record::replay(&*ledger)?;
        let ledger = Arc::new(ledger);
        let (commands, waiting) = mpsc::channel(COMMANDS_WAITING_MAX);
        let (queries, asked) = mpsc::channel(READS_WAITING_MAX);
        let (show, seen) = watch::channel(Arc::new(catalogue.clone()));
        let (tell, trouble) = watch::channel(None);
        let vault = Arc::new(RwLock::new(vault));
        let history = Arc::new(Mutex::new(history));
        let writer = Writer::new(
            Arc::clone(&ledger),
            catalogue,
            show,
            tell,
            Arc::clone(&vault),
            Arc::clone(&history),
        )?;
        let weak = Arc::downgrade(&ledger);
        let reading = thread("felix-ledger-read", move || reader::run(&**ledger, asked))?;
        thread("felix-ledger", move || writer.run(waiting, reading))?;
        Ok(Self {
            commands,
            queries,
            seen,
            vault,
            history,
            trouble,
            ledger: weak,
            threads: Arc::new(Semaphore::new(REFRESH_THREADS_MAX)),
        })
    }

    /// Returns this instance's catalogue. All of it is durable, but it may lack other instances' latest writes.
    #[must_use]
    pub fn catalogue(&self) -> Arc<Catalogue> {
        Arc::clone(&self.seen.borrow())
    }

    /// Returns a catalogue that includes every write that any instance acknowledged before this call.
    ///
    /// # Errors
    /// [`ConfirmFailed`] when the newest revision cannot be confirmed.
    pub async fn confirmed(&self) -> Result<Arc<Catalogue>, ConfirmFailed> {
        let (answer, answered) = oneshot::channel();
        let busy = |_| ConfirmFailed("too many concurrent requests".into());
        self.queries
            .try_send(ReaderQuery::Confirm(answer))
            .map_err(busy)?;
        let late = |_| ConfirmFailed(format!("no answer within {} s", CONFIRM_TIME.as_secs()));
        let stopping = || ConfirmFailed("the control plane is shutting down".into());
        let confirmed = async {
            let revision = answered.await.unwrap_or_else(|_| Err(stopping()))?;
            let mut seen = self.seen.clone();
            let caught_up = seen
                .wait_for(|catalogue| catalogue.revision() >= revision)
                .await
                .map_err(|_| stopping())?;
            Ok(Arc::clone(&caught_up))
        };
        tokio::time::timeout(CONFIRM_TIME, confirmed)
            .await
            .map_err(late)?
    }

    /// Subscribes to changes of the catalogue.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Arc<Catalogue>> {
        self.seen.clone()
    }

    /// Returns the ledger's status, including failures of this process's threads.
    #[must_use]
    pub fn standing(&self) -> LedgerStatus {
        let Some(ledger) = self.ledger.upgrade() else {
            return LedgerStatus::alone("none", Some("the control plane is shutting down".into()));
        };
        let mut standing = ledger.standing();
        let broken = (self.commands.is_closed() || self.queries.is_closed())
            .then(|| "a ledger thread has crashed; restart this process".to_owned());
        let trouble = broken.or_else(|| self.trouble.borrow().clone());
        if let Some(trouble) = trouble {
            standing.ready = false;
            standing.why_not.get_or_insert(trouble);
        }
        standing
    }

    /// Whether the ledger accepts writes.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.standing().ready
    }

    /// Returns the ledger's own metrics.
    pub(crate) fn measures(&self) -> Vec<Measure> {
        self.ledger
            .upgrade()
            .map(|ledger| ledger.measures())
            .unwrap_or_default()
    }

    /// Reads the entries after a revision, oldest first, without private keys. Returns up to about `bytes_max` bytes,
    /// but always at least one entry if any exists. All revisions since the first are available.
    ///
    /// # Errors
    /// [`ReadFailed`] when the ledger, or an entry, cannot be read.
    pub async fn entries_after(
        &self,
        after: Revision,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, ReadFailed> {
        let records = self.records_after(after, bytes_max).await?;
        let read = |record: &Bytes| {
            record::read(record)
                .map(|(entry, _)| entry)
                .map_err(|error| ReadFailed(error.to_string()))
        };
        records.iter().map(read).collect()
    }

    /// Reads raw records, private keys included.
    pub(crate) async fn records_after(
        &self,
        after: Revision,
        bytes_max: usize,
    ) -> Result<Vec<Bytes>, ReadFailed> {
        let (answer, answered) = oneshot::channel();
        let query = ReaderQuery::Read {
            after,
            bytes_max,
            answer,
        };
        let stopping = || ReadFailed("the control plane is shutting down".into());
        self.queries.send(query).await.map_err(|_| stopping())?;
        answered.await.unwrap_or_else(|_| Err(stopping()))
    }

    /// Executes a command and returns once the change is durable and visible. Returns `None` if nothing had to change.
    ///
    /// Inside an HTTP request, the change is attributed to the request's caller; see `request`.
    pub async fn submit(&self, command: Command) -> Result<Option<Event>, WriteFailed> {
        self.submit_with(command, Vec::new(), None).await
    }

    /// As [`Authority::submit`], for a command that may move or add replicas of existing shards. `observed` holds the
    /// brokers' free disk space, which is used to choose where the replicas go.
    pub(crate) async fn submit_observing(
        &self,
        command: Command,
        observed: Observed,
    ) -> Result<Option<Event>, WriteFailed> {
        self.submit_with(command, Vec::new(), Some(observed)).await
    }

    /// As [`Authority::submit`], for a command that stores a private key.
    pub async fn submit_with_key(
        &self,
        command: Command,
        tenant: &TenantId,
        key: &SigningKey,
    ) -> Result<Option<Event>, WriteFailed> {
        self.submit_with(command, vec![StoredKey::new(tenant, key)], None)
            .await
    }

    async fn submit_with(
        &self,
        command: Command,
        secrets: Vec<StoredKey>,
        observed: Option<Observed>,
    ) -> Result<Option<Event>, WriteFailed> {
        let (answer, answered) = oneshot::channel();
        self.commands
            .try_send(Job {
                command,
                by: request::by(),
                secrets,
                observed,
                answer,
            })
            .map_err(|error| match error {
                mpsc::error::TrySendError::Full(_) => WriteFailed::Busy,
                mpsc::error::TrySendError::Closed(_) => WriteFailed::Stopping,
            })?;
        answered.await.unwrap_or(Err(WriteFailed::Unconfirmed))
    }

    /// Drops this handle and waits for the writer to exit, which happens once every clone is dropped.
    pub(crate) async fn ended(self) {
        let mut trouble = self.trouble.clone();
        drop(self);
        while trouble.changed().await.is_ok() {}
    }

    /// Returns the key that signs a tenant's new tokens, or `None` if the tenant is unknown or not initialised.
    pub(crate) fn signing_key(&self, tenant: &TenantId) -> Option<Arc<SigningKey>> {
        let vault = self.vault.read();
        vault.current(&self.seen.borrow(), tenant)
    }

    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock()
    }
}

fn thread(
    name: &str,
    run: impl FnOnce() + Send + 'static,
) -> Result<std::thread::JoinHandle<()>, StartFailed> {
    std::thread::Builder::new()
        .name(name.into())
        .spawn(run)
        .map_err(|error| StartFailed::Thread(error.to_string()))
}

#[cfg(test)]
mod tests;
