//! Routes that list and enable features which need every broker to be upgraded first.

use std::collections::BTreeSet;

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use felix_auth::{Action, Resource};
use felix_meta::http::{FeatureFinalized, Finalized, FleetFeatures};
use felix_meta::{Cluster, ClusterCommand, ClusterConflict, Command, Refused};
use serde::Deserialize;

use super::caller::Credentials;
use super::error::Refusal;
use crate::app::App;

#[derive(Debug, Deserialize)]
pub(crate) struct Options {
    #[serde(default)]
    dry_run: bool,
}

/// The features that every broker supports, and the features that are enabled. Needs `node.view` over the cluster.
#[utoipa::path(get, path = "/v1/fleet/features", tag = "nodes",
    responses((status = 200, body = FleetFeatures)))]
pub(crate) async fn features(
    State(app): State<App>,
    credentials: Credentials,
) -> Result<Json<FleetFeatures>, Refusal> {
    app.caller(&credentials)?
        .must(Action::NodeView, &Resource::Cluster)?;
    let catalogue = app.authority.catalogue();
    let cluster = catalogue.cluster();
    Ok(Json(FleetFeatures {
        supported: cluster.supported_features(),
        enabled: cluster.enabled_features().clone(),
        serving_nodes: serving(cluster),
    }))
}

/// Enables every feature that all brokers support. Older brokers cannot join afterwards. Needs `node.manage` over the
/// cluster.
#[utoipa::path(post, path = "/v1/fleet/finalize", tag = "nodes", params(("dry_run" = Option<bool>, Query)),
    responses((status = 200, body = Finalized)))]
pub(crate) async fn finalize(
    State(app): State<App>,
    credentials: Credentials,
    options: Result<Query<Options>, QueryRejection>,
) -> Result<Json<Finalized>, Refusal> {
    let dry_run = admit(&app, &credentials, options).await?;
    let before = app.authority.catalogue();
    let cluster = before.cluster();
    let new = &cluster.supported_features() - cluster.enabled_features();
    let known = cluster.brokers().flat_map(|broker| broker.features.clone());
    let known = known.chain(felix_meta::features()).collect();
    let enabled = enable(&app, &new, dry_run).await?;
    Ok(Json(Finalized {
        dry_run,
        enabled,
        newly_enabled: new,
        lacking: lacking(cluster, &known),
    }))
}

/// Enables one feature if all brokers support it. Needs `node.manage` over the cluster.
#[utoipa::path(post, path = "/v1/fleet/features/{feature}/finalize", tag = "nodes",
    params(("feature" = String, Path), ("dry_run" = Option<bool>, Query)),
    responses((status = 200, body = FeatureFinalized)))]
pub(crate) async fn finalize_one(
    State(app): State<App>,
    Path(feature): Path<String>,
    credentials: Credentials,
    options: Result<Query<Options>, QueryRejection>,
) -> Result<Json<FeatureFinalized>, Refusal> {
    let dry_run = admit(&app, &credentials, options).await?;
    let before = app.authority.catalogue();
    let cluster = before.cluster();
    let wanted = BTreeSet::from([feature.clone()]);
    let enabled = enable(&app, &wanted, dry_run).await?;
    Ok(Json(FeatureFinalized {
        dry_run,
        enabled: enabled.contains(&feature),
        would_enable: cluster.supported_features().contains(&feature),
        feature,
        lacking: lacking(cluster, &wanted),
        serving_nodes: serving(cluster),
    }))
}

/// Refuses the request if the cluster has not enabled `feature` yet.
pub(super) fn check_enabled(app: &App, feature: &'static str) -> Result<(), Refusal> {
    if app.authority.catalogue().cluster().awaits_finalize(feature) {
        return Err(Refused::from(ClusterConflict::NotFinalized(feature)).into());
    }
    Ok(())
}

/// Checks the caller, catches up with other instances, and returns whether this is a dry run.
async fn admit(
    app: &App,
    credentials: &Credentials,
    options: Result<Query<Options>, QueryRejection>,
) -> Result<bool, Refusal> {
    app.caller(credentials)?
        .must(Action::NodeManage, &Resource::Cluster)?;
    let Query(options) = options.map_err(|error| Refusal::invalid(error.body_text()))?;
    app.catch_up().await?;
    Ok(options.dry_run)
}

/// Enables the given features, and returns all features that are enabled afterwards.
async fn enable(
    app: &App,
    features: &BTreeSet<String>,
    dry_run: bool,
) -> Result<BTreeSet<String>, Refusal> {
    if !dry_run {
        app.authority
            .submit(Command::Cluster(ClusterCommand::Finalize(features.clone())))
            .await?;
        app.placement_changed.notify_one();
    }
    Ok(app
        .authority
        .catalogue()
        .cluster()
        .enabled_features()
        .clone())
}

fn lacking(cluster: &Cluster, features: &BTreeSet<String>) -> Vec<String> {
    let behind = cluster
        .brokers()
        .filter(|broker| !broker.features.is_superset(features));
    behind
        .map(|broker| broker.spec.node_id.to_string())
        .collect()
}

fn serving(cluster: &Cluster) -> usize {
    cluster.brokers().filter(|broker| broker.is_live()).count()
}
