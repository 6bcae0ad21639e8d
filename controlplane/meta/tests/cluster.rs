//! Registration, placement, failover and changes of replica sets.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a test that cannot go on has failed"
)]

mod certificates;
mod copies;
mod health;
mod history;
mod impaired;
mod moves;
mod recent;
mod restore;
mod stream_restore;
mod transactions;

use felix_meta::{
    Assignment, BrokerId, BrokerSpec, Catalogue, ClusterCommand, Command, Conflict, Decision,
    Entry, Invalid, NamespaceSpec, Refused, ResourceId, ShardChange, ShardRequest, StreamPatch,
    StreamSpec, TenantRecord,
};
use felix_model::{Generation, ShardIndex, StreamId, TimeMs};
use proptest::prelude::*;

#[test]
fn without_brokers_nothing_is_assigned_and_older_builds_can_follow() {
    let mut world = World::new(0);
    world.create("s", 1, 1).unwrap();
    assert_eq!(
        (world.0.cluster().placements().count(), world.0.version()),
        (0, 3)
    );
    let too_few = Invalid::TooFewBrokers {
        copies: 3,
        brokers: 1,
    };
    assert_eq!(world.replicate("s", 3), Err(too_few.into()));
}

#[test]
fn a_broker_on_another_machine_cannot_join_one_that_listens_only_on_loopback() {
    let at = |n, address: &str| BrokerSpec {
        peer_addr: address.into(),
        ..broker(n)
    };
    let mut world = World::new(0);
    world.register(at(1, "127.0.0.1:40000")).unwrap();
    let refused = world
        .register(at(2, "10.0.0.2:5001"))
        .unwrap_err()
        .to_string();
    assert!(refused.contains("peer_listen"), "{refused}");
    world.register(at(1, "10.0.0.1:5001")).unwrap();
    world.register(at(2, "10.0.0.2:5001")).unwrap();
}

#[test]
fn replicas_are_spread_over_zones_and_brokers() {
    let mut world = World::new(6);
    world.create("s", 600, 3).unwrap();
    for shard in world.shards("s") {
        let zones: Vec<u32> = shard.replicas.iter().map(|id| (id.0 - 1) / 2).collect();
        assert_eq!(zones, [0, 1, 2]);
    }
    // Brokers 1 to 3 also hold the 32 internal shards, which each zone evens out.
    for (id, expected) in (1..).zip([332, 332, 316, 316, 300, 300]) {
        let load = world.0.cluster().load(BrokerId(id));
        assert!(
            world
                .shards("s")
                .iter()
                .filter(|shard| shard.leader.0 == id)
                .count()
                == 100
                && load.replicas.abs_diff(expected) <= 4,
            "{load:?}"
        );
    }
}

#[test]
fn one_event_moves_every_shard_that_can_move() {
    let mut world = World::new(3);
    world.create("copies", 60, 3).unwrap();
    world.create("single", 3, 1).unwrap();
    world.create("memory", 3, 1).unwrap();
    let led = |world: &World| {
        ["copies", "single", "memory"].map(|name| {
            world
                .shards(name)
                .iter()
                .filter(|shard| shard.leader.0 == 2)
                .count()
        })
    };
    assert_eq!(led(&world), [20, 1, 1]);
    world.down(2);
    assert_eq!(led(&world), [0, 1, 0]);
    assert!(
        world
            .shards("copies")
            .iter()
            .all(|shard| shard.replicas == ids(&[1, 2, 3]))
    );
}

