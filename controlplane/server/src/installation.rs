//! The calls that `felix-host` makes to its embedded control plane.

use felix_auth::TENANT_ADMIN_ROLE;
use felix_meta::http::{DevTokenSpec, InitializeSpec, TokenAnswer};
use felix_meta::{Grouping, Policy, installation};
use felix_model::{NodeId, TenantId};

use crate::app::App;
use crate::authority::Authority;
use crate::http::{self, Refusal};
use crate::server::CallRefused;

/// A handle that administers the installation without a token. The control plane cannot shut down until it is dropped.
#[derive(Clone, Debug)]
pub struct Installation(pub(crate) App);

impl Installation {
    /// The catalogue and its writer.
    #[must_use]
    pub const fn authority(&self) -> &Authority {
        &self.0.authority
    }

    /// The fatal error that stopped this instance's Raft member, if any.
    #[must_use]
    pub fn member_failure(&self) -> Option<String> {
        self.0.member.as_ref()?.upgrade()?.has_stopped()
    }

    /// Creates the system tenant with its roles, unless it exists.
    pub async fn create(&self) -> Result<(), CallRefused> {
        let rules = |(role, actions): (&'static str, &'static [&'static str])| {
            actions.iter().map(move |action| Policy {
                subject: role.into(),
                object: "cluster:*".into(),
                action: (*action).into(),
            })
        };
        let spec = InitializeSpec {
            display_name: installation::DISPLAY_NAME.into(),
            policies: installation::ROLES.into_iter().flat_map(rules).collect(),
            groupings: vec![Grouping {
                user: installation::ADMIN_ROLE.into(),
                role: TENANT_ADMIN_ROLE.into(),
            }],
            ..InitializeSpec::default()
        };
        match http::initialize(&self.0, &tenant()?, spec).await {
            Ok(_) => Ok(()),
            Err(_) if self.authority().catalogue().installation().is_some() => Ok(()),
            Err(refusal) if refusal.code == "already_initialized" => Err(CallRefused {
                code: "conflict",
                message: format!(
                    "an application uses the tenant {}, which the hosts need; move its data and remove it",
                    installation::TENANT
                ),
            }),
            Err(refusal) => Err(refusal.into()),
        }
    }

    /// Creates a credential for a broker, as if a caller from `tenant` had called
    /// `POST /v1/nodes/{node_id}/credential`.
    pub async fn node_credential(
        &self,
        tenant: &TenantId,
        node: &NodeId,
    ) -> Result<TokenAnswer, CallRefused> {
        Ok(http::node_credential(&self.0, tenant, node).await?)
    }

    /// Mints a token without a session.
    pub fn token(
        &self,
        tenant: &TenantId,
        spec: &DevTokenSpec,
    ) -> Result<TokenAnswer, CallRefused> {
        Ok(http::dev_token(&self.0, tenant, spec)?)
    }
}

/// The id of the system tenant, `felix-system`.
pub(crate) fn tenant() -> Result<TenantId, Refusal> {
    installation::TENANT
        .parse()
        .map_err(|_| Refusal::internal())
}
