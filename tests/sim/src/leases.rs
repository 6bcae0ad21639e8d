//! Three brokers pass an in-memory shard around by [`felix_engine::lease`], while links are cut and messages are late.

#![expect(
    clippy::indexing_slicing,
    reason = "every index names a broker or a stream that this run made"
)]

use std::collections::VecDeque;

use felix_engine::lease::{self, Announcement, LEASE_MS};
use felix_model::{Generation, TimeMs};

use crate::random::Random;

const BROKERS: usize = 3;
const TICK_MS: u64 = 50;
/// The lease rules tolerate a delay of half a second.
const DELAY_MS_MAX: u64 = 400;
const FAULTS_MS: u64 = 60_000;

/// A broker that is broken on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Twin {
    /// It serves a shard as soon as it is named.
    NeverWaits,
    /// It renews its lease although a peer has a newer catalogue.
    IgnoresNewerPeers,
    /// It does not ask the control plane when a peer is silent.
    NeedsAllPeers,
}

/// A rule that a run broke.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Broken {
    /// At most one broker serves the shard.
    TwoLeaders,
    /// A leader that reaches the control plane serves the shard, even without its peers.
    Unserved,
}

/// The catalogue. Only the shard's leader changes, so its revision is also the generation.
#[derive(Clone, Copy)]
struct Catalogue {
    revision: u32,
    leader: usize,
}

struct Broker {
    catalogue: Catalogue,
    /// When the broker received that catalogue.
    since: u64,
    lease_ends: u64,
    heard: [Option<Announcement>; BROKERS],
    /// Announcements on their way from each peer, with their time of arrival.
    incoming: [VecDeque<Announcement>; BROKERS],
    /// Whether each peer's messages are lost. The broker's own index stands for the control plane.
    is_cut: [bool; BROKERS],
}

/// Runs one seed, and returns how many generations were served.
///
/// # Errors
/// The first rule that the run broke.
pub fn run(seed: u64, twin: Option<Twin>) -> Result<u32, Broken> {
    let mut random = Random::new(seed);
    let mut current = Catalogue {
        revision: 1,
        leader: 0,
    };
    let mut brokers: [Broker; BROKERS] = std::array::from_fn(|_| Broker {
        catalogue: current,
        since: 0,
        lease_ends: 0,
        heard: [None; BROKERS],
        incoming: Default::default(),
        is_cut: [false; BROKERS],
    });
    let (mut served, mut last_served, mut serving) = (0, 0, Vec::new());
    for now in (TICK_MS..FAULTS_MS + 5 * LEASE_MS).step_by(TICK_MS as usize) {
        if now >= FAULTS_MS {
            for (me, broker) in brokers.iter_mut().enumerate() {
                broker.is_cut = std::array::from_fn(|peer| peer != me);
            }
        } else if random.percent(4) {
            brokers[random.index(BROKERS)].is_cut[random.index(BROKERS)] = random.percent(35);
        } else if random.percent(1) {
            current.revision += 1;
            current.leader = random.index(BROKERS);
        }
        let revisions = brokers
            .each_ref()
            .map(|it| u64::from(it.catalogue.revision));
        serving.clear();
        for (me, broker) in brokers.iter_mut().enumerate() {
            for peer in (0..BROKERS).filter(|peer| *peer != me && !broker.is_cut[*peer]) {
                let at = TimeMs(now + random.below(DELAY_MS_MAX - TICK_MS));
                let revision = revisions[peer];
                broker.incoming[peer].push_back(Announcement { revision, at });
            }
            let answer = (!broker.is_cut[me] && random.percent(30)).then_some(current);
            if broker.step(me, now, answer, twin) {
                serving.push(broker.catalogue.revision);
            }
        }
        match serving[..] {
            [] => {}
            [generation] => {
                served += u32::from(std::mem::replace(&mut last_served, generation) != generation)
            }
            _ => return Err(Broken::TwoLeaders),
        }
    }
    if serving.is_empty() {
        return Err(Broken::Unserved);
    }
    Ok(served)
}

impl Broker {
    /// Runs one tick and returns whether the broker serves the shard. `answer` is the control plane's reply, if any.
    fn step(&mut self, me: usize, now: u64, answer: Option<Catalogue>, twin: Option<Twin>) -> bool {
        let at = TimeMs(now);
        for (heard, incoming) in self.heard.iter_mut().zip(&mut self.incoming) {
            while let Some(arrived) = incoming.pop_front_if(|message| message.at <= at) {
                *heard = Some(Announcement { at, ..arrived });
            }
        }
        if let Some(catalogue) = answer {
            if std::mem::replace(&mut self.catalogue, catalogue).revision != catalogue.revision {
                self.since = now;
            }
            if twin != Some(Twin::NeedsAllPeers) {
                self.lease_ends = now + LEASE_MS;
            }
        }
        let mut peers = self.heard.to_vec();
        peers.remove(me);
        let revision = u64::from(self.catalogue.revision);
        let claimed = if twin == Some(Twin::IgnoresNewerPeers) {
            u64::MAX
        } else {
            revision
        };
        if let Some(from) = lease::renewed_from(
            Announcement {
                revision: claimed,
                at,
            },
            &peers,
        ) {
            self.lease_ends = self.lease_ends.max(from.0 + LEASE_MS);
        }
        let arrival = Announcement {
            revision,
            at: TimeMs(self.since),
        };
        let is_released = twin == Some(Twin::NeverWaits)
            || lease::is_released(Generation(self.catalogue.revision), arrival, at, &peers);
        self.catalogue.leader == me && now < self.lease_ends && is_released
    }
}
