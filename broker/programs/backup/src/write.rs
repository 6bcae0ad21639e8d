//! Writes a backup: claims its location, stores its parts, reads them back, and then writes the manifest.

use std::fs::File;
use std::io::{self, Read as _};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use felix_store::ErrorKind;
use futures_util::{Stream, stream};
use tokio::task::JoinSet;

use crate::lease::{Lease, Work};
use crate::location::{self, Options, SCRATCH, UNFINISHED};
use crate::manifest::{
    CHUNKED_PARTS, History, Kind, MANIFEST, Manifest, Part, SHARED_CHUNKS, Source, Summary,
    WHOLE_PARTS,
};
use crate::parts::{CHUNK_BYTES, Cut, Parts};
use crate::pool::Pool;
use crate::prune::{Newest, delete_abandoned, prune, require_last_key};
use crate::read::check_part;
use crate::{Event, Events, Failure, Notice, Phase, Scratch};

/// A backup that is being written.
#[derive(Debug)]
pub struct Writer {
    pub(crate) parts: Parts,
    kind: Kind,
    cluster: Option<String>,
    location: String,
    series: Option<Series>,
    id: String,
    began_at_ms: u64,
    next_part: AtomicUsize,
    /// Whether earlier parts were deleted from the location.
    is_reused: bool,
    history: Option<History>,
    needs_new_format: bool,
    /// A shared lock on the backup's directory, which tells a later run that this one is alive.
    _lock: Option<File>,
    /// An incremental backup's lease, and the task that renews it.
    lease: Option<(Lease, JoinSet<()>)>,
}

/// A backup that has been read back, and lacks only its manifest.
#[derive(Debug)]
pub struct Checked {
    manifest: Manifest,
    /// Whether some history could not be checked without the brokers' key.
    has_unchecked: bool,
}

/// The dated backups that `--keep` maintains.
#[derive(Debug)]
struct Series {
    /// The location that was given.
    parent: String,
    /// This backup's name below `parent`.
    name: String,
    keep: NonZeroUsize,
}

impl Writer {
    /// Claims an empty location, or one with an unfinished backup.
    ///
    /// # Errors
    /// The location holds something else, or the store or the key file cannot be used.
    pub async fn begin(
        to: &str,
        kind: Kind,
        options: &Options,
        events: Events,
    ) -> Result<Self, Failure> {
        let to = location::absolute(to)?;
        let keys = options.keys_for(&to)?;
        events.send(Event::Began(Phase::PreparingLocation));
        if options.is_dated()
            && location::describe(&location::create(&to, &events)?)
                .await?
                .is_some()
        {
            return Err(Failure::NotEmpty(format!(
                "{to} is itself a backup; give --keep or --incremental a location of its own"
            )));
        }
        if options.is_dated() {
            Box::pin(require_last_key(&to, kind, &keys, &events)).await?;
            Box::pin(delete_abandoned(&to, kind, &events)).await?;
        }
        let began_at_ms = felix_process::unix_ms();
        let name = options.dated_name(began_at_ms);
        let location = match options.is_dated() {
            true => location::below(&to, &name),
            false => to.clone(),
        };
        let store = location::create(&location, &events)?;
        let lock = location::directory(&location).map(File::open).transpose()?;
        // If the file system cannot lock it, no later run can lock and delete it either.
        let lock = lock.filter(|lock| lock.lock_shared().is_ok());
        let id = format!("{}{}", location::id_prefix(kind), felix_store::random_id()?);
        let next_part = location::claim(&store, &location, &id).await?;
        let mut parts = Parts::new(store, keys, events);
        let mut lease = None;
        if options.incremental {
            let pool = Pool::new(location::open(&to, &parts.events)?, Vec::new());
            let writing = Lease::new(&pool.parent, Work::Writing, &name);
            writing.await_removals().await?;
            let renewing = writing.keep_renewing();
            lease = Some((writing, renewing));
            pool.survey().await?;
            parts = parts.sharing(pool);
        }
        parts.events.send(Event::Opened);
        Ok(Self {
            needs_new_format: kind != Kind::Cluster || parts.keys.current().is_some(),
            parts,
            lease,
            kind,
            cluster: None,
            location,
            series: options.keep.map(|keep| Series {
                parent: to,
                name,
                keep,
            }),
            id,
            began_at_ms,
            next_part: AtomicUsize::new(next_part),
            is_reused: next_part > 0,
            history: None,
            _lock: lock,
        })
    }

    /// The backup's directory or URL.
    #[must_use]
    pub fn location(&self) -> &str {
        &self.location
    }

    /// Makes a private temporary directory. It is on the backup's disk if the backup is a directory that is not
    /// encrypted, because that disk is the most likely to have room.
    ///
    /// # Errors
    /// The directory cannot be made.
    pub fn scratch(&self) -> Result<Scratch, Failure> {
        let own = location::directory(&self.location);
        match own.filter(|_| self.parts.keys.current().is_none()) {
            Some(root) => {
                std::fs::create_dir_all(root.join(SCRATCH))?;
                Ok(Scratch::new(&root.join(SCRATCH))?)
            }
            None => Ok(Scratch::in_temp_dir()?),
        }
    }

