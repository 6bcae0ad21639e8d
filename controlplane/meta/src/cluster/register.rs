//! Registers brokers and gives them their ids.

use std::net::SocketAddr;

use felix_model::NodeId;

use super::{
    BrokerId, BrokerMode, BrokerRecord, BrokerSpec, BrokerState, Cluster, ClusterConflict,
    Registration,
};
use crate::catalogue::Catalogue;
use crate::check;
use crate::decide::{Conflict, Refused, check_limit};
use crate::event::Event;
use crate::limits::{BROKER_ID_CLAIMED_MAX, BROKERS_MAX};

/// A cluster's id is the beginning of its founder's random disk id.
const CLUSTER_ID_CHARS: usize = 16;

impl Catalogue {
    pub(super) fn register(&self, registration: &Registration) -> Result<Option<Event>, Refused> {
        let Registration { spec, features, .. } = registration;
        check::broker(spec)?;
        check::features(features)?;
        if let Some(feature) = self.cluster.features.difference(features).next() {
            return Err(ClusterConflict::BrokerTooOld(feature.clone()).into());
        }
        let id = self.cluster.id_for(registration)?;
        self.cluster.check_origin_of_data(registration)?;
        self.cluster.check_reachable_from(spec)?;
        let mode = self
            .cluster
            .broker(id)
            .map(|known| known.mode)
            .unwrap_or_default();
        if mode == BrokerMode::Removed {
            return Err(ClusterConflict::Removed(spec.node_id.clone()).into());
        }
        let broker = BrokerRecord {
            id,
            mode,
            features: features.clone(),
            spec: spec.clone(),
            state: BrokerState::Live,
        };
        if broker.is_too_old() {
            return Err(ClusterConflict::ReleaseTooOld.into());
        }
        let may_found = || spec.standalone_data || !self.has_records_elsewhere();
        let has_all_shares = self.cluster.admit_share(&broker)?;
        let founder = !self.cluster.is_formed() && has_all_shares.unwrap_or_else(may_found);
        let changed = founder || self.cluster.broker(broker.id) != Some(&broker);
        // A founder with records gets no id for its cluster, because clients already know it by the default one.
        let is_new = founder && !spec.standalone_data;
        Ok(changed.then_some(Event::BrokerRegistered {
            broker,
            founder,
            cluster_id: is_new.then(|| spec.disk_id.chars().take(CLUSTER_ID_CHARS).collect()),
            assigned: Vec::new(),
        }))
    }

    /// Whether a broker that has not registered may have records, so that only that broker may found the cluster. An
    /// empty one would serve the streams and caches without them.
    fn has_records_elsewhere(&self) -> bool {
        // Earlier releases served a single node without registering it. A ledger that this release began has a retention
        // of audit rows from its first entry.
        let is_upgraded = self.audit_retention.seconds.is_none();
        (is_upgraded || self.cluster.awaits_restored_data())
            && (self.streams().any(|it| it.durable) || self.caches().any(|it| it.durable))
    }
}

impl Cluster {
    /// Refuses a newcomer whose logs are not this cluster's. Every unreplicated log begins in generation 0, so
    /// replication would take its records for a copy of the leader's. A broker that was a member before either has a
    /// known name or remembers its id.
    fn check_origin_of_data(&self, registration: &Registration) -> Result<(), ClusterConflict> {
        let spec = &registration.spec;
        let is_newcomer =
            registration.broker_id.is_none() && self.broker_named(spec.node_id.as_str()).is_none();
        let has_own_data = spec.standalone_data && spec.restored_share.is_none();
        match self.is_formed() && is_newcomer && has_own_data {
            true => Err(ClusterConflict::ForeignData(spec.node_id.clone())),
            false => Ok(()),
        }
    }

    /// Refuses a newcomer on another machine while a broker listens for others only on loopback. They would share shards
    /// without reaching each other.
    fn check_reachable_from(&self, spec: &BrokerSpec) -> Result<(), ClusterConflict> {
        let is_local = |spec: &BrokerSpec| {
            spec.peer_addr
                .parse::<SocketAddr>()
                .is_ok_and(|it| it.ip().is_loopback())
        };
        let is_remote_newcomer = !is_local(spec)
            && !spec.peer_addr.starts_with("localhost:")
            && self.broker_named(spec.node_id.as_str()).is_none();
        match self
            .holders()
            .find(|it| is_remote_newcomer && is_local(&it.spec))
        {
            Some(broker) => Err(ClusterConflict::OnlyLocal(broker.spec.node_id.clone())),
            None => Ok(()),
        }
    }

    /// The id that this name and disk had before, or a new one.
    fn id_for(&self, registration: &Registration) -> Result<BrokerId, Refused> {
        let spec = &registration.spec;
        let same = |known: &&BrokerRecord| {
            known.spec.node_id == spec.node_id
                && known.spec.disk_id == spec.disk_id
                && known.spec.fingerprint == spec.fingerprint
        };
        for other in self.brokers() {
            let node_id = other.spec.node_id.clone();
            let same_disk = other.spec.disk_id == spec.disk_id;
            if node_id == spec.node_id && !same(&other) && other.is_live() {
                return Err(Conflict::BrokerNameInUse { node_id }.into());
            }
            if node_id != spec.node_id && (same_disk || other.spec.fingerprint == spec.fingerprint)
            {
                return Err(Conflict::BrokerCopied { node_id }.into());
            }
        }
        if let Some(known) = self.brokers.values().find(same) {
            return Ok(known.id);
        }
        check_limit("brokers", self.brokers.len(), BROKERS_MAX)?;
        let is_free = |id: &BrokerId| {
            (1..=BROKER_ID_CLAIMED_MAX).contains(&id.0) && self.broker(*id).is_none()
        };
        Ok(registration
            .broker_id
            .filter(is_free)
            .unwrap_or_else(|| BrokerId(self.last_id() + 1)))
    }

    pub(super) fn adopt(&self, name: &NodeId) -> Result<Option<Event>, Refused> {
        let broker = self.find_broker(name)?.clone();
        let missing = self.missing_shares();
        if !missing.is_empty() {
            return Err(ClusterConflict::AwaitsShares(missing).into());
        }
        match self.founder {
            None => Ok(Some(Event::BrokerRegistered {
                broker,
                founder: true,
                cluster_id: None,
                assigned: Vec::new(),
            })),
            Some((founder, _)) if founder == broker.id => Ok(None),
            Some(_) => Err(Conflict::AlreadyAssigned.into()),
        }
    }
}
