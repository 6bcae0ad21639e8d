//! Simulated files and directories, each with its synced state and its unsynced changes.

use std::collections::BTreeMap;
use std::io;

/// Identifies a file or directory independently of its name, like an inode number.
pub(super) type NodeId = u64;

/// An unsynced change to a file.
#[derive(Clone, Debug)]
pub(super) enum Change {
    /// Bytes written at a position.
    Write { position: u64, bytes: Vec<u8> },
    /// A new length.
    SetLen(u64),
}

impl Change {
    /// Applies the change to a file's bytes.
    pub(super) fn apply(&self, to: &mut Vec<u8>) {
        match self {
            Self::Write { position, bytes } => {
                let from = usize::try_from(*position).unwrap_or(usize::MAX);
                let end = from + bytes.len();
                if to.len() < end && !bytes.is_empty() {
                    to.resize(end, 0);
                }
                if let Some(place) = to.get_mut(from..end) {
                    place.copy_from_slice(bytes);
                }
            }
            Self::SetLen(length) => to.resize(usize::try_from(*length).unwrap_or(usize::MAX), 0),
        }
    }
}

/// An unsynced change to a directory.
#[derive(Clone, Debug)]
pub(super) enum Link {
    /// A new name.
    Add { name: String, id: NodeId },
    /// A name removed.
    Remove { name: String },
    /// An atomic rename within the directory.
    Rename {
        from: String,
        to: String,
        id: NodeId,
    },
}

impl Link {
    /// Applies the change to a directory's entries.
    pub(super) fn apply(&self, to: &mut BTreeMap<String, NodeId>) {
        match self {
            Self::Add { name, id } => {
                to.insert(name.clone(), *id);
            }
            Self::Remove { name } => {
                to.remove(name);
            }
            Self::Rename { from, to: name, id } => {
                to.remove(from);
                to.insert(name.clone(), *id);
            }
        }
    }
}

/// A file or a directory.
#[derive(Clone, Debug)]
pub(super) enum Node {
    /// A file. `medium` holds the synced bytes. A process reads `now`, which is `medium` plus the `unsynced` changes.
    File {
        now: Vec<u8>,
        medium: Vec<u8>,
        unsynced: Vec<Change>,
    },
    /// A directory. As for a file, `now` is the synced entries in `medium` plus the `unsynced` changes.
    Directory {
        now: BTreeMap<String, NodeId>,
        medium: BTreeMap<String, NodeId>,
        unsynced: Vec<Link>,
    },
}

impl Node {
    pub(super) fn file() -> Self {
        Self::File {
            now: Vec::new(),
            medium: Vec::new(),
            unsynced: Vec::new(),
        }
    }

    pub(super) fn directory() -> Self {
        Self::Directory {
            now: BTreeMap::new(),
            medium: BTreeMap::new(),
            unsynced: Vec::new(),
        }
    }

    pub(super) fn is_dir(&self) -> bool {
        matches!(self, Self::Directory { .. })
    }

    pub(super) fn bytes(&self) -> io::Result<&Vec<u8>> {
        match self {
            Self::File { now, .. } => Ok(now),
            Self::Directory { .. } => Err(io::Error::from(io::ErrorKind::IsADirectory)),
        }
    }

    pub(super) fn entries(&self) -> io::Result<&BTreeMap<String, NodeId>> {
        match self {
            Self::Directory { now, .. } => Ok(now),
            Self::File { .. } => Err(io::Error::from(io::ErrorKind::NotADirectory)),
        }
    }

    pub(super) fn change(&mut self, change: Change) -> io::Result<()> {
        match self {
            Self::File { now, unsynced, .. } => {
                change.apply(now);
                unsynced.push(change);
                Ok(())
            }
            Self::Directory { .. } => Err(io::Error::from(io::ErrorKind::IsADirectory)),
        }
    }

    pub(super) fn link(&mut self, link: Link) -> io::Result<()> {
        match self {
            Self::Directory { now, unsynced, .. } => {
                link.apply(now);
                unsynced.push(link);
                Ok(())
            }
            Self::File { .. } => Err(io::Error::from(io::ErrorKind::NotADirectory)),
        }
    }

    /// Makes the unsynced changes durable.
    pub(super) fn sync(&mut self) {
        match self {
            Self::File {
                medium, unsynced, ..
            } => {
                for change in unsynced.drain(..) {
                    change.apply(medium);
                }
            }
            Self::Directory {
                now,
                medium,
                unsynced,
            } => {
                medium.clone_from(now);
                unsynced.clear();
            }
        }
    }

    /// Discards the unsynced changes. They never become durable, although a process can still read them.
    pub(super) fn sync_failed(&mut self) {
        match self {
            Self::File { unsynced, .. } => unsynced.clear(),
            Self::Directory { unsynced, .. } => unsynced.clear(),
        }
    }

    pub(super) fn flip(&mut self, byte: u64, bit: u8) -> io::Result<()> {
        let Self::File {
            now,
            medium,
            unsynced,
        } = self
        else {
            return Err(io::Error::from(io::ErrorKind::IsADirectory));
        };
        // The bit flips in the durable bytes, so make the earlier changes durable first.
        for change in unsynced.drain(..) {
            change.apply(medium);
        }
        let at = usize::try_from(byte).unwrap_or(usize::MAX);
        let mut found = false;
        for bytes in [now, medium] {
            if let Some(byte) = bytes.get_mut(at) {
                *byte ^= 1 << (bit % 8);
                found = true;
            }
        }
        if found {
            Ok(())
        } else {
            Err(io::Error::from(io::ErrorKind::UnexpectedEof))
        }
    }
}
