//! Draws the hosts and faults of a run. Hosts are numbered from 1, and so are their members and brokers.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use crate::random::Random;

const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(86_400);
/// The true time at the start of a run.
pub(super) const ORIGIN: Duration = DAY.saturating_mul(20_000);

/// The fault of one direction of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// No packet arrives.
    Cut,
    /// A firewall drops calls, but lets answers pass.
    Blocked,
    Delayed {
        ms: u64,
    },
    Lossy {
        percent: u64,
    },
}

#[derive(Debug)]
pub(super) struct Scenario {
    pub(super) hosts: RangeInclusive<u32>,
    pub(super) members: RangeInclusive<u32>,
    /// A minority of the hosts and of the members. Links between the other hosts work.
    pub(super) bad: BTreeSet<u32>,
    /// The faults by sender and receiver.
    pub(super) faults: BTreeMap<(u32, u32), Fault>,
    /// Set if a single host has this fault towards all the others, from them, or both.
    pub(super) uniform: Option<Fault>,
    /// The origin of each host's wall clock during the faults.
    pub(super) origins: BTreeMap<u32, Duration>,
}

impl Scenario {
    pub(super) fn draw(random: &mut Random) -> Self {
        let (hosts, members) = random.pick([(3, 3), (3, 3), (3, 3), (5, 3), (5, 3), (5, 5)]);
        let uniform = random.percent(50).then(|| fault(random));
        // The first member leads at the start.
        let [one, other] = [(); 2].map(|()| random.between(0, hosts.into()).max(1) as u32);
        let mut bad = BTreeSet::from([one]);
        if uniform.is_none() && (members == 5 || one.max(other) > members) {
            bad.insert(other);
        }
        let (sending, receiving) = random.pick([(true, false), (false, true), (true, true)]);
        let (mut faults, mut origins) = (BTreeMap::new(), BTreeMap::new());
        for from in 1..=hosts {
            origins.insert(from, origin(random, bad.contains(&from)));
            for to in (1..=hosts).filter(|to| *to != from) {
                let (sends, receives) = (bad.contains(&from), bad.contains(&to));
                let drawn = match uniform {
                    Some(_) => uniform.filter(|_| (sends && sending) || (receives && receiving)),
                    None => ((sends || receives) && random.percent(50)).then(|| fault(random)),
                };
                faults.extend(drawn.map(|fault| ((from, to), fault)));
            }
        }
        Self {
            hosts: 1..=hosts,
            members: 1..=members,
            bad,
            faults,
            uniform,
            origins,
        }
    }

    pub(super) fn others(&self, host: u32) -> impl Iterator<Item = u32> + use<> {
        self.hosts.clone().filter(move |it| *it != host)
    }
}

fn fault(random: &mut Random) -> Fault {
    let (ms, percent) = (
        random.pick([100, 300, 600, 2000]),
        random.pick([10, 30, 60]),
    );
    random.pick([
        Fault::Cut,
        Fault::Blocked,
        Fault::Delayed { ms },
        Fault::Lossy { percent },
    ])
}

fn origin(random: &mut Random, is_bad: bool) -> Duration {
    let error = match is_bad {
        true => random.pick([Duration::ZERO, 20 * MINUTE, 40 * DAY]),
        false => Duration::from_millis(random.below(200)),
    };
    random.pick([ORIGIN + error, ORIGIN.saturating_sub(error)])
}
