//! The list of a backup's parts. It is written last, so a backup without it is incomplete.

use std::collections::BTreeMap;
use std::ops::Range;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use felix_model::Remedy;
use felix_store::{ErrorKind, Keys, StoreError};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::Failure;

/// The name of the manifest.
pub const MANIFEST: &str = "cluster-backup.json";
/// The manifest with which earlier releases backed up a single node, as a plain copy of its data directory.
pub const TREE_MANIFEST: &str = "backup.json";
/// The size limit of a manifest.
pub(crate) const MANIFEST_BYTES_MAX: u64 = felix_store::OBJECT_BYTES_MAX;
/// Each part is one object of any size. Release 74363e14 reads only this format.
pub(crate) const WHOLE_PARTS: u64 = 1;
/// Parts are split into chunks and may be encrypted. The logs may hold transactions and history.
pub(crate) const CHUNKED_PARTS: u64 = 2;
/// Parts consist of chunks that the incremental backups of a location share.
pub(crate) const SHARED_CHUNKS: u64 = 3;
/// The size limit of a part: 64 TiB.
const PART_BYTES_MAX: u64 = 1 << 46;

/// The contents of a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// The shards and the ledger of a cluster or a single node.
    #[default]
    Cluster,
    /// The data directory of a single node. Only earlier releases write it.
    Node,
    /// A control plane's ledger.
    Ledger,
}

impl Kind {
    pub(crate) const fn how_to_restore(self) -> Remedy<'static> {
        match self {
            Self::Cluster => Remedy::RestoreCluster,
            Self::Node => Remedy::RestoreNode,
            Self::Ledger => Remedy::RestoreLedger,
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) format: u64,
    /// The backup includes every write that was acknowledged before this Unix time.
    pub(crate) began_at_ms: u64,
    #[serde(default)]
    pub(crate) kind: Kind,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cluster: Option<String>,
    pub(crate) parts: Vec<Part>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) history: Option<History>,
    /// The list of an incremental backup's chunks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) chunk_list: Option<Part>,
    /// The checksum of the list of parts, which detects a missing entry.
    pub(crate) sha256: String,
}

/// One tar archive of a backup, or one object of history. An archive's paths are relative to a data directory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Part {
    pub(crate) object: String,
    /// The contents: `RESOURCE/SHARD` for a shard, and otherwise a description for error messages.
    pub(crate) holds: String,
    pub(crate) bytes: u64,
    pub(crate) sha256: String,
    /// In an incremental backup, the positions of its chunks in the backup's list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) chunks: Option<Range<usize>>,
    /// Whether this process has read the part back, or has taken it from a backup that did.
    #[serde(skip)]
    pub(crate) is_checked: bool,
}

/// The store that held the history when the backup was taken.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    /// Its URL or directory.
    pub url: String,
    /// The id in its `owner` object.
    pub owner: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct History {
    pub(crate) source: Source,
    /// The part that holds `objects` as JSON. They can be too many for the manifest.
    pub(crate) list: Part,
    /// The size of the copied objects.
    pub(crate) bytes: u64,
    pub(crate) pieces_left_out: u64,
    #[serde(skip)]
    pub(crate) objects: Objects,
}

/// Every object that a copied log needs, by its name in the store. `None` if the backup leaves it there.
pub(crate) type Objects = BTreeMap<String, Option<Part>>;

/// The description of a backup. It can be read without the key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Summary {
    /// Its contents.
    pub kind: Kind,
    /// The id of the cluster that was copied, if the backup records it.
    #[serde(default)]
    pub cluster: Option<String>,
    /// When it began, in Unix milliseconds.
    pub began_at_ms: u64,
    /// The size of its parts.
    pub bytes: u64,
    /// The id of the key that encrypts it.
    pub key: Option<String>,
    /// The number of pieces of history that it leaves in their store.
    pub pieces_left_out: u64,
    /// The list of its chunks, if it is incremental. That list is not encrypted, so that pruning needs no key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chunk_list: Option<Part>,
}

/// The stored form of an encrypted manifest.
#[derive(Serialize, Deserialize)]
struct Envelope {
    format: u64,
    summary: Summary,
    /// The sealed manifest, in base64.
    sealed: String,
}

/// The fields that tell how to read the rest.
#[derive(Deserialize)]
struct Head {
    format: u64,
    summary: Option<Summary>,
}

impl Manifest {
    /// The archives, and the lists of history and of chunks.
    pub(crate) fn all_parts(&self) -> impl Iterator<Item = &Part> {
        let list = self.history.iter().map(|it| &it.list);
        self.parts.iter().chain(list).chain(&self.chunk_list)
    }

