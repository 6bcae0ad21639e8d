//! The reader and its cache. Time is paused, so every duration is exact.

use std::sync::Arc;
use std::time::Duration;

use felix_journal::TimeScope;
use felix_model::{BatchHeader, Offset};
use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use tokio::time::{Instant, sleep, timeout};

use super::faulty::{Fault, Faulty, ROUND_TRIP, faulty};
use super::{batch, keys, piece};
use crate::error::Result;
use crate::reader::RESENDS_MAX;
use crate::{
    CACHE_BYTES_DEFAULT, CACHE_BYTES_MIN, ErrorKind, HistoryPage, PieceRef, Reader, Store,
};

/// Two such records fill a block.
const HALF_BLOCK: usize = 130_000;

/// Stores `count` pieces of a log, each with `records` records.
fn log(
    (backend, store): &(Arc<Faulty>, Store),
    name: &str,
    count: u64,
    records: u64,
    value_bytes: usize,
) -> Vec<PieceRef> {
    let stored = (0..count).map(|number| {
        let name = format!("{name}/{number}");
        let offsets = number * records..(number + 1) * records;
        let built = piece(store.keys(), &name, offsets, value_bytes);
        let bytes = built.bytes.len() as u64;
        backend.objects.lock().insert(name.clone(), built.bytes);
        PieceRef {
            name,
            bytes,
            offsets: built.offsets,
        }
    });
    stored.collect()
}

async fn read(reader: &Reader, pieces: &[PieceRef], from: u64) -> Result<HistoryPage> {
    let earlier = pieces.partition_point(|piece| piece.offsets.end.0 <= from);
    let tenant = pieces[0].name.split('/').next().unwrap();
    let pieces = &pieces[earlier..];
    reader.read(tenant, pieces, Offset(from), 1 << 20).await
}

