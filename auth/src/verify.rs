//! Verifies Felix tokens.

use std::borrow::Cow;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ed25519_dalek::{Signature, Verifier};
use felix_model::{TenantId, TimeMs};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use crate::key::KeySet;
use crate::matcher::Permissions;
use crate::principal::{ActorToken, Principal};
use crate::token::{Audience, ISSUER, LEEWAY_SECONDS, LIFETIME_SECONDS_MAX, TOKEN_BYTES_MAX};

/// Why a token was refused. The message does not reveal whether a tenant exists.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenRefused {
    /// The token exceeds the size limit.
    #[error("a token of {size} bytes is over the limit of {limit}")]
    TooLarge {
        /// Bytes received.
        size: usize,
        /// Bytes allowed.
        limit: usize,
    },
    /// The text is not three parts of base64url with JSON in the first two.
    #[error("not a token")]
    Malformed,
    /// The header names an algorithm other than the key's.
    #[error("the token is not signed with the algorithm of its key")]
    WrongAlgorithm,
    /// The header's `typ` is not that of an access token. It may be a logout token, for example.
    #[error("the header's `typ` is not that of an access token")]
    WrongType,
    /// The header has a `crit` field, and no critical extension is supported.
    #[error("the token has a critical header that is not understood")]
    CriticalHeader,
    /// The tenant has no key with the token's key id, or the token's header has no key id.
    #[error("no key of the tenant verifies this token")]
    UnknownKey,
    /// The signature is invalid. The message is the same as for [`Self::UnknownKey`], so that an attacker cannot probe
    /// for tenants or keys.
    #[error("no key of the tenant verifies this token")]
    BadSignature,
    /// A required claim is missing, or a claim has the wrong type.
    #[error("the claim `{claim}` is missing or of the wrong type")]
    MissingClaim {
        /// Name of the claim.
        claim: &'static str,
    },
    /// The token has expired.
    #[error("the token expired {late_by_seconds} s ago")]
    Expired {
        /// Seconds since `exp`.
        late_by_seconds: u64,
    },
    /// The token is not valid yet.
    #[error("the token becomes valid in {early_by_seconds} s; check this server's clock")]
    NotYetValid {
        /// Seconds until `nbf` or `iat`.
        early_by_seconds: u64,
    },
    /// The token's lifetime exceeds the limit.
    #[error("the token's lifetime of {life_seconds} s is over the limit of {limit} s")]
    LifeTooLong {
        /// `exp - iat`.
        life_seconds: u64,
        /// Seconds allowed.
        limit: u64,
    },
    /// Felix did not issue it.
    #[error("the token has a different issuer")]
    WrongIssuer,
    /// It is for another audience.
    #[error("the token is meant for another audience")]
    WrongAudience,
    /// It belongs to a different tenant from the one it was presented for.
    #[error("the token is not for this tenant")]
    WrongTenant,
}

impl TokenRefused {
    /// A stable error code for logs and metrics.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::TooLarge { .. } => "token_too_large",
            Self::Malformed => "token_malformed",
            Self::WrongAlgorithm => "token_wrong_algorithm",
            Self::WrongType => "token_wrong_type",
            Self::CriticalHeader => "token_critical_header",
            Self::UnknownKey => "token_unknown_key",
            Self::BadSignature => "token_bad_signature",
            Self::MissingClaim { .. } => "token_missing_claim",
            Self::Expired { .. } => "token_expired",
            Self::NotYetValid { .. } => "token_not_yet_valid",
            Self::LifeTooLong { .. } => "token_life_too_long",
            Self::WrongIssuer => "token_wrong_issuer",
            Self::WrongAudience => "token_wrong_audience",
            Self::WrongTenant => "token_wrong_tenant",
        }
    }

    /// Whether a fresh token of the same principal would help, so that a client should fetch one and try again.
    #[must_use]
    pub const fn is_cured_by_a_fresh_token(&self) -> bool {
        matches!(
            self,
            Self::Expired { .. } | Self::UnknownKey | Self::NotYetValid { .. }
        )
    }
}

