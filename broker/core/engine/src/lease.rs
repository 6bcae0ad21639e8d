//! Keeps two brokers from serving the same in-memory shard.
//!
//! Such a shard has no replicas that could fence its old leader. A broker therefore serves it only under a short lease.
//! The broker renews the lease when its peers or the control plane confirm that its catalogue is current. A new leader
//! waits until all peers have the catalogue that names it as leader, or until their leases have expired.

use felix_model::{Generation, TimeMs};

/// How long a broker may keep serving after the last confirmation that its catalogue is current.
pub const LEASE_MS: u64 = 2_000;

/// How long a new leader waits for a broker that does not answer. It exceeds [`LEASE_MS`] to allow for clock drift and
/// for messages in transit.
pub const WAIT_MS: u64 = 2_500;

/// A broker's catalogue revision, and when this broker learned of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Announcement {
    pub revision: u64,
    /// When this broker learned of the revision, by its own clock.
    pub at: TimeMs,
}

/// The time from which the renewed lease runs: that of the oldest announcement. Returns `None` if a peer has made no
/// announcement, or has a newer catalogue than this broker.
#[must_use]
pub fn renewed_from(own: Announcement, peers: &[Option<Announcement>]) -> Option<TimeMs> {
    peers.iter().try_fold(own.at, |oldest, peer| {
        let peer = peer.filter(|peer| peer.revision <= own.revision)?;
        Some(oldest.min(peer.at))
    })
}

/// Whether every earlier leader has stopped serving a shard. `arrival` is the first catalogue revision in which this
/// broker saw itself as the shard's leader.
#[must_use]
pub fn is_released(
    generation: Generation,
    arrival: Announcement,
    now: TimeMs,
    peers: &[Option<Announcement>],
) -> bool {
    let knows =
        |peer: &Option<Announcement>| peer.is_some_and(|it| it.revision >= arrival.revision);
    generation == Generation(1) || now.since(arrival.at) >= WAIT_MS || peers.iter().all(knows)
}
