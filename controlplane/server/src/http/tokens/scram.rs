//! Routes that manage SCRAM credentials, and that run SCRAM logins for Kafka listeners.
//!
//! A listener only relays the messages. The control plane chooses the nonce, checks the proof, and stores the
//! nonce, so a listener gets a user's tokens only once for each proof, at any instance.

use std::net::IpAddr;
use std::sync::Arc;

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use felix_auth::scram::{
    BadMessage, Challenger, ClientFinal, ClientFirst, ITERATIONS, Mechanism, SALT_BYTES_MAX,
    Verifier,
};
use felix_auth::{Action, Audience, Claims, Resource, expand};
use felix_meta::http::{
    Hidden, ScramChallenge, ScramChallengeSpec, ScramLogin, ScramLoginSpec, ScramSpec,
};
use felix_meta::identity::ScramCredential;
use felix_meta::{Catalogue, Command, ServiceAccountRecord, TenantEntry, service_principal};
use felix_model::TenantId;
use serde::Deserialize;

use super::mint::{Holder, held, sign, token_life};
use super::{not_accepted, pass};
use crate::app::App;
use crate::audit::Note;
use crate::clock::now;
use crate::http::body::{NoStore, Raw};
use crate::http::caller::Credentials;
use crate::http::error::Refusal;
use crate::http::service_accounts::manager;
use crate::limits::SCRAM_NONCE_LIFE_MS;
use crate::request;

/// Sets a SCRAM credential, and creates the service account if needed. Replacing a credential revokes the account's
/// tokens.
#[utoipa::path(put, path = "/v1/tenants/{tenant_id}/service-accounts/{name}/scram/{mechanism}", tag = "service accounts",
    params(("tenant_id" = String, Path), ("name" = String, Path), ("mechanism" = String, Path)),
    request_body = ScramSpec, responses((status = 204)))]
pub(crate) async fn set_scram(
    State(app): State<App>,
    Path((tenant, name, mechanism)): Path<(String, String, String)>,
    credentials: Credentials,
    body: Raw,
) -> Result<StatusCode, Refusal> {
    let tenant = manager(&app, &credentials, &tenant)?;
    let credential = derive(read_mechanism(&mechanism)?, &body.read_secret()?)?;
    if app.authority.catalogue().is_installation(tenant.as_str()) {
        return Err(Refusal::invalid(format!(
            "accounts of {tenant} manage the cluster, so they cannot have a password; use another tenant"
        )));
    }
    change(&app, tenant, name, mechanism, Some(credential)).await
}

/// Removes a SCRAM credential, and revokes the account's tokens. The account keeps its keys and rules.
#[utoipa::path(delete, path = "/v1/tenants/{tenant_id}/service-accounts/{name}/scram/{mechanism}", tag = "service accounts",
    params(("tenant_id" = String, Path), ("name" = String, Path), ("mechanism" = String, Path)),
    responses((status = 204)))]
pub(crate) async fn remove_scram(
    State(app): State<App>,
    Path((tenant, name, mechanism)): Path<(String, String, String)>,
    credentials: Credentials,
) -> Result<StatusCode, Refusal> {
    let tenant = manager(&app, &credentials, &tenant)?;
    read_mechanism(&mechanism)?;
    change(&app, tenant, name, mechanism, None).await
}

async fn change(
    app: &App,
    tenant_id: TenantId,
    name: String,
    mechanism: String,
    credential: Option<ScramCredential>,
) -> Result<StatusCode, Refusal> {
    let command = Command::SetScram {
        tenant_id,
        name,
        mechanism,
        credential,
        now_ms: now(),
    };
    app.authority.submit(command).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Answers a client's first SCRAM message. An unknown user gets the same kind of answer.
#[utoipa::path(post, path = "/v1/scram/challenge", tag = "tokens", request_body = ScramChallengeSpec,
    responses((status = 200, body = ScramChallenge)))]