/// Verifies a token for `tenant` and `audience` at `now`, and returns its principal.
///
/// `keys` are the tenant's keys; pass the empty set for an unknown tenant. The work is limited by [`TOKEN_BYTES_MAX`]
/// and one signature check. Unknown claims are ignored, and so are header fields that point to keys (`jku`, `jwk`,
/// `x5u`).
///
/// # Errors
/// [`TokenRefused`] for the first check that fails, in this order: size, form, key, signature, claims, time, audience.
/// Claims are read only after the signature is verified.
pub fn verify(
    token: &str,
    tenant: &TenantId,
    audience: Audience,
    keys: &KeySet,
    now: TimeMs,
) -> Result<Principal, TokenRefused> {
    let parts = Parts::split(token)?;
    let key = keys
        .get(&parts.read_kid()?)
        .ok_or(TokenRefused::UnknownKey)?;
    let signature = decoded(parts.signature)?;
    let signature = Signature::from_slice(&signature).map_err(|_| TokenRefused::BadSignature)?;
    key.verify(parts.signed.as_bytes(), &signature)
        .map_err(|_| TokenRefused::BadSignature)?;
    let body = decoded(parts.body)?;
    let claims = ReadClaims::read(&body)?;
    claims.check_times(now.0 / 1000)?;
    if claims.issuer != ISSUER {
        return Err(TokenRefused::WrongIssuer);
    }
    if !claims.audience.names(audience.name()) {
        return Err(TokenRefused::WrongAudience);
    }
    if claims.tenant != tenant.as_ref() {
        return Err(TokenRefused::WrongTenant);
    }
    Ok(claims.into_principal(tenant))
}

/// Reads the claims of any JWT without checking its signature or expiry. Returns `None` if they do not fit `T`. Never
/// grant access based on these claims, unless the token was verified elsewhere.
#[must_use]
pub fn unverified_claims<T: DeserializeOwned>(token: &str) -> Option<T> {
    object(&decoded(token.split('.').nth(1)?).ok()?).ok()
}

/// The unverified tenant of a token. Use it only to choose the keys to pass to [`verify`].
///
/// # Errors
/// [`TokenRefused`] if the token is too long, malformed, or names no valid tenant.
pub fn claimed_tenant(token: &str) -> Result<TenantId, TokenRefused> {
    #[derive(Deserialize)]
    struct Claim {
        tid: Option<String>,
    }
    within_size(token)?;
    let claim: Claim = unverified_claims(token).ok_or(TokenRefused::Malformed)?;
    // An invalid tenant name gets the same error as an unknown key.
    claim
        .tid
        .and_then(|tid| tid.parse().ok())
        .ok_or(TokenRefused::UnknownKey)
}

/// The unverified key id in a token's header. If [`verify`] accepted the token, this key signed it.
///
/// # Errors
/// [`TokenRefused`] if the token is too long, is not a Felix token, or names no key.
pub fn claimed_key(token: &str) -> Result<String, TokenRefused> {
    Parts::split(token)?.read_kid()
}

fn within_size(token: &str) -> Result<(), TokenRefused> {
    if token.len() > TOKEN_BYTES_MAX {
        return Err(TokenRefused::TooLarge {
            size: token.len(),
            limit: TOKEN_BYTES_MAX,
        });
    }
    Ok(())
}

fn decoded(part: &str) -> Result<Vec<u8>, TokenRefused> {
    URL_SAFE_NO_PAD
        .decode(part)
        .map_err(|_| TokenRefused::Malformed)
}

/// Parses a JSON object. Arrays are refused, because serde would read their items as the fields in order.
fn object<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, TokenRefused> {
    if bytes.first() != Some(&b'{') {
        return Err(TokenRefused::Malformed);
    }
    serde_json::from_slice(bytes).map_err(|_| TokenRefused::Malformed)
}

/// The three parts of a token, as they were sent.
struct Parts<'a> {
    head: &'a str,
    body: &'a str,
    signature: &'a str,
    /// The signed text: the header and the payload, with the dot between them.
    signed: &'a str,
}

impl<'a> Parts<'a> {
    fn split(token: &'a str) -> Result<Self, TokenRefused> {
        within_size(token)?;
        let (signed, signature) = token.rsplit_once('.').ok_or(TokenRefused::Malformed)?;
        let (head, body) = signed.split_once('.').ok_or(TokenRefused::Malformed)?;
        if body.contains('.') {
            return Err(TokenRefused::Malformed);
        }
        Ok(Self {
            head,
            body,
            signature,
            signed,
        })
    }

    /// Reads the key id, and refuses headers that Felix never writes.
    fn read_kid(&self) -> Result<String, TokenRefused> {
        let head = decoded(self.head)?;
        let header: ReadHeader<'_> = object(&head)?;
        if header.alg.0 != "EdDSA" {
            return Err(TokenRefused::WrongAlgorithm);
        }
        if header.crit.is_some() {
            return Err(TokenRefused::CriticalHeader);
        }
        if header.typ.is_some_and(|typ| !is_access_type(&typ.0)) {
            return Err(TokenRefused::WrongType);
        }
        let kid = header.kid.ok_or(TokenRefused::UnknownKey)?;
        Ok(kid.0.into_owned())
    }
}