    /// Records which cluster is copied, so that another cluster's `--keep` leaves this backup alone.
    pub fn set_cluster(&mut self, id: Option<&str>) {
        self.cluster = id.map(str::to_owned);
    }

    /// Makes older releases refuse this backup, because its logs may hold records that they do not understand.
    pub const fn refuse_older_releases(&mut self) {
        self.needs_new_format = true;
    }

    /// Deletes the parts written so far, and names the phase that follows.
    ///
    /// # Errors
    /// The store fails, or another backup has taken the location.
    pub async fn restart(&mut self, phase: Phase) -> Result<(), Failure> {
        self.check_claim().await?;
        self.history = None;
        if let Some(pool) = &self.parts.pool {
            pool.forget_parts();
        }
        self.parts.begin(phase);
        self.is_reused |= location::clear(&self.parts.store, &self.location).await? > 0;
        Ok(())
    }

    /// Stores one archive. A shard's archive has the name `RESOURCE/SHARD`, and the ledger's has no name.
    ///
    /// # Errors
    /// The store or the source fails.
    pub async fn add(
        &self,
        shard: Option<String>,
        archive: impl Stream<Item = Result<Bytes, Failure>>,
    ) -> Result<Part, Failure> {
        let (object, holds) = match shard {
            Some(shard) => (format!("shard-{:06}.tar", self.next_number()), shard),
            None => (self.name_of_only("ledger"), "ledger".to_owned()),
        };
        self.write(object, holds, Cut::ByContent, archive).await
    }

    /// Stores the contents of a local directory as one archive.
    ///
    /// # Errors
    /// The store fails, or a file cannot be read.
    pub async fn add_directory(&self, directory: &Path) -> Result<Part, Failure> {
        self.parts.begin(Phase::WritingFiles);
        let (mut reader, writer) = io::pipe()?;
        let directory = PathBuf::from(directory);
        let packing = tokio::task::spawn_blocking(move || {
            let mut tar = tar::Builder::new(writer);
            tar.append_dir_all(".", directory)?;
            tar.finish()
        });
        // The pipe closes with this stream, which ends the packing if the store fails.
        let chunks = stream::iter(std::iter::from_fn(move || {
            let mut chunk = Vec::new();
            match reader.by_ref().take(1 << 20).read_to_end(&mut chunk) {
                Ok(0) => None,
                Ok(_) => Some(Ok(Bytes::from(chunk))),
                Err(error) => Some(Err(Failure::Io(error))),
            }
        }));
        let object = self.name_of_only("files");
        let holds = "the files".to_owned();
        let part = self.write(object, holds, Cut::ByContent, chunks).await?;
        packing.await.map_err(io::Error::from)??;
        Ok(part)
    }

    pub(crate) async fn write(
        &self,
        object: String,
        holds: String,
        cut: Cut,
        source: impl Stream<Item = Result<Bytes, Failure>>,
    ) -> Result<Part, Failure> {
        // A backup holds every tenant's keys, so only this user may read its files.
        rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
        Box::pin(self.parts.write(object, holds, cut, source)).await
    }

    /// The object name for an archive that occurs only once in a backup, such as the ledger's.
    fn name_of_only(&self, kind: &str) -> String {
        match self.is_reused {
            true => format!("{kind}-{:06}.tar", self.next_number()),
            false => format!("{kind}.tar"),
        }
    }

    pub(crate) fn next_number(&self) -> usize {
        self.next_part.fetch_add(1, Ordering::Relaxed)
    }

    /// Reads the archives back, and copies the objects that their logs need from the history store. Call it while
    /// the brokers still hold their logs. With `leave_out`, pieces that no copied log overlaps stay in that store.
    ///
    /// # Errors
    /// [`Failure::HistoryMissing`] if an object is gone.
    pub async fn add_history(
        &mut self,
        archives: &mut [Part],
        source: Source,
        leave_out: bool,
    ) -> Result<(), Failure> {
        source.check_outside(&self.location)?;
        self.parts.begin(Phase::CheckingShards);
        let scratch = self.scratch()?;
        let mut needed = Vec::new();
        for part in archives {
            let lists = check_part(&self.parts, part, CHUNKED_PARTS, self.kind, scratch.path());
            let lists = lists.await;
            if lists.is_err() {
                self.check_claim().await?;
            }
            let lists = lists.map_err(check_failed)?.lists;
            needed.extend(lists.into_iter().flat_map(|file| file.list.objects));
            part.is_checked = true;
        }
        self.history = Some(self.copy_history(source, needed, leave_out).await?);
        Ok(())
    }

    /// The history store that this backup copies from.
    #[must_use]
    pub fn history_source(&self) -> Option<&Source> {
        self.history.as_ref().map(|history| &history.source)
    }

