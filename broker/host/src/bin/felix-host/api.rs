//! The routes of a host, for joining hosts, `felixctl` and `felix-backup`.
//!
//! An operator is whoever has `node.manage` on the cluster. The control plane judges every token.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{DefaultBodyLimit, Request, State};
use axum::http::{HeaderMap, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use axum::routing::{get, post};
use axum::{Json, Router};
use felix_broker::ShardCopier;
use felix_model::NodeId;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use crate::archive;
use crate::certificates::{self, PublicKey};
use crate::client::{control_plane, send};
use crate::failure::Failure;
use crate::home::{self, Home, Settings};
use crate::registrar::{Application, Grant, Registrar, now};

const BODY_BYTES_MAX: usize = 16 * 1024;
/// Each copy for a backup takes room on the broker's disk.
const COPIES_MAX: usize = 2;
/// How long a caller who is not yet known may occupy a connection.
const STRANGER_TIME: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(crate) struct Host {
    pub(crate) home: Home,
    pub(crate) settings: Settings,
    pub(crate) http: reqwest::Client,
    pub(crate) copier: ShardCopier,
    pub(crate) copies: Arc<Semaphore>,
    registrar: Option<Registrar>,
}

impl Host {
    pub(crate) fn new(
        home: Home,
        settings: Settings,
        http: reqwest::Client,
        registrar: Option<Registrar>,
        copier: ShardCopier,
    ) -> Result<Self, Failure> {
        archive::clear_staging(&home)?;
        let copies = Arc::new(Semaphore::new(COPIES_MAX));
        Ok(Self {
            home,
            settings,
            http,
            copier,
            copies,
            registrar,
        })
    }

    pub(crate) fn registrar(&self) -> Result<&Registrar, Failure> {
        let message = "this host is not a member of the control plane; `felixctl controlplane members ls` lists them";
        self.registrar
            .as_ref()
            .ok_or_else(|| Failure::conflict("not_a_member", message))
    }

    /// Succeeds if the control plane lets this token read `path`.
    async fn check(&self, token: &str, path: &str) -> Result<(), Failure> {
        send(self.http.get(control_plane(path)).bearer_auth(token))
            .await
            .map(drop)
    }
}

pub(crate) fn router(host: Arc<Host>) -> Router {
    let for_operators = Router::new()
        .route("/v1/status", get(status))
        .route("/v1/invitations", post(invite))
        .route("/v1/backup/shard", post(archive::shard))
        .route("/v1/backup/ledger", post(archive::ledger))
        .route_layer(from_fn_with_state(Arc::clone(&host), require_operator));
    Router::new()
        .route(
            "/v1/ca",
            get(async |State(host): State<Arc<Host>>| host.home.read(home::CA)),
        )
        .route("/v1/join", post(join))
        .route("/v1/certificate", post(renew))
        .route_layer(axum::middleware::from_fn(limit_time))
        .merge(for_operators)
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .with_state(host)
}

pub(crate) fn bearer(headers: &HeaderMap) -> &str {
    let value = headers
        .get(header::AUTHORIZATION)
        .and_then(|value| value.to_str().ok());
    value
        .and_then(|value| value.strip_prefix("Bearer "))
        .unwrap_or_default()
}

async fn require_operator(
    State(host): State<Arc<Host>>,
    request: Request,
    next: Next,
) -> Result<Response, Failure> {
    let token = bearer(request.headers()).to_owned();
    host.check(&token, "/v1/controlplane/members").await?;
    Ok(next.run(request).await)
}

async fn limit_time(request: Request, next: Next) -> Result<Response, Failure> {
    let answer = tokio::time::timeout(STRANGER_TIME, next.run(request)).await;
    answer.map_err(|_| Failure::unavailable("the request took too long"))
}

async fn status(State(host): State<Arc<Host>>) -> Result<Json<Value>, Failure> {
    let disk = rustix::fs::statvfs(host.home.path(home::BROKER)).map_err(Failure::failed)?;
    Ok(Json(json!({
        "name": host.settings.name,
        "member": host.settings.member,
        "version": env!("CARGO_PKG_VERSION"),
        "now_ms": now(),
        "certificate_days_left": certificates::days_left(&host.home)?,
        "disk_free_bytes": disk.f_bavail.saturating_mul(disk.f_frsize),
        "disk_bytes": disk.f_blocks.saturating_mul(disk.f_frsize),
    })))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Invitation {
    replace: Option<NodeId>,
    ttl_seconds: u64,
}

async fn invite(
    State(host): State<Arc<Host>>,
    Json(asked): Json<Invitation>,
) -> Result<Json<Value>, Failure> {
    let life = Duration::from_secs(asked.ttl_seconds);
    let command = host
        .registrar()?
        .invite(asked.replace.as_ref(), life)
        .await?;
    Ok(Json(json!({ "command": command })))
}

async fn join(
    State(host): State<Arc<Host>>,
    Json(application): Json<Application>,
) -> Result<Json<Grant>, Failure> {
    // Its own task, so that a caller who hangs up does not leave a replacement half done.
    let admitting = tokio::spawn(async move { host.registrar()?.admit(application).await });
    admitting.await.map_err(Failure::failed)?.map(Json)
}

/// Renews the certificate of the broker whose token this is.
async fn renew(
    State(host): State<Arc<Host>>,
    headers: HeaderMap,
    Json(key): Json<PublicKey>,
) -> Result<Json<String>, Failure> {
    let token = bearer(&headers);
    host.check(token, "/v1/nodes?limit=1").await?;
    let of_hosts =
        felix_auth::claimed_tenant(token).is_ok_and(|tenant| tenant == host.settings.tenant);
    let subject = subject(token).filter(|_| of_hosts).unwrap_or_default();
    let name = subject.strip_prefix("node:");
    let name =
        name.ok_or_else(|| Failure::refused("forbidden", "this needs the token of a broker"))?;
    host.registrar()?.renew(name, &key).map(Json)
}

/// The subject of a token that was verified already.
fn subject(token: &str) -> Option<String> {
    let claims: Value = felix_auth::unverified_claims(token)?;
    Some(claims.get("sub")?.as_str()?.to_owned())
}
