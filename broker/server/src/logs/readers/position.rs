//! Decides whether a reader's position is still part of a shard's log.
//!
//! A reader's position names the generation in which it last read. The records that it read may be
//! gone in two cases. In the first, that generation now ends below the reader's offset. In the
//! second, a later leader started without that generation's records. The check assumes that every
//! subscription ends when the generation changes.

use std::hash::{BuildHasher, RandomState};
use std::ops::Range;

use felix_engine::replica::{History, LaterBatch, OFFSETS_SKIPPED, StartRecord};
use felix_journal::{LogReader, ReadRefused};
use felix_model::{BatchHeader, Generation, Incarnation, Offset};
use felix_wire::error::{Code, Failure, Retry};
use felix_wire::message::{LogId, LogReset, ResetCause};

use crate::logs::log::{Log, Marks, visible_end};

/// Picks a random incarnation for an in-memory shard, because its offsets start over whenever it is opened. The value
/// is below 2^53, so that JavaScript can represent it exactly.
pub(in crate::logs) fn memory_incarnation() -> Incarnation {
    Incarnation(RandomState::new().hash_one(0) >> 11)
}

/// Checks whether a reader's offset is still valid in the shard's `current` log. `known` identifies the log in which
/// the reader reached that offset.
pub(crate) async fn check(
    log: Option<Log>,
    marks: Marks,
    current: LogId,
    known: LogId,
    offset: Offset,
) -> Result<Option<LogReset>, Failure> {
    let reset = |cause, at: Offset| LogReset {
        cause,
        offset: at.max(marks.start).0,
    };
    if known.incarnation != current.incarnation {
        return Ok(Some(reset(ResetCause::Recreated, Offset::ZERO)));
    }
    // If the reader's generation is newer than the log's, the log was restored from older files. It
    // is unknown which of the current records the reader has seen.
    if known.generation > current.generation {
        return Ok(Some(reset(ResetCause::Truncated, Offset::ZERO)));
    }
    let Some(log) = log.filter(|_| known != current) else {
        return Ok(None);
    };
    let search = move || {
        let reader = log.reader();
        let kept = kept_since(&reader, log.history(), Generation(known.generation))?;
        let kept = kept.max(marks.start.min(reader.start()));
        Ok((kept < offset).then_some(kept))
    };
    let failed = |why: String| Failure::new(Code::Storage, why).with_retry(Retry::Retry);
    let cut = tokio::task::spawn_blocking(search)
        .await
        .map_err(|error| failed(error.to_string()))?;
    match cut {
        Ok(cut) => Ok(cut.map(|cut| reset(ResetCause::Truncated, cut))),
        Err(ReadRefused::Damaged(damage)) => Err(crate::errors::unreadable_at(damage.offset)),
        Err(error) => Err(failed(error.to_string())),
    }
}

/// The offset below which the log is certainly unchanged since `generation`. It may lie below the log's start.
/// Blocking.
pub(crate) fn kept_since(
    log: &LogReader,
    history: &History,
    generation: Generation,
) -> Result<Offset, ReadRefused> {
    let kept = history.kept_since(generation, || {
        let offset = log.generation_end(generation, log.start()..log.end())?;
        let page = log.read(offset, 1, log.end())?;
        let record = page.batches.first().and_then(StartRecord::parse);
        Ok::<_, ReadRefused>(LaterBatch { offset, record })
    })?;
    Ok(kept.min(log.end()))
}

/// The offsets that hold no records, in order: the log's leading start records, and the gaps after accepted losses and
/// restores. Blocking.
pub(in crate::logs) fn skipped_offsets(log: &LogReader) -> Vec<Range<Offset>> {
    let mut skipped = Vec::new();
    let mut end = log.end();
    for gap in log.gaps().unwrap_or_default().into_iter().rev() {
        if gap.end <= end {
            skipped.extend(control_offsets(log, gap.end..end));
            end = visible_end(log, log.start()..gap.end);
            skipped.push(end..gap.end);
        }
    }
    skipped.extend(control_offsets(log, log.start()..end));
    skipped.sort_by_key(|offsets| offsets.start);
    skipped
}

