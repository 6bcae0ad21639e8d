//! Reads the claims of a user's own token without verifying it. The server that receives the token verifies
//! it.

use felix_auth::{Permissions, TOKEN_BYTES_MAX};
use serde::Deserialize;

use super::refusal::Refusal;

/// The claims that the console shows.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Claims {
    #[serde(rename = "sub")]
    pub(super) principal: String,
    #[serde(rename = "tid")]
    pub(super) tenant: String,
    #[serde(rename = "aud", default)]
    pub(super) audience: String,
    /// Whether the token is valid only on the machine that issued it.
    #[serde(rename = "loopback", default)]
    pub(super) loopback_only: bool,
    #[serde(rename = "exp")]
    expires_at: Option<u64>,
    #[serde(default)]
    perms: Vec<String>,
    #[serde(rename = "exact", default)]
    is_exact: bool,
    #[serde(default)]
    pub(super) roles: Vec<String>,
    #[serde(rename = "sid", default)]
    pub(super) session: Option<String>,
    #[serde(default)]
    act: Option<Actor>,
}

#[derive(Clone, Debug, Deserialize)]
struct Actor {
    sub: String,
}

impl Claims {
    /// Reads a token.
    pub(super) fn read(token: &str) -> Result<Self, Refusal> {
        (token.len() <= TOKEN_BYTES_MAX)
            .then(|| felix_auth::unverified_claims(token))
            .flatten()
            .ok_or_else(|| Refusal::signed_out("this is not a Felix token"))
    }

    /// The token's permissions, compiled as the servers compile them.
    pub(super) fn permissions(&self) -> Permissions {
        let perms = self.perms.iter().map(String::as_str);
        Permissions::compile_token(&self.tenant, perms, self.is_exact)
    }

    pub(super) fn actor(&self) -> Option<&str> {
        self.act.as_ref().map(|actor| actor.sub.as_str())
    }

    /// The token's expiry in Unix milliseconds: the first instant at which it is invalid.
    pub(super) fn expires_at_ms(&self) -> Option<u64> {
        self.expires_at.map(|at| at.saturating_mul(1_000))
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;

    use super::*;

    #[test]
    fn text_that_is_not_a_token_is_refused() {
        for bad in ["", "a.b", "a.b.c", "a.e30.c"] {
            assert!(Claims::read(bad).is_err(), "{bad}");
        }
        let body = URL_SAFE_NO_PAD
            .encode(br#"{"sub":"p","tid":"t","perms":["stream.publish:stream:t/n/s"]}"#);
        let claims = Claims::read(&format!("h.{body}.s")).unwrap();
        assert_eq!(claims.permissions().grants().len(), 1);
    }
}
