//! Reads a service account's key, which a workload uses to sign in without an identity provider.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use felix_model::show_path;

use crate::{Secret, WatchedFile};

/// Longest key that is read.
const KEY_BYTES_MAX: usize = 1024;
/// The prefix of every key.
const START: &str = "fsk_";

/// Why a key could not be read from a file.
#[derive(Debug, thiserror::Error)]
pub enum BadServiceKey {
    /// The file cannot be read.
    #[error("the service account's key {file} cannot be read: {source}", file = show_path(file))]
    Unreadable { file: PathBuf, source: io::Error },
    /// Other users can access the file.
    #[error("the service account's key {file} may be read by others (mode {mode:03o})", file = file.display())]
    NotPrivate {
        file: PathBuf,
        /// The file's permission bits.
        mode: u32,
    },
    /// The file's content does not look like `fsk_TENANT.KEY.SECRET`.
    #[error("{file} does not contain a service account key", file = file.display())]
    Malformed { file: PathBuf },
}

/// A key as it was issued, `fsk_TENANT.KEY.SECRET`.
#[derive(Clone, Debug)]
pub struct ServiceKey {
    /// The whole key, as it is sent to the control plane.
    pub text: Secret,
    /// The tenant that the key belongs to.
    pub tenant: String,
    /// The key's id, which is not secret.
    pub key_id: String,
}

impl ServiceKey {
    pub fn read(file: &Path) -> Result<Self, BadServiceKey> {
        let text = felix_text::read(file, 4 * KEY_BYTES_MAX as u64).map_err(|mut source| {
            if file.to_string_lossy().starts_with(START) {
                source = io::Error::other("a file's name is needed, but the key itself was given");
            }
            let file = file.to_owned();
            BadServiceKey::Unreadable { file, source }
        })?;
        Self::parse(text.trim()).ok_or_else(|| BadServiceKey::Malformed {
            file: file.to_owned(),
        })
    }

    /// Like [`Self::read`], but only the file's owner and group may have access to it.
    pub fn read_private(file: &Path) -> Result<Self, BadServiceKey> {
        if let Ok(metadata) = fs::metadata(file) {
            check_private(file, &metadata)?;
        }
        Self::read(file)
    }

    /// The key that a credentials file had when it was last read.
    pub fn from_credentials(watched: &WatchedFile) -> Result<Self, BadServiceKey> {
        Self::parse(&watched.last_valid().key).ok_or_else(|| BadServiceKey::Malformed {
            file: watched.path.clone(),
        })
    }

    fn parse(text: &str) -> Option<Self> {
        if text.len() > KEY_BYTES_MAX || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return None;
        }
        // A tenant's name may have dots in it, so the parts are counted from the end.
        let (rest, secret) = text.strip_prefix(START)?.rsplit_once('.')?;
        let (tenant, key_id) = rest.rsplit_once('.')?;
        let good = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
        let complete = !tenant.is_empty() && !key_id.is_empty() && !secret.is_empty();
        (complete && key_id.chars().all(good)).then(|| Self {
            text: text.into(),
            tenant: tenant.to_owned(),
            key_id: key_id.to_owned(),
        })
    }
}

/// Refuses a file that every user can access. Group access is allowed, because a mounted secret often belongs to
/// root and is read through the workload's group.
#[cfg(unix)]
fn check_private(file: &Path, metadata: &fs::Metadata) -> Result<(), BadServiceKey> {
    use std::os::unix::fs::PermissionsExt as _;
    let mode = metadata.permissions().mode() & 0o777;
    if mode & 0o007 != 0 {
        return Err(BadServiceKey::NotPrivate {
            file: file.to_owned(),
            mode,
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn a_key_is_split_from_the_right() {
        let key = ServiceKey::parse("fsk_acme.eu.k1.c2VjcmV0").expect("a key");
        assert_eq!(
            (key.tenant.as_str(), key.key_id.as_str()),
            ("acme.eu", "k1")
        );
        assert!(!format!("{key:?}").contains("c2VjcmV0"));
        for bad in [
            "",
            "fsk_",
            "fsk_a.b",
            "fsk_.k.s",
            "fsk_a..s",
            "fsk_a.k.",
            "x_a.k.s",
            "fsk_a.../../x.s",
            "fsk_a.k.s s",
        ] {
            assert!(ServiceKey::parse(bad).is_none(), "{bad}");
        }
    }

    #[test]
    fn a_key_that_everybody_may_read_is_refused() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("key");
        fs::write(&file, "fsk_dev.k1.c2VjcmV0\n").expect("written");
        let mode = |mode| fs::set_permissions(&file, fs::Permissions::from_mode(mode));
        mode(0o644).expect("changed");
        assert!(matches!(
            ServiceKey::read_private(&file),
            Err(BadServiceKey::NotPrivate { mode: 0o644, .. })
        ));
        mode(0o640).expect("changed");
        assert!(ServiceKey::read_private(&file).is_ok());
    }
}
