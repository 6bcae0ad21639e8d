//! Rebuilds the table of idempotent producers from a log.

pub(super) mod snapshot;

use std::ops::Range;

use felix_engine::history::HistoryRecord;
use felix_engine::transactions::AbortList;
use felix_engine::{BatchKind, KafkaObserved, KafkaProduced, Observed, Produced, ProducerTable};
use felix_journal::LogReader;
use felix_model::forms::Commit;
use felix_model::native::{
    digest_from_records, digest_whole_records, internal_headers, payload_digest,
};
use felix_model::transaction::is_stub;
use felix_model::{BatchHeader, Offset, Records};

use super::retention::log_start::parse_trim;
use crate::logs::log::{RecoveryError, replay_all};

/// What a replay found besides producers.
#[derive(Default)]
pub(super) struct Replayed {
    pub(super) has_commits: bool,
    /// The highest start that a trim set, and that trim's headers.
    pub(super) trim: Option<(Offset, bytes::Bytes)>,
}

/// Adds every idempotent batch and transaction in `range` to the table. Aborts that are evicted from memory are passed
/// to `archive`.
pub(super) fn rebuild(
    log: &LogReader,
    range: Range<Offset>,
    producers: &mut ProducerTable,
    archive: impl Fn(&AbortList),
) -> Result<Replayed, RecoveryError> {
    let mut found = Replayed::default();
    replay_all(log, range, |bytes| {
        found.trim = found.trim.take().max(parse_trim(bytes)?);
        let batch = felix_engine::Batch::from_log(bytes.clone())?;
        producers.transactions.observe(&batch);
        while batch.is_transactional
            && let Some(list) = producers.transactions.aborts_to_archive()
        {
            archive(&list);
            producers.transactions.archive_aborts(list.block());
        }
        if batch.kind == BatchKind::Control {
            producers.observe_control(&batch);
            if let Some(uploaded) = HistoryRecord::producers(bytes) {
                uploaded.merge_into(producers);
            }
        }
        let is_other_control =
            batch.kind == BatchKind::Control && !is_stub(&BatchHeader::parse(bytes)?);
        if observe_kafka(bytes, &batch, producers)? || is_other_control {
            return Ok(());
        }
        match produced(bytes) {
            Ok(Some(produced)) => {
                producers.observe(Observed {
                    produced,
                    base: batch.base,
                    end: batch.end,
                });
            }
            Ok(None) => found.has_commits = found.has_commits || holds_commit(bytes)?,
            Err(error) => {
                tracing::error!(offset = batch.base.0, %error, "a batch's producer cannot be read; retries of that batch will not be detected");
            }
        }
        Ok(())
    })?;
    Ok(found)
}

fn holds_commit(batch: &bytes::Bytes) -> Result<bool, felix_model::BatchRefused> {
    Ok(BatchHeader::parse(batch)?.is_internal()
        && Records::new(batch)?
            .flatten()
            .any(|record| !matches!(Commit::read(&record), Ok(None))))
}

/// Adds a batch to the table if it is from an idempotent Kafka producer. Returns `true` in that case.
fn observe_kafka(
    log: &bytes::Bytes,
    batch: &felix_engine::Batch,
    producers: &mut ProducerTable,
) -> Result<bool, felix_model::BatchRefused> {
    let Some(produced) = KafkaProduced::of(&BatchHeader::parse(log)?) else {
        return Ok(false);
    };
    producers.observe_kafka(KafkaObserved {
        produced,
        base: batch.base,
        end: batch.end,
    });
    Ok(true)
}

/// The producer, sequence and digest of a batch, if it is from an idempotent producer.
fn produced(log: &bytes::Bytes) -> Result<Option<Produced>, felix_model::BatchRefused> {
    let header = BatchHeader::parse(log)?;
    if header.is_control() || header.records() < header.offsets() {
        return Ok(Produced::of_thinned(&header));
    }
    let Some(sent) = internal_headers(log)?.sequence else {
        return Ok(None);
    };
    // A batch of payloads shows its sequence as an internal header, and all its records have the same key.
    let first = Records::new(log)?.next().transpose()?;
    let digest = match first.filter(|first| !first.internal.is_empty()) {
        Some(first) => digest_with_key(digest_from_records(log)?, first.key.as_deref()),
        None => digest_whole_records(log)?,
    };
    Ok(Some(Produced {
        producer: sent.producer,
        sequence: sent.sequence,
        digest,
    }))
}

/// Adds a batch's key to the digest of its payloads: the same payloads under another key are not a retry.
pub(crate) fn digest_with_key(digest: u64, key: Option<&[u8]>) -> u64 {
    key.map_or(digest, |key| payload_digest([key, &digest.to_be_bytes()]))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use felix_journal::{Log, LogOptions, SimDisk};
    use felix_model::Generation;
    use felix_model::batch::{control_batch, patch};

    use super::*;

    #[test]
    fn a_replay_finds_the_highest_trim_in_its_range() {
        let disk = Arc::new(SimDisk::new(1));
        let (mut log, _) = Log::open(disk, "/log".as_ref(), LogOptions::default()).unwrap();
        for (start, headers) in [(0, b'a'), (1, b'b'), (0, b'c'), (3, b'd')] {
            let trim = control_batch(100, 0, &[0, 0, 0, 0, 0, 0, 0, 0, 0, start, headers]).unwrap();
            let mut trim = bytes::BytesMut::from(&trim[..]);
            patch(&mut trim, log.end(), Generation(1));
            log.append(&[trim.freeze()]).unwrap();
        }
        let mut table = ProducerTable::new(1);
        let found = rebuild(&log.reader(), Offset(0)..Offset(3), &mut table, |_| {}).unwrap();
        assert_eq!(found.trim, Some((Offset(1), "b".into())));
    }
}
