//! Exchanges a provider's token or a service account's key for a Felix token.
//!
//! Errors that do not depend on the tenant, such as a malformed token, get a specific 401. Every other error gets the
//! same 403 after the same amount of work, so the response does not reveal whether the tenant exists.

use std::sync::Arc;
use std::time::Instant;

use axum::extract::{Path, State};
use axum::http::HeaderMap;
use felix_auth::oidc::{Trust, UpstreamToken, VerifyFailed, Vouched};
use felix_auth::{
    Action, Audience, NoRandomness, RefreshToken, Resource, SERVICE_KEY_PREFIX, Secret,
    ServiceCredential, random_id,
};
use felix_meta::http::{
    ExchangeSpec, GROUPS_OMITTED, NO_PERMISSIONS, NO_SESSION_HEADER, TOKEN_TYPE_JWT, TokenAnswer,
};
use felix_meta::{
    Command, IssuerRecord, PrincipalRecord, SAFE_DEFAULTS, SessionAsk, SessionRecord, TenantEntry,
};
use felix_model::{TenantId, TimeMs};

use super::ask::TokenScope;
use super::mint::{Holder, Terms, mint_again, mint_for, token_life};
use super::{caller_address, login, newest, not_accepted};
use crate::app::App;
use crate::authority::WriteFailed;
use crate::clock::now;
use crate::http::body::{NoStore, Raw};
use crate::http::caller::Credentials;
use crate::http::error::Refusal;
use crate::request;

const LIMIT_GROUPS: &str = ": the provider left your groups out of the token because there are too many; in Entra ID, limit the \
    groups claim to \"Groups assigned to the application\", or use app roles with --groups-claim roles";

/// Exchanges the bearer token for a Felix token. The bearer is a provider's token or a service account's key.
/// With the header `X-Felix-Session: none`, a key opens no session and gets no refresh token.
#[utoipa::path(post, path = "/v1/tenants/{tenant_id}/token/exchange", tag = "tokens",
    params(("tenant_id" = String, Path)), request_body = ExchangeSpec,
    responses((status = 200, body = TokenAnswer)))]
pub(crate) async fn exchange(
    State(app): State<App>,
    Path(tenant): Path<String>,
    credentials: Credentials,
    headers: HeaderMap,
    body: Raw,
) -> Result<NoStore<TokenAnswer>, Refusal> {
    let exchanging = async {
        let bearer = credentials.bearer().ok_or_else(|| {
            Refusal::unauthorized("this needs a provider's token as the bearer token")
        })?;
        let Authenticated {
            tenant,
            entry,
            identity,
        } = if bearer.starts_with(SERVICE_KEY_PREFIX) {
            account(&app, &tenant, bearer).await?
        } else {
            person(&app, &tenant, bearer).await?
        };
        let spec: ExchangeSpec = body.read_or_default()?;
        let (wanted, ask) = TokenScope::of_exchange(&spec)?;
        if let Some(installation) = &identity.installation {
            if spec.actor_token.is_some() {
                return Err(Refusal::actor_refused(
                    "`actor_token` cannot be used with an operator's key",
                ));
            }
            request::mark_routine();
            let operator = &identity.holder;
            let life = token_life(&app, identity.key_expiry);
            return super::operator::token(
                &app,
                &tenant,
                &entry,
                installation,
                operator,
                &wanted,
                life,
            );
        }
        let may_act = actor(&app, &credentials, &tenant, &spec)?;
        let (header, none) = NO_SESSION_HEADER;
        if identity.service_account.is_some() && headers.get(header).is_some_and(|it| it == none) {
            return without_session(
                &app,
                &tenant,
                &entry,
                &identity,
                &wanted,
                may_act.as_deref(),
            );
        }
        let groups_omitted = identity.groups_omitted;
        let opening = Opening {
            identity,
            ask,
            may_act,
        };
        let opened = open_session(&app, &tenant, &entry, &wanted, opening).await;
        opened.map_err(|mut refusal| {
            if groups_omitted && refusal.reason == Some(NO_PERMISSIONS) {
                refusal.reason = Some(GROUPS_OMITTED);
                refusal.message.push_str(LIMIT_GROUPS);
            }
            refusal
        })
    };
    login(&app, &tenant, exchanging).await.map(NoStore)
}

