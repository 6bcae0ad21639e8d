//! A stub control plane that exchanges any token and records its calls.

use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderMap, StatusCode};
use axum::routing::post;
use axum::{Json, Router};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};
use tokio::sync::Notify;

use super::Served;
use crate::identity::now;

/// Configures the stub's answers.
#[derive(Clone, Debug)]
pub(crate) struct Behaviour {
    /// The status and error code of every exchange. Status 200 returns a token.
    pub(crate) exchange: (u16, &'static str),
    pub(crate) refresh: (u16, &'static str),
    pub(crate) delegate: (u16, &'static str),
    /// The permissions that every user has.
    pub(crate) holds: Vec<&'static str>,
    /// The lifetime of a token, in seconds.
    pub(crate) life_s: u64,
    /// Whether every call except a revocation blocks until the test signals `go`.
    pub(crate) slow: bool,
}

impl Default for Behaviour {
    fn default() -> Self {
        Self {
            exchange: (200, ""),
            refresh: (200, ""),
            delegate: (200, ""),
            holds: vec![
                "stream.subscribe:stream:t/ns/*",
                "stream.publish:stream:t/ns/*",
            ],
            life_s: 900,
            slow: false,
        }
    }
}

/// One call that the stub received.
#[derive(Clone, Debug)]
pub(crate) struct RecordedCall {
    pub(crate) verb: String,
    pub(crate) bearer: String,
    pub(crate) body: Value,
}

#[derive(Default)]
struct Book {
    behaviour: Option<Behaviour>,
    asked: Vec<RecordedCall>,
    minted: u64,
    /// The valid refresh token of each session, indexed by session number.
    live: Vec<String>,
}

#[derive(Clone, Default)]
pub(crate) struct ControlPlane {
    book: Arc<Mutex<Book>>,
    pub(crate) go: Arc<Notify>,
    pub(crate) came: Arc<Notify>,
}

/// A running stub.
pub(crate) struct Running {
    pub(crate) plane: ControlPlane,
    pub(crate) served: Served,
}

impl ControlPlane {
    pub(crate) async fn start(behaviour: Behaviour) -> Running {
        let plane = Self::default();
        plane.book().behaviour = Some(behaviour);
        let router = Router::new()
            .route("/v1/tenants/t/token/{verb}", post(answer))
            .with_state(plane.clone());
        Running {
            served: Served::start(router).await,
            plane,
        }
    }

    fn book(&self) -> MutexGuard<'_, Book> {
        self.book.lock()
    }

    pub(crate) fn behave(&self, change: impl FnOnce(&mut Behaviour)) {
        change(self.book().behaviour.as_mut().unwrap());
    }

    /// The calls with this verb, in order.
    pub(crate) fn asked(&self, verb: &str) -> Vec<RecordedCall> {
        let book = self.book();
        book.asked
            .iter()
            .filter(|one| one.verb == verb)
            .cloned()
            .collect()
    }

    /// The number of sessions that still have a valid refresh token.
    pub(crate) fn live(&self) -> usize {
        self.book().live.len()
    }

    fn mint(&self, subject: &str, perms: &[String], life_s: u64) -> String {
        let mut book = self.book();
        book.minted += 1;
        let at = now().0 / 1000;
        let body = json!({
            "sub": subject, "tid": "t", "iat": at, "exp": at + life_s, "perms": perms, "jti": book.minted,
        });
        format!(
            "felix.{}.signature",
            URL_SAFE_NO_PAD.encode(body.to_string())
        )
    }
}

/// The token's unverified subject, or the text itself if it has none.
fn subject(token: &str) -> String {
    let claims: Value = felix_auth::unverified_claims(token).unwrap_or_default();
    claims["sub"].as_str().unwrap_or(token).to_owned()
}

async fn answer(
    State(plane): State<ControlPlane>,
    Path(verb): Path<String>,
    headers: HeaderMap,
    Json(body): Json<Value>,
) -> (StatusCode, Json<Value>) {
    let bearer = headers
        .get(AUTHORIZATION)
        .map(|value| value.to_str().unwrap());
    let bearer = bearer
        .unwrap_or_default()
        .trim_start_matches("Bearer ")
        .to_owned();
    let behaviour = {
        let mut book = plane.book();
        book.asked.push(RecordedCall {
            verb: verb.clone(),
            bearer: bearer.clone(),
            body: body.clone(),
        });
        book.behaviour.clone().unwrap()
    };
    plane.came.notify_one();
    if behaviour.slow && verb != "revoke" {
        plane.go.notified().await;
    }
    let (status, code) = match verb.as_str() {
        "exchange" => behaviour.exchange,
        "refresh" => behaviour.refresh,
        "delegate" => behaviour.delegate,
        _ => (204, ""),
    };
    if !(200..300).contains(&status) {
        let body = json!({"code": code, "message": "words"});
        return (StatusCode::from_u16(status).unwrap(), Json(body));
    }
    let perms: Vec<String> = match body["permissions"].as_array() {
        Some(pairs) => pairs
            .iter()
            .filter_map(|pair| granted(&behaviour, pair.as_str()?))
            .collect(),
        None => behaviour
            .holds
            .iter()
            .map(|one| (*one).to_owned())
            .collect(),
    };
    match verb.as_str() {
        "exchange" => {
            let token = plane.mint(&subject(&bearer), &perms, behaviour.life_s);
            let number = plane.book().minted;
            let chain = format!("{number}|0|{}|{}", subject(&bearer), perms.join(" "));
            plane.book().live.push(chain.clone());
            (
                StatusCode::OK,
                Json(session(&token, &chain, behaviour.life_s)),
            )
        }
        "refresh" => {
            let spent = body["refresh_token"].as_str().unwrap().to_owned();
            let Some(next) = spend(&plane, &spent) else {
                return (
                    StatusCode::FORBIDDEN,
                    Json(json!({"code": "forbidden", "message": "words"})),
                );
            };
            let mut parts = next.split('|').skip(2);
            let who = parts.next().unwrap();
            let perms = parts.next().unwrap();
            let perms: Vec<String> = perms.split(' ').map(str::to_owned).collect();
            let token = plane.mint(who, &perms, behaviour.life_s);
            (
                StatusCode::OK,
                Json(session(&token, &next, behaviour.life_s)),
            )
        }
        "delegate" => {
            let who = format!(
                "{} through a gateway",
                subject(body["subject_token"].as_str().unwrap())
            );
            let token = plane.mint(&who, &perms, behaviour.life_s);
            let answer = json!({
                "access_token": token, "issued_token_type": "jwt", "token_type": "Bearer", "expires_in": 1,
            });
            (StatusCode::OK, Json(answer))
        }
        _ => {
            let ended = body["refresh_token"].as_str().unwrap();
            plane.book().live.retain(|one| one != ended);
            plane.came.notify_one();
            (StatusCode::NO_CONTENT, Json(Value::Null))
        }
    }
}

/// Returns the requested permission if a grant covers it, as the real control plane does.
fn granted(behaviour: &Behaviour, pair: &str) -> Option<String> {
    let covers = |held: &&&str| match held.strip_suffix('*') {
        Some(prefix) => pair.starts_with(prefix),
        None => pair == **held,
    };
    behaviour.holds.iter().find(covers).map(|_| pair.to_owned())
}

/// Exchanges a refresh token for a new one. Each refresh token works only once.
fn spend(plane: &ControlPlane, spent: &str) -> Option<String> {
    let mut book = plane.book();
    let place = book.live.iter().position(|one| one == spent)?;
    let mut parts = spent.split('|');
    let id = parts.next()?;
    let number = parts.next()?;
    let who = parts.next()?;
    let perms = parts.next()?;
    let next = format!("{id}|{}|{who}|{perms}", number.parse::<u64>().ok()? + 1);
    book.live[place] = next.clone();
    Some(next)
}

fn session(token: &str, chain: &str, life_s: u64) -> Value {
    json!({
        "felix_token": token, "expires_in": life_s, "token_type": "Bearer",
        "refresh_token": chain, "refresh_expires_in": 1000,
    })
}
