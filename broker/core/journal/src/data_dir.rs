//! A data directory belongs to one node of one cluster, and to one process at a time.
//!
//! ```text
//! <root>/lock                                                        locked while a process uses it
//! <root>/identity.json                                               format, cluster, node
//! <root>/write-ahead.0, write-ahead.1                                the newest records of many logs
//! <root>/streams/<tenant>/<namespace>/<stream>@<incarnation>/<shard>/data/    one log
//! <root>/streams/<tenant>/<namespace>/<stream>@<incarnation>/<shard>/group/   its group log
//! <root>/caches/<tenant>/<namespace>/<cache>@<incarnation>/<shard>/data/      one log
//! <root>/caches/<tenant>/<namespace>/<cache>@<incarnation>/<shard>/index      its saved index, to start faster
//! ```

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use felix_model::{CacheId, ClusterId, Incarnation, NodeId, ShardIndex, StreamId};
use serde::{Deserialize, Serialize};

use crate::disk::{Disk, DiskError, DiskFile, IoContext};
use crate::{durable, spare};

/// The newest layout version that this build reads. In version 2, records may be only in the write-ahead files.
pub const FORMAT_VERSION: u32 = 2;

/// The layout version of a new directory, which earlier releases can read too; see [`raise_format`].
const FIRST_FORMAT: u32 = 1;

/// The file that a cluster's restore leaves in a new data directory. It names the directory's share of the backup, and
/// lets any node claim the directory.
pub const RESTORED_SHARE: &str = "restored-share.json";

const LOCK: &str = "lock";
const IDENTITY: &str = "identity.json";
pub(crate) const STREAMS: &str = "streams";
const GROUP_LOG: &str = "group";
pub(crate) const CACHES: &str = "caches";

/// The longest stream name that fits in a directory name together with its `@<incarnation>` suffix. A longer name is
/// split over two directories: `<first part>+/<rest>@<incarnation>`.
const NAME_PART_BYTES: usize = 234;

/// The directory that a file system creates in its own root.
const FILE_SYSTEM_OWN: &str = "lost+found";

/// The node and cluster that own a data directory, and its format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Identity {
    /// Version of the layout; see [`FORMAT_VERSION`].
    pub format: u32,
    pub cluster: ClusterId,
    pub node: NodeId,
}

/// Why a data directory was not opened. Nothing in it was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DataDirRefused {
    /// Another process holds the lock.
    #[error("{} is in use by another process", root.display())]
    InUse {
        /// The directory.
        root: PathBuf,
    },
    /// The directory belongs to another cluster or node.
    #[error(
        "{} belongs to node {} of cluster {}, not to node {node} of cluster {cluster}",
        root.display(), found.node, found.cluster
    )]
    Foreign {
        /// The directory.
        root: PathBuf,
        /// The identity stored in the directory.
        found: Identity,
        /// The cluster of this process.
        cluster: ClusterId,
        /// The node of this process.
        node: NodeId,
    },
    /// A newer build wrote the directory.
    #[error("{} has format {found}; this build reads up to {supported}: start the newer build", root.display())]
    Newer {
        /// The directory.
        root: PathBuf,
        /// Its format.
        found: u32,
        /// The newest format that this build can read.
        supported: u32,
    },
    /// The directory holds files but no identity file.
    #[error("{} holds {entry:?} but no {IDENTITY}: it is not a data directory, or has lost its identity. A broker whose shards all have other copies can start with an empty directory instead", root.display())]
    NoIdentity {
        /// The directory.
        root: PathBuf,
        /// One of the files.
        entry: String,
    },
    /// The directory's identity file cannot be parsed.
    #[error("cannot parse {}: {why}", file.display())]
    Unreadable {
        file: PathBuf,
        /// The parse error.
        why: String,
    },
    /// The disk failed.
    #[error(transparent)]
    Io(#[from] DiskError),
}

/// A data directory that this process has locked. The lock is released on drop, or when the process dies.
#[derive(Debug)]
pub struct DataDir {
    root: PathBuf,
    identity: Identity,
    _lock: Arc<dyn DiskFile>,
}