pub(crate) async fn scram_challenge(
    State(app): State<App>,
    credentials: Credentials,
    body: Raw,
) -> Result<Json<ScramChallenge>, Refusal> {
    app.caller(&credentials)?
        .must(Action::NodeView, &Resource::Cluster)?;
    let spec: ScramChallengeSpec = body.read()?;
    let mechanism = read_mechanism(&spec.mechanism)?;
    let first = ClientFirst::parse(&spec.client_first).map_err(malformed)?;
    app.catch_up().await?;
    let user = User::find(&app, mechanism, first.user)?;
    let mut random = [0; 16];
    getrandom::fill(&mut random).map_err(|error| {
        tracing::error!(%error, "cannot generate a nonce");
        Refusal::internal()
    })?;
    let expires = now().plus(SCRAM_NONCE_LIFE_MS);
    let nonce = user.challenger.nonce(&first, expires, random);
    let server_first = user.verifier.server_first(&first, &nonce);
    Ok(Json(ScramChallenge { server_first }))
}

/// The client for which a listener asks.
#[derive(Debug, Deserialize)]
pub(crate) struct Relayed {
    from: Option<IpAddr>,
}

/// Checks a client's SCRAM proof, and returns the user's tokens. Each proof is accepted once.
#[utoipa::path(post, path = "/v1/scram/login", tag = "tokens", request_body = ScramLoginSpec,
    params(("from" = Option<String>, Query, description = "The client's IP address, by which failures are throttled")),
    responses((status = 200, body = ScramLogin)))]
pub(crate) async fn scram_login(
    State(app): State<App>,
    credentials: Credentials,
    relayed: Result<Query<Relayed>, QueryRejection>,
    body: Raw,
) -> Result<NoStore<ScramLogin>, Refusal> {
    app.caller(&credentials)?
        .must(Action::NodeView, &Resource::Cluster)?;
    let spec: ScramLoginSpec = body.read_secret()?;
    let Query(relayed) = relayed.map_err(|error| Refusal::invalid(error.body_text()))?;
    let account = ClientFirst::parse(&spec.client_first)
        .map_err(malformed)?
        .user;
    let from = relayed.from.or_else(|| request::current()?.ip());
    let source = from.map(|from| app.throttle.source_of_login(from, account));
    if let Some(source) = source {
        pass(&app, source).await?;
    }
    let outcome = log_in(&app, &spec).await;
    if outcome
        .as_ref()
        .is_err_and(|refusal| refusal.status == StatusCode::FORBIDDEN)
    {
        app.stats.auth_rejected("scram");
        source.into_iter().for_each(|it| app.throttle.failed(it));
    }
    outcome.map(NoStore)
}

async fn log_in(app: &App, spec: &ScramLoginSpec) -> Result<ScramLogin, Refusal> {
    let mechanism = read_mechanism(&spec.mechanism)?;
    let first = ClientFirst::parse(&spec.client_first).map_err(malformed)?;
    let last = ClientFinal::parse(first, &spec.client_final.0).map_err(malformed)?;
    app.catch_up().await?;
    let user = User::find(app, mechanism, first.user)?;
    let expires_at_ms = user.challenger.expiry(&last).filter(|at| now() < *at);
    let expires_at_ms = expires_at_ms.ok_or_else(|| {
        Refusal::conflict("the challenge is unknown or has expired; start the login again")
    })?;
    let server_final = last.verify(mechanism, &user.verifier);
    let (Some(server_final), Some((tenant, _))) = (server_final, user.tenant) else {
        return Err(not_accepted());
    };
    request::identify_as(&service_principal(user.name), &tenant, None);
    super::nonce::spend(app, &tenant, user.name, last.server_nonce, expires_at_ms).await?;
    // Look again, because the password or the rules may have changed during the write.
    let current = User::find(app, mechanism, first.user)?;
    let is_same = current.verifier == user.verifier;
    let (tenant, entry) = current
        .tenant
        .filter(|_| is_same)
        .ok_or_else(not_accepted)?;
    request::mark_routine();
    app.audit(Note {
        tenant: Some(&tenant),
        what: "login",
        reason: "scram",
    });
    let holder = Holder {
        principal_id: service_principal(user.name),
        ..Holder::default()
    };
    let held = held(&entry, &holder);
    // As in Kafka, a user without rules logs in, and is then refused everything.
    let token = |audience| {
        let subject = holder.principal_id.clone();
        let life = token_life(app, None);
        let permissions = expand(&held.permissions, audience);
        let mut claims = Claims::new(
            tenant.clone(),
            subject,
            audience,
            (now(), life),
            permissions,
        );
        claims.roles.clone_from(&held.roles);
        sign(app, &entry, claims).map(Hidden)
    };
    Ok(ScramLogin {
        server_final: Hidden(server_final),
        broker_token: token(Audience::Broker)?,
        controlplane_token: token(Audience::ControlPlane)?,
        tenant_id: tenant,
    })
}

