//! Applies identity events to a tenant.

use std::sync::Arc;

use felix_model::TimeMs;

use super::{RevocationRecord, RevokedKind, ServiceAccountRecord, service_principal};
use crate::catalogue::TenantEntry;
use crate::event::Event;
use crate::shared::SharedSet;

impl TenantEntry {
    /// Whether a principal is a disabled service account. Nodes know this too.
    #[must_use]
    pub fn is_disabled(&self, principal: &str) -> bool {
        principal.strip_prefix("sa:").is_some_and(|name| {
            let account = self.service_accounts.get(name);
            account.is_some_and(|it| it.disabled) || self.disabled_accounts.contains(name)
        })
    }

    /// Applies an identity event, and ignores any other.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "`apply_service` handles the other events"
    )]
    pub(crate) fn apply_identity(&mut self, event: &Event) {
        match event {
            Event::IssuerSet { issuer, .. } => {
                self.issuers.insert(issuer.issuer.clone(), issuer.clone());
            }
            Event::IssuerRemoved {
                issuer,
                revocations,
                ..
            } => {
                self.issuers.remove(issuer);
                self.sessions
                    .end_where(|session| session.issuer.as_deref() == Some(issuer));
                self.add_revocations(revocations);
            }
            Event::PrincipalRecorded { principal, .. } => {
                let id = principal.principal_id.clone();
                self.principals.insert(id, principal.clone());
            }
            Event::SessionOpened { .. }
            | Event::SessionRefreshed { .. }
            | Event::SessionEnded { .. }
            | Event::SessionsExpired { .. } => self.apply_session(event),
            Event::Revoked {
                revocation,
                revocations,
                ..
            } => {
                self.end_revoked(revocation);
                self.revocations.add(revocation);
                self.add_revocations(revocations);
            }
            Event::QuotaSet { scope, limits, .. } => self.quotas.set(scope, *limits),
            Event::QuotaRemoved { scope, .. } => self.quotas.remove(scope),
            Event::Withheld { revocations, .. } => self.add_revocations(revocations),
            _ => self.apply_service(event),
        }
    }

    /// Adds the revocations that a change causes.
    pub(crate) fn add_revocations(&mut self, revocations: &[RevocationRecord]) {
        revocations
            .iter()
            .for_each(|revocation| self.revocations.add(revocation));
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the caller passes only session events"
    )]
    fn apply_session(&mut self, event: &Event) {
        match event {
            Event::SessionOpened {
                session,
                principal,
                ended,
                revocations,
                ..
            } => {
                ended.iter().for_each(|id| self.sessions.end(id));
                self.sessions.open(session.clone());
                if let Some(principal) = principal {
                    let id = principal.principal_id.clone();
                    self.principals.insert(id, principal.clone());
                }
                self.add_revocations(revocations);
            }
            Event::SessionRefreshed {
                session_id,
                generation,
                secret_sha256,
                refreshed_at_ms,
                expires_at_ms,
                ..
            } => self.sessions.change(session_id, |session| {
                session.generation = *generation;
                session.secret_sha256.clone_from(secret_sha256);
                session.refreshed_at_ms = *refreshed_at_ms;
                session.expires_at_ms = *expires_at_ms;
            }),
            Event::SessionEnded {
                session_id,
                revocations,
                ..
            } => {
                self.sessions.end(session_id);
                self.add_revocations(revocations);
            }
            Event::SessionsExpired {
                before_ms, only, ..
            } => self.expire(*before_ms, only),
            _ => {}
        }
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the callers handle the other events"
    )]
    fn apply_service(&mut self, event: &Event) {
        match event {
            Event::ServiceAccountCreated { account, .. } => {
                self.service_accounts.insert(account.clone());
            }
            Event::ServiceAccountDeleted {
                name, revocations, ..
            } => {
                self.service_accounts.remove(name);
                self.disabled_accounts.remove(name);
                self.forget_rules_of(&service_principal(name));
                self.end_sessions_of_account(name);
                self.add_revocations(revocations);
            }
            Event::ServiceAccountDisabled {
                name,
                disabled,
                revocations,
                ..
            } => {
                self.change_account(name, |account| account.disabled = *disabled);
                if *disabled && self.service_accounts.get(name).is_none() {
                    self.disabled_accounts.insert(name.clone());
                } else {
                    self.disabled_accounts.remove(name);
                }
                if *disabled {
                    self.end_sessions_of_account(name);
                }
                self.add_revocations(revocations);
            }
            Event::ScramChanged {
                name,
                mechanism,
                credential,
                revocations,
                ..
            } => {
                if self.service_accounts.get(name).is_none() {
                    self.service_accounts
                        .insert(ServiceAccountRecord::new(name, name));
                }
                self.change_account(name, |account| {
                    let credentials = &mut account.scram.credentials;
                    match credential {
                        Some(credential) => {
                            credentials.insert(mechanism.clone(), credential.clone())
                        }
                        None => credentials.remove(mechanism),
                    };
                });
                self.add_revocations(revocations);
            }
            Event::ScramLoggedIn {
                name,
                nonce,
                expires_at_ms,
                at_ms,
                ..
            } => self.change_account(name, |account| {
                account.scram.use_nonce(nonce, *expires_at_ms, *at_ms);
            }),
            Event::ServiceKeyAdded { name, key, .. } => {
                self.change_account(name, |account| account.keys.push(key.clone()));
            }
            Event::ServiceKeyRemoved {
                name,
                key_id,
                revocations,
                ..
            } => {
                self.change_account(name, |account| {
                    account.keys.retain(|key| key.key_id != *key_id);
                });
                self.end_sessions_of_account(name);
                self.add_revocations(revocations);
            }
            _ => {}
        }
    }

    fn change_account(&mut self, name: &str, change: impl FnOnce(&mut ServiceAccountRecord)) {
        self.service_accounts.change(name, change);
    }

    fn end_sessions_of_account(&mut self, name: &str) {
        let of_account: Vec<String> = self
            .sessions
            .of(&service_principal(name))
            .map(|session| session.session_id.clone())
            .collect();
        of_account.iter().for_each(|id| self.sessions.end(id));
    }

    /// Removes a principal's rules and roles, so that a later account of the same name does not inherit them.
    fn forget_rules_of(&mut self, principal: &str) {
        if self.groupings.iter().any(|one| one.user == principal) {
            let kept: SharedSet<_> = self
                .groupings
                .iter()
                .filter(|one| one.user != principal)
                .cloned()
                .collect();
            self.groupings = Arc::new(kept);
        }
        if self.policies.iter().any(|one| one.subject == principal) {
            let kept: SharedSet<_> = self
                .policies
                .iter()
                .filter(|one| one.subject != principal)
                .cloned()
                .collect();
            self.policies = Arc::new(kept);
        }
    }

    /// Ends the sessions that an explicit revocation covers, so that their principals must authenticate again.
    fn end_revoked(&mut self, revocation: &RevocationRecord) {
        match revocation.kind {
            RevokedKind::Principal => self.sessions.end_of(&revocation.id),
            RevokedKind::Session => self.sessions.end(&revocation.id),
            RevokedKind::Issuer => self
                .sessions
                .end_where(|session| session.issuer.as_deref() == Some(&revocation.id)),
            RevokedKind::Tenant => self.sessions.end_where(|_| true),
            RevokedKind::Token | RevokedKind::Role => {}
        }
    }

    fn expire(&mut self, before: TimeMs, only: &[String]) {
        let only = std::collections::BTreeSet::from_iter(only);
        self.sessions.end_where(|session| {
            session.expires_at_ms <= before
                && (only.is_empty() || only.contains(&session.session_id))
        });
    }
}
