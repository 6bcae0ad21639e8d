//! Schedules that are kept on shelves, and cron expressions from other dialects.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use felix_engine::groups::{
    Cron, GroupLogRefused, GroupRefused, GroupReply, GroupRequest, Input, Replay, ScheduleId,
    ScheduleView, limits,
};
use felix_model::{BatchBuilder, BatchOptions, Records, Recurrence, TimeMs};
use proptest::prelude::*;

use super::world::{World, holder, poll};

const SHELF_JOBS: usize = 3;

fn world() -> World {
    let mut world = World::usual();
    world.groups.set_shelf_size(SHELF_JOBS);
    world
}

fn crash(world: &mut World) {
    world.crash(0);
    world.groups.set_shelf_size(SHELF_JOBS);
}

fn id(number: u64) -> ScheduleId {
    ScheduleId::new(number.to_string().as_bytes()).unwrap()
}

fn batch(value: &[u8]) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.push(0, None, Some(value), &[]).unwrap();
    builder.finish().unwrap().freeze()
}

/// Schedules a record whose id and value are `number`.
pub(super) fn add(number: u64, due: u64) -> GroupRequest {
    GroupRequest::Schedule {
        id: id(number),
        due: TimeMs(due),
        batch: batch(id(number).as_bytes()),
    }
}

fn number(text: &[u8]) -> u64 {
    std::str::from_utf8(text).unwrap().parse().unwrap()
}

pub(super) fn appended(world: &World) -> Vec<u64> {
    let records = world.records();
    records.map(|it| number(&it.value.unwrap())).collect()
}

