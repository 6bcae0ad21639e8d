//! The development node's directory, which is either persistent or temporary.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::failure::Failure;
use felix_process::write_private;

use super::BOOTSTRAP_SECRET_FILE;

/// Bytes of randomness in the bootstrap secret.
const SECRET_BYTES: usize = 24;

/// The directory of one node. A temporary directory is removed on drop.
#[derive(Debug)]
pub struct Home {
    path: PathBuf,
    ephemeral: bool,
}

impl Home {
    /// Opens or creates a persistent directory.
    ///
    /// # Errors
    /// When it cannot be created.
    pub fn kept(path: &Path) -> Result<Self, Failure> {
        let path = std::path::absolute(path)?;
        create_private(&path)
            .map_err(|error| Failure::failed(format!("{}: {error}", path.display())))?;
        Ok(Self {
            path,
            ephemeral: false,
        })
    }

    /// Creates a directory that is removed on drop. After a `kill -9` it stays until the system cleans its temporary
    /// directory.
    ///
    /// # Errors
    /// When it cannot be created.
    pub fn ephemeral() -> Result<Self, Failure> {
        let number = getrandom::u64().map_err(|error| Failure::failed(error.to_string()))?;
        let path = std::env::temp_dir().join(format!("felix-dev-{number:016x}"));
        create_private(&path)
            .map_err(|error| Failure::failed(format!("{}: {error}", path.display())))?;
        Ok(Self {
            path,
            ephemeral: true,
        })
    }

    /// The directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The directory, or `None` if it is temporary.
    #[must_use]
    pub fn kept_path(&self) -> Option<&Path> {
        (!self.ephemeral).then_some(self.path.as_path())
    }

    /// Deletes one of the files with which the broker reserves disk space. Returns whether a file was deleted.
    pub(crate) fn release_ballast(&self) -> bool {
        let pieces = self.path().join("broker/reserve").read_dir();
        let mut pieces = pieces.into_iter().flatten().flatten();
        pieces.any(|piece| fs::remove_file(piece.path()).is_ok())
    }

    /// Returns the bootstrap listener's secret, which is generated at the first start and saved.
    ///
    /// # Errors
    /// When it cannot be read or written.
    pub fn bootstrap_secret(&self) -> Result<String, Failure> {
        let file = self.path.join(BOOTSTRAP_SECRET_FILE);
        match fs::read_to_string(&file) {
            Ok(text) if !text.trim().is_empty() => return Ok(text.trim().to_owned()),
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(Failure::failed(format!("{}: {error}", file.display()))),
        }
        let mut bytes = [0; SECRET_BYTES];
        getrandom::fill(&mut bytes).map_err(|error| Failure::failed(error.to_string()))?;
        let secret: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        write_private(&file, secret.as_bytes())
            .map_err(|error| Failure::failed(format!("{}: {error}", file.display())))?;
        Ok(secret)
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        if self.ephemeral {
            // Ignore a failure: the node has stopped, so there is no later chance to retry.
            let _ = fs::remove_dir_all(&self.path);
        }
    }
}

/// Creates a directory that only its owner can open, because it holds keys and tokens.
fn create_private(path: &Path) -> io::Result<()> {
    let mut builder = fs::DirBuilder::new();
    builder.recursive(true);
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.create(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_ephemeral_directory_is_removed_on_drop() {
        let home = Home::ephemeral().expect("a directory");
        let path = home.path().to_owned();
        assert!(path.is_dir() && home.kept_path().is_none());
        drop(home);
        assert!(!path.exists());

        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("dev");
        drop(Home::kept(&path).expect("a directory"));
        assert!(path.is_dir());
    }

    #[test]
    fn the_secret_is_made_once() {
        let directory = tempfile::tempdir().expect("a directory");
        let home = Home::kept(directory.path()).expect("a directory");
        let secret = home.bootstrap_secret().expect("a secret");
        assert_eq!(secret.len(), SECRET_BYTES * 2);
        assert_eq!(home.bootstrap_secret().expect("the secret"), secret);
    }
}
