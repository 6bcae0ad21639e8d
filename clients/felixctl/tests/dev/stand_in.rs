//! A fake identity provider that follows the documented behaviour of Keycloak, Entra ID, Okta, Auth0 or Google.
//!
//! The client `felixctl` is registered as the guide says. The client `unready` has the vendor's usual mistake.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use axum::extract::{Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Redirect;
use axum::routing::{get, post};
use axum::{Form, Json, Router};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use reqwest::Url;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

pub(super) const API: &str = "https://felix.example.com";
pub(super) const AUTH0_ROLES: &str = "https://felix.example.com/roles";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Vendor {
    Keycloak,
    Entra,
    Okta,
    Auth0,
    Google,
}

use Vendor::{Auth0, Entra, Google, Keycloak, Okta};

type Fields = HashMap<String, String>;
type Answer = (StatusCode, Json<Value>);

struct Provider {
    vendor: Vendor,
    base: String,
    issuer: String,
    key: EncodingKey,
    /// The fields of the last authorization or device request.
    request: Mutex<Fields>,
}

/// Starts a provider on this machine and returns its issuer.
pub(super) async fn start(vendor: Vendor) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await;
    let listener = listener.expect("a port");
    let base = format!("http://{}", listener.local_addr().expect("an address"));
    let path = match vendor {
        Keycloak => "/realms/work",
        Entra => "/tenant-id/v2.0",
        Auth0 => "/",
        Okta | Google => "",
    };
    let key = rcgen::KeyPair::generate().expect("a key");
    let provider = Arc::new(Provider {
        vendor,
        issuer: format!("{base}{path}"),
        base,
        key: EncodingKey::from_ec_der(&key.serialize_der()),
        request: Mutex::default(),
    });
    let issuer = provider.issuer.clone();
    let routes = Router::new()
        .route("/keys", get(keys))
        .route("/authorize", get(authorize))
        .route("/device", post(device))
        .route("/token", post(token))
        .fallback(discovery);
    tokio::spawn(axum::serve(listener, routes.with_state(provider)).into_future());
    issuer
}

async fn discovery(State(it): State<Arc<Provider>>) -> Json<Value> {
    let offline = (it.vendor != Google).then_some("offline_access");
    let scopes: Vec<_> = ["openid", "profile", "email"]
        .into_iter()
        .chain(offline)
        .collect();
    Json(json!({
        "issuer": it.issuer,
        "authorization_endpoint": format!("{}/authorize", it.base),
        "device_authorization_endpoint": format!("{}/device", it.base),
        "token_endpoint": format!("{}/token", it.base),
        "jwks_uri": format!("{}/keys", it.base),
        "response_types_supported": ["code", "id_token token"],
        "subject_types_supported": [if it.vendor == Entra { "pairwise" } else { "public" }],
        "id_token_signing_alg_values_supported": ["RS256", "ES256"],
        "token_endpoint_auth_methods_supported": ["client_secret_post", "client_secret_basic"],
        "scopes_supported": scopes,
        "authorization_response_iss_parameter_supported": it.vendor == Keycloak,
    }))
}

async fn keys(State(it): State<Arc<Provider>>) -> Json<Value> {
    let mut key = Jwk::from_encoding_key(&it.key, Algorithm::ES256).expect("a key");
    key.common.key_id = Some("1".into());
    Json(json!({ "keys": [key] }))
}

async fn authorize(State(it): State<Arc<Provider>>, Query(request): Query<Fields>) -> Redirect {
    let mut answer = match it.accept(&request) {
        Ok(()) => vec![("code", "the-code")],
        Err((error, text)) => vec![("error", error), ("error_description", text)],
    };
    answer.push(("state", field(&request, "state")));
    answer.extend((it.vendor == Keycloak).then_some(("iss", it.issuer.as_str())));
    let back = Url::parse_with_params(field(&request, "redirect_uri"), answer);
    Redirect::to(back.expect("a redirect address").as_str())
}

async fn device(State(it): State<Arc<Provider>>, Form(request): Form<Fields>) -> Answer {
    if it.vendor == Google && !request.contains_key("client_id") {
        return refusal("invalid_request", "Missing required parameter: client_id");
    }
    if let Err((error, text)) = it.accept(&request) {
        return refusal(error, text);
    }
    let page = match it.vendor {
        Google => "verification_url",
        Keycloak | Entra | Okta | Auth0 => "verification_uri",
    };
    let answer = json!({
        "device_code": "d", "user_code": "U", "expires_in": 600, "interval": 1,
        page: format!("{}/activate", it.base),
    });
    (StatusCode::OK, Json(answer))
}

