//! Keeps two brokers from serving the same in-memory shard.
//!
//! Such a shard has no replicas that could fence its old leader. A broker therefore serves it only while it knows that
//! no other broker had a newer catalogue a moment ago. Its peers can tell it that, or else the control plane. A broker
//! that is given the shard waits until all peers have that catalogue, or until their leases have run out.

use felix_model::{Generation, TimeMs};

/// How long a broker may serve after it last knew that its catalogue was current.
pub const LEASE_MS: u64 = 2_000;

/// How long a new leader waits for a silent broker. The excess covers clock rates and messages on their way.
pub const WAIT_MS: u64 = 2_500;

/// A broker's catalogue revision, and when this broker learned of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Announcement {
    /// The revision.
    pub revision: u64,
    /// By this broker's clock.
    pub at: TimeMs,
}

/// The time from which the lease may run, if every peer has announced a revision no newer than this broker's own.
#[must_use]
pub fn renewed_from(own: Announcement, peers: &[Option<Announcement>]) -> Option<TimeMs> {
    peers.iter().try_fold(own.at, |oldest, peer| {
        let peer = peer.filter(|peer| peer.revision <= own.revision)?;
        Some(oldest.min(peer.at))
    })
}

/// Whether no earlier leader can still serve a shard. `arrival` is when this broker first saw itself named.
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
