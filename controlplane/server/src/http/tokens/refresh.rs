//! Refreshes sessions. Each refresh token works once.
//!
//! A refresh token that is used twice is treated as stolen. The server cannot tell the owner from the thief, so the
//! session ends for both. All refusals look the same. Only a request with the same retry key as the first is a repeat
//! by the owner, and gets the same next token.

use std::sync::{Arc, Weak};

use axum::extract::{Path, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use felix_auth::{RefreshToken, SERVICE_KEY_PREFIX, Secret};
use felix_meta::http::{RefreshSpec, RevokeTokenSpec, TokenAnswer};
use felix_meta::{Command, ServiceKey, SessionRecord, TenantEntry, installation};
use felix_model::{TenantId, TimeMs};

use super::ask::{TokenScope, read_audience};
use super::mint::{Holder, Terms, mint_again, mint_for, token_life};
use super::{newest, throttled};
use crate::app::App;
use crate::authority::WriteFailed;
use crate::clock::now;
use crate::http::body::{NoStore, Raw};
use crate::http::caller::Credentials;
use crate::http::error::Refusal;
use crate::ledger::{Refresh, RefreshChange};
use crate::request;

const RETRY_KEY_BYTES_MIN: usize = 32;

pub(super) fn ended() -> Refusal {
    Refusal::sign_in_again("the refresh token is not valid; sign in again")
}

/// Returns the time after which a session can no longer be refreshed. A sign-in through an identity provider has this
/// limit because the user's groups may become stale. A service account's session has no such limit, because every
/// refresh checks the account again.
fn ends_at(app: &App, session: &SessionRecord) -> Option<TimeMs> {
    let longest = app.config.sign_in_max_age_seconds.saturating_mul(1000);
    let ends = session.created_at_ms.0.saturating_add(longest);
    session.issuer.is_some().then_some(TimeMs(ends))
}

/// Refreshes a session. The refresh token in the body is the credential. It works only once, and the response holds its
/// replacement. Permissions are looked up again, and narrowed to the audience and permissions requested at sign-in.
/// If the request has a service account's key as its bearer token, that key must still be valid.
/// A request with a random `X-Felix-Retry-Key` header of at least 32 characters can be repeated if its response is lost.
#[utoipa::path(post, path = "/v1/tenants/{tenant_id}/token/refresh", tag = "tokens", security(()),
    params(("tenant_id" = String, Path)), request_body = RefreshSpec,
    responses((status = 200, body = TokenAnswer)))]
pub(crate) async fn refresh(
    State(app): State<App>,
    Path(tenant): Path<String>,
    credentials: Credentials,
    headers: HeaderMap,
    body: Raw,
) -> Result<NoStore<TokenAnswer>, Refusal> {
    let refreshing = async {
        let spec: RefreshSpec = body.read_secret()?;
        let audience = spec.audience.as_deref();
        let mut key_expiry = None;
        if let Some(key) = credentials
            .bearer()
            .filter(|it| it.starts_with(SERVICE_KEY_PREFIX))
        {
            let account = super::exchange::account(&app, &tenant, key).await?;
            key_expiry = account.identity.key_expiry;
        }
        let found = find(&app, &tenant, &spec.refresh_token.0, retry_key(&headers)?).await?;
        if let Some(asked) = audience
            && read_audience(Some(asked))?.name() != found.session.audience
        {
            let message = format!(
                "`audience` must be the session's audience, {}",
                found.session.audience
            );
            return Err(Refusal::invalid(message));
        }
        rotate(&app, &found, key_expiry).await
    };
    throttled(&app, refreshing).await.map(NoStore)
}

fn retry_key(headers: &HeaderMap) -> Result<Option<&[u8]>, Refusal> {
    let key = headers.get(RefreshToken::RETRY_KEY_HEADER);
    if key.is_some_and(|key| key.len() < RETRY_KEY_BYTES_MIN) {
        return Err(Refusal::invalid(format!(
            "X-Felix-Retry-Key must have at least {RETRY_KEY_BYTES_MIN} random characters"
        )));
    }
    Ok(key.map(HeaderValue::as_bytes))
}

/// Signs out by ending the refresh token's session. An invalid token gets the same response as a valid one.
#[utoipa::path(post, path = "/v1/tenants/{tenant_id}/token/revoke", tag = "tokens", security(()),
    params(("tenant_id" = String, Path)), request_body = RevokeTokenSpec,
    responses((status = 204)))]
pub(crate) async fn revoke(
    State(app): State<App>,
    Path(tenant): Path<String>,
    body: Raw,
) -> Result<StatusCode, Refusal> {
    let spec: RevokeTokenSpec = body.read_secret()?;
    super::may_pass(&app).await?;
    match find(&app, &tenant, &spec.refresh_token.0, None).await {
        Ok(found) => end(&app, &found, "signed out").await?,
        Err(refusal) if refusal.status == StatusCode::FORBIDDEN => super::failed(&app),
        Err(refusal) => return Err(refusal),
    }
    Ok(StatusCode::NO_CONTENT)
}

