//! The routes of a host, for joining hosts, other hosts, `felixctl` and `felix-backup`.
//!
//! The control plane checks every token, and audits every operation except reads.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{ConnectInfo, DefaultBodyLimit, FromRef, FromRequestParts, Request, State};
use axum::http::header;
use axum::http::request::Parts;
use axum::middleware::Next;
use axum::response::Response;
use axum::routing::{get, post};
use axum::{Json, Router};
use felix_broker::{OwnProblems, Running, ShardCopier};
use felix_controlplane::{Authorized, HostOperation, HostRequest};
use felix_meta::health::{HostProblem, SelfCheck};
use felix_meta::http::{CertificateChange, CertificateStatus, HostStatus, InvitationAnswer};
use felix_meta::installation;
use felix_model::{NodeId, Remedy};
use serde::Deserialize;

use crate::archive;
use crate::certificates::{self};
use crate::challenge::Proof;
use crate::client::call;
use crate::disk::DiskTest;
use crate::failure::Failure;
use crate::home::{self, Home, Settings};
use crate::key_guard::{KeyGuard, KeyHolder};
use crate::member::Member;
use crate::registrar::{Application, Grant, Purpose};
use crate::rotation::{Renewal, Report};
use crate::sign_in::SignIn;

pub(crate) const BODY_BYTES_MAX: usize = 16 * 1024;
/// How long a request other than a download may take.
const REQUEST_TIME: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(crate) struct Host {
    pub(crate) home: Home,
    pub(crate) settings: Settings,
    pub(crate) http: reqwest::Client,
    pub(crate) copier: ShardCopier,
    pub(crate) standing: HostRole,
    pub(crate) guard: Arc<KeyGuard>,
    problems: OwnProblems,
    disk: DiskTest,
}

/// How a host reaches the control plane.
#[derive(Debug)]
pub(crate) enum HostRole {
    Member(Arc<Member>),
    /// The host is not a member, and forwards requests to one.
    Broker(Arc<SignIn>),
}

impl Host {
    pub(crate) fn new(
        home: Home,
        settings: Settings,
        http: reqwest::Client,
        standing: HostRole,
        guard: Arc<KeyGuard>,
        broker: &Running,
    ) -> Result<Self, Failure> {
        archive::clear_staging(&home)?;
        Ok(Self {
            disk: DiskTest::new(&home),
            home,
            settings,
            http,
            copier: broker.copier(),
            problems: broker.own_problems(),
            standing,
            guard,
        })
    }

    /// The problems that the control plane may not know of.
    async fn problems(&self) -> Vec<HostProblem> {
        let mut problems = self.problems.list();
        // The broker notices a stall by itself, but only while it writes.
        if problems.is_empty() {
            problems.extend(self.disk.problem().await);
        }
        let failure = self
            .member()
            .ok()
            .and_then(|it| it.installation.member_failure());
        problems.extend(failure.map(|error| HostProblem::MemberStopped { error }));
        problems.extend(self.guard.problem().await);
        problems
    }

    pub(crate) fn member(&self) -> Result<&Member, Failure> {
        let message = format!(
            "this host is not a member of the control plane; {}",
            Remedy::ListMembers
        );
        match &self.standing {
            HostRole::Member(member) => Ok(member),
            HostRole::Broker(_) => Err(Failure::conflict("not_a_member", message)),
        }
    }
}

pub(crate) fn router(host: Arc<Host>) -> Router {
    let problems = host.problems.clone();
    let self_check = self_check_router(move || problems.list());
    let key_claims = host.guard.router();
    let backups = archive::router(Arc::clone(&host));
    Router::new()
        .route("/v1/ca", get(authorities))
        .route("/v1/join", post(join))
        .route("/v1/challenge", post(challenge))
        .route("/v1/sign-in", post(sign_in))
        .route("/v1/key-holder", post(key_holder))
        .route("/v1/report", post(report))
        .route("/v1/status", get(status))
        .route("/v1/invitations", post(invite))
        .route("/v1/certificates", get(certificates).post(change))
        .route("/v1/authority-key", post(authority_key))
        .route_layer(axum::middleware::from_fn(limit_time))
        .with_state(host)
        .merge(backups)
        .merge(self_check)
        .merge(key_claims)
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
}

