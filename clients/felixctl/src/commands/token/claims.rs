//! Reads a token's header and claims without verifying them.
//!
//! `token decode` takes the tokens of any issuer, so a claim of an unexpected type is not an error. A claim that is
//! printed as it stands is a `Value`, and any other is then treated as absent.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use felix_auth::Permissions;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

use crate::exit::Failure;
use crate::settings::trimmed;

/// A token's header and claims, unverified.
#[derive(Clone, Debug)]
pub(in crate::commands) struct Claims {
    pub(super) header: Header,
    pub(super) body: Body,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Header {
    #[serde(rename = "kid")]
    pub(super) key_id: Value,
    #[serde(rename = "alg")]
    pub(super) algorithm: Value,
}

/// Times are in Unix seconds.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Body {
    #[serde(rename = "sub")]
    pub(super) subject: Value,
    #[serde(rename = "tid")]
    pub(super) tenant: Value,
    #[serde(rename = "aud")]
    pub(super) audience: Value,
    #[serde(rename = "iss")]
    pub(super) issuer: Value,
    #[serde(rename = "loopback")]
    pub(super) loopback_only: Value,
    #[serde(rename = "iat", deserialize_with = "or_absent")]
    pub(super) issued_at: Option<i64>,
    #[serde(rename = "exp", deserialize_with = "or_absent")]
    expires_at: Option<i64>,
    #[serde(rename = "sid", deserialize_with = "or_absent")]
    session: Option<String>,
    #[serde(rename = "act", deserialize_with = "or_absent")]
    actor: Option<Actor>,
    #[serde(deserialize_with = "or_absent")]
    roles: Vec<String>,
    #[serde(rename = "perms", deserialize_with = "or_absent")]
    permissions: Vec<String>,
    #[serde(rename = "exact", deserialize_with = "or_absent")]
    is_exact: bool,
}

#[derive(Clone, Debug, Deserialize)]
struct Actor {
    #[serde(rename = "sub")]
    subject: String,
}

impl Claims {
    /// Decodes a token's header and body, and ignores the signature.
    pub(in crate::commands) fn decode(token: &str) -> Result<Self, Failure> {
        let token = trimmed(token)?;
        let mut parts = token.reveal().split('.');
        Ok(Self {
            header: decode_part(parts.next(), "header")?,
            body: decode_part(parts.next(), "body")?,
        })
    }

    pub(in crate::commands) fn principal(&self) -> Option<&str> {
        self.body.subject.as_str()
    }

    /// The tenant that the token acts in.
    pub(in crate::commands) fn tenant(&self) -> &str {
        self.body.tenant.as_str().unwrap_or_default()
    }

    pub(in crate::commands) fn session(&self) -> Option<&str> {
        self.body.session.as_deref()
    }

    /// The principal that acts for the subject of a delegated token.
    pub(in crate::commands) fn actor(&self) -> Option<&str> {
        self.body.actor.as_ref().map(|actor| actor.subject.as_str())
    }

    pub(in crate::commands) fn roles(&self) -> impl Iterator<Item = &str> {
        self.body.roles.iter().map(String::as_str)
    }

    /// The permissions, as written in the token.
    pub(in crate::commands) fn permissions(&self) -> impl Iterator<Item = &str> {
        self.body.permissions.iter().map(String::as_str)
    }

    /// The permissions, compiled as the servers compile them.
    pub(in crate::commands) fn compiled(&self) -> Permissions {
        Permissions::compile_token(self.tenant(), self.permissions(), self.body.is_exact)
    }

    /// When the token expires, in Unix seconds.
    pub(in crate::commands) const fn expires_at(&self) -> Option<i64> {
        self.body.expires_at
    }

    /// Whether the token has expired at `now`, in Unix seconds.
    pub(in crate::commands) fn expired(&self, now: u64) -> bool {
        let expires_at = self.expires_at().and_then(|at| u64::try_from(at).ok());
        expires_at.is_some_and(|at| at <= now)
    }
}

fn decode_part<T: DeserializeOwned>(part: Option<&str>, name: &str) -> Result<T, Failure> {
    let decode = || {
        let bytes = URL_SAFE_NO_PAD.decode(part?.trim_end_matches('=')).ok()?;
        // Read a map first, because serde would also accept an array for a struct.
        let object: Map<String, Value> = serde_json::from_slice(&bytes).ok()?;
        serde_json::from_value(object.into()).ok()
    };
    decode().ok_or_else(|| Failure::usage(format!("this is not a token: its {name} is unreadable")))
}

/// Reads a claim, and treats one of another type as absent.
fn or_absent<'de, D: Deserializer<'de>, T: DeserializeOwned + Default>(
    claim: D,
) -> Result<T, D::Error> {
    Ok(serde_json::from_value(Value::deserialize(claim)?).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::exit::Exit;

    /// Header `{"alg":"EdDSA","kid":"k1"}` and a body with two permissions, signature left out.
    fn token() -> String {
        let part = |json: Value| URL_SAFE_NO_PAD.encode(json.to_string());
        format!(
            "{}.{}.c2ln",
            part(json!({"alg": "EdDSA", "kid": "k1"})),
            part(json!({
                "tid": "dev", "sub": "p:dev", "exp": 100,
                "perms": ["stream.publish:stream:dev/default/*", "node.view:cluster:*"],
            }))
        )
    }

    #[test]
    fn a_token_is_decoded_without_its_signature() {
        let claims = Claims::decode(&token()).expect("decoded");
        assert_eq!(claims.tenant(), "dev");
        assert_eq!(claims.permissions().count(), 2);
        assert!(claims.expired(100) && !claims.expired(99));
    }

    #[test]
    fn a_claim_of_another_type_does_not_hide_the_others() {
        let body = json!({"sub": "ann", "aud": ["a", "b"], "exp": "soon", "roles": {}});
        let token = format!("e30.{}.", URL_SAFE_NO_PAD.encode(body.to_string()));
        let claims = Claims::decode(&token).expect("decoded");
        assert_eq!(claims.principal(), Some("ann"));
        assert_eq!(claims.body.audience, json!(["a", "b"]));
        assert_eq!(claims.expires_at(), None);
    }

    #[test]
    fn a_malformed_token_is_a_usage_error() {
        for text in ["", "x", "e30", "e30.", "e30.bm8", "W10.e30", "!!.e30"] {
            assert_eq!(Claims::decode(text).expect_err(text).exit, Exit::Usage);
        }
    }
}
