//! Parses and verifies a token of an identity provider.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use felix_model::TimeMs;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::algorithm::UpstreamAlgorithm;
use super::jwks::{IssuerKeys, KeyLookup};
use crate::digest::hex_digest;
use crate::token::TOKEN_BYTES_MAX;

/// How far the clock of an identity provider may differ from ours, in seconds.
pub const UPSTREAM_LEEWAY_SECONDS: u64 = 60;

/// The longest lifetime (`exp - iat`) of a provider's token, in seconds: a week. Providers usually give hours, and a
/// token that lasts for years is in effect a password.
pub const UPSTREAM_LIFE_SECONDS_MAX: u64 = 7 * 24 * 3600;

/// The most groups of one user. A longer list is refused instead of truncated, because dropping a group could drop a
/// grant that restricts the user.
pub const GROUPS_MAX: usize = 256;

/// The longest accepted subject or group name, in bytes.
const NAME_BYTES_MAX: usize = 256;

/// The settings of one issuer that a tenant trusts.
#[derive(Clone, Copy, Debug)]
pub struct Trust<'a> {
    /// Its name, compared byte for byte.
    pub issuer: &'a str,
    /// The accepted audiences. A token must name at least one.
    pub audiences: &'a [String],
    /// The URL of its discovery document. Defaults to the issuer's well-known path.
    pub discovery_url: Option<&'a str>,
    /// The URL of its keys. Defaults to the one in the discovery document.
    pub jwks_url: Option<&'a str>,
    /// The claim that identifies the user. A value that begins with `/` is a JSON Pointer (RFC 6901) into nested
    /// claims.
    pub subject_claim: &'a str,
    /// The claim that lists the user's groups. It may also be a JSON Pointer.
    pub groups_claim: &'a str,
}

/// The identity from a verified provider token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Vouched {
    /// The issuer.
    pub issuer: String,
    /// The user's subject at the issuer.
    pub subject: String,
    /// The principal's id; see [`principal_id`].
    pub principal_id: String,
    /// Identifies the provider's client that got the token: a digest of its accepted audience and its authorised party.
    pub client: String,
    /// The user's groups at the issuer, sorted and deduplicated.
    pub groups: Vec<String>,
    /// Whether the group list is known. It is false if the provider omitted the groups because there are too many. In
    /// any other case, a missing claim means that the user has no groups.
    pub groups_are_told: bool,
    /// When the token was issued, in Unix seconds.
    pub issued_at: u64,
    /// When the token expires, in Unix seconds.
    pub expires_at: u64,
}

/// The principal id of a provider's user: the SHA-256 of issuer, `|` and subject, in lowercase hexadecimal.
#[must_use]
pub fn principal_id(issuer: &str, subject: &str) -> String {
    hex_digest(format!("{issuer}|{subject}").as_bytes())
}

