//! The list of a backup's parts. It is written last, so a backup without it is incomplete.

use object_store::ObjectStoreExt as _;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::Failure;
use crate::store::Store;

const NAME: &str = "cluster-backup.json";
const FORMAT: u64 = 1;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Manifest {
    format: u64,
    /// The backup includes every write that was acknowledged before this Unix time.
    pub(crate) began_at_ms: u64,
    pub(crate) parts: Vec<Part>,
    /// The checksum of the list of parts, which detects a missing entry.
    sha256: String,
}

/// One tar archive of a backup. Its paths are relative to a data directory.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Part {
    pub(crate) object: String,
    /// A description of the contents, for error messages.
    pub(crate) holds: String,
    pub(crate) bytes: u64,
    pub(crate) sha256: String,
}

impl Manifest {
    pub(crate) fn new(began_at_ms: u64, parts: Vec<Part>) -> Self {
        Self {
            format: FORMAT,
            began_at_ms,
            sha256: checksum(&parts),
            parts,
        }
    }

    pub(crate) async fn write(&self, store: &Store) -> Result<(), Failure> {
        let text = serde_json::to_vec_pretty(self).map_err(std::io::Error::from)?;
        Ok(store
            .objects
            .put(&NAME.into(), text.into())
            .await
            .map(drop)?)
    }

    pub(crate) async fn read(store: &Store) -> Result<Self, Failure> {
        let bytes = store.get(NAME).await?.bytes().await?;
        let text = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes);
        let damaged =
            |error| Failure::Damaged(format!("{NAME} is not the UTF-8 JSON of a backup: {error}"));
        let found: serde_json::Value = serde_json::from_slice(text).map_err(damaged)?;
        if found.get("format").and_then(serde_json::Value::as_u64) > Some(FORMAT) {
            return Err(Failure::Invalid(
                "a newer release wrote this backup; restore it with that release".into(),
            ));
        }
        let manifest: Self = serde_json::from_value(found).map_err(damaged)?;
        if manifest.sha256 != checksum(&manifest.parts) {
            return Err(Failure::Damaged(format!(
                "{NAME} does not match its checksum"
            )));
        }
        Ok(manifest)
    }
}

pub(crate) fn hex(digest: Sha256) -> String {
    digest
        .finalize()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

fn checksum(parts: &[Part]) -> String {
    let mut digest = Sha256::new();
    for part in parts {
        digest.update(format!("{} {} {}\n", part.object, part.bytes, part.sha256));
    }
    hex(digest)
}
