//! Writes and reads the file that holds every record of a ledger. Only the control plane decodes the records.
//!
//! ```text
//!   FELIX LEDGER 1\n
//!   {"cluster_id": .., "revision": .., "taken_at_ms": .., "refresh_pages": ..}\n
//!   one item for each revision:  length (u32, big endian)  record
//!   one item for each page:      length (u32, big endian)  refreshes of sessions, JSON
//!   SHA-256 over everything before (32 bytes)
//! ```
//!
//! The file holds private keys, so only its owner may read it. Everything here blocks.

use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, BufWriter, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use felix_journal::{Disk as _, RealDisk};
use felix_meta::Revision;
use felix_model::codec::encode_array;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::Failure;
use crate::location::Undescribed;
use crate::manifest::{Kind, Summary};

/// The first line of a ledger's file.
pub const LEDGER_MAGIC: &str = "FELIX LEDGER 1\n";
/// The suffix of a ledger's file while it is written.
const PARTIAL: &str = ".partial";
const HEAD_BYTES_MAX: u64 = 4096;
/// A record comes from one request, which is far smaller.
const ITEM_BYTES_MAX: u32 = 64 << 20;

/// The second line of a ledger's file.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LedgerHead {
    pub cluster_id: String,
    /// The last record's revision. The first is 1.
    pub revision: Revision,
    /// When the backup started, in Unix milliseconds.
    pub taken_at_ms: u64,
    /// How many pages of refreshes follow the records. Older releases write none.
    #[serde(default)]
    pub refresh_pages: usize,
}

/// A ledger's file that is being written. It gets its final name only when it is complete.
#[derive(Debug)]
pub struct LedgerWriter {
    file: PathBuf,
    partial: PathBuf,
    out: BufWriter<File>,
    digest: Sha256,
}

impl LedgerWriter {
    /// # Errors
    /// The file exists, another backup is writing it, or the disk fails.
    pub fn create(file: &Path, head: &LedgerHead) -> Result<Self, Failure> {
        if file.exists() {
            let why = format!("{} already exists", file.display());
            return Err(Failure::NotEmpty(why));
        }
        let mut name = file.as_os_str().to_owned();
        name.push(PARTIAL);
        let partial = PathBuf::from(name);
        // A running backup locks its file, so an unlocked one belongs to a backup that was killed.
        if let Ok(earlier) = File::options().write(true).open(&partial)
            && earlier.try_lock().is_ok()
        {
            fs::remove_file(&partial).map_err(in_file(&partial))?;
        }
        let out = File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&partial)
            .map_err(in_file(&partial))?;
        // If the file system cannot lock it, no other backup can lock and remove it either.
        let _ = out.try_lock();
        let mut writer = Self {
            file: file.to_owned(),
            partial,
            out: BufWriter::new(out),
            digest: Sha256::new(),
        };
        let head = serde_json::to_string(head).map_err(io::Error::from)?;
        writer.put(format!("{LEDGER_MAGIC}{head}\n").as_bytes())?;
        Ok(writer)
    }

    /// Adds a record or a page of refreshes.
    ///
    /// # Errors
    /// It is too large, or the disk fails.
    pub fn add(&mut self, item: &[u8]) -> Result<(), Failure> {
        let length = u32::try_from(item.len())
            .ok()
            .filter(|length| *length <= ITEM_BYTES_MAX)
            .ok_or_else(|| Failure::Invalid("a record is too large for a backup".into()))?;
        self.put(&encode_array::<4>(&length))?;
        self.put(item)
    }

    /// Reads the file back, and only then gives it its final name.
    ///
    /// # Errors
    /// It does not read back, or the disk fails.
    pub fn finish(mut self) -> Result<(), Failure> {
        let digest = self.digest.clone().finalize();
        self.out
            .write_all(&digest)
            .and_then(|()| self.out.flush())
            .and_then(|()| self.out.get_ref().sync_all())
            .map_err(in_file(&self.partial))?;
        LedgerReader::open(&self.partial)?.check_all()?;
        let file = std::path::absolute(&self.file)?;
        // Link instead of renaming, so that an existing file is never replaced.
        fs::hard_link(&self.partial, &file)
            .and_then(|()| fs::remove_file(&self.partial))
            .and_then(|()| RealDisk.sync_dir(file.parent().unwrap_or(&file)))
            .map_err(in_file(&self.file))
    }

    fn put(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.digest.update(bytes);
        self.out.write_all(bytes).map_err(in_file(&self.partial))
    }
}

impl Drop for LedgerWriter {
    fn drop(&mut self) {
        // A finished file no longer has this name.
        let _ = fs::remove_file(&self.partial);
    }
}

