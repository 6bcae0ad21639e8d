//! The coordinator's part of Kafka's share groups.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

use felix_engine::coordinator::{
    Beat, Change, Coordinator, GroupEffect, GroupId, HeartbeatRefused, MemberAssignment, Replay,
    ShareRecord, ShareRefused, ShareRequest, Topic, TopicName,
};
use felix_engine::membership::{MemberIdentity, MembershipRefused};
use felix_model::TimeMs;

use crate::consumer_restart::OPTIONS;

struct World {
    core: Coordinator,
    id: GroupId,
    now: TimeMs,
    width: u32,
    log: Vec<Change>,
    /// Writes that have not reached the log.
    pending: Vec<GroupEffect>,
}

fn beat(member: &str, epoch: i64) -> Beat {
    let jobs = TopicName {
        namespace: "n".to_owned(),
        stream: "jobs".to_owned(),
    };
    Beat {
        who: MemberIdentity {
            member: member.into(),
            instance: None,
        },
        epoch,
        rack: None,
        rebalance_ms: Some(1),
        reads: (epoch == 0).then(|| vec![jobs]),
        pattern: None,
        assignor: None,
        held: None,
        client: String::new(),
        host: String::new(),
    }
}

impl World {
    fn new() -> Self {
        Self {
            core: Coordinator::new(OPTIONS),
            id: GroupId {
                tenant: "t".to_owned(),
                group: "g".to_owned(),
            },
            now: TimeMs::ZERO,
            width: 2,
            log: Vec::new(),
            pending: Vec::new(),
        }
    }

    /// Returns the member's epoch, and how many partitions it was sent.
    fn beat(&mut self, member: &str, epoch: i64) -> Result<(i64, Option<usize>), HeartbeatRefused> {
        let width = self.width;
        let find = |_: &TopicName| Some(Topic { number: 1, width });
        let held = self.core.share_beat(
            self.now,
            &self.id,
            beat(member, epoch),
            &find,
            &mut self.pending,
        );
        self.flush();
        held.map(|MemberAssignment { epoch, assigned }| (epoch, assigned.map(|it| it.len())))
    }

    fn join_as_consumer(&mut self) -> Result<(), HeartbeatRefused> {
        let joined = self.core.beat(
            self.now,
            &self.id,
            beat("c", 0),
            &|_| None,
            &mut self.pending,
        );
        joined.map(drop)
    }

    fn change(&mut self, request: ShareRequest) -> Result<(), ShareRefused> {
        self.core
            .change_share(self.now, &self.id, request, &mut self.pending)
    }

    fn flush(&mut self) {
        for effect in std::mem::take(&mut self.pending) {
            let GroupEffect::Write { changes, .. } = effect else {
                continue;
            };
            for change in changes {
                self.log
                    .push(Change::read(&change.key(), change.value().as_deref()).unwrap());
                self.core.apply(change);
            }
        }
    }

    fn restart(&mut self) {
        self.flush();
        let mut replay = Replay::new(OPTIONS);
        self.log
            .iter()
            .for_each(|change| replay.take(change.clone()));
        self.core = replay.done(self.now);
    }

    fn record(&self) -> ShareRecord {
        self.core
            .share(&self.id)
            .map(|it| it.record().clone())
            .unwrap_or_default()
    }
}

const fn attach(new_shards: u32) -> ShareRequest {
    ShareRequest::Attach {
        number: 1,
        new_shards,
    }
}

#[test]
fn every_member_gets_every_partition_even_if_it_misses_an_answer() {
    let mut world = World::new();
    assert_eq!(world.beat("a", 0), Ok((1, Some(2))));
    assert_eq!(world.beat("b", 0), Ok((2, Some(2))));
    assert_eq!(world.beat("a", 1), Ok((1, None)));
    world.width = 3;
    assert_eq!(world.beat("a", 1), Ok((3, Some(3))));
    assert_eq!(world.beat("a", 1), Ok((3, Some(3))));
    assert_eq!(
        world.beat("a", 2),
        Err(HeartbeatRefused::FencedEpoch { current: 3 })
    );
}

#[test]
fn a_restart_keeps_the_group_and_has_its_members_join_again() {
    let mut world = World::new();
    world.beat("a", 0).unwrap();
    world.change(attach(2)).unwrap();
    let before = world.record();
    world.restart();
    assert_eq!(world.record(), before);
    assert_eq!(
        world.beat("a", 1),
        Err(MembershipRefused::UnknownMember.into())
    );
}

#[test]
fn the_first_attach_counts_and_a_second_one_waits_for_the_log_too() {
    let mut world = World::new();
    world.change(attach(2)).unwrap();
    world.pending.clear();
    world.change(attach(0)).unwrap();
    world.restart();
    assert_eq!(world.record().streams, [(1, 2)].into());
}

#[test]
fn undoing_a_change_that_is_still_in_flight_is_stored() {
    let mut world = World::new();
    for value in [Some("1".to_owned()), None] {
        world
            .change(ShareRequest::Configure(vec![("a".to_owned(), value)]))
            .unwrap();
    }
    world.restart();
    assert_eq!(world.record(), ShareRecord::default());
}

#[test]
fn a_name_belongs_to_one_kind_of_group_until_that_group_is_deleted() {
    let mut world = World::new();
    world.beat("a", 0).unwrap();
    assert_eq!(
        world.join_as_consumer(),
        Err(MembershipRefused::ShareGroup.into())
    );
    assert_eq!(
        world.change(ShareRequest::Delete),
        Err(ShareRefused::NotEmpty)
    );
    world.now = TimeMs(OPTIONS.consumer.session_ms);
    world.change(ShareRequest::Delete).unwrap();
    world.join_as_consumer().unwrap();
    assert_eq!(world.beat("a", 0), Err(HeartbeatRefused::NotShared));
    assert_eq!(world.change(attach(2)), Err(ShareRefused::OtherKind));
}
