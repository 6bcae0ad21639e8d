//! Reads a backup, and checks every checksum and every batch in it.

use std::io::{self, BufReader, Seek as _};
use std::path::Path;

use felix_journal::backup::{CopyRefused, tree};
use felix_store::{Keys, Store};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use crate::archive::ListFile;
use crate::history::{OBJECTS_AT_ONCE, read_objects, verify_copy};
use crate::location::{self, Encryption};
use crate::manifest::{Kind, MANIFEST, MANIFEST_BYTES_MAX, Manifest, Part, Summary, TREE_MANIFEST};
use crate::parts::{Parts, unreadable};
use crate::pool::Pool;
use crate::{Event, Events, Failure, Phase, Scratch, archive};

/// A finished backup whose manifest has been read.
#[derive(Debug)]
pub struct Backup {
    pub(crate) parts: Parts,
    pub(crate) manifest: Manifest,
}

/// An archive in a temporary directory.
pub(crate) struct Unpacked {
    pub(crate) directory: Scratch,
    /// The lists of history in it.
    pub(crate) lists: Vec<ListFile>,
}

impl Backup {
    /// Reads a backup's manifest.
    ///
    /// # Errors
    /// The manifest is missing or damaged, the key is wrong, or the store fails.
    pub async fn open(
        from: &str,
        encryption: &Encryption,
        events: Events,
    ) -> Result<Self, Failure> {
        location::refuse_part(from)?;
        let keys = encryption.keys()?;
        let store = Box::pin(location::open_backup(from, &events)).await?;
        events.send(Event::Opened);
        let parts = Parts::new(store, keys, events);
        let found = manifest(&parts).await;
        if matches!(found, Err(Failure::Damaged(_))) {
            let is_plain =
                |it: &Path| it.join(TREE_MANIFEST).exists() && !it.join(MANIFEST).exists();
            if location::directory(from).is_some_and(is_plain) {
                return Err(Failure::OtherKind(Kind::Node));
            }
            location::refuse_parent(from, &parts.events).await?;
            if parts.store.is_empty().await? {
                return Err(Failure::NothingAt {
                    location: from.to_owned(),
                });
            }
        }
        Self::load(parts, found?).await
    }

    /// Reads the manifest of a backup that is known to be at this place.
    pub(crate) async fn at(store: Store, keys: Keys) -> Result<Self, Failure> {
        let parts = Parts::new(store, keys, Events::default());
        let manifest = manifest(&parts).await?;
        Self::load(parts, manifest).await
    }

    /// Reads the lists that a manifest names.
    async fn load(mut parts: Parts, mut manifest: Manifest) -> Result<Self, Failure> {
        if let Some(list) = &mut manifest.chunk_list {
            let pool = Pool::open(&parts.store, list, &parts.events).await?;
            parts = parts.sharing(pool);
            list.is_checked = true;
        }
        if let Some(history) = &mut manifest.history {
            parts.begin(Phase::Reading {
                bytes: history.list.bytes,
            });
            history.objects = read_objects(&parts, &history.list).await?;
            history.list.is_checked = true;
        }
        Ok(Self { parts, manifest })
    }

    /// Describes the backup.
    #[must_use]
    pub fn summary(&self) -> Summary {
        self.manifest.summary(self.parts.keys.current())
    }

    /// The size of the history in the backup, without the pieces that it left out. `None` if it has no history store.
    #[must_use]
    pub fn history_bytes(&self) -> Option<u64> {
        self.manifest.history.as_ref().map(|history| history.bytes)
    }

    /// The number of shards in a backup of a cluster.
    #[must_use]
    pub const fn shards(&self) -> usize {
        self.manifest.parts.len().saturating_sub(1)
    }

    /// Checks every part as a restore would. `TMPDIR` needs room for twice the largest archive.
    ///
    /// # Errors
    /// [`Failure::Damaged`], or the store fails.
    pub async fn verify(&self) -> Result<(), Failure> {
        let scratch = Scratch::in_temp_dir()?;
        let checked = verify(&self.parts, &self.manifest, scratch.path()).await;
        self.parts.end();
        checked.map(drop)
    }

    /// Checks the one archive of a node or a ledger, and unpacks it into a private directory inside `room`.
    ///
    /// # Errors
    /// The backup is of another kind or is damaged, or the store fails.
    pub async fn unpack(&self, kind: Kind, room: &Path) -> Result<Scratch, Failure> {
        self.must_be(kind)?;
        let [part] = self.manifest.parts.as_slice() else {
            return Err(Failure::Damaged(format!("{MANIFEST} must list one part")));
        };
        self.parts.begin(Phase::Reading { bytes: part.bytes });
        let unpacked = unpack_part(&self.parts, part, self.manifest.format, room).await;
        self.parts.end();
        let explain =
            |failure: Failure| failure.on_full_disk(room, "nothing was restored; free space");
        Ok(unpacked.map_err(explain)?.directory)
    }

