//! Defines the claims of a Felix token, and mints it.

use std::collections::BTreeSet;

pub use felix_model::Audience;
use felix_model::{TenantId, TimeMs};
use jsonwebtoken::{Algorithm, Header};
use serde::Serialize;

use crate::action::Action;
use crate::digest::hex_digest;
use crate::key::SigningKey;
use crate::object::Object;
use crate::permission::Permission;
use crate::principal::ActorToken;

/// The `iss` of every Felix token.
pub const ISSUER: &str = "felix-auth";

/// The largest accepted token. A longer one is refused before decoding, so that an attacker cannot cause work with huge
/// tokens.
pub const TOKEN_BYTES_MAX: usize = 16 * 1024;

/// The clock skew that is tolerated when a token's times are checked, in seconds.
pub const LEEWAY_SECONDS: u64 = 5;

/// The longest lifetime (`exp - iat`) of a token, in seconds: 30 days for a developer's token, plus an hour. This keeps
/// tokens signed with a leaked key from lasting for years.
pub const LIFETIME_SECONDS_MAX: u64 = 30 * 24 * 3600 + 3600;

/// The claims of a token to be minted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claims {
    /// Tenant the token acts in.
    pub tenant: TenantId,
    /// The principal's id.
    pub subject: String,
    /// The service that the token is for.
    pub audience: Audience,
    /// When the token was minted, in Unix milliseconds. It is written as `iat` in whole seconds for clients, and as
    /// `iat_ms` for comparison with revocations.
    pub issued_at_ms: TimeMs,
    /// When it expires, in Unix seconds; exclusive.
    pub expires_at: u64,
    /// Its grants.
    pub permissions: Vec<Permission>,
    /// The principal that acts on behalf of `subject`, if the token is delegated.
    pub actor: Option<String>,
    /// The revocable parts of the actor's own token.
    pub actor_token: Option<ActorToken>,
    /// The only actor that may use this token for delegation. [`None`] allows no actor.
    pub may_act: Option<String>,
    /// The session the token belongs to, if it can be refreshed or ended.
    pub session: Option<String>,
    /// A unique id, so that this token can be revoked on its own.
    pub token_id: Option<String>,
    /// The roles that contributed permissions, so that a change to one of them can revoke the token.
    pub roles: Vec<String>,
    /// The identity provider that authenticated the principal, as an [`issuer_digest`].
    pub idp: Option<String>,
    /// Whether the token is valid only on connections from this machine, like a developer's long-lived token.
    pub loopback_only: bool,
}

impl Claims {
    /// Creates the required claims, leaving the optional ones unset. `life` is in seconds, and counts from the second
    /// in which the token is minted.
    #[must_use]
    pub fn new(
        tenant: TenantId,
        subject: String,
        audience: Audience,
        (issued_at_ms, life): (TimeMs, u64),
        permissions: Vec<Permission>,
    ) -> Self {
        Self {
            tenant,
            subject,
            audience,
            issued_at_ms,
            expires_at: (issued_at_ms.0 / 1000).saturating_add(life),
            permissions,
            actor: None,
            actor_token: None,
            may_act: None,
            session: None,
            token_id: None,
            roles: Vec::new(),
            idp: None,
            loopback_only: false,
        }
    }
}

/// The short form of an issuer in the `idp` claim: the first 16 hexadecimal digits of its SHA-256. It identifies the
/// issuer without putting a URL in every token.
#[must_use]
pub fn issuer_digest(issuer: &str) -> String {
    let mut digest = hex_digest(issuer.as_bytes());
    digest.truncate(16);
    digest
}

/// Why a token could not be minted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MintFailed {
    /// Its lifetime would exceed the limit that verifiers accept.
    #[error("a token lifetime of {asked} s is over the limit of {limit} s")]
    LifeTooLong {
        /// Seconds asked for.
        asked: u64,
        /// Seconds allowed.
        limit: u64,
    },
    /// Its size would exceed the limit that verifiers accept.
    #[error("a token of {size} bytes is over the limit of {limit}; grant by prefix or wildcard")]
    TooLarge {
        /// Bytes it would take.
        size: usize,
        /// Bytes allowed.
        limit: usize,
    },
    /// The key could not sign.
    #[error("the signing key could not be used")]
    Signing,
}

