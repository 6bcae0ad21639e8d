//! Routes that receive the leaders' reports, list lagging copies, and check whether a broker can be stopped.

use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use felix_auth::{Action, Resource};
use felix_meta::health::{
    BrokerReport, ClusterHealth, CopyState, LaggingCopies, LaggingShard, ShardHealth,
};
use felix_meta::http::{CopyItem, HealthItem, StopCheck};
use felix_meta::{BrokerId, Cluster};
use tokio::time::{Instant, sleep};

use super::body::Raw;
use super::brokers::with_disk;
use super::caller::Credentials;
use super::error::Refusal;
use crate::app::App;
use crate::limits::{FRESH_REPORTS_WAIT, LIVENESS_ROUND};

/// Receives a broker's report on the shards that it leads. Needs `node.manage` over that broker.
#[utoipa::path(post, path = "/v1/nodes/{node_id}/report", tag = "nodes", operation_id = "report_shards",
    params(("node_id" = String, Path)), request_body = BrokerReport, responses((status = 204)))]
pub(crate) async fn report(
    State(app): State<App>,
    Path(node): Path<String>,
    credentials: Credentials,
    body: Raw,
) -> Result<StatusCode, Refusal> {
    app.caller(&credentials)?.must_manage_node(&node)?;
    let report: BrokerReport = body.read()?;
    if !report.is_within_limits() {
        return Err(Refusal::invalid(
            "the report lists too many shards, copies, brokers or directories",
        ));
    }
    let catalogue = app.authority.catalogue();
    let broker = with_disk(catalogue.cluster(), &node, &report.disk_id).ok_or_else(|| {
        Refusal::not_found(format!(
            "no broker `{node}` is registered with this disk id"
        ))
    })?;
    app.heartbeats.record_report(broker.id, report);
    Ok(StatusCode::NO_CONTENT)
}

/// Checks whether every durable shard would still be served if this broker stopped now. The request waits a few seconds
/// for new reports from the shard leaders. Needs `node.view` over the cluster.
#[utoipa::path(get, path = "/v1/nodes/{node_id}/can-stop", tag = "nodes", params(("node_id" = String, Path)),
    responses((status = 200, body = StopCheck)))]
pub(crate) async fn can_stop(
    State(app): State<App>,
    Path(node): Path<String>,
    credentials: Credentials,
) -> Result<Json<StopCheck>, Refusal> {
    app.caller(&credentials)?
        .must(Action::NodeView, &Resource::Cluster)?;
    app.catch_up().await?;
    let catalogue = app.authority.catalogue();
    let broker = catalogue.cluster().broker_named(&node);
    let broker = broker.ok_or_else(|| Refusal::not_found(format!("no broker `{node}`")))?;
    let obstacles = app.fresh_health().await.stop_obstacles(broker.id);
    Ok(Json(StopCheck {
        node_id: node,
        can_stop: obstacles.is_empty(),
        obstacles: obstacles.into_iter().map(Into::into).collect(),
    }))
}

/// The replicas on live brokers that lag behind, according to their leaders. Needs `node.view` over the cluster.
#[utoipa::path(get, path = "/v1/placement/lagging", tag = "nodes", responses((status = 200, body = LaggingCopies)))]
pub(crate) async fn lagging(
    State(app): State<App>,
    credentials: Credentials,
) -> Result<Json<LaggingCopies>, Refusal> {
    app.caller(&credentials)?
        .must(Action::NodeView, &Resource::Cluster)?;
    let health = app.health();
    let items = health
        .shards()
        .filter_map(|(resource, shard, assignment, judged)| {
            let copies = judged.copies.iter();
            let lagging = copies.filter(|copy| {
                copy.state != CopyState::Down && !health.is_in_sync(assignment, copy)
            });
            let brokers: Vec<_> = lagging.map(|copy| copy.broker).collect();
            (!brokers.is_empty()).then(|| LaggingShard {
                resource: resource.clone(),
                shard,
                brokers,
            })
        });
    Ok(Json(LaggingCopies {
        items: items.collect(),
    }))
}

/// A shard's health, with the names of its brokers.
pub(super) fn item(cluster: &Cluster, health: ShardHealth) -> HealthItem {
    let copies = health.copies.iter().map(|copy| {
        let is_known = copy.lag_records > 0 || copy.state == CopyState::Current;
        CopyItem {
            broker: cluster.label(copy.broker),
            state: copy.state,
            lag_records: is_known.then_some(copy.lag_records),
        }
    });
    HealthItem {
        state: health.state,
        wanted: health.wanted,
        current: health.current,
        copies: copies.collect(),
        problem: health.problem.map(Into::into),
        stuck: health.stuck.map(Into::into),
    }
}

impl App {
    /// Polls the cluster's health until `is_ready` returns `true` or the `patience` timeout expires.
    pub(super) async fn health_when(
        &self,
        patience: Duration,
        is_ready: impl Fn(&ClusterHealth) -> bool,
    ) -> ClusterHealth {
        let began = Instant::now();
        loop {
            let health = self.health();
            if is_ready(&health) || began.elapsed() >= patience || self.stopping.is_cancelled() {
                return health;
            }
            sleep(LIVENESS_ROUND).await;
        }
    }

    /// Returns the cluster's health, using only reports made after this call. An earlier report may not show that a
    /// broker has just restarted.
    async fn fresh_health(&self) -> ClusterHealth {
        self.heartbeats.reports.share(&self.authority).await;
        let began = Instant::now();
        let has_all =
            |health: &ClusterHealth| reporters(health).all(|id| health.report(id).is_some());
        let before = self.health_when(FRESH_REPORTS_WAIT, has_all).await;
        let patience = FRESH_REPORTS_WAIT.saturating_sub(began.elapsed());
        let is_fresh = |health: &ClusterHealth| stale(&before, health).is_empty();
        let mut health = self.health_when(patience, is_fresh).await;
        for broker in stale(&before, &health) {
            health.forget(broker);
        }
        health
    }
}

/// The brokers that send shard reports.
fn reporters(health: &ClusterHealth) -> impl Iterator<Item = BrokerId> {
    let brokers = health.catalogue().cluster().brokers();
    brokers
        .filter(|broker| broker.is_live())
        .map(|broker| broker.id)
}

/// Returns the brokers that have sent fewer than two reports since `before` was taken. One report is not enough,
/// because it may already have been in flight at that time.
fn stale(before: &ClusterHealth, now: &ClusterHealth) -> Vec<BrokerId> {
    let is_fresh = |id: BrokerId| {
        let reports = before.report(id).zip(now.report(id));
        reports.is_some_and(|(old, new)| new.sequence.saturating_sub(old.sequence) >= 2)
    };
    reporters(now).filter(|id| !is_fresh(*id)).collect()
}
