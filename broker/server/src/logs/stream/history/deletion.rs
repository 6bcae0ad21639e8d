//! Deletes the objects that a committed manifest does not need, and lists a shard's prefix to find more.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use felix_engine::history::{Garbage, ObjectName};

use super::worker::{Job, StoreIdentity, Worker};
use crate::logs::log::RecoveryError;

/// How often a shard's prefix is listed for orphans, and the pause after a listing that failed.
const LIST_EVERY: Duration = Duration::from_secs(24 * 3600);
const LIST_RETRY: Duration = Duration::from_secs(60);

/// How long after a take-over or a repair the next listing begins. It finds what the last leader had no time to delete,
/// and what else the store has lost.
pub(super) const LIST_FIRST_AFTER: Duration = Duration::from_secs(5);

/// The most objects that a shard deletes between two rounds.
const DELETES_AT_ONCE: usize = 64;

impl Job {
    /// Has the prefix listed at once if an operator has named another store, which may lack objects.
    fn notice_new_store(&self, worker: &mut Worker) {
        let Ok(open) = self.remote.store.remote.writer() else {
            return;
        };
        let store = Some(StoreIdentity {
            location: open.store.location().to_owned(),
            owner: open.owner.clone(),
        });
        if worker.store != store {
            if worker.store.is_some() {
                // These errors describe the old store.
                let mut state = self.remote.state.lock();
                state.read_error = None;
                state.work_error = None;
            }
            worker.store = store;
            worker.garbage.clear();
            worker.list_at = worker.list_at.map(|_| Instant::now());
        }
    }

    /// Deletes some of the objects that a committed manifest does not need.
    pub(super) async fn delete(&self, worker: &mut Worker) -> Result<(), RecoveryError> {
        self.notice_new_store(worker);
        if self.pause().is_paused {
            // The listing that follows the pause finds them again.
            worker.garbage.clear();
            return Ok(());
        }
        let now = Instant::now();
        let list_at = *worker.list_at.get_or_insert(now + LIST_FIRST_AFTER);
        if list_at <= now && self.actor().history_record().is_some() {
            worker.list_at = Some(now + LIST_RETRY);
            worker.garbage.extend(Box::pin(self.find_orphans()).await?);
            worker.list_at = Some(now + LIST_EVERY);
        }
        // A backup notes the log's end only after it takes its hold, so it never needs an object that was already
        // garbage.
        if worker.garbage.is_empty() || self.remote.store.holds.is_held() {
            return Ok(());
        }
        let open = self.remote.store.remote.writer()?;
        let names = Vec::from_iter(worker.garbage.iter().take(DELETES_AT_ONCE).cloned());
        let deleted = open.delete_all(names.iter().cloned()).await?;
        worker.garbage.retain(|name| !names.contains(name));
        self.remote
            .metrics
            .history_deleted_objects
            .increment(deleted.count);
        if deleted.refusal.is_some() {
            // The next listing finds those objects again.
            worker.list_at = worker.list_at.min(Some(now + LIST_RETRY));
            (self.remote.store.remote).note_deletion(&self.remote.prefix, deleted.refusal);
        }
        Ok(())
    }

    /// Lists the shard's prefix. Fails unless the manifest and all its sections can be read. Finds none while a needed
    /// object is missing, because an orphan may then hold the only copy of its records.
    async fn find_orphans(&self) -> Result<Vec<String>, RecoveryError> {
        let loading = self.actor().in_store(|remote, record| async move {
            let manifest = remote.manifest(record).await?;
            let name = record.manifest;
            let asking = remote.ask(&manifest, |known| Garbage::new(name, &manifest, known));
            asking.await
        });
        let garbage = loading.await?;
        let open = self.remote.store.remote.writer()?;
        let listed = open.store.list(&self.remote.prefix).await?;
        let whole = listed.iter().filter(|it| !it.is_unfinished);
        let names: BTreeSet<String> = whole.map(|it| it.name.clone()).collect();
        if !Box::pin(self.actor().has_all_objects(&names)).await? {
            return Ok(Vec::new());
        }
        let prefix = format!("{}/", self.remote.prefix);
        let orphans = listed.into_iter().filter(|object| {
            // The name of an unfinished write is the object's name, `#` and a suffix.
            let name = object
                .name
                .strip_prefix(&prefix)
                .and_then(|object| object.split('#').next());
            name.and_then(ObjectName::parse)
                .is_some_and(|name| garbage.contains(&name))
        });
        Ok(orphans.map(|it| it.name).collect())
    }
}
