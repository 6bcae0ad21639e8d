//! A directory as a store. An object is written as `<name>#<random>`, synced, and renamed.
//!
//! `object_store` has a directory store too, but it hides the files of interrupted writes from listings, so that they
//! stay for ever, and it recreates a root that has vanished.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind as Io, Write as _};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};

use super::{Backend, Body, ListedObject, Listing, Page};
use crate::error::{ErrorKind, Result, StoreError};
use crate::keys::random_id;
use crate::progress::Progress;

const CHUNK_BYTES: u64 = 1 << 20;

/// The longest file name, less `#` and the random part.
const UNFINISHED_NAME_MAX: usize = 255 - 33;

#[derive(Clone, Debug)]
pub(super) struct Directory {
    root: Arc<Path>,
}

/// Creates a directory that only its owner can enter, unless it exists.
pub(crate) fn create(location: &str) -> Result<()> {
    let root = Directory::new(location)?.root;
    let missing = root.ancestors().take_while(|it| !it.exists()).count();
    let created = DirBuilder::new().recursive(true).mode(0o700).create(&root);
    created
        .and_then(|()| root.ancestors().skip(1).take(missing).try_for_each(sync))
        .map_err(|error| StoreError::invalid(format!("cannot create {location}: {error}")))
}

impl Directory {
    pub(super) fn new(location: &str) -> Result<Self> {
        let root = std::path::absolute(location)
            .map_err(|error| StoreError::invalid(format!("cannot use {location:?}: {error}")))?;
        Ok(Self { root: root.into() })
    }

    /// Runs `work` on a blocking thread, and passes it the root and the path of `key`.
    async fn run<T: Send + 'static>(
        &self,
        key: &str,
        work: impl FnOnce(&Path, &Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        let this = self.clone();
        let path = self.root.join(key);
        let task = move || work(&this.root, &path).map_err(|error| this.classify(&path, &error));
        let done = tokio::task::spawn_blocking(task).await;
        done.map_err(StoreError::unavailable)?
    }

    fn classify(&self, path: &Path, error: &io::Error) -> StoreError {
        let kind = error.kind();
        let text = format!("{}: {error}", path.display());
        let lasting = [
            Io::PermissionDenied,
            Io::ReadOnlyFilesystem,
            Io::StorageFull,
            Io::QuotaExceeded,
        ];
        if lasting.contains(&kind) {
            StoreError::new(ErrorKind::Denied, format!("cannot use {text}"))
        } else if !self.root.is_dir() {
            let root = self.root.display();
            let message = format!("there is no directory {root}; check the path, or mount it");
            StoreError::new(ErrorKind::NoLocation, message)
        } else if [Io::InvalidFilename, Io::NotADirectory, Io::IsADirectory].contains(&kind) {
            StoreError::invalid(format!("cannot use {text}"))
        } else {
            StoreError::unavailable(text)
        }
    }
}

#[async_trait::async_trait]
impl Backend for Directory {
    async fn put(&self, key: &str, bytes: Bytes, _: &Progress) -> Result<()> {
        if key.rsplit('/').next().unwrap_or(key).len() > UNFINISHED_NAME_MAX {
            return Err(StoreError::invalid(format!("the name {key} is too long")));
        }
        let unfinished = self.root.join(format!("{key}#{}", random_id()?));
        self.run(key, move |root, path| {
            let written = write(root, &unfinished, path, &bytes);
            if written.is_err() {
                let _ = fs::remove_file(&unfinished);
            }
            written
        })
        .await
    }

    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Body> {
        let opened = self.run(key, |root, path| {
            let file = if_found(root, File::open(path))?;
            file.map(|file| Ok((file.metadata()?.len(), Arc::new(file))))
                .transpose()
        });
        let (object_bytes, file) = opened.await?.ok_or_else(|| StoreError::missing(key))?;
        let Range { start, end } = range.unwrap_or(0..object_bytes);
        let this = self.clone();
        let key = key.to_owned();
        let positions = (start..end).step_by(CHUNK_BYTES as usize);
        let chunks = stream::iter(positions).then(move |position| {
            let this = this.clone();
            let key = key.clone();
            let file = Arc::clone(&file);
            let read = move |_: &Path, _: &Path| -> io::Result<Bytes> {
                let mut chunk = vec![0; CHUNK_BYTES.min(end - position) as usize];
                file.read_exact_at(&mut chunk, position)?;
                Ok(chunk.into())
            };
            async move { this.run(&key, read).await }
        });
        Ok(Body {
            object_bytes,
            chunks: chunks.boxed(),
        })
    }

