//! Calls the bootstrap listener, which initialises tenants and mints tokens without an identity provider.

use std::fmt;
use std::sync::Arc;

use felix_meta::http::{DevTokenSpec, InitializeAnswer, InitializeSpec, TokenAnswer};
use felix_model::TenantId;
use serde::de::DeserializeOwned;

use crate::call::{BadEndpoint, CallFailed, Caller};
use crate::routes::{self, Route};
use crate::token::TokenSource;
use crate::trust::Trust;

const HEADER: &str = "X-Felix-Bootstrap-Token";

/// Calls to the bootstrap listener of a control plane.
#[derive(Clone)]
pub struct Bootstrap {
    caller: Caller,
    secret: Arc<str>,
}

impl Bootstrap {
    /// Creates a client, without connecting.
    ///
    /// # Errors
    /// [`BadEndpoint`] when the address cannot be used.
    pub fn new(url: &str, secret: &str) -> Result<Self, BadEndpoint> {
        Ok(Self {
            caller: Caller::new(url, TokenSource::None, &Trust::default())?,
            secret: secret.into(),
        })
    }

    /// Gives a tenant its first key and administrators. Works once per tenant.
    ///
    /// # Errors
    /// [`CallFailed`], with the code `already_initialized` if the tenant is already initialised.
    pub async fn initialize(
        &self,
        tenant: &TenantId,
        spec: &InitializeSpec,
    ) -> Result<InitializeAnswer, CallFailed> {
        self.send(routes::initialize(tenant, spec)).await
    }

    /// Requests a token for a principal, with the permissions of its roles.
    ///
    /// # Errors
    /// [`CallFailed`]; code `not_enabled` unless the control plane hands out such tokens.
    pub async fn dev_token(
        &self,
        tenant: &TenantId,
        spec: &DevTokenSpec,
    ) -> Result<TokenAnswer, CallFailed> {
        self.send(routes::dev_token(tenant, spec)).await
    }

    async fn send<T: DeserializeOwned>(&self, mut route: Route<T>) -> Result<T, CallFailed> {
        route.request.header = Some((HEADER, Arc::clone(&self.secret)));
        self.caller.read(route).await
    }
}

impl fmt::Debug for Bootstrap {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Bootstrap")
            .field("url", &self.caller.url())
            .finish_non_exhaustive()
    }
}
