//! The first exchange on every stream.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Authenticates a stream and lists the client's capabilities. Always the first frame of a stream.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Auth {
    /// Tenant the token belongs to; every request of the stream must name the same one.
    pub tenant_id: String,
    /// The bearer token. This crate does not interpret it.
    pub token: String,
    /// The frame flags that the client can decode. Clients that predate negotiation omit this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_flags: Option<u16>,
    /// The low 32 bits of the features that the client supports.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_features: Option<u32>,
    /// The high 32 feature bits. They are ignored unless `client_features` has the marker bit that announces them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_features_hi: Option<u32>,
    /// The names of the extensions that the client would like to use.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "super::text::names"
    )]
    pub extensions: Vec<String>,
}

/// The token is a secret and stays out of logs.
impl fmt::Debug for Auth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Auth")
            .field("tenant_id", &self.tenant_id)
            .field("token", &format_args!("<{} bytes>", self.token.len()))
            .field("client_flags", &self.client_flags)
            .field("client_features", &self.client_features)
            .field("client_features_hi", &self.client_features_hi)
            .field("extensions", &self.extensions)
            .finish()
    }
}

/// The token is valid. Sent only to a client that offered `client_flags`; others get `ok`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthOk {
    /// The frame flags that the broker can decode and encode.
    pub server_flags: u16,
    /// The low 32 bits of the features that the broker grants.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server_features: Option<u32>,
    /// The high 32 feature bits. Sent only if the client's `client_features` had the marker bit that announces them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server_features_hi: Option<u32>,
    /// All UDP ports of this host that serve clients, when there is more than one.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "super::text::optional_list"
    )]
    pub listener_ports: Vec<u16>,
    /// The maximum number of publishes that may be waiting for an ack on one stream.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub publish_window: Option<u32>,
    /// The names of the extensions granted on this stream.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "super::text::names"
    )]
    pub extensions: Vec<String>,
}
