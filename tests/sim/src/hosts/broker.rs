//! Models a broker's loops, with the real one's timeouts. Clients keep writing to every shard that it leads.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use felix_controlplane::Instance;
use felix_controlplane::limits::HEARTBEAT_INTERVAL;
use felix_controlplane_client::limits::{
    CALL_TIMEOUT, HEARTBEAT_LATE, HEARTBEAT_RETRY, HEARTBEAT_TIMEOUT, PROBE_STAGGER, PROBE_TIMEOUT,
};
use felix_meta::health::BrokerReport;
use felix_meta::health::clocks::{Agreement, Reading};
use felix_meta::health::ports::{self, Outcome, Ports};
use felix_meta::installation::{CLIENT_PORT, PEER_PORT};
use felix_meta::{BrokerId, Catalogue, ClusterCommand, Revision, ShardChange, ShardRequest};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::member::Member;
use super::world::World;
use super::{Twin, forward};

const SECOND: Duration = Duration::from_secs(1);
const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);
const CLOCK_TIMEOUT: Duration = Duration::from_millis(1500);
/// If there are three members, this host forwards its broker's connections. The fifth broker is a separate program.
const FORWARDING_HOST: u32 = 4;

pub(super) struct Broker {
    world: Arc<World>,
    pub(super) id: BrokerId,
    /// The member that gets this broker's calls, until one fails.
    using: Mutex<Option<u32>>,
    /// The members, in the order in which they are tried.
    known: Mutex<Vec<u32>>,
    /// The member to which its host forwards, if it does.
    forwarded_to: Option<watch::Sender<u32>>,
    catalogue: Mutex<Arc<Catalogue>>,
    ports: Mutex<Ports>,
    /// The requests that the control plane has not got yet.
    resignations: Mutex<Vec<ShardRequest>>,
}

impl Broker {
    pub(super) fn start(world: &Arc<World>, host: u32) -> Arc<Self> {
        let mut known = Vec::from_iter(world.scenario.members.clone());
        let first = world.plan.seed.wrapping_add(host.into()) as usize % known.len();
        known.rotate_left(first);
        let is_forwarded = host == FORWARDING_HOST && world.member(host).is_none();
        let forwarded_to = known
            .first()
            .copied()
            .filter(|_| is_forwarded)
            .map(watch::Sender::new);
        if let Some(chosen) = forwarded_to.clone() {
            tokio::spawn(forward::choose(Arc::clone(world), host, chosen));
        }
        let broker = Arc::new(Self {
            world: Arc::clone(world),
            id: BrokerId(host),
            using: Mutex::default(),
            known: Mutex::new(known),
            forwarded_to,
            catalogue: Mutex::new(Arc::clone(&world.first)),
            ports: Mutex::default(),
            resignations: Mutex::default(),
        });
        if let Some(own) = world
            .member(host)
            .filter(|_| !world.plan.is(Twin::NoFallback))
        {
            tokio::spawn(Arc::clone(&broker).fall_back(own.clone()));
        }
        tokio::spawn(Arc::clone(&broker).send_heartbeats());
        tokio::spawn(Arc::clone(&broker).send_reports());
        tokio::spawn(Arc::clone(&broker).send_resignations());
        tokio::spawn(Arc::clone(&broker).compare_clocks());
        tokio::spawn(Arc::clone(&broker).write_and_probe());
        broker
    }

    pub(super) async fn await_revision(&self, revision: Revision) {
        while self.catalogue.lock().revision() < revision {
            sleep(HEARTBEAT_RETRY).await;
        }
    }

    /// Returns once the control plane has accepted a command.
    pub(super) async fn await_write(&self) {
        while !self.submit(ClusterCommand::Repair).await {
            sleep(HEARTBEAT_RETRY).await;
        }
    }

    /// Uses another member while this host's own is not ready.
    async fn fall_back(self: Arc<Self>, own: Member) {
        let mut other = None;
        loop {
            if own.is_ready() {
                other = None;
            } else if self.first_ready(other, Duration::ZERO).await.is_none() {
                other = self
                    .first_ready(self.world.scenario.members.clone(), Duration::ZERO)
                    .await;
            }
            *self.using.lock() = other;
            sleep(SECOND / 5).await;
        }
    }

    fn is_separate(&self) -> bool {
        self.forwarded_to.is_none() && self.world.member(self.id.0).is_none()
    }

    /// Returns when the host closes the connections that it has forwarded.
    async fn disconnected(&self) {
        match &self.forwarded_to {
            Some(chosen) => drop(chosen.subscribe().changed().await),
            None => pending().await,
        }
    }

