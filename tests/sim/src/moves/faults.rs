//! Builds the cluster, and injects machine faults and operator commands.

#![expect(clippy::expect_used, reason = "the names are valid literals")]

use std::collections::BTreeMap;

use felix_meta::{
    BrokerId, BrokerMode, BrokerSpec, ClusterCommand, Command, NamespaceSpec, StreamPatch,
    StreamSpec, TenantRecord,
};
use felix_model::{NodeId, StreamId};

use super::Twin;
use super::brokers::Broker;
use super::check::Violation;
use super::world::World;

const BROKERS_MAX: usize = 8;

/// A disk that holds every shard.
const AMPLE_MIB: u64 = 1 << 20;

/// Each stream's name, shards and copies.
const STREAMS: [(&str, u32, u32); 4] = [
    ("three", 5, 3),
    ("two", 2, 2),
    ("one", 3, 1),
    ("memory", 2, 1),
];

impl World {
    pub(super) fn set_up(&mut self) -> Result<(), Violation> {
        let StreamId {
            tenant, namespace, ..
        } = stream("any");
        self.submit_unobserved(&Command::CreateTenant(TenantRecord {
            tenant_id: tenant.clone(),
            display_name: String::new(),
        }))?;
        let spec = NamespaceSpec {
            namespace: namespace.clone(),
            display_name: None,
        };
        self.submit_unobserved(&Command::CreateNamespace(tenant.clone(), spec))?;
        for number in 0..self.random.between(3, 5) {
            self.add_broker(node(number), AMPLE_MIB)?;
        }
        let streams = STREAMS.map(|(name, shards, replication_factor)| StreamSpec {
            shards,
            replication_factor: Some(replication_factor),
            durable: name != "memory",
            ..StreamSpec::new(stream(name).stream)
        });
        self.submit_unobserved(&Command::CreateResources {
            tenant_id: tenant,
            namespace,
            streams: streams.into(),
            caches: Vec::new(),
        })?;
        for (shard, _) in self.assignments() {
            if ["three", "two", "one"].contains(&shard.0.parts()[3]) {
                self.sizes_mib
                    .insert(shard, self.random.pick([10, 100, 200, 400]));
            }
        }
        Ok(())
    }

    pub(super) fn inject_fault(&mut self) -> Result<(), Violation> {
        let mut shards = self.assignments();
        let mut receivers = shards
            .iter()
            .filter_map(|(_, shard)| shard.moving.filter(|step| step.replaces.is_some()));
        let receiver = receivers.next().map(|step| step.to);
        let any = self
            .brokers
            .keys()
            .nth(self.random.index(self.brokers.len()))
            .copied();
        let id = receiver.filter(|_| self.random.percent(30)).or(any);
        let ((resource, index), _) = shards.swap_remove(self.random.index(shards.len()));
        let (count, dead) = (
            self.brokers.len(),
            self.brokers.keys().filter(|id| !self.runs(**id)).count(),
        );
        let Some((id, broker)) = id.and_then(|id| Some((id, self.brokers.get_mut(&id)?))) else {
            return Ok(());
        };
        let (name, is_receiving) = (broker.spec.node_id.clone(), receiver == Some(id));
        let room_mib = self.random.pick([0, 0, 150, 300, 600, 1200]);
        match self.random.below(20) {
            0..=4 if broker.dead_for.is_some() => self.restart(id),
            0 | 1 if dead < 2 => {
                broker.dead_for = Some(0);
                self.tally.receivers_killed += u64::from(is_receiving);
                self.transcript.say(format_args!("broker {id} dies"));
                Ok(())
            }
            0..=5 => {
                broker.capacity_mib = broker.used_mib() + room_mib;
                self.tally.receivers_filled += u64::from(is_receiving && room_mib == 0);
                self.transcript
                    .say(format_args!("broker {id} has {room_mib} MiB left"));
                Ok(())
            }
            6 => {
                broker.capacity_mib = AMPLE_MIB;
                self.transcript
                    .say(format_args!("broker {id} has ample room"));
                Ok(())
            }
            7 if broker.dead_for.is_some() => self.add_broker(name, room_mib),
            7 | 8 if count < BROKERS_MAX => self.add_broker(node(count as u64), room_mib),
            9 | 10 => self.submit(ClusterCommand::SetMode(name, BrokerMode::Draining)),
            11 => self.submit(ClusterCommand::SetMode(name, BrokerMode::Active)),
            12 => self.submit(ClusterCommand::SetMode(name, BrokerMode::Removed)),
            13 | 14 => self.submit(ClusterCommand::Move(resource, index, name)),
            15 => self.submit(ClusterCommand::CancelMove(resource, index)),
            16 => {
                let is_paused = !self.is_paused && self.random.percent(50);
                self.set_paused(is_paused)
            }
            17 => self.change_copies(),
            18 => {
                self.sizes_mib
                    .entry((resource, index))
                    .and_modify(|mib| *mib += *mib / 2);
                Ok(())
            }
            _ => self.submit(ClusterCommand::Rebalance),
        }
    }