#[test]
fn old_shards_wait_for_the_broker_with_their_data_and_then_grow() {
    let mut world = World::new(0);
    world.create("s", 4, 1).unwrap();
    world.register(broker(1)).unwrap();
    world.register(broker(2)).unwrap();
    assert_eq!(world.0.cluster().placements().count(), 0);
    world
        .register(BrokerSpec {
            standalone_data: true,
            ..broker(3)
        })
        .unwrap();
    assert_eq!(world.shards("s"), vec![assignment(1, 3, &[3], &[]); 4]);
    let groups = world
        .0
        .cluster()
        .placement(&ResourceId::Stream(StreamId::kafka_groups()))
        .unwrap();
    assert_eq!(groups.shards, vec![assignment(1, 3, &[3], &[1, 2, 3]); 16]);
    let adopt = ClusterCommand::Adopt("b1".parse().unwrap());
    assert_eq!(
        world.run(&Command::Cluster(adopt)),
        Err(Conflict::AlreadyAssigned.into())
    );
    world.replicate("s", 3).unwrap();
    assert_eq!(world.shards("s")[0], assignment(2, 3, &[3], &[1, 2, 3]));
    assert_eq!(
        world.ask(3, 2, ShardChange::Seated),
        assignment(2, 3, &[1, 2, 3], &[])
    );
}

#[test]
fn a_standalone_brokers_data_cannot_join_a_cluster_that_another_broker_founded() {
    let mut world = World::new(2);
    let with_data = |n| BrokerSpec {
        standalone_data: true,
        ..broker(n)
    };
    let refusal = felix_meta::ClusterConflict::ForeignData(broker(3).node_id);
    assert_eq!(world.register(with_data(3)), Err(refusal.into()));
    world.register(with_data(2)).unwrap();
    world.register(broker(3)).unwrap();
}

#[test]
fn requests_of_another_leader_or_generation_change_nothing() {
    let mut world = World::new(3);
    world.create("s", 1, 1).unwrap();
    world.replicate("s", 3).unwrap();
    let above = ShardChange::NewGeneration {
        above: Generation(40),
    };
    let open = world.ask(2, 2, above.clone());
    assert_eq!(open, assignment(41, 2, &[2], &[1, 2, 3]));
    for (leader, generation) in [(2, 2), (1, 41)] {
        assert_eq!(world.ask(leader, generation, above.clone()), open);
        assert_eq!(world.ask(leader, generation, ShardChange::Seated), open);
    }
    let seated = world.ask(2, 41, ShardChange::Seated);
    assert_eq!(world.ask(2, 41, ShardChange::Seated), seated);
    assert_eq!(
        world.ask(2, 41, ShardChange::Resign),
        assignment(42, 3, &[1, 2, 3], &[])
    );
}

#[test]
fn a_new_disk_or_key_joins_as_a_new_replica() {
    for swapped in [
        BrokerSpec {
            disk_id: "new".into(),
            ..broker(2)
        },
        BrokerSpec {
            fingerprint: "f".repeat(64),
            ..broker(2)
        },
    ] {
        let mut world = World::new(3);
        world.create("s", 1, 3).unwrap();
        assert!(matches!(
            world.register(swapped.clone()),
            Err(Refused::Conflict(Conflict::BrokerNameInUse { .. }))
        ));
        world.down(2);
        world.register(swapped).unwrap();
        assert_eq!(
            world.shards("s"),
            [assignment(3, 3, &[1, 2, 3], &[1, 3, 4])]
        );
    }
}

#[test]
fn promotion_keeps_the_survivors_and_is_refused_while_all_replicas_live() {
    let mut world = World::new(3);
    world.create("s", 1, 3).unwrap();
    let promote = Command::Cluster(ClusterCommand::Promote(
        resource("s"),
        ShardIndex(0),
        TimeMs(7),
    ));
    assert_eq!(world.run(&promote), Err(Conflict::NothingLost.into()));
    world.down(1);
    world.down(2);
    world.run(&promote).unwrap();
    let expected = Assignment {
        loss_generation: Some(Generation(3)),
        losses: 1,
        loss_at_ms: Some(TimeMs(7)),
        ..assignment(3, 3, &[3], &[])
    };
    assert_eq!(world.shards("s"), [expected]);
}

