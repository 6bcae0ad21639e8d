//! Bodies about SCRAM credentials and logins.

use felix_model::TenantId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Hidden;

/// The request to set a SCRAM credential.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ScramSpec {
    /// The salt, in base64.
    pub salt: String,
    /// How many times the password was hashed: 4,096 to 16,384.
    pub iterations: u32,
    /// RFC 5802's `SaltedPassword`, in base64. Only keys derived from it are stored.
    pub salted_password: Hidden,
}

/// A SCRAM credential, without its secrets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ScramItem {
    /// `SCRAM-SHA-256` or `SCRAM-SHA-512`.
    pub mechanism: String,
    /// How many times the password was hashed.
    pub iterations: u32,
}

/// The first step of a SCRAM login.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ScramChallengeSpec {
    /// `SCRAM-SHA-256` or `SCRAM-SHA-512`.
    pub mechanism: String,
    /// The client's first message.
    pub client_first: String,
}

/// The answer to the first step of a SCRAM login.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ScramChallenge {
    /// The message for the client.
    pub server_first: String,
}

/// The second step of a SCRAM login.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ScramLoginSpec {
    /// The mechanism of the first step.
    pub mechanism: String,
    /// The client's first message.
    pub client_first: String,
    /// The client's final message, with its proof.
    pub client_final: Hidden,
}

/// A successful SCRAM login. Its tokens have no session, so they cannot be refreshed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ScramLogin {
    /// The message for the client.
    pub server_final: Hidden,
    /// The user's tenant.
    #[schema(value_type = String)]
    pub tenant_id: TenantId,
    /// The user's token for brokers.
    pub broker_token: Hidden,
    /// The user's token for the control plane.
    pub controlplane_token: Hidden,
}
