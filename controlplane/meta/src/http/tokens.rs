//! Bodies about tokens, service accounts and sessions.

use std::fmt;

use felix_model::TimeMs;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::identity::{IssuerRecord, SessionAsk};

/// A secret string. It is serialised, but hidden from debug output.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(transparent)]
pub struct Hidden(pub String);

impl fmt::Debug for Hidden {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("(hidden)")
    }
}

/// The `token_type` of JWTs in token exchanges (RFC 8693).
pub const TOKEN_TYPE_JWT: &str = "urn:ietf:params:oauth:token-type:jwt";

/// The header and value with which an exchange of a service account's key asks for a token without a session.
pub const NO_SESSION_HEADER: (&str, &str) = ("x-felix-session", "none");

/// The `grant_type` of a delegation (RFC 8693).
pub const GRANT_TYPE_EXCHANGE: &str = "urn:ietf:params:oauth:grant-type:token-exchange";

/// The request to exchange a provider's token or a service account's key for a Felix token. The body and all its fields
/// are optional.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ExchangeSpec {
    /// Keep only these actions. An empty list keeps none; use it together with `permissions`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requested: Option<Vec<String>>,
    /// Narrow every grant to these objects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<Vec<String>>,
    /// Narrow to these `action:object` pairs. `requested` must then be empty and `resources` absent. An empty list
    /// gives a token that can only open a connection. Requests on that connection must carry their own tokens.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub permissions: Option<Vec<String>>,
    /// `felix-broker`, the default, or `felix-controlplane`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audience: Option<String>,
    /// The Felix token of the actor that may use the new token through delegation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub actor_token: Option<Hidden>,
    /// The type of `actor_token`: [`TOKEN_TYPE_JWT`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub actor_token_type: Option<String>,
}

/// The request to refresh a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RefreshSpec {
    /// The refresh token. It can be used only once.
    pub refresh_token: Hidden,
    /// The session's audience. Optional.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audience: Option<String>,
}

/// The request to end a session, identified by its refresh token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RevokeTokenSpec {
    /// The refresh token.
    pub refresh_token: Hidden,
}

/// The request for a token with which the caller acts for another principal (RFC 8693).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DelegateSpec {
    /// [`GRANT_TYPE_EXCHANGE`].
    pub grant_type: String,
    /// The token of the principal to act for. Its audience is `felix-broker`.
    pub subject_token: Hidden,
    /// The type of `subject_token`: [`TOKEN_TYPE_JWT`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject_token_type: Option<String>,
    /// Narrow to these `action:object` pairs. If absent, the new token has all permissions of `subject_token`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub permissions: Option<Vec<String>>,
}

/// A token with which an actor acts for another principal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DelegateAnswer {
    /// The token.
    pub access_token: Hidden,
    /// [`TOKEN_TYPE_JWT`].
    pub issued_token_type: String,
    /// Always `Bearer`.
    pub token_type: String,
    /// The token's lifetime in seconds.
    pub expires_in: u64,
}

/// The identity providers of a tenant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Issuers {
    /// All of them, by issuer.
    pub items: Vec<IssuerRecord>,
}

/// The request to create a service account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ServiceAccountSpec {
    /// Its name in the tenant.
    pub name: String,
    /// The display name. Defaults to the name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub display_name: Option<String>,
}

/// A change to a service account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ServiceAccountPatch {
    /// Whether the account is disabled.
    pub disabled: bool,
}

/// A service account, without anything secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ServiceAccountItem {
    /// Its name in the tenant.
    pub name: String,
    /// The principal id that rules and role assignments use for this account.
    pub principal_id: String,
    /// The display name.
    pub display_name: String,
    /// Whether the account is disabled.
    pub disabled: bool,
    /// Its keys, oldest first.
    pub keys: Vec<ServiceKeyItem>,
    /// Its SCRAM credentials.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scram: Vec<super::ScramItem>,
}

/// A key of a service account, without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ServiceKeyItem {
    /// The id.
    pub key_id: String,
    /// When the key was created, in Unix milliseconds.
    #[schema(value_type = u64)]
    pub created_at_ms: TimeMs,
    /// When the key expires, or null if it never does.
    #[schema(value_type = Option<u64>)]
    pub expires_at_ms: Option<TimeMs>,
}

/// The keys of a service account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ServiceKeys {
    /// All of them, oldest first.
    pub items: Vec<ServiceKeyItem>,
}

/// The request to create a key for a service account. The body is optional.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ServiceKeySpec {
    /// When the key expires, in Unix milliseconds. By default it never does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>)]
    pub expires_at_ms: Option<TimeMs>,
}

/// A new key of a service account. Its text is shown here and never again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ServiceKeyAnswer {
    /// The id.
    pub key_id: String,
    /// The secret key. The account sends it as the bearer token of an exchange.
    pub key: Hidden,
    /// When the key expires, or null if it never does.
    #[schema(value_type = Option<u64>)]
    pub expires_at_ms: Option<TimeMs>,
}

/// A session, without anything secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SessionItem {
    /// Its id, as tokens carry it in `sid`.
    pub session_id: String,
    /// The principal that signed in.
    pub principal_id: String,
    /// The identity provider that authenticated the principal.
    pub issuer: Option<String>,
    /// The principal's subject at the identity provider.
    pub subject: Option<String>,
    /// The service account that signed in.
    pub service_account: Option<String>,
    /// The principal's groups at the identity provider, in the form that rules use.
    pub groups: Vec<String>,
    /// The audience of its tokens.
    pub audience: String,
    /// How its tokens were narrowed.
    #[schema(value_type = Object)]
    pub ask: SessionAsk,
    /// The actor that may act for the principal.
    pub may_act: Option<String>,
    /// When the principal signed in, in Unix milliseconds.
    #[schema(value_type = u64)]
    pub created_at_ms: TimeMs,
    /// When the session was last refreshed, in Unix milliseconds.
    #[schema(value_type = u64)]
    pub refreshed_at_ms: TimeMs,
    /// When the refresh token expires, in Unix milliseconds.
    #[schema(value_type = u64)]
    pub expires_at_ms: TimeMs,
    /// The address that the sign-in came from.
    pub from: String,
}
