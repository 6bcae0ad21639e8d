//! Lets a single broker notice that a shard's files were replaced by a copy. Otherwise its peers notice that.
//!
//! The stamp is a file that holds its own creation time, which a copy cannot preserve. Every round replaces it, so that
//! even a tool that restores only the changed files copies it.

use std::fs::{self, File, Metadata};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use felix_journal::durable::TEMPORARY;

/// A shard's file `history.stamp`. All methods block.
pub(super) struct Stamp(PathBuf);

impl Stamp {
    pub(super) fn beside(log_directory: &Path) -> Self {
        Self(log_directory.with_file_name("history.stamp"))
    }

    pub(super) fn is_copy(&self) -> bool {
        let stored = fs::read(&self.0);
        stored.is_ok_and(|stored| {
            let file = self.0.metadata();
            file.is_ok_and(|file| stored != identity(&file).into_bytes())
        })
    }

    /// Replaces the stamp. A failure is only logged, because a full disk must not stop the uploads that free it.
    pub(super) fn renew(&self) {
        let temporary = self.0.with_extension(format!("stamp{TEMPORARY}"));
        let write = || -> io::Result<()> {
            let mut file = File::create(&temporary)?;
            let text = identity(&file.metadata()?);
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
            fs::rename(&temporary, &self.0)
        };
        if let Err(error) = write() {
            tracing::warn!(file = %self.0.display(), %error, "cannot replace a shard's history stamp");
        }
    }
}

/// A file's creation time, or its inode number if the file system keeps no such time.
fn identity(file: &Metadata) -> String {
    let created = file.created().ok();
    match created.and_then(|time| time.duration_since(UNIX_EPOCH).ok()) {
        Some(since) => since.as_nanos().to_string(),
        None => file.ino().to_string(),
    }
}