/// Mints a service account's token without storing anything. Removing the key or the account revokes it.
fn without_session(
    app: &App,
    tenant: &TenantId,
    entry: &TenantEntry,
    identity: &Identity,
    wanted: &TokenScope,
    may_act: Option<&str>,
) -> Result<TokenAnswer, Refusal> {
    request::identify_as(&identity.holder.principal_id, tenant, None);
    request::mark_routine();
    let terms = Terms {
        may_act,
        life: token_life(app, identity.key_expiry),
        ..Terms::default()
    };
    Ok(TokenAnswer {
        felix_token: mint_for(app, tenant, entry, &identity.holder, wanted, &terms)?,
        expires_in: terms.life,
        token_type: "Bearer".into(),
        refresh_token: None,
        refresh_expires_in: None,
    })
}

/// The identity that a verified credential proves.
#[derive(Clone, Debug, Default)]
pub(super) struct Identity {
    pub(super) holder: Holder,
    pub(super) service_account: Option<String>,
    pub(super) key_expiry: Option<TimeMs>,
    /// The user's details from the identity provider. They are stored only for display.
    pub(super) principal: Option<PrincipalRecord>,
    pub(super) groups_omitted: bool,
    /// The provider's client that got the user's token.
    pub(super) client: Option<String>,
    /// The system tenant, if the account belongs to it and the token is for another tenant.
    pub(super) installation: Option<Arc<TenantEntry>>,
}

pub(super) struct Authenticated {
    tenant: TenantId,
    entry: Arc<TenantEntry>,
    pub(super) identity: Identity,
}

/// Authenticates a user by an identity provider's token.
async fn person(app: &App, tenant: &str, bearer: &str) -> Result<Authenticated, Refusal> {
    let token = UpstreamToken::read(bearer, now()).map_err(|refused| {
        app.stats.auth_rejected(refused.code());
        Refusal::unauthorized(refused.to_string())
    })?;
    let entry = newest(app, tenant).await?;
    let issuer = entry
        .as_ref()
        .and_then(|entry| entry.issuers.get(token.issuer()));
    let (Some(entry), Some(issuer), Ok(tenant)) = (&entry, issuer, tenant.parse::<TenantId>())
    else {
        return Err(refuse_untrusted(app, &token).await);
    };
    let vouched = vouch(app, &token, issuer).await?;
    leave_groups(app, &tenant, entry, issuer, &vouched).await?;
    let principal = PrincipalRecord {
        principal_id: vouched.principal_id.clone(),
        issuer: vouched.issuer.clone(),
        subject: vouched.subject.clone(),
        first_seen_ms: now(),
    };
    let can_store_client = !app
        .authority
        .catalogue()
        .cluster()
        .awaits_finalize(SAFE_DEFAULTS);
    let identity = Identity {
        groups_omitted: !vouched.groups_are_told,
        client: can_store_client.then(|| vouched.client.clone()),
        holder: holder(vouched),
        service_account: None,
        key_expiry: None,
        principal: Some(principal),
        installation: None,
    };
    Ok(Authenticated {
        tenant,
        entry: Arc::clone(entry),
        identity,
    })
}

fn holder(vouched: Vouched) -> Holder {
    Holder {
        groups: groups_of(&vouched),
        principal_id: vouched.principal_id,
        issuer: Some(vouched.issuer),
    }
}

/// Returns the user's groups, named as access rules name them.
fn groups_of(vouched: &Vouched) -> Vec<String> {
    let issuer = &vouched.issuer;
    let names = vouched.groups.iter();
    names.map(|name| format!("group:{issuer}#{name}")).collect()
}

/// Ends the user's sessions that still list a group which the user has left, so that the change applies on all devices.
/// Sessions created after the provider issued this token are kept. A browser may present an old token, whose groups are
/// older than those of a later session. So are the sessions of other clients, because a provider chooses for each client
/// which groups it lists.
async fn leave_groups(
    app: &App,
    tenant: &TenantId,
    entry: &TenantEntry,
    issuer: &IssuerRecord,
    vouched: &Vouched,
) -> Result<(), Refusal> {
    if !vouched.groups_are_told {
        return Ok(());
    }
    let groups = groups_of(vouched);
    let said_ms = vouched.issued_at.saturating_mul(1000).saturating_add(999);
    let is_stale = |session: &&Arc<SessionRecord>| {
        // A session that names no client can be from another one only if the issuer has several audiences.
        let is_same_client = session
            .client
            .as_ref()
            .map_or(issuer.audiences.len() == 1, |it| *it == vouched.client);
        session.issuer.as_deref() == Some(&vouched.issuer)
            && is_same_client
            && session.created_at_ms.0 <= said_ms
            && session.groups.iter().any(|group| !groups.contains(group))
    };
    let sessions = entry.sessions.of(&vouched.principal_id);
    let stale: Vec<String> = sessions
        .filter(is_stale)
        .map(|session| session.session_id.clone())
        .collect();
    for session_id in stale {
        let command = Command::EndSession {
            tenant_id: tenant.clone(),
            session_id,
            reason: "its owner left a group".into(),
            now_ms: now(),
        };
        match app.authority.submit(command).await {
            // The session has already ended.
            Ok(_) | Err(WriteFailed::Refused(_)) => {}
            Err(failed) => return Err(failed.into()),
        }
    }
    Ok(())
}

