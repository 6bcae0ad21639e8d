//! Checks the promises about bad hosts.

use std::collections::BTreeMap;
use std::time::Duration;

use felix_controlplane::Instance;
use felix_meta::health::clocks::TOLERANCE;
use felix_meta::{BrokerId, Catalogue};
use felix_model::{Generation, ShardIndex};
use tokio::time::{Instant, timeout};

use super::broker::Broker;
use super::member::Member;
use super::scenario::{Fault, ORIGIN};
use super::world::World;

/// The longest pause of a shard if one host is bad.
const PAUSE_MAX: Duration = Duration::from_secs(15);
/// The longest pause of a shard if two are.
const PAUSE_OF_TWO_MAX: Duration = Duration::from_secs(30);

/// A promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Check {
    /// A shard is served again in time if most of its copies are on good hosts.
    Served,
    /// The brokers of good hosts can change the catalogue.
    Writes,
    /// They also learn of its changes.
    Follows,
    /// One bad host gets no other broker marked down or impaired.
    Blame,
    /// A host that is cut off or very slow leads neither shards nor the control plane.
    GivesWay,
    /// A follower that is cut off causes no election, also when it returns.
    Stable,
    /// Every broker uses the majority's time.
    Clock,
    /// Without faults, all brokers are soon live and all members ready.
    Returns,
}

/// The results of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The first violation of each promise.
    pub violations: BTreeMap<Check, String>,
    /// The longest pause of a shard with most of its copies on good hosts.
    pub longest_pause: Duration,
    /// The hash of the transcript.
    pub hash: u64,
}

impl World {
    pub(super) fn pause_max(&self) -> Duration {
        match self.scenario.bad.len() {
            1 => PAUSE_MAX,
            _ => PAUSE_OF_TWO_MAX,
        }
    }

    /// A leader's write counts unless a later leader has taken over.
    pub(super) fn on_served(&self, shard: ShardIndex, generation: Generation) {
        let (mut served, now) = (self.served.lock(), (generation, Instant::now()));
        let latest = served.entry(shard).or_insert(now);
        *latest = now.max(*latest);
    }

    pub(super) fn check_time(&self, broker: BrokerId, origin: Duration) {
        let error = origin.abs_diff(ORIGIN);
        if error > TOLERANCE {
            self.violate(
                Check::Clock,
                format!("the time of broker {broker} is {error:?} off"),
            );
        }
    }

    pub(super) fn check_service(&self, catalogue: &Catalogue) {
        let (cluster, is_good) = (catalogue.cluster(), |id: &BrokerId| {
            !self.scenario.bad.contains(&id.0)
        });
        for (_, index, shard) in cluster.shards().filter(|it| !it.0.is_internal()) {
            if 2 * shard.replicas.iter().copied().filter(is_good).count() > shard.replicas.len() {
                let pause = self
                    .served
                    .lock()
                    .get(&index)
                    .map_or(Duration::MAX, |it| it.1.elapsed());
                if pause > self.pause_max() {
                    self.violate(
                        Check::Served,
                        format!("shard {index} is not served: {shard:?}"),
                    );
                }
                let longest = &mut self.outcome.lock().longest_pause;
                *longest = pause.max(*longest);
            }
        }
        if self.scenario.bad.len() == 1 {
            let down = cluster.brokers().filter(|it| !it.is_live()).map(|it| it.id);
            let impaired = self
                .members()
                .flat_map(|it| it.heartbeats.observed(it).impaired.into_keys());
            if let Some(id) = down.chain(impaired).find(is_good) {
                self.violate(Check::Blame, format!("broker {id} is down or impaired"));
            }
        }
    }

    pub(super) async fn check_broker(&self, broker: &Broker) {
        if self.scenario.bad.contains(&broker.id.0) {
            return;
        }
        // This comes first, because a failed write makes a broker leave its member.
        let newest = self.members().map(|it| it.catalogue().revision()).max();
        let following = broker.await_revision(newest.unwrap_or_default());
        if timeout(self.pause_max(), following).await.is_err() {
            self.violate(
                Check::Follows,
                format!("broker {} has an old catalogue", broker.id),
            );
        }
        if timeout(self.pause_max(), Box::pin(broker.await_write()))
            .await
            .is_err()
        {
            self.violate(Check::Writes, format!("broker {} cannot write", broker.id));
        }
    }

    pub(super) fn check_leaders(&self, catalogue: &Catalogue) {
        let is_slow = |ms_min| match self.scenario.uniform {
            Some(Fault::Cut | Fault::Blocked) => true,
            Some(Fault::Delayed { ms }) => ms >= ms_min,
            Some(Fault::Lossy { .. }) | None => false,
        };
        for host in &self.scenario.bad {
            if is_slow(600)
                && catalogue
                    .cluster()
                    .shards()
                    .any(|it| it.2.leader.0 == *host)
            {
                self.violate(
                    Check::GivesWay,
                    format!("broker {host} still leads a shard"),
                );
            }
            if is_slow(300) && self.member(*host).is_some_and(|it| it.core.leads()) {
                self.violate(Check::GivesWay, format!("member {host} still leads"));
            }
        }
    }

    /// `leader` led in `term` before the faults.
    pub(super) fn check_term(&self, leader: &Member, term: u64) {
        let is_good = !self.scenario.bad.contains(&(leader.core.member() as u32));
        if is_good && self.scenario.uniform == Some(Fault::Cut) && leader.core.term() != term {
            self.violate(Check::Stable, format!("term {term} has ended"));
        }
    }

    pub(super) fn is_healthy(&self) -> bool {
        self.members().all(|it| {
            it.is_ready()
                && it
                    .catalogue()
                    .cluster()
                    .brokers()
                    .all(felix_meta::BrokerRecord::is_live)
        })
    }

    pub(super) fn violate(&self, check: Check, detail: String) {
        let mut outcome = self.outcome.lock();
        outcome.violations.entry(check).or_insert_with(|| {
            self.say(format_args!("VIOLATION {check:?}: {detail}"));
            detail
        });
    }
}
