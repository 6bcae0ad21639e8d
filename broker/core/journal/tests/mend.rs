//! Tests repairing a damaged log from another copy of it.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

use std::sync::Arc;

use bytes::Bytes;
use felix_journal::replica::{self, Generations, NotMended, Salvaged, Source};
use felix_journal::{Disk, Log, LogReader, SimDisk};
use felix_model::{Generation, Offset};

use crate::common::keyed::{Written, compact, filled, read};
use crate::common::{dir, open, segments, small};

#[derive(Debug)]
struct Peer(SimDisk);

impl Source for Peer {
    fn generations(&self) -> Generations {
        Generations(vec![(Generation(1), Offset::ZERO)])
    }

    fn fetch(&self, from: Offset, fits: &dyn Fn(&Bytes) -> bool) -> Result<Vec<Bytes>, NotMended> {
        match replica::salvage(&self.0, &dir(), &self.generations(), from, 4096)? {
            Salvaged::Batches(batches) if batches.iter().any(fits) => Ok(batches),
            Salvaged::Unreadable => Err(NotMended::Unavailable),
            Salvaged::Batches(_) | Salvaged::Gone | Salvaged::Behind => Err(NotMended::Gone),
        }
    }

    fn damage_found(self: Arc<Self>, _log: LogReader) {}
}

/// A closed log of two segments.
fn dense() -> SimDisk {
    let disk = SimDisk::new(1);
    let (mut log, mut written) = (open(&disk, small()).0, Written::default());
    for base in (0..36).step_by(3) {
        log.append(&[written.batch(base, 3, 9)]).unwrap();
    }
    log.close().unwrap();
    assert_eq!(segments(&disk, &dir()).len(), 2);
    disk
}

fn contents(disk: &SimDisk) -> Vec<Vec<u8>> {
    let files = segments(disk, &dir()).into_iter();
    files.map(|file| disk.contents(&file).unwrap()).collect()
}

/// Opens a log as a replica does.
fn open_mending(disk: &SimDisk, peer: &SimDisk) -> Result<Log, NotMended> {
    while replica::is_intact(disk, &dir(), small()) != Ok(true) {
        replica::mend(disk, &dir(), small(), None, &Peer(peer.clone()))?;
    }
    let (log, _) = open(disk, small());
    log.reader().set_source(Some(Arc::new(Peer(peer.clone()))));
    Ok(log)
}

#[test]
fn a_flip_in_any_byte_is_mended_whether_the_log_is_open_or_closed() {
    let peer = dense();
    let records = read(&open(&peer.fork(), small()).0.reader(), "peer");
    for (file, bytes) in segments(&peer, &dir()).iter().zip(contents(&peer)) {
        for (byte, is_open) in (0..bytes.len() as u64).flat_map(|at| [(at, false), (at, true)]) {
            let (disk, case) = (peer.fork(), format!("{file:?} at {byte}, open: {is_open}"));
            let log = is_open.then(|| open_mending(&disk, &peer).unwrap());
            disk.flip(file, byte, (byte % 8) as u8).unwrap();
            let log = log.unwrap_or_else(|| open_mending(&disk, &peer).expect(&case));
            // Read backwards, so that reads skip over the damaged batch before any read needs it.
            for offset in records.keys().rev() {
                let record = log.reader().record(Offset(*offset)).expect(&case);
                assert_eq!(record.expect(&case).offset.0, *offset, "{case}");
            }
            assert_eq!(read(&log.reader(), &case), records);
            assert!(contents(&disk) == contents(&peer), "{case}");
            assert_eq!(log.reader().damage(), None, "{case}");
        }
    }
}

#[test]
fn a_flip_in_a_compacted_segment_is_mended_whether_the_log_is_open_or_closed() {
    let peer = SimDisk::new(1);
    let (mut log, _) = filled(&peer, 9);
    compact(&mut log);
    let records = read(&log.reader(), "peer");
    log.close().unwrap();
    let file = &segments(&peer, &dir())[0];
    let length = peer.contents(file).unwrap().len() as u64;
    for (byte, is_open) in (0..length).flat_map(|at| [(at, false), (at, true)]) {
        let (disk, case) = (peer.fork(), format!("byte {byte}, open: {is_open}"));
        let log = is_open.then(|| open_mending(&disk, &peer).unwrap());
        disk.flip(file, byte, (byte % 3) as u8).unwrap();
        let log = log.unwrap_or_else(|| open_mending(&disk, &peer).expect(&case));
        assert_eq!(read(&log.reader(), &case), records);
        assert!(contents(&disk) == contents(&peer), "{case}");
    }
}

#[test]
fn two_copies_that_do_not_open_mend_each_other() {
    let intact = dense();
    let (one, other, file) = (intact.fork(), intact.fork(), &segments(&intact, &dir())[0]);
    one.flip(file, 10, 6).unwrap();
    other.flip(file, 700, 0).unwrap();
    open_mending(&other, &one).unwrap();
    open_mending(&one, &other).unwrap();
    assert!(contents(&one) == contents(&intact) && contents(&other) == contents(&intact));
}

#[test]
fn a_batch_that_is_damaged_on_the_peer_too_changes_nothing() {
    let disk = dense();
    disk.flip(&segments(&disk, &dir())[0], 300, 0).unwrap();
    let peer = disk.fork();
    let refused = open_mending(&disk, &peer).unwrap_err();
    assert_eq!(refused, NotMended::Unavailable);
    assert!(contents(&disk) == contents(&peer));
}

#[test]
fn a_lost_flushed_tail_is_restored_from_the_peer() {
    let peer = dense();
    let disk = peer.fork();
    let newest = disk.open(&segments(&disk, &dir())[1]).unwrap();
    newest.set_len(10).unwrap();
    open_mending(&disk, &peer).unwrap();
    assert!(contents(&disk) == contents(&peer));
}
