//! The administration commands for roles, identity providers, keys, service accounts, sessions, revocations, the
//! audit log and quotas. The control plane decides who may run each one.

mod account;
mod actions;
mod audit;
mod grant_check;
mod idp;
mod quota;
mod rbac;
mod roles;
mod session;
mod signing;

pub(super) use account::run as service_account;
pub(super) use audit::run as audit;
pub(super) use idp::run as idp;
pub(super) use quota::run as quota;
pub(super) use rbac::run as rbac;
pub(super) use session::{revoke, run as session};
pub(super) use signing::run as keys;

use felix_controlplane_client::routes::{self, TenantRoutes};

use super::App;
use crate::api::Api;
use crate::exit::Failure;

/// Returns a control plane client and the current tenant's routes.
pub(super) async fn tenant(app: &App) -> Result<(Api, TenantRoutes), Failure> {
    let settings = app.settings()?;
    let tenant = routes::tenant(settings.tenant()?);
    Ok((app.controlplane(&settings).await?, tenant))
}
