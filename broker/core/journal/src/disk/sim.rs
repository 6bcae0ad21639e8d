//! An in-memory disk for tests. It loses, tears and reorders unsynced writes, injects faults, and can fill up.
//!
//! It is deterministic: the same calls and seeds give the same bytes. In a power cut:
//! * each unsynced write is lost, kept, or torn at 512-byte sectors, so a later write can survive an earlier one; lost
//!   sectors inside the file read as zeros;
//! * each unsynced directory entry is lost or kept;
//! * synced data is never changed.
//!
//! A power cut or a kill invalidates every open handle.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use super::{Boot, Disk, DiskFile, Entry, Space};

mod crash;
mod file;
mod node;
mod random;
mod tree;

use file::SimFile;
use node::{Link, Node, NodeId};
use parking_lot::{Mutex, MutexGuard};
use random::Random;

/// The kind of a disk call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CallKind {
    /// Opening an existing file.
    Open,
    /// Reading from a file.
    Read,
    /// Listing a directory.
    List,
    /// Creating a file.
    Create,
    /// Writing to a file.
    Write,
    /// Changing a file's length.
    SetLen,
    /// Reserving space.
    Reserve,
    /// Syncing a file.
    Sync,
    /// Renaming.
    Rename,
    /// Removing a file's name.
    Unlink,
    /// Creating a directory.
    CreateDir,
    /// Removing a directory.
    RemoveDir,
    /// Syncing a directory.
    SyncDir,
}

impl CallKind {
    /// Whether the call changes the disk. Only such calls are numbered and can be made to fail.
    #[must_use]
    pub fn changes(self) -> bool {
        !matches!(self, Self::Open | Self::Read | Self::List)
    }
}

/// A disk call, as it is passed to a [`Hook`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    pub kind: CallKind,
    /// The file or directory. For a rename, the new name.
    pub path: PathBuf,
    /// The call's number, from 0. Only calls that change the disk are counted, so a read shares its number with the
    /// next such call.
    pub number: u64,
}

/// How a call is made to fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// An input/output error. A failed write may have written part of its bytes; a failed sync drops the unsynced
    /// bytes, as Linux does, so that a second sync succeeds without them.
    Io,
    /// No space left.
    Full,
    /// The error that an overlay file system returns for renaming a directory of a lower layer.
    CrossesDevices,
    /// The machine stops in the middle of this call. Every later call fails until [`SimDisk::power_cut`] or
    /// [`SimDisk::kill`].
    Crash,
}

/// Runs before every call, with no lock held. It may record the call, or sleep to simulate a slow disk.
pub type Hook = Arc<dyn Fn(&Call) + Send + Sync>;

/// The simulated disk. Clones share it.
#[derive(Clone)]
pub struct SimDisk {
    inner: Arc<Mutex<Inner>>,
}

impl fmt::Debug for SimDisk {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let inner = self.guard();
        formatter
            .debug_struct("SimDisk")
            .field("calls", &inner.calls)
            .field("epoch", &inner.epoch)
            .finish_non_exhaustive()
    }
}

struct Inner {
    nodes: BTreeMap<NodeId, Node>,
    next_node: NodeId,
    random: Random,
    calls: u64,
    faults: BTreeMap<u64, Fault>,
    faults_by_kind: BTreeMap<CallKind, Fault>,
    read_faults: Vec<PathBuf>,
    capacity: u64,
    /// Increases with each kill or power cut. File handles that were opened in an earlier epoch are invalid.
    epoch: u64,
    stopped: bool,
    /// The number of power cuts so far, which [`Disk::boot`] returns as the boot id.
    boots: u64,
    locks: BTreeMap<PathBuf, Weak<dyn DiskFile>>,
    hook: Option<Hook>,
    ignores_sync: Option<SyncFilter>,
}

type SyncFilter = Arc<dyn Fn(&Path) -> bool + Send + Sync>;

impl Inner {
    fn ignores_sync(&self, path: &Path) -> bool {
        self.ignores_sync.as_ref().is_some_and(|it| it(path))
    }
}

/// The root directory's node.
const ROOT: NodeId = 0;

