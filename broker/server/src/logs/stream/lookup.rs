//! Looks up times and generations in a durable stream shard's log, on disk and in the history store.

use std::convert::Infallible;
use std::ops::Range;
use std::sync::Arc;

use felix_engine::replica::LaterBatch;
use felix_journal::{LogReader, ReadRefused, TimePoint, TimeScope};
use felix_model::{BatchHeader, Generation, Offset, Records};
use felix_wire::error::Failure;
use felix_wire::message::{LogId, LogReset, ResetCause};

use super::read::{ReadFailed, blocking};
use super::shard::StreamActor;
use crate::logs::readers::position::{self, kept_since};

/// The newest of the log's generations up to a given one, if it is known, and where the given one ends.
pub(crate) type GenerationEnd = (Option<Generation>, Offset);

impl StreamActor {
    /// Finds the first record below `until` whose timestamp is at least `time`.
    pub(crate) async fn find_time(
        &self,
        scope: TimeScope,
        time: i64,
        until: Offset,
    ) -> Result<Option<TimePoint>, ReadFailed> {
        let mut searched = Offset::ZERO;
        loop {
            let from = searched.max(self.marks().start);
            let first = self.local_start().first_from(from);
            if from < first {
                let offsets = from..first.min(until);
                let finding = self.in_store(|remote, record| {
                    remote.find_time(record, scope, time, offsets.clone())
                });
                if let Some(found) = finding.await? {
                    return Ok(Some(found));
                }
            }
            let finding = self.on_disk(move |log| find_time(log, scope, time, first..until));
            let found = finding.await;
            // Otherwise records left the disk during the search, and the store has to be asked for them.
            if !self.is_in_store(first) {
                return found;
            }
            searched = first;
        }
    }

    /// Finds the first record below `until` with the largest timestamp.
    pub(crate) async fn find_newest(
        &self,
        scope: TimeScope,
        until: Offset,
    ) -> Result<Option<TimePoint>, ReadFailed> {
        let indexed = self.log().map_or(-1, |log| log.reader().max_timestamp());
        if let time @ 0.. = self.raise_by_store(scope, indexed).await?
            && let Some(found) = self.find_time(scope, time, until).await?
        {
            return Ok(Some(found));
        }
        // The largest timestamp belongs to a control batch, or to a deleted or uncommitted record. Scan the readable
        // records instead.
        let offsets = self.first_on_disk()..until;
        let scanning = self.on_disk(move |log| log.max_record_time(scope, offsets));
        match self.raise_by_store(scope, scanning.await?).await? {
            time @ 0.. => self.find_time(scope, time, until).await,
            _ => Ok(None),
        }
    }

    /// The larger of `time` and the largest timestamp that has left the disk.
    async fn raise_by_store(&self, scope: TimeScope, time: i64) -> Result<i64, ReadFailed> {
        let start = self.marks().start;
        let offsets = start..self.local_start().first_from(start);
        if offsets.is_empty() {
            return Ok(time);
        }
        self.in_store(|remote, record| remote.max_time(record, scope, time, offsets.clone()))
            .await
    }

    /// The generation of a committed offset. `None` if only the store could tell, which this call never waits for.
    pub(crate) async fn generation_at(
        &self,
        offset: Offset,
    ) -> Result<Option<Generation>, ReadFailed> {
        if self.is_in_store(offset) {
            return Ok(self.uploaded_generation(offset));
        }
        self.on_disk(move |log| generation_at(log, offset)).await
    }

    /// Finds the offset below which the log is certainly unchanged since an earlier generation.
    pub(crate) async fn generation_end(
        &self,
        generation: Generation,
    ) -> Result<GenerationEnd, ReadFailed> {
        let first = self.first_on_disk();
        if let Some(found) = self.generation_end_in_store(generation).await? {
            return Ok(found);
        }
        let marks = self.marks();
        let history = self.log().map(|log| log.history().clone());
        let history = history.unwrap_or_default();
        let search = move |log: &LogReader| -> Result<GenerationEnd, ReadRefused> {
            let end = kept_since(log, &history, generation)?;
            let end = end.min(marks.committed).max(marks.start);
            if history.end_of(generation).is_some() {
                return Ok((Some(generation), end));
            }
            // If compaction removed the generation's last record, the lookup finds a batch of a later generation.
            // Ignore such a result.
            let before = match end > first {
                true => generation_at(log, Offset(end.0 - 1))?.filter(|it| *it <= generation),
                false => None,
            };
            Ok((before, end))
        };
        self.on_disk(search).await
    }

