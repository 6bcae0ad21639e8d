//! Retries, downloads, the owner and directories.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::faulty::{Fault, Faulty, faulty};
use crate::{BACKUP_PATIENCE, ErrorKind, Store};

fn pattern(bytes: usize) -> Bytes {
    (0..bytes).map(|it| (it % 251) as u8).collect()
}

#[tokio::test(start_paused = true)]
async fn a_backups_upload_outlasts_minutes_of_errors_and_hangs() {
    let (backend, store) = faulty();
    backend.fail(Fault::Refuse, 80);
    backend.fail(Fault::Hang, 3);
    let (store, began) = (store.with_patience(BACKUP_PATIENCE), Instant::now());
    store.put("part", pattern(10)).await.unwrap();
    assert!(began.elapsed() > Duration::from_secs(180));
    assert_eq!(store.get("part", 10).await.unwrap(), pattern(10));
}

#[tokio::test(start_paused = true)]
async fn an_upload_that_keeps_moving_is_sent_once_however_long_it_takes() {
    let (backend, store) = faulty();
    *backend.upload_chunk_time.lock() = Duration::from_secs(3);
    store.put("piece", pattern(16 << 20)).await.unwrap();
    assert_eq!(store.stats().requests, 1);
    backend.fail(Fault::Hang, 1);
    store.put("next", pattern(1 << 20)).await.unwrap();
    assert_eq!(store.stats().requests, 3);
}

#[tokio::test(start_paused = true)]
async fn a_store_that_keeps_hanging_is_reported_while_the_call_waits() {
    static IS_REPORTED: AtomicBool = AtomicBool::new(false);
    let (backend, store) = faulty();
    let store = store.with_patience(BACKUP_PATIENCE);
    let store = store.with_delay_report(|_, _| IS_REPORTED.store(true, Ordering::Relaxed));
    for (hangs, is_reported) in [(1, false), (3, true)] {
        backend.fail(Fault::Hang, hangs);
        store.put("part", pattern(10)).await.unwrap();
        assert_eq!(IS_REPORTED.load(Ordering::Relaxed), is_reported);
    }
}

#[tokio::test(start_paused = true)]
async fn a_download_resumes_where_it_broke_or_stalled() {
    let (backend, store) = faulty();
    store.put("part", pattern(200_000)).await.unwrap();
    for fault in [Fault::Break, Fault::Refuse, Fault::Stall] {
        backend.fail(fault, 1);
    }
    assert_eq!(store.get("part", 200_000).await.unwrap(), pattern(200_000));
    assert_eq!(*backend.starts.lock(), [0, 65_536, 131_072]);
}

#[tokio::test(start_paused = true)]
async fn missing_damaged_and_unavailable_objects_are_told_apart() {
    let (backend, store) = faulty();
    store.put("large", pattern(11)).await.unwrap();
    let kind = async |name: &str| store.get(name, 10).await.unwrap_err().kind();
    assert_eq!(kind("absent").await, ErrorKind::Missing);
    assert_eq!(kind("large").await, ErrorKind::Damaged);
    backend.fail(Fault::Refuse, 100);
    assert_eq!(kind("absent").await, ErrorKind::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn a_listing_has_every_page_of_its_prefix_and_nothing_else() {
    let (backend, store) = faulty();
    for name in ["p/a/1", "p/a/2", "p/ab/3", "q/a/4"] {
        store.put(name, Bytes::new()).await.unwrap();
    }
    backend.fail(Fault::Refuse, 2);
    let listed = store.child("p").list("a").await.unwrap();
    let names: Vec<_> = listed.iter().map(|it| it.name.as_str()).collect();
    assert_eq!(names, ["a/1", "a/2"]);
}

#[tokio::test(start_paused = true)]
async fn only_an_empty_location_can_be_claimed() {
    let (_, store) = faulty();
    let (first, second) = (store.child("first"), store.child("second"));
    first.claim("us").await.unwrap();
    first.put("piece", Bytes::new()).await.unwrap();
    first.claim("us").await.unwrap();
    let error = first.claim("them").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::OtherOwner);
    second.put("piece", Bytes::new()).await.unwrap();
    let error = second.claim("us").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotEmpty);
    assert_eq!(second.owner().await.unwrap(), None);
}

#[tokio::test]
async fn a_directory_keeps_objects_and_is_empty_once_they_are_deleted() {
    let root = tempfile::tempdir().unwrap();
    let store = Store::create(root.path().join("new").to_str().unwrap()).unwrap();
    for (name, bytes) in [("a/b@1/empty", 0), ("a/c/large", 2_500_000)] {
        store.put(name, pattern(bytes)).await.unwrap();
        assert_eq!(store.get(name, u64::MAX).await.unwrap(), pattern(bytes));
    }
    assert_eq!(store.folders("a").await.unwrap(), ["b@1", "c"]);
    let interrupted = root.path().join(format!("new/a/c/cut#{:032}", 7));
    std::fs::write(interrupted, "half").unwrap();
    let listed = store.list("").await.unwrap();
    let unfinished: Vec<_> = listed.iter().map(|it| it.is_unfinished).collect();
    assert_eq!(unfinished, [false, true, false]);
    for object in listed {
        store.delete(&object.name).await.unwrap();
        store.delete(&object.name).await.unwrap();
    }
    assert!(store.is_empty().await.unwrap());
    assert!(store.folders("").await.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_bucket_that_lost_its_owner_is_not_down_but_a_directory_may_be_unmounted() {
    let (backend, directory) = faulty();
    let bucket = Store::over(Arc::<Faulty>::clone(&backend), "s3://bucket");
    assert!(directory.is_down("us").await && !bucket.is_down("us").await);
    bucket.claim("us").await.unwrap();
    assert!(!directory.is_down("us").await && !bucket.is_down("them").await);
    backend.fail(Fault::Refuse, 1000);
    assert!(bucket.is_down("us").await);
}

#[tokio::test]
async fn a_directory_that_is_gone_is_neither_empty_nor_created_again() {
    let root = tempfile::tempdir().unwrap();
    let store = Store::open(root.path().join("gone").to_str().unwrap()).unwrap();
    for error in [
        store.put("a/b", Bytes::new()).await.unwrap_err(),
        store.get("a/b", 1).await.unwrap_err(),
        store.delete("a/b").await.unwrap_err(),
        store.list("a").await.unwrap_err(),
    ] {
        assert_eq!(error.kind(), ErrorKind::NoLocation);
    }
}

#[tokio::test]
async fn a_name_cannot_lead_out_of_the_store() {
    let (backend, store) = faulty();
    for name in ["../a", "/a", "a//b", "a/./b", "a/", "", "a\0"] {
        let error = store.put(name, Bytes::new()).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Invalid, "{name}");
    }
    assert!(backend.objects.lock().is_empty());
}
