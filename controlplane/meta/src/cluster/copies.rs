//! Sets the number of copies of a stream or cache whose creator chose none, and raises it as brokers join.

use std::sync::Arc;

use super::features::SAFE_DEFAULTS;
use super::{BrokerRecord, Cluster};
use crate::catalogue::Catalogue;
use crate::event::Event;
use crate::limits::REPLICATION_FACTOR_DEFAULT;
use crate::record::{CacheRecord, StreamRecord};

/// The copies of each shard of a new stream or cache.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Copies {
    pub(crate) count: u32,
    /// Whether the count rises as brokers join.
    pub(crate) may_rise: bool,
}

impl Cluster {
    /// The copies of a durable stream or cache whose creator chose no number: three, as far as there are brokers.
    #[must_use]
    pub fn replication_factor_default(&self) -> u32 {
        match self.replication_factor_max() {
            REPLICATION_FACTOR_DEFAULT.. => REPLICATION_FACTOR_DEFAULT,
            // A shard with two copies needs both, so the second waits until both brokers are in service.
            2 if self.holders().all(BrokerRecord::is_eligible) => 2,
            _ => 1,
        }
    }

    /// The number that a request or a template must state to get the default number of copies. Until an upgrade is
    /// finalized, a member of the control plane may take a missing number for 1.
    #[must_use]
    pub fn copies_to_state(&self) -> Option<u32> {
        self.awaits_finalize(SAFE_DEFAULTS)
            .then(|| self.replication_factor_default())
    }

    pub(crate) fn new_copies(&self, chosen: Option<u32>, is_durable: bool) -> Copies {
        let count = match chosen {
            Some(count) => count,
            None if is_durable => self.replication_factor_default(),
            None => 1,
        };
        Copies {
            count,
            may_rise: chosen.is_none()
                && count < REPLICATION_FACTOR_DEFAULT
                && !self.awaits_finalize(SAFE_DEFAULTS),
        }
    }
}

impl Catalogue {
    /// Raises the number of copies of one stream or cache that has fewer than the default. The number never falls, so
    /// a removed broker shows as a missing copy.
    pub(super) fn add_copies(&self) -> Option<Event> {
        let replication_factor = self.cluster.replication_factor_default();
        let gains_copies = replication_factor < REPLICATION_FACTOR_DEFAULT;
        let stream = self.streams().find(|it| {
            it.gains_copies
                && it.durable
                && !it.restoring
                && it.replication_factor < replication_factor
        });
        if let Some(stream) = stream {
            return Some(Event::StreamUpdated {
                stream: Arc::new(StreamRecord {
                    replication_factor,
                    gains_copies,
                    ..StreamRecord::clone(stream)
                }),
                assigned: Vec::new(),
            });
        }
        let cache = self.caches().find(|it| {
            it.gains_copies
                && it.durable
                && !it.restoring
                && it.replication_factor < replication_factor
        })?;
        Some(Event::CacheUpdated {
            cache: Arc::new(CacheRecord {
                replication_factor,
                gains_copies,
                ..CacheRecord::clone(cache)
            }),
            assigned: Vec::new(),
        })
    }
}
