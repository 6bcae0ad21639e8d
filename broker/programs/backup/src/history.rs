//! Copies streams' history into a backup, and from there into the store of a restored cluster.
//!
//! Objects are copied as they are, under the same names. Encrypted history therefore still needs the brokers' keys.

use std::collections::BTreeSet;
use std::path::Path;

use bytes::Bytes;
use felix_journal::{RealDisk, durable};
use felix_meta::backup::{HistoryList, HistoryObject};
use felix_model::codec::Envelope;
use felix_model::{Offset, Remedy};
use felix_store::{ErrorKind, Keys, OBJECT_BYTES_MAX, OWNER, Store, StoreError};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use crate::archive::ListFile;
use crate::location::resolved;
use crate::manifest::{CHUNKED_PARTS, History, Objects, Part, Source};
use crate::parts::{CHUNK_BYTES, Cut, Parts};
use crate::{Backup, Events, Failure, Notice, Phase, ShareOf, Writer, location};

pub(crate) const OBJECTS_AT_ONCE: usize = 4;
/// The most bytes that a copied object adds to the list of history besides its name.
const ENTRY_BYTES: usize = 160;
/// The size limit of the list of history, which is held in memory.
const LIST_BYTES_MAX: u64 = 1 << 30;

/// The options for restoring a backup's history.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct HistoryTarget {
    /// An empty prefix or directory for the history, if the backup has a store for it
    #[arg(long, value_name = "URL")]
    pub history_store: Option<String>,
    /// If history that the backup left out is gone, start those shards after the gap
    #[arg(long)]
    pub accept_loss: bool,
}

impl Source {
    /// Checks that a location is not inside this store, where its objects would be reported as strays.
    ///
    /// # Errors
    /// [`Failure::Invalid`].
    pub fn check_outside(&self, place: &str) -> Result<(), Failure> {
        if resolved(location::absolute(place)?).starts_with(resolved(&self.url)) {
            return Err(Failure::Invalid(format!(
                "{place} is inside the history store {}; name a location outside it",
                self.url
            )));
        }
        Ok(())
    }

    /// Whether this store is still at its location.
    async fn is_present(&self, events: &Events) -> bool {
        match location::open_history(&self.url, events) {
            Ok(store) => store.check_owner(&self.owner).await.is_ok(),
            Err(_) => false,
        }
    }

    /// Waits while this store is unavailable, and reports that meanwhile. Its other errors are left to the copy of the history,
    /// which reports them.
    ///
    /// # Errors
    /// [`Failure::Store`], if the outage lasts longer than a transfer waits.
    pub async fn wait_until_available(&self, events: &Events) -> Result<(), Failure> {
        let Ok(store) = location::open_history(&self.url, events) else {
            return Ok(());
        };
        match store.owner().await {
            Err(error) if error.kind() == ErrorKind::Unavailable => Err(error.into()),
            Ok(_) | Err(_) => Ok(()),
        }
    }
}

