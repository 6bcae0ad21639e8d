//! Mints tokens for authenticated principals.

use std::sync::Arc;

use felix_auth::{
    Action, Claims, Held, LEEWAY_SECONDS, MintFailed, SigningKey, held_by, issuer_digest, mint,
    random_id,
};
use felix_meta::TenantEntry;
use felix_model::{TenantId, TimeMs};

use super::ask::{TokenScope, nothing_left};
use crate::app::App;
use crate::clock::now;
use crate::http::error::Refusal;
use crate::revoked::concerning;

/// The authenticated principal that a token is for.
#[derive(Clone, Debug, Default)]
pub(super) struct Holder {
    pub(super) principal_id: String,
    /// The principal's groups, named as access rules name them.
    pub(super) groups: Vec<String>,
    /// The identity provider that authenticated the principal.
    pub(super) issuer: Option<String>,
}

/// The claims of a token that do not describe its holder.
#[derive(Clone, Debug, Default)]
pub(super) struct Terms<'a> {
    pub(super) session: Option<&'a str>,
    pub(super) may_act: Option<&'a str>,
    /// The lifetime in seconds.
    pub(super) life: u64,
    pub(super) loopback_only: bool,
}

/// Returns a new token's lifetime in seconds. A token never outlives the service account key that it was exchanged for.
pub(super) fn token_life(app: &App, key_expiry: Option<TimeMs>) -> u64 {
    let left = key_expiry.map_or(u64::MAX, |expiry| expiry.0.saturating_sub(now().0));
    (left / 1000).clamp(1, app.config.exchange_token_ttl_seconds.max(1))
}

/// Returns the holder's permissions and roles under the current rules.
pub(super) fn held(entry: &TenantEntry, holder: &Holder) -> Held {
    let implied = entry.implied_rules();
    held_by(
        &holder.principal_id,
        holder.groups.iter().map(String::as_str),
        entry.groupings.iter().map(|grouping| felix_auth::Grouping {
            user: &grouping.user,
            role: &grouping.role,
        }),
        entry
            .policies
            .iter()
            .chain(&implied)
            .map(|policy| felix_auth::Policy {
                subject: &policy.subject,
                object: &policy.object,
                action: &policy.action,
            }),
    )
}

/// Mints a token with the holder's permissions, narrowed to the request.
pub(super) fn mint_for(
    app: &App,
    tenant: &TenantId,
    entry: &TenantEntry,
    holder: &Holder,
    wanted: &TokenScope,
    terms: &Terms<'_>,
) -> Result<String, Refusal> {
    let held = held(entry, holder);
    let permissions = wanted.narrow(app, &held).map_err(|refusal| Refusal {
        principal: Some(holder.principal_id.clone()),
        ..refusal
    })?;
    let mut claims = Claims::new(
        tenant.clone(),
        holder.principal_id.clone(),
        wanted.audience,
        (now(), terms.life),
        permissions,
    );
    claims.may_act = terms.may_act.map(str::to_owned);
    claims.session = terms.session.map(str::to_owned);
    claims.roles = held.roles;
    claims.idp = holder.issuer.as_deref().map(issuer_digest);
    claims.loopback_only = terms.loopback_only;
    sign(app, entry, claims)
}

/// Mints the token again if the rules, revocations or signing key changed while the session was being written. The
/// first token may have been minted from a stale catalogue. It could then grant a removed permission although it was
/// issued after the removal.
pub(super) fn mint_again(
    app: &App,
    tenant: &TenantId,
    known: &TenantEntry,
    minted: String,
    holder: &Holder,
    wanted: &TokenScope,
    terms: &Terms<'_>,
) -> Result<String, Refusal> {
    let catalogue = app.authority.catalogue();
    let entry = catalogue.tenant(tenant.as_ref()).ok_or_else(nothing_left)?;
    // A new token would be dated after the revocation that ended the session.
    if terms
        .session
        .is_some_and(|id| entry.sessions.get(id).is_none())
    {
        return Err(super::refresh::ended());
    }
    let same = Arc::ptr_eq(&known.policies, &entry.policies)
        && Arc::ptr_eq(&known.groupings, &entry.groupings)
        && known.revocations == entry.revocations
        && known.current_key == entry.current_key;
    match same {
        true => Ok(minted),
        false => mint_for(app, tenant, entry, holder, wanted, terms),
    }
}

