//! The manifest of a log's history, and the timing of its rounds.

use bytes::Bytes;
use felix_engine::history::{
    BadObject, Finished, GenerationStart, HistoryRecord, LogView, Manifest, NeedsSection, NewPiece,
    ObjectName, OffsetLocation, Planner, RoundLimits, Section, Sections,
};
use felix_engine::replica::StartRecord;
use felix_model::batch::checksum;
use felix_model::{Generation, Offset, TimeMs};
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

const MIB: u64 = 1 << 20;
const HOUR: u64 = 3_600_000;

/// A leader whose sections hold two pieces.
struct Leader {
    planner: Planner,
    sections: Sections,
    names: u128,
}

impl Leader {
    fn new() -> Self {
        let limits = RoundLimits {
            section_pieces: 2,
            ..RoundLimits::default()
        };
        Self {
            planner: Planner::new(Generation(3), None, limits),
            sections: Sections::new(),
            names: 0,
        }
    }

    /// A leader with five pieces of ten offsets and 2 MiB. Each piece's times equal its end.
    fn with_pieces() -> Self {
        let mut leader = Self::new();
        leader.round(&waiting(HOUR, 50), 2 * MIB).unwrap();
        leader
    }

    /// Runs a round if one is due. Pieces end at multiples of ten.
    fn round(&mut self, log: &LogView, piece_bytes: u64) -> Option<Finished> {
        let mut upload = self.planner.begin(log, &self.sections)?;
        let mut random = || {
            self.names += 1;
            self.names.to_be_bytes()
        };
        while !upload.remaining().is_empty() {
            let remaining = upload.remaining();
            let end = (remaining.start.0 / 10 * 10 + 10).min(remaining.end.0);
            let piece = NewPiece {
                name: upload.piece_name(random()),
                end: Offset(end),
                bytes: piece_bytes,
                largest_time: Some(end as i64),
                last_append: TimeMs(end),
            };
            upload.add_piece(piece).unwrap();
        }
        let record = StartRecord {
            generations: vec![Generation(2)],
        };
        upload.add_generation(GenerationStart {
            generation: Generation(3),
            offset: Offset(1),
            record,
        });
        upload.set_trim_headers(Bytes::from_static(b"why"));
        let round = upload.finish(&self.sections, random);
        self.planner.commit(&round);
        self.sections.extend(round.sections.clone());
        Some(round)
    }

    fn locate(&self, offset: u64) -> OffsetLocation {
        self.planner
            .manifest()
            .locate(Offset(offset), &self.sections)
            .unwrap()
    }
}

/// A log whose records up to `end` were appended at time 0.
fn waiting(now: u64, end: u64) -> LogView {
    LogView {
        now: TimeMs(now),
        stable_end: Offset(end),
        waiting_bytes: 1,
        waiting_since: Some(TimeMs::ZERO),
        local_retention_ms: 6 * HOUR,
        ..LogView::default()
    }
}

#[test]
fn a_round_waits_for_a_full_piece_an_hour_or_a_low_disk() {
    let is_due = |log| Leader::new().round(&log, 1).is_some();
    assert!(!is_due(waiting(HOUR - 1, 5)));
    assert!(is_due(waiting(HOUR, 5)));
    assert!(is_due(LogView {
        waiting_bytes: 16 * MIB,
        ..waiting(0, 5)
    }));
    assert!(is_due(LogView {
        is_disk_low: true,
        ..waiting(0, 5)
    }));
    assert!(is_due(LogView {
        local_retention_ms: 9,
        ..waiting(9, 5)
    }));
    assert!(!is_due(LogView {
        waiting_since: None,
        is_disk_low: true,
        ..waiting(HOUR, 5)
    }));
}

#[test]
fn rounds_are_a_minute_apart_unless_the_disk_is_low() {
    let full = |now| LogView {
        waiting_bytes: 16 * MIB,
        ..waiting(now, 60)
    };
    assert!(
        Leader::with_pieces()
            .round(&full(HOUR + 59_999), MIB)
            .is_none()
    );
    assert!(
        Leader::with_pieces()
            .round(&full(HOUR + 60_000), MIB)
            .is_some()
    );
    assert!(
        Leader::with_pieces()
            .round(
                &LogView {
                    is_disk_low: true,
                    ..full(HOUR)
                },
                MIB
            )
            .is_some()
    );
}

#[test]
fn a_requested_round_is_due_until_one_commits() {
    let mut leader = Leader::with_pieces();
    let idle = |now| LogView {
        waiting_since: None,
        ..waiting(now, 50)
    };
    assert!(leader.round(&idle(HOUR), MIB).is_none());
    leader.planner.request_round();
    let failed = leader.planner.begin(&idle(HOUR), &leader.sections);
    assert!(failed.is_some());
    leader.planner.abandon(TimeMs(HOUR));
    assert!(leader.round(&idle(HOUR + 999), MIB).is_none());
    assert!(leader.round(&idle(HOUR + 1_000), MIB).is_some());
    assert!(leader.round(&idle(2 * HOUR), MIB).is_none());
}