    async fn delete(&self, key: &str) -> Result<()> {
        self.run(key, remove).await
    }

    async fn list(&self, prefix: &str, listing: Listing, _: Option<String>) -> Result<Page> {
        let first = prefix.to_owned();
        self.run(prefix, move |root, _| list(root, first, listing))
            .await
    }
}

fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// Turns "not found" into `None`, unless the root itself is gone.
fn if_found<T>(root: &Path, result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == Io::NotFound && root.is_dir() => Ok(None),
        other => other.map(Some),
    }
}

/// The directories between the root and `path`, innermost first.
fn folders<'a>(root: &Path, path: &'a Path) -> Vec<&'a Path> {
    let above = path.ancestors().skip(1);
    above.take_while(|folder| *folder != root).collect()
}

fn write(root: &Path, unfinished: &Path, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let folders = folders(root, path);
    for folder in folders.iter().rev() {
        match fs::create_dir(folder) {
            Err(error) if error.kind() == Io::AlreadyExists => {}
            other => other?,
        }
    }
    let mut file = File::create_new(unfinished)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(unfinished, path)?;
    // Another writer may have created a folder without syncing its name yet.
    folders.into_iter().chain([root]).try_for_each(sync)
}

fn remove(root: &Path, path: &Path) -> io::Result<()> {
    let folder = path.parent().unwrap_or(root);
    if if_found(root, fs::remove_file(path))?.is_none() {
        let name = path.file_name().and_then(|name| name.to_str());
        for entry in if_found(root, fs::read_dir(folder))?.into_iter().flatten() {
            let entry = entry?;
            if finished_name(&entry.file_name().to_string_lossy()) == name {
                if_found(root, fs::remove_file(entry.path()))?;
            }
        }
    }
    // Like a prefix in a bucket, a folder is removed with its last object. A write that loses its folder is retried.
    let mut folders = folders(root, path).into_iter();
    let kept = folders.find(|folder| fs::remove_dir(folder).is_err());
    if_found(root, sync(kept.unwrap_or(root))).map(drop)
}

/// The name that an unfinished write was going to have.
fn finished_name(file: &str) -> Option<&str> {
    let (name, random) = file.rsplit_once('#')?;
    (random.len() == 32).then_some(name)
}

fn list(root: &Path, prefix: String, listing: Listing) -> io::Result<Page> {
    let mut page = Page::default();
    let mut open = vec![prefix];
    while let Some(prefix) = open.pop() {
        let folder = root.join(&prefix);
        for entry in if_found(root, fs::read_dir(folder))?.into_iter().flatten() {
            let entry = entry?;
            let file = entry.file_name().to_string_lossy().into_owned();
            // The root may be the root of a file system.
            if prefix.is_empty() && file == "lost+found" {
                continue;
            }
            let Some(metadata) = if_found(root, fs::metadata(entry.path()))? else {
                continue;
            };
            match (metadata.is_dir(), listing) {
                (true, Listing::Folders) => page.folders.push(file),
                (true, _) => open.push(format!("{prefix}{file}/")),
                (false, _) => page.objects.push(ListedObject {
                    name: format!("{prefix}{}", finished_name(&file).unwrap_or(&file)),
                    bytes: metadata.len(),
                    is_unfinished: finished_name(&file).is_some(),
                }),
            }
        }
        if listing == Listing::AnyObject && !page.objects.is_empty() {
            break;
        }
    }
    Ok(page)
}