async fn token(State(it): State<Arc<Provider>>, headers: HeaderMap, form: Form<Fields>) -> Answer {
    let basic = headers.get("authorization").and_then(|header| {
        let pair = STANDARD.decode(header.as_bytes().strip_prefix(b"Basic ")?);
        String::from_utf8(pair.ok()?).ok()
    });
    let (client, secret) = match basic.as_deref().and_then(|pair| pair.split_once(':')) {
        Some(_) if form.contains_key("client_id") => {
            return refusal(
                "invalid_request",
                "Cannot supply multiple client credentials.",
            );
        }
        Some(pair) => pair,
        None => (field(&form, "client_id"), field(&form, "client_secret")),
    };
    let request = it.request.lock().expect("no panic").clone();
    let challenge = URL_SAFE_NO_PAD.encode(Sha256::digest(field(&form, "code_verifier")));
    if form.contains_key("code") && challenge != field(&request, "code_challenge") {
        return refusal("invalid_grant", "PKCE verification failed");
    }
    match (it.vendor, client, secret) {
        (Keycloak, "unready", "") => refusal("unauthorized_client", "Invalid client credentials"),
        (Entra, "unready", "") => refusal("invalid_client", "AADSTS7000218: a secret is required"),
        (Entra, "mfa", _) => refusal("interaction_required", "AADSTS50076: use a second factor"),
        (Google, _, "") => refusal("invalid_request", "client_secret is missing."),
        _ => (StatusCode::OK, Json(it.tokens(client, &request))),
    }
}

impl Provider {
    fn accept(&self, request: &Fields) -> Result<(), (&'static str, &'static str)> {
        let (audience, scope) = (field(request, "audience"), field(request, "scope"));
        match self.vendor {
            Entra if request.contains_key("resource") => Err((
                "invalid_request",
                "AADSTS901002: 'resource' is not supported.",
            )),
            Okta if field(request, "client_id") == "unready" => Err((
                "access_denied",
                "User is not assigned to the client application.",
            )),
            Auth0 if !["", API].contains(&audience) => Err(("access_denied", "Service not found")),
            Google if scope.contains("offline_access") => Err(("invalid_scope", "offline_access")),
            Keycloak | Entra | Okta | Auth0 | Google => {
                self.request.lock().expect("no panic").clone_from(request);
                Ok(())
            }
        }
    }

    fn tokens(&self, client: &str, request: &Fields) -> Value {
        let scope = field(request, "scope");
        let user = match self.vendor {
            Keycloak => json!({"azp": client, "typ": "ID", "groups": ["writers"]}),
            // Above 200 groups the claim is replaced by a reference.
            Entra if client == "crowded" => json!({"oid": "o", "_claim_names": {"groups": "src1"}}),
            Entra => json!({"oid": "o", "ver": "2.0", "groups": ["writers"]}),
            Okta if scope.contains("groups") => json!({"ver": 1, "groups": ["writers"]}),
            Okta => json!({"ver": 1}),
            Auth0 => json!({"updated_at": "2026-03-30T15:13:40.474Z", AUTH0_ROLES: ["writers"]}),
            Google => json!({"azp": client, "email": "ann@example.com", "email_verified": true}),
        };
        let access_token = match self.vendor {
            // An API gets version 1 tokens, from another issuer, until its manifest asks for version 2.
            Entra if scope.contains("api://") => {
                let issuer = format!("{}/sts/", self.base);
                self.sign(
                    &user,
                    &json!({"iss": issuer, "aud": "api://felix", "ver": "1.0"}),
                )
            }
            Auth0 if request.contains_key("audience") => {
                let audiences = [API, &format!("{}userinfo", self.issuer)];
                self.sign(&user, &json!({"aud": audiences, "azp": client}))
            }
            Keycloak | Entra | Okta | Auth0 | Google => "opaque".to_owned(),
        };
        let id_token = self.sign(
            &user,
            &json!({"aud": client, "nonce": request.get("nonce")}),
        );
        json!({"token_type": "Bearer", "access_token": access_token, "id_token": id_token})
    }

    fn sign(&self, user: &Value, token: &Value) -> String {
        let now = felixctl::credentials::now_seconds();
        let usual = json!({"iss": self.issuer, "sub": "ann", "iat": now, "exp": now + 3600});
        let parts = [&usual, user, token]
            .into_iter()
            .filter_map(Value::as_object);
        let claims: HashMap<_, _> = parts.flatten().filter(|(_, it)| !it.is_null()).collect();
        let mut header = Header::new(Algorithm::ES256);
        header.kid = Some("1".into());
        jsonwebtoken::encode(&header, &claims, &self.key).expect("signed")
    }
}

fn field<'a>(fields: &'a Fields, name: &str) -> &'a str {
    fields.get(name).map_or("", String::as_str)
}

fn refusal(error: &str, description: &str) -> Answer {
    let body = json!({"error": error, "error_description": description});
    (StatusCode::BAD_REQUEST, Json(body))
}
