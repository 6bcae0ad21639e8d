//! Identity providers, and the principals that they authenticate.

use felix_model::TimeMs;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// An OIDC provider whose tokens a tenant accepts. Its JSON form is part of the published API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct IssuerRecord {
    /// The provider's `iss` claim, exactly as it appears in its tokens.
    pub issuer: String,
    /// The `aud` values that are meant for this tenant; at least one.
    pub audiences: Vec<String>,
    /// The URL of its discovery document, if that is not at the issuer's well-known path.
    #[serde(default)]
    pub discovery_url: Option<String>,
    /// The URL of its keys. Setting this skips discovery.
    #[serde(default)]
    pub jwks_url: Option<String>,
    /// The claims that identify the user.
    #[serde(default)]
    pub claim_mappings: ClaimMappings,
}

/// The claims of a provider's token that hold the subject and the groups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ClaimMappings {
    /// The claim that names the person; default `sub`.
    #[serde(default = "subject_claim")]
    pub subject_claim: String,
    /// The claim that lists the user's groups; default `groups`.
    #[serde(default = "groups_claim")]
    pub groups_claim: String,
}

impl Default for ClaimMappings {
    fn default() -> Self {
        Self {
            subject_claim: subject_claim(),
            groups_claim: groups_claim(),
        }
    }
}

/// A user that an identity provider has authenticated. The record is kept for display, because the user's id is a hash.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PrincipalRecord {
    /// Lower-case hex SHA-256 of `{issuer}|{subject}`.
    pub principal_id: String,
    /// The identity provider.
    pub issuer: String,
    /// The principal's subject at the identity provider.
    pub subject: String,
    /// When the principal first signed in.
    #[schema(value_type = u64)]
    pub first_seen_ms: TimeMs,
}

fn subject_claim() -> String {
    "sub".into()
}

fn groups_claim() -> String {
    "groups".into()
}