/// Whether a `typ` marks a plain JWT or an access token (RFC 9068), as opposed to a logout token or another kind.
fn is_access_type(typ: &str) -> bool {
    let short = typ.strip_prefix("application/").unwrap_or(typ);
    short.eq_ignore_ascii_case("JWT") || short.eq_ignore_ascii_case("at+jwt")
}

/// The header fields that are used.
#[derive(Deserialize)]
struct ReadHeader<'a> {
    #[serde(borrow)]
    alg: Text<'a>,
    #[serde(borrow)]
    kid: Option<Text<'a>>,
    #[serde(borrow)]
    typ: Option<Text<'a>>,
    #[serde(default, deserialize_with = "present")]
    crit: Option<IgnoredAny>,
}

/// Returns [`Some`] for any field that is present, even if its value is `null`. Only an absent field then becomes
/// `None`.
fn present<'de, D, T>(input: D) -> Result<Option<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    T::deserialize(input).map(Some)
}

/// The unparsed claims, so that an error can name the claim that has the wrong type.
#[derive(Deserialize)]
struct RawClaims<'a> {
    #[serde(borrow, default, deserialize_with = "present")]
    iss: Option<&'a RawValue>,
    #[serde(borrow, default, deserialize_with = "present")]
    aud: Option<&'a RawValue>,
    #[serde(borrow, default, deserialize_with = "present")]
    sub: Option<&'a RawValue>,
    #[serde(borrow, default, deserialize_with = "present")]
    tid: Option<&'a RawValue>,
    #[serde(borrow, default, deserialize_with = "present")]
    iat: Option<&'a RawValue>,
    #[serde(borrow, default, deserialize_with = "present")]
    iat_ms: Option<&'a RawValue>,
    #[serde(borrow, default, deserialize_with = "present")]
    nbf: Option<&'a RawValue>,
    #[serde(borrow, default, deserialize_with = "present")]
    exp: Option<&'a RawValue>,
    #[serde(borrow, default, deserialize_with = "present")]
    perms: Option<&'a RawValue>,
    #[serde(borrow, default, deserialize_with = "present")]
    act: Option<&'a RawValue>,
    #[serde(borrow, default, deserialize_with = "present")]
    may_act: Option<&'a RawValue>,
    #[serde(borrow, default, deserialize_with = "present")]
    sid: Option<&'a RawValue>,
    #[serde(borrow, default, deserialize_with = "present")]
    jti: Option<&'a RawValue>,
    #[serde(borrow, default, deserialize_with = "present")]
    roles: Option<&'a RawValue>,
    #[serde(borrow, default, deserialize_with = "present")]
    idp: Option<&'a RawValue>,
    #[serde(borrow, default, deserialize_with = "present")]
    loopback: Option<&'a RawValue>,
    #[serde(borrow, default, deserialize_with = "present")]
    exact: Option<&'a RawValue>,
}

/// A string that is copied only if it contains escapes.
#[derive(Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

/// One name, or several.
#[derive(Deserialize)]
#[serde(untagged)]
enum OneOrMany<'a> {
    One(#[serde(borrow)] Cow<'a, str>),
    Many(#[serde(borrow)] Vec<Text<'a>>),
}

impl OneOrMany<'_> {
    fn names(&self, wanted: &str) -> bool {
        match self {
            Self::One(one) => one == wanted,
            Self::Many(many) => many.iter().any(|one| one.0 == wanted),
        }
    }
}

#[derive(Deserialize)]
struct ReadActor {
    sub: Box<str>,
    #[serde(flatten)]
    with: ActorToken,
}

#[derive(Deserialize)]
struct ReadMayAct {
    sub: Box<str>,
}

struct ReadClaims<'a> {
    issuer: Cow<'a, str>,
    audience: OneOrMany<'a>,
    subject: Cow<'a, str>,
    tenant: Cow<'a, str>,
    issued_at: u64,
    issued_at_ms: Option<u64>,
    not_before: Option<u64>,
    expires_at: u64,
    permissions: Vec<Text<'a>>,
    actor: Option<ReadActor>,
    may_act: Option<Box<str>>,
    session: Option<Cow<'a, str>>,
    token_id: Option<Cow<'a, str>>,
    roles: Vec<Box<str>>,
    idp: Option<Cow<'a, str>>,
    loopback_only: bool,
    is_exact: bool,
}