/// The session that a refresh token belongs to, with its tenant.
struct FoundSession {
    tenant: TenantId,
    entry: Arc<TenantEntry>,
    session: SessionRecord,
    /// The next token's secret, if the request has a retry key.
    next_secret: Option<Secret>,
    /// Whether an earlier attempt of this request has already spent the token.
    is_repeat: bool,
}

/// Finds a refresh token's session. Ends the session if the token was already used or has the wrong secret.
async fn find(
    app: &App,
    tenant: &str,
    text: &str,
    retry_key: Option<&[u8]>,
) -> Result<FoundSession, Refusal> {
    let token = RefreshToken::from_text(text).ok();
    // Read the newest state. Otherwise a lagging instance would mistake a new token for a stolen one.
    let mut entry = newest(app, tenant).await?;
    // A broker whose session was moved to the system tenant still names its old tenant in requests.
    let catalogue = app.authority.catalogue();
    let mut tenant = tenant;
    if let (Some(installation), Some(token)) = (catalogue.installation(), &token)
        && let Some(session) = installation.sessions.get(&token.session_id)
        && session.principal_id.starts_with(installation::NODE_PREFIX)
    {
        tenant = installation::TENANT;
        entry = Some(Arc::clone(installation));
    }
    let held = token.as_ref().zip(entry.as_ref());
    let session = held.and_then(|(token, entry)| entry.sessions.get(&token.session_id));
    let mut session = session.map(|it| SessionRecord::clone(it));
    app.authority
        .apply_refreshes(session.as_mut_slice())
        .await?;
    let session = session.as_ref();
    let digest = session.map(|session| session.secret_sha256.as_str());
    let fits = match &token {
        Some(token) => token.secret.fits(digest),
        None => Secret::generate().is_ok_and(|nobodys| nobodys.fits(digest)),
    };
    let (Some(token), Some(entry), Some(session), Ok(tenant)) =
        (&token, &entry, session, tenant.parse::<TenantId>())
    else {
        app.stats.auth_rejected("refresh_unknown");
        return Err(ended());
    };
    let next_secret = retry_key.map(|key| token.secret.derive(key));
    let is_repeat = token.generation.checked_add(1) == Some(session.generation)
        && next_secret.as_ref().is_some_and(|next| next.fits(digest));
    let found = FoundSession {
        tenant,
        entry: Arc::clone(entry),
        session: session.clone(),
        next_secret,
        is_repeat,
    };
    request::identify_as(
        &session.principal_id,
        &found.tenant,
        Some(&session.session_id),
    );
    let is_current = token.generation == session.generation || is_repeat;
    let reason = match (is_current, fits || is_repeat) {
        (true, true) => {
            if session.expires_at_ms <= now() {
                app.stats.auth_rejected("refresh_expired");
                return Err(ended());
            }
            // The operator may have lowered `sign_in_max_age_seconds` since the last refresh.
            if ends_at(app, session).is_some_and(|ends| ends <= now()) {
                app.stats.auth_rejected("refresh_too_old");
                return Err(ended());
            }
            return Ok(found);
        }
        (true, false) => "a refresh token with a wrong secret was used",
        (false, _) => "a refresh token was used twice",
    };
    app.stats.auth_rejected("refresh_replayed");
    tracing::warn!(tenant = %found.tenant, session = found.session.session_id, reason,
        "a session was ended");
    end(app, &found, reason).await?;
    Err(ended())
}

