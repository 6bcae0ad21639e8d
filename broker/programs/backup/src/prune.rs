//! Decides which older backups `--keep` deletes. A backup that may hold the only good copy of some history stays.

use std::collections::HashSet;
use std::num::NonZeroUsize;

use felix_store::{ErrorKind, Keys, Store};
use futures_util::{StreamExt as _, stream};
use tokio::time::timeout;

use crate::lease::{self, Lease, Work};
use crate::location::{self, DELETIONS_AT_ONCE, INCREMENTAL, Undescribed};
use crate::manifest::{Kind, Objects, Summary};
use crate::pool::{Pool, read_list};
use crate::{Backup, Events, Failure, Notice};

/// How many chunks are deleted between two looks for a backup that has begun.
const CHUNKS_PER_LEASE: usize = 256;

/// The backup that has just been verified.
pub(crate) struct Newest<'a> {
    pub(crate) name: &'a str,
    pub(crate) summary: &'a Summary,
    pub(crate) keys: &'a Keys,
    /// Its objects of history, if some of them could not be checked without the brokers' key.
    pub(crate) unchecked: Option<&'a Objects>,
}

/// Fails unless `keys` can open the newest encrypted backup of this kind. Otherwise a forgotten or overwritten key file
/// would replace the backups whose key the operator has kept safe.
pub(crate) async fn require_last_key(
    parent: &str,
    kind: Kind,
    keys: &Keys,
    events: &Events,
) -> Result<(), Failure> {
    let store = location::open(parent, events)?;
    for name in location::dated_names(&store).await?.iter().rev() {
        if let Some(Ok(summary)) = location::describe(&store.child(name)).await?
            && summary.kind == kind
            && let Some(key) = summary.key
        {
            if keys.ids().contains(&key) {
                break;
            }
            return Err(Failure::Invalid(format!(
                "the backups in {parent} are encrypted with the key {key}; give --key-file with a file that has this \
                 key on any line, or name another location"
            )));
        }
    }
    Ok(())
}

/// Deletes the dated backups of one kind that failed or were killed, because they may take the room that the next one
/// needs. A running backup locks its directory. An object store has no locks, so there they wait for [`prune`].
pub(crate) async fn delete_abandoned(
    parent: &str,
    kind: Kind,
    events: &Events,
) -> Result<(), Failure> {
    if location::directory(parent).is_none() {
        return Ok(());
    }
    let store = location::open(parent, events)?;
    for name in location::dated_names(&store).await? {
        let child = store.child(&name);
        let place = location::below(parent, &name);
        if location::is_unlocked(&place)
            && matches!(
                location::describe(&child).await?,
                Some(Err(Undescribed::Unfinished))
            )
        {
            location::delete_unfinished(&child, &place, kind).await?;
        }
    }
    Ok(())
}

/// Deletes the dated backups of one kind and series that are unfinished or not among the newest `keep`. Only backups older than
/// `newest` are considered, so a clock that was once ahead cannot cause the newest backup to be deleted.
pub(crate) async fn prune(
    parent: &str,
    keep: NonZeroUsize,
    newest: &Newest<'_>,
    events: &Events,
) -> Result<(), Failure> {
    let all = location::open(parent, events)?;
    let series = location::series_of(newest.name);
    let mut names = location::dated_names(&all).await?;
    names.retain(|name| location::series_of(name) == series);
    let running = match series == Some(INCREMENTAL) {
        true => lease::holders(&all, Work::Writing).await?,
        false => Vec::new(),
    };
    // A backup that began while this one ran is no sign of a wrong clock.
    let now = location::dated_name(series.unwrap_or_default(), felix_process::unix_ms());
    if let Some(later) = names.iter().find(|name| **name > now) {
        events.notify(Notice::DatedLater { name: later });
    }
    names.retain(|name| name.as_str() < newest.name && !running.contains(name));
    let kind = newest.summary.kind;
    let mut kept = 1;
    let mut has_full = newest.summary.pieces_left_out == 0;
    for name in names.iter().rev() {
        let place = location::below(parent, name);
        let store = all.child(name);
        let summary = match location::describe(&store).await? {
            Some(Ok(summary)) if summary.kind == kind => summary,
            Some(Err(Undescribed::Unfinished)) => {
                let deleted = location::delete_unfinished(&store, &place, kind).await;
                unless_refused(deleted, &place, events)?;
                continue;
            }
            Some(Err(why)) => {
                events.notify(Notice::KeptUndescribed {
                    location: &place,
                    why: &why,
                });
                continue;
            }
            Some(Ok(_)) | None => continue,
        };
        if summary.cluster != newest.summary.cluster {
            events.notify(Notice::KeptOfAnotherCluster { location: &place });
            continue;
        }
        let is_last_full = !has_full && summary.pieces_left_out == 0;
        has_full |= is_last_full;
        if kept < keep.get() {
            kept += 1;
        } else if is_last_full {
            events.notify(Notice::KeptForHistory { location: &place });
        } else if let Some(piece) = Box::pin(changed_piece(&store, &summary, newest)).await? {
            events.notify(Notice::KeptForPiece {
                location: &place,
                piece: &piece,
            });
        } else if unless_refused(location::delete(&store, &place).await, &place, events)? {
            events.notify(Notice::Deleted { location: &place });
        }
    }
    if series == Some(INCREMENTAL) {
        let lease = Lease::new(&all, Work::Removing, newest.name);
        let removed = Box::pin(remove_unused_chunks(&all, &lease, events)).await;
        lease.end().await?;
        if let Some(name) = removed? {
            let location = &location::below(parent, &name);
            events.notify(Notice::ChunksKept { location });
        }
    }
    Ok(())
}

