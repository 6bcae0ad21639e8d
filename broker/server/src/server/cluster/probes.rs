//! Probes the other brokers, to compare clocks with them and to learn whether they can connect to this one.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::time::Duration;

use felix_meta::{BrokerId, Catalogue};
use felix_replication::{MemberId, Replicas};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::clock;
use crate::logs::cluster::reachability::Probes;
use crate::logs::cluster::{Cluster, peer_of};

const INTERVAL: Duration = Duration::from_secs(2);
/// It also bounds the error of a clock's reading to half of this.
const TIMEOUT: Duration = Duration::from_millis(1500);
/// The pause between extra comparisons, while no time is trusted or just after the system's clock was set.
const QUICK_INTERVAL: Duration = Duration::from_millis(250);

/// Runs until it is dropped.
pub(super) async fn keep_probing(cluster: &Cluster) {
    let mut next_round = Instant::now();
    let mut was_off = clock::skew().is_some();
    loop {
        let began = Instant::now();
        if began >= next_round || !clock::is_trusted() || clock::skew().is_some() != was_off {
            let answered = compare_clocks(&cluster.replicas, &cluster.catalogue.current()).await;
            was_off = clock::skew().is_some();
            if began >= next_round {
                next_round = began + INTERVAL;
                update_reachability(cluster, answered);
            }
        }
        sleep(QUICK_INTERVAL).await;
    }
}

/// Probes every other broker once, and returns whether each answered.
pub(super) async fn compare_clocks(
    replicas: &Replicas,
    catalogue: &Catalogue,
) -> BTreeMap<BrokerId, bool> {
    let mut probes = JoinSet::new();
    for broker in catalogue.cluster().brokers() {
        if broker.spec.fingerprint != replicas.fingerprint() {
            let id = broker.id;
            let probe = replicas.probe(peer_of(broker));
            probes.spawn(async move { (id, read_origin(probe).await.ok()) });
        }
    }
    let answers = probes.join_all().await;
    let origins: Vec<_> = answers.iter().filter_map(|(_, origin)| *origin).collect();
    clock::compare(&origins, answers.len() + 1);
    answers
        .into_iter()
        .map(|(id, origin)| (id, origin.is_some()))
        .collect()
}

async fn read_origin(
    probe: impl Future<Output = std::io::Result<Duration>>,
) -> std::io::Result<Duration> {
    let began = Instant::now();
    let origin = clock::origin_of(timeout(TIMEOUT, probe).await??);
    // After a pause of this process, `timeout` still returns an answer that has been waiting, and is out of date.
    match began.elapsed() <= TIMEOUT {
        true => Ok(origin),
        false => Err(ErrorKind::TimedOut.into()),
    }
}

fn update_reachability(cluster: &Cluster, answered: BTreeMap<BrokerId, bool>) {
    let round = answered.into_iter().map(|(id, outgoing)| {
        let incoming = cluster.replicas.take_probed(MemberId(id.0));
        (id, Probes { outgoing, incoming })
    });
    let mut reachability = cluster.reachability.lock();
    let was_blocked = reachability.is_blocked();
    reachability.observe(round);
    if reachability.is_blocked() && !was_blocked {
        tracing::warn!("most brokers cannot connect to this one; check its firewall");
    }
}