    pub(crate) fn must_be(&self, kind: Kind) -> Result<(), Failure> {
        if self.manifest.kind == kind {
            return Ok(());
        }
        Err(Failure::OtherKind(self.manifest.kind))
    }
}

impl Summary {
    /// A sentence to print if the backup depends on the history store.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        (self.pieces_left_out > 0).then(|| {
            format!(
                "the backup leaves out pieces of history ({} in all), which were not checked; a restore takes them from the old store, where retention may delete them",
                self.pieces_left_out
            )
        })
    }
}

pub(crate) async fn manifest(parts: &Parts) -> Result<Manifest, Failure> {
    let text = parts.store.get(MANIFEST, MANIFEST_BYTES_MAX).await;
    let text = text.map_err(|error| unreadable(MANIFEST, error))?;
    Manifest::decode(&text, &parts.keys)
}

/// Checks the parts that this process has not read back yet. Returns the number of pieces of history whose contents
/// cannot be checked without the brokers' key.
pub(crate) async fn verify(
    parts: &Parts,
    manifest: &Manifest,
    room: &Path,
) -> Result<usize, Failure> {
    let history = manifest.history.as_ref();
    let objects = history.map(|history| &history.objects);
    let copies = objects.into_iter().flat_map(|it| it.values().flatten());
    let unchecked = manifest
        .all_parts()
        .chain(copies)
        .filter(|it| !it.is_checked);
    let bytes = unchecked
        .map(|part| part.bytes)
        .fold(0, u64::saturating_add);
    parts.begin(Phase::Reading { bytes });
    for part in manifest.parts.iter().filter(|part| !part.is_checked) {
        let unpacked = check_part(parts, part, manifest.format, manifest.kind, room).await?;
        for object in unpacked.lists.iter().flat_map(|file| &file.list.objects) {
            let found = objects.and_then(|objects| objects.get(&object.name));
            if !found.is_some_and(|part| part.is_some() || object.remote_end.is_some()) {
                return Err(part.damaged(&format!("the backup lacks {}", object.name)));
            }
        }
    }
    if let Some(list) = history.map(|it| &it.list).filter(|list| !list.is_checked) {
        Box::pin(parts.read(list, manifest.format, &mut io::sink())).await?;
    }
    let reads = stream::iter(objects.into_iter().flatten()).map(|(name, part)| async move {
        match part.as_ref().filter(|part| !part.is_checked) {
            Some(part) => verify_copy(parts, manifest.format, name, part).await,
            None => Ok(true),
        }
    });
    let checks: Vec<bool> = reads
        .buffer_unordered(OBJECTS_AT_ONCE)
        .try_collect()
        .await?;
    Ok(checks.into_iter().filter(|is_checked| !is_checked).count())
}

/// Unpacks an archive, and checks the logs in it.
pub(crate) async fn check_part(
    parts: &Parts,
    part: &Part,
    format: u64,
    kind: Kind,
    room: &Path,
) -> Result<Unpacked, Failure> {
    let advice = "checking a backup needs room there for twice its largest part; TMPDIR chooses the temporary directory";
    let unpacked = unpack_part(parts, part, format, room).await;
    let unpacked = unpacked.map_err(|failure| failure.on_full_disk(room, advice))?;
    // A ledger's file is not a log. Its own checksum was checked before it was packed.
    if kind != Kind::Ledger {
        check_logs(part, unpacked.directory.path(), None).await?;
    }
    Ok(unpacked)
}

pub(crate) async fn unpack_part(
    parts: &Parts,
    part: &Part,
    format: u64,
    room: &Path,
) -> Result<Unpacked, Failure> {
    let mut file = tempfile::tempfile_in(room)?;
    Box::pin(parts.read(part, format, &mut file)).await?;
    file.rewind()?;
    let directory = Scratch::new(room)?;
    let bytes = part.bytes;
    let unpacking = tokio::task::spawn_blocking(move || -> io::Result<Unpacked> {
        let mut lists = Vec::new();
        for path in archive::unpack(BufReader::new(file), bytes, directory.path())? {
            let list = archive::read_list(&directory.path().join(&path))?;
            lists.push(ListFile { path, list });
        }
        Ok(Unpacked { directory, lists })
    });
    let unpacked = unpacking.await.map_err(io::Error::from)?;
    unpacked.map_err(|error| match archive::is_damage(&error) {
        true => part.damaged(&error),
        false => error.into(),
    })
}

/// Checks every batch below `root`. With `restore_to`, it also copies the files there.
pub(crate) async fn check_logs(
    part: &Part,
    root: &Path,
    restore_to: Option<&Path>,
) -> Result<(), Failure> {
    let root = root.to_owned();
    let to = restore_to.map(Path::to_owned);
    let read = move || tree::read(&root, &[""], to.as_deref(), &|_| ());
    let found = tokio::task::spawn_blocking(read).await;
    match found.map_err(io::Error::from)? {
        Ok(_) => Ok(()),
        Err(CopyRefused::Damaged(damage)) => Err(part.damaged(&damage)),
        Err(refused) => Err(io::Error::other(refused).into()),
    }
}
