//! Keeps two brokers from serving the same in-memory shard.
//!
//! Such a shard has no replicas that could fence its old leader. A broker therefore serves it only while it knows that
//! no other broker had a newer catalogue a moment ago. Its peers can tell it that, or else the control plane. A broker
//! that is given the shard waits until all peers have that catalogue, or until their leases have run out.

use std::collections::HashMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use felix_meta::Catalogue;
use felix_model::Generation;
use felix_replication::MemberId;

use super::cluster::{Cluster, NotServed, ShardKey};
use super::lock;

/// How long knowledge of the catalogue lets a broker serve.
const LEASE: Duration = Duration::from_secs(2);
/// How long a new leader waits for a silent broker. The excess covers clock rates and messages on their way.
const LEASE_WAIT: Duration = Duration::from_millis(2_500);
const RENEWAL: Duration = Duration::from_millis(250);

/// One broker's right to serve its in-memory shards.
#[derive(Debug)]
pub(super) struct Lease {
    began: Instant,
    /// Counted from `began`.
    ends_ms: AtomicU64,
    /// The revision that the peers were told. No request is served by an older one.
    revision: AtomicU64,
    arrivals: Mutex<HashMap<ShardKey, Arrival>>,
}

/// When this broker learned that it leads a shard.
#[derive(Clone, Copy, Debug)]
struct Arrival {
    tenure: Tenure,
    at: Instant,
}

/// This broker leads a shard in this generation, as of this revision of the catalogue.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Tenure {
    pub(super) generation: Generation,
    pub(super) revision: u64,
}

impl Lease {
    pub(super) fn new() -> Self {
        Self {
            began: Instant::now(),
            ends_ms: AtomicU64::default(),
            revision: AtomicU64::default(),
            arrivals: Mutex::default(),
        }
    }

    /// The revision by which shards may be served; `None` when the lease has run out.
    pub(super) fn revision(&self) -> Option<u64> {
        (self.began.elapsed() < self.ends()).then(|| self.revision.load(Ordering::SeqCst))
    }

    fn ends(&self) -> Duration {
        Duration::from_millis(self.ends_ms.load(Ordering::SeqCst))
    }

    fn renew(&self, from: Instant) {
        let ends = (from + LEASE).saturating_duration_since(self.began);
        self.ends_ms
            .fetch_max(ends.as_millis() as u64, Ordering::SeqCst);
    }

    pub(super) fn release(&self, key: &ShardKey) {
        lock(&self.arrivals).remove(key);
    }
}

impl Cluster {
    /// Checks that this broker may serve an in-memory shard now.
    pub(super) fn tenure(&self, key: &ShardKey) -> Result<Tenure, NotServed> {
        let (revision, catalogue) = (self.lease.revision(), self.catalogue.current());
        let assignment = key
            .assignment(&catalogue)
            .filter(|shard| shard.leader == self.me);
        let generation = assignment.ok_or(NotServed::TakingOver)?.generation;
        let now = Arrival {
            tenure: Tenure {
                generation,
                revision: catalogue.revision().0,
            },
            at: Instant::now(),
        };
        let mut arrivals = lock(&self.lease.arrivals);
        let arrival = arrivals.entry(key.clone()).or_insert(now);
        if arrival.tenure.generation != generation {
            *arrival = now;
        }
        let Arrival { tenure, at } = *arrival;
        drop(arrivals);
        let knows =
            |peer: Option<(u64, Instant)>| peer.is_some_and(|(has, _)| has >= tenure.revision);
        let is_released = generation == Generation(1)
            || at.elapsed() >= LEASE_WAIT
            || self.announcements(&catalogue).into_iter().all(knows);
        match revision {
            Some(revision) if is_released => Ok(Tenure {
                generation,
                revision,
            }),
            Some(_) => Err(NotServed::TakingOver),
            None => Err(NotServed::CutOff),
        }
    }

    /// Starts to serve by the newest catalogue, then tells the peers. Returns its revision.
    pub(super) fn announce(&self) -> u64 {
        // The lock keeps two callers from announcing in the wrong order.
        let _arrivals = lock(&self.lease.arrivals);
        let revision = self.catalogue.current().revision().0;
        self.lease.revision.store(revision, Ordering::SeqCst);
        self.replicas.announce(revision);
        revision
    }

    /// Renews the lease for as long as it runs. The control plane is asked only when some peer does not vouch for it.
    pub(crate) async fn keep_lease(&self) {
        loop {
            let (now, revision) = (Instant::now(), self.announce());
            let vouched = self
                .announcements(&self.catalogue.current())
                .into_iter()
                .map(|peer| peer.filter(|(has, _)| *has <= revision))
                .try_fold(now, |oldest, peer| Some(oldest.min(peer?.1)));
            vouched.into_iter().for_each(|at| self.lease.renew(at));
            let is_needed = !lock(&self.lease.arrivals).is_empty();
            if is_needed
                && vouched.is_none_or(|at| at.elapsed() > LEASE / 2)
                && tokio::time::timeout(LEASE / 2, self.refresh()).await == Ok(true)
            {
                self.announce();
                self.lease.renew(now);
            }
            tokio::time::sleep(RENEWAL).await;
        }
    }

    /// Whether the lease ran out long ago while the cluster went on, so that the in-memory shards are elsewhere.
    pub(super) fn is_left_behind(&self) -> bool {
        let catalogue = self.catalogue.current();
        let mut peers = self.announcements(&catalogue).into_iter().flatten();
        self.lease.began.elapsed() > self.lease.ends() + self.hold
            && peers.any(|(has, _)| has > catalogue.revision().0)
    }

    /// What each other broker last announced.
    fn announcements(&self, catalogue: &Catalogue) -> Vec<Option<(u64, Instant)>> {
        let peers = catalogue
            .cluster()
            .brokers()
            .filter(|broker| broker.id != self.me);
        peers
            .map(|broker| self.replicas.announced(MemberId(broker.id.0)))
            .collect()
    }
}
