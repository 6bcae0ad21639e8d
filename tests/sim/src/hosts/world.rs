//! One run: it starts the hosts, applies the faults, and ends them.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use felix_controlplane::Instance;
use felix_meta::{
    BrokerSpec, Catalogue, ClusterCommand, Command, Decision, NamespaceSpec, ShardChange,
    ShardRequest, StreamSpec, TenantRecord,
};
use felix_model::{Generation, ShardIndex};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::Plan;
use super::broker::Broker;
use super::check::{Check, Outcome};
use super::member::Member;
use super::net::Net;
use super::scenario::{ORIGIN, Scenario};
use crate::random::Random;
use crate::transcript::Transcript;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const RETURN_MAX: Duration = Duration::from_secs(20);

/// Why a run could not be set up.
pub(super) type Failed = Box<dyn std::error::Error>;

pub(super) struct World {
    pub(super) plan: Plan,
    pub(super) scenario: Scenario,
    pub(super) net: Net,
    /// The catalogue at the start.
    pub(super) first: Arc<Catalogue>,
    pub(super) catalogues: Arc<Mutex<Vec<Arc<Catalogue>>>>,
    /// The generation and time of each shard's latest write.
    pub(super) served: Mutex<BTreeMap<ShardIndex, (Generation, Instant)>>,
    pub(super) outcome: Mutex<Outcome>,
    members: OnceLock<BTreeMap<u32, Member>>,
    are_clocks_off: AtomicBool,
    transcript: Mutex<Transcript>,
    began: Instant,
}

/// Runs a plan.
///
/// # Errors
/// The hosts could not be set up.
pub fn run(plan: Plan) -> Result<Outcome, Failed> {
    let mut random = Random::new(plan.seed);
    let scenario = Scenario::draw(&mut random);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()?;
    runtime.block_on(async {
        let world = Arc::new(World {
            plan,
            first: Arc::new(first_catalogue(&scenario)?),
            scenario,
            net: Net {
                random: random.into(),
                faults: Mutex::default(),
            },
            catalogues: Arc::default(),
            served: Mutex::default(),
            outcome: Mutex::default(),
            members: OnceLock::new(),
            are_clocks_off: false.into(),
            transcript: Transcript::new(plan.is_printed).into(),
            began: Instant::now(),
        });
        let brokers = Box::pin(world.start()).await?;
        let leader = world
            .members()
            .find(|it| it.core.leads())
            .ok_or("no member leads")?;
        let term = leader.core.term();
        world.apply_faults().await;
        for broker in brokers {
            world.check_broker(&broker).await;
        }
        world.net.faults.lock().clear();
        world.await_health().await;
        world.check_term(leader, term);
        let hash = world.transcript.lock().hash();
        Ok(Outcome {
            hash,
            ..world.outcome.lock().clone()
        })
    })
}

impl World {
    pub(super) fn member(&self, host: u32) -> Option<&Member> {
        self.members.get()?.get(&host)
    }