/// Serves a [`SelfCheck`], which needs no token.
pub(crate) fn self_check_router(
    problems: impl Fn() -> Vec<HostProblem> + Clone + Send + Sync + 'static,
) -> Router {
    let answer = move || {
        std::future::ready(Json(SelfCheck {
            now_ms: clock_ms(),
            problems: problems(),
        }))
    };
    Router::new().route("/v1/self-check", get(answer))
}

fn clock_ms() -> u64 {
    felix_process::clock::system_time().as_millis() as u64
}

/// A caller with `node.view` on the cluster. It has no `Debug`, because it holds a token.
pub(crate) struct Caller {
    pub(crate) token: String,
    from: Option<IpAddr>,
}

impl<S: Send + Sync> FromRequestParts<S> for Caller
where
    Arc<Host>: FromRef<S>,
{
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Failure> {
        let host = Arc::<Host>::from_ref(state);
        let value = parts.headers.get(header::AUTHORIZATION);
        let token = value.and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
        let peer = parts.extensions.get::<ConnectInfo<SocketAddr>>();
        let caller = Self {
            token: token.unwrap_or_default().to_owned(),
            from: peer.map(|peer| peer.ip().to_canonical()),
        };
        caller.authorize(&host, HostOperation::View, "").await?;
        felix_process::http::note_login(&parts.extensions);
        Ok(caller)
    }
}

impl Caller {
    /// Succeeds once the control plane has allowed and audited an operation.
    pub(crate) async fn authorize(
        &self,
        host: &Host,
        operation: HostOperation,
        target: &str,
    ) -> Result<(), Failure> {
        let url = |path| host.settings.address.control_plane(path);
        let from = self.from;
        let asked = HostRequest {
            operation,
            target: target.to_owned(),
            from,
        };
        let request = host.http.post(url("/v1/hosts/authorize")).json(&asked);
        let is_audited = operation != HostOperation::View;
        match call(request.bearer_auth(&self.token)).await {
            Ok(Authorized { principal }) if is_audited => {
                let from = from.map(tracing::field::display);
                tracing::info!(principal, from, ?operation, target, "a request was allowed");
                Ok(())
            }
            outcome => outcome.map(drop),
        }
    }

    /// The name of the broker that this token belongs to.
    fn broker(&self, host: &Host) -> Result<NodeId, Failure> {
        #[derive(Deserialize)]
        struct Claims {
            tid: String,
            sub: String,
        }
        let tenants = [installation::TENANT, host.settings.tenant.as_str()];
        felix_auth::unverified_claims::<Claims>(&self.token)
            .filter(|claims| tenants.contains(&claims.tid.as_str()))
            .and_then(|claims| {
                claims
                    .sub
                    .strip_prefix(installation::NODE_PREFIX)?
                    .parse()
                    .ok()
            })
            .ok_or_else(|| Failure::refused("forbidden", "this needs the token of a broker"))
    }
}

async fn limit_time(request: Request, next: Next) -> Result<Response, Failure> {
    let answer = tokio::time::timeout(REQUEST_TIME, next.run(request)).await;
    answer.map_err(|_| Failure::unavailable("the request took too long"))
}

async fn authorities(State(host): State<Arc<Host>>) -> Result<String, Failure> {
    host.home.read(home::CA)
}