/// The start records at the beginning of `range`, and the batches in it that skip offsets after accepted losses.
fn control_offsets(log: &LogReader, range: Range<Offset>) -> Vec<Range<Offset>> {
    let start_record_at = |offset| {
        let page = log.read(Offset(offset), 1, log.end()).ok()?;
        let batch = page.batches.first()?;
        let header = BatchHeader::parse(batch).ok()?;
        StartRecord::parse(batch).filter(|_| header.offsets() == 1)?;
        (header.base().0 == offset).then(|| header.base()..header.next_offset())
    };
    let leading = (range.start.0..range.end.0).map_while(start_record_at);
    // Each gap is a single batch that spans `step` offsets, so probing every `step` offsets hits each gap exactly once.
    let step = OFFSETS_SKIPPED as usize;
    let probes = (range.start.0..range.end.0).skip(step - 1).step_by(step);
    let skip_at = |probe| {
        let page = log.read(Offset(probe), 1, log.end()).ok()?;
        let header = BatchHeader::parse(page.batches.first()?).ok()?;
        let offsets = header.base()..header.next_offset();
        (header.is_control() && offsets.contains(&Offset(probe))).then_some(offsets)
    };
    leading.chain(probes.filter_map(skip_at)).collect()
}

/// Returns the offset at which the log was truncated, if it has been truncated below `offset` since `generation`.
/// Blocking.
pub(crate) fn cut_below(
    log: &LogReader,
    generation: Generation,
    offset: Offset,
) -> Result<Option<Offset>, ReadRefused> {
    let start = log.start();
    let end = offset.min(log.end());
    // Usually nothing was lost, and checking the last record proves it.
    let last = Offset(end.0.saturating_sub(1)).max(start);
    let is_intact = last >= log.cleaned_to() && log.generation_end(generation, last..end)? == end;
    let cut = if is_intact {
        end
    } else {
        log.generation_end(generation, start..end)?
    };
    Ok((cut < offset).then_some(cut))
}

#[cfg(test)]
pub(in crate::logs) mod tests {
    use std::sync::Arc;

    use felix_engine::replica::MemberId;
    use felix_journal::{Log, LogOptions, SimDisk};
    use felix_model::{BatchBuilder, BatchOptions, TimeMs, patch};

    use super::*;

    #[test]
    fn a_reader_is_reset_to_the_start_only_if_the_next_leader_did_not_know_its_generation() {
        // Generation 1 wrote 1 to 5, and generation 3 starts at 6.
        for (continued, generation, offset, expected) in [
            (&[1][..], 2, 4, Some(0)),
            (&[1], 2, 9, Some(0)),
            (&[1], 2, 0, None),
            (&[1], 1, 4, None),
            (&[1], 1, 9, Some(6)),
            (&[1], 3, 9, None),
            (&[1, 2], 2, 4, None),
            (&[1, 2], 2, 9, Some(6)),
            // An unreplicated log that gained replicas, and a start record from an earlier release.
            (&[0], 2, 4, None),
            (&[], 2, 4, None),
        ] {
            let log = log_of(&[(1, Some(&[0]), 5), (3, Some(continued), 5)]);
            let kept = kept_since(&log.reader(), &History::default(), Generation(generation));
            assert_eq!(
                Some(kept.unwrap()).filter(|kept| kept.0 < offset),
                expected.map(Offset),
                "{offset}@{generation} after {continued:?}"
            );
        }
    }

    /// Describes one generation of a test log: its number, the generations that its start record lists (if any), and
    /// its record count.
    pub(crate) type Written<'a> = (u32, Option<&'a [u32]>, usize);

    pub(crate) fn log_of(generations: &[Written<'_>]) -> Log {
        let disk = Arc::new(SimDisk::new(1));
        let (mut log, _) = Log::open(disk, "/log".as_ref(), LogOptions::default()).unwrap();
        let mut record = BatchBuilder::new(BatchOptions::default());
        record.push(0, None, Some(b"value"), &[]).unwrap();
        let record = record.finish().unwrap();
        for &(generation, continued, records) in generations {
            let start = continued.map(|list| {
                let generations = list.iter().copied().map(Generation).collect();
                let start = StartRecord { generations };
                start.encode(MemberId(1), TimeMs::ZERO, 1).unwrap()
            });
            for mut batch in start.into_iter().chain(vec![record.clone(); records]) {
                patch(&mut batch, log.end(), Generation(generation));
                log.append(&[batch.freeze()]).unwrap();
            }
        }
        log
    }
}