    /// Restarts every broker that may return, frees every disk, and adds spare brokers to receive moved shards.
    pub(super) fn mend(&mut self) -> Result<(), Violation> {
        for id in self.brokers.keys().copied().collect::<Vec<_>>() {
            self.brokers
                .entry(id)
                .and_modify(|broker| broker.capacity_mib = AMPLE_MIB);
            self.restart(id)?;
        }
        (0..3).try_for_each(|_| self.add_broker(node(self.brokers.len() as u64), AMPLE_MIB))
    }

    pub(super) fn set_paused(&mut self, is_paused: bool) -> Result<(), Violation> {
        self.is_paused = is_paused;
        self.submit(if is_paused && !self.is_twin(Twin::IgnoresPause) {
            ClusterCommand::Pause
        } else {
            ClusterCommand::Resume
        })
    }

    fn change_copies(&mut self) -> Result<(), Violation> {
        let id = stream(self.random.pick(["three", "two", "one"]));
        let patch = StreamPatch {
            replication_factor: Some(self.random.pick([1, 2, 3])),
            ..StreamPatch::default()
        };
        self.submit_observing(&Command::UpdateStream(
            id.tenant,
            id.namespace,
            id.stream,
            patch,
        ))
    }

    /// Starts a broker on a new disk. If the name is known, the disk replaces the old one.
    fn add_broker(&mut self, node_id: NodeId, capacity_mib: u64) -> Result<(), Violation> {
        let disk = self.random.next();
        let spec = BrokerSpec {
            client_addr: format!("{node_id}:5000"),
            peer_addr: format!("{node_id}:5001"),
            node_id,
            kafka_addr: None,
            zone: Some(format!("zone-{}", disk % 3)),
            disk_id: format!("disk-{disk}"),
            fingerprint: format!("{disk:064x}"),
            standalone_data: false,
            restored_share: None,
        };
        if let Some(id) = self.register(&spec)? {
            let broker = Broker {
                spec,
                dead_for: None,
                capacity_mib,
                copies_mib: BTreeMap::new(),
            };
            self.brokers.insert(id, broker);
        }
        Ok(())
    }

    fn restart(&mut self, id: BrokerId) -> Result<(), Violation> {
        let Some(spec) = self.brokers.get(&id).map(|broker| broker.spec.clone()) else {
            return Ok(());
        };
        if self.register(&spec)?.is_some() {
            self.brokers
                .entry(id)
                .and_modify(|broker| broker.dead_for = None);
        }
        Ok(())
    }

    /// The broker's id, unless it was refused.
    fn register(&mut self, spec: &BrokerSpec) -> Result<Option<BrokerId>, Violation> {
        self.submit_observing(&Command::Cluster(ClusterCommand::Register(
            spec.clone().into(),
        )))?;
        let mut brokers = self.catalogue.cluster().brokers();
        let known = brokers.find(|broker| broker.spec == *spec && broker.is_live());
        Ok(known.map(|broker| broker.id))
    }
}

fn stream(name: &str) -> StreamId {
    StreamId::new("t", "ns", name).expect("a valid name")
}

fn node(number: u64) -> NodeId {
    format!("b{number}").parse().expect("a valid name")
}
