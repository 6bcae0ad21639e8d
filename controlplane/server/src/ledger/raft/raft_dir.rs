//! Lays out a raft member's directory, and checks which member it belongs to.
//!
//! ```text
//!   <data_dir>/raft/member.json       cluster, member and storage id; written last, so it marks a complete directory
//!   <data_dir>/raft/vote.json         the vote, and the storage id
//!   <data_dir>/raft/log.json          the current log directory, its base index, the purge point, the storage id
//!   <data_dir>/raft/log-<n>/          the raft log, a log of felix-journal: one entry per batch
//!   <data_dir>/raft/records/          the record log: revision r is the record at offset r - 1
//!   <data_dir>/raft/records.archive/  the records that were trimmed from it
//!   <data_dir>/raft/refreshes/        the latest refresh of each session
//!   <data_dir>/raft/applied.json      the last checkpoint: membership and minimum revision
//!   <data_dir>/raft/installing.json   a snapshot that is complete and being installed
//!   <data_dir>/raft/incoming          a snapshot that is being received
//!   <data_dir>/raft/lost              exists if the disk lost synced parts of the raft log
//! ```

use std::path::{Path, PathBuf};
use std::sync::Arc;

use felix_journal::{Disk, DiskError, durable};
use felix_model::{ClusterId, batch};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::types::StorageId;

/// Directory of a raft ledger inside a data directory.
pub const RAFT: &str = "raft";

/// Version of the layout above.
const FORMAT: u32 = 1;

/// Generates the random numbers for storage ids, proposal ids and election timeouts. It is a member's only source of
/// randomness.
pub type Draw = Arc<dyn Fn() -> u64 + Send + Sync>;

/// The owner of a Raft directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    format: u32,
    pub cluster: ClusterId,
    /// The member's number.
    pub member: u64,
    /// The storage id.
    pub storage: StorageId,
}

/// Why a directory cannot be used. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RaftDirRefused {
    /// It belongs to another member or cluster.
    #[error(
        "{} belongs to member {} of cluster {}, not to member {member} of cluster {cluster}",
        dir.display(), found.member, found.cluster
    )]
    Foreign {
        /// The directory.
        dir: PathBuf,
        /// Its actual owner.
        found: Box<Identity>,
        /// This member's number.
        member: u64,
        /// This member's cluster.
        cluster: ClusterId,
    },
    /// A newer build wrote it.
    #[error("{} has format {found}; this build reads up to {FORMAT}: start the newer build", dir.display())]
    Newer {
        /// The directory.
        dir: PathBuf,
        /// Its format.
        found: u32,
    },
    /// A file is missing or has another storage id.
    #[error(
        "{}: {file} is missing or comes from another disk, so this member may have lost its vote or log \
         entries. If there are other members, remove the directory and it will rejoin as an empty member. If \
         it is the only member, restore a backup",
        dir.display()
    )]
    Partial {
        /// The directory.
        dir: PathBuf,
        /// The missing or foreign file.
        file: &'static str,
    },
    /// A file cannot be parsed.
    #[error("{}: {why}", file.display())]
    Unreadable {
        file: PathBuf,
        /// The error.
        why: String,
    },
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// Files of one raft ledger.
#[derive(Clone, Debug)]
pub(crate) struct RaftDir {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) root: PathBuf,
}

impl RaftDir {
    /// The raft ledger inside a data directory.
    pub(crate) fn new(disk: Arc<dyn Disk>, data_dir: &Path) -> Self {
        Self {
            disk,
            root: data_dir.join(RAFT),
        }
    }

    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    /// Reads a small file that [`Self::write`] wrote, or returns `None` if it does not exist.
    pub(crate) fn read<T: DeserializeOwned>(
        &self,
        name: &str,
    ) -> Result<Option<T>, RaftDirRefused> {
        let file = self.file(name);
        let Some(bytes) = durable::read(&*self.disk, &file)? else {
            return Ok(None);
        };
        let unreadable = |why: String| RaftDirRefused::Unreadable {
            file: file.clone(),
            why,
        };
        let mut lines = bytes.splitn(2, |byte| *byte == b'\n');
        let json = lines.next().unwrap_or_default();
        if lines.next() != Some(sum_of(json).as_bytes()) {
            return Err(unreadable("it is damaged: checksum mismatch".into()));
        }
        let read = serde_json::from_slice(json);
        read.map(Some)
            .map_err(|error| unreadable(error.to_string()))
    }

