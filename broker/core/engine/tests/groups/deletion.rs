//! Tests that a deleted group is not created again by the workers that it had.

use felix_engine::groups::{GroupRefused, GroupReply, GroupRequest, Poll};

use super::world::{World, holder, name, poll};

fn poll_at_age(world: &mut World, worker_age_ms: u64) -> GroupReply {
    world.asked(GroupRequest::Poll(Poll {
        worker_age_ms,
        ..poll("g", holder(1, Some("worker")), 1)
    }))
}

#[test]
fn only_a_worker_that_joined_after_a_deletion_creates_the_group_again_even_after_a_crash() {
    for (is_compacted, has_crashed) in [(false, false), (false, true), (true, true)] {
        let mut world = World::usual();
        world.publish(0, &[b"job"]);
        poll_at_age(&mut world, 0);
        world.at(1_000);
        world.asked(GroupRequest::Delete { group: name("g") });
        world.at(5_000);
        if is_compacted {
            world.compact();
        }
        if has_crashed {
            world.crash(0);
        }
        let old = poll_at_age(&mut world, 4_001);
        assert!(
            matches!(old, GroupReply::Refused(GroupRefused::Deleted)),
            "{old:?}"
        );
        let new = poll_at_age(&mut world, 4_000);
        assert!(
            matches!(&new, GroupReply::Records(jobs) if jobs.len() == 1),
            "{new:?}"
        );
    }
}