    pub(super) fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.get().into_iter().flat_map(BTreeMap::values)
    }

    /// The origin of a host's wall clock.
    pub(super) fn origin(&self, host: u32) -> Duration {
        let wrong = self.scenario.origins.get(&host).copied();
        wrong
            .filter(|_| self.are_clocks_off.load(Ordering::Relaxed))
            .unwrap_or(ORIGIN)
    }

    pub(super) fn say(&self, line: fmt::Arguments<'_>) {
        let ms = self.began.elapsed().as_millis();
        self.transcript.lock().say(format_args!("{ms:>6} {line}"));
    }

    async fn start(self: &Arc<Self>) -> Result<Vec<Arc<Broker>>, Failed> {
        let (mut members, mut brokers) = (BTreeMap::new(), Vec::new());
        for host in self.scenario.members.clone() {
            members.insert(host, Member::start(self, host).await?);
        }
        self.members.get_or_init(|| members);
        self.await_health().await;
        for host in self.scenario.hosts.clone() {
            brokers.push(Broker::start(self, host));
            self.pause().await;
        }
        for member in self.members() {
            tokio::spawn(member.clone().supervise());
            self.pause().await;
        }
        Ok(brokers)
    }

    /// Keeps the hosts' timers out of step.
    async fn pause(&self) {
        let ms = self.net.random.lock().between(50, 500);
        sleep(Duration::from_millis(ms)).await;
    }

    async fn apply_faults(&self) {
        self.say(format_args!("{:?}", self.scenario));
        self.net.faults.lock().clone_from(&self.scenario.faults);
        self.are_clocks_off.store(true, Ordering::Relaxed);
        let end = Instant::now() + self.pause_max() + Duration::from_secs(5);
        let (mut newest, mut said) = (Arc::clone(&self.first), String::new());
        while Instant::now() < end {
            sleep(CHECK_INTERVAL).await;
            newest = self
                .members()
                .map(Member::catalogue)
                .max_by_key(|it| it.revision())
                .unwrap_or(newest);
            let state = self.describe(&newest);
            if state != said {
                self.say(format_args!("{state}"));
                said = state;
            }
            self.check_service(&newest);
        }
        self.check_leaders(&newest);
    }

    async fn await_health(&self) {
        let began = Instant::now();
        while !self.is_healthy() {
            if began.elapsed() > RETURN_MAX {
                return self.violate(Check::Returns, "a host stays away".into());
            }
            sleep(CHECK_INTERVAL).await;
        }
        self.say(format_args!("all hosts are healthy"));
    }

    fn describe(&self, catalogue: &Catalogue) -> String {
        let cluster = catalogue.cluster();
        let raft = Vec::from_iter(
            self.members()
                .map(|it| (it.core.term(), it.core.leader().filter(|_| it.is_ready()))),
        );
        let down = Vec::from_iter(
            cluster
                .brokers()
                .filter(|it| !it.is_live())
                .map(|it| it.id.0),
        );
        let leaders = Vec::from_iter(
            cluster
                .shards()
                .filter(|it| !it.0.is_internal())
                .map(|it| it.2.leader.0),
        );
        format!(
            "revision {}, terms and leaders {raft:?}, down {down:?}, shards on {leaders:?}",
            catalogue.revision()
        )
    }
}

/// A cluster with one stream, which has a shard for each host and three copies of each shard.
fn first_catalogue(scenario: &Scenario) -> Result<Catalogue, Failed> {
    let mut catalogue = Catalogue::default();
    for host in scenario.hosts.clone() {
        let spec = BrokerSpec {
            node_id: format!("h{host}").parse()?,
            client_addr: format!("h{host}:5000"),
            peer_addr: format!("h{host}:5001"),
            kafka_addr: None,
            zone: None,
            disk_id: format!("disk-{host}"),
            fingerprint: format!("{host:064x}"),
            standalone_data: false,
            restored_share: None,
        };
        apply(
            &mut catalogue,
            &Command::Cluster(ClusterCommand::Register(spec.into())),
        )?;
    }
    let before = catalogue.cluster().clone();
    for (resource, shard, assignment) in before.shards() {
        let request = ShardRequest {
            resource: resource.clone(),
            incarnation: before
                .placement(resource)
                .ok_or("no placement")?
                .incarnation,
            shard,
            generation: assignment.generation,
            change: ShardChange::Seated,
        };
        let seated = ClusterCommand::ChangeShards(assignment.leader, vec![request]);
        apply(&mut catalogue, &Command::Cluster(seated))?;
    }
    let stream = StreamSpec {
        shards: *scenario.hosts.end(),
        replication_factor: Some(3),
        durable: true,
        ..StreamSpec::new("s".parse()?)
    };
    for command in [
        Command::CreateTenant(TenantRecord {
            tenant_id: "t".parse()?,
            display_name: String::new(),
        }),
        Command::CreateNamespace(
            "t".parse()?,
            NamespaceSpec {
                namespace: "n".parse()?,
                display_name: None,
            },
        ),
        Command::CreateResources {
            tenant_id: "t".parse()?,
            namespace: "n".parse()?,
            streams: vec![stream],
            caches: Vec::new(),
        },
    ] {
        apply(&mut catalogue, &command)?;
    }
    Ok(catalogue)
}

fn apply(catalogue: &mut Catalogue, command: &Command) -> Result<(), Failed> {
    if let Decision::Change(event) = catalogue.decide(command)? {
        catalogue.apply(&event);
    }
    Ok(())
}
