//! A stub OpenID provider that signs tokens with any claims that a test chooses.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Form, Json, Router};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ed25519_dalek::{Signer as _, SigningKey};
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::Served;
use crate::identity::{Secret, now};

pub(crate) const CLIENT: &str = "page";

/// Configures the stub's features and faults.
#[derive(Clone, Debug, Default)]
pub(crate) struct Behaviour {
    /// Claims that override the ID token's defaults. A null value removes the claim.
    pub(crate) claims: Value,
    /// If set, every request gets this status.
    pub(crate) away: Option<StatusCode>,
    /// Whether the stub issues refresh tokens.
    pub(crate) refreshes: bool,
    /// If set, the stub refuses refresh tokens with this error.
    pub(crate) refuses_refresh: Option<&'static str>,
    /// Whether the stub's list of supported scopes omits `offline_access`, as Google's does.
    pub(crate) lacks_offline_scope: bool,
    /// Whether the stub declares that its callbacks include `iss` (RFC 9207).
    pub(crate) names_itself: bool,
    /// Whether the stub has an end-session endpoint.
    pub(crate) signs_out: bool,
    /// Overrides the address of the end-session endpoint.
    pub(crate) ends_at: Option<String>,
    /// The lifetime of an ID token, in seconds.
    pub(crate) life_s: Option<i64>,
}

#[derive(Default)]
struct Book {
    behaviour: Behaviour,
    /// The authorization codes that were issued, each with its PKCE challenge, nonce and redirect URI.
    codes: BTreeMap<String, BTreeMap<String, String>>,
    redeemed: u64,
    refreshed: u64,
    seen: Vec<String>,
    issuer: String,
}

#[derive(Clone)]
pub(crate) struct Provider {
    key: Arc<SigningKey>,
    book: Arc<Mutex<Book>>,
}

/// A running stub.
pub(crate) struct Running {
    pub(crate) provider: Provider,
    pub(crate) served: Served,
}

impl Provider {
    pub(crate) async fn start(behaviour: Behaviour) -> Running {
        let provider = Self {
            key: Arc::new(SigningKey::from_bytes(&[7; 32])),
            book: Arc::default(),
        };
        provider.book().behaviour = behaviour;
        let router = Router::new()
            .route("/.well-known/openid-configuration", get(discovery))
            .route("/jwks", get(jwks))
            .route("/token", post(token))
            .with_state(provider.clone());
        let served = Served::start(router).await;
        provider.book().issuer = served.url();
        Running { provider, served }
    }

    fn book(&self) -> MutexGuard<'_, Book> {
        self.book.lock()
    }

    pub(crate) fn behave(&self, change: impl FnOnce(&mut Behaviour)) {
        change(&mut self.book().behaviour);
    }

    pub(crate) fn redeemed(&self) -> u64 {
        self.book().redeemed
    }

    pub(crate) fn refreshed(&self) -> u64 {
        self.book().refreshed
    }

    /// Every secret that the stub has issued or received.
    pub(crate) fn secrets(&self) -> Vec<String> {
        self.book().seen.clone()
    }

    /// Approves an authorization request, and returns the code for the callback.
    pub(crate) fn agree(&self, asked: &BTreeMap<String, String>) -> String {
        let mut book = self.book();
        let code = format!("code-{}-of-the-provider", book.codes.len());
        book.codes.insert(code.clone(), asked.clone());
        book.seen.push(code.clone());
        code
    }

    /// Signs an ID token for `subject`.
    pub(crate) fn id_token(&self, subject: &str, claims: &Value) -> Secret {
        let issuer = self.book().issuer.clone();
        let life = self.book().behaviour.life_s.unwrap_or(600);
        Secret::new(self.sign(&issuer, subject, claims, life))
    }

    fn sign(&self, issuer: &str, subject: &str, claims: &Value, life_s: i64) -> String {
        let at = i64::try_from(now().0 / 1000).unwrap();
        let mut body = json!({
            "iss": issuer, "sub": subject, "aud": CLIENT, "iat": at, "exp": at + life_s,
            "preferred_username": subject,
        });
        for (key, value) in claims.as_object().into_iter().flatten() {
            if value.is_null() {
                body.as_object_mut().unwrap().remove(key);
            } else {
                body[key] = value.clone();
            }
        }
        let part = |value: &Value| URL_SAFE_NO_PAD.encode(value.to_string());
        let head = json!({"alg": "EdDSA", "kid": "1", "typ": "JWT"});
        let signed = format!("{}.{}", part(&head), part(&body));
        let signature = self.key.sign(signed.as_bytes()).to_bytes();
        format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))
    }
}

