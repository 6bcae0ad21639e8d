//! Stores old ledger records in compressed files. Audit queries, backups and new Raft members read them, but startup
//! does not.
//!
//! ```text
//!   <log directory>.archive/<first>-<end>.zst    the batches from offset first up to end (exclusive)
//!   one file:  a zstd frame with a checksum, holding for each batch:  length (u32, big endian)  batch
//! ```

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use felix_journal::{Disk, LogReader, durable};
use felix_model::codec::{Encoding, ToEnd, encode_array};
use felix_model::{BatchHeader, Offset, Records};
use parking_lot::{Mutex, MutexGuard};

use super::{ReadFailed, Rewrite};
use crate::limits::ARCHIVE_CHUNK_BYTES;

/// Reads records from a log, or from its archive if they were trimmed from the log.
#[derive(Debug)]
pub(crate) struct Archive {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    log: LogReader,
    /// Maps each archive file's first offset to its end offset.
    files: Mutex<BTreeMap<u64, u64>>,
}

impl Archive {
    /// The directory of a log's archive.
    pub(crate) fn dir(log_dir: &Path) -> PathBuf {
        log_dir.with_extension("archive")
    }

    /// Opens the archive of a log that begins at `start`.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        log_dir: &Path,
        log: LogReader,
        start: Offset,
    ) -> Result<Self, ReadFailed> {
        let dir = Self::dir(log_dir);
        // Ignore files whose records the log still has. An interrupted trim leaves such files behind.
        let files = list(&*disk, &dir)?
            .into_iter()
            .filter(|file| file.start < start.0)
            .map(|file| (file.start, file.end))
            .collect();
        Ok(Self {
            disk,
            dir,
            log,
            files: Mutex::new(files),
        })
    }

    /// Durably copies the log's records up to `end` into the archive. The log must not drop them until this returns.
    pub(crate) fn extend(&self, end: Offset) -> Result<(), ReadFailed> {
        durable::create_dirs(&*self.disk, &self.dir).map_err(|error| failed(&self.dir, error))?;
        let mut first = self.files().last_key_value().map_or(0, |(_, end)| *end);
        for file in list(&*self.disk, &self.dir)?
            .into_iter()
            .filter(|file| file.start >= first)
        {
            durable::unlink(&*self.disk, &self.path(file.start, file.end))
                .map_err(|error| failed(&self.dir, error))?;
        }
        while first < end.0 {
            let batches = self.batches(first, ARCHIVE_CHUNK_BYTES, end.0)?;
            let next = next_offset(batches.last().ok_or_else(|| self.missing(first))?)?;
            self.write_file(first, next, &batches)?;
            self.files().insert(first, next);
            first = next;
        }
        Ok(())
    }

    /// Rewrites the archived records before offset `upto`. `rebuild` gives a batch new records.
    pub(crate) fn rewrite(
        &self,
        upto: u64,
        rewrite: Rewrite<'_>,
        rebuild: impl Fn(&Bytes, Vec<Bytes>) -> Result<Bytes, ReadFailed>,
    ) -> Result<(), ReadFailed> {
        let files = self.files().clone();
        for (&first, &end) in files.range(..upto) {
            let batches = self.read_file(first, end)?;
            let mut records = values(&batches, first)?;
            if !rewrite(first_of(&mut records, upto - first))? {
                continue;
            }
            let mut records = records.into_iter();
            let mut rebuilt = Vec::new();
            let mut at = first;
            for batch in &batches {
                let next = next_offset(batch)?;
                let own = (at..next).filter_map(|_| records.next());
                rebuilt.push(rebuild(batch, own.collect())?);
                at = next;
            }
            self.write_file(first, end, &rebuilt)?;
        }
        Ok(())
    }

    /// Reads about `bytes_max` bytes of whole batches, starting with the one that holds offset `from` and ending at or
    /// before `upto`.
    pub(crate) fn batches(
        &self,
        from: u64,
        bytes_max: usize,
        upto: u64,
    ) -> Result<Vec<Bytes>, ReadFailed> {
        // Try the log first. Anything that it has dropped is already in the archive.
        let refused = match self.log.read(Offset(from), bytes_max, Offset(upto)) {
            Ok(page) => return Ok(page.batches),
            Err(refused) => refused,
        };
        if !matches!(refused, felix_journal::ReadRefused::BelowStart { .. }) {
            return Err(ReadFailed(refused.to_string()));
        }
        let file = self
            .files()
            .range(..=from)
            .next_back()
            .map(|(first, end)| (*first, *end));
        let (first, end) = file
            .filter(|(_, end)| from < *end)
            .ok_or_else(|| self.missing(from))?;
        let mut wanted = Vec::new();
        for batch in self.read_file(first, end)? {
            let next = next_offset(&batch)?;
            if from < next && next <= upto {
                wanted.push(batch);
            }
        }
        Ok(page(wanted, bytes_max))
    }

    /// As [`Archive::batches`], but returns the individual records from offset `from` on.
    pub(crate) fn records(
        &self,
        from: u64,
        bytes_max: usize,
        upto: u64,
    ) -> Result<Vec<Bytes>, ReadFailed> {
        values(&self.batches(from, bytes_max, upto)?, from)
    }

    fn read_file(&self, first: u64, end: u64) -> Result<Vec<Bytes>, ReadFailed> {
        let path = self.path(first, end);
        let packed = durable::read(&*self.disk, &path).map_err(|error| failed(&path, error))?;
        unpack(&packed.ok_or_else(|| self.missing(first))?).map_err(|error| failed(&path, error))
    }

    fn write_file(&self, first: u64, end: u64, batches: &[Bytes]) -> Result<(), ReadFailed> {
        let path = self.path(first, end);
        let packed = pack(batches).map_err(|error| failed(&path, error))?;
        durable::replace(&*self.disk, &path, &packed).map_err(|error| failed(&path, error))
    }

    fn files(&self) -> MutexGuard<'_, BTreeMap<u64, u64>> {
        self.files.lock()
    }

    fn path(&self, first: u64, end: u64) -> PathBuf {
        self.dir.join(format!("{first:020}-{end:020}.zst"))
    }

    fn missing(&self, offset: u64) -> ReadFailed {
        failed(
            &self.dir,
            format_args!(
                "record {} is missing; restore its archive file from a backup",
                offset + 1
            ),
        )
    }
}

