//! Checks that every record of the group log reads back as it was written.

use super::*;
use crate::groups::io::Effect;

fn changes() -> Vec<Change> {
    let runs = vec![
        Run { start: 3, count: 4 },
        Run {
            start: 1 << 40,
            count: 1,
        },
    ];
    let mut backlog = Backlog::default();
    backlog.push(8, 5);
    vec![
        Change::Delivered {
            next: 9,
            runs: runs.clone(),
        },
        Change::Redelivered(vec![(5, 2), (6, 5)]),
        Change::Finished(runs.clone()),
        Change::Returned(vec![(5, 0), (7, 1_700_000_000_000)]),
        Change::DeadLetter(Box::new(NewDeadLetter {
            offset: 7,
            attempts: 5,
            at: TimeMs(8),
            reason: "why".into(),
            batch: Bytes::from_static(b"b"),
        })),
        Change::Redriven(runs.clone()),
        Change::Queued {
            next: 9,
            runs: runs.clone(),
            keys: vec![(3, u64::MAX)],
            backlog: Backlog::default(),
        },
        Change::Queued {
            next: 9,
            runs: Vec::new(),
            keys: Vec::new(),
            backlog,
        },
        Change::Settings(ShardSettings::default()),
        Change::Share(Share::default()),
        Change::Started { at: 7, count: 2 },
        Change::Paused(true),
        Change::Undecided,
        Change::Failed {
            offset: 7,
            error: "why".into(),
        },
        Change::Cancelled(runs.clone()),
        Change::Receipt {
            offset: 7,
            receipt: u64::MAX,
        },
        Change::Discarded(runs),
        Change::Moved { to: 12 },
        Change::Deleted,
        Change::Skipped { below: 1 },
        Change::Cut { end: 2 },
        Change::Policy(None),
        Change::Policy(Some(RetryPolicy::default())),
    ]
}

fn planned() -> Vec<ScheduleChange> {
    vec![
        ScheduleChange::Scheduled {
            due: TimeMs(5),
            cron: None,
            batch: Bytes::from_static(b"b"),
        },
        ScheduleChange::Advanced { due: TimeMs(9) },
        ScheduleChange::Unshelved {
            shelf: 1,
            position: 2,
            due: TimeMs(3),
            record: 4,
            bytes: 5,
        },
        ScheduleChange::Firing { data_end: 5 },
        ScheduleChange::Fired { at: TimeMs(6) },
        ScheduleChange::Cancelled,
    ]
}

fn written(push: impl FnOnce(&mut GroupLogWriter, &mut Vec<Effect>)) -> Vec<Record> {
    let mut group_log = GroupLogWriter::new(Offset(100), Generation(3));
    let mut effects = Vec::new();
    push(&mut group_log, &mut effects);
    group_log.finish(&mut effects);
    let mut records = Vec::new();
    for effect in effects {
        let Effect::Write { batch, end } = effect else {
            panic!("only writes");
        };
        felix_model::verify(&batch).unwrap();
        records.extend(Records::new(&batch).unwrap().map(Result::unwrap));
        assert_eq!(records.last().unwrap().offset.0 + 1, end.0);
    }
    records
}

#[test]
fn every_kind_of_change_round_trips() {
    let records = written(|group_log, effects| {
        for change in changes() {
            group_log.push_change(TimeMs(1), b"g", &change, effects);
        }
        for planned in planned() {
            group_log.push_planned(TimeMs(1), b"id", &planned, effects);
        }
    });
    let read: Vec<Entry> = records
        .iter()
        .map(|record| Entry::read(record.offset, record).unwrap())
        .collect();
    let groups = changes()
        .into_iter()
        .map(|change| Entry::Group(Bytes::from_static(b"g"), change));
    let schedules = planned()
        .into_iter()
        .map(|planned| Entry::Schedule(Bytes::from_static(b"id"), planned));
    let expected: Vec<Entry> = groups.chain(schedules).collect();
    assert_eq!(read, expected);
    assert_eq!(records.first().unwrap().offset, Offset(100));
}

#[test]
fn a_truncated_record_is_malformed() {
    let records = written(|group_log, effects| {
        for change in changes() {
            group_log.push_change(TimeMs(1), b"g", &change, effects);
        }
        let known = crate::keyed::FirstUse {
            digest: u64::MAX,
            offset: Offset(3),
            at: TimeMs(4),
            result: 0,
        };
        let retained = Retained {
            times: vec![(Offset(300), TimeMs(1 << 40))],
            keys: vec![(b"key".as_slice().into(), known)],
            ..Retained::default()
        };
        group_log.push_shard(TimeMs(1), &retained.encode(kind::RETAINED), effects);
    });
    for record in records {
        let whole = record.value.clone().unwrap();
        for length in 0..whole.len() {
            let cut = Record {
                value: Some(whole.slice(..length)),
                ..record.clone()
            };
            let read = Entry::read(cut.offset, &cut);
            assert_eq!(read, Err(GroupLogRefused::Malformed { at: cut.offset }));
        }
    }
}

#[test]
fn a_record_keeps_its_key_headers_and_time_in_a_batch_of_its_own() {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder
        .push(
            7,
            Some(b"k"),
            Some(b"v"),
            &[(b"h", Some(b"1")), (b"n", None)],
        )
        .unwrap();
    let mut batch = builder.finish().unwrap();
    patch(&mut batch, Offset(41), Generation(2));
    let record = decode_single(&batch.freeze()).unwrap();
    assert_eq!(
        decode_single(&encode_single(&record).unwrap()),
        Some(record)
    );
}
