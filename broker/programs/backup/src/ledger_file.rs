//! Describes and checks the single file that `felix-controlplane backup` writes without a key, `--keep` or a store.
//!
//! The file has a magic line, a line of JSON, the records, and the SHA-256 of all that. Only the control plane decodes
//! the records.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _};
use std::path::Path;

use serde::Deserialize;
use sha2::{Digest as _, Sha256};

use crate::Failure;
use crate::location::Undescribed;
use crate::manifest::{Kind, Summary};

/// The first line of a ledger's file.
pub const LEDGER_MAGIC: &str = "FELIX LEDGER 1\n";
/// The suffix of a ledger's file while it is written.
pub const LEDGER_PARTIAL: &str = ".partial";
const HEAD_BYTES_MAX: u64 = 64 << 10;
const DIGEST_BYTES: u64 = 32;

#[derive(Deserialize)]
struct Head {
    taken_at_ms: u64,
}

/// Describes a ledger's file, or says why it cannot. Returns `None` for any other file. Blocking.
pub(crate) fn describe(path: &Path) -> io::Result<Option<Result<Summary, Undescribed>>> {
    let file = File::open(path)?;
    let bytes = file.metadata()?.len();
    let mut input = BufReader::new(file);
    let mut magic = Vec::new();
    let mut head = Vec::new();
    let length = LEDGER_MAGIC.len() as u64;
    input.by_ref().take(length).read_to_end(&mut magic)?;
    if magic != LEDGER_MAGIC.as_bytes() {
        return Ok(None);
    }
    if path.to_string_lossy().ends_with(LEDGER_PARTIAL) {
        return Ok(Some(Err(Undescribed::Unfinished)));
    }
    input.take(HEAD_BYTES_MAX).read_until(b'\n', &mut head)?;
    Ok(Some(match serde_json::from_slice::<Head>(&head) {
        Ok(head) => Ok(Summary {
            kind: Kind::Ledger,
            cluster: None,
            began_at_ms: head.taken_at_ms,
            bytes,
            key: None,
            pieces_left_out: 0,
            chunk_list: None,
        }),
        Err(error) => Err(Undescribed::LedgerHeader(error)),
    }))
}

/// Reads a ledger's file, and compares it with its checksum. Blocking.
///
/// # Errors
/// The file is no backup, is damaged, or cannot be read.
pub fn verify_ledger_file(path: &Path) -> Result<Summary, Failure> {
    let name = path.display();
    let summary = describe(path)?
        .ok_or_else(|| Failure::Damaged(format!("{name} does not begin like a ledger's backup")))?;
    let summary = summary.map_err(|why| Failure::Damaged(format!("{name}: {why}")))?;
    let covered = summary.bytes.saturating_sub(DIGEST_BYTES);
    let mut input = File::open(path)?.take(covered);
    let mut digest = Sha256::new();
    let mut chunk = Vec::new();
    while input.by_ref().take(1 << 20).read_to_end(&mut chunk)? > 0 {
        digest.update(&chunk);
        chunk.clear();
    }
    input.set_limit(DIGEST_BYTES);
    input.read_to_end(&mut chunk)?;
    if chunk != digest.finalize().to_vec() {
        let why = format!("{name} is damaged: it does not match its checksum");
        return Err(Failure::Damaged(why));
    }
    Ok(summary)
}