/// The user that a login names.
struct User<'a> {
    name: &'a str,
    /// `None` unless the user exists, is enabled, and has a credential for the mechanism.
    tenant: Option<(TenantId, Arc<TenantEntry>)>,
    /// The user's verifier, or else a decoy.
    verifier: Verifier,
    challenger: Challenger,
}

impl<'a> User<'a> {
    /// Finds `TENANT/NAME`, or `NAME` in the oldest tenant. Does the same work whether or not the user exists.
    fn find(app: &App, mechanism: Mechanism, login: &'a str) -> Result<Self, Refusal> {
        let catalogue = app.authority.catalogue();
        let oldest = oldest_tenant(&catalogue).ok_or_else(not_accepted)?;
        let key = app.authority.signing_key(oldest).ok_or_else(not_accepted)?;
        let challenger = Challenger::new(&key);
        let (tenant, name) = login.split_once('/').unwrap_or((oldest.as_str(), login));
        let entry = catalogue.tenant(tenant);
        let accounts = entry.map(|entry| &entry.service_accounts);
        let stored = |account: &ServiceAccountRecord| {
            decode(account.scram.credentials.get(mechanism.name())?)
        };
        let model = accounts.and_then(|all| all.iter().find_map(|(_, account)| stored(account)));
        let decoy = challenger.decoy(mechanism, &format!("{tenant}/{name}"), model.as_ref());
        let account = accounts.and_then(|all| all.get(name));
        let verifier = account.and_then(|account| stored(account));
        let may_log_in = verifier.is_some() && account.is_some_and(|account| !account.disabled);
        Ok(Self {
            name,
            tenant: tenant
                .parse()
                .ok()
                .zip(entry.cloned())
                .filter(|_| may_log_in),
            verifier: verifier.unwrap_or(decoy),
            challenger,
        })
    }
}

/// The tenant of users whose login names none. It is the oldest, so that adding a tenant changes no login.
fn oldest_tenant(catalogue: &Catalogue) -> Option<&TenantId> {
    let tenants = catalogue.tenants();
    let ordinary =
        tenants.filter(|(id, entry)| entry.initialized && !catalogue.is_installation(id.as_str()));
    ordinary
        .min_by_key(|(_, entry)| entry.created)
        .map(|(id, _)| id)
}

fn read_mechanism(name: &str) -> Result<Mechanism, Refusal> {
    Mechanism::from_name(name)
        .ok_or_else(|| Refusal::invalid("the mechanism must be SCRAM-SHA-256 or SCRAM-SHA-512"))
}

fn malformed(bad: BadMessage) -> Refusal {
    Refusal::invalid(bad.to_string())
}

/// Validates a new credential, and derives the keys to store.
fn derive(mechanism: Mechanism, spec: &ScramSpec) -> Result<ScramCredential, Refusal> {
    if !ITERATIONS.contains(&spec.iterations) {
        let min = ITERATIONS.start();
        let max = ITERATIONS.end();
        return Err(Refusal::invalid(format!(
            "`iterations` must be {min} to {max}"
        )));
    }
    let salt = STANDARD.decode(&spec.salt).unwrap_or_default();
    let salted = STANDARD.decode(&spec.salted_password.0).unwrap_or_default();
    let key_bytes = mechanism.key_bytes();
    if !(1..=SALT_BYTES_MAX).contains(&salt.len()) || salted.len() != key_bytes {
        return Err(Refusal::invalid(format!(
            "`salt` must be 1 to {SALT_BYTES_MAX} bytes and `salted_password` {key_bytes}, both in base64"
        )));
    }
    let verifier = Verifier::new(mechanism, salt, spec.iterations, &salted);
    Ok(ScramCredential {
        salt: STANDARD.encode(&verifier.salt),
        iterations: verifier.iterations,
        stored_key: STANDARD.encode(&verifier.stored_key),
        server_key: STANDARD.encode(&verifier.server_key),
    })
}

fn decode(credential: &ScramCredential) -> Option<Verifier> {
    Some(Verifier {
        salt: STANDARD.decode(&credential.salt).ok()?,
        iterations: credential.iterations,
        stored_key: STANDARD.decode(&credential.stored_key).ok()?,
        server_key: STANDARD.decode(&credential.server_key).ok()?,
    })
}
