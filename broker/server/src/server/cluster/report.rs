//! Sends the state of this broker's shards to the control plane.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use felix_controlplane_client::Membership;
use felix_meta::health::{BrokerReport, CopyState, Fault, ShardReport};
use felix_meta::limits::SHARDS_REPORTED_MAX;
use tokio::time::{Instant, sleep, timeout};

use crate::logs::cluster::Cluster;
use crate::operations::shared::BrokerContext;

/// The pause between reports while nothing is changing.
const PAUSE: Duration = Duration::from_secs(1);
/// The shortest and the longest pause between reports. The more a report costs to build or send,
/// the longer the pause after it.
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(3);
const DETAIL_BYTES_MAX: usize = 300;
const SET_ASIDE_MAX: usize = 20;
const LOSSES_MAX: usize = 20;
const SUSPENDED_MAX: usize = 100;

/// Sends reports to the control plane until the broker stops.
pub(super) async fn send_reports(
    cluster: &Arc<Cluster>,
    membership: &Membership,
    shared: &Arc<BrokerContext>,
) {
    let mut changes = cluster.catalogue.watch();
    let mut is_failing = false;
    let mut unfinished = None;
    for sequence in crate::clock::now().0.. {
        changes.mark_unchanged();
        let began = Instant::now();
        let task_cluster = Arc::clone(cluster);
        let task_shared = Arc::clone(shared);
        let build = || tokio::task::spawn_blocking(move || report(&task_cluster, &task_shared));
        let mut building = unfinished.take().unwrap_or_else(build);
        let mut report = loop {
            match timeout(PAUSE, &mut building).await {
                Ok(Ok(report)) => break report,
                Ok(Err(_)) => return,
                Err(_) if shared.disk_speed().stall().is_some() => {
                    unfinished = Some(building);
                    break machine_report(cluster, shared);
                }
                Err(_) => {}
            }
        };
        report.sequence = sequence;
        report.agreed_time_ms = crate::clock::agreed().map(|it| it.0);
        let cost = began.elapsed() * 20 + Duration::from_millis(2) * report.shards.len() as u32;
        let outcome = membership.report(&report).await;
        if let Err(error) = outcome.as_ref()
            && !is_failing
        {
            tracing::warn!(%error, "failed to report the state of this broker's shards to the control plane");
        }
        is_failing = outcome.is_err();
        let pause = cost.clamp(PAUSE_MIN, PAUSE_MAX);
        sleep(pause).await;
        let is_taking_over = |shard: &ShardReport| shard.fault == Some(Fault::TakingOver);
        if is_failing || !report.shards.iter().any(is_taking_over) {
            let _ = timeout(PAUSE.saturating_sub(pause), changes.changed()).await;
        }
    }
}

/// The part of a report that needs no disk.
fn machine_report(cluster: &Cluster, shared: &BrokerContext) -> BrokerReport {
    BrokerReport {
        disk_id: cluster.replicas.fingerprint().to_owned(),
        is_full: shared.is_disk_full(),
        blocked: cluster.reachability.lock().blocked_peers(),
        links: cluster.ports.lock().reports(),
        lacks_address: cluster.lacks_address.load(Ordering::Relaxed),
        disk: shared.disk_speed(),
        clock: crate::clock::problem(),
        is_partial: true,
        version: Some(env!("CARGO_PKG_VERSION").to_owned()),
        ..BrokerReport::default()
    }
}

/// Builds a whole report. Blocking.
fn report(cluster: &Cluster, shared: &BrokerContext) -> BrokerReport {
    let survey = shared.survey(cluster);
    // The report already lists the unreachable brokers, so a shard with no other problem needs no
    // entry. Include such a shard only if it shows a lag and the report has room.
    let is_implied = |shard: &ShardReport| {
        let mut copies = shard.copies.iter();
        shard.fault.is_none()
            && copies
                .all(|it| it.state == CopyState::Silent && survey.unreachable.contains(&it.broker))
    };
    let (implied, mut shards): (Vec<_>, Vec<_>) =
        survey.exceptions.into_iter().partition(is_implied);
    shards.sort_by_key(|shard| shard.fault.is_none());
    let is_partial = shards.len() > SHARDS_REPORTED_MAX;
    let has_lag = |shard: &ShardReport| shard.copies.iter().any(|copy| copy.lag_records > 0);
    shards.extend(implied.into_iter().filter(has_lag));
    shards.truncate(SHARDS_REPORTED_MAX);
    for ShardReport { detail, .. } in &mut shards {
        detail.truncate(detail.floor_char_boundary(DETAIL_BYTES_MAX));
    }
    let set_aside = cluster.replicas.set_aside().into_iter().take(SET_ASIDE_MAX);
    let suspended = shared.shards.retention_suspended().into_iter();
    let mut losses = shared.losses();
    losses.truncate(LOSSES_MAX);
    for loss in losses.iter_mut().filter(|it| it.len() > DETAIL_BYTES_MAX) {
        let more = "... (more in losses.txt)";
        loss.truncate(loss.floor_char_boundary(DETAIL_BYTES_MAX - more.len()));
        loss.push_str(more);
    }
    let storage = shared.storage.lock().own();
    BrokerReport {
        storage: storage.map(|own| own.shortened(&shared.names.catalogue())),
        stuck: shared.stuck_work(),
        seen: survey.seen,
        progress: cluster.replicas.progress(),
        unreachable: survey.unreachable,
        set_aside: set_aside.map(|path| path.display().to_string()).collect(),
        retention_suspended: suspended.take(SUSPENDED_MAX).collect(),
        losses,
        shards,
        is_partial,
        ..machine_report(cluster, shared)
    }
}
