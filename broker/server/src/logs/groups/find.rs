//! Reads single records of a stream or of its group log.

use std::sync::Arc;

use felix_engine::groups::{Groups, LogKind, RecordRead, RecordToRead, carried_bytes};
use felix_journal::{LogReader, ReadRefused};
use felix_model::{Offset, Record, Records};

use crate::logs::readers::PageAsk;
use crate::logs::stream::read::ReadFailed;
use crate::logs::stream::shard::StreamActor;

/// The size of each page that is read from a log.
const PAGE_BYTES: usize = 256 * 1024;

/// The size of a page of the group log. It is small, because jobs that are due together often lie in short runs.
const GROUP_PAGE_BYTES: usize = 40 * 1024;

/// A record is read alone if the next wanted record is further away than this many offsets.
const NEAR_OFFSETS: u64 = 64;

/// Found records are copied out of their page if they take up less than `1 / COPY_BELOW` of the page.
const COPY_BELOW: usize = 4;

/// A page that was read from a log.
struct Page {
    place: LogKind,
    records: Vec<Record>,
    /// The offset after the page.
    end: Offset,
    /// The size of the buffer that the page's records share.
    bytes: usize,
    /// The index in the results of the first record that was found in this page.
    first: usize,
}

impl Page {
    /// Decodes a page that begins at the wanted record. `first` is the number of results so far.
    fn decode(page: &felix_journal::Page, want: RecordToRead, first: usize) -> Self {
        let mut records = Vec::new();
        for batch in &page.batches {
            if let Ok(read) = Records::new(batch) {
                records.extend(read.map_while(Result::ok));
            }
        }
        // The read buffer can be `PAGE_BYTES` large, even if the batches fill little of it.
        let held = page.batches.iter().map(bytes::Bytes::len);
        Self {
            place: want.place,
            records,
            end: page.next.max(want.at.plus(1)),
            bytes: held.sum::<usize>().max(PAGE_BYTES),
            first,
        }
    }

    fn record(&self, at: Offset) -> Option<&Record> {
        let place = self.records.binary_search_by_key(&at, |it| it.offset);
        self.records.get(place.ok()?)
    }
}

/// Whether a result of [`find`] is a record that was not on disk, and may be in the history store.
pub(super) fn is_absent(want: RecordToRead, found: &RecordRead) -> bool {
    want.place == LogKind::Data && matches!(found, RecordRead::Nothing)
}

/// Looks in the history store for the records that [`find`] did not find on disk, and waits while the store is down.
/// Leaves out the results after the first `max_bytes` of records.
pub(super) async fn find_in_store(
    stream: &Arc<StreamActor>,
    on_disk: Vec<(RecordToRead, RecordRead)>,
    max_bytes: usize,
) -> Vec<(RecordToRead, RecordRead)> {
    let mut results = Vec::with_capacity(on_disk.len());
    let mut bytes = 0;
    let mut page: Option<Page> = None;
    for (want, mut outcome) in on_disk {
        if bytes >= max_bytes && !results.is_empty() {
            break;
        }

        if is_absent(want, &outcome) && stream.history_record().is_some_and(|it| want.at < it.end) {
            if page.as_ref().is_none_or(|page| want.at >= page.end) {
                let request = PageAsk {
                    from: want.at,
                    max_bytes: PAGE_BYTES as u32,
                    until: stream.marks().stable,
                };
                let read = || stream.read(request, move |page, _| Page::decode(&page, want, 0));
                page = match stream.patiently(read, || true).await {
                    Ok(page) => Some(page),
                    Err(ReadFailed::BelowStart { .. }) => None,
                    Err(_) => {
                        outcome = RecordRead::Unreadable;
                        None
                    }
                };
            }
            // Copy the record, so that it does not keep a block of the read cache in memory.
            if let Some(record) = page.as_ref().and_then(|page| page.record(want.at)) {
                outcome = RecordRead::Record(record.detached());
            }
        }
        bytes += record(&outcome).map_or(0, carried_bytes);
        results.push((want, outcome));
    }
    results
}