#[test]
fn a_small_last_piece_is_replaced_only_while_it_is_on_disk() {
    for (local_start, pieces) in [(0, 1), (1, 2)] {
        let mut leader = Leader::new();
        let small = leader
            .round(&waiting(HOUR, 3), 100)
            .unwrap()
            .manifest
            .pieces[0]
            .name;
        let log = LogView {
            local_start: Offset(local_start),
            ..waiting(2 * HOUR, 7)
        };
        let round = leader.round(&log, 100).unwrap();
        assert_eq!(round.manifest.pieces.len(), pieces);
        assert_eq!(round.dropped.contains(&small), pieces == 1);
    }
}

#[test]
fn a_lookup_opens_only_the_section_that_it_needs() {
    let leader = Leader::with_pieces();
    let (manifest, none) = (leader.planner.manifest(), Sections::new());
    let second = NeedsSection(manifest.sections[1].name);
    assert_eq!(manifest.locate(Offset(20), &none), Err(second));
    let by_time = |sections| {
        manifest
            .pieces_where(Offset(0), sections, |it| it.largest_time >= Some(31))
            .next()
    };
    assert_eq!(by_time(&none), Some(Err(second)));
    assert_eq!(
        by_time(&leader.sections).unwrap().unwrap().offsets,
        Offset(30)..Offset(40)
    );
    assert_eq!(
        manifest.locate(Offset(50), &none),
        Ok(OffsetLocation::Local(Offset(50)))
    );
}

#[test]
fn retention_removes_whole_pieces_and_keeps_at_least_its_bytes() {
    let leader = Leader::with_pieces();
    let manifest = leader.planner.manifest();
    let start = |from, time, bytes| {
        manifest
            .retained_start(Offset(from), time, bytes, &leader.sections)
            .unwrap()
            .0
    };
    assert_eq!(start(0, None, None), 0);
    assert_eq!(start(0, Some(TimeMs(30)), None), 20);
    assert_eq!(start(0, None, Some(5 * MIB)), 20);
    assert_eq!(start(15, None, Some(7 * MIB)), 15);
}

#[test]
fn a_round_drops_the_expired_pieces_of_a_section() {
    let mut leader = Leader::with_pieces();
    let trimmed = |now, start| LogView {
        start: Offset(start),
        waiting_since: None,
        ..waiting(now, 50)
    };
    assert!(leader.round(&trimmed(2 * HOUR, 9), MIB).is_none());
    let round = leader.round(&trimmed(2 * HOUR, 35), MIB).unwrap();
    // Three pieces, one section and the old manifest.
    assert_eq!((round.dropped.len(), round.record.bytes), (5, 4 * MIB));
    assert_eq!(leader.locate(34), OffsetLocation::Expired);
    assert!(leader.round(&trimmed(3 * HOUR, 35), MIB).is_none());
}

#[test]
fn readers_stop_at_lost_offsets_until_an_operator_skips_them() {
    let mut leader = Leader::with_pieces();
    let log = LogView {
        local_start: Offset(70),
        ..waiting(2 * HOUR, 80)
    };
    leader.round(&log, 2 * MIB).unwrap();
    assert_eq!(
        leader.locate(50),
        OffsetLocation::Lost(Offset(50)..Offset(70))
    );
    leader.planner.skip(Offset(50)..Offset(70));
    let idle = LogView {
        waiting_since: None,
        ..log
    };
    leader.round(&idle, MIB).unwrap();
    assert!(matches!(
        leader.locate(50),
        OffsetLocation::Piece(_, Offset(70))
    ));
    assert!(leader.round(&idle, MIB).is_none());
}