async fn vouch(
    app: &App,
    token: &UpstreamToken,
    issuer: &IssuerRecord,
) -> Result<Vouched, Refusal> {
    let claims = &issuer.claim_mappings;
    let trust = Trust {
        issuer: &issuer.issuer,
        audiences: &issuer.audiences,
        discovery_url: issuer.discovery_url.as_deref(),
        jwks_url: issuer.jwks_url.as_deref(),
        subject_claim: &claims.subject_claim,
        groups_claim: &claims.groups_claim,
    };
    let verified = app.verifier.verify(token, &trust, Instant::now()).await;
    verified.map_err(|failed| match failed {
        VerifyFailed::Refused(refused) => {
            app.stats.auth_rejected(refused.code());
            tracing::info!(issuer = issuer.issuer, reason = refused.code(), %refused,
                "a provider's token was refused");
            not_accepted()
        }
        VerifyFailed::Unavailable(why) => {
            app.stats.auth_rejected("upstream_unavailable");
            tracing::warn!(issuer = issuer.issuer, %why, "cannot fetch a provider's keys");
            Refusal::unavailable("the identity provider cannot be reached now; try again later")
        }
    })
}

/// Refuses a token if the tenant does not exist or does not trust the token's issuer. If another tenant trusts the
/// issuer, the token is verified anyway, so that neither the response nor its timing reveals which tenants trust it.
async fn refuse_untrusted(app: &App, token: &UpstreamToken) -> Refusal {
    app.stats.auth_rejected("upstream_untrusted");
    let catalogue = app.authority.catalogue();
    let trusted_by_another = catalogue
        .tenants()
        .find_map(|(_, entry)| entry.issuers.get(token.issuer()));
    let Some(issuer) = trusted_by_another else {
        token.vouch_for_nothing();
        return not_accepted();
    };
    match vouch(app, token, issuer).await {
        Ok(_) => not_accepted(),
        Err(refusal) => refusal,
    }
}

/// Authenticates a service account by its key. A key normally works only for the tenant that it names. If the account
/// is in the system tenant, its key works for every tenant. Such a key need not name the system tenant, because some
/// hosts got their keys before that tenant existed.
pub(super) async fn account(
    app: &App,
    tenant: &str,
    bearer: &str,
) -> Result<Authenticated, Refusal> {
    let credential = ServiceCredential::from_text(bearer).map_err(|_| {
        app.stats.auth_rejected("service_key_malformed");
        Refusal::unauthorized("not a service account key")
    })?;
    let entry = newest(app, tenant).await?;
    let catalogue = app.authority.catalogue();
    let find = |entry: Option<&Arc<TenantEntry>>| find_key(entry?, &credential.key_id);
    let own = find(entry.as_ref());
    let of_operator = find(catalogue.installation());
    let is_operator = of_operator.is_some();
    let found = of_operator.or(own);
    let digest = found.as_ref().map(|found| found.secret_sha256.as_str());
    // Run every check before deciding, so that timing does not reveal which one failed.
    let fits = credential.secret.fits(digest);
    let is_for_this_tenant = is_operator || credential.tenant.as_ref() == tenant;
    match (entry.as_ref(), found, tenant.parse()) {
        (Some(entry), Some(found), Ok(id))
            if fits && is_for_this_tenant && found.is_good(now()) =>
        {
            let is_visitor = is_operator && !catalogue.is_installation(tenant);
            let identity = Identity {
                holder: Holder {
                    principal_id: felix_meta::service_principal(&found.account),
                    ..Holder::default()
                },
                service_account: Some(found.account),
                key_expiry: found.expires_at_ms,
                installation: catalogue.installation().filter(|_| is_visitor).cloned(),
                ..Identity::default()
            };
            Ok(Authenticated {
                tenant: id,
                entry: Arc::clone(entry),
                identity,
            })
        }
        _ => {
            app.stats.auth_rejected("service_key");
            Err(not_accepted())
        }
    }
}

struct FoundKey {
    account: String,
    disabled: bool,
    secret_sha256: String,
    expires_at_ms: Option<TimeMs>,
}

