//! Decides commands that open and end sessions.

use felix_model::{TenantId, TimeMs};

use super::identity::{new_principal, new_revocation, taken, with_cutoffs};
use super::service::find_account;
use super::{Conflict, Decision, Refused};
use crate::catalogue::{Catalogue, TenantEntry};
use crate::check::{self, Invalid};
use crate::command::Command;
use crate::event::Event;
use crate::identity::{PrincipalRecord, RevokedKind, SessionRecord, service_principal};
use crate::limits::{
    SESSION_TOKEN_LIFE_MS_MAX, SESSIONS_ENDED_SHARE, SESSIONS_MAX, SESSIONS_PER_PRINCIPAL_MAX,
    SESSIONS_PER_TENANT_MAX, SESSIONS_PER_TENANT_SURE,
};
use crate::lookup::{Kind, Missing};

impl SessionRecord {
    /// When a refresh token that is issued now expires. It lives as long as the previous one, but not beyond `ends`.
    #[must_use]
    pub fn next_expiry(&self, now: TimeMs, ends: Option<TimeMs>) -> TimeMs {
        let life = self.expires_at_ms.0.saturating_sub(self.refreshed_at_ms.0);
        let expires = TimeMs(now.0.saturating_add(life));
        ends.map_or(expires, |ends| ends.min(expires))
    }
}

impl Catalogue {
    /// Decides commands about sessions. The callers have handled all other commands.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the callers handle the other commands"
    )]
    pub(super) fn decide_session(&self, command: &Command) -> Result<Decision, Refused> {
        match command {
            Command::OpenSession {
                tenant_id,
                session,
                principal,
            } => self.open_session(tenant_id, session, principal.as_ref()),
            Command::EndSession {
                tenant_id,
                session_id,
                reason,
                now_ms,
            } => self.end_session(tenant_id, session_id, reason, *now_ms),
            Command::ExpireSessions {
                tenant_id,
                now_ms,
                only,
            } => {
                let entry = self.find_tenant(tenant_id.as_ref())?;
                let mut sessions = entry.sessions.iter();
                if !sessions.any(|session| session.expires_at_ms <= *now_ms) {
                    return Ok(Decision::Unchanged);
                }
                Ok(Decision::Change(Event::SessionsExpired {
                    tenant_id: tenant_id.clone(),
                    before_ms: *now_ms,
                    only: only.clone(),
                }))
            }
            _ => Ok(Decision::Unchanged),
        }
    }

    fn open_session(
        &self,
        tenant: &TenantId,
        session: &SessionRecord,
        principal: Option<&PrincipalRecord>,
    ) -> Result<Decision, Refused> {
        check::session(session)?;
        principal.map_or(Ok(()), check::principal_record)?;
        let entry = self.find_tenant(tenant.as_ref())?;
        check_authenticator(entry, session)?;
        if entry.sessions.get(&session.session_id).is_some() {
            return Err(taken(Kind::Session, &session.session_id));
        }
        let now = session.created_at_ms;
        let mut ended = excess_sessions(entry, &session.principal_id);
        if ended.is_empty() {
            let all = self.tenants().map(|(_, tenant)| tenant.sessions.len());
            ended = stalest_sessions(entry, too_many(entry.sessions.len(), all.sum()), now);
        }
        let revocations: Vec<_> = ended
            .iter()
            .filter(|id| may_have_tokens(entry, id, now))
            .map(|id| new_revocation(RevokedKind::Session, id, "too many sessions", now))
            .collect();
        Ok(Decision::Change(Event::SessionOpened {
            tenant_id: tenant.clone(),
            session: session.clone(),
            principal: principal
                .filter(|principal| new_principal(entry, principal))
                .cloned(),
            revocations: match revocations.is_empty() {
                true => Vec::new(),
                false => with_cutoffs(entry, tenant, revocations, now),
            },
            ended,
        }))
    }

    fn end_session(
        &self,
        tenant: &TenantId,
        session_id: &str,
        reason: &str,
        now: TimeMs,
    ) -> Result<Decision, Refused> {
        check::reason(reason)?;
        let entry = self.find_tenant(tenant.as_ref())?;
        if entry.sessions.get(session_id).is_none() {
            return Err(Missing::new(Kind::Session, session_id).into());
        }
        let one = new_revocation(RevokedKind::Session, session_id, reason, now);
        Ok(Decision::Change(Event::SessionEnded {
            tenant_id: tenant.clone(),
            session_id: session_id.to_owned(),
            reason: reason.to_owned(),
            revocations: with_cutoffs(entry, tenant, vec![one], now),
        }))
    }
}