/// Reads a whole log, and checks that no offset is skipped or repeated.
async fn read_all(reader: &Reader, pieces: &[PieceRef]) {
    let mut next = 0;
    while next < pieces.last().unwrap().offsets.end.0 {
        for found in read(reader, pieces, next).await.unwrap().batches {
            assert_eq!(BatchHeader::parse(&found.bytes).unwrap().base().0, next);
            assert_eq!(found.is_aborted, next % 2 == 1);
            next += 1;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn encrypted_pieces_read_back_through_a_faulty_store() {
    let (backend, store) = faulty();
    let both = (backend, store.with_keys(keys("a")));
    let pieces = log(&both, "t", 3, 40, 50_000);
    for _ in 0..3 {
        for fault in [Fault::Refuse, Fault::Hang, Fault::Break, Fault::Stall] {
            both.0.fail(fault, 1);
            both.0.fail(Fault::Break, 2);
        }
    }
    let reader = Reader::new(both.1, CACHE_BYTES_MIN);
    read_all(&reader, &pieces).await;
    let page = read(&reader, &pieces, 77).await.unwrap();
    assert_eq!(page.batches[0].bytes, batch(77, 77, 50_000));
}

#[tokio::test(start_paused = true)]
async fn a_footer_with_many_aborts_is_read_whole() {
    let both = faulty();
    let pieces = log(&both, "t", 1, 10_000, 1);
    read_all(&Reader::new(both.1, CACHE_BYTES_MIN), &pieces).await;
    let starts = both.0.starts.lock();
    assert!(starts[1] < starts[0]);
}

#[tokio::test(start_paused = true)]
async fn many_readers_of_one_cold_record_share_four_requests() {
    let both = faulty();
    let (pieces, store) = (log(&both, "t", 1, 10, HALF_BLOCK), both.1);
    for name in ["manifest", "section"] {
        store.put_sealed(name, b"abc").await.unwrap();
    }
    let (reader, before) = (Reader::new(store.clone(), 0), store.stats().requests);
    let first = async || {
        for name in ["manifest", "section"] {
            let decoded = reader.decoded("t", name, |bytes| Some(bytes.len()));
            assert_eq!(*decoded.await.unwrap(), 3);
        }
        reader.read("t", &pieces, Offset(4), 1).await.unwrap()
    };
    for page in join_all((0..20).map(|_| first())).await {
        assert_eq!(page.next, Offset(5));
    }
    assert_eq!(store.stats().requests - before, 4);
}

#[tokio::test(start_paused = true)]
async fn one_reader_reaches_70_percent_of_a_parallel_download() {
    let both = faulty();
    let pieces = log(&both, "t", 24, 128, HALF_BLOCK);
    let began = Instant::now();
    let halves = pieces.iter().flat_map(|it| [(it, 0), (it, it.bytes / 2)]);
    let store = &both.1;
    let downloads = stream::iter(halves).for_each_concurrent(8, |(piece, start)| async move {
        let range = start..start + piece.bytes / 2;
        let mut download = store.download_range(&piece.name, piece.bytes, range);
        while download.next().await.unwrap().is_some() {}
    });
    downloads.await;
    let (plain, began) = (began.elapsed(), Instant::now());
    read_all(&Reader::new(both.1.clone(), CACHE_BYTES_DEFAULT), &pieces).await;
    let ours = began.elapsed();
    assert!(ours.mul_f64(0.7) < plain, "{ours:?} against {plain:?}");
}

#[tokio::test(start_paused = true)]
async fn a_slow_request_is_sent_again_after_a_second_and_fails_after_ten() {
    let both = faulty();
    let pieces = log(&both, "t", 2, 1, 10);
    let (reader, began) = (Reader::new(both.1, 0), Instant::now());
    both.0.fail(Fault::Hang, 1);
    reader.read("t", &pieces[..1], Offset(0), 1).await.unwrap();
    assert_eq!(began.elapsed().as_secs(), 1);
    both.0.fail(Fault::Hang, 100);
    let began = Instant::now();
    let error = read(&reader, &pieces, 1).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert_eq!(began.elapsed().as_secs(), 10);
    sleep(Duration::from_secs(1)).await;
    both.0.faults.lock().clear();
    assert_eq!(read(&reader, &pieces, 1).await.unwrap().next, Offset(2));
}

#[tokio::test(start_paused = true)]
async fn an_overloaded_store_gets_few_repeated_requests() {
    let both = faulty();
    let pieces = log(&both, "t", 50, 1, 10);
    let reader = Reader::new(both.1.clone(), CACHE_BYTES_DEFAULT);
    *both.0.hanging.lock() = Some("t");
    let reads = join_all((0..50).map(|from| read(&reader, &pieces, from)));
    assert!(timeout(Duration::from_secs(9), reads).await.is_err());
    assert_eq!(both.1.stats().requests, 50 + RESENDS_MAX as u64);
}

#[tokio::test(start_paused = true)]
async fn a_missing_or_damaged_piece_is_an_error_and_is_not_cached() {
    let both = faulty();
    let pieces = log(&both, "t", 1, 4, HALF_BLOCK);
    let reader = Reader::new(both.1, 0);
    let good = both.0.objects.lock().remove("t/0").unwrap();
    let kind = async || read(&reader, &pieces, 0).await.unwrap_err().kind();
    assert_eq!(kind().await, ErrorKind::Missing);
    let mut changed = good.to_vec();
    changed[1000] ^= 1;
    for bad in [good.slice(1..), changed.into()] {
        both.0.objects.lock().insert("t/0".into(), bad);
        assert_eq!(kind().await, ErrorKind::Damaged);
    }
    both.0.objects.lock().insert("t/0".into(), good);
    read_all(&reader, &pieces).await;
}

#[tokio::test(start_paused = true)]
async fn a_thousand_cold_readers_with_short_waits_all_finish_in_the_smallest_cache() {
    let both = faulty();
    let logs: Vec<_> = (0..1000)
        .map(|number| log(&both, &format!("t{}/{number}", number % 7), 1, 2, 40_000))
        .collect();
    let reader = Reader::new(both.1.clone(), CACHE_BYTES_MIN);
    let readers = logs.into_iter().map(|pieces| {
        let reader = reader.clone();
        tokio::spawn(async move {
            while timeout(ROUND_TRIP / 2, read_all(&reader, &pieces))
                .await
                .is_err()
            {
                assert!(reader.stats().cached_bytes <= CACHE_BYTES_MIN);
                sleep(ROUND_TRIP).await;
            }
        })
    });
    let all = timeout(Duration::from_secs(60), join_all(readers)).await;
    assert!(all.unwrap().iter().all(|reader| reader.is_ok()));
}

#[tokio::test(start_paused = true)]
async fn prefetch_of_many_readers_downloads_no_block_twice() {
    let both = faulty();
    let logs: Vec<_> = (0..6)
        .map(|number| log(&both, &format!("t/{number}"), 2, 30, HALF_BLOCK))
        .collect();
    let reader = Reader::new(both.1, CACHE_BYTES_MIN);
    join_all(logs.iter().map(|pieces| read_all(&reader, pieces))).await;
    let stored: u64 = logs.iter().flatten().map(|piece| piece.bytes).sum();
    assert!(reader.stats().downloaded_bytes <= stored);
}

#[tokio::test(start_paused = true)]
async fn a_tenant_with_many_readers_does_not_keep_another_waiting() {
    let both = faulty();
    let busy = log(&both, "busy", 2, 128, HALF_BLOCK);
    let quiet = log(&both, "quiet", 1, 2, HALF_BLOCK);
    let reader = Reader::new(both.1, CACHE_BYTES_MIN);
    let crowd = join_all((0..128).map(|block| read(&reader, &busy, block * 2)));
    let late = async {
        sleep(ROUND_TRIP * 3 / 2).await;
        *both.0.hanging.lock() = Some("busy");
        timeout(ROUND_TRIP * 5, read(&reader, &quiet, 0)).await
    };
    assert!(tokio::join!(crowd, late).1.unwrap().is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_lookup_by_time_downloads_one_block_and_keeps_to_its_offsets() {
    let both = faulty();
    let piece = log(&both, "t", 1, 20, HALF_BLOCK).remove(0);
    let (reader, scope) = (Reader::new(both.1.clone(), 0), TimeScope::Records);
    let find = async |time_ms: i64, from: u64, until: u64| {
        let offsets = Offset(from)..Offset(until);
        let found = reader.offset_for_time("t", &piece, scope, time_ms, offsets);
        found.await.unwrap().map(|point| point.offset.0)
    };
    assert_eq!(find(13, 0, 20).await, Some(13));
    assert_eq!(both.1.stats().requests, 2);
    assert_eq!(find(0, 5, 20).await, Some(5));
    assert_eq!(find(13, 0, 13).await, None);
    let largest = reader.max_time("t", &piece, scope, Offset(0)..Offset(13));
    assert_eq!(largest.await.unwrap(), 12);
}