/// Sets a token's id and issue time, and signs it. If an existing revocation would apply to the token, the issue time
/// is moved past that revocation, but by no more than the clock skew that verifiers allow.
pub(super) fn sign(app: &App, entry: &TenantEntry, mut claims: Claims) -> Result<String, Refusal> {
    let key = app
        .authority
        .signing_key(&claims.tenant)
        .ok_or_else(nothing_left)?;
    claims.token_id = Some(random_id().map_err(|error| {
        tracing::error!(%error, "cannot generate a token id");
        Refusal::internal()
    })?);
    let good_from = concerning(entry, &claims).good_from(&claims);
    let ahead_ms = good_from.0.saturating_sub(claims.issued_at_ms.0);
    if ahead_ms > 0 {
        if ahead_ms > LEEWAY_SECONDS * 1000 || good_from.0 / 1000 >= claims.expires_at {
            // The revocation came from an instance whose clock is ahead. That is not the caller's fault, so return a
            // retryable error, and the client keeps its session.
            let message = format!("a revocation blocks new tokens; try again in {ahead_ms} ms");
            return Err(Refusal::unavailable(message));
        }
        claims.issued_at_ms = good_from;
    }
    let token = mint_to_fit(&key, claims).map_err(|failed| match failed {
        MintFailed::TooLarge { .. } => Refusal::invalid(failed.to_string()),
        MintFailed::LifeTooLong { .. } | MintFailed::Signing => {
            tracing::error!(error = %failed, "a token could not be minted");
            Refusal::internal()
        }
    })?;
    app.stats.token_minted();
    Ok(token)
}

/// Mints a token. If it is too large, leaves out the `stream.subscribe` grants that a tenant-wide one covers.
///
/// The migration of rules gives each of those grants a `group.consume` beside it. [`mint`] can leave these out only if
/// the holder may consume all that it may read, which is not so with `role:viewer`.
fn mint_to_fit(key: &SigningKey, mut claims: Claims) -> Result<String, MintFailed> {
    let minted = mint(key, &claims);
    if !matches!(minted, Err(MintFailed::TooLarge { .. })) {
        return minted;
    }
    let text = format!("stream.subscribe:stream:{}/*/*", claims.tenant.as_str());
    let mut grants = claims.permissions.iter();
    let Some(widest) = grants.find(|grant| grant.to_string() == text).cloned() else {
        return minted;
    };
    claims.permissions.retain(|grant| {
        grant.action != Action::StreamSubscribe
            || *grant == widest
            || !widest.object.holds(&grant.object)
    });
    mint(key, &claims)
}

#[cfg(test)]
mod tests {
    use felix_auth::{Audience, KeySet, Resource, verify};

    use super::*;

    #[test]
    fn a_viewer_with_many_migrated_rules_still_gets_a_token_with_the_same_rights() {
        let own = (0..300).flat_map(|number| {
            ["stream.subscribe", "group.consume"]
                .map(|action| format!("{action}:stream:t/n/s{number}"))
        });
        let grants = own.chain(["stream.subscribe:stream:t/*/*".to_owned()]);
        let grants = grants.map(|text| text.parse().unwrap()).collect();
        let tenant: TenantId = "t".parse().unwrap();
        let at = TimeMs(1_000_000);
        let audience = Audience::Broker;
        let claims = Claims::new(tenant.clone(), "p".into(), audience, (at, 60), grants);
        let key = SigningKey::generate().unwrap();

        let token = mint_to_fit(&key, claims).unwrap();

        let keys = KeySet::new([key.public()]);
        let principal = verify(&token, &tenant, audience, &keys, at).unwrap();
        for (stream, may_consume) in [("s299", true), ("other", false)] {
            let group = Resource::Group {
                tenant: "t",
                namespace: "n",
                stream,
                group: "g",
            };
            let rights = &principal.permissions;
            assert!(rights.allows_seeing_group(&group));
            assert_eq!(rights.allows(Action::GroupConsume, &group), may_consume);
        }
    }
}
