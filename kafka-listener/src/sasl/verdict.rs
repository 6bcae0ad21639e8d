//! Authenticates a credential and finds its principal.

use std::net::SocketAddr;
use std::sync::Arc;

use felix_auth::{
    Audience, ISSUER, Principal, TOKEN_BYTES_MAX, TokenRefused, claimed_tenant, verify,
};
use felix_controlplane_client::{CallFailed, TokenSource};
use felix_meta::http::ExchangeSpec;
use felix_model::TenantId;

use super::{Credential, LoginRefused};
use crate::listener::{ListenerContext, now};
use crate::login::{SharedLogin, Tokens};

/// Why a credential gives no login.
#[derive(Debug, thiserror::Error)]
pub(super) enum LoginFailed {
    /// The credential is wrong.
    #[error(transparent)]
    Refused(#[from] LoginRefused),
    /// The control plane cannot check the credential now. It may be right.
    #[error("{0}")]
    Unchecked(String),
}

impl From<CallFailed> for LoginFailed {
    fn from(failed: CallFailed) -> Self {
        if matches!(failed, CallFailed::Refused { status, .. } if status < 500 && ![408, 429].contains(&status))
        {
            LoginRefused("the credential is not accepted for this tenant".into()).into()
        } else {
            Self::Unchecked(failed.to_string())
        }
    }
}

/// Verifies a Felix token locally. Any other credential is first exchanged for a Felix token at the control plane.
///
/// # Errors
/// [`LoginFailed`], with the same message whether or not the tenant exists.
pub(super) async fn judge(
    shared: &ListenerContext,
    peer: SocketAddr,
    credential: Credential,
) -> Result<Arc<SharedLogin>, LoginFailed> {
    let Credential { tenant, secret } = credential;
    let login = match felix_token(&secret, tenant.as_deref()) {
        Some(tenant) => {
            let tokens = Tokens {
                broker: secret.into(),
                control: None,
            };
            let principal = principal(shared, &tenant, &tokens.broker).await?;
            shared.logins.share(principal, tokens, &shared.upstream)
        }
        None => exchanged(shared, tenant.as_deref(), &secret).await?,
    };
    if login.principal.loopback_only && !peer.ip().to_canonical().is_loopback() {
        return Err(LoginRefused(
            "this token is for development and is accepted from this host only".into(),
        )
        .into());
    }
    if login.is_valid(&shared.names, now()) {
        Ok(login)
    } else {
        Err(LoginRefused("this token was revoked".into()).into())
    }
}

/// If `secret` claims to be a Felix token, returns the tenant to verify it for. If the client named a tenant, that
/// tenant is used instead of the one in the token, so that a token for another tenant is refused.
fn felix_token(secret: &str, named: Option<&str>) -> Option<TenantId> {
    if secret.len() > TOKEN_BYTES_MAX || !issued_by_us(secret) {
        return None;
    }
    let claimed = claimed_tenant(secret).ok()?;
    named.map_or(Some(claimed), |named| named.parse().ok())
}

/// Whether a token claims Felix as its issuer. This does not verify the token.
fn issued_by_us(token: &str) -> bool {
    #[derive(serde::Deserialize)]
    struct Claim {
        iss: String,
    }
    felix_auth::unverified_claims::<Claim>(token).is_some_and(|claim| claim.iss == ISSUER)
}

pub(super) async fn principal(
    shared: &ListenerContext,
    tenant: &TenantId,
    token: &str,
) -> Result<Principal, LoginFailed> {
    let judge = || {
        let keys = shared.names.lookups.keys(tenant);
        verify(token, tenant, Audience::Broker, &keys, now())
    };
    let judged = match judge() {
        // The tenant or its key may be newer than the listener's copy of the catalogue.
        Err(TokenRefused::UnknownKey) => {
            if !shared.names.lookups.refresh().await {
                let why = "the token's key is unknown, and the control plane does not answer";
                return Err(LoginFailed::Unchecked(why.into()));
            }
            judge()
        }
        judged => judged,
    };
    judged.map_err(|refused| LoginRefused(refused.to_string()).into())
}

/// Exchanges a credential for Felix tokens at the control plane. Connections with the same credential share the tokens.
/// The tokens are reused as long as one of these connections is open, and over half of their lifetime is left.
async fn exchanged(
    shared: &ListenerContext,
    named: Option<&str>,
    secret: &str,
) -> Result<Arc<SharedLogin>, LoginFailed> {
    let tenant: TenantId = named.and_then(|named| named.parse().ok()).ok_or_else(|| {
        LoginRefused(
            "an identity provider's token needs a valid tenant name; send one with the token"
                .into(),
        )
    })?;
    if let Some(login) = shared.logins.of_credential(&tenant, secret, now()) {
        return Ok(login);
    }
    let broker = exchange(shared, &tenant, secret, Audience::Broker).await?;
    let control = match exchange(shared, &tenant, secret, Audience::ControlPlane).await {
        Ok(token) => Some(token),
        // A principal without control plane permissions is refused, and needs no control plane token.
        Err(LoginFailed::Refused(_)) => None,
        Err(unchecked @ LoginFailed::Unchecked(_)) => return Err(unchecked),
    };
    let principal = principal(shared, &tenant, &broker).await?;
    let tokens = Tokens { broker, control };
    let login = shared.logins.share(principal, tokens, &shared.upstream);
    shared.logins.remember_credential(&tenant, secret, &login);
    Ok(login)
}

async fn exchange(
    shared: &ListenerContext,
    tenant: &TenantId,
    secret: &str,
    audience: Audience,
) -> Result<Arc<str>, LoginFailed> {
    let unusable = || LoginFailed::Unchecked("the control plane's address cannot be used".into());
    let api = shared
        .upstream
        .control(TokenSource::fixed(secret))
        .ok_or_else(unusable)?;
    let spec = ExchangeSpec {
        audience: Some(audience.name().to_owned()),
        ..ExchangeSpec::default()
    };
    let answer = api.exchange_without_session(tenant, &spec).await?;
    Ok(answer.felix_token.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_token_with_our_issuer_is_treated_as_a_felix_token() {
        let token = |body: &str| {
            use base64::Engine;
            let body = base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(body);
            format!("e30.{body}.sig")
        };
        let ours = token(r#"{"iss":"felix-auth","tid":"acme"}"#);
        assert_eq!(felix_token(&ours, None).unwrap().as_str(), "acme");
        assert_eq!(felix_token(&ours, Some("beta")).unwrap().as_str(), "beta");
        assert!(
            felix_token(
                &token(r#"{"iss":"https://idp.example","tid":"acme"}"#),
                None
            )
            .is_none()
        );
        for other in ["fsk_acme.key.secret", "", "a.b", "..."] {
            assert!(felix_token(other, Some("acme")).is_none(), "{other}");
        }
    }
}