async fn discovery(State(provider): State<Provider>) -> (StatusCode, Json<Value>) {
    let book = provider.book();
    let issuer = &book.issuer;
    let mut body = json!({
        "issuer": issuer,
        "authorization_endpoint": format!("{issuer}/authorize"),
        "token_endpoint": format!("{issuer}/token"),
        "jwks_uri": format!("{issuer}/jwks"),
        "response_types_supported": ["code"],
        "subject_types_supported": ["public"],
        "id_token_signing_alg_values_supported": ["EdDSA"],
        "authorization_response_iss_parameter_supported": book.behaviour.names_itself,
    });
    if book.behaviour.lacks_offline_scope {
        body["scopes_supported"] = json!(["openid", "profile"]);
    }
    if book.behaviour.signs_out {
        let own = || format!("{issuer}/end");
        body["end_session_endpoint"] = json!(book.behaviour.ends_at.clone().unwrap_or_else(own));
    }
    (book.behaviour.away.unwrap_or(StatusCode::OK), Json(body))
}

async fn jwks(State(provider): State<Provider>) -> (StatusCode, Json<Value>) {
    let x = URL_SAFE_NO_PAD.encode(provider.key.verifying_key().to_bytes());
    let key =
        json!({"kty": "OKP", "crv": "Ed25519", "alg": "EdDSA", "use": "sig", "kid": "1", "x": x});
    let away = provider.book().behaviour.away;
    (away.unwrap_or(StatusCode::OK), Json(json!({"keys": [key]})))
}

async fn token(
    State(provider): State<Provider>,
    Form(form): Form<BTreeMap<String, String>>,
) -> (StatusCode, Json<Value>) {
    let refused = |why: &str| (StatusCode::BAD_REQUEST, Json(json!({"error": why})));
    let field = |name: &str| form.get(name).cloned().unwrap_or_default();
    let mut book = provider.book();
    if let Some(away) = book.behaviour.away {
        return (away, Json(json!({})));
    }
    let mut claims = book.behaviour.claims.clone();
    match field("grant_type").as_str() {
        "authorization_code" => {
            let Some(asked) = book.codes.remove(&field("code")) else {
                return refused("invalid_grant");
            };
            let verifier = field("code_verifier");
            book.seen.push(verifier.clone());
            let challenge = URL_SAFE_NO_PAD.encode(Sha256::digest(verifier));
            if asked.get("code_challenge") != Some(&challenge)
                || asked.get("code_challenge_method").map(String::as_str) != Some("S256")
                || asked.get("redirect_uri") != Some(&field("redirect_uri"))
            {
                return refused("invalid_grant");
            }
            book.redeemed += 1;
            if claims.get("nonce").is_none() {
                claims = claims.as_object().cloned().unwrap_or_default().into();
                claims["nonce"] = json!(asked["nonce"]);
            }
        }
        "refresh_token" => match book.behaviour.refuses_refresh {
            Some(error) => return refused(error),
            None => book.refreshed += 1,
        },
        _ => return refused("unsupported_grant_type"),
    }
    let life = book.behaviour.life_s.unwrap_or(600);
    let issuer = book.issuer.clone();
    let id_token = provider.sign(&issuer, "ann", &claims, life);
    let refresh = format!("refresh-{}-of-the-provider", book.refreshed);
    book.seen.push(id_token.clone());
    let mut body = json!({"access_token": "access-of-the-provider", "token_type": "Bearer", "id_token": id_token});
    if book.behaviour.refreshes {
        book.seen.push(refresh.clone());
        body["refresh_token"] = json!(refresh);
    }
    (StatusCode::OK, Json(body))
}