/// Why a provider's token was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UpstreamRefused {
    /// It exceeds the size limit.
    #[error("a token of {size} bytes is over the limit of {limit}")]
    TooLarge {
        /// Bytes received.
        size: usize,
        /// Bytes allowed.
        limit: usize,
    },
    /// It is not three parts of base64url with JSON objects in the first two.
    #[error("not a signed token")]
    Malformed,
    /// Its algorithm is never accepted.
    #[error("the token's algorithm is not accepted")]
    Algorithm,
    /// Its header has a `crit` field, and no critical extension is supported.
    #[error("the token has a critical header that is not understood")]
    CriticalHeader,
    /// It is neither an access token nor an ID token.
    #[error("the token is neither an access token nor an ID token")]
    WrongType,
    /// The token is valid only with proof that the caller holds a certain key. Felix cannot check such a proof.
    #[error("the token is bound to a key of its bearer and cannot be presented alone")]
    Bound,
    /// The token's header names no key, and the issuer does not have exactly one key.
    #[error("the token's header names no key (`kid`)")]
    NoKey,
    /// A required claim is missing or has the wrong form.
    #[error("the claim `{0}` is missing or of the wrong form")]
    Claim(&'static str),
    /// It has expired.
    #[error("the token expired {late_by_seconds} s ago")]
    Expired {
        /// Seconds since `exp`.
        late_by_seconds: u64,
    },
    /// It is not valid yet.
    #[error("the token becomes valid in {early_by_seconds} s")]
    NotYetValid {
        /// Seconds until `nbf` or `iat`.
        early_by_seconds: u64,
    },
    /// Its lifetime exceeds the limit.
    #[error("the token's lifetime of {life_seconds} s is over the limit of {limit} s")]
    LifeTooLong {
        /// `exp - iat`.
        life_seconds: u64,
        /// Seconds allowed.
        limit: u64,
    },
    /// It names a different issuer from the trusted one.
    #[error("the token's issuer is not the trusted one")]
    Issuer,
    /// It names none of the accepted audiences.
    #[error("the token is meant for another audience")]
    Audience,
    /// The issuer has no key with this id, even after a refresh of its key set.
    #[error("the issuer has no key with the token's key id")]
    UnknownKey,
    /// The issuer has several keys with the token's key id.
    #[error("the issuer has several keys with the token's key id")]
    AmbiguousKey,
    /// The token's algorithm differs from its key's.
    #[error("the token is not signed with the algorithm of its key")]
    KeyAlgorithm,
    /// The signature is invalid.
    #[error("the token's signature is invalid")]
    Signature,
    /// It names too many groups.
    #[error("the token names {found} groups; the limit is {limit}")]
    TooManyGroups {
        /// Groups found.
        found: usize,
        /// Groups allowed.
        limit: usize,
    },
    /// The claim that is configured for the subject or the groups is missing or has the wrong form.
    #[error(
        "the claim `{0}`, which names the subject or the groups, is missing or of the wrong form"
    )]
    MappedClaim(String),
    /// The subject is an e-mail address that the provider did not verify.
    #[error("the provider did not verify the e-mail address that names the subject")]
    EmailNotVerified,
}

impl UpstreamRefused {
    /// A stable error code for logs and metrics.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::TooLarge { .. } => "upstream_too_large",
            Self::Malformed => "upstream_malformed",
            Self::Algorithm => "upstream_algorithm",
            Self::CriticalHeader => "upstream_critical_header",
            Self::WrongType => "upstream_wrong_type",
            Self::Bound => "upstream_bound",
            Self::NoKey => "upstream_no_key",
            Self::Claim(_) => "upstream_claim",
            Self::Expired { .. } => "upstream_expired",
            Self::NotYetValid { .. } => "upstream_not_yet_valid",
            Self::LifeTooLong { .. } => "upstream_life_too_long",
            Self::Issuer => "upstream_issuer",
            Self::Audience => "upstream_audience",
            Self::UnknownKey => "upstream_unknown_key",
            Self::AmbiguousKey => "upstream_ambiguous_key",
            Self::KeyAlgorithm => "upstream_key_algorithm",
            Self::Signature => "upstream_signature",
            Self::TooManyGroups { .. } => "upstream_too_many_groups",
            Self::MappedClaim(_) => "upstream_mapped_claim",
            Self::EmailNotVerified => "upstream_email_not_verified",
        }
    }
}

/// A parsed token whose times are valid. Its signature has not been checked yet.
pub struct UpstreamToken {
    signed: String,
    signature: String,
    algorithm: UpstreamAlgorithm,
    kid: String,
    issuer: String,
    audiences: Vec<String>,
    expires_at: u64,
    claims: Map<String, Value>,
}

impl std::fmt::Debug for UpstreamToken {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("UpstreamToken")
            .field("issuer", &self.issuer)
            .field("kid", &self.kid)
            .field("algorithm", &self.algorithm)
            .finish_non_exhaustive()
    }
}

/// The header fields that are used. Fields that point to keys are ignored.
#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    typ: Option<String>,
}