impl<'a> ReadClaims<'a> {
    fn read(body: &'a [u8]) -> Result<Self, TokenRefused> {
        let raw: RawClaims<'a> = object(body)?;
        Ok(Self {
            issuer: text("iss", raw.iss)?,
            audience: needed("aud", raw.aud)?,
            subject: text("sub", raw.sub)?,
            tenant: text("tid", raw.tid)?,
            issued_at: needed("iat", raw.iat)?,
            issued_at_ms: optional("iat_ms", raw.iat_ms)?,
            not_before: optional("nbf", raw.nbf)?,
            expires_at: needed("exp", raw.exp)?,
            permissions: needed("perms", raw.perms)?,
            actor: optional("act", raw.act)?,
            may_act: optional("may_act", raw.may_act)?.map(|actor: ReadMayAct| actor.sub),
            session: optional_text("sid", raw.sid)?,
            token_id: optional_text("jti", raw.jti)?,
            roles: optional("roles", raw.roles)?.unwrap_or_default(),
            idp: optional_text("idp", raw.idp)?,
            loopback_only: optional("loopback", raw.loopback)?.unwrap_or(false),
            is_exact: optional("exact", raw.exact)?.unwrap_or(false),
        })
    }

    fn check_times(&self, now: u64) -> Result<(), TokenRefused> {
        if now >= self.expires_at.saturating_add(LEEWAY_SECONDS) {
            return Err(TokenRefused::Expired {
                late_by_seconds: now.saturating_sub(self.expires_at),
            });
        }
        let good_from = self.not_before.unwrap_or(0).max(self.issued_at);
        if good_from > now.saturating_add(LEEWAY_SECONDS) {
            return Err(TokenRefused::NotYetValid {
                early_by_seconds: good_from.saturating_sub(now),
            });
        }
        let life_seconds = self.expires_at.saturating_sub(self.issued_at);
        if life_seconds > LIFETIME_SECONDS_MAX {
            return Err(TokenRefused::LifeTooLong {
                life_seconds,
                limit: LIFETIME_SECONDS_MAX,
            });
        }
        Ok(())
    }

    /// The mint time to compare with revocations. It is `iat_ms`, capped at the end of the second that `iat` names. If
    /// `iat_ms` is absent, it is the start of that second.
    fn minted_at(&self) -> TimeMs {
        let second = self.issued_at.saturating_mul(1000);
        let last = second.saturating_add(999);
        TimeMs(self.issued_at_ms.map_or(second, |at| at.min(last)))
    }

    fn into_principal(self, tenant: &TenantId) -> Principal {
        let issued_at_ms = self.minted_at();
        let permissions = self.permissions.iter().map(|text| &*text.0);
        let (actor, actor_token) = match self.actor {
            Some(ReadActor { sub, with }) => (Some(Arc::from(sub)), Some(Arc::new(with))),
            None => (None, None),
        };
        Principal {
            tenant: tenant.clone(),
            subject: self.subject.into(),
            actor,
            actor_token,
            may_act: self.may_act.map(Arc::from),
            session: self.session.map(Arc::from),
            token_id: self.token_id.map(Arc::from),
            roles: self.roles.into(),
            idp: self.idp.map(Arc::from),
            issued_at_ms,
            expires_at_ms: TimeMs(self.expires_at.saturating_mul(1000)),
            loopback_only: self.loopback_only,
            permissions: Arc::new(Permissions::compile_token(
                tenant.as_ref(),
                permissions,
                self.is_exact,
            )),
        }
    }
}

fn needed<'a, T: Deserialize<'a>>(
    claim: &'static str,
    value: Option<&'a RawValue>,
) -> Result<T, TokenRefused> {
    value
        .and_then(|raw| serde_json::from_str(raw.get()).ok())
        .ok_or(TokenRefused::MissingClaim { claim })
}

fn optional<'a, T: Deserialize<'a>>(
    claim: &'static str,
    value: Option<&'a RawValue>,
) -> Result<Option<T>, TokenRefused> {
    value.map(|raw| needed(claim, Some(raw))).transpose()
}

fn text<'a>(
    claim: &'static str,
    value: Option<&'a RawValue>,
) -> Result<Cow<'a, str>, TokenRefused> {
    let Text(text) = needed(claim, value)?;
    if text.is_empty() {
        return Err(TokenRefused::MissingClaim { claim });
    }
    Ok(text)
}

fn optional_text<'a>(
    claim: &'static str,
    value: Option<&'a RawValue>,
) -> Result<Option<Cow<'a, str>>, TokenRefused> {
    value.map(|raw| text(claim, Some(raw))).transpose()
}
