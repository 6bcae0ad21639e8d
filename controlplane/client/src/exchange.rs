//! Requests tokens for a server, or for its many users.

use felix_auth::RefreshToken;
use felix_meta::http::{
    DelegateAnswer, DelegateSpec, ExchangeSpec, Hidden, RefreshSpec, RevokeTokenSpec, TokenAnswer,
};
use felix_model::TenantId;

use crate::call::{BadEndpoint, CallFailed, Caller};
use crate::routes;
use crate::token::TokenSource;
use crate::trust::Trust;

/// Requests tokens of one tenant, with a different user's credential for each call. Clones share their connections.
#[derive(Clone, Debug)]
pub struct Exchanger {
    caller: Caller,
    tenant: TenantId,
}

impl Exchanger {
    /// Creates a client, without connecting. `roots` are PEM certificates to trust, needed for `https` only.
    ///
    /// # Errors
    /// [`BadEndpoint`] when the address or the roots cannot be used.
    pub fn new(url: &str, tenant: TenantId, roots: Option<&[u8]>) -> Result<Self, BadEndpoint> {
        Self::with_trust(url, tenant, &Trust::roots(roots))
    }

    /// As [`Exchanger::new`], with full TLS settings.
    ///
    /// # Errors
    /// [`BadEndpoint`] if the address, the roots or the client certificate cannot be used.
    pub fn with_trust(url: &str, tenant: TenantId, trust: &Trust) -> Result<Self, BadEndpoint> {
        let caller = Caller::new(url, TokenSource::None, trust)?;
        Ok(Self { caller, tenant })
    }

    /// Reports a refusal's more specific reason, such as `no_permissions`, in place of its code.
    #[must_use]
    pub const fn with_reasons(mut self) -> Self {
        self.caller.prefers_reasons = true;
        self
    }

    /// The tenant for which tokens are requested.
    #[must_use]
    pub const fn tenant(&self) -> &TenantId {
        &self.tenant
    }

    /// Exchanges a provider's token or a service account's key for a Felix token.
    ///
    /// # Errors
    /// [`CallFailed`]; the refusal does not say whether the tenant exists.
    pub async fn exchange(
        &self,
        credential: &str,
        spec: &ExchangeSpec,
    ) -> Result<TokenAnswer, CallFailed> {
        let route = routes::tenant(&self.tenant).exchange_token(spec);
        self.send_exchange(credential, route).await
    }

    /// As [`Exchanger::exchange`], for a caller that never refreshes. A service account's key then opens no session.
    ///
    /// # Errors
    /// [`CallFailed`]; the refusal does not say whether the tenant exists.
    pub async fn exchange_without_session(
        &self,
        credential: &str,
        spec: &ExchangeSpec,
    ) -> Result<TokenAnswer, CallFailed> {
        let route = routes::tenant(&self.tenant).exchange_token(spec);
        self.send_exchange(credential, route.without_session())
            .await
    }

    async fn send_exchange(
        &self,
        credential: &str,
        route: routes::Route<TokenAnswer>,
    ) -> Result<TokenAnswer, CallFailed> {
        let answer = self.with(credential).read(route).await?;
        self.caller.learn_addresses(&answer.felix_token);
        Ok(answer)
    }

    /// Trades a refresh token for the next token, which has the same audience and narrowing.
    ///
    /// # Errors
    /// [`CallFailed`]. A refused refresh token never works again. If no answer came, it may have been used up.
    pub async fn renew(&self, refresh_token: &str) -> Result<TokenAnswer, CallFailed> {
        self.renew_with_key(refresh_token, None).await
    }

    /// As [`Exchanger::renew`]. If no answer came, the call can be repeated with the same secret `retry_key`.
    pub async fn renew_with_key(
        &self,
        refresh_token: &str,
        retry_key: Option<&str>,
    ) -> Result<TokenAnswer, CallFailed> {
        let spent = RefreshSpec {
            refresh_token: Hidden(refresh_token.to_owned()),
            audience: None,
        };
        let mut route = routes::tenant(&self.tenant).refresh_token(&spent);
        route.request.header = retry_key.map(|key| (RefreshToken::RETRY_KEY_HEADER, key.into()));
        self.caller.read(route).await
    }

    /// Ends the session of a refresh token. An invalid refresh token ends nothing and is not an error.
    pub async fn end(&self, refresh_token: &str) -> Result<(), CallFailed> {
        let spent = RevokeTokenSpec {
            refresh_token: Hidden(refresh_token.to_owned()),
        };
        let route = routes::tenant(&self.tenant).revoke_token(&spent);
        self.caller.send_only(route).await
    }

    /// Requests a token with which the holder of `actor_token` acts for another principal.
    pub async fn delegate(
        &self,
        actor_token: &str,
        spec: &DelegateSpec,
    ) -> Result<DelegateAnswer, CallFailed> {
        let route = routes::tenant(&self.tenant).delegate_token(spec);
        self.with(actor_token).read(route).await
    }

    fn with(&self, credential: &str) -> Caller {
        self.caller.with_token(TokenSource::fixed(credential))
    }
}