async fn rotate(
    app: &App,
    found: &FoundSession,
    key_expiry: Option<TimeMs>,
) -> Result<TokenAnswer, Refusal> {
    let FoundSession {
        tenant,
        entry,
        session,
        next_secret,
        is_repeat,
    } = found;
    let at = now();
    if !is_vouched_for(entry, session, at) {
        end(app, found, "its issuer or account is invalid").await?;
        return Err(ended());
    }
    if let Some(moved) = super::node::move_session(app, tenant, &session.principal_id).await? {
        return Ok(moved);
    }
    let holder = Holder {
        principal_id: session.principal_id.clone(),
        groups: session.groups.clone(),
        issuer: session.issuer.clone(),
    };
    let wanted = TokenScope::read(Some(&session.audience), &session.ask)?;
    let expiries = key_expiry
        .into_iter()
        .chain(last_key_expiry(entry, session));
    let life = token_life(app, expiries.min());
    let terms = Terms {
        session: Some(&session.session_id),
        may_act: session.may_act.as_deref(),
        life,
        loopback_only: false,
    };
    let minted = mint_for(app, tenant, entry, &holder, &wanted, &terms);
    let felix_token = match minted {
        Err(refusal) if refusal.status == StatusCode::FORBIDDEN => {
            end(app, found, "its owner has no permissions left").await?;
            return Err(ended());
        }
        minted => minted?,
    };
    let secret = next_secret.clone().map_or_else(Secret::generate, Ok);
    let next = RefreshToken {
        session_id: session.session_id.clone(),
        generation: session.generation.saturating_add(u64::from(!is_repeat)),
        secret: secret.map_err(|error| {
            tracing::error!(%error, "cannot generate the next refresh token");
            Refusal::internal()
        })?,
    };
    let refresh = Refresh {
        session_id: session.session_id.clone(),
        generation: next.generation,
        secret_sha256: next.secret.digest(),
        refreshed_at_ms: at,
        expires_at_ms: match is_repeat {
            true => session.expires_at_ms,
            false => session.next_expiry(at, ends_at(app, session)),
        },
    };
    if !spend(app, found, &refresh).await? {
        app.stats.auth_rejected("refresh_replayed");
        end(app, found, "a refresh token was used twice").await?;
        return Err(ended());
    }
    let felix_token = mint_again(app, tenant, entry, felix_token, &holder, &wanted, &terms)?;
    let left = refresh.expires_at_ms.0.saturating_sub(at.0) / 1000;
    Ok(TokenAnswer {
        felix_token,
        expires_in: life,
        token_type: "Bearer".into(),
        refresh_token: Some(next.to_text()),
        refresh_expires_in: Some(left),
    })
}

/// Stores a refresh. Returns `false` if another request used the same token first, or the session has ended.
async fn spend(app: &App, found: &FoundSession, refresh: &Refresh) -> Result<bool, Refusal> {
    if found.is_repeat {
        return is_latest(app, found, refresh).await;
    }
    let change = RefreshChange::Store(vec![refresh.clone()]);
    app.authority.change_refreshes(change).await?;
    is_latest(app, found, refresh).await
}

/// Whether the session still exists, with this refresh. It may have been revoked just before the new token was minted,
/// which that revocation does not cover.
async fn is_latest(app: &App, found: &FoundSession, refresh: &Refresh) -> Result<bool, Refusal> {
    let id = &refresh.session_id;
    let entry = newest(app, found.tenant.as_ref())
        .await
        .map_err(|_| WriteFailed::Unconfirmed)?;
    let mut session = entry.and_then(|it| Some(SessionRecord::clone(it.sessions.get(id)?)));
    let read = app.authority.apply_refreshes(session.as_mut_slice()).await;
    read.map_err(|_| WriteFailed::Unconfirmed)?;
    Ok(session.is_some_and(|it| it.secret_sha256 == refresh.secret_sha256))
}

/// Whether a release without a feature may read this ledger.
pub(super) fn may_have_older_instances(app: &App, feature: &str) -> bool {
    let catalogue = app.authority.catalogue();
    if catalogue.cluster().is_formed() {
        return catalogue.cluster().awaits_finalize(feature);
    }
    match app.member.as_ref().and_then(Weak::upgrade) {
        Some(member) => member.members().len() > 1,
        None => app.config.backend() == crate::StorageBackend::Postgres,
    }
}

/// Whether the session's issuer is still trusted, or its account can still sign in. An account that is disabled or has
/// only expired keys cannot refresh its sessions.
fn is_vouched_for(entry: &TenantEntry, session: &SessionRecord, now: TimeMs) -> bool {
    let issuer = session
        .issuer
        .as_ref()
        .is_none_or(|issuer| entry.issuers.contains_key(issuer));
    let account = session.service_account.as_ref().is_none_or(|name| {
        let account = entry.service_accounts.get(name);
        account.is_some_and(|account| {
            let good = |key: &ServiceKey| key.expires_at_ms.is_none_or(|expires| now < expires);
            !account.disabled && account.keys.iter().any(good)
        })
    });
    issuer && account
}

/// Returns when the last key of the session's service account expires, or `None` if a key never expires.
fn last_key_expiry(entry: &TenantEntry, session: &SessionRecord) -> Option<TimeMs> {
    let account = entry
        .service_accounts
        .get(session.service_account.as_ref()?)?;
    let expiries: Option<Vec<TimeMs>> = account.keys.iter().map(|key| key.expires_at_ms).collect();
    expiries?.into_iter().max()
}

async fn end(app: &App, found: &FoundSession, reason: &str) -> Result<(), Refusal> {
    let command = Command::EndSession {
        tenant_id: found.tenant.clone(),
        session_id: found.session.session_id.clone(),
        reason: reason.to_owned(),
        now_ms: now(),
    };
    match app.authority.submit(command).await {
        // The session has already ended.
        Ok(_) | Err(WriteFailed::Refused(_)) => Ok(()),
        Err(failed) => Err(failed.into()),
    }
}
