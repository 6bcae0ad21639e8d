//! Keeps the removal of unused chunks apart from the incremental backups that may reuse them.
//!
//! An object store has no locks, so each side first writes a lease and then looks for the other's. A backup waits for a
//! removal, and a removal gives way to a backup. Before a backup writes its manifest, it checks that its chunks are
//! still there, because it may have stood still for longer than its lease lasts.

use std::time::Duration;

use felix_store::{ErrorKind, Store};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::{Failure, location};

/// The folder of the leases, beside the backups.
const FOLDER: &str = "leases";
const RENEW_EVERY: Duration = Duration::from_secs(60);

/// The kind of work that a lease protects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    Writing,
    Removing,
}

impl Work {
    /// How long a lease counts after it was written. A backup may wait a quarter of an hour for its store.
    pub(crate) const fn term(self) -> Duration {
        match self {
            Self::Writing => Duration::from_secs(3600),
            Self::Removing => Duration::from_secs(120),
        }
    }

    fn folder(self) -> String {
        format!("{FOLDER}/{self:?}").to_lowercase()
    }
}

/// The lease of one backup. Its object holds the Unix time in milliseconds at which it was written.
#[derive(Clone, Debug)]
pub(crate) struct Lease {
    parent: Store,
    object: String,
}

impl Lease {
    /// `name` is that of the backup in `parent`. This writes nothing.
    pub(crate) fn new(parent: &Store, work: Work, name: &str) -> Self {
        Self {
            parent: parent.clone(),
            object: format!("{}/{name}", work.folder()),
        }
    }

    pub(crate) async fn renew(&self) -> Result<(), Failure> {
        let now = felix_process::unix_ms().to_string();
        Ok(self.parent.put(&self.object, now.into()).await?)
    }

    /// Renews the lease until the result is dropped. A failure is left to the backup's own requests.
    pub(crate) fn keep_renewing(&self) -> JoinSet<()> {
        let lease = self.clone();
        let mut task = JoinSet::new();
        task.spawn(async move {
            loop {
                sleep(RENEW_EVERY).await;
                let _ = lease.renew().await;
            }
        });
        task
    }

    /// Renews the lease of a backup, and waits until no chunks are being removed.
    pub(crate) async fn await_removals(&self) -> Result<(), Failure> {
        self.renew().await?;
        while !holders(&self.parent, Work::Removing).await?.is_empty() {
            sleep(Duration::from_secs(1)).await;
        }
        Ok(())
    }

    /// A lease that may not be deleted expires instead.
    pub(crate) async fn end(&self) -> Result<(), Failure> {
        match self.parent.delete(&self.object).await {
            Err(error) if error.kind() != ErrorKind::Denied => Err(error.into()),
            Ok(()) | Err(_) => Ok(()),
        }
    }
}

/// The names of the backups whose lease for this work counts. It ends the other leases.
pub(crate) async fn holders(parent: &Store, work: Work) -> Result<Vec<String>, Failure> {
    let mut holders = Vec::new();
    for object in parent.list(&work.folder()).await? {
        let name = object.name.rsplit('/').next().unwrap_or_default();
        if object.is_unfinished || !location::is_dated(name) {
            continue;
        }
        let written = match location::find(parent, &object.name).await {
            Err(Failure::Store(error)) if error.kind() == ErrorKind::Archived => None,
            found => found?,
        };
        let written = written.and_then(|it| str::from_utf8(&it).ok()?.parse::<u64>().ok());
        let age = written.map(|it| Duration::from_millis(felix_process::unix_ms().abs_diff(it)));
        let has_ended = location::is_unlocked(&location::below(parent.location(), name));
        match age.is_some_and(|age| age < work.term()) && !has_ended {
            true => holders.push(name.to_owned()),
            false => Lease::new(parent, work, name).end().await?,
        }
    }
    Ok(holders)
}
