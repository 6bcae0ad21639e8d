//! The function that the `backup` fuzz target calls.

use std::fs;
use std::path::Path;

use felix_backup::{Backup, Encryption, Events, Failure, LEDGER_MAGIC, MANIFEST};
use serde_json::json;
use sha2::{Digest as _, Sha256};

/// No bytes cause a panic as a manifest, a ledger's file, an archive, a list of history or a list of chunks. Valid
/// checksums are added, so that the input gets past them.
pub(crate) fn backup(data: &[u8]) {
    let home = tempfile::tempdir().unwrap();
    let ledger = home.path().join("ledger");
    fs::write(&ledger, [LEDGER_MAGIC.as_bytes(), data].concat()).unwrap();
    assert!(felix_backup::verify_ledger_file(&ledger).is_err());
    fs::write(home.path().join(MANIFEST), data).unwrap();
    drop(verify(home.path()));
    drop(verify_parts(&with_header_checksums(data), b"{}"));
    drop(verify_parts(&[0; 1024], data));
    let (range, list) = data.split_first_chunk().unwrap_or((&[0; 2], data));
    drop(verify_chunks(*range, list));
}

/// Verifies an incremental backup with this list of chunks, of which its one archive is this range. Its location has
/// only the chunk of an empty archive.
pub(crate) fn verify_chunks([start, end]: [u8; 2], list: &[u8]) -> Result<(), Failure> {
    let (home, archive) = (tempfile::tempdir().unwrap(), [0; 1024]);
    let (own, folder) = (
        home.path().join("backup"),
        format!("chunks/{:.2}", hex(&archive)),
    );
    fs::create_dir_all(home.path().join(&folder)).unwrap();
    fs::write(home.path().join(folder).join(hex(&archive)), archive).unwrap();
    fs::create_dir(&own).unwrap();
    fs::write(own.join("chunks-1"), list).unwrap();
    let listed = format!(
        "shard-0.tar 1024 {}\nchunks-1 {} {}\n",
        hex(&archive),
        list.len(),
        hex(list)
    );
    let manifest = json!({
        "format": 3, "began_at_ms": 0, "sha256": hex(listed.as_bytes()),
        "parts": [{ "object": "shard-0.tar", "holds": "", "bytes": 1024, "sha256": hex(&archive), "chunks": { "start": start, "end": end } }],
        "chunk_list": { "object": "chunks-1", "holds": "", "bytes": list.len(), "sha256": hex(list) },
    });
    fs::write(own.join(MANIFEST), manifest.to_string()).unwrap();
    verify(&own)
}

/// Verifies a backup that has this archive and this list of history.
pub(crate) fn verify_parts(archive: &[u8], list: &[u8]) -> Result<(), Failure> {
    let (home, mut listed) = (tempfile::tempdir().unwrap(), String::new());
    let mut part = |object: &str, content: &[u8]| {
        fs::write(home.path().join(object), content).unwrap();
        let (bytes, sha256) = (content.len(), hex(content));
        listed.push_str(&format!("{object} {bytes} {sha256}\n"));
        json!({ "object": object, "holds": "", "bytes": bytes, "sha256": sha256 })
    };
    let (archive, list) = (part("shard-0.tar", archive), part("history-1", list));
    let source = json!({ "url": "url", "owner": "owner" });
    let manifest = json!({
        "format": 2, "began_at_ms": 0, "parts": [archive],
        "history": { "source": source, "list": list, "bytes": 0, "pieces_left_out": 0 },
        "sha256": hex(format!("{listed}url owner 0 0\n").as_bytes()),
    });
    fs::write(home.path().join(MANIFEST), manifest.to_string()).unwrap();
    verify(home.path())
}

fn verify(directory: &Path) -> Result<(), Failure> {
    let (location, encryption) = (directory.to_str().unwrap(), Encryption::default());
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().build().unwrap();
    runtime.block_on(Box::pin(felix_backup::list(location, &Events::default())))?;
    let backup = runtime.block_on(Box::pin(Backup::open(
        location,
        &encryption,
        Events::default(),
    )))?;
    runtime.block_on(Box::pin(backup.verify()))
}

fn with_header_checksums(data: &[u8]) -> Vec<u8> {
    let mut archive = data.to_vec();
    for block in archive.chunks_exact_mut(512) {
        let mut header = tar::Header::from_byte_slice(block).clone();
        if header.as_gnu().is_some() || header.as_ustar().is_some() {
            header.set_cksum();
            block.copy_from_slice(header.as_bytes());
        }
    }
    archive
}

fn hex(bytes: &[u8]) -> String {
    let digest = Sha256::digest(bytes);
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}