impl Writer {
    pub(crate) async fn copy_history(
        &self,
        source: Source,
        mut needed: Vec<HistoryObject>,
        leave_out: bool,
    ) -> Result<History, Failure> {
        // Refuse before copying terabytes.
        let entry = |object: &HistoryObject| match leave_out && object.remote_end.is_some() {
            true => object.name.len() + r#""":null,"#.len(),
            false => object.name.len() + ENTRY_BYTES,
        };
        if needed.iter().map(entry).sum::<usize>() as u64 > LIST_BYTES_MAX {
            return Err(Failure::Invalid(format!(
                "the history has {} objects, which is more than a backup can list; give --without-history, or keep less history",
                needed.len()
            )));
        }
        self.parts.begin(Phase::CopyingHistory {
            objects: needed.len(),
        });
        let store = &location::open_history(&source.url, &self.parts.events)?;
        if !needed.is_empty() {
            store.check_owner(&source.owner).await.map_err(|error| {
                let why = format!("cannot read the history store {}: {error}", source.url);
                StoreError::new(error.kind(), why)
            })?;
        }
        let earlier = &Box::pin(self.earlier_with_history(&source)).await?;
        // Copy the manifests and the newest pieces first. If a full disk ends the brokers' hold, their next rounds
        // replace those objects.
        needed.sort_by_key(|object| object.remote_end.is_some());
        let copies = stream::iter(needed).map(|object| async move {
            let name = object.name;
            if leave_out && object.remote_end.is_some() {
                return Ok::<_, Failure>((name, None));
            }
            if let Some(part) = earlier.as_ref().and_then(|it| self.reuse(it, &name)) {
                return Ok((name, Some(part)));
            }
            let fetched = fetch(store, &name, &self.parts.keys).await;
            let Some(bytes) = fetched.map_err(with_advice)? else {
                let why = format!("{name} is missing from the history store");
                return Err(Failure::HistoryMissing(why));
            };
            self.parts.name_history_key(&name, &bytes);
            let object = format!("history-{:06}", self.next_number());
            let holds = "history".to_owned();
            let part = self
                .write(object, holds, Cut::BySize, stream::iter([Ok(bytes)]))
                .await?;
            Ok((name, Some(part)))
        });
        let objects = copies.buffer_unordered(OBJECTS_AT_ONCE);
        let objects: Objects = objects.try_collect().await?;
        let text = serde_json::to_vec(&objects).map_err(std::io::Error::from)?;
        let chunks = text.chunks(CHUNK_BYTES).map(Bytes::copy_from_slice);
        let object = format!("history-{:06}", self.next_number());
        let holds = "the list of history".to_owned();
        let list = self
            .write(object, holds, Cut::BySize, stream::iter(chunks.map(Ok)))
            .await?;
        Ok(History {
            source,
            list,
            bytes: objects.values().flatten().map(|part| part.bytes).sum(),
            pieces_left_out: objects.values().filter(|part| part.is_none()).count() as u64,
            objects,
        })
    }

    /// For an incremental backup, the newest one before it that has this store's history under the same key.
    async fn earlier_with_history(&self, source: &Source) -> Result<Option<Backup>, Failure> {
        let Some(pool) = self.parts.pool.as_ref().filter(|it| !it.is_suspect()) else {
            return Ok(None);
        };
        let keys = &self.parts.keys;
        for name in location::dated_names(&pool.parent).await?.iter().rev() {
            let store = pool.parent.child(name);
            if let Some(Ok(summary)) = location::describe(&store).await?
                && summary.chunk_list.is_some()
                && summary.key == keys.current()
                // A backup that cannot be opened has nothing to offer, and the pieces are copied again.
                && let Ok(earlier) = Backup::at(store, keys.clone()).await
                && earlier.manifest.history.as_ref().map(|it| &it.source) == Some(source)
            {
                return Ok(Some(earlier));
            }
        }
        Ok(None)
    }

    /// Takes a piece from an earlier backup without reading it. A piece is never rewritten.
    fn reuse(&self, earlier: &Backup, name: &str) -> Option<Part> {
        let objects = &earlier.manifest.history.as_ref()?.objects;
        let part = objects.get(name)?.as_ref()?;
        let ids = earlier.parts.pool.as_ref()?.ids_of(part)?;
        let pool = self.parts.pool.as_ref()?;
        (name.ends_with(".piece") && pool.has_all(&ids)).then(|| Part {
            chunks: Some(pool.append(&ids)),
            is_checked: true,
            ..part.clone()
        })
    }
}

/// Says what to do about a damaged object in the history store.
fn with_advice(error: StoreError) -> StoreError {
    if error.kind() != ErrorKind::Damaged {
        return error;
    }
    let advice = "now, so that it is uploaded again if its records are still on disk; otherwise put it back or skip it";
    StoreError::new(
        error.kind(),
        format!("{error}; {} {advice}", Remedy::VerifyHistory),
    )
}