impl SimDisk {
    /// An empty disk of 1 TiB whose random choices come from `seed`.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let nodes = BTreeMap::from([(ROOT, Node::directory())]);
        Self {
            inner: Arc::new(Mutex::new(Inner {
                nodes,
                next_node: ROOT + 1,
                random: Random::new(seed),
                calls: 0,
                faults: BTreeMap::new(),
                faults_by_kind: BTreeMap::new(),
                read_faults: Vec::new(),
                capacity: 1 << 40,
                epoch: 0,
                stopped: false,
                boots: 0,
                locks: BTreeMap::new(),
                hook: None,
                ignores_sync: None,
            })),
        }
    }

    /// How many calls have changed the disk, which is also the number of the next one.
    #[must_use]
    pub fn calls(&self) -> u64 {
        self.guard().calls
    }

    /// Makes the call with this number fail; see [`SimDisk::calls`].
    pub fn fail(&self, number: u64, fault: Fault) {
        self.guard().faults.insert(number, fault);
    }

    /// Makes the next call of this kind fail. Unlike a call's number, that does not depend on what other threads do.
    pub fn fail_next(&self, kind: CallKind, fault: Fault) {
        self.guard().faults_by_kind.insert(kind, fault);
    }

    /// Cancels all pending faults.
    pub fn heal(&self) {
        let mut inner = self.guard();
        inner.faults.clear();
        inner.faults_by_kind.clear();
        inner.read_faults.clear();
    }

    /// Makes every read of a file or a directory fail, until [`SimDisk::heal`].
    pub fn fail_reads(&self, path: &Path) {
        self.guard().read_faults.push(path.to_path_buf());
    }

    /// Sets the disk's capacity in bytes. Writes beyond it fail as on a full disk.
    pub fn full(&self, capacity: u64) {
        self.guard().capacity = capacity;
    }

    /// Sets or clears the hook that runs before every call.
    pub fn set_hook(&self, hook: Option<Hook>) {
        self.guard().hook = hook;
    }

    /// Makes the syncs of matching files and directories succeed without effect, to show that a test needs them.
    pub fn ignore_syncs(&self, matches: impl Fn(&Path) -> bool + Send + Sync + 'static) {
        self.guard().ignores_sync = Some(Arc::new(matches));
    }

    /// Flips one bit of a file, both in its synced bytes and in the bytes that a process reads.
    ///
    /// # Errors
    /// `NotFound` when there is no such file; `UnexpectedEof` when it is shorter.
    pub fn flip(&self, path: &Path, byte: u64, bit: u8) -> io::Result<()> {
        let mut inner = self.guard();
        let id = inner.find(path)?;
        inner.node_mut(id)?.flip(byte, bit)
    }

    /// Simulates killing the process. All writes stay, synced or not, and open handles become invalid.
    pub fn kill(&self) {
        let mut inner = self.guard();
        inner.epoch += 1;
        inner.stopped = false;
        inner.locks.clear();
    }

    /// Simulates a power cut. `seed` decides which unsynced bytes and directory entries are lost, kept or torn. Open
    /// handles become invalid.
    pub fn power_cut(&self, seed: u64) {
        let mut inner = self.guard();
        let mut random = Random::new(seed);
        crash::power_cut(&mut inner.nodes, ROOT, &mut random);
        inner.epoch += 1;
        inner.boots += 1;
        inner.stopped = false;
        inner.locks.clear();
        inner.faults.clear();
        inner.faults_by_kind.clear();
    }

    /// An independent copy of the disk in its current state.
    #[must_use]
    pub fn fork(&self) -> Self {
        let inner = self.guard();
        Self {
            inner: Arc::new(Mutex::new(Inner {
                nodes: inner.nodes.clone(),
                next_node: inner.next_node,
                random: inner.random.clone(),
                calls: inner.calls,
                faults: inner.faults.clone(),
                faults_by_kind: inner.faults_by_kind.clone(),
                read_faults: inner.read_faults.clone(),
                capacity: inner.capacity,
                epoch: inner.epoch,
                stopped: inner.stopped,
                boots: inner.boots,
                locks: BTreeMap::new(),
                hook: None,
                ignores_sync: inner.ignores_sync.clone(),
            })),
        }
    }

    /// The bytes of a file as a process would read them now.
    ///
    /// # Errors
    /// `NotFound` when there is no such file.
    pub fn contents(&self, path: &Path) -> io::Result<Vec<u8>> {
        let inner = self.guard();
        let id = inner.find(path)?;
        Ok(inner.node(id)?.bytes()?.to_vec())
    }

    fn guard(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    /// Runs the hook, counts the call, and returns the fault to inject, if any.
    fn enter(
        &self,
        kind: CallKind,
        path: &Path,
        epoch: Option<u64>,
    ) -> io::Result<(MutexGuard<'_, Inner>, Option<Fault>)> {
        let hook = self.guard().hook.clone();
        if let Some(hook) = hook {
            let number = self.guard().calls;
            hook(&Call {
                kind,
                path: path.to_path_buf(),
                number,
            });
        }
        let mut inner = self.guard();
        if inner.stopped || epoch.is_some_and(|epoch| epoch != inner.epoch) {
            return Err(io::Error::other("the machine has stopped"));
        }
        if !kind.changes() {
            if kind != CallKind::Open && inner.read_faults.iter().any(|bad| bad == path) {
                return Err(io_error());
            }
            return Ok((inner, None));
        }
        let number = inner.calls;
        inner.calls += 1;
        let fault = inner.faults.remove(&number);
        let fault = fault.or_else(|| inner.faults_by_kind.remove(&kind));
        if fault == Some(Fault::Crash) {
            inner.stopped = true;
        }
        Ok((inner, fault))
    }

    /// Like [`SimDisk::enter`], for calls that take effect completely or not at all.
    fn enter_whole(&self, kind: CallKind, path: &Path) -> io::Result<MutexGuard<'_, Inner>> {
        let (mut inner, fault) = self.enter(kind, path, None)?;
        match fault {
            None => Ok(inner),
            // The seed decides whether a call that the crash interrupted takes effect.
            Some(Fault::Crash) if inner.random.coin() => Ok(inner),
            Some(fault) => Err(fault.error()),
        }
    }

    fn handle(&self, inner: &Inner, id: NodeId, path: &Path, writable: bool) -> Arc<dyn DiskFile> {
        Arc::new(SimFile {
            disk: self.clone(),
            id,
            path: path.to_path_buf(),
            epoch: inner.epoch,
            writable,
        })
    }
}

