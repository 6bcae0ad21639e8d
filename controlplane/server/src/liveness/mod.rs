//! Collects broker heartbeats and marks silent brokers down.
//!
//! A heartbeat may reach any instance. Instances share heartbeat counters outside the ledger, and each instance uses
//! its own clock to time how long a counter has not changed. Only the decision that a broker is down is written to the
//! ledger.

mod detector;
mod disks;
mod impaired;
mod members;
mod reports;

use std::sync::Arc;
use std::time::Duration;

use felix_meta::{BrokerId, Catalogue, ClusterCommand, Command, Observed};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::detector::{Detector, Round};
use self::disks::Disks;
use self::impaired::Impaired;
pub(crate) use self::members::reachable_members;
use self::reports::Reports;
use crate::authority::Authority;
use crate::ledger::HeartbeatCounts;
use crate::limits::{LIVENESS_ROUND, QUORUM_WAIT};

/// The broker state that this instance has learned from heartbeats.
#[derive(Debug, Default)]
pub(crate) struct Heartbeats {
    /// The heartbeats since the last liveness check.
    round: Mutex<Round>,
    pub(crate) disks: Disks,
    pub(crate) reports: Reports,
    pub(crate) impaired: Mutex<Impaired>,
}

impl Heartbeats {
    pub(crate) fn record_heartbeat(&self, id: BrokerId) {
        let mut round = self.round();
        round.heard.insert(id);
        round.closed.remove(&id);
    }

    /// Records a heartbeat, then awaits `wait`. If the connection closes first, the server drops this future, and a
    /// drop guard marks the broker as disconnected. So a killed broker is noticed at once.
    pub(crate) async fn hold(&self, id: BrokerId, wait: impl Future) {
        struct OnClose<'a>(&'a Heartbeats, Option<BrokerId>);
        impl Drop for OnClose<'_> {
            fn drop(&mut self) {
                self.0.round().closed.extend(self.1);
            }
        }
        self.record_heartbeat(id);
        let mut on_close = OnClose(self, Some(id));
        wait.await;
        on_close.1.take();
    }

    /// Returns each live broker's free space, progress and impairment, for placement decisions.
    pub(crate) fn observed(&self, authority: &Authority) -> Observed {
        let (health, mut observed) = (self.reports.health(authority), Observed::default());
        let brokers = health.catalogue().cluster().brokers();
        for broker in brokers.filter(|broker| broker.is_live()) {
            let full = health.is_full(broker.id).then_some(0);
            if let Some(room) = full.or_else(|| self.disks.room_mib(broker.id)) {
                observed.room_mib.insert(broker.id, room);
            }
            let progress = self.reports.progress(broker);
            observed.progress.insert(broker.id, progress);
        }
        observed
            .impaired
            .clone_from(self.impaired.lock().confirmed());
        observed
    }

    fn round(&self) -> MutexGuard<'_, Round> {
        self.round.lock()
    }
}

/// Watches the brokers until the control plane stops. It sleeps until the first one registers.
pub(crate) async fn run(
    authority: Authority,
    heartbeats: Arc<Heartbeats>,
    failure_timeout: Duration,
    stop: CancellationToken,
) {
    stop.run_until_cancelled(async {
        let has_brokers = |catalogue: &Arc<Catalogue>| !catalogue.cluster().is_empty();
        if authority.watch().wait_for(has_brokers).await.is_ok() {
            let disks = heartbeats.disks.keep_sharing(&authority);
            let reports = heartbeats.reports.keep_sharing(&authority);
            tokio::join!(
                judge(&authority, &heartbeats, failure_timeout),
                disks,
                reports
            );
        }
    })
    .await;
}

async fn judge(authority: &Authority, heartbeats: &Heartbeats, failure_timeout: Duration) {
    let mut detector = Detector::new(failure_timeout);
    let mut counts = HeartbeatCounts::new();
    // Mark brokers down in a background task, so that this loop keeps sharing heartbeats with the other instances.
    let mut writing = tokio::task::JoinSet::new();
    loop {
        let began = Instant::now();
        sleep(LIVENESS_ROUND).await;
        let mut round = std::mem::take(&mut *heartbeats.round());
        let heard = round.heard.iter().copied().collect();
        let Some(pooled) = authority.pool_heartbeats(heard).await else {
            // The exchange of heartbeats failed, so this instance may have missed heartbeats that reached other
            // instances. Restart every broker's timeout.
            detector = Detector::new(failure_timeout);
            continue;
        };
        let catalogue = authority.catalogue();
        let live = catalogue
            .cluster()
            .brokers()
            .filter(|broker| broker.is_live());
        let live: Vec<BrokerId> = live.map(|broker| broker.id).collect();
        round
            .heard
            .extend(live.iter().filter(|id| pooled.get(id) != counts.get(id)));
        counts = pooled;
        let down = detector.judge(&live, &round, began.elapsed());
        writing.try_join_next();
        if !down.is_empty() && writing.is_empty() {
            let observed = heartbeats.observed(authority);
            writing.spawn(mark_down(authority.clone(), down, observed));
        }
    }
}

async fn mark_down(authority: Authority, brokers: Vec<BrokerId>, observed: Observed) {
    // Confirm that a quorum exists before marking any broker down. A Raft leader that is cut off from the majority sees
    // only some of the heartbeats.
    if !matches!(timeout(QUORUM_WAIT, authority.confirmed()).await, Ok(Ok(_))) {
        return;
    }
    for id in brokers {
        let command = ClusterCommand::MarkDown(id).observing(observed.clone());
        match authority.submit(Command::Cluster(command)).await {
            Ok(Some(felix_meta::Event::BrokerDown { node_id, .. })) => {
                tracing::warn!(broker = %node_id, "a broker is down")
            }
            Ok(_) => {}
            Err(error) => tracing::warn!(%error, %id, "a silent broker could not be marked down"),
        }
    }
}