#[test]
fn a_lost_piece_is_replaced_together_with_its_section() {
    let mut leader = Leader::with_pieces();
    let log = LogView {
        start: Offset(5),
        local_start: Offset(5),
        waiting_since: None,
        ..waiting(2 * HOUR, 50)
    };
    let before = leader.planner.manifest().clone();
    let pieces = before.pieces_from(Offset(0), &leader.sections).flatten();
    let lost: Vec<_> = pieces.cloned().collect();
    leader.planner.request_round();
    let mut upload = leader.planner.begin(&log, &leader.sections).unwrap();
    // The replacement for the third piece is too short.
    for (index, end) in [(0, 10), (2, 29), (4, 50)] {
        let piece = NewPiece {
            name: upload.piece_name([index as u8; 16]),
            end: Offset(end),
            bytes: MIB,
            largest_time: None,
            last_append: log.now,
        };
        let name = lost[index].name;
        let of_earlier_round = NewPiece { name, ..piece };
        assert!(upload.replace_piece(name, of_earlier_round).is_err());
        upload.replace_piece(name, piece).unwrap();
    }
    let round = upload.finish(&leader.sections, || [9; 16]);
    leader.sections.extend(round.sections);

    let after = round.manifest.pieces_from(Offset(0), &leader.sections);
    let after = after.map(|it| it.unwrap()).map(|it| {
        let offsets = it.offsets.start.0..it.offsets.end.0;
        (it.name.round.number, offsets, it.last_append.0)
    });
    let expected = [
        (2, 5..10, 10),
        (1, 10..20, 20),
        (1, 20..30, 30),
        (1, 30..40, 40),
        (2, 40..50, 50),
    ];
    assert_eq!(after.collect::<Vec<_>>(), expected);
    assert_eq!(
        (round.record.end, round.record.bytes),
        (Offset(50), 8 * MIB)
    );
    // The first name is the old manifest's.
    let replaced = [lost[4].name, lost[0].name, before.sections[0].name];
    assert_eq!(round.dropped[1..], replaced);
}

#[test]
fn a_piece_is_built_again_only_if_the_disk_has_all_its_retained_offsets() {
    for (start, local_start, first) in [
        (0, 10, Some(10)),
        (0, 11, None),
        (15, 15, Some(15)),
        (20, 0, None),
    ] {
        let log = LogView {
            start: Offset(start),
            local_start: Offset(local_start),
            ..LogView::default()
        };
        let expected = first.map(|first| Offset(first)..Offset(20));
        assert_eq!(log.on_disk(&(Offset(10)..Offset(20))), expected);
    }
}

#[test]
fn a_deleted_manifest_is_rebuilt_without_the_records_of_later_rounds() {
    let mut leader = Leader::with_pieces();
    let record = leader.round(&waiting(2 * HOUR, 55), 1).unwrap().record;
    // This round drops the first piece, and replaces the small last one.
    let log = LogView {
        start: Offset(10),
        ..waiting(3 * HOUR, 80)
    };
    let later = leader.round(&log, 2 * MIB).unwrap().manifest;
    let rebuilt = later.rewind_to(&record, &leader.sections).unwrap();

    let committed = Some((record, rebuilt.into()));
    leader.planner = Planner::new(Generation(4), committed, RoundLimits::default());
    leader.planner.request_round();
    let idle = LogView::default();
    assert_eq!(leader.round(&idle, MIB).unwrap().dropped, [record.manifest]);
    assert!(matches!(
        leader.locate(0),
        OffsetLocation::Piece(_, Offset(10))
    ));
    assert!(matches!(
        leader.locate(49),
        OffsetLocation::Piece(_, Offset(49))
    ));
    assert_eq!(leader.locate(50), OffsetLocation::Local(Offset(50)));
    assert!(leader.round(&idle, MIB).is_none());
}

#[test]
fn names_records_and_manifests_read_back() {
    let round = Leader::new().round(&waiting(HOUR, 50), MIB).unwrap();
    let name = round.record.manifest;
    assert_eq!(
        name.to_string(),
        "3-1-00000000000000000000000000000006.manifest"
    );
    assert_eq!(ObjectName::parse(&name.to_string()), Some(name));
    assert_eq!(ObjectName::parse(&format!("0{name}")), None);
    let batch = round.record.encode(TimeMs(1)).unwrap().freeze();
    assert_eq!(HistoryRecord::parse(&batch), Some(round.record));
    let mut bytes = round.manifest.encode();
    assert_eq!(Manifest::decode(&bytes).as_ref(), Ok(&*round.manifest));
    assert_eq!(Section::decode(&bytes), Err(BadObject::UnknownFormat));
    bytes[9] ^= 1;
    assert_eq!(Manifest::decode(&bytes), Err(BadObject::Checksum));
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

    #[test]
    fn a_changed_manifest_with_a_valid_checksum_is_refused_or_usable(changes: Vec<(usize, u8)>) {
        let leader = Leader::with_pieces();
        let mut bytes = leader.planner.manifest().encode();
        bytes.truncate(bytes.len() - 4);
        for (place, byte) in changes.into_iter().take(3) {
            let place = place % bytes.len();
            bytes[place] = byte;
        }
        bytes.extend(checksum(&bytes).to_be_bytes());
        if let Ok(manifest) = Manifest::decode(&bytes) {
            prop_assert_eq!(manifest.encode(), bytes);
            let start = manifest.retained_start(Offset(5), None, Some(MIB), &leader.sections);
            prop_assert!(start.ok().is_none_or(|start| start >= Offset(5)));
        }
    }
}