/// A ledger's file that is being read.
#[derive(Debug)]
pub struct LedgerReader {
    pub head: LedgerHead,
    file: PathBuf,
    input: BufReader<File>,
    digest: Sha256,
}

impl LedgerReader {
    /// # Errors
    /// The file is no backup, is damaged, or cannot be read.
    pub fn open(file: &Path) -> Result<Self, Failure> {
        let mut input = BufReader::new(File::open(file).map_err(in_file(file))?);
        let line = head_line(&mut input).map_err(in_file(file))?;
        let line = line.ok_or_else(|| not_a_backup(file))?;
        Ok(Self {
            head: serde_json::from_slice(&line).map_err(|error| damaged(file, error))?,
            file: file.to_owned(),
            input,
            digest: Sha256::new_with_prefix(LEDGER_MAGIC).chain_update(line),
        })
    }

    /// Reads the next record, or after the last record a page of refreshes.
    ///
    /// # Errors
    /// The file is damaged, or cannot be read.
    pub fn item(&mut self) -> Result<Bytes, Failure> {
        let length = self.take(4)?.first_chunk().copied().unwrap_or_default();
        match u32::from_be_bytes(length) {
            length @ ..=ITEM_BYTES_MAX => self.take(length.into()),
            _ => Err(damaged(&self.file, "a record is too large")),
        }
    }

    /// Checks the end of the file, once every item has been read.
    ///
    /// # Errors
    /// The file is damaged, or cannot be read.
    pub fn finish(mut self) -> Result<(), Failure> {
        let digest = self.digest.clone().finalize();
        if self.take(digest.len() as u64)? != digest.to_vec() {
            return Err(damaged(&self.file, "it does not match its checksum"));
        }
        match self.input.fill_buf().map_err(in_file(&self.file))? {
            [] => Ok(()),
            _ => Err(damaged(&self.file, "it has trailing data")),
        }
    }

    fn check_all(mut self) -> Result<(), Failure> {
        let pages = self.head.refresh_pages as u64;
        for _ in 0..self.head.revision.0.saturating_add(pages) {
            self.item()?;
        }
        self.finish()
    }

    fn take(&mut self, length: u64) -> Result<Bytes, Failure> {
        // Do not preallocate, because the length may be corrupt.
        let mut bytes = Vec::new();
        let read = self.input.by_ref().take(length).read_to_end(&mut bytes);
        if read.map_err(in_file(&self.file))? as u64 != length {
            return Err(damaged(&self.file, "it is truncated"));
        }
        self.digest.update(&bytes);
        Ok(bytes.into())
    }
}

/// Describes a ledger's file, or says why it cannot. Returns `None` for any other file.
pub(crate) fn describe(path: &Path) -> io::Result<Option<Result<Summary, Undescribed>>> {
    let file = File::open(path)?;
    let bytes = file.metadata()?.len();
    let Some(line) = head_line(&mut BufReader::new(file))? else {
        return Ok(None);
    };
    if path.to_string_lossy().ends_with(PARTIAL) {
        return Ok(Some(Err(Undescribed::Unfinished)));
    }
    Ok(Some(match serde_json::from_slice::<LedgerHead>(&line) {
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

/// Reads a ledger's file, and compares it with its checksum.
///
/// # Errors
/// The file is no backup, is damaged, or cannot be read.
pub fn verify_ledger_file(path: &Path) -> Result<Summary, Failure> {
    let summary = describe(path)?.ok_or_else(|| not_a_backup(path))?;
    let summary = summary.map_err(|why| Failure::Damaged(format!("{}: {why}", path.display())))?;
    LedgerReader::open(path)?.check_all()?;
    Ok(summary)
}

/// Reads the first two lines, and returns the second. Returns `None` if the first is not [`LEDGER_MAGIC`].
fn head_line(input: &mut BufReader<File>) -> io::Result<Option<Vec<u8>>> {
    let mut magic = Vec::new();
    let length = LEDGER_MAGIC.len() as u64;
    input.by_ref().take(length).read_to_end(&mut magic)?;
    if magic != LEDGER_MAGIC.as_bytes() {
        return Ok(None);
    }
    let mut line = Vec::new();
    input.take(HEAD_BYTES_MAX).read_until(b'\n', &mut line)?;
    Ok(Some(line))
}

fn in_file(file: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", file.display())).into()
}

fn not_a_backup(file: &Path) -> Failure {
    let name = file.display();
    Failure::Damaged(format!("{name} does not begin like a ledger's backup"))
}

fn damaged(file: &Path, why: impl Display) -> Failure {
    Failure::Damaged(format!("{} is damaged: {why}", file.display()))
}
