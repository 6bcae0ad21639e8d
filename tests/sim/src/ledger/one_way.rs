//! Breaks one member's links in one direction, and checks that the other two keep serving.

use std::time::Duration;

use tokio::time::sleep;

use super::world::{MEMBERS, World};
use super::{Check, client};
use crate::random::Random;

/// The other members must serve this long after the fault began.
const FAILOVER_MAX: Duration = Duration::from_secs(7);

#[derive(Clone, Copy, Debug)]
enum Fault {
    TakesNoCalls,
    MakesNoCalls,
    ReceivesNothing,
    SendsNothing,
}

const FAULTS: [Fault; 4] = [
    Fault::TakesNoCalls,
    Fault::MakesNoCalls,
    Fault::ReceivesNothing,
    Fault::SendsNothing,
];

/// Call this when all members are healthy. It repairs the links before it returns.
pub(crate) async fn check(world: &World) {
    let mut random = Random::new(world.plan.seed ^ 0x1a7e);
    let faulty = random.pick(MEMBERS);
    let fault = random.pick(FAULTS);
    world.say(format_args!("member {faulty} has the fault {fault:?}"));
    for other in MEMBERS.into_iter().filter(|member| *member != faulty) {
        match fault {
            Fault::TakesNoCalls => world.net.block(other, faulty),
            Fault::MakesNoCalls => world.net.block(faulty, other),
            Fault::ReceivesNothing => world.net.cut(other, faulty),
            Fault::SendsNothing => world.net.cut(faulty, other),
        }
    }
    sleep(FAILOVER_MAX).await;
    for member in MEMBERS {
        let Some(running) = world.running(member) else {
            continue;
        };
        let is_ready = running.core.why_not().is_none();
        if member == faulty && is_ready {
            let detail = format!("member {member} is ready despite the fault {fault:?}");
            world.violate(Check::Leadership, detail);
        }
        if member != faulty && !(is_ready && client::confirm(world, member, &running).await) {
            let detail =
                format!("member {member} does not serve while {faulty} has the fault {fault:?}");
            world.violate(Check::Liveness, detail);
        }
    }
    world.net.heal();
}