#[test]
fn a_write_shares_the_other_streams_with_the_previous_state() {
    let mut world = World::new(0);
    world.create("a", 1, 1).unwrap();
    let before = world.0.clone();
    world.create("b", 1, 1).unwrap();
    let [old, new] = [&before, &world.0].map(|state| state.stream("t", "ns", "a").unwrap());
    assert!(std::ptr::eq(old, new));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn only_replicas_lead_and_only_seating_changes_the_set(steps in prop::collection::vec((0..8, 1..=5_u32), 40)) {
        let mut world = World::new(3);
        world.create("s", 2, 3).unwrap();
        for (step, n) in steps {
            let (before, old) = (world.0.clone(), world.shards("s").remove(0));
            let name = format!("r{n}");
            match step {
                0 => drop(world.register(broker(n))),
                1 => drop(world.register(BrokerSpec { disk_id: name, ..broker(n) })),
                2 => world.down(n),
                3 => drop(world.replicate("s", n)),
                4 => {
                    world.ask(old.leader.0, old.generation.0, ShardChange::Seated);
                    // A request that arrives after its sender was marked down can seat live replicas.
                    world.run(&Command::Cluster(ClusterCommand::Repair))?;
                }
                5 => drop(world.ask(old.leader.0, old.generation.0, ShardChange::Resign)),
                6 => drop(world.create(&name, 2, n)),
                _ => drop(world.run(&Command::DeleteStream("t".parse()?, "ns".parse()?, name.parse()?))),
            }
            let (cluster, new) = (world.0.cluster(), world.shards("s").remove(0));
            prop_assert!(new.replicas.contains(&new.leader));
            prop_assert!(new.joining.is_empty() || new.joining.contains(&new.leader));
            prop_assert_eq!(cluster.is_live(new.leader), new.replicas.iter().any(|id| cluster.is_live(*id)));
            // Both of two replicas hold everything, so either may go on as the single copy.
            let keeps_records = new.replicas == old.replicas || (old.replicas.len() == 2 && new.replicas == [new.leader]);
            prop_assert!(step == 4 || new == old || (keeps_records && new.generation > old.generation));

            let mut followed: std::collections::BTreeMap<_, _> = before.cluster().placements().collect();
            for (resource, placement) in cluster.changed_since(before.cluster()) {
                prop_assert_ne!(followed.remove(resource), placement);
                followed.extend(placement.map(|placement| (resource, placement)));
            }
            prop_assert_eq!(followed.len(), world.0.streams().count() + 2);
            prop_assert!(followed.into_iter().eq(cluster.placements()));
            let shards = cluster.placements().flat_map(|(_, placement)| &placement.shards);
            let held = shards.flat_map(Assignment::members).filter(|id| id.0 == n);
            prop_assert_eq!(held.count() as u32, cluster.load(BrokerId(n)).replicas);
        }
        let repair = Command::Cluster(ClusterCommand::Repair);
        world.run(&repair)?;
        prop_assert_eq!(world.0.decide(&repair)?, Decision::Unchanged);
        let snapshot: Catalogue = serde_json::from_slice(&serde_json::to_vec(&world.0.for_nodes())?)?;
        prop_assert_eq!(snapshot, world.0);
    }
}

struct World(Catalogue);

impl World {
    fn new(brokers: u32) -> Self {
        let mut world = Self(Catalogue::default());
        let tenant = TenantRecord {
            tenant_id: "t".parse().unwrap(),
            display_name: String::new(),
        };
        world.run(&Command::CreateTenant(tenant.clone())).unwrap();
        let namespace = NamespaceSpec {
            namespace: "ns".parse().unwrap(),
            display_name: None,
        };
        world
            .run(&Command::CreateNamespace(tenant.tenant_id, namespace))
            .unwrap();
        (1..=brokers).for_each(|n| world.register(broker(n)).unwrap());
        world
    }