    async fn choose(&self) -> Option<u32> {
        if let Some(chosen) = &self.forwarded_to {
            return Some(*chosen.borrow());
        }
        let (using, known) = (*self.using.lock(), self.known.lock().clone());
        if let Some(member) = using.or_else(|| self.world.member(self.id.0).map(|_| self.id.0)) {
            return Some(member);
        }
        let ready = self.first_ready(known, PROBE_STAGGER).await?;
        Some(*self.using.lock().get_or_insert(ready))
    }

    async fn switch(self: Arc<Self>) {
        let (using, mut others) = (*self.using.lock(), self.known.lock().clone());
        others.retain(|it| Some(*it) != using);
        if let Some(ready) = self.first_ready(others, PROBE_STAGGER).await {
            self.leave();
            *self.using.lock() = Some(ready);
        }
    }

    fn leave(&self) {
        let left = self.using.lock().take();
        self.known.lock().sort_by_key(|it| Some(*it) == left);
    }

    async fn first_ready(
        &self,
        members: impl IntoIterator<Item = u32>,
        stagger: Duration,
    ) -> Option<u32> {
        let mut probes = JoinSet::new();
        for (place, to) in (0..).zip(members) {
            let (world, link) = (Arc::clone(&self.world), (self.id.0, to));
            probes.spawn(async move {
                sleep(stagger * place).await;
                let probe = async { world.member(to)?.is_ready().then_some(to) };
                world.net.call(link, SECOND, probe).await?
            });
        }
        loop {
            if let Ok(Some(ready)) = probes.join_next().await? {
                return Some(ready);
            }
        }
    }

    /// Calls the control plane. Each answer also updates the catalogue, which a real broker follows with a long poll.
    async fn call<T, F: Future<Output = Option<T>>>(
        &self,
        limit: Duration,
        handler: impl FnOnce(Member) -> F,
    ) -> Option<T> {
        let to = self.choose().await?;
        let member = self.world.member(to)?;
        let work = async { Some((handler(member.clone()).await?, member.catalogue())) };
        let answer = tokio::select! {
            biased;
            () = self.disconnected() => None,
            answer = self.world.net.call((self.id.0, to), limit, work) => answer.flatten(),
        };
        let Some((answer, newest)) = answer else {
            if *self.using.lock() == Some(to) {
                self.leave();
            }
            return None;
        };
        let mut known = self.catalogue.lock();
        if newest.revision() > known.revision() {
            *known = newest;
        }
        Some(answer)
    }

    async fn submit(&self, command: ClusterCommand) -> bool {
        let handler = |member: Member| async move {
            let command = command.observing(member.heartbeats.observed(&member));
            member.change_cluster(command).await.ok()
        };
        self.call(CALL_TIMEOUT, handler).await.is_some()
    }

    async fn send_heartbeats(self: Arc<Self>) {
        let id = self.id;
        let handler = move |member: Member| async move {
            let is_live = member.catalogue().cluster().is_live(id);
            if is_live {
                member.heartbeats.hold(id, sleep(HEARTBEAT_INTERVAL)).await;
            }
            Some((is_live, member.heartbeats.are_stuck()))
        };
        let mut next_switch = Instant::now();
        loop {
            let mut sending = pin!(self.call(HEARTBEAT_TIMEOUT, handler));
            let answer = match timeout(HEARTBEAT_LATE, &mut sending).await {
                Ok(answer) => answer,
                Err(_) => {
                    self.copy_heartbeat();
                    sending.await
                }
            };
            let (is_live, try_another) = answer.unzip();
            if try_another == Some(true) {
                self.copy_heartbeat();
            }
            if try_another == Some(true)
                && self.is_separate()
                && !self.world.plan.is(Twin::NoLeaving)
                && Instant::now() >= next_switch
            {
                next_switch = Instant::now() + PROBE_TIMEOUT;
                tokio::spawn(Arc::clone(&self).switch());
            }
            if is_live == Some(false)
                && let Some(record) = self.world.first.cluster().broker(id)
            {
                self.submit(ClusterCommand::Register(record.spec.clone().into()))
                    .await;
            }
            if is_live != Some(true) {
                sleep(HEARTBEAT_RETRY).await;
            }
            if is_live.is_none() {
                self.copy_heartbeat();
            }
        }
    }

    fn copy_heartbeat(&self) {
        let (id, using) = (self.id, *self.using.lock());
        let uses_own_member = self.world.member(id.0).is_some() && using.is_none();
        if uses_own_member || self.world.plan.is(Twin::NoCopies) {
            return;
        }
        for to in self
            .world
            .scenario
            .members
            .clone()
            .filter(|it| Some(*it) != using)
        {
            let world = Arc::clone(&self.world);
            tokio::spawn(async move {
                let handler = async {
                    world
                        .member(to)
                        .map(|it| it.heartbeats.record_heartbeat(id))
                };
                world.net.call((id.0, to), PROBE_TIMEOUT, handler).await
            });
        }
    }