impl UpstreamToken {
    /// Parses a token and makes the checks that do not depend on the tenant. The result therefore does not reveal
    /// whether a tenant exists.
    ///
    /// # Errors
    /// [`UpstreamRefused`] for the first check that fails, in this order: size, form, header, claims, time.
    pub fn read(text: &str, now: TimeMs) -> Result<Self, UpstreamRefused> {
        if text.len() > TOKEN_BYTES_MAX {
            return Err(UpstreamRefused::TooLarge {
                size: text.len(),
                limit: TOKEN_BYTES_MAX,
            });
        }
        let parts: Vec<&str> = text.splitn(4, '.').collect();
        let [head, body, signature] = parts[..] else {
            return Err(UpstreamRefused::Malformed);
        };
        let (algorithm, kid) = read_header(object(head)?)?;
        let claims = object(body)?;
        refuse_other_kinds(&claims)?;
        let token = Self {
            signed: format!("{head}.{body}"),
            signature: signature.to_owned(),
            algorithm,
            kid,
            issuer: text_claim(&claims, "iss")?,
            audiences: audiences(&claims)?,
            expires_at: seconds(&claims, "exp", f64::floor)?,
            claims,
        };
        text_claim(&token.claims, "sub")?;
        token.check_times(now.0 / 1000)?;
        Ok(token)
    }

    /// The unverified `iss`. Use it only to choose the issuer to verify against.
    #[must_use]
    pub fn issuer(&self) -> &str {
        &self.issuer
    }

    /// The unverified key id, or an empty string if the header has none.
    #[must_use]
    pub fn kid(&self) -> &str {
        &self.kid
    }

    /// Verifies the token against an issuer's keys. Exactly one signature check runs in every case, so that the timing
    /// does not reveal whether the issuer or key is known.
    ///
    /// # Errors
    /// [`UpstreamRefused`]. Claims are checked only after the signature.
    pub fn vouch(&self, trust: &Trust<'_>, keys: &IssuerKeys) -> Result<Vouched, UpstreamRefused> {
        self.check_signature(keys)?;
        if self.issuer != trust.issuer {
            return Err(UpstreamRefused::Issuer);
        }
        let accepted = self
            .audiences
            .iter()
            .filter(|it| trust.audiences.contains(it));
        let audience = accepted.min().ok_or(UpstreamRefused::Audience)?;
        // Providers name the client of an access token in one of these claims.
        let mut parties = ["azp", "client_id", "cid", "appid"].into_iter();
        let party = parties
            .find_map(|claim| self.claims.get(claim)?.as_str())
            .unwrap_or(audience);
        let subject = self.mapped_subject(trust.subject_claim)?;
        Ok(Vouched {
            issuer: self.issuer.clone(),
            principal_id: principal_id(&self.issuer, &subject),
            subject,
            client: hex_digest(format!("{audience}|{party}").as_bytes()),
            groups: self.mapped_groups(trust.groups_claim)?,
            groups_are_told: !self.omits(trust.groups_claim),
            issued_at: seconds(&self.claims, "iat", f64::floor)?,
            expires_at: self.expires_at,
        })
    }

    /// Runs a dummy signature check, so that an unknown issuer takes as long as [`UpstreamToken::vouch`].
    pub fn vouch_for_nothing(&self) {
        let _ = self.check_signature(&IssuerKeys::default());
    }

    fn check_signature(&self, keys: &IssuerKeys) -> Result<(), UpstreamRefused> {
        let refused = match keys.find(&self.kid) {
            KeyLookup::Key(key) if key.algorithm == self.algorithm => {
                let fits = jsonwebtoken::crypto::verify(
                    &self.signature,
                    self.signed.as_bytes(),
                    &key.key,
                    self.algorithm.to_library(),
                );
                return match fits {
                    Ok(true) => Ok(()),
                    Ok(false) | Err(_) => Err(UpstreamRefused::Signature),
                };
            }
            KeyLookup::Key(_) => UpstreamRefused::KeyAlgorithm,
            KeyLookup::Ambiguous | KeyLookup::Unknown if self.kid.is_empty() => {
                UpstreamRefused::NoKey
            }
            KeyLookup::Ambiguous => UpstreamRefused::AmbiguousKey,
            KeyLookup::Unknown => UpstreamRefused::UnknownKey,
        };
        if let Some(dummy) = super::jwks::dummy_key(self.algorithm) {
            let _ = std::hint::black_box(jsonwebtoken::crypto::verify(
                &self.signature,
                self.signed.as_bytes(),
                &dummy,
                self.algorithm.to_library(),
            ));
        }
        Err(refused)
    }

