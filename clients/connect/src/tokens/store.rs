//! Reads, writes and locks the saved tokens of one context.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use felix_text::write_private;

use super::{Credentials, VERSION};

/// Largest file that is read. Two tokens of 16 KiB and two refresh tokens are far below it.
const FILE_BYTES_MAX: u64 = 256 * 1024;

/// Why credentials could not be read or saved.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsRefused {
    /// Other users could have read or changed the file, so it is not trusted.
    #[error("{file} may be read or written by others (mode {mode:03o})", file = file.display())]
    NotPrivate {
        file: PathBuf,
        /// The file's permission bits.
        mode: u32,
    },
    /// The file is not a valid credentials file, or has an unsupported version.
    #[error("{file} is invalid: {why}", file = file.display())]
    Malformed {
        file: PathBuf,
        /// The reason, which never quotes the file.
        why: String,
    },
    /// The file could not be read, written or locked.
    #[error("{file}: {source}", file = file.display())]
    Io { file: PathBuf, source: io::Error },
}

/// The credentials file of one context.
#[derive(Clone, Debug)]
pub struct Store {
    file: PathBuf,
}

/// A store's lock. It is released on drop, or when the process ends.
#[derive(Debug)]
pub struct Locked {
    file: File,
}

impl Drop for Locked {
    fn drop(&mut self) {
        // Closing the file is not enough, because a child that was forked meanwhile has it open too.
        let _ = self.file.unlock();
    }
}

impl Store {
    /// The store of a context, beside the file with the contexts.
    #[must_use]
    pub fn beside(config_file: &Path, name: &str) -> Self {
        let directory = config_file.parent().unwrap_or_else(|| Path::new("."));
        Self {
            file: directory.join("credentials").join(format!("{name}.json")),
        }
    }

    #[must_use]
    pub fn file(&self) -> &Path {
        &self.file
    }

    /// Loads the saved credentials, if there are any.
    ///
    /// # Errors
    /// When others may read it, or it cannot be read or understood.
    pub fn load(&self) -> Result<Option<Credentials>, CredentialsRefused> {
        let metadata = match fs::metadata(&self.file) {
            Ok(metadata) => metadata,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(self.io(source)),
        };
        self.check_private(&metadata)?;
        if metadata.len() > FILE_BYTES_MAX {
            return Err(self.malformed(format!("it has {} bytes", metadata.len())));
        }
        let bytes = fs::read(&self.file).map_err(|source| self.io(source))?;
        // The parser's error could quote a token, so report only the position.
        let kept: Credentials = serde_json::from_slice(&bytes).map_err(|error| {
            self.malformed(format!("line {} column {}", error.line(), error.column()))
        })?;
        if kept.version != VERSION {
            return Err(self.malformed(format!("it has version {}", kept.version)));
        }
        Ok(Some(kept))
    }

    #[cfg(unix)]
    fn check_private(&self, metadata: &fs::Metadata) -> Result<(), CredentialsRefused> {
        use std::os::unix::fs::PermissionsExt as _;
        let mode = metadata.permissions().mode() & 0o777;
        if mode & 0o077 != 0 {
            return Err(CredentialsRefused::NotPrivate {
                file: self.file.clone(),
                mode,
            });
        }
        Ok(())
    }

    /// Writes the file atomically, readable only by its owner.
    ///
    /// # Errors
    /// When the directory or the file cannot be written. The old file then remains.
    pub fn save(&self, kept: &Credentials) -> Result<(), CredentialsRefused> {
        let mut text = serde_json::to_string_pretty(kept)
            .map_err(|error| self.malformed(error.to_string()))?;
        text.push('\n');
        self.make_directory()
            .and_then(|()| write_private(&self.file, text.as_bytes()))
            .map_err(|source| self.io(source))
    }

