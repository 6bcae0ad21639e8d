//! Probes the other voters, and keeps this member from leading when [`Links`](super::links::Links) says so.

use std::collections::BTreeSet;
use std::sync::Arc;

use felix_meta::BrokerId;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use super::core::Core;
use super::last_heard::times;
use super::links::View;

impl Core {
    /// Runs until this member stops. Each voter has at most one probe in flight, so a silent one delays no other.
    pub(crate) async fn probe_voters(self: Arc<Self>) {
        let mut rounds = interval(self.options.timing.heartbeat * 2);
        rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut probes = JoinSet::new();
        let mut in_flight = BTreeSet::new();
        let mut logged = BTreeSet::new();
        loop {
            tokio::select! {
                biased;
                () = self.stopping.cancelled() => return,
                Some(Ok((member, began, view))) = probes.join_next() => {
                    in_flight.remove(&member);
                    self.on_probe(member, began, view);
                }
                _ = rounds.tick() => {
                    if self.why_not().is_none() {
                        self.last_heard.lock().on_ready(Instant::now());
                    }
                    for member in self.update_voters() {
                        if in_flight.insert(member) {
                            let core = Arc::clone(&self);
                            probes.spawn(async move { (member, Instant::now(), core.probe(member).await) });
                        }
                    }
                }
            }
            let links = self.links.lock();
            let switches = self.raft.runtime_config();
            let may_elect = links.may_start_election();
            if switches.is_elect_enabled() != may_elect {
                switches.elect(may_elect);
            }
            let unreachable = links.unreachable();
            drop(links);
            for member in unreachable.difference(&logged) {
                tracing::warn!(member, "cannot reach a member of the control plane");
            }
            logged = unreachable;
        }
    }

    /// This member's answer to a probe.
    pub(crate) fn view(&self) -> View {
        let timeout = self.options.timing.election_min;
        let followed_at = *self.followed_at.lock();
        let has_leader = self.leads() || followed_at.is_some_and(|at| at.elapsed() <= timeout);
        let heard = self.last_heard.lock().ages(Instant::now());
        let links = self.links.lock();
        View {
            heard,
            unreachable: links.unreachable(),
            poor: links.lateness.poor(),
            has_leader,
        }
    }

    /// Asks the voters when they last heard each broker. Returns `None` unless a majority answers.
    pub(crate) async fn ask_witnesses(self: &Arc<Self>) -> Option<Vec<(BrokerId, Instant)>> {
        let mut probes = JoinSet::new();
        for member in self.update_voters() {
            let core = Arc::clone(self);
            probes.spawn(async move {
                let view = core.stopping.run_until_cancelled(core.probe(member)).await;
                (member, view.flatten())
            });
        }
        let mut witnesses = BTreeSet::from([self.member()]);
        let mut heard = Vec::new();
        while !self.links.lock().is_majority(&witnesses) {
            if let Ok((member, Some(view))) = probes.join_next().await?
                && self.is_witness(&view)
            {
                witnesses.insert(member);
                heard.extend(times(&view.heard, Instant::now()));
            }
        }
        // An abandoned call would close its connection.
        probes.detach_all();
        heard.extend(times(&self.view().heard, Instant::now()));
        Some(heard)
    }

    /// A member that cannot call this one may have the fault itself. Its brokers can then change nothing through it.
    fn is_witness(&self, view: &View) -> bool {
        !view.unreachable.contains(&self.member())
    }

    fn on_probe(&self, member: u64, began: Instant, view: Option<View>) {
        if let Some(view) = view.as_ref().filter(|it| self.is_witness(it)) {
            self.last_heard.lock().on_probe(&view.heard, began);
        }
        let is_late = began.elapsed() > self.options.timing.heartbeat;
        let poor = view.as_ref().map(|it| it.poor.clone());
        let mut links = self.links.lock();
        links.lateness.on_probe(member, poor, is_late);
        links.on_probe(member, view, Instant::now());
    }

    /// Returns the other voters.
    fn update_voters(&self) -> BTreeSet<u64> {
        let stored = self.metrics().membership_config;
        let voters = stored.membership().get_joint_config().clone();
        self.links.lock().set_voters(voters, Instant::now())
    }

    /// Waits no longer than an append does. Otherwise a leader whose appends arrive, but are all answered too late,
    /// would keep the others from electing another.
    async fn probe(&self, member: u64) -> Option<View> {
        let peer = self.peer(member)?;
        let answer = timeout(self.options.timing.election_min, self.hello(&peer)).await;
        Some(answer.ok()?.ok()?.view)
    }
}
