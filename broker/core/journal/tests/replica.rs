//! A replica's log is truncated, replaced by a copy, and compacted like its peer's.

use std::path::Path;
use std::sync::Arc;

use felix_journal::replica::{self, Prefix, Survivors};
use felix_journal::{Disk, DiskError, SimDisk, compact::NewestByKey, disk::Fault};
use felix_model::Offset;

use crate::common::keyed::{compact, filled, read, upto};
use crate::common::{batch, dir, open, small};

#[test]
fn a_power_cut_anywhere_in_a_replacement_leaves_the_old_log_or_the_new() {
    let (mut source, _) = filled(&SimDisk::new(1), 9);
    source.close_segment().unwrap();
    compact(&mut source);
    let prefix = Prefix::of(&source.reader()).unwrap();
    let new = read(&source.reader(), "source");
    for call in 0.. {
        let disk = SimDisk::new(call);
        let (mut log, _) = open(&disk, small());
        log.append(&[batch(0, 3)]).unwrap();
        log.sync().unwrap();
        let old = read(&log.reader(), "old");
        drop(log);
        disk.fail(disk.calls() + call, Fault::Crash);
        let is_done = install(&prefix, &disk, &dir()).is_ok();
        disk.heal();
        disk.power_cut(call);
        replica::finish_replacement(&disk, &dir()).unwrap();
        let found = read(&open(&disk, small()).0.reader(), "replica");
        assert!(found == new || (found == old && !is_done), "call {call}");
        if is_done {
            break;
        }
    }
}

#[test]
fn a_copy_and_a_list_of_survivors_keep_their_bytes() {
    let (mut source, _) = filled(&SimDisk::new(1), 9);
    compact(&mut source);
    let prefix = Prefix::of(&source.reader()).unwrap();
    let part = prefix.chunk(prefix.chunks() - 2).unwrap();
    let last = prefix.chunk(prefix.chunks() - 1).unwrap();
    let survivors = Survivors::list(&source.reader()).unwrap();
    assert_eq!(
        [part.slice(..17), last, survivors].map(|bytes| format!("{bytes:x}")),
        [
            "0000000000000000fb0000000000000000",
            "010000000000000117000000000000011700000000000000000000000000000000000000000000005300000000000002\
             03000000000000005300000000000000a7000000000000023400000000000000a700000000000000fb00000000000002\
             1300000000000000fb00000000000001170000000000000220",
            "00000000000001170000000000000000000005010c010c010c010c010c010c010c010c010c010c010c010c010c010c01\
             0c010c010c010c010c010c0103f2fdffffffffffff7f"
        ]
    );
}

#[test]
fn a_damaged_copy_is_refused() {
    let (from, to) = (SimDisk::new(1), SimDisk::new(2));
    let (mut source, _) = filled(&from, 9);
    compact(&mut source);
    from.flip(&dir().join("00000000000000000000.log"), 65, 0)
        .unwrap();
    let refused = install(&Prefix::of(&source.reader()).unwrap(), &to, &dir()).unwrap_err();
    assert_eq!(refused.kind, std::io::ErrorKind::InvalidData);
    for chunk in [&[][..], &[0, 1], &[1], &[1; 26], &[0; 16], &[2; 25]] {
        assert!(replica::stage(&to, &dir(), 0, chunk).is_err());
    }
}

#[test]
fn uncommitted_records_are_cut_out_of_a_compacted_segment() {
    let disk = SimDisk::new(1);
    let (mut log, mut written) = filled(&disk, 9);
    let base = log.close_segment().unwrap().0;
    let end = Offset(base + 4);
    log.append(&[written.batch(base, 4, 1), written.batch(end.0, 1, 1)])
        .unwrap();
    log.close_segment().unwrap();
    let go_on = &mut |_| std::ops::ControlFlow::Continue(());
    let mut keep = NewestByKey::gather(&log.reader(), upto(end), go_on).unwrap();
    log.compact(upto(end), &mut keep).unwrap();
    assert!(log.truncate_to(end).is_err());
    drop(log);
    replica::truncate(&(Arc::new(disk.clone()) as _), &dir(), end).unwrap();
    let (mut log, _) = open(&disk, small());
    log.append(&[written.batch(end.0, 2, 5)]).unwrap();
    assert_eq!(written.check(&log.reader(), "cut"), written.left(end.0));
}

#[test]
fn a_list_of_survivors_repeats_a_compaction_and_a_partial_one_drops_nothing_more() {
    let (mut source, written) = filled(&SimDisk::new(1), 9);
    compact(&mut source);
    let left = written.check(&source.reader(), "source");
    let list = Survivors::list(&source.reader()).unwrap();
    for length in [16, 17, list.len() / 2, list.len()] {
        let (mut follower, _) = filled(&SimDisk::new(2), 9);
        let mut survivors = Survivors::parse(list.slice(..length)).unwrap();
        follower
            .compact(upto(survivors.below()), &mut survivors)
            .unwrap();
        let found = written.check(&follower.reader(), "follower");
        assert!(found.is_superset(&left));
        assert_eq!(found == left, length == list.len());
    }
}

fn install(prefix: &Prefix, disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
    for index in 0..prefix.chunks() {
        replica::stage(disk, dir, index, &prefix.chunk(index)?)?;
    }
    replica::replace(disk, dir)
}