/// Returns the records of some batches, from offset `from` on.
fn values(batches: &[Bytes], from: u64) -> Result<Vec<Bytes>, ReadFailed> {
    let unreadable = |error| ReadFailed(format!("record {}: {error}", from + 1));
    let mut found = Vec::new();
    for batch in batches {
        for record in Records::new(batch).map_err(unreadable)? {
            let record = record.map_err(unreadable)?;
            if record.offset.0 >= from {
                found.push(record.value.unwrap_or_default());
            }
        }
    }
    Ok(found)
}

/// Returns the first `count` records, or all if there are fewer.
pub(super) fn first_of(records: &mut [Bytes], count: u64) -> &mut [Bytes] {
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    records.split_at_mut(count.min(records.len())).0
}

/// Compresses a list of byte strings.
pub(super) fn pack(items: &[Bytes]) -> io::Result<Vec<u8>> {
    let mut encoder = zstd::Encoder::new(Vec::new(), 0)?;
    encoder.include_checksum(true)?;
    for item in items {
        let length = u32::try_from(item.len()).map_err(io::Error::other)?;
        encoder.write_all(&encode_array::<4>(&length))?;
        encoder.write_all(item)?;
    }
    encoder.finish()
}

/// Undoes [`pack`].
pub(super) fn unpack(packed: &[u8]) -> io::Result<Vec<Bytes>> {
    let mut content = Bytes::from(zstd::decode_all(packed)?);
    <ToEnd>::read(&mut content).ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}

/// Returns the first item, and as many more as fit into `bytes_max`.
pub(super) fn page(items: impl IntoIterator<Item = Bytes>, bytes_max: usize) -> Vec<Bytes> {
    let mut bytes = 0;
    let fits = |item: &Bytes| {
        let is_first = bytes == 0;
        bytes += item.len();
        is_first || bytes <= bytes_max
    };
    items.into_iter().take_while(fits).collect()
}

/// Lists the offsets of each archive file.
fn list(disk: &dyn Disk, dir: &Path) -> Result<Vec<Range<u64>>, ReadFailed> {
    match disk.list(dir) {
        Ok(entries) => Ok(entries
            .iter()
            .filter_map(|entry| range(&entry.name))
            .collect()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(failed(dir, error)),
    }
}

fn range(name: &str) -> Option<Range<u64>> {
    let (first, end) = name.strip_suffix(".zst")?.split_once('-')?;
    Some(first.parse().ok()?..end.parse().ok()?)
}

fn next_offset(batch: &Bytes) -> Result<u64, ReadFailed> {
    let header = BatchHeader::parse(batch).map_err(|error| ReadFailed(error.to_string()))?;
    Ok(header.next_offset().0)
}

fn failed(path: &Path, why: impl std::fmt::Display) -> ReadFailed {
    ReadFailed(format!("{}: {why}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden;

    #[test]
    fn the_content_of_an_archive_file_keeps_its_bytes() {
        let items = vec![Bytes::from("one"), Bytes::new(), Bytes::from("three")];
        let content = zstd::decode_all(pack(&items).unwrap().as_slice()).unwrap();
        golden::check("ledger-archive", &items, &content, |content| {
            unpack(&zstd::encode_all(content, 0).unwrap()).ok()
        });
    }
}
