//! The routes through which a backup copies a broker.
//!
//! A broker mounts them on its TCP port for clients and on its admin listener, and `felix-host` on its own port. Each
//! asks the control plane to check and audit every request, except the steps during which transactions wait.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::{ConnectInfo, DefaultBodyLimit, FromRequestParts, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Json, Router};
use felix_controlplane_client::{Api, CallFailed, TokenSource};
use felix_meta::backup::{BackupId, NOTING, ShardWanted, StepWanted};
use felix_process::http::Connection;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};

use super::admin::failed;
use super::backup_ends::take_step;
use super::shard_copy::{CopyFailed, ShardCopier};
use crate::operations::shared::BrokerContext;

const BODY_BYTES_MAX: usize = 16 * 1024;
/// The directory that holds each shard while it is sent. It is inside the data directory.
pub(super) const STAGING: &str = "staging";

/// How long an allowed step also allows its backup's [`NOTING`] steps. It is longer than the longest pause.
const ALLOWED_FOR: Duration = Duration::from_secs(30);

/// The backups or restores of which a request was just allowed, each with the digest of its token. Asking the control
/// plane takes a write to the audit log, for which paused transactions must not wait.
#[derive(Clone, Default)]
pub(super) struct AllowedBackups(Arc<Mutex<Vec<(BackupId, TokenDigest, Instant)>>>);

type TokenDigest = [u8; 32];

impl AllowedBackups {
    pub(super) fn insert(&self, backup: BackupId, headers: &HeaderMap) {
        let mut allowed = self.0.lock();
        allowed.retain(|(.., at)| at.elapsed() < ALLOWED_FOR);
        allowed.push((backup, token_digest(headers), Instant::now()));
    }

    pub(super) fn contains(&self, backup: BackupId, headers: &HeaderMap) -> bool {
        let token = token_digest(headers);
        let allowed = self.0.lock();
        let mut current = allowed.iter().filter(|(.., at)| at.elapsed() < ALLOWED_FOR);
        current.any(|known| (known.0, known.1) == (backup, token))
    }
}

fn token_digest(headers: &HeaderMap) -> TokenDigest {
    let token = headers.get(header::AUTHORIZATION).map(|it| it.as_bytes());
    Sha256::digest(token.unwrap_or_default()).into()
}

/// Decides which callers may copy a broker.
pub trait BackupAccess: Clone + Send + Sync + 'static {
    /// The sender of a request. It is extracted before the request's body is read.
    type Caller: FromRequestParts<Self> + Send + Sync;
    /// The answer to a caller that is not allowed.
    type Refusal: IntoResponse;

    /// Succeeds once the download of `target` is allowed and audited.
    fn authorize_download(
        &self,
        caller: &Self::Caller,
        target: &str,
    ) -> impl Future<Output = Result<(), Self::Refusal>> + Send;

    /// Succeeds once the upload of `target` is allowed and audited.
    fn authorize_upload(
        &self,
        caller: &Self::Caller,
        target: &str,
    ) -> impl Future<Output = Result<(), Self::Refusal>> + Send;
}

/// Builds the routes of a backup. Each shard is copied into `staging` while it is sent.  
pub fn backup_router<Access: BackupAccess>(
    copier: ShardCopier,
    staging: PathBuf,
    access: Access,
) -> Router {
    let uploads = super::restore::router(&copier.0);
    let step_copier = copier.clone();
    let allowed = AllowedBackups::default();
    let step = move |State(access): State<Access>,
                     caller: Access::Caller,
                     headers: HeaderMap,
                     Json(wanted): Json<StepWanted>| async move {
        if !(NOTING.contains(&wanted.step) && allowed.contains(wanted.backup, &headers)) {
            let target = format!("the ends of the logs, step {:?}", wanted.step);
            if let Err(refusal) = access.authorize_download(&caller, &target).await {
                return refusal.into_response();
            }
            allowed.insert(wanted.backup, &headers);
        }
        match Box::pin(take_step(&step_copier.0, wanted)).await {
            Ok(ends) => Json(ends).into_response(),
            Err(error) => not_copied(&error),
        }
    };
    let shard = move |State(access): State<Access>,
                      caller: Access::Caller,
                      Json(wanted): Json<ShardWanted>| async move {
        let target = format!("shard {} of {}", wanted.shard.0, wanted.resource);
        if let Err(refusal) = access.authorize_download(&caller, &target).await {
            return refusal.into_response();
        }
        if let Err(error) = std::fs::create_dir_all(&staging) {
            return not_copied(&super::shard_copy::failed(error));
        }
        copier.send(wanted, &staging).await
    };
    Router::new()
        .route("/v1/backup/step", post(step))
        .route("/v1/backup/shard", post(shard))
        .merge(uploads)
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .with_state(access)
}

/// Removes the copies that a crash left behind, and builds the routes.
pub(super) fn router(shared: &Arc<BrokerContext>, api: Api) -> Router {
    let staging = shared.shards.store.root.join(STAGING);
    if staging.exists()
        && let Err(error) = std::fs::remove_dir_all(staging)
    {
        tracing::warn!(%error, "cannot remove the copies of an earlier backup");
    }
    routes(shared, api)
}

