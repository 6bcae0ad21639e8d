//! Tests chains, which make dependent writes to several logs durable with one flush.

use std::path::Path;
use std::sync::{Arc, mpsc};

use felix_journal::disk::{CallKind, Fault};
use felix_journal::{Chain, Journal, SimDisk, WriteFailure};
use felix_model::Offset;

use super::simulation::is_write_ahead_file;
use super::{FILES, OpenLog, chain, read, start};
use crate::common::events::Event;
use crate::common::{batch, expected};

fn busy_logs(disk: &SimDisk) -> (Journal, [OpenLog; 2]) {
    let journal = start(disk, 1 << 20);
    let logs = [0, 1].map(|shard| OpenLog::busy(&journal, shard));
    (journal, logs)
}

/// Writes records 5 and 6 to each log, in four steps.
fn four_steps<'a>(journal: &'a Journal, logs: &[OpenLog; 2]) -> Chain<'a> {
    let mut tries = std::iter::repeat_with(|| chain(journal, logs));
    let mut chain = tries.find_map(|it| it).unwrap();
    for offset in 5..7 {
        for log in logs {
            log.handle.write(batch(offset, 1), Offset(offset + 1));
            chain.end_step();
        }
    }
    chain
}

#[test]
fn a_chain_takes_one_flush() {
    let disk = SimDisk::new(1);
    let (journal, logs) = busy_logs(&disk);
    let chain = four_steps(&journal, &logs);
    let (flushed, flushes) = mpsc::channel();
    disk.set_hook(Some(Arc::new(move |call| {
        let is_chore = std::thread::current().name() == Some("journal-chores-0");
        if call.kind == CallKind::Sync && !is_chore {
            let _ = flushed.send(call.path.clone());
        }
    })));
    drop(chain);
    for log in &logs {
        log.events.wait(|it| *it == Event::Flushed(7));
    }
    assert_eq!(Vec::from_iter(flushes.try_iter()), [Path::new(FILES[0])]);
}

#[test]
fn a_log_without_a_ticket_or_in_another_chain_joins_none() {
    let disk = SimDisk::new(1);
    let (journal, logs) = busy_logs(&disk);
    let new = OpenLog::open(&journal, 2).unwrap();
    assert!(journal.chain([&logs[0].handle, &new.handle]).is_none());
    let _first = four_steps(&journal, &logs);
    assert!(journal.chain([&logs[0].handle]).is_none());
}

#[test]
fn flushing_or_closing_a_log_waits_for_its_chain() {
    let calls: [fn(&OpenLog); 2] = [
        |log| assert_eq!(log.handle.flush().unwrap(), Offset(7)),
        |log| log.handle.close().unwrap(),
    ];
    for call in calls {
        let disk = SimDisk::new(1);
        let (journal, logs) = busy_logs(&disk);
        let other = OpenLog::busy(&journal, 2);
        let chain = four_steps(&journal, &logs);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                call(&logs[1]);
                assert!(logs[0].events.all().contains(&Event::Flushed(7)));
            });
            (5..25).for_each(|offset| other.commit(offset));
            drop(chain);
        });
    }
}

#[test]
fn a_chain_whose_round_fails_is_flushed_step_by_step() {
    let disk = SimDisk::new(1);
    let (journal, logs) = busy_logs(&disk);
    let chain = four_steps(&journal, &logs);
    disk.fail_next(CallKind::Sync, Fault::Io);
    drop(chain);
    for log in &logs {
        log.events.wait(|it| *it == Event::Flushed(7));
    }
}

#[test]
fn a_chain_whose_segment_fails_after_the_round_is_restored_from_the_file() {
    let disk = SimDisk::new(1);
    let (journal, logs) = busy_logs(&disk);
    let chain = four_steps(&journal, &logs);
    let hooked = disk.clone();
    disk.set_hook(Some(Arc::new(move |call| {
        if call.kind == CallKind::Write && !is_write_ahead_file(&call.path) {
            hooked.set_hook(None);
            hooked.fail_next(CallKind::Write, Fault::Io);
        }
    })));
    drop(chain);
    for (shard, log) in logs.iter().enumerate() {
        let poisoned = Event::Failed(5, WriteFailure::Poisoned);
        log.events.wait(|it| *it == poisoned);
        log.handle.close().unwrap_err();
        assert_eq!(read(&disk, shard).unwrap(), expected(0..7));
    }
}