/// Returns whether a deletion succeeded. A refusal is only reported, because one locked backup must not keep the others.
fn unless_refused(
    deleted: Result<(), Failure>,
    location: &str,
    events: &Events,
) -> Result<bool, Failure> {
    match deleted {
        Err(Failure::Store(ref error)) if error.kind() == ErrorKind::Denied => {
            events.notify(Notice::NotDeleted { location, error });
            Ok(false)
        }
        deleted => deleted.map(|()| true),
    }
}

/// Deletes the chunks that no backup lists. If it has to stop, it returns the name of the backup that may need them.
async fn remove_unused_chunks(
    all: &Store,
    lease: &Lease,
    events: &Events,
) -> Result<Option<String>, Failure> {
    lease.renew().await?;
    // A backup that is not listed here has yet to look for the lease.
    let names = incremental_names(all).await?;
    if let Some(running) = lease::holders(all, Work::Writing).await?.pop() {
        return Ok(Some(running));
    }
    let mut used = HashSet::new();
    // An operator may have renamed a backup in order to keep it, so every folder is looked at.
    for name in &all.folders("").await? {
        let store = all.child(name);
        let list = match location::describe(&store).await? {
            Some(Ok(summary)) => summary.chunk_list,
            Some(Err(Undescribed::Unfinished)) | None => None,
            Some(Err(_)) => return Ok(Some(name.clone())),
        };
        let Some(list) = list else { continue };
        match read_list(&store, &list).await {
            Ok(ids) => used.extend(ids),
            Err(_) => return Ok(Some(name.clone())),
        }
    }
    let mut refused = Ok(());
    let unused = Pool::new(all.clone(), Vec::new()).unused(&used).await?;
    for chunks in unused.chunks(CHUNKS_PER_LEASE) {
        let deleting = async {
            lease.renew().await?;
            let mut now = incremental_names(all).await?.into_iter();
            if let Some(begun) = now.find(|name| !names.contains(name)) {
                return Ok::<_, Failure>(Some(begun));
            }
            let deletions = stream::iter(chunks).map(|name| all.delete(name));
            let outcomes: Vec<_> = deletions
                .buffer_unordered(DELETIONS_AT_ONCE)
                .collect()
                .await;
            if let Some(error) = outcomes.into_iter().find_map(Result::err) {
                refused = Err(error.into());
            }
            Ok(None)
        };
        // No deletion may be sent once the lease has expired.
        let late = |_| Failure::Unavailable("the store deletes chunks too slowly".into());
        let deleted = timeout(Work::Removing.term() / 2, Box::pin(deleting)).await;
        if let Some(begun) = deleted.map_err(late)?? {
            return Ok(Some(begun));
        }
    }
    unless_refused(refused, "an unused chunk", events).map(|_| None)
}

async fn incremental_names(all: &Store) -> Result<Vec<String>, Failure> {
    let mut names = location::dated_names(all).await?;
    names.retain(|name| location::series_of(name) == Some(INCREMENTAL));
    Ok(names)
}

/// Finds a piece that differs between an older backup and the unchecked history of the newest. A piece is never
/// rewritten, so this detects damage without the brokers' key.
async fn changed_piece(
    store: &Store,
    summary: &Summary,
    newest: &Newest<'_>,
) -> Result<Option<String>, Failure> {
    let Some(new) = newest.unchecked else {
        return Ok(None);
    };
    let keys = match summary.key {
        Some(_) => newest.keys.clone(),
        None => Keys::default(),
    };
    let old = match Backup::at(store.clone(), keys).await {
        Ok(backup) => backup
            .manifest
            .history
            .map(|it| it.objects)
            .unwrap_or_default(),
        // A backup that cannot be opened has no copy to offer.
        Err(Failure::Damaged(_)) => return Ok(None),
        Err(Failure::Store(error))
            if matches!(error.kind(), ErrorKind::WrongKey | ErrorKind::Archived) =>
        {
            return Ok(None);
        }
        Err(failure) => return Err(failure),
    };
    for (name, part) in old {
        if let (Some(part), Some(Some(copy))) = (part, new.get(&name))
            && name.ends_with(".piece")
            && part.sha256 != copy.sha256
        {
            return Ok(Some(name));
        }
    }
    Ok(None)
}