/// A log found in a data directory.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogLocation {
    pub stream: StreamId,
    /// The stream's incarnation.
    pub incarnation: Incarnation,
    pub shard: ShardIndex,
    /// The log's directory.
    pub dir: PathBuf,
}

/// The log of a cache's shard, found in a data directory.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CacheLocation {
    pub cache: CacheId,
    pub incarnation: Incarnation,
    pub shard: ShardIndex,
    /// The log's directory.
    pub dir: PathBuf,
}

impl DataDir {
    /// Locks a data directory and checks that it belongs to this node. Initialises an empty or missing one.
    pub fn open(
        disk: &dyn Disk,
        root: &Path,
        cluster: &ClusterId,
        node: &NodeId,
    ) -> Result<Self, DataDirRefused> {
        durable::create_dirs(disk, root)?;
        let lock_path = root.join(LOCK);
        let lock = match disk.lock(&lock_path) {
            Ok(lock) => lock,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                return Err(DataDirRefused::InUse {
                    root: root.to_path_buf(),
                });
            }
            Err(error) => return Err(DiskError::new("lock", &lock_path, &error).into()),
        };
        let file = root.join(IDENTITY);
        let identity = match spare::read(disk, &file, is_damaged)? {
            Some(bytes) => {
                let identity = check(parse_identity(root, &bytes)?, root, cluster, node)?;
                spare::refresh(disk, &file, &bytes);
                identity
            }
            None => claim(disk, root, cluster, node)?,
        };
        Ok(Self {
            root: root.to_path_buf(),
            identity,
            _lock: lock,
        })
    }

    /// The directory.
    #[must_use]
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The directory's owner and format.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The path of a shard's log, which need not exist yet.
    #[must_use]
    pub fn log_dir(
        &self,
        stream: &StreamId,
        incarnation: Incarnation,
        shard: ShardIndex,
    ) -> PathBuf {
        log_dir(&self.root, stream, incarnation, shard)
    }

    /// Lists the streams' logs in order. Logs a warning for each directory whose name does not fit the layout.
    pub fn logs(&self, disk: &dyn Disk) -> Result<Vec<LogLocation>, DiskError> {
        logs(disk, &self.root)
    }
}

/// Reads a data directory's identity without locking it. `None` if there is no identity file.
pub fn read_identity(disk: &dyn Disk, root: &Path) -> Result<Option<Identity>, DataDirRefused> {
    let bytes = spare::read(disk, &root.join(IDENTITY), is_damaged)?;
    bytes.map(|bytes| parse_identity(root, &bytes)).transpose()
}

/// Rewrites the identity file if it was removed while the directory is in use. Without the file, the broker could not
/// restart.
pub fn keep_identity(
    disk: &dyn Disk,
    root: &Path,
    identity: &Identity,
) -> Result<(), DataDirRefused> {
    if durable::read(disk, &root.join(IDENTITY))?.is_some() {
        return Ok(());
    }
    tracing::error!(root = %root.display(), "files were removed from the data directory; rewriting {IDENTITY}");
    durable::create_dirs(disk, root)?;
    write_identity(disk, root, identity)
}

/// Gives a directory in use the newest format, which earlier releases refuse. Call it before
/// [`crate::Journal::use_write_ahead`], because after a power cut they would open its logs without the newest records.
pub fn raise_format(
    disk: &dyn Disk,
    root: &Path,
    identity: &mut Identity,
) -> Result<(), DataDirRefused> {
    if identity.format < FORMAT_VERSION {
        let raised = Identity {
            format: FORMAT_VERSION,
            ..identity.clone()
        };
        write_identity(disk, root, &raised)?;
        *identity = raised;
    }
    Ok(())
}

fn is_damaged(file: &[u8], spare: &[u8]) -> bool {
    spare::is_near(file, spare) || serde_json::from_slice::<Format>(file).is_err()
}

fn parse_identity(root: &Path, bytes: &[u8]) -> Result<Identity, DataDirRefused> {
    let file = root.join(IDENTITY);
    // Parse only the format version first. A newer build may have added fields that would make the full parse fail.
    let format: Format =
        serde_json::from_slice(bytes).map_err(|error| DataDirRefused::Unreadable {
            file: file.clone(),
            why: error.to_string(),
        })?;
    if format.format > FORMAT_VERSION {
        return Err(DataDirRefused::Newer {
            root: root.to_path_buf(),
            found: format.format,
            supported: FORMAT_VERSION,
        });
    }
    serde_json::from_slice(bytes).map_err(|error| DataDirRefused::Unreadable {
        file,
        why: error.to_string(),
    })
}