/// Builds the routes for one of the broker's own ports.
pub(super) fn routes(shared: &Arc<BrokerContext>, api: Api) -> Router {
    let copier = ShardCopier(Arc::clone(shared));
    let staging = shared.shards.store.root.join(STAGING);
    backup_router(copier, staging, ControlPlaneAccess { api })
}

/// Asks the control plane about each request to one of the broker's own ports.
#[derive(Clone)]
pub(super) struct ControlPlaneAccess {
    pub(super) api: Api,
}

/// The sender of a request to one of the broker's own ports.
pub(super) struct Requester {
    token: Option<String>,
    pub(super) address: IpAddr,
    connection: Option<Arc<Connection>>,
}

impl<S: Send + Sync> FromRequestParts<S> for Requester {
    type Rejection = <ConnectInfo<SocketAddr> as FromRequestParts<S>>::Rejection;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Self::Rejection> {
        let ConnectInfo(peer) = ConnectInfo::<SocketAddr>::from_request_parts(parts, state).await?;
        let value = parts.headers.get(header::AUTHORIZATION);
        let token = value.and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
        Ok(Self {
            token: token.map(str::to_owned),
            address: peer.ip().to_canonical(),
            connection: parts.extensions.get().cloned(),
        })
    }
}

impl BackupAccess for ControlPlaneAccess {
    type Caller = Requester;
    type Refusal = Response;

    async fn authorize_download(&self, caller: &Requester, target: &str) -> Result<(), Response> {
        let api = self.api_of(caller).ok_or_else(no_token)?;
        let asked = Box::pin(api.authorize_download(target, caller.address)).await;
        let asked = asked.inspect(|()| caller.note_login());
        asked.map_err(|error| not_authorized(&error))
    }

    async fn authorize_upload(&self, caller: &Requester, target: &str) -> Result<(), Response> {
        let api = self.api_of(caller).ok_or_else(no_token)?;
        let asked = Box::pin(api.authorize_upload(target, caller.address)).await;
        let asked = asked.inspect(|()| caller.note_login());
        asked.map_err(|error| not_authorized(&error))
    }
}

impl ControlPlaneAccess {
    /// The answer to a caller that may not look at this broker. `None` if its token has `node.view`.
    pub(super) async fn refuse_view(&self, caller: &Requester) -> Option<Response> {
        let Some(api) = self.api_of(caller) else {
            return Some(no_token());
        };
        let asked = Box::pin(api.authorize_view()).await;
        let asked = asked.inspect(|()| caller.note_login());
        asked.err().as_ref().map(not_authorized)
    }

    fn api_of(&self, caller: &Requester) -> Option<Api> {
        let token = caller.token.as_ref()?;
        Some(self.api.with_token(TokenSource::fixed(token)))
    }
}

impl Requester {
    fn note_login(&self) {
        self.connection.iter().for_each(|it| it.note_login());
    }
}

fn no_token() -> Response {
    let why = "send a token for the control plane";
    failed(StatusCode::UNAUTHORIZED, "unauthorized", why)
}

fn not_authorized(error: &CallFailed) -> Response {
    let why = error.to_string();
    if let CallFailed::Refused { status: 403, .. } = error {
        failed(StatusCode::FORBIDDEN, "forbidden", &why)
    } else if let CallFailed::Refused { status: 401, .. } = error {
        failed(StatusCode::UNAUTHORIZED, "unauthorized", &why)
    } else {
        failed(StatusCode::SERVICE_UNAVAILABLE, "unavailable", &why)
    }
}

impl ShardCopier {
    /// Copies a shard that this broker leads into a new directory inside `staging`, and answers with its tar archive or
    /// with an error. The copy holds every write that was acknowledged before the call, or before its end was noted.
    pub async fn send(&self, wanted: ShardWanted, staging: &Path) -> Response {
        let ShardWanted {
            resource,
            shard,
            until,
        } = wanted;
        if until
            .as_ref()
            .is_some_and(|end| (&end.resource, end.shard) != (&resource, shard))
        {
            let why = "`until` names another shard";
            return failed(StatusCode::BAD_REQUEST, "invalid_request", why);
        }
        let shared = Arc::clone(&self.0);
        let sending = felix_process::http::send_archive(staging, move |to| async move {
            let copying = super::shard_copy::copy_shard(&shared, &resource, shard, until, to);
            Box::pin(copying).await.map(drop)
        });
        match Box::pin(sending).await {
            Ok(Ok(archive)) => archive,
            Ok(Err(error)) => not_copied(&error),
            Err(error) => not_copied(&super::shard_copy::failed(error)),
        }
    }
}

fn not_copied(error: &CopyFailed) -> Response {
    let (status, code) = match error.must_start_over() {
        true if error.is_history_missing => (StatusCode::CONFLICT, "history_missing"),
        true => (StatusCode::CONFLICT, "start_over"),
        false => (StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
    };
    failed(status, code, &error.to_string())
}
