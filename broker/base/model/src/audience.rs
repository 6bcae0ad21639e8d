//! Names the services that accept tokens.

use std::fmt;
use std::str::FromStr;

/// The service that a token is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    /// Brokers, and the adapters in front of them.
    Broker,
    /// The control plane's API.
    ControlPlane,
}

impl Audience {
    /// The `aud` of the token.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Broker => "felix-broker",
            Self::ControlPlane => "felix-controlplane",
        }
    }
}

impl fmt::Display for Audience {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.name())
    }
}

impl FromStr for Audience {
    type Err = UnknownAudience;

    fn from_str(text: &str) -> Result<Self, UnknownAudience> {
        match text {
            "felix-broker" => Ok(Self::Broker),
            "felix-controlplane" => Ok(Self::ControlPlane),
            _ => Err(UnknownAudience),
        }
    }
}

/// A name that is not that of an [`Audience`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the audience must be felix-broker or felix-controlplane")]
pub struct UnknownAudience;