impl Fault {
    fn error(self) -> io::Error {
        match self {
            Self::Io => io_error(),
            Self::Full => io::Error::from(io::ErrorKind::StorageFull),
            Self::CrossesDevices => io::Error::from(io::ErrorKind::CrossesDevices),
            Self::Crash => io::Error::other("the machine has stopped"),
        }
    }
}

fn io_error() -> io::Error {
    io::Error::other("input/output error")
}

impl Disk for SimDisk {
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let (inner, _) = self.enter(CallKind::Open, path, None)?;
        let id = inner.find(path)?;
        inner.node(id)?.bytes()?;
        Ok(self.handle(&inner, id, path, true))
    }

    fn open_read_only(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let (inner, _) = self.enter(CallKind::Open, path, None)?;
        let id = inner.find(path)?;
        inner.node(id)?.bytes()?;
        Ok(self.handle(&inner, id, path, false))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let mut inner = self.enter_whole(CallKind::Create, path)?;
        let id = inner.add(path, Node::file())?;
        Ok(self.handle(&inner, id, path, true))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut inner = self.enter_whole(CallKind::Rename, to)?;
        let id = inner.find(from)?;
        let (from_dir, from_name) = inner.split(from)?;
        let (to_dir, to_name) = inner.split(to)?;
        if from_dir == to_dir {
            return inner.node_mut(to_dir)?.link(Link::Rename {
                from: from_name,
                to: to_name,
                id,
            });
        }
        inner
            .node_mut(to_dir)?
            .link(Link::Add { name: to_name, id })?;
        inner
            .node_mut(from_dir)?
            .link(Link::Remove { name: from_name })
    }

    fn unlink(&self, path: &Path) -> io::Result<()> {
        let mut inner = self.enter_whole(CallKind::Unlink, path)?;
        let id = inner.find(path)?;
        inner.node(id)?.bytes()?;
        let (dir, name) = inner.split(path)?;
        inner.node_mut(dir)?.link(Link::Remove { name })
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<Entry>> {
        let (inner, _) = self.enter(CallKind::List, dir, None)?;
        let id = inner.find(dir)?;
        let mut entries = Vec::new();
        for (name, id) in inner.node(id)?.entries()? {
            let node = inner.node(*id)?;
            let bytes = node.bytes().map_or(0, |bytes| bytes.len() as u64);
            entries.push(Entry {
                name: name.clone(),
                is_dir: node.is_dir(),
                bytes,
            });
        }
        Ok(entries)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        let mut inner = self.enter_whole(CallKind::CreateDir, path)?;
        inner.add(path, Node::directory()).map(|_| ())
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        let mut inner = self.enter_whole(CallKind::RemoveDir, path)?;
        let id = inner.find(path)?;
        if !inner.node(id)?.entries()?.is_empty() {
            return Err(io::Error::from(io::ErrorKind::DirectoryNotEmpty));
        }
        let (dir, name) = inner.split(path)?;
        inner.node_mut(dir)?.link(Link::Remove { name })
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let (mut inner, fault) = self.enter(CallKind::SyncDir, dir, None)?;
        let id = inner.find(dir)?;
        match fault {
            None if inner.ignores_sync(dir) => {}
            None => inner.node_mut(id)?.sync(),
            Some(Fault::Crash) if inner.random.coin() => inner.node_mut(id)?.sync(),
            Some(fault) => return Err(fault.error()),
        }
        if inner.stopped {
            Err(Fault::Crash.error())
        } else {
            Ok(())
        }
    }

    fn space(&self, _dir: &Path) -> io::Result<Space> {
        let inner = self.guard();
        let used = inner.used();
        Ok(Space {
            total: inner.capacity,
            available: inner.capacity.saturating_sub(used),
        })
    }

    fn lock(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let file = match self.create(path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => self.open(path)?,
            other => other?,
        };
        let mut inner = self.guard();
        if inner
            .locks
            .get(path)
            .is_some_and(|held| held.strong_count() > 0)
        {
            return Err(io::Error::from(io::ErrorKind::WouldBlock));
        }
        inner
            .locks
            .insert(path.to_path_buf(), Arc::downgrade(&file));
        Ok(file)
    }

    fn boot(&self) -> Option<Boot> {
        Some(u128::from(self.guard().boots).to_be_bytes())
    }
}