    /// The bytes that this run has uploaded, without those that it found in an incremental backup's location.
    #[must_use]
    pub fn uploaded_bytes(&self) -> u64 {
        self.parts.uploaded_bytes.load(Ordering::Relaxed)
    }

    /// Whether a shared chunk was found missing, damaged or archived. After [`Self::restart`], such chunks are uploaded again.
    #[must_use]
    pub fn has_bad_chunks(&self) -> bool {
        self.parts.pool.as_ref().is_some_and(|it| it.is_suspect())
    }

    /// Calls [`Self::check`] and [`Self::commit`].
    ///
    /// # Errors
    /// Those of both.
    pub async fn finish(mut self, parts: Vec<Part>) -> Result<Summary, Failure> {
        let checked = Box::pin(self.check(parts)).await?;
        Box::pin(self.commit(checked)).await
    }

    /// Reads the parts back as a restore would.
    ///
    /// # Errors
    /// [`Failure::CheckFailed`] if the backup does not read back, or the store fails.
    pub async fn check(&mut self, parts: Vec<Part>) -> Result<Checked, Failure> {
        let is_new = self.needs_new_format
            || self.history.is_some()
            || parts.iter().any(|part| part.bytes > CHUNK_BYTES as u64);
        let mut manifest = Manifest {
            format: if is_new { CHUNKED_PARTS } else { WHOLE_PARTS },
            began_at_ms: self.began_at_ms,
            kind: self.kind,
            cluster: self.cluster.clone(),
            parts,
            history: self.history.take(),
            chunk_list: None,
            sha256: String::new(),
        };
        if let Some(pool) = &self.parts.pool {
            let object = format!("chunks-{:06}", self.next_number());
            manifest.chunk_list = Some(pool.write_list(&self.parts.store, object).await?);
            manifest.format = SHARED_CHUNKS;
        }
        manifest.sha256 = manifest.checksum();
        let scratch = self.scratch()?;
        let checked = crate::read::verify(&self.parts, &manifest, scratch.path()).await;
        drop(scratch);
        self.check_claim().await?;
        let has_unchecked = checked.map_err(check_failed)? > 0;
        if let (Some(pool), Some((lease, _))) = (&self.parts.pool, &self.lease) {
            lease.await_removals().await?;
            pool.check_complete().await?;
        }
        Ok(Checked {
            manifest,
            has_unchecked,
        })
    }

    /// Writes the manifest. Only then does it delete older backups.
    ///
    /// # Errors
    /// The store fails.
    pub async fn commit(mut self, checked: Checked) -> Result<Summary, Failure> {
        let Checked {
            manifest,
            has_unchecked,
        } = checked;
        let store = &self.parts.store;
        let keys = &self.parts.keys;
        store.put(MANIFEST, manifest.encode(keys)?.into()).await?;
        let written = crate::read::manifest(&self.parts).await;
        let summary = written.map_err(check_failed)?.summary(keys.current());
        self.release().await?;
        if let Some((lease, mut renewing)) = self.lease.take() {
            renewing.shutdown().await;
            lease.end().await?;
        }
        if let Some(Series { parent, name, keep }) = &self.series {
            let objects = manifest.history.as_ref().map(|history| &history.objects);
            let newest = Newest {
                name,
                summary: &summary,
                keys,
                unchecked: objects.filter(|_| has_unchecked),
            };
            let events = &self.parts.events;
            let pruned = Box::pin(prune(parent, *keep, &newest, events)).await;
            pruned.inspect_err(|_| {
                events.notify(Notice::NotPruned {
                    location: &self.location,
                });
            })?;
        }
        Ok(summary)
    }

    /// Fails if another backup has claimed the location, because that backup deletes this one's parts.
    pub(crate) async fn check_claim(&self) -> Result<(), Failure> {
        let mark = location::find(&self.parts.store, UNFINISHED).await?;
        if mark.as_deref() == Some(self.id.as_bytes()) {
            return Ok(());
        }
        Err(Failure::NotEmpty(format!(
            "another backup has taken {}; run one at a time",
            self.location
        )))
    }

    /// Removes the mark of an unfinished backup.
    async fn release(&self) -> Result<(), Failure> {
        self.parts.end();
        if let Some(root) = location::directory(&self.location) {
            // Most backups have no such directory.
            let _ = std::fs::remove_dir(root.join(SCRATCH));
        }
        match self.parts.store.delete(UNFINISHED).await {
            // A manifest makes a backup complete, with or without the mark.
            Err(error) if error.kind() == ErrorKind::Denied => {
                let location = &location::below(&self.location, UNFINISHED);
                let error = &error;
                self.parts
                    .events
                    .notify(Notice::NotDeleted { location, error });
                Ok(())
            }
            deleted => Ok(deleted?),
        }
    }
}

fn check_failed(failure: Failure) -> Failure {
    if let Failure::Damaged(why) = failure {
        Failure::CheckFailed(why)
    } else {
        Failure::CheckFailed(failure.to_string())
    }
}