/// Signs the claims.
///
/// # Errors
/// [`MintFailed`] if signing fails, or if verifiers would refuse the token. Checking the verifiers' limits here reports
/// the problem to the caller, who can fix it.
pub fn mint(key: &SigningKey, claims: &Claims) -> Result<String, MintFailed> {
    let issued_at = claims.issued_at_ms.0 / 1000;
    let life = claims.expires_at.saturating_sub(issued_at);
    if life > LIFETIME_SECONDS_MAX {
        return Err(MintFailed::LifeTooLong {
            asked: life,
            limit: LIFETIME_SECONDS_MAX,
        });
    }
    let mut header = Header::new(Algorithm::EdDSA);
    header.kid = Some(key.kid().to_owned());
    // Verifiers sort the permissions, which is fastest if they are already sorted.
    let mut permissions: Vec<&Permission> = claims.permissions.iter().collect();
    permissions.sort_unstable();
    let streams_of = |action: Action| -> BTreeSet<&Object> {
        let grants = claims
            .permissions
            .iter()
            .filter(|grant| grant.action == action);
        let objects = grants.map(|grant| &grant.object);
        objects
            .filter(|object| matches!(object, Object::Stream { .. }))
            .collect()
    };
    let subscribed = streams_of(Action::StreamSubscribe);
    let mut body = MintedClaims {
        iss: ISSUER,
        aud: claims.audience.name(),
        sub: &claims.subject,
        tid: claims.tenant.as_ref(),
        iat: issued_at,
        iat_ms: claims.issued_at_ms.0,
        exp: claims.expires_at,
        perms: permissions,
        exact: !subscribed.is_subset(&streams_of(Action::GroupConsume)),
        act: claims.actor.as_deref().map(|sub| MintedActor {
            sub,
            with: claims.actor_token.as_ref(),
        }),
        may_act: claims
            .may_act
            .as_deref()
            .map(|sub| MintedActor { sub, with: None }),
        sid: claims.session.as_deref(),
        jti: claims.token_id.as_deref(),
        roles: &claims.roles,
        idp: claims.idp.as_deref(),
        loopback: claims.loopback_only,
    };
    let sign = |body: &MintedClaims<'_>| {
        jsonwebtoken::encode(&header, body, &key.encoding).map_err(|_| MintFailed::Signing)
    };
    let mut token = sign(&body)?;
    if token.len() > TOKEN_BYTES_MAX && !body.exact {
        // Leave out the grants that verifiers add again.
        body.perms.retain(|grant| {
            grant.action != Action::GroupConsume || !subscribed.contains(&grant.object)
        });
        token = sign(&body)?;
    }
    if token.len() > TOKEN_BYTES_MAX {
        return Err(MintFailed::TooLarge {
            size: token.len(),
            limit: TOKEN_BYTES_MAX,
        });
    }
    Ok(token)
}

#[derive(Serialize)]
struct MintedClaims<'a> {
    iss: &'a str,
    aud: &'a str,
    sub: &'a str,
    tid: &'a str,
    iat: u64,
    iat_ms: u64,
    exp: u64,
    perms: Vec<&'a Permission>,
    /// Without this claim, each `stream.subscribe` also stands for `group.consume` on the same streams.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    exact: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    act: Option<MintedActor<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    may_act: Option<MintedActor<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sid: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    jti: Option<&'a str>,
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    roles: &'a [String],
    #[serde(skip_serializing_if = "Option::is_none")]
    idp: Option<&'a str>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    loopback: bool,
}

#[derive(Serialize)]
struct MintedActor<'a> {
    sub: &'a str,
    #[serde(flatten)]
    with: Option<&'a ActorToken>,
}