    fn check_times(&self, now: u64) -> Result<(), UpstreamRefused> {
        if now >= self.expires_at.saturating_add(UPSTREAM_LEEWAY_SECONDS) {
            return Err(UpstreamRefused::Expired {
                late_by_seconds: now.saturating_sub(self.expires_at),
            });
        }
        let issued_at = seconds(&self.claims, "iat", f64::ceil)?;
        let not_before = match self.claims.get("nbf") {
            None => 0,
            Some(_) => seconds(&self.claims, "nbf", f64::ceil)?,
        };
        let good_from = issued_at.max(not_before);
        if good_from > now.saturating_add(UPSTREAM_LEEWAY_SECONDS) {
            return Err(UpstreamRefused::NotYetValid {
                early_by_seconds: good_from.saturating_sub(now),
            });
        }
        let life_seconds = self.expires_at.saturating_sub(issued_at);
        if life_seconds > UPSTREAM_LIFE_SECONDS_MAX {
            return Err(UpstreamRefused::LifeTooLong {
                life_seconds,
                limit: UPSTREAM_LIFE_SECONDS_MAX,
            });
        }
        Ok(())
    }

    fn mapped_subject(&self, claim: &str) -> Result<String, UpstreamRefused> {
        let bad = || UpstreamRefused::MappedClaim(claim.to_owned());
        let subject = self
            .mapped(claim)
            .and_then(Value::as_str)
            .filter(|subject| is_name(subject))
            .ok_or_else(bad)?;
        // Require a verified address. Otherwise a user could enter someone else's address in their profile and take
        // that person's identity.
        if claim.trim_start_matches('/') == "email"
            && self.claims.get("email_verified") != Some(&Value::Bool(true))
        {
            return Err(UpstreamRefused::EmailNotVerified);
        }
        Ok(subject.to_owned())
    }

    fn mapped_groups(&self, claim: &str) -> Result<Vec<String>, UpstreamRefused> {
        let bad = || UpstreamRefused::MappedClaim(claim.to_owned());
        let mut groups: Vec<String> = match self.mapped(claim) {
            None | Some(Value::Null) => Vec::new(),
            Some(Value::String(one)) => vec![one.clone()],
            Some(Value::Array(many)) if many.len() > GROUPS_MAX => {
                return Err(UpstreamRefused::TooManyGroups {
                    found: many.len(),
                    limit: GROUPS_MAX,
                });
            }
            Some(Value::Array(many)) => many
                .iter()
                .map(|one| one.as_str().map(str::to_owned).ok_or_else(bad))
                .collect::<Result<_, _>>()?,
            Some(Value::Bool(_) | Value::Number(_) | Value::Object(_)) => return Err(bad()),
        };
        if groups.iter().any(|group| !is_name(group)) {
            return Err(bad());
        }
        groups.sort();
        groups.dedup();
        Ok(groups)
    }

    /// Whether the provider replaced a claim with a reference to another source (OpenID Connect Core 5.6.2). Entra ID
    /// does this for users with more than 200 groups.
    fn omits(&self, claim: &str) -> bool {
        let references = self.claims.get("_claim_names");
        let reference = references.and_then(|names| names.get(claim.trim_start_matches('/')));
        reference.is_some() && self.mapped(claim).is_none()
    }