impl FoundKey {
    fn is_good(&self, now: TimeMs) -> bool {
        !self.disabled && self.expires_at_ms.is_none_or(|expires| now < expires)
    }
}

fn find_key(entry: &TenantEntry, key_id: &str) -> Option<FoundKey> {
    let (account, key) = entry.service_accounts.find_key(key_id)?;
    Some(FoundKey {
        account: account.name.clone(),
        disabled: account.disabled,
        secret_sha256: key.secret_sha256.clone(),
        expires_at_ms: key.expires_at_ms,
    })
}

/// Verifies the body's `actor_token` and returns its subject, which is the only principal that may act with the new
/// token. The actor's token needs `token.delegate` and must not itself be a delegated token.
fn actor(
    app: &App,
    credentials: &Credentials,
    tenant: &TenantId,
    spec: &ExchangeSpec,
) -> Result<Option<String>, Refusal> {
    let Some(token) = &spec.actor_token else {
        return Ok(None);
    };
    if spec
        .actor_token_type
        .as_deref()
        .is_some_and(|kind| kind != TOKEN_TYPE_JWT)
    {
        let message = format!("`actor_token_type` must be {TOKEN_TYPE_JWT}");
        return Err(Refusal::invalid(message));
    }
    let presented = credentials.with(&token.0);
    let verified = app.principal_of(&presented, tenant, Audience::ControlPlane);
    let acts = |principal: &felix_auth::Principal| {
        principal.actor.is_none()
            && principal.allows(Action::TokenDelegate, &Resource::Tenant(tenant.as_ref()))
    };
    match verified {
        Ok(principal) if acts(&principal) => Ok(Some(principal.subject.to_string())),
        Ok(_) | Err(_) => Err(Refusal::actor_refused("the actor may not act for others")),
    }
}

/// The inputs for opening a session.
pub(super) struct Opening {
    pub(super) identity: Identity,
    pub(super) ask: SessionAsk,
    pub(super) may_act: Option<String>,
}

/// Mints the first token of a session and opens it.
pub(super) async fn open_session(
    app: &App,
    tenant: &TenantId,
    entry: &Arc<TenantEntry>,
    wanted: &TokenScope,
    opening: Opening,
) -> Result<TokenAnswer, Refusal> {
    let Opening {
        identity,
        ask,
        may_act,
    } = opening;
    let refresh = first_refresh_token().map_err(|error| {
        tracing::error!(%error, "cannot generate a refresh token");
        Refusal::internal()
    })?;
    let life = token_life(app, identity.key_expiry);
    let terms = Terms {
        session: Some(&refresh.session_id),
        may_act: may_act.as_deref(),
        life,
        loopback_only: false,
    };
    let felix_token = mint_for(app, tenant, entry, &identity.holder, wanted, &terms)?;
    let holder = identity.holder.clone();
    let at = now();
    let longest = app.config.refresh_token_ttl_seconds;
    let session_life = match identity.holder.issuer {
        Some(_) => longest.min(app.config.sign_in_max_age_seconds),
        None => longest,
    };
    request::identify_as(
        &identity.holder.principal_id,
        tenant,
        Some(&refresh.session_id),
    );
    let session = SessionRecord {
        session_id: refresh.session_id.clone(),
        principal_id: identity.holder.principal_id,
        issuer: identity.holder.issuer,
        client: identity.client,
        service_account: identity.service_account,
        groups: identity.holder.groups,
        audience: wanted.audience.name().to_owned(),
        ask,
        may_act: may_act.clone(),
        created_at_ms: at,
        refreshed_at_ms: at,
        expires_at_ms: TimeMs(at.0.saturating_add(session_life.saturating_mul(1000))),
        generation: refresh.generation,
        secret_sha256: refresh.secret.digest(),
        from: caller_address(),
    };
    let command = Command::OpenSession {
        tenant_id: tenant.clone(),
        session,
        principal: identity.principal,
    };
    super::submitted(app, command).await?;
    let felix_token = mint_again(app, tenant, entry, felix_token, &holder, wanted, &terms)?;
    Ok(TokenAnswer {
        felix_token,
        expires_in: life,
        token_type: "Bearer".into(),
        refresh_token: Some(refresh.to_text()),
        refresh_expires_in: Some(session_life),
    })
}

fn first_refresh_token() -> Result<RefreshToken, NoRandomness> {
    Ok(RefreshToken {
        session_id: random_id()?,
        generation: 0,
        secret: Secret::generate()?,
    })
}