/// The path of a shard's log under `root`, which need not exist yet.
#[must_use]
pub fn log_dir(
    root: &Path,
    stream: &StreamId,
    incarnation: Incarnation,
    shard: ShardIndex,
) -> PathBuf {
    let StreamId {
        tenant,
        namespace,
        stream,
    } = stream;
    let stream = match stream.as_str().split_at_checked(NAME_PART_BYTES) {
        Some((first, rest)) if !rest.is_empty() => format!("{first}+/{rest}"),
        _ => stream.to_string(),
    };
    root.join(STREAMS)
        .join(tenant.as_ref() as &str)
        .join(namespace.as_ref() as &str)
        .join(format!("{stream}@{incarnation}"))
        .join(shard.to_string())
        .join("data")
}

/// The path of a shard's group log under `root`, which need not exist yet.
#[must_use]
pub fn group_log_dir(
    root: &Path,
    stream: &StreamId,
    incarnation: Incarnation,
    shard: ShardIndex,
) -> PathBuf {
    group_log_beside(&log_dir(root, stream, incarnation, shard))
}

/// The path of a shard's group log, which holds its consumer groups' state, given the path of its data log.
#[must_use]
pub fn group_log_beside(log_dir: &Path) -> PathBuf {
    log_dir.with_file_name(GROUP_LOG)
}

/// Whether a log under `root` belongs to one of the broker's own streams.
#[must_use]
pub fn is_internal(root: &Path, log_dir: &Path) -> bool {
    let tenant = StreamId::kafka_groups().tenant;
    log_dir.starts_with(root.join(STREAMS).join(tenant.as_ref() as &str))
}

/// The group logs under `root`, in the order of [`logs`].
pub fn group_logs(disk: &dyn Disk, root: &Path) -> Result<Vec<LogLocation>, DiskError> {
    let mut found = Vec::new();
    for place in logs(disk, root)? {
        let dir = group_log_beside(&place.dir);
        if !directories_or_files(disk, &dir)?.is_empty() {
            found.push(LogLocation { dir, ..place });
        }
    }
    Ok(found)
}

/// The path of a cache shard's log under `root`, which need not exist yet.
#[must_use]
pub fn cache_log_dir(
    root: &Path,
    cache: &CacheId,
    incarnation: Incarnation,
    shard: ShardIndex,
) -> PathBuf {
    let CacheId {
        tenant,
        namespace,
        cache,
    } = cache;
    root.join(CACHES)
        .join(tenant.as_ref() as &str)
        .join(namespace.as_ref() as &str)
        .join(format!("{cache}@{incarnation}"))
        .join(shard.to_string())
        .join("data")
}

/// The logs under `root`, in order; see [`DataDir::logs`].
pub fn logs(disk: &dyn Disk, root: &Path) -> Result<Vec<LogLocation>, DiskError> {
    walk(disk, &root.join(STREAMS), place)
}

/// Lists the caches' logs under `root` in order. Logs a warning for each directory whose name does not fit the layout.
pub fn cache_logs(disk: &dyn Disk, root: &Path) -> Result<Vec<CacheLocation>, DiskError> {
    walk(disk, &root.join(CACHES), cache_place)
}

/// Parses the four directory names of a log (tenant, namespace, resource, shard) and its path into a location.
type ParsePath<T> = fn(&str, &str, &str, &str, &Path) -> Option<T>;

fn walk<T: Ord>(disk: &dyn Disk, top: &Path, place: ParsePath<T>) -> Result<Vec<T>, DiskError> {
    let mut found = Vec::new();
    for tenant in directories(disk, top)? {
        for namespace in directories(disk, &top.join(&tenant))? {
            let in_namespace = top.join(&tenant).join(&namespace);
            for name in resource_directories(disk, &in_namespace)? {
                for shard in directories(disk, &in_namespace.join(&name))? {
                    let dir = in_namespace.join(&name).join(&shard).join("data");
                    match place(&tenant, &namespace, &name, &shard, &dir) {
                        Some(place) if !directories_or_files(disk, &dir)?.is_empty() => {
                            found.push(place)
                        }
                        Some(_) => {}
                        None => {
                            tracing::warn!(dir = %dir.display(), "skipping a directory that is not named like a log")
                        }
                    }
                }
            }
        }
    }
    found.sort();
    Ok(found)
}

