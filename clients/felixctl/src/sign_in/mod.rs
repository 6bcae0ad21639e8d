//! Signs the user in at an identity provider, and picks the token to exchange at the control plane.
//!
//! The provider's token is used once and discarded. [`crate::credentials`] saves the Felix tokens that it is
//! exchanged for.

pub(crate) mod browser;
mod listener;
mod provider;
mod tokens;

pub use listener::Redirect;
pub use provider::{Flow, run};
pub use tokens::{Claimed, SubjectToken};

use std::path::PathBuf;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

/// The default scopes.
pub const SCOPE: &str = "openid profile email";

/// The options for signing in, which a context remembers.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct SignIn {
    /// The identity provider's exact issuer URL.
    pub issuer: String,
    /// This program's client id at the provider.
    pub client_id: String,
    /// The file with the client secret, for providers that require one from desktop programs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_secret_file: Option<PathBuf>,
    /// Scopes to ask for, separated by spaces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<String>,
    /// The audience of the provider's access token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audience: Option<String>,
    /// The loopback redirect address, with or without a port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redirect: Option<String>,
    /// Which of the provider's tokens is exchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exchange: Option<Upstream>,
}

/// Which of the provider's tokens is exchanged for a Felix token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Upstream {
    /// The ID token: its audience is this client
    IdToken,
    /// The access token, which must be a JWT for the requested audience
    AccessToken,
}

impl SignIn {
    /// The scopes to ask for.
    #[must_use]
    pub fn scope(&self) -> &str {
        self.scope.as_deref().unwrap_or(SCOPE)
    }

    /// The token to exchange. It defaults to the access token if an audience is set, otherwise the ID token.
    #[must_use]
    pub fn upstream(&self) -> Upstream {
        self.exchange.unwrap_or(match self.audience {
            Some(_) => Upstream::AccessToken,
            None => Upstream::IdToken,
        })
    }
}
