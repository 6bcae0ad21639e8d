//! The next token for a refresh token, which is good for one use.

use std::fmt;

use felix_meta::http::{Hidden, RefreshSpec};
use felix_model::TenantId;
use serde::Deserialize;

use crate::call::{BadEndpoint, CallFailed, Caller};
use crate::routes;
use crate::token::TokenSource;
use crate::trust::Trust;

/// Renews tokens of one tenant.
#[derive(Clone, Debug)]
pub struct Renewal {
    caller: Caller,
    tenant: TenantId,
}

/// What a refresh token was good for. It never shows either in `Debug`.
#[derive(Deserialize)]
pub struct Renewed {
    /// The next token.
    pub felix_token: String,
    /// Seconds for which it is good.
    pub expires_in: u64,
    /// The next refresh token; the one that was spent is worth nothing any more.
    pub refresh_token: Option<String>,
}

impl fmt::Debug for Renewed {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Renewed")
            .field("expires_in", &self.expires_in)
            .finish_non_exhaustive()
    }
}

impl Renewal {
    /// Prepares calls; nothing is sent yet.
    ///
    /// # Errors
    /// [`BadEndpoint`] when the address, or what is trusted or presented, cannot be used.
    pub fn new(url: &str, tenant: TenantId, trust: &Trust) -> Result<Self, BadEndpoint> {
        let caller = Caller::new(url, TokenSource::None, trust)?;
        Ok(Self { caller, tenant })
    }

    /// Spends a refresh token.
    ///
    /// # Errors
    /// [`CallFailed`]. Refused, it never works again; unanswered, it may have been spent.
    pub async fn renew(&self, refresh_token: &str) -> Result<Renewed, CallFailed> {
        let route = routes::tenant(&self.tenant).refresh_token(&RefreshSpec {
            refresh_token: Hidden(refresh_token.to_owned()),
            audience: None,
        });
        Ok(self.caller.call(route.request).await?.1)
    }
}