/// The paths of the streams or caches in a namespace's directory, relative to it.
fn resource_directories(disk: &dyn Disk, namespace: &Path) -> Result<Vec<String>, DiskError> {
    let mut paths = Vec::new();
    for name in directories(disk, namespace)? {
        if name.ends_with('+') {
            let below = directories(disk, &namespace.join(&name))?;
            paths.extend(below.iter().map(|rest| format!("{name}/{rest}")));
        } else {
            paths.push(name);
        }
    }
    Ok(paths)
}

fn cache_place(
    tenant: &str,
    namespace: &str,
    cache: &str,
    shard: &str,
    dir: &Path,
) -> Option<CacheLocation> {
    let (cache, incarnation) = cache.rsplit_once('@')?;
    Some(CacheLocation {
        cache: CacheId {
            tenant: tenant.parse().ok()?,
            namespace: namespace.parse().ok()?,
            cache: cache.parse().ok()?,
        },
        incarnation: Incarnation(incarnation.parse().ok()?),
        shard: ShardIndex(shard.parse().ok()?),
        dir: dir.to_path_buf(),
    })
}

fn place(
    tenant: &str,
    namespace: &str,
    stream: &str,
    shard: &str,
    dir: &Path,
) -> Option<LogLocation> {
    let (stream, incarnation) = stream.rsplit_once('@')?;
    Some(LogLocation {
        stream: StreamId::on_disk(tenant, namespace, &stream.replace("+/", "")).ok()?,
        incarnation: Incarnation(incarnation.parse().ok()?),
        shard: ShardIndex(shard.parse().ok()?),
        dir: dir.to_path_buf(),
    })
}

fn directories(disk: &dyn Disk, dir: &Path) -> Result<Vec<String>, DiskError> {
    let entries = directories_or_files(disk, dir)?;
    Ok(entries
        .into_iter()
        .filter(|entry| entry.is_dir)
        .map(|entry| entry.name)
        .collect())
}

fn directories_or_files(disk: &dyn Disk, dir: &Path) -> Result<Vec<crate::disk::Entry>, DiskError> {
    match disk.list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        other => other.doing("list", dir),
    }
}

/// Only the version field of the identity file.
#[derive(Deserialize)]
struct Format {
    format: u32,
}

fn check(
    found: Identity,
    root: &Path,
    cluster: &ClusterId,
    node: &NodeId,
) -> Result<Identity, DataDirRefused> {
    if found.cluster == *cluster && found.node == *node {
        return Ok(found);
    }
    Err(DataDirRefused::Foreign {
        root: root.to_path_buf(),
        found,
        cluster: cluster.clone(),
        node: node.clone(),
    })
}

/// Writes this node's identity into an empty directory, or restores a missing identity file from its spare copy.
fn claim(
    disk: &dyn Disk,
    root: &Path,
    cluster: &ClusterId,
    node: &NodeId,
) -> Result<Identity, DataDirRefused> {
    let entries = disk.list(root).doing("list", root)?;
    let unfinished = format!("{IDENTITY}{}", durable::TEMPORARY);
    let ours = [LOCK, FILE_SYSTEM_OWN, unfinished.as_str()];
    if let Some(bytes) = spare::read_spare(disk, &root.join(IDENTITY))? {
        let identity = check(parse_identity(root, &bytes)?, root, cluster, node)?;
        tracing::warn!(root = %root.display(), "{IDENTITY} is missing; restoring it from its spare copy");
        durable::replace(disk, &root.join(IDENTITY), &bytes)?;
        return Ok(identity);
    }
    let is_restored = entries.iter().any(|entry| entry.name == RESTORED_SHARE);
    if let Some(foreign) = entries
        .into_iter()
        .find(|entry| !is_restored && !ours.contains(&entry.name.as_str()))
    {
        return Err(DataDirRefused::NoIdentity {
            root: root.to_path_buf(),
            entry: foreign.name,
        });
    }
    let identity = Identity {
        format: FIRST_FORMAT,
        cluster: cluster.clone(),
        node: node.clone(),
    };
    write_identity(disk, root, &identity)?;
    Ok(identity)
}