    /// Durably replaces a small file. The new file has a line of JSON, followed by a line with its checksum. Without
    /// the checksum, a flipped digit in a vote would still parse.
    pub(crate) fn write<T: Serialize>(&self, name: &str, value: &T) -> Result<(), RaftDirRefused> {
        let file = self.file(name);
        let mut bytes = serde_json::to_vec(value).map_err(|error| RaftDirRefused::Unreadable {
            file: file.clone(),
            why: error.to_string(),
        })?;
        let sum = sum_of(&bytes);
        bytes.push(b'\n');
        bytes.extend_from_slice(sum.as_bytes());
        Ok(durable::replace(&*self.disk, &file, &bytes)?)
    }

    /// Removes a file, if it is there.
    pub(crate) fn remove(&self, name: &str) -> Result<(), RaftDirRefused> {
        Ok(durable::unlink(&*self.disk, &self.file(name))?)
    }

    /// Checks and returns the directory's owner. Returns `None` if the directory was never fully created. Such a
    /// directory counts as empty, because the member cannot have voted yet.
    pub(crate) fn identity(
        &self,
        cluster: &ClusterId,
        member: u64,
    ) -> Result<Option<Identity>, RaftDirRefused> {
        let Some(format) = self.read::<Format>(MEMBER)? else {
            // `member.json` is missing. If `applied.json` exists, the directory was once complete, and this member may
            // have voted.
            if self
                .disk
                .open_read_only(&self.file(super::records::APPLIED))
                .is_ok()
            {
                return Err(RaftDirRefused::Unreadable {
                    file: self.file(MEMBER),
                    why: "it is missing; put it back, or replace this member with one that has an empty directory".into(),
                });
            }
            return Ok(None);
        };
        let dir = self.root.clone();
        if format.format > FORMAT {
            return Err(RaftDirRefused::Newer {
                dir,
                found: format.format,
            });
        }
        let Some(found) = self.read::<Identity>(MEMBER)? else {
            return Ok(None);
        };
        if found.cluster != *cluster || found.member != member {
            return Err(RaftDirRefused::Foreign {
                dir,
                found: Box::new(found),
                member,
                cluster: cluster.clone(),
            });
        }
        Ok(Some(found))
    }

    /// Marks the directory as this member's. All other files must already exist.
    pub(crate) fn claim(
        &self,
        cluster: &ClusterId,
        member: u64,
        storage: StorageId,
    ) -> Result<Identity, RaftDirRefused> {
        let identity = Identity {
            format: FORMAT,
            cluster: cluster.clone(),
            member,
            storage,
        };
        self.write(MEMBER, &identity)?;
        Ok(identity)
    }
}

fn sum_of(json: &[u8]) -> String {
    format!("{:08x}\n", batch::checksum(json))
}

/// Reads the owner of a Raft directory, if it has one.
pub fn member_of(disk: Arc<dyn Disk>, data_dir: &Path) -> Result<Option<Identity>, RaftDirRefused> {
    RaftDir::new(disk, data_dir).read(MEMBER)
}

const MEMBER: &str = "member.json";

#[derive(Deserialize)]
struct Format {
    format: u32,
}

#[cfg(test)]
mod tests {
    use felix_journal::SimDisk;

    use super::*;

    #[test]
    fn a_file_with_any_flipped_bit_is_refused() {
        let disk = SimDisk::new(1);
        let at = |disk: &SimDisk| RaftDir::new(Arc::new(disk.fork()), Path::new("/data"));
        let raft_dir = RaftDir::new(Arc::new(disk.clone()), Path::new("/data"));
        durable::create_dirs(&disk, &raft_dir.root).unwrap();
        let value = (7_u64, "voted for", 12_u64);
        raft_dir.write("vote.json", &value).unwrap();
        let file = raft_dir.file("vote.json");
        let bits = disk.contents(&file).unwrap().len() as u64 * 8;
        for bit in 0..bits {
            let rotten = disk.fork();
            rotten.flip(&file, bit / 8, (bit % 8) as u8).unwrap();
            let read = at(&rotten).read::<(u64, String, u64)>("vote.json");
            assert!(
                matches!(read, Err(RaftDirRefused::Unreadable { .. })),
                "bit {bit}: {read:?}"
            );
        }
        let read = at(&disk).read::<(u64, String, u64)>("vote.json");
        assert_eq!(read, Ok(Some((7, "voted for".to_owned(), 12))));
    }
}