/// Reads the list of a backup's objects of history.
pub(crate) async fn read_objects(parts: &Parts, list: &Part) -> Result<Objects, Failure> {
    if list.bytes > LIST_BYTES_MAX {
        return Err(list.damaged(&"it is too large"));
    }
    let mut text = Vec::new();
    Box::pin(parts.read(list, CHUNKED_PARTS, &mut text)).await?;
    let objects: Objects = serde_json::from_slice(&text).map_err(|error| list.damaged(&error))?;
    if !objects.values().flatten().all(Part::is_valid) {
        return Err(list.damaged(&"a part has an invalid name or size"));
    }
    Ok(objects)
}

/// Reads an object of history, and checks it unless that needs a key that `keys` lacks. `None` if it is missing.
async fn fetch(store: &Store, name: &str, keys: &Keys) -> Result<Option<Bytes>, StoreError> {
    let bytes = match store.get(name, OBJECT_BYTES_MAX).await {
        Err(error) if error.kind() == ErrorKind::Missing => return Ok(None),
        found => found?,
    };
    check(keys, name, &bytes)?;
    Ok(Some(bytes))
}

/// Checks an object of history. Returns `false` for a piece that cannot be checked, because `keys` lacks its key. The
/// checksum of any other object needs no key.
fn check(keys: &Keys, name: &str, bytes: &[u8]) -> Result<bool, StoreError> {
    let has_key = felix_store::key_of(name, bytes)?.is_none_or(|id| keys.ids().contains(&id));
    let is_piece = name.ends_with(".piece");
    if has_key && is_piece {
        felix_store::verify_piece(keys, name, bytes)?;
    } else if has_key {
        keys.unseal(name, bytes)?;
    }
    Ok(has_key || !is_piece)
}

/// Reads a backup's copy of an object, and checks it as [`check`] does.
pub(crate) async fn verify_copy(
    parts: &Parts,
    format: u64,
    name: &str,
    part: &Part,
) -> Result<bool, Failure> {
    if part.bytes > OBJECT_BYTES_MAX {
        return Err(part.damaged(&"it is too large"));
    }
    let mut bytes = Vec::new();
    Box::pin(parts.read(part, format, &mut bytes)).await?;
    parts.name_history_key(name, &bytes);
    check(&parts.keys, name, &bytes).map_err(|error| match error.kind() == ErrorKind::Damaged {
        true => Failure::DamagedHistory(error.to_string()),
        false => error.into(),
    })
}

impl Backup {
    /// Reads an object of history. Returns `None` if the backup left it out and the old store no longer has it.
    pub(crate) async fn read_history(
        &self,
        history: &History,
        object: &HistoryObject,
    ) -> Result<Option<Bytes>, Failure> {
        use ErrorKind::{Damaged, Missing, NoLocation};
        let name = &object.name;
        match history.objects.get(name) {
            Some(Some(part)) if part.bytes <= OBJECT_BYTES_MAX => {
                let mut bytes = Vec::new();
                Box::pin(self.parts.read(part, self.manifest.format, &mut bytes)).await?;
                Ok(Some(bytes.into()))
            }
            Some(None) if object.remote_end.is_some() => {
                let old = location::open_history(&history.source.url, &self.parts.events)?;
                match old.get(name, OBJECT_BYTES_MAX).await {
                    Err(error) if matches!(error.kind(), Missing | Damaged | NoLocation) => {
                        Ok(None)
                    }
                    found => Ok(Some(found?)),
                }
            }
            Some(_) | None => Err(Failure::Damaged(format!("the backup lacks {name}"))),
        }
    }