/// Checks that the session's issuer or service account is still valid. It may have been removed during the sign-in.
fn check_authenticator(entry: &TenantEntry, session: &SessionRecord) -> Result<(), Refused> {
    if let Some(issuer) = &session.issuer
        && !entry.issuers.contains_key(issuer)
    {
        return Err(Missing::new(Kind::Issuer, issuer).into());
    }
    let Some(name) = &session.service_account else {
        return Ok(());
    };
    let account = find_account(entry, name)?;
    if session.principal_id != service_principal(name) {
        let problem = "a service account's session must have that account's principal";
        return Err(Invalid::Contradiction(problem).into());
    }
    if account.disabled {
        return Err(Conflict::AccountDisabled { name: name.clone() }.into());
    }
    Ok(())
}

/// How many sessions a tenant must end before it can open another. `held` counts the tenant's sessions, and `all` those
/// of all tenants.
fn too_many(held: usize, all: usize) -> usize {
    let allowed = match all < SESSIONS_MAX {
        true => SESSIONS_PER_TENANT_MAX,
        false => SESSIONS_PER_TENANT_SURE,
    };
    match held < allowed {
        true => 0,
        false => (held / SESSIONS_ENDED_SHARE).max(1),
    }
}

/// Picks `count` sessions to end: expired ones first, then the least recently refreshed.
fn stalest_sessions(entry: &TenantEntry, count: usize, now: TimeMs) -> Vec<String> {
    if count == 0 {
        return Vec::new();
    }
    let mut held: Vec<(bool, TimeMs, &str)> = entry
        .sessions
        .iter()
        .map(|session| {
            let is_good = session.expires_at_ms > now;
            (is_good, session.refreshed_at_ms, &*session.session_id)
        })
        .collect();
    if count < held.len() {
        held.select_nth_unstable(count);
    }
    let mut ended: Vec<String> = held
        .into_iter()
        .take(count)
        .map(|(_, _, id)| id.to_owned())
        .collect();
    ended.sort_unstable();
    ended
}

/// Whether a token minted for this session may still be valid.
fn may_have_tokens(entry: &TenantEntry, session_id: &str, now: TimeMs) -> bool {
    let session = entry.sessions.get(session_id);
    session.is_some_and(|session| {
        let over = session
            .refreshed_at_ms
            .0
            .saturating_add(SESSION_TOKEN_LIFE_MS_MAX);
        now.0 < over
    })
}

/// The least recently refreshed sessions that must end before a principal can open another.
fn excess_sessions(entry: &TenantEntry, principal: &str) -> Vec<String> {
    let mut held: Vec<(TimeMs, &str)> = entry
        .sessions
        .of(principal)
        .map(|session| (session.refreshed_at_ms, session.session_id.as_str()))
        .collect();
    held.sort_unstable();
    let too_many = (held.len() + 1).saturating_sub(SESSIONS_PER_PRINCIPAL_MAX);
    held.into_iter()
        .take(too_many)
        .map(|(_, id)| id.to_owned())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_tenant_ends_its_own_sessions_and_keeps_its_guaranteed_share() {
        assert_eq!(too_many(SESSIONS_PER_TENANT_MAX - 1, SESSIONS_MAX - 1), 0);
        let share = SESSIONS_PER_TENANT_MAX / SESSIONS_ENDED_SHARE;
        assert_eq!(too_many(SESSIONS_PER_TENANT_MAX, 0), share);
        // Other tenants have used up the overall limit.
        assert_eq!(too_many(SESSIONS_PER_TENANT_SURE - 1, SESSIONS_MAX), 0);
        let sure = SESSIONS_PER_TENANT_SURE;
        assert_eq!(too_many(sure, SESSIONS_MAX), sure / SESSIONS_ENDED_SHARE);
        assert_eq!(too_many(0, 10 * SESSIONS_MAX), 0);
    }
}
