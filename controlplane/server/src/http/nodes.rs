//! The route that issues credentials to brokers.
//!
//! A broker signs in as `node:{id}` and gets a short-lived token and a refresh token. It renews both through
//! `token/refresh`, so it never stores a long-lived token on disk.

use axum::extract::{Path, State};
use axum::http::StatusCode;
use felix_auth::{Action, Resource};
use felix_meta::http::TokenAnswer;
use felix_model::NodeId;

use super::body::{NoStore, name};
use super::caller::Credentials;
use super::error::Refusal;
use super::tokens::node_credential;
use crate::app::App;

/// Creates a credential that lets a node follow the catalogue and manage itself, and nothing else. Needs two
/// permissions: `node.view` over the cluster, and `node.manage` over either the node or the cluster. The node's access
/// rules are written into the system tenant, or into the caller's tenant if there is no system tenant.
#[utoipa::path(post, path = "/v1/nodes/{node_id}/credential", tag = "nodes",
    params(("node_id" = String, Path)), responses((status = 201, body = TokenAnswer)))]
pub(crate) async fn credential(
    State(app): State<App>,
    Path(node): Path<String>,
    credentials: Credentials,
) -> Result<(StatusCode, NoStore<TokenAnswer>), Refusal> {
    let caller = app.caller(&credentials)?;
    caller.must_manage_node(&node)?;
    caller.must(Action::NodeView, &Resource::Cluster)?;
    let node: NodeId = name("node_id", &node)?;
    let credential = node_credential(&app, &caller.principal().tenant, &node).await?;
    Ok((StatusCode::CREATED, NoStore(credential)))
}