    /// The offset after the `lost` pieces of a shard, if it must start there. That needs `accept_loss`.
    pub(crate) async fn skip_lost(
        &self,
        history: &History,
        list: &HistoryList,
        lost: &[&HistoryObject],
        accept_loss: bool,
    ) -> Result<Option<Offset>, Failure> {
        let ends = lost
            .iter()
            .filter_map(|it| Some((it.remote_end?, &it.name)));
        let Some((end, name)) = ends.max().filter(|(end, _)| *end > list.start) else {
            return Ok(None);
        };
        let events = &self.parts.events;
        let store = &history.source.url;
        if !accept_loss {
            let advice = match Box::pin(history.source.is_present(events)).await {
                true => "",
                false => {
                    ". The whole store is gone from there; if it still exists, mount it or put it back"
                }
            };
            return Err(Failure::HistoryLost(format!(
                "{name} is not in the backup, and is missing from {store}{advice}"
            )));
        }
        events.notify(Notice::HistorySkipped {
            piece: name,
            store,
            old_start: list.start,
            new_start: end,
        });
        Ok(Some(end))
    }
}

/// The store that a restore fills.
pub(crate) struct NewStore<'a> {
    backup: &'a Backup,
    history: &'a History,
    store: Store,
    pub(crate) url: String,
    /// The objects that an interrupted restore, or another host, has copied already.
    present: BTreeSet<String>,
    share: ShareOf,
    accept_loss: bool,
}

impl<'a> NewStore<'a> {
    /// Opens the new store, if the backup needs one. The store must hold only objects of this backup. It must have no
    /// owner, unless this is a later share and the first share of the same backup has claimed it. This changes nothing.
    pub(crate) async fn open(
        backup: &'a Backup,
        target: &HistoryTarget,
        share: ShareOf,
    ) -> Result<Option<Self>, Failure> {
        let (history, url) = match (&backup.manifest.history, &target.history_store) {
            (None, None) => return Ok(None),
            (Some(history), Some(url)) => (history, url),
            (None, Some(_)) => {
                let why = "this backup has no history store; leave out --history-store";
                return Err(Failure::Invalid(why.into()));
            }
            (Some(history), None) => return Err(needs_store(history)),
        };
        let given = url.trim_end_matches('/');
        if given.trim() != given {
            let why = format!("the store {url:?} begins or ends with a space; remove the space");
            return Err(Failure::Invalid(why));
        }
        // The shares of a restore must agree on the store's name.
        let url = location::absolute(url)?.trim_end_matches('/').to_owned();
        felix_meta::HistoryStore::check_url(&url)
            .map_err(|invalid| Failure::Invalid(invalid.to_string()))?;
        // The old store's own place will do once it is empty.
        if resolved(&url) != resolved(&history.source.url) {
            history.source.check_outside(&url)?;
        }
        if resolved(&url).starts_with(resolved(backup.parts.store.location())) {
            return Err(Failure::Invalid(format!(
                "{url} is inside the backup, and would be deleted with it; name a location outside it"
            )));
        }
        backup.parts.begin(Phase::CheckingNewStore);
        let store = location::open_history(&url, &backup.parts.events)?;
        let (listed, owner) = match location::directory(&url).is_some_and(|it| !it.exists()) {
            true => (Vec::new(), None),
            false => (store.list("").await?, store.owner().await?),
        };
        let whole = listed.into_iter().filter(|object| !object.is_unfinished);
        let present: BTreeSet<_> = whole.map(|it| it.name).collect();
        let is_ours = |name: &String| name == OWNER || history.objects.contains_key(name);
        let is_foreign = |owner: &str| {
            owner == history.source.owner || !owner.starts_with(&owner_prefix(backup))
        };
        if owner.is_some_and(|owner| share.number == 1 || is_foreign(&owner)) {
            return Err(already_owned(&url, share));
        }
        if !present.iter().all(is_ours) {
            return Err(Failure::NotEmpty(format!(
                "{url} is not empty; a restored cluster needs an empty prefix for its history. A failed restore of another backup may have left objects there"
            )));
        }
        Ok(Some(Self {
            backup,
            history,
            store,
            url,
            present,
            share,
            accept_loss: target.accept_loss,
        }))
    }

