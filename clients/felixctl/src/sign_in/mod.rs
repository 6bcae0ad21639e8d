//! Signs the user in at an identity provider, and picks the token to exchange at the control plane.
//!
//! The provider's token is used once and forgotten. [`crate::credentials`] keeps what the control plane gives for it.

pub(crate) mod browser;
mod listener;
mod provider;
mod tokens;

pub use listener::Redirect;
pub use provider::{Flow, run};
pub use tokens::{Chosen, Claimed};

use std::path::PathBuf;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

/// Scopes asked for when nobody says otherwise.
pub const SCOPE: &str = "openid profile email";

/// How to sign in; a context remembers it.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct SignIn {
    /// The identity provider's exact issuer URL.
    pub issuer: String,
    /// This program's name at the provider.
    pub client_id: String,
    /// File with its password there, for providers that give one to programs on desktops.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_secret_file: Option<PathBuf>,
    /// Scopes to ask for, separated by spaces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<String>,
    /// Whom the provider's access token shall be for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audience: Option<String>,
    /// Where the browser comes back to: a loopback address, with a port or without.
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
    /// The access token, where it is a JWT for the audience that was asked for
    AccessToken,
}

impl SignIn {
    /// The scopes to ask for.
    #[must_use]
    pub fn scope(&self) -> &str {
        self.scope.as_deref().unwrap_or(SCOPE)
    }

    /// Which token is exchanged: an access token was asked for when an audience was named.
    #[must_use]
    pub fn upstream(&self) -> Upstream {
        self.exchange.unwrap_or(match self.audience {
            Some(_) => Upstream::AccessToken,
            None => Upstream::IdToken,
        })
    }
}
