//! Lists the objects that a backup of a shard needs.

use std::ops::Range;

use felix_engine::history::HistoryRecord;
use felix_journal::LogReader;
use felix_model::{BatchHeader, Offset};
use felix_store::PieceRef;
use felix_wire::error::Failure;

use super::ShardHistory;
use super::admin::failed;
use super::objects::Miss;
use crate::logs::log::replay_all;
use crate::logs::stream::read::{ReadFailed, blocking};
use crate::logs::stream::shard::StreamActor;

/// The objects that one history record depends on, by their names below the store's location.
#[derive(Debug)]
pub(crate) struct HistoryObjects {
    pub(crate) manifest: String,
    pub(crate) sections: Vec<String>,
    pub(crate) pieces: Vec<PieceRef>,
}

impl StreamActor {
    /// The objects that the last history record in a copy of `offsets` depends on. `None` if there is no such record.
    pub(crate) async fn history_objects(
        &self,
        offsets: Range<Offset>,
    ) -> Result<Option<HistoryObjects>, Failure> {
        let newest = self.newest_history_record();
        let (Some((at, mut record)), Some(remote), Some(log)) = (newest, self.remote(), self.log())
        else {
            return Ok(None);
        };
        if at >= offsets.end {
            let scanning = blocking(move || last_history_record(&log.reader(), offsets));
            let Some(earlier) = scanning.await.map_err(ReadFailed::into_failure)?? else {
                return Ok(None);
            };
            record = earlier;
        }
        let miss = match Box::pin(remote.objects(record)).await {
            Ok(objects) => return Ok(Some(objects)),
            Err(miss) => miss,
        };
        if miss.damage.is_some() {
            remote.check_owner().await.map_err(failed)?;
        }
        Err(missed(miss))
    }
}

impl ShardHistory {
    async fn objects(&self, record: HistoryRecord) -> Result<HistoryObjects, Miss> {
        let manifest = self.manifest(record).await?;
        let listing = self.ask(&manifest, |known| {
            let pieces = manifest.pieces_from(manifest.start, known);
            pieces.map(|span| span.map(|it| self.piece(it))).collect()
        });
        let sections = manifest.sections.iter().filter(|span| manifest.needs(span));
        Ok(HistoryObjects {
            manifest: self.path(record.manifest),
            sections: sections.map(|span| self.path(span.name)).collect(),
            pieces: listing.await?,
        })
    }
}

/// Fails if the record may have left the disk, because a backup would then lack the shard's history. Blocking.
fn last_history_record(
    log: &LogReader,
    offsets: Range<Offset>,
) -> Result<Option<HistoryRecord>, Failure> {
    let mut last = None;
    let mut needed_from = offsets.start;
    let scanned = replay_all(log, offsets, |batch| {
        if let Some(record) = HistoryRecord::parse(batch) {
            last = Some(record);
            needed_from = BatchHeader::parse(batch)?.base();
        }
        Ok(())
    });
    scanned.map_err(failed)?;
    if log.start() > needed_from {
        let why = "records left the disk during the backup; try again";
        return Err(failed(why).with_reason("history_damaged"));
    }
    Ok(last)
}

fn missed(
    Miss {
        why,
        damage,
        is_outage,
    }: Miss,
) -> Failure {
    match damage.map(|it| it.key) {
        Some(Some(_)) => failed(format!("{why}, as the broker's `history_key_file`")),
        Some(None) => failed(why).with_reason("history_missing"),
        None if is_outage => failed(why).with_reason("store_unavailable"),
        None => failed(why),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use felix_engine::history::{DeletionPause, ObjectName};
    use felix_journal::{Log, LogOptions, RealDisk};
    use felix_model::{Generation, TimeMs, patch};

    use super::*;

    fn record(end: u64) -> HistoryRecord {
        HistoryRecord {
            manifest: ObjectName::parse(&format!("1-1-{end:032x}.manifest")).unwrap(),
            start: Offset::ZERO,
            end: Offset(end),
            bytes: 0,
            visible_end: Offset(end),
            listed_end: Offset(end),
            pause: DeletionPause::default(),
        }
    }

    #[test]
    fn a_history_record_that_left_the_disk_is_not_mistaken_for_no_history() {
        let directory = tempfile::tempdir().unwrap();
        let options = LogOptions {
            segment_bytes: 1,
            ..LogOptions::default()
        };
        let (mut log, _) = Log::open(Arc::new(RealDisk), directory.path(), options).unwrap();
        for offset in 0..3 {
            let mut batch = record(offset).encode(TimeMs(0)).unwrap();
            patch(&mut batch, Offset(offset), Generation(1));
            log.append(&[batch.freeze()]).unwrap();
        }
        log.rest().unwrap();
        log.forget_before(Offset(1)).unwrap();

        let in_copy = |end| last_history_record(&log.reader(), Offset::ZERO..Offset(end));
        assert_eq!(in_copy(2).unwrap(), Some(record(1)));
        assert_eq!(in_copy(1).unwrap_err().reason(), Some("history_damaged"));
    }
}