    /// The size of the backup's objects that the store lacks. The pieces that the backup left out have no known size.
    pub(crate) fn bytes_needed(&self) -> u64 {
        let objects = self.history.objects.iter();
        let absent = objects.filter(|(name, _)| !self.present.contains(*name));
        let sizes = absent.filter_map(|(_, part)| Some(part.as_ref()?.bytes));
        sizes.fold(0, u64::saturating_add)
    }

    /// Creates the store's directory if it is missing. Returns the topmost directory that it created.
    pub(crate) fn create(&self) -> Result<Option<&Path>, Failure> {
        let ancestors = location::directory(&self.url)
            .into_iter()
            .flat_map(Path::ancestors);
        let topmost = ancestors.take_while(|it| !it.exists()).last();
        Store::create(&self.url)?;
        Ok(topmost)
    }

    /// Copies the objects of the shards below `root`, and removes their lists.
    pub(crate) async fn fill(&self, root: &Path, lists: &[ListFile]) -> Result<(), Failure> {
        for ListFile { path, list } in lists {
            let copies = stream::iter(&list.objects).map(|object| self.copy(object));
            let copies = copies.buffered(OBJECTS_AT_ONCE);
            let missing: Vec<Option<&HistoryObject>> = copies.try_collect().await?;
            let missing = Vec::from_iter(missing.into_iter().flatten());
            let skipping = self
                .backup
                .skip_lost(self.history, list, &missing, self.accept_loss);
            let file = root.join(path);
            if let Some(end) = skipping.await? {
                let start = Envelope::WITHOUT_MAGIC.encode(&end);
                durable::replace(&RealDisk, &file.with_file_name("start"), &start)
                    .map_err(std::io::Error::other)?;
            }
            std::fs::remove_file(file)?;
        }
        Ok(())
    }

    /// Copies one object. Returns it if the backup left it out and the old store no longer has it.
    async fn copy<'o>(
        &self,
        object: &'o HistoryObject,
    ) -> Result<Option<&'o HistoryObject>, Failure> {
        let name = &object.name;
        let parts = &self.backup.parts;
        if self.present.contains(name) && self.history.objects.contains_key(name) {
            return Ok(None);
        }
        let Some(bytes) = self.backup.read_history(self.history, object).await? else {
            return Ok(Some(object));
        };
        // One damaged piece must not prevent the restore of everything else.
        if let Err(error) = check(&parts.keys, name, &bytes) {
            parts.events.notify(Notice::DamagedHistoryRestored(&error));
        }
        parts.name_history_key(name, &bytes);
        self.store.put(name, bytes).await?;
        Ok(None)
    }

    /// Gives the store a new owner. Call it last, because a store with an owner cannot be restored into again.
    pub(crate) async fn claim(&self) -> Result<Source, Failure> {
        if self.store.owner().await?.is_some() {
            return Err(already_owned(&self.url, self.share));
        }
        let owner = format!(
            "{}{:.24}",
            owner_prefix(self.backup),
            felix_store::random_id()?
        );
        self.store.put(OWNER, owner.clone().into()).await?;
        self.store.check_owner(&owner).await?;
        let url = self.url.clone();
        Ok(Source { url, owner })
    }
}

/// The first 8 of the 32 digits of a restored store's owner. They let a later share recognise another cluster's store.
fn owner_prefix(backup: &Backup) -> String {
    format!("{:.8}", backup.manifest.sha256)
}

pub(crate) fn needs_store(history: &History) -> Failure {
    Failure::Invalid(format!(
        "this backup kept history in {}, which two clusters cannot share; give --history-store with an empty prefix",
        history.source.url
    ))
}

fn already_owned(url: &str, share: ShareOf) -> Failure {
    let others = match share.count {
        1 => "",
        _ => {
            ". All shares keep their history in one store, so with a new or emptied prefix, every share must be restored again"
        }
    };
    Failure::NotEmpty(format!(
        "{url} is not empty: it belongs to a cluster, or to another restore that has finished; name an empty prefix for the history{others}"
    ))
}
