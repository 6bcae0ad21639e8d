//! Tracks the directories that have an open log, so that no log has two writers.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::log::OpenRefused;

/// The directories of the logs that are open.
#[derive(Debug, Default)]
pub(super) struct OpenDirs {
    dirs: Mutex<HashMap<PathBuf, OpenState>>,
    released: Condvar,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OpenState {
    Open,
    /// The last handle was dropped, and the log is closing in the background.
    Closing,
}

/// The exclusive right to open a log in a directory. It is released on drop.
#[derive(Debug)]
pub(super) struct Claim {
    dir: PathBuf,
    open: Arc<OpenDirs>,
}

impl OpenDirs {
    /// Claims a directory. If its log is closing, waits until it is closed.
    pub(super) fn claim(self: &Arc<Self>, dir: &Path) -> Result<Claim, OpenRefused> {
        let mut dirs = self.dirs();
        loop {
            match dirs.get(dir) {
                Some(OpenState::Open) => {
                    return Err(OpenRefused::InUse {
                        dir: dir.to_owned(),
                    });
                }
                Some(OpenState::Closing) => self.released.wait(&mut dirs),
                None => break,
            }
        }
        dirs.insert(dir.to_owned(), OpenState::Open);
        Ok(Claim {
            dir: dir.to_owned(),
            open: Arc::clone(self),
        })
    }

    fn dirs(&self) -> MutexGuard<'_, HashMap<PathBuf, OpenState>> {
        self.dirs.lock()
    }
}

impl Claim {
    /// Marks the log as closing, so that a new claim waits instead of failing.
    pub(super) fn closing(&self) {
        if let Some(state) = self.open.dirs().get_mut(&self.dir) {
            *state = OpenState::Closing;
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.open.dirs().remove(&self.dir);
        self.open.released.notify_all();
    }
}