async fn status(State(host): State<Arc<Host>>, _: Caller) -> Result<Json<HostStatus>, Failure> {
    let disk = rustix::fs::statvfs(host.home.path(home::BROKER)).map_err(Failure::failed)?;
    let is_rotating = |member: &Member| {
        let catalogue = member.authority().catalogue();
        catalogue
            .certificates()
            .is_some_and(|all| all.rotation.is_some())
    };
    let is_separate = |member: &Member| member.is_separate(&member.authority().catalogue());
    Ok(Json(HostStatus {
        problems: host.problems().await,
        name: host.settings.name.to_string(),
        member: host.settings.member,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        now_ms: clock_ms(),
        certificate_days_left: certificates::days_left(&host.home)?,
        disk_free_bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
        disk_bytes: disk.f_blocks.saturating_mul(disk.f_frsize),
        installation_is_separate: host.member().ok().map(is_separate),
        authority_is_rotating: host.member().ok().map(is_rotating),
    }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Invitation {
    replace: Option<NodeId>,
    role: Option<InvitedRole>,
    ttl_seconds: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum InvitedRole {
    Member,
    Broker,
}

async fn invite(
    State(host): State<Arc<Host>>,
    caller: Caller,
    Json(asked): Json<Invitation>,
) -> Result<Json<InvitationAnswer>, Failure> {
    let member = host.member()?;
    let life = Duration::from_secs(asked.ttl_seconds);
    let catalogue = member.catalogue().await?;
    let purpose = match (asked.replace, asked.role) {
        (Some(_), Some(_)) => {
            return Err(Failure::invalid(
                "cannot set a role: a replacement keeps the lost host's role",
            ));
        }
        (Some(name), None) => Purpose::Replace(name),
        (None, Some(InvitedRole::Member)) => Purpose::Member,
        (None, None) if member.needs_members(&catalogue) => Purpose::Member,
        (None, _) => Purpose::Broker,
    };
    member.check_invitation(&catalogue, &purpose, life)?;
    let (operation, role) = match member.makes_member(&catalogue, &purpose) {
        true => (HostOperation::InviteMember, "member"),
        false => (HostOperation::InviteBroker, "broker"),
    };
    let target = format!("{}, within {} s", purpose.text(), life.as_secs());
    caller.authorize(&host, operation, &target).await?;
    let command = member.invite(&purpose, life).await?;
    let role = Some(role.to_owned());
    Ok(Json(InvitationAnswer { command, role }))
}

async fn join(
    State(host): State<Arc<Host>>,
    Json(application): Json<Application>,
) -> Result<Json<Grant>, Failure> {
    // A separate task, so that a caller's disconnect cannot leave a replacement half done.
    let admitting = tokio::spawn(async move { host.member()?.admit(application).await });
    admitting.await.map_err(Failure::failed)?.map(Json)
}

async fn challenge(
    State(host): State<Arc<Host>>,
    Json(name): Json<NodeId>,
) -> Result<Json<String>, Failure> {
    host.member()?.challenge(name).await.map(Json)
}

async fn sign_in(
    State(host): State<Arc<Host>>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    Json(proof): Json<Proof>,
) -> Result<Json<String>, Failure> {
    let from = peer.ip().to_canonical();
    host.member()?.sign_in(proof, from).await.map(Json)
}

/// A member calls this with a token of this host, because its own token would make this host an administrator.
async fn key_holder(
    State(host): State<Arc<Host>>,
    caller: Caller,
    Json(holder): Json<KeyHolder>,
) -> Result<(), Failure> {
    if caller.broker(&host)? != host.settings.name {
        let message = "this needs the token of this host";
        return Err(Failure::refused("forbidden", message));
    }
    host.guard.check_holder(holder).await
}

async fn report(
    State(host): State<Arc<Host>>,
    caller: Caller,
    Json(report): Json<Report>,
) -> Result<Json<Option<Renewal>>, Failure> {
    let name = caller.broker(&host)?;
    host.member()?
        .take_report(Some(&name), &report)
        .await
        .map(Json)
}

async fn certificates(
    State(host): State<Arc<Host>>,
    _: Caller,
) -> Result<Json<CertificateStatus>, Failure> {
    host.member()?.describe_certificates().await.map(Json)
}

async fn change(
    State(host): State<Arc<Host>>,
    caller: Caller,
    Json(change): Json<CertificateChange>,
) -> Result<Json<CertificateStatus>, Failure> {
    let member = host.member()?;
    let operation = HostOperation::ManageCertificates;
    caller.authorize(&host, operation, change.text()).await?;
    member.apply(change).await?;
    member.describe_certificates().await.map(Json)
}

async fn authority_key(
    State(host): State<Arc<Host>>,
    caller: Caller,
    Json(id): Json<String>,
) -> Result<Json<Option<String>>, Failure> {
    let member = host.member()?;
    let operation = HostOperation::ManageCertificates;
    caller
        .authorize(&host, operation, "fetch the new authority's key")
        .await?;
    member.next_key(&id).map(Json)
}
