//! Tests new logs on a disk that ignores case, as a Mac's does.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use felix_journal::disk::Boot;
use felix_journal::{
    Completions, Disk, DiskFile, Entry, Journal, JournalOptions, LogOptions, OpenRefused, SimDisk,
    Space, SyncMode, WriteFailure, durable,
};
use felix_model::Offset;

/// A namespace's directory, and one that differs from it only in case.
const TWINS: [(&str, &str); 2] = [
    ("/streams/Acme/shop", "/streams/acme/shop"),
    ("/caches/acme/Shop", "/caches/acme/shop"),
];

#[test]
fn a_new_log_replaces_an_empty_directory_that_differs_only_in_case() {
    for (old, new) in TWINS {
        let disk = SimDisk::new(1);
        durable::create_dirs(&disk, Path::new(old)).unwrap();
        open_in(&disk, new, "orders@2").unwrap();
        disk.list(Path::new(old)).unwrap_err();
        disk.list(&Path::new(new).join("orders@2")).unwrap();
    }
}

#[test]
fn a_new_log_never_joins_the_logs_of_a_name_that_differs_only_in_case() {
    for (old, new) in TWINS {
        let disk = SimDisk::new(1);
        open_in(&disk, old, "orders@1").unwrap();
        let refused = open_in(&disk, new, "orders@2").unwrap_err();
        assert!(refused.to_string().contains("ignores case"), "{refused}");
        assert_eq!(disk.list(Path::new(old)).unwrap().len(), 1);
        // An earlier release may have stored a log under the other spelling.
        open_in(&disk, new, "orders@1").unwrap();
    }
}

/// Opens and closes a log while the disk ignores case.
fn open_in(disk: &SimDisk, namespace: &str, name: &str) -> Result<(), OpenRefused> {
    let disk = Arc::new(CaselessDisk(disk.clone()));
    let journal = Journal::start(disk, Path::new("/"), JournalOptions::default())?;
    let dir = Path::new(namespace).join(name).join("0/data");
    journal
        .open_log(&dir, LogOptions::default(), SyncMode::None, Arc::new(Deaf))
        .map(drop)
}

struct Deaf;

impl Completions for Deaf {
    fn written(&self, _end: Offset) {}

    fn flushed(&self, _end: Offset) {}

    fn failed(&self, _from: Offset, _why: WriteFailure) {}
}

/// Keeps the spelling with which a name was created, and finds the name by any spelling.
#[derive(Debug)]
struct CaselessDisk(SimDisk);

impl CaselessDisk {
    /// The stored spelling of an absolute path.
    fn stored(&self, path: &Path) -> PathBuf {
        let mut stored = PathBuf::from("/");
        for name in path.iter().skip(1) {
            let entries = self.0.list(&stored).unwrap_or_default();
            match entries
                .iter()
                .find(|it| name.eq_ignore_ascii_case(&it.name))
            {
                Some(entry) => stored.push(&entry.name),
                None => stored.push(name),
            }
        }
        stored
    }
}

impl Disk for CaselessDisk {
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.0.open(&self.stored(path))
    }

    fn open_read_only(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.0.open_read_only(&self.stored(path))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.0.create(&self.stored(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(&self.stored(from), &self.stored(to))
    }

    fn unlink(&self, path: &Path) -> io::Result<()> {
        self.0.unlink(&self.stored(path))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<Entry>> {
        self.0.list(&self.stored(dir))
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.0.create_dir(&self.stored(path))
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.0.remove_dir(&self.stored(path))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.sync_dir(&self.stored(dir))
    }

    fn space(&self, dir: &Path) -> io::Result<Space> {
        self.0.space(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.0.lock(&self.stored(path))
    }

    fn boot(&self) -> Option<Boot> {
        self.0.boot()
    }
}