    async fn send_reports(self: Arc<Self>) {
        let id = self.id;
        for sequence in 1.. {
            let report = BrokerReport {
                disk_id: format!("disk-{}", id.0),
                sequence,
                links: self.ports.lock().reports(),
                ..BrokerReport::default()
            };
            let handler = move |member: Member| async move {
                member.heartbeats.record_report(id, report);
                Some(())
            };
            self.call(CALL_TIMEOUT, handler).await;
            sleep(SECOND).await;
        }
    }

    async fn send_resignations(self: Arc<Self>) {
        loop {
            sleep(SECOND / 2).await;
            let requests = std::mem::take(&mut *self.resignations.lock());
            if !requests.is_empty()
                && !self
                    .submit(ClusterCommand::ChangeShards(self.id, requests.clone()))
                    .await
            {
                self.resignations.lock().extend(requests);
            }
        }
    }

    async fn write_and_probe(self: Arc<Self>) {
        for round in 0.. {
            let catalogue = Arc::clone(&self.catalogue.lock());
            let peers = self.world.scenario.others(self.id.0).map(BrokerId);
            let peers = BTreeMap::from_iter(peers.map(|it| (it, catalogue.cluster().is_live(it))));
            self.ports.lock().begin_round(round, &peers);
            if !self.world.plan.is(Twin::NoPortProbes) {
                for peer in peers.into_keys() {
                    tokio::spawn(Arc::clone(&self).probe(round, peer, CLIENT_PORT));
                    tokio::spawn(Arc::clone(&self).probe(round, peer, PEER_PORT));
                }
            }
            tokio::spawn(Arc::clone(&self).write(catalogue));
            sleep(ports::INTERVAL).await;
        }
    }

    async fn probe(self: Arc<Self>, round: u64, peer: BrokerId, port: u16) {
        let began = Instant::now();
        let outcome = match self
            .world
            .net
            .connect((self.id.0, peer.0), ports::TIMEOUT)
            .await
        {
            false => Outcome::Failed,
            true if began.elapsed() > ports::LATE_AFTER => Outcome::Late,
            true => Outcome::Quick,
        };
        self.ports.lock().observe(round, peer, port, outcome);
    }

    /// Writes once to each shard that this broker leads, and resigns from those that find no majority.
    async fn write(self: Arc<Self>, catalogue: Arc<Catalogue>) {
        let cluster = catalogue.cluster();
        let mut waiting = Vec::from_iter(cluster.shards().filter(|it| it.2.leader == self.id));
        let (mut calls, mut holders) = (self.ping_all(QUORUM_TIMEOUT), BTreeSet::from([self.id]));
        while let Some(Ok(answered)) = calls.join_next().await {
            holders.extend(answered.map(BrokerId));
            waiting.retain(|(resource, index, shard)| {
                let copies = shard.replicas.iter().filter(|it| holders.contains(it));
                let is_committed = 2 * copies.count() > shard.replicas.len();
                if is_committed && !resource.is_internal() {
                    self.world.on_served(*index, shard.generation);
                }
                !is_committed
            });
        }
        let requests = waiting
            .into_iter()
            .filter_map(|(resource, shard, assignment)| {
                Some(ShardRequest {
                    resource: resource.clone(),
                    incarnation: cluster.placement(resource)?.incarnation,
                    shard,
                    generation: assignment.generation,
                    change: ShardChange::Resign,
                })
            });
        self.resignations.lock().extend(requests);
    }

    async fn compare_clocks(self: Arc<Self>) {
        let (world, mut agreement, began) = (&self.world, Agreement::new(), Instant::now());
        loop {
            let answered = self.ping_all(CLOCK_TIMEOUT).join_all().await;
            let others = Vec::from_iter(answered.into_iter().flatten().map(|it| world.origin(it)));
            let own = world.origin(self.id.0);
            let reading = Reading {
                own,
                uptime: began.elapsed(),
                since_boot: None,
            };
            agreement.observe(reading, &others, world.scenario.hosts.clone().count());
            let agreed = agreement
                .origin()
                .filter(|_| !world.plan.is(Twin::OwnClock));
            world.check_time(self.id, agreed.unwrap_or(own));
            sleep(2 * SECOND).await;
        }
    }

    /// Each task returns its host, if that answers.
    fn ping_all(&self, limit: Duration) -> JoinSet<Option<u32>> {
        let ping = |to| {
            let (world, link) = (Arc::clone(&self.world), (self.id.0, to));
            async move { world.net.call(link, limit, async { to }).await }
        };
        self.world.scenario.others(self.id.0).map(ping).collect()
    }
}