    fn mapped(&self, claim: &str) -> Option<&Value> {
        let Some(path) = claim.strip_prefix('/') else {
            return self.claims.get(claim);
        };
        let (first, rest) = path.split_once('/').unwrap_or((path, ""));
        let below = self.claims.get(first)?;
        if rest.is_empty() {
            return Some(below);
        }
        below.pointer(&format!("/{rest}"))
    }
}

fn read_header(header: Map<String, Value>) -> Result<(UpstreamAlgorithm, String), UpstreamRefused> {
    let is_critical = header.contains_key("crit");
    let header: Header =
        serde_json::from_value(Value::Object(header)).map_err(|_| UpstreamRefused::Malformed)?;
    let algorithm = UpstreamAlgorithm::named(&header.alg).ok_or(UpstreamRefused::Algorithm)?;
    if is_critical {
        return Err(UpstreamRefused::CriticalHeader);
    }
    if let Some(typ) = &header.typ {
        let short = typ.strip_prefix("application/").unwrap_or(typ);
        if !short.eq_ignore_ascii_case("JWT") && !short.eq_ignore_ascii_case("at+jwt") {
            return Err(UpstreamRefused::WrongType);
        }
    }
    Ok((algorithm, header.kid.unwrap_or_default()))
}

/// Refuses tokens that are neither access nor ID tokens: logout and event tokens (`events`), refresh tokens marked by a
/// `typ` claim, and tokens bound to the bearer's key (`cnf`).
fn refuse_other_kinds(claims: &Map<String, Value>) -> Result<(), UpstreamRefused> {
    if claims.contains_key("events") {
        return Err(UpstreamRefused::WrongType);
    }
    if let Some(typ) = claims.get("typ") {
        let accepted = ["Bearer", "ID", "JWT"];
        if !typ.as_str().is_some_and(|typ| accepted.contains(&typ)) {
            return Err(UpstreamRefused::WrongType);
        }
    }
    if claims.contains_key("cnf") {
        return Err(UpstreamRefused::Bound);
    }
    Ok(())
}

fn object(part: &str) -> Result<Map<String, Value>, UpstreamRefused> {
    let bytes = URL_SAFE_NO_PAD
        .decode(part)
        .map_err(|_| UpstreamRefused::Malformed)?;
    serde_json::from_slice(&bytes).map_err(|_| UpstreamRefused::Malformed)
}

fn text_claim(claims: &Map<String, Value>, claim: &'static str) -> Result<String, UpstreamRefused> {
    claims
        .get(claim)
        .and_then(Value::as_str)
        .filter(|text| !text.is_empty())
        .map(str::to_owned)
        .ok_or(UpstreamRefused::Claim(claim))
}

fn audiences(claims: &Map<String, Value>) -> Result<Vec<String>, UpstreamRefused> {
    let bad = UpstreamRefused::Claim("aud");
    match claims.get("aud") {
        Some(Value::String(one)) => Ok(vec![one.clone()]),
        Some(Value::Array(many)) => many
            .iter()
            .map(|one| one.as_str().map(str::to_owned))
            .collect::<Option<_>>()
            .ok_or(bad),
        None | Some(Value::Null | Value::Bool(_) | Value::Number(_) | Value::Object(_)) => Err(bad),
    }
}

/// Reads a time claim in whole seconds. Providers may write fractions of a second, and `round` must round them in the
/// direction that shortens the token's validity.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the range was checked, and everything in it is exact"
)]
fn seconds(
    claims: &Map<String, Value>,
    claim: &'static str,
    round: fn(f64) -> f64,
) -> Result<u64, UpstreamRefused> {
    let value = claims.get(claim).ok_or(UpstreamRefused::Claim(claim))?;
    if let Some(whole) = value.as_u64() {
        return Ok(whole);
    }
    value
        .as_f64()
        .map(round)
        .filter(|number| (0.0..=9e15).contains(number))
        .map(|number| number as u64)
        .ok_or(UpstreamRefused::Claim(claim))
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.len() <= NAME_BYTES_MAX && !text.chars().any(char::is_control)
}