    /// Applies the event as a broker would receive it.
    fn run(&mut self, command: &Command) -> Result<(), Refused> {
        if let Decision::Change(event) = self.0.decide(command)? {
            let before = self.0.cluster();
            let is_checked = !before.status().recovering
                && !matches!(command, Command::Cluster(ClusterCommand::Promote(..)));
            for assigned in event
                .assigned()
                .iter()
                .filter(|one| is_checked && one.resource != resource("memory"))
            {
                for (index, new) in &assigned.shards {
                    before
                        .assignment(&assigned.resource, *index)
                        .into_iter()
                        .for_each(|old| moves::check_change(old, new));
                }
            }
            let entry = Entry::new(self.0.revision().next(), TimeMs(0), event).for_nodes();
            self.0
                .apply_entry(&Entry::from_json(&serde_json::to_value(entry).unwrap()).unwrap());
        }
        Ok(())
    }

    fn register(&mut self, spec: BrokerSpec) -> Result<(), Refused> {
        self.run(&Command::Cluster(ClusterCommand::Register(spec.into())))
    }

    fn cluster(&mut self, command: ClusterCommand) -> Result<(), Refused> {
        self.run(&Command::Cluster(command))
    }

    fn down(&mut self, id: u32) {
        self.run(&Command::Cluster(ClusterCommand::MarkDown(BrokerId(id))))
            .unwrap();
    }

    fn create(&mut self, name: &str, shards: u32, replication_factor: u32) -> Result<(), Refused> {
        let spec = StreamSpec {
            shards,
            replication_factor: Some(replication_factor),
            durable: name != "memory",
            ..StreamSpec::new(name.parse().unwrap())
        };
        self.run(&Command::CreateResources {
            tenant_id: "t".parse().unwrap(),
            namespace: "ns".parse().unwrap(),
            streams: vec![spec],
            caches: vec![],
        })
    }

    fn replicate(&mut self, name: &str, copies: u32) -> Result<(), Refused> {
        let id = StreamId::new("t", "ns", name).unwrap();
        let patch = StreamPatch {
            replication_factor: Some(copies),
            ..StreamPatch::default()
        };
        self.run(&Command::UpdateStream(
            id.tenant,
            id.namespace,
            id.stream,
            patch,
        ))
    }

    /// Sends a request about shard 0 of stream `s`, and returns its assignment afterwards.
    fn ask(&mut self, leader: u32, generation: u32, change: ShardChange) -> Assignment {
        let incarnation = self.0.stream("t", "ns", "s").unwrap().incarnation;
        let request = ShardRequest {
            resource: resource("s"),
            incarnation,
            shard: ShardIndex(0),
            generation: Generation(generation),
            change,
        };
        self.run(&Command::Cluster(ClusterCommand::ChangeShards(
            BrokerId(leader),
            vec![request],
        )))
        .unwrap();
        self.shards("s")[0].clone()
    }

    fn shards(&self, name: &str) -> Vec<Assignment> {
        self.0
            .cluster()
            .placement(&resource(name))
            .unwrap()
            .shards
            .clone()
    }
}

/// How a broker of release 55996a6f registers.
fn last_release(n: u32) -> felix_meta::Registration {
    let mut registration = felix_meta::Registration::from(broker(n));
    registration.features.remove(felix_meta::SAFE_DEFAULTS);
    registration
}

fn broker(n: u32) -> BrokerSpec {
    BrokerSpec {
        node_id: format!("b{n}").parse().unwrap(),
        client_addr: format!("b{n}:5000"),
        peer_addr: format!("b{n}:5001"),
        kafka_addr: None,
        zone: Some(format!("zone-{}", (n - 1) / 2)),
        disk_id: format!("disk-{n}"),
        fingerprint: format!("{n:064x}"),
        standalone_data: false,
        restored_share: None,
    }
}

fn resource(name: &str) -> ResourceId {
    ResourceId::Stream(StreamId::new("t", "ns", name).unwrap())
}

fn assignment(generation: u32, leader: u32, replicas: &[u32], joining: &[u32]) -> Assignment {
    Assignment {
        generation: Generation(generation),
        replicas: ids(replicas),
        joining: ids(joining),
        ..Assignment::alone(BrokerId(leader))
    }
}

fn ids(numbers: &[u32]) -> Vec<BrokerId> {
    numbers.iter().copied().map(BrokerId).collect()
}
