//! Calls that manage SCRAM credentials and relay SCRAM logins.

use felix_meta::http::{ScramChallenge, ScramChallengeSpec, ScramLogin, ScramLoginSpec, ScramSpec};
use felix_model::TenantId;

use crate::api::Api;
use crate::call::CallFailed;
use crate::routes;

impl Api {
    /// Sets a service account's credential for a mechanism, or removes it if `spec` is `None`.
    pub async fn set_scram(
        &self,
        tenant: &TenantId,
        name: &str,
        mechanism: &str,
        spec: Option<&ScramSpec>,
    ) -> Result<(), CallFailed> {
        let routes = routes::tenant(tenant);
        let route = match spec {
            Some(spec) => routes.set_scram(name, mechanism, spec),
            None => routes.remove_scram(name, mechanism),
        };
        self.caller.send_only(route).await
    }

    /// Relays a client's first SCRAM message. The token needs `node.view`.
    pub async fn scram_challenge(
        &self,
        spec: &ScramChallengeSpec,
    ) -> Result<ScramChallenge, CallFailed> {
        self.caller.read(routes::scram_challenge(spec)).await
    }

    /// Relays a client's SCRAM proof. The token needs `node.view`.
    ///
    /// # Errors
    /// [`CallFailed`], with `403` for an unknown user, a wrong password or a proof that was already used.
    pub async fn scram_login(&self, spec: &ScramLoginSpec) -> Result<ScramLogin, CallFailed> {
        self.caller.read(routes::scram_login(spec)).await
    }

    /// Like [`Self::scram_login`], and names the client's address, so that only its own failures delay it.
    pub async fn scram_login_from(
        &self,
        spec: &ScramLoginSpec,
        client: std::net::IpAddr,
    ) -> Result<ScramLogin, CallFailed> {
        let route = routes::scram_login(spec).query("from", &client.to_string());
        self.caller.read(route).await
    }
}