fn listed(world: &mut World) -> Vec<u64> {
    let mut all: Vec<ScheduleView> = Vec::new();
    loop {
        let ask = GroupRequest::Schedules {
            after: all.last().map(|last| (last.due, last.order)),
            limit: 7,
            records: all.len().is_multiple_of(2),
        };
        let GroupReply::Schedules { schedules, more } = world.asked(ask) else {
            panic!("not a page");
        };
        all.extend(schedules);
        if !more {
            return all.iter().map(|it| number(it.id.as_bytes())).collect();
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn shelved_jobs_behave_like_a_sorted_list_through_crashes_and_compactions(
        steps in prop::collection::vec((0..16_u8, 0..90_u64, 1..400_u64), 1..160),
    ) {
        let mut world = world();
        let (mut waiting, mut fired) = (BTreeMap::new(), Vec::new());
        for (order, (step, number, ms)) in steps.into_iter().enumerate() {
            let place = waiting.iter().find(|(_, it)| **it == number).map(|(place, _)| *place);
            match step {
                0..=9 => {
                    let (due, is_new) = (world.now + ms, place.is_none() && !fired.contains(&number));
                    let answer = world.asked(add(number, due));
                    let is_right = matches!(answer, GroupReply::Scheduled { created, .. } if created == is_new);
                    prop_assert!(is_right, "{answer:?}");
                    if is_new {
                        waiting.insert((due, order), number);
                    }
                }
                10 | 11 => {
                    let existed = place.and_then(|place| waiting.remove(&place)).is_some();
                    let answer = world.asked(GroupRequest::Cancel { id: id(number) });
                    let is_right = matches!(answer, GroupReply::Cancelled { existed: it } if it == existed);
                    prop_assert!(is_right, "{answer:?}");
                }
                12 => {
                    world.at(world.now + ms / 4);
                    world.settle();
                    let later = waiting.split_off(&(world.now + 1, 0));
                    fired.extend(std::mem::replace(&mut waiting, later).into_values());
                    prop_assert_eq!(&appended(&world), &fired);
                }
                13 => world.compact(),
                14 => crash(&mut world),
                _ => prop_assert!(listed(&mut world).iter().eq(waiting.values())),
            }
        }
        world.settle();
        world.at(world.now + 400);
        fired.extend(waiting.into_values());
        prop_assert_eq!(appended(&world), fired);
        prop_assert_eq!(world.groups.totals().schedules, 0);
    }

    #[test]
    fn a_damaged_record_of_a_shelf_causes_no_panic(
        kind in prop::sample::select(vec![24_u8, 25, 37]),
        fields in prop::collection::vec(prop_oneof![0..3_u8, Just(28_u8), any::<u8>()], 0..70),
    ) {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        let value = [&[1, kind][..], &fields].concat();
        builder.push(0, Some(b"id"), Some(&value), &[]).unwrap();
        let mut replay = Replay::new(World::usual().options);
        let batch = builder.finish().unwrap().freeze();
        let is_handled = matches!(replay.batch(&batch), Ok(()) | Err(GroupLogRefused::Malformed { .. }));
        prop_assert!(is_handled);
    }
}

/// A world that has just recovered with 30 jobs, which are due from 100 ms on. It has not read its shelves yet.
fn recovered() -> World {
    let mut world = world();
    for number in 0..30 {
        world.asked(add(number, 100 + number));
    }
    world.compact();
    crash(&mut world);
    world
}

#[test]
fn groups_are_served_before_the_shelves_are_read() {
    let mut world = recovered();
    let shelves = std::mem::take(&mut world.inbox);
    world.publish(0, &[b"job"]);
    let cancel = world.ask(GroupRequest::Cancel { id: id(7) });
    let polled = world.asked(GroupRequest::Poll(poll("g", holder(1, None), 1)));
    assert!(matches!(polled, GroupReply::Records(records) if records.len() == 1));
    assert!(world.taken(cancel).is_none());
    assert_eq!(world.groups.totals().schedules, 30);
    assert!(world.groups.keeping().keeps(felix_model::Offset(0)));

    world.inbox = shelves;
    world.settle();
    assert!(matches!(
        world.taken(cancel),
        Some(GroupReply::Cancelled { existed: true })
    ));
}

#[test]
fn a_checkpoint_does_not_list_the_shelved_jobs() {
    let world = recovered();
    let (checkpoint, _) = world.group_log.last().unwrap();
    assert!(Replay::is_checkpoint(checkpoint));
    assert!(Records::new(checkpoint).unwrap().count() <= 4);
}

#[test]
fn unreadable_shelves_and_jobs_are_reported_and_tried_again() {
    let mut world = recovered();
    world.reads_fail = true;
    crash(&mut world);
    let refused = world.asked(add(7, 0));
    assert!(matches!(
        refused,
        GroupReply::Refused(GroupRefused::Unreadable { .. })
    ));
    world.reads_fail = false;
    assert_eq!(listed(&mut world).len(), 30);
    world.reads_fail = true;
    world.at(2_000);
    assert!(appended(&world).is_empty());
    world.reads_fail = false;
    world.at(2_000 + limits::FIRE_AGAIN_MS);
    assert!(appended(&world).into_iter().eq(0..30));
}

#[test]
fn a_request_that_waits_for_the_shelves_is_refused_when_the_groups_close() {
    let mut world = recovered();
    let ticket = world.ask(add(7, 0));
    world.turn(Input::Close);
    assert!(matches!(
        world.taken(ticket),
        Some(GroupReply::Refused(GroupRefused::Closed))
    ));
}

#[test]
fn a_recurring_schedule_replaces_a_shelved_job_of_the_same_name() {
    let mut world = recovered();
    world.asked(GroupRequest::Recur {
        id: id(7),
        cron: Arc::new(cron("@daily")),
        batch: batch(b"7"),
    });
    world.at(1_000);
    assert!(appended(&world).into_iter().eq((0..7).chain(8..30)));
    assert_eq!(listed(&mut world), [7]);
}

#[test]
fn a_record_can_be_scheduled_ten_years_ahead_and_no_further() {
    let mut world = World::usual();
    let is_refused = |answer| matches!(answer, GroupReply::Refused(_));
    assert!(is_refused(world.asked(add(0, limits::SHELVED_MS_MAX + 1))));
    assert!(!is_refused(world.asked(add(0, limits::SHELVED_MS_MAX))));
}

fn cron(expression: &str) -> Cron {
    Cron::new(Recurrence::new(expression)).unwrap()
}

#[test]
fn an_expression_that_means_something_else_in_another_dialect_names_that_dialect() {
    for (expression, dialects) in [
        ("0 0 */2 * 1", &["Vixie"][..]),
        ("0 0 1 * */2", &["Vixie"]),
        ("0 0 0 13 * FRI", &["Spring"]),
        ("0 0 12 ? * FRI#3", &[]),
        ("0 0 12 1 * ?", &[]),
        ("0 0 */2 * +1", &[]),
        ("0 0 */2 * *", &[]),
        ("0 0 1,15 * 1", &[]),
        ("0 9 * * 1-5", &[]),
        ("@weekly", &[]),
    ] {
        let meanings = cron(expression).other_meanings();
        let named: Vec<_> = meanings
            .iter()
            .filter_map(|it| it.split(' ').next())
            .collect();
        assert_eq!(named, dialects, "{expression}");
    }
}

#[test]
fn a_misleading_expression_is_refused_for_a_new_schedule_but_a_stored_one_still_runs() {
    for expression in ["0 0 12 ? * 6", "0 15 10 ? * 6#3", "*/90 * * * *"] {
        assert!(cron(expression).after(TimeMs::ZERO).is_some());
        cron(expression).unless_misleading().unwrap_err();
    }
    for expression in [
        "0 0 12 ? * FRI#3",
        "0 12 * * 6",
        "*/60 */24 * * *",
        "@daily",
    ] {
        cron(expression).unless_misleading().unwrap();
    }
}

#[test]
fn a_refused_expression_names_its_mistake() {
    for (expression, mistake) in [
        ("0 15 10 * * ? *", "no field for the year"),
        ("30 2 * * * /usr/bin/backup", "no command"),
        ("CRON_TZ=UTC 30 2 * * *", "time zone"),
        ("@every 5m", "*/5"),
        ("0 24 * * *", "the hour is \"24\""),
        ("0 0 0 * * FRI-MON", "the weekday is \"FRI-MON\""),
    ] {
        let refused = Cron::new(Recurrence::new(expression)).unwrap_err();
        assert!(refused.to_string().contains(mistake), "{refused}");
    }
}

#[test]
fn rare_dates_have_a_run_and_impossible_dates_have_none() {
    let first = |expression| {
        let cron = cron(expression);
        cron.show(cron.after(TimeMs::ZERO)?)
    };
    for (expression, run) in [
        ("0 0 12 ? * 6", "Sat 1970-01-03 12:00:00 UTC"),
        ("0 0 29 2 +MON", "Mon 1988-02-29 00:00:00 UTC"),
        ("0 0 30 2 MON", "Mon 1970-02-02 00:00:00 UTC"),
    ] {
        assert_eq!(first(expression).as_deref(), Some(run));
    }
    for expression in ["0 0 30 2 *", "0 0 31 4,6 *", "0 0 1 * +MON#3"] {
        assert_eq!(first(expression), None);
    }
}