fn write_identity(disk: &dyn Disk, root: &Path, identity: &Identity) -> Result<(), DataDirRefused> {
    let text = serde_json::to_vec_pretty(identity).map_err(|error| DataDirRefused::Unreadable {
        file: root.join(IDENTITY),
        why: error.to_string(),
    })?;
    Ok(spare::replace(disk, &root.join(IDENTITY), &text)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{RealDisk, SimDisk};

    fn ids() -> (ClusterId, NodeId) {
        ("c1".parse().unwrap(), "n1".parse().unwrap())
    }

    #[test]
    fn a_data_directory_is_used_by_one_process_at_a_time() {
        let root = tempfile::tempdir().unwrap();
        let (cluster, node) = ids();
        let root = root.path().join("a/b");
        let first = DataDir::open(&RealDisk, &root, &cluster, &node).unwrap();
        let second = DataDir::open(&RealDisk, &root, &cluster, &node).unwrap_err();
        assert_eq!(second, DataDirRefused::InUse { root: root.clone() });
        drop(first);
        assert!(DataDir::open(&RealDisk, &root, &cluster, &node).is_ok());
    }

    #[test]
    fn another_nodes_directory_is_refused_with_both_names() {
        let disk = SimDisk::new(1);
        let (cluster, node) = ids();
        drop(DataDir::open(&disk, Path::new("/data"), &cluster, &node).unwrap());
        let other = "n2".parse().unwrap();
        let refused = DataDir::open(&disk, Path::new("/data"), &cluster, &other).unwrap_err();
        assert_eq!(
            refused.to_string(),
            "/data belongs to node n1 of cluster c1, not to node n2 of cluster c1"
        );
    }

    #[test]
    fn a_newer_format_is_refused_even_with_unknown_fields() {
        let disk = SimDisk::new(1);
        let (cluster, node) = ids();
        durable::create_dirs(&disk, Path::new("/data")).unwrap();
        durable::replace(
            &disk,
            Path::new("/data/identity.json"),
            b"{\"format\":3,\"x\":1}",
        )
        .unwrap();
        let refused = DataDir::open(&disk, Path::new("/data"), &cluster, &node).unwrap_err();
        assert_eq!(
            refused.to_string(),
            "/data has format 3; this build reads up to 2: start the newer build"
        );
    }

    #[test]
    fn a_directory_with_files_and_no_identity_is_not_claimed() {
        let disk = SimDisk::new(1);
        let (cluster, node) = ids();
        durable::create_dirs(&disk, Path::new("/data/streams")).unwrap();
        let refused = DataDir::open(&disk, Path::new("/data"), &cluster, &node).unwrap_err();
        assert!(
            matches!(refused, DataDirRefused::NoIdentity { .. }),
            "{refused}"
        );
    }

    #[test]
    fn logs_are_found_again_by_their_names() {
        let disk = SimDisk::new(1);
        let (cluster, node) = ids();
        let data = DataDir::open(&disk, Path::new("/data"), &cluster, &node).unwrap();
        let stream = StreamId {
            tenant: "t".parse().unwrap(),
            namespace: "ns".parse().unwrap(),
            stream: "a.b".parse().unwrap(),
        };
        let dir = data.log_dir(&stream, Incarnation(7), ShardIndex(2));
        assert_eq!(dir, Path::new("/data/streams/t/ns/a.b@7/2/data"));
        durable::create_dirs(&disk, &dir).unwrap();
        assert_eq!(data.logs(&disk).unwrap(), []);
        durable::create(&disk, &dir.join("durable.mark")).unwrap();
        let place = LogLocation {
            stream,
            incarnation: Incarnation(7),
            shard: ShardIndex(2),
            dir,
        };
        assert_eq!(data.logs(&disk).unwrap(), [place]);
    }
}
