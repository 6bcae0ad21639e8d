//! Predicts how many records retention by age will remove when the hold after a restore ends.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use felix_journal::backup::open_copy;
use felix_journal::{Disk, RealDisk, data_dir, durable};
use felix_meta::{Catalogue, Cleanup, HOLD_AFTER_RESTORE_MS, ResourceId, ResourceRecord};
use felix_model::{Offset, StreamId, TimeMs};
use serde::Serialize;

use crate::read::check_part;
use crate::restore::{BROKER, shard_of};
use crate::{Backup, Failure, Kind, Phase, Scratch, catalogue};

/// The effect of one stream's retention by age, if it were restored now and its hold ran out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Expiry {
    /// The stream's full name in the backup.
    pub stream: String,
    /// How long it keeps records.
    pub max_age_seconds: u64,
    /// The offsets in its logs, without history. Markers and compacted records count too.
    pub records: u64,
    /// How many of those retention would remove.
    pub removed: u64,
}

impl fmt::Display for Expiry {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            stream,
            records,
            removed,
            ..
        } = self;
        let age = felix_process::show_duration(Duration::from_secs(self.max_age_seconds));
        write!(
            out,
            "stream {stream} keeps records for {age}; when the hold ends, retention would remove {removed} of its {records} records"
        )
    }
}

/// Adds up the shards of the streams that have a retention age.
pub(crate) struct Expiries<'a> {
    catalogue: &'a Catalogue,
    streams: BTreeMap<StreamId, Expiry>,
}

impl<'a> Expiries<'a> {
    pub(crate) const fn new(catalogue: &'a Catalogue) -> Self {
        Self {
            catalogue,
            streams: BTreeMap::new(),
        }
    }

    fn max_age_seconds(&self, resource: &ResourceId) -> Option<u64> {
        let ResourceRecord::Stream(stream) = self.catalogue.record(resource)? else {
            return None;
        };
        let age = stream.retention.max_age_seconds;
        age.filter(|_| stream.cleanup != Cleanup::Compact)
    }

    /// Counts the logs below `root`, which is laid out as a broker's data directory. Blocking.
    pub(crate) fn count(&mut self, root: &Path) -> io::Result<()> {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let now = TimeMs(felix_process::unix_time().as_millis() as u64);
        for found in data_dir::logs(&RealDisk, root).map_err(io::Error::other)? {
            let resource = ResourceId::Stream(found.stream.clone());
            let Some(max_age_seconds) = self.max_age_seconds(&resource) else {
                continue;
            };
            let log = open_copy(&disk, &found.dir).map_err(io::Error::other)?;
            let end = log.durable_end();
            let start = log.start().max(deleted_below(&found.dir)?);
            let kept = match cutoff(now, max_age_seconds) {
                Some(time) => log.appended_before(time).map_err(io::Error::other)?,
                None => end,
            };
            let stream = found.stream.to_string();
            let expiry = self.streams.entry(found.stream).or_insert(Expiry {
                stream,
                max_age_seconds,
                records: 0,
                removed: 0,
            });
            let count = |end| log.offsets_in(start..end).map_err(io::Error::other);
            expiry.records += count(end)?;
            expiry.removed += count(kept.min(end))?;
        }
        Ok(())
    }

    pub(crate) fn finish(self) -> Vec<Expiry> {
        self.streams.into_values().collect()
    }
}

/// The append time before which records are too old when the hold ends. `None` if all are: even a record whose append
/// time is unknown is dated no later than the restore.
fn cutoff(now: TimeMs, max_age_seconds: u64) -> Option<TimeMs> {
    let beyond_hold = max_age_seconds
        .saturating_mul(1000)
        .checked_sub(HOLD_AFTER_RESTORE_MS + 1)?;
    Some(TimeMs(now.0.saturating_sub(beyond_hold)))
}

/// Reads the offset at the front of the file `start` beside a log. Readers see no record below it.
fn deleted_below(log: &Path) -> io::Result<Offset> {
    let file = durable::read(&RealDisk, &log.with_file_name("start")).map_err(io::Error::other)?;
    let front = file.and_then(|bytes| bytes.first_chunk().copied());
    Ok(Offset(front.map_or(0, u64::from_be_bytes)))
}

impl Backup {
    /// Checks the shards of a cluster's streams that have a retention age, and predicts what it will remove. A later
    /// check of the backup does not read those shards again.
    ///
    /// # Errors
    /// The backup is of another kind or is damaged, or the store fails.
    pub async fn expiries(&mut self) -> Result<Vec<Expiry>, Failure> {
        self.must_be(Kind::Cluster)?;
        let catalogue = self.catalogue().await?;
        let mut expiries = Expiries::new(&catalogue);
        let mut parts: Vec<_> = self.manifest.parts.iter_mut().collect();
        parts.retain(|part| {
            shard_of(part).is_some_and(|(it, _)| expiries.max_age_seconds(&it).is_some())
        });
        let bytes = parts
            .iter()
            .map(|part| part.bytes)
            .fold(0, u64::saturating_add);
        let scratch = Scratch::in_temp_dir()?;
        self.parts.begin(Phase::Reading { bytes });
        for part in parts {
            let format = self.manifest.format;
            let unpacked =
                check_part(&self.parts, part, format, Kind::Cluster, scratch.path()).await?;
            expiries.count(unpacked.directory.path())?;
            // The later check also looks for the objects that the lists name.
            part.is_checked = unpacked.lists.is_empty();
        }
        self.parts.end();
        Ok(expiries.finish())
    }
}

/// Predicts what retention by age will remove from the node's backup that is unpacked in `root`. Blocking.
///
/// # Errors
/// Its ledger or a log cannot be read.
pub fn node_expiries(root: &Path) -> io::Result<Vec<Expiry>> {
    let catalogue = catalogue::replay(root).map_err(|why| io::Error::other(why.to_string()))?;
    let mut expiries = Expiries::new(&catalogue);
    expiries.count(&root.join(BROKER))?;
    Ok(expiries.finish())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_age_beyond_the_hold_spares_any_record() {
        const DAY: u64 = 86_400;
        let now = TimeMs(100 * DAY * 1000);
        assert_eq!(cutoff(now, 7 * DAY), None);
        assert_eq!(cutoff(now, 30 * DAY), Some(TimeMs(77 * DAY * 1000 + 1)));
        assert_eq!(cutoff(now, u64::MAX), Some(TimeMs(0)));
    }
}
