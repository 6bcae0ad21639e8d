//! Authorises and audits calls to the routes of `felix-host`.

use std::net::IpAddr;

use axum::Json;
use axum::extract::State;
use felix_auth::{Action, Resource};
use felix_meta::{AuditRecord, Command};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::body::Raw;
use super::caller::Credentials;
use super::error::Refusal;
use crate::app::App;
use crate::clock::now;
use crate::request;

/// The longest audit `target` in a request, in bytes. It fits the longest shard name.
const TARGET_BYTES_MAX: usize = 1024;

/// The operation that a caller requests from a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum HostOperation {
    /// Read the host's status. Needs `node.view`, and is not audited.
    View,
    /// Download a shard or the ledger. Needs `backup.create`.
    Download,
    /// Upload a shard of a stream or cache that is being restored. Needs `tenant.manage`.
    Upload,
    /// Invite a host that will run a broker but no control plane member. Needs `node.manage`.
    InviteBroker,
    /// Invite a control plane member, which gets the certificate authority's key. Needs `tenant.manage`.
    InviteMember,
    /// Change the hosts' names or certificate authority, or fetch the authority's key. Needs `tenant.manage`.
    ManageCertificates,
}

/// A request that a host has received.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct HostRequest {
    /// The requested operation.
    pub operation: HostOperation,
    /// The operation's target, for the audit.
    pub target: String,
    /// The client's address, as the host saw it.
    #[schema(value_type = Option<String>)]
    pub from: Option<IpAddr>,
}

/// The caller of a permitted request.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Authorized {
    /// The subject of the token.
    pub principal: String,
}

/// Checks the caller's token for an operation on a host, and writes the audit row before it answers.
#[utoipa::path(post, path = "/v1/hosts/authorize", tag = "nodes", request_body = HostRequest,
    responses((status = 200, body = Authorized)))]
pub(crate) async fn authorize(
    State(app): State<App>,
    credentials: Credentials,
    body: Raw,
) -> Result<Json<Authorized>, Refusal> {
    let caller = app.caller(&credentials)?;
    if !caller.may(Action::NodeManage, &Resource::Cluster) {
        caller.must(Action::NodeView, &Resource::Cluster)?;
    }
    let asked: HostRequest = body.read()?;
    let principal = caller.principal().subject.to_string();
    let (action, what) = match asked.operation {
        HostOperation::View => return Ok(Json(Authorized { principal })),
        // Until `cluster finalize` has run, there is no system tenant and no role has `backup.create`. Accept
        // `node.manage` instead.
        HostOperation::Download
            if app.authority.catalogue().installation().is_none()
                && !caller.may(Action::BackupCreate, &Resource::Cluster) =>
        {
            (Action::NodeManage, "downloaded")
        }
        HostOperation::Download => (Action::BackupCreate, "downloaded"),
        HostOperation::Upload => (Action::TenantManage, "uploaded"),
        HostOperation::InviteBroker => (Action::NodeManage, "broker_invited"),
        HostOperation::InviteMember => (Action::TenantManage, "member_invited"),
        HostOperation::ManageCertificates => (Action::TenantManage, "certificates_managed"),
    };
    caller.must(action, &Resource::Cluster)?;
    if asked.target.len() > TARGET_BYTES_MAX || asked.target.chars().any(char::is_control) {
        return Err(Refusal::invalid(format!(
            "`target` must be one line of at most {TARGET_BYTES_MAX} bytes"
        )));
    }
    audit(&app, what, asked.target, principal.clone(), asked.from).await?;
    Ok(Json(Authorized { principal }))
}

/// Writes the audit row of an operation on a target.
pub(super) async fn audit(
    app: &App,
    what: &str,
    target: String,
    principal: String,
    from: Option<IpAddr>,
) -> Result<(), Refusal> {
    let record = AuditRecord {
        what: what.into(),
        principal,
        from: from.map(|ip| ip.to_string()).unwrap_or_default(),
        reason: target,
        request: request::id().unwrap_or_default(),
        count: 1,
        first_ms: now(),
        last_ms: now(),
    };
    let tenant_id = None;
    let records = vec![record];
    let command = Command::Audited { tenant_id, records };
    app.authority.submit(command).await?;
    Ok(())
}