    /// Removes the file, and returns whether it existed.
    ///
    /// # Errors
    /// When it cannot be removed.
    pub fn remove(&self) -> Result<bool, CredentialsRefused> {
        match fs::remove_file(&self.file) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(source) => Err(self.io(source)),
        }
    }

    /// Locks these credentials, waiting while another process renews them. That process's request timeout bounds the
    /// wait.
    ///
    /// # Errors
    /// When the lock file cannot be created.
    pub async fn lock(&self) -> Result<Locked, CredentialsRefused> {
        let store = self.clone();
        let locking = tokio::task::spawn_blocking(move || store.lock_blocking());
        match locking.await {
            Ok(locked) => locked,
            Err(error) => Err(self.io(io::Error::other(error))),
        }
    }

    fn lock_blocking(&self) -> Result<Locked, CredentialsRefused> {
        let lock = || {
            self.make_directory()?;
            let mut options = OpenOptions::new();
            options.write(true).create(true).truncate(false);
            #[cfg(unix)]
            std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
            let file = options.open(self.file.with_extension("lock"))?;
            file.lock()?;
            Ok(Locked { file })
        };
        lock().map_err(|source| self.io(source))
    }

    fn make_directory(&self) -> io::Result<()> {
        let mut builder = fs::DirBuilder::new();
        builder.recursive(true);
        #[cfg(unix)]
        std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
        builder.create(self.file.parent().unwrap_or_else(|| Path::new(".")))
    }

    fn io(&self, source: io::Error) -> CredentialsRefused {
        CredentialsRefused::Io {
            file: self.file.clone(),
            source,
        }
    }

    fn malformed(&self, why: String) -> CredentialsRefused {
        CredentialsRefused::Malformed {
            file: self.file.clone(),
            why,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    fn store(directory: &tempfile::TempDir) -> Store {
        Store::beside(&directory.path().join("config.toml"), "prod")
    }

    #[test]
    fn saved_credentials_round_trip_and_are_private() {
        let directory = tempfile::tempdir().expect("a directory");
        let store = store(&directory);
        assert_eq!(store.load().expect("nothing yet"), None);
        let kept = Credentials::new("http://127.0.0.1:8443", "dev");
        store.save(&kept).expect("saved");
        assert_eq!(store.load().expect("read"), Some(kept));
        let mode = |path: &Path| fs::metadata(path).expect("there").permissions().mode() & 0o777;
        assert_eq!(mode(store.file()), 0o600);
        assert_eq!(mode(store.file().parent().expect("a parent")), 0o700);
        assert!(store.remove().expect("removed"));
        assert!(!store.remove().expect("gone"));
    }

    #[test]
    fn a_file_that_others_may_read_is_refused() {
        let directory = tempfile::tempdir().expect("a directory");
        let store = store(&directory);
        let kept = Credentials::new("http://127.0.0.1:8443", "dev");
        store.save(&kept).expect("saved");
        fs::set_permissions(store.file(), fs::Permissions::from_mode(0o640)).expect("changed");
        assert!(matches!(
            store.load(),
            Err(CredentialsRefused::NotPrivate { mode: 0o640, .. })
        ));
    }

    #[test]
    fn a_damaged_file_is_refused_without_showing_what_is_in_it() {
        let directory = tempfile::tempdir().expect("a directory");
        let store = store(&directory);
        let kept = Credentials::new("http://127.0.0.1:8443", "dev");
        store.save(&kept).expect("saved");
        for text in ["{\"version\": \"sesame\"}", "sesame", "{\"version\": 1"] {
            write_private(store.file(), text.as_bytes()).expect("written");
            let refused = store.load().expect_err(text).to_string();
            assert!(!refused.contains("sesame"), "{refused}");
        }
    }

    #[tokio::test]
    async fn the_lock_is_free_again_once_it_is_dropped() {
        let directory = tempfile::tempdir().expect("a directory");
        let store = store(&directory);
        drop(store.lock().await.expect("locked"));
        let held = store.lock().await.expect("locked again");
        let other = File::open(store.file().with_extension("lock")).expect("the lock's file");
        assert!(other.try_lock().is_err());
        drop(held);
        assert!(other.try_lock().is_ok());
    }
}
