//! Routes that show and change the hold on retention by age.

use axum::Json;
use axum::extract::State;
use felix_auth::{Action, Resource};
use felix_meta::Command;
use felix_meta::http::{RetentionHold, RetentionHoldSpec};

use super::body::Raw;
use super::caller::Credentials;
use super::error::Refusal;
use crate::app::App;
use crate::clock::now;

/// Returns the hold on retention by age. Needs `node.view` over the cluster.
#[utoipa::path(get, path = "/v1/retention-hold", tag = "nodes", operation_id = "get_retention_hold",
    responses((status = 200, body = RetentionHold)))]
pub(crate) async fn get(
    State(app): State<App>,
    credentials: Credentials,
) -> Result<Json<RetentionHold>, Refusal> {
    app.caller(&credentials)?
        .must(Action::NodeView, &Resource::Cluster)?;
    Ok(current(&app))
}

/// Starts, moves or ends the hold. Needs `node.manage` over the cluster.
#[utoipa::path(put, path = "/v1/retention-hold", tag = "nodes", operation_id = "set_retention_hold",
    request_body = RetentionHoldSpec, responses((status = 200, body = RetentionHold)))]
pub(crate) async fn set(
    State(app): State<App>,
    credentials: Credentials,
    body: Raw,
) -> Result<Json<RetentionHold>, Refusal> {
    app.caller(&credentials)?
        .must(Action::NodeManage, &Resource::Cluster)?;
    let RetentionHoldSpec { seconds } = body.read()?;
    let until = (seconds > 0).then(|| now().plus(u64::from(seconds) * 1000));
    app.authority.submit(Command::HoldRetention(until)).await?;
    Ok(current(&app))
}

fn current(app: &App) -> Json<RetentionHold> {
    let until = app.authority.catalogue().retention_held_until();
    let until_ms = until.filter(|until| *until > now()).map(|until| until.0);
    Json(RetentionHold { until_ms })
}
