//! Defines the kinds of revocation. The control plane stores revocations in its catalogue, and token
//! verifiers check them.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The kind of a revocation, which decides what its id means.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RevokedKind {
    /// Revokes a principal's tokens, and the delegated tokens in which it is the actor. The id matches `sub` or
    /// `act.sub`.
    Principal,
    /// Revokes a session's tokens, and the delegated tokens obtained with them. The id matches `sid` or `act.sid`.
    Session,
    /// Revokes one token, and the delegated tokens obtained with it. The id matches `jti` or `act.jti`.
    Token,
    /// Revokes the tokens that got permissions from a role or from a group's rules. The id matches an entry of `roles`
    /// or `act.roles`.
    Role,
    /// Revokes the tokens of an identity provider's users. The id is the issuer, as written in the provider's record.
    /// Tokens carry a prefix of the issuer's hash in `idp` or `act.idp`.
    Issuer,
    /// Revokes every token of the tenant. The id is ignored.
    Tenant,
}

impl RevokedKind {
    /// Every kind, in the order in which the catalogue keeps them.
    pub const ALL: [Self; 6] = [
        Self::Principal,
        Self::Session,
        Self::Token,
        Self::Role,
        Self::Issuer,
        Self::Tenant,
    ];

    /// The kind's name in stored records, API responses and commands.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Principal => "principal",
            Self::Session => "session",
            Self::Token => "token",
            Self::Role => "role",
            Self::Issuer => "issuer",
            Self::Tenant => "tenant",
        }
    }
}

impl fmt::Display for RevokedKind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.name())
    }
}

/// A kind of revocation that this build does not know.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown kind of revocation `{0}`; use principal, session, token, role, issuer or tenant")]
pub struct UnknownRevokedKind(String);

impl FromStr for RevokedKind {
    type Err = UnknownRevokedKind;

    fn from_str(text: &str) -> Result<Self, UnknownRevokedKind> {
        Self::ALL
            .into_iter()
            .find(|kind| kind.name() == text)
            .ok_or_else(|| UnknownRevokedKind(text.chars().take(64).collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_round_trips_through_its_name() {
        for kind in RevokedKind::ALL {
            assert_eq!(kind.name().parse(), Ok(kind));
            let json = serde_json::to_string(&kind).unwrap();
            assert_eq!(json, format!("\"{kind}\""));
        }
        let unknown = "planet".parse::<RevokedKind>().unwrap_err();
        assert!(unknown.to_string().contains("`planet`"), "{unknown}");
    }
}