    pub(crate) fn summary(&self, key: Option<String>) -> Summary {
        let history = self.history.as_ref();
        let sizes = self.all_parts().map(|part| part.bytes);
        Summary {
            kind: self.kind,
            cluster: self.cluster.clone(),
            began_at_ms: self.began_at_ms,
            bytes: sizes.fold(history.map_or(0, |it| it.bytes), u64::saturating_add),
            key,
            pieces_left_out: history.map_or(0, |it| it.pieces_left_out),
            chunk_list: self.chunk_list.clone(),
        }
    }

    pub(crate) fn checksum(&self) -> String {
        let mut digest = Sha256::new();
        for part in self.all_parts() {
            digest.update(format!("{} {} {}\n", part.object, part.bytes, part.sha256));
            if self.format != WHOLE_PARTS {
                digest.update(&part.holds);
            }
        }
        if let Some(history) = &self.history {
            let Source { url, owner } = &history.source;
            let bytes = history.bytes;
            let left_out = history.pieces_left_out;
            digest.update(format!("{url} {owner} {bytes} {left_out}\n"));
        }
        hex(digest)
    }

    pub(crate) fn encode(&self, keys: &Keys) -> Result<Vec<u8>, Failure> {
        let mut text = serde_json::to_vec(self).map_err(std::io::Error::from)?;
        if let Some(key) = keys.current() {
            let envelope = Envelope {
                format: self.format,
                summary: self.summary(Some(key)),
                sealed: STANDARD.encode(keys.seal(MANIFEST, &text)?),
            };
            text = serde_json::to_vec_pretty(&envelope).map_err(std::io::Error::from)?;
        }
        if text.len() as u64 > MANIFEST_BYTES_MAX {
            let why = "the backup has too many shards for a manifest of 64 MiB";
            return Err(Failure::Invalid(why.into()));
        }
        Ok(text)
    }

    /// Parses and checks a manifest. With keys, it must be encrypted, or anyone who can write to the store could
    /// replace the backup.
    pub(crate) fn decode(text: &[u8], keys: &Keys) -> Result<Self, Failure> {
        let manifest: Self = match (head(text)?.summary, keys.current()) {
            (None, None) => parse(text)?,
            (None, Some(_)) => {
                let why = "this backup is not encrypted; if it is yours, leave out the key file";
                return Err(Failure::Invalid(why.into()));
            }
            (Some(summary), _) => {
                let key = summary.key.unwrap_or_default();
                if !keys.ids().contains(&key) {
                    let given = match keys.current() {
                        Some(_) => format!(", but the key file has only {}", keys.ids().join(", ")),
                        None => String::new(),
                    };
                    let why = format!(
                        "the backup is encrypted with the key {key:?}{given}; give --key-file with a file that has this key"
                    );
                    return Err(StoreError::new(ErrorKind::WrongKey, why).into());
                }
                let sealed = STANDARD.decode(parse::<Envelope>(text)?.sealed);
                let sealed = sealed.map_err(|error| damaged(&error))?;
                parse(&crate::parts::unseal(keys, MANIFEST, sealed.into())?)?
            }
        };
        if manifest.sha256 != manifest.checksum() {
            return Err(damaged(&"it does not match its checksum"));
        }
        if !manifest.all_parts().all(Part::is_valid) {
            return Err(damaged(&"a part has an invalid name or size"));
        }
        Ok(manifest)
    }
}

impl Part {
    pub(crate) fn is_valid(&self) -> bool {
        self.bytes <= PART_BYTES_MAX && is_part(&self.object)
    }
}

impl Summary {
    pub(crate) fn decode(text: &[u8]) -> Result<Self, Failure> {
        match head(text)?.summary {
            Some(summary) => Ok(summary),
            None => Ok(Manifest::decode(text, &Keys::default())?.summary(None)),
        }
    }
}

/// Whether a backup may have an object of this name, besides its manifest.
pub(crate) fn is_part(name: &str) -> bool {
    let pattern = name.replace(|it: char| it.is_ascii_digit(), "");
    let pattern = pattern.trim_end_matches('.').replace("-.", ".");
    matches!(
        &*pattern,
        "shard.tar" | "ledger.tar" | "files.tar" | "history-" | "chunks-"
    )
}

pub(crate) fn hex(digest: Sha256) -> String {
    let digest = digest.finalize();
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn head(text: &[u8]) -> Result<Head, Failure> {
    #[derive(Deserialize)]
    struct Format {
        format: u64,
    }
    if parse::<Format>(text)?.format > SHARED_CHUNKS {
        let why = "a newer release wrote this backup; restore it with that release";
        return Err(Failure::Invalid(why.into()));
    }
    let head: Head = parse(text)?;
    match head.format {
        0 => Err(damaged(&"it has no format")),
        _ => Ok(head),
    }
}

fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Failure> {
    let text = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
    serde_json::from_slice(text)
        .map_err(|error| damaged(&format!("it is not the UTF-8 JSON of a backup: {error}")))
}

fn damaged(why: &dyn std::fmt::Display) -> Failure {
    Failure::Damaged(format!("{MANIFEST} is damaged: {why}"))
}