    /// Like [`Self::generation_end`], but returns `None` unless only the store knows the next generation's start.
    async fn generation_end_in_store(
        &self,
        generation: Generation,
    ) -> Result<Option<GenerationEnd>, ReadFailed> {
        let start = self.marks().start;
        let first = self.local_start().first_from(start);
        let Some(log) = self.log().filter(|_| start < first) else {
            return Ok(None);
        };
        if log.history().end_of(generation).is_some()
            || self
                .generation_at(first)
                .await?
                .is_some_and(|it| it <= generation)
        {
            return Ok(None);
        }
        let manifest = self.uploaded_manifest().await?;
        Ok(manifest.start_after(generation).map(|next| {
            // The manifest has an empty list for a generation without a start record.
            let record = Some(next.record.clone()).filter(|it| !it.generations.is_empty());
            let offset = next.offset;
            let later = || Ok::<_, Infallible>(LaterBatch { offset, record });
            let Ok(kept) = log.history().kept_since(generation, later);
            if kept > start {
                let mut known = manifest.generations.iter().map(|it| it.generation);
                (known.rfind(|it| *it <= generation), kept)
            } else {
                (None, start)
            }
        }))
    }

    /// Like [`position::check`], but also knows the generations whose records have left the disk.
    pub(crate) async fn check_position(
        self: &Arc<Self>,
        current: LogId,
        known: LogId,
        offset: Offset,
    ) -> Result<Option<LogReset>, Failure> {
        if known.incarnation == current.incarnation && known.generation < current.generation {
            let finding = Box::pin(self.generation_end_in_store(Generation(known.generation)));
            if let Some((_, end)) = finding.await.map_err(ReadFailed::into_failure)? {
                return Ok((end < offset).then_some(LogReset {
                    cause: ResetCause::Truncated,
                    offset: end.0,
                }));
            }
        }
        position::check(self.log(), self.marks(), current, known, offset).await
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        look: impl FnOnce(&LogReader) -> Result<T, ReadRefused> + Send + 'static,
    ) -> Result<T, ReadFailed> {
        let log = self.log().ok_or_else(ReadFailed::overtaken)?.reader();
        Ok(blocking(move || look(&log)).await??)
    }
}

fn find_time(
    log: &LogReader,
    scope: TimeScope,
    time: i64,
    Range { start, end }: Range<Offset>,
) -> Result<Option<TimePoint>, ReadRefused> {
    let indexed = log.offset_for_time_in(scope, time, end)?;
    if indexed.is_none_or(|point| point.offset >= start) {
        return Ok(indexed);
    }
    // Records below the start are still in the segment's file, so scan from the start.
    let mut from = start;
    while from < end {
        let page = log.read(from, 1024 * 1024, end)?;
        for batch in &page.batches {
            let records = Records::new(batch).into_iter();
            let mut late = records
                .filter(|records| scope.includes(records.header(), batch))
                .flatten()
                .flatten()
                .filter(|record| record.offset >= start && record.timestamp_ms >= time);
            if let Some(record) = late.next() {
                return Ok(Some(TimePoint {
                    offset: record.offset,
                    timestamp_ms: record.timestamp_ms,
                }));
            }
        }
        if page.next <= from {
            break;
        }
        from = page.next;
    }
    Ok(None)
}

/// The generation of the batch that holds an offset. If compaction removed that batch, that of the next batch.
fn generation_at(log: &LogReader, offset: Offset) -> Result<Option<Generation>, ReadRefused> {
    let page = log.read(offset, 1, log.end())?;
    let batch = page.batches.first();
    Ok(batch.and_then(|batch| BatchHeader::parse(batch).ok()?.generation()))
}
