//! Founds a cluster from a backup that was restored in shares, one on each broker.
//!
//! No shard is assigned until every share has registered. Each shard then starts on the broker that has its records.

use std::collections::BTreeMap;

use felix_model::ShardIndex;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{BrokerId, BrokerRecord, Cluster, ClusterConflict, ResourceId};

/// The part of a backup that was restored on one broker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Share {
    /// Identifies the backup, and the way in which it was divided.
    pub restore: String,
    /// The share's number, from 1.
    pub number: u32,
}

/// How a backup was divided.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shares {
    restore: String,
    count: u32,
    /// The number of the share that has each shard. A stream or cache leaves this map once it is assigned.
    pub(super) holders: BTreeMap<ResourceId, Vec<u32>>,
    /// The share number and id of each broker that has registered.
    #[serde(default)]
    brokers: Vec<(u32, BrokerId)>,
}

impl Shares {
    /// Describes `count` shares. `holders` lists the number of the share that has each shard.
    #[must_use]
    pub const fn new(restore: String, count: u32, holders: BTreeMap<ResourceId, Vec<u32>>) -> Self {
        Self {
            restore,
            count,
            holders,
            brokers: Vec::new(),
        }
    }

    fn broker(&self, number: u32) -> Option<BrokerId> {
        let found = self.brokers.iter().find(|(held, _)| *held == number);
        found.map(|(_, broker)| *broker)
    }

    pub(super) fn register(&mut self, broker: &BrokerRecord) {
        if let Some(share) = &broker.spec.restored_share {
            self.brokers.retain(|(held, _)| *held != share.number);
            self.brokers.push((share.number, broker.id));
        }
    }
}

impl Cluster {
    fn awaited_shares(&self) -> Option<&Shares> {
        self.shares.as_ref().filter(|_| !self.is_formed())
    }

    /// The numbers of the shares that the cluster still waits for.
    #[must_use]
    pub fn missing_shares(&self) -> Vec<u32> {
        let Some(shares) = self.awaited_shares() else {
            return Vec::new();
        };
        let is_there = |id| self.holders().any(|broker| broker.id == id);
        let is_missing = |number: &u32| !shares.broker(*number).is_some_and(is_there);
        (1..=shares.count).filter(is_missing).collect()
    }

    /// Checks that the cluster waits for the share of a new broker.
    ///
    /// # Errors
    /// [`ClusterConflict::WrongShare`].
    pub fn check_share(&self, share: &Share) -> Result<(), ClusterConflict> {
        let fits = self.awaited_shares().is_some_and(|shares| {
            let is_taken = shares
                .broker(share.number)
                .is_some_and(|id| self.is_live(id));
            shares.restore == share.restore
                && (1..=shares.count).contains(&share.number)
                && !is_taken
        });
        match fits {
            true => Ok(()),
            false => Err(ClusterConflict::WrongShare(share.number)),
        }
    }

    /// Checks the share of a broker that registers. If the cluster waits for shares, returns whether all are there.
    pub(super) fn admit_share(
        &self,
        broker: &BrokerRecord,
    ) -> Result<Option<bool>, ClusterConflict> {
        let share = broker.spec.restored_share.as_ref();
        if let Some(share) = share.filter(|_| self.broker(broker.id).is_none()) {
            self.check_share(share)?;
        }
        let is_own = |number: &u32| share.is_some_and(|share| share.number == *number);
        Ok(self
            .awaited_shares()
            .map(|_| self.missing_shares().iter().all(is_own)))
    }

    /// The broker on which a shard was restored, if the backup was divided.
    pub(super) fn restored_on(&self, resource: &ResourceId, shard: ShardIndex) -> Option<BrokerId> {
        let shares = self.shares.as_ref()?;
        shares.broker(*shares.holders.get(resource)?.get(shard.0 as usize)?)
    }

    /// Forgets where a stream or cache was restored, because it is assigned or deleted.
    pub(super) fn forget_share_of(&mut self, resource: &ResourceId) {
        let is_formed = self.is_formed();
        self.shares.take_if(|shares| {
            shares.holders.remove(resource);
            is_formed && shares.holders.is_empty()
        });
    }
}