/// Reads records one by one, in the order of their offsets, until `max_bytes` of them were read.
pub(super) fn find(
    data: &LogReader,
    group_log: &LogReader,
    wants: Vec<RecordToRead>,
    max_bytes: usize,
) -> Vec<(RecordToRead, RecordRead)> {
    let mut bytes = 0;
    let mut found = Vec::with_capacity(wants.len());
    let mut page: Option<Page> = None;
    let mut wants = wants.into_iter().peekable();
    while let Some(want) = wants.next() {
        if bytes >= max_bytes && !found.is_empty() {
            break;
        }
        let held = page
            .as_ref()
            .is_some_and(|page| page.place == want.place && want.at < page.end);
        if !held {
            if let Some(page) = page.take() {
                detach_small_records(&page, &mut found);
            }
            let (log, page_bytes) = match want.place {
                LogKind::Data => (data, PAGE_BYTES),
                LogKind::Group => (group_log, GROUP_PAGE_BYTES),
            };
            let is_far = |next: &RecordToRead| next.at > want.at.plus(NEAR_OFFSETS);
            if wants.peek().is_none_or(is_far) {
                // The wanted jobs may be scattered all over the log, and a page for each would be slow.
                let result = find_alone(log, want);
                bytes += record(&result).map_or(0, carried_bytes);
                found.push((want, result));
                continue;
            }
            match log.read(want.at, page_bytes, log.end()) {
                Ok(read) => page = Some(Page::decode(&read, want, found.len())),
                Err(ReadRefused::BelowStart { .. } | ReadRefused::PastEnd { .. }) => {
                    found.push((want, RecordRead::Nothing));
                    continue;
                }
                Err(error) => {
                    tracing::error!(%error, offset = want.at.0, "a group's record cannot be read");
                    found.push((want, RecordRead::Unreadable));
                    continue;
                }
            }
        }
        let record = page.as_ref().and_then(|page| page.record(want.at));
        let record = record.and_then(|record| unwrapped(want, record));
        bytes += record.as_ref().map_or(0, carried_bytes);
        found.push((want, record.map_or(RecordRead::Nothing, RecordRead::Record)));
    }
    if let Some(page) = page {
        detach_small_records(&page, &mut found);
    }
    found
}

/// The record that the groups want, which the group log holds inside one of its own.
fn unwrapped(want: RecordToRead, record: &Record) -> Option<Record> {
    match want.place {
        LogKind::Data => Some(record.clone()),
        LogKind::Group => Groups::kept(want.at, record),
    }
}

fn find_alone(log: &LogReader, want: RecordToRead) -> RecordRead {
    match log.record(want.at) {
        Ok(record) => record
            .and_then(|record| unwrapped(want, &record))
            .map_or(RecordRead::Nothing, |record| {
                RecordRead::Record(record.detached())
            }),
        Err(ReadRefused::BelowStart { .. } | ReadRefused::PastEnd { .. }) => RecordRead::Nothing,
        Err(error) => {
            tracing::error!(%error, offset = want.at.0, "a group's record cannot be read");
            RecordRead::Unreadable
        }
    }
}

/// Copies the found records out of their page if they are a small part of it. Otherwise they would keep the whole page
/// in memory until they are delivered.
fn detach_small_records(page: &Page, found: &mut [(RecordToRead, RecordRead)]) {
    let found = found.get_mut(page.first..).unwrap_or_default();
    let records = || found.iter().filter_map(|(_, found)| record(found));
    let taken: usize = records().map(carried_bytes).sum();
    if taken.saturating_mul(COPY_BELOW) >= page.bytes {
        return;
    }
    for (_, found) in found {
        if let Some(record) = record(found) {
            *found = RecordRead::Record(record.detached());
        }
    }
}

fn record(found: &RecordRead) -> Option<&Record> {
    match found {
        RecordRead::Record(record) => Some(record),
        RecordRead::Nothing | RecordRead::Unreadable => None,
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use felix_journal::{Log, LogOptions, SimDisk};
    use felix_model::{BatchBuilder, BatchOptions, Generation, patch};

    use super::*;

    fn log_of(values: &[&[u8]]) -> Log {
        let disk = Arc::new(SimDisk::new(1));
        let (mut log, _) = Log::open(disk, Path::new("/log"), LogOptions::default()).unwrap();
        for value in values {
            let mut builder = BatchBuilder::new(BatchOptions::default());
            let headers = [(&b"h"[..], Some(&b"v"[..]))];
            builder.push(1, Some(b"k"), Some(value), &headers).unwrap();
            let mut batch = builder.finish().unwrap();
            patch(&mut batch, log.end(), Generation(1));
            log.append(&[batch.freeze()]).unwrap();
        }
        log
    }

    fn found(log: &Log, offsets: &[u64], max_bytes: usize) -> Vec<Record> {
        let want = |&at: &u64| RecordToRead {
            place: LogKind::Data,
            at: Offset(at),
        };
        let wants = offsets.iter().map(want).collect();
        let found = find(&log.reader(), &log.reader(), wants, max_bytes);
        let records = found.iter().filter_map(|(_, found)| record(found).cloned());
        records.collect()
    }

    #[test]
    fn small_records_are_copied_out_of_a_large_page() {
        let log = log_of(&[b"a", &[7; 200_000], b"c"]);
        let few = found(&log, &[0, 2], usize::MAX);
        let all = found(&log, &[0, 1, 2], usize::MAX);
        assert_eq!(few, [all[0].clone(), all[2].clone()]);
        // A copied record owns its memory. Records that were not copied share the page.
        let mut all = all;
        drop(few.clone());
        let alone = |record: Record| record.value.unwrap().is_unique();
        assert!(few.into_iter().all(alone));
        let first = all.remove(0);
        assert!(!alone(first));
    }

    #[test]
    fn headers_count_against_the_bytes_that_are_read() {
        let log = log_of(&[b"a", b"b", b"c"]);
        let one = carried_bytes(&found(&log, &[0], usize::MAX)[0]);
        assert!(one > 4);
        assert_eq!(found(&log, &[0, 1, 2], one + 1).len(), 2);
    }
}
