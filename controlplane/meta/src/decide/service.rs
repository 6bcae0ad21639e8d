//! Decides commands about service accounts.

use std::sync::Arc;

use felix_model::{TenantId, TimeMs};

use super::identity::{new_revocation, taken, with_cutoffs};
use super::{Decision, Refused, check_limit, same_or_conflict};
use crate::catalogue::{Catalogue, TenantEntry};
use crate::check;
use crate::command::Command;
use crate::event::Event;
use crate::identity::{
    RevocationRecord, RevokedKind, ScramCredential, ServiceAccountRecord, ServiceKey,
    service_principal,
};
use crate::limits::{KEYS_PER_SERVICE_ACCOUNT_MAX, SERVICE_ACCOUNTS_PER_TENANT_MAX};
use crate::lookup::{Kind, Missing};

impl Catalogue {
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "`decide_session` handles the other commands"
    )]
    pub(super) fn decide_service(&self, command: &Command) -> Result<Decision, Refused> {
        match command {
            Command::CreateServiceAccount {
                tenant_id,
                name,
                display_name,
            } => self.create_account(tenant_id, name, display_name),
            Command::DeleteServiceAccount {
                tenant_id,
                name,
                now_ms,
            } => {
                let entry = self.find_tenant(tenant_id.as_ref())?;
                let revocations =
                    match self.has_moved(tenant_id.as_str(), find_account(entry, name)?) {
                        true => Vec::new(),
                        false => account_revocations(
                            entry,
                            tenant_id,
                            name,
                            "the account was deleted",
                            *now_ms,
                        ),
                    };
                Ok(Decision::Change(Event::ServiceAccountDeleted {
                    tenant_id: tenant_id.clone(),
                    name: name.clone(),
                    revocations,
                }))
            }
            Command::DisableServiceAccount {
                tenant_id,
                name,
                disabled,
                now_ms,
            } => self.disable_account(tenant_id, name, *disabled, *now_ms),
            Command::AddServiceKey {
                tenant_id,
                name,
                key,
            } => self.add_service_key(tenant_id, name, key),
            Command::RemoveServiceKey {
                tenant_id,
                name,
                key_id,
                now_ms,
            } => self.remove_service_key(tenant_id, name, key_id, *now_ms),
            Command::SetScram {
                tenant_id,
                name,
                mechanism,
                credential,
                now_ms,
            } => self.set_scram(tenant_id, name, mechanism, credential.as_ref(), *now_ms),
            Command::UseScramNonce {
                tenant_id,
                name,
                nonce,
                expires_at_ms,
                now_ms,
            } => {
                let account = find_account(self.find_tenant(tenant_id.as_ref())?, name)?;
                let used = &account.scram.used_nonces;
                if expires_at_ms <= now_ms || used.contains(&(*expires_at_ms, nonce.clone())) {
                    return Err(Missing::new(Kind::ScramNonce, nonce).into());
                }
                Ok(Decision::Change(Event::ScramLoggedIn {
                    tenant_id: tenant_id.clone(),
                    name: name.clone(),
                    nonce: nonce.clone(),
                    expires_at_ms: *expires_at_ms,
                    at_ms: *now_ms,
                }))
            }
            other => self.decide_session(other),
        }
    }

    fn create_account(
        &self,
        tenant: &TenantId,
        name: &str,
        display_name: &str,
    ) -> Result<Decision, Refused> {
        check::account_name(name)?;
        check::display_name(display_name)?;
        let entry = self.find_tenant(tenant.as_ref())?;
        if let Some(held) = entry.service_accounts.get(name) {
            let alike = held.display_name == display_name;
            return same_or_conflict(alike, Kind::ServiceAccount, name);
        }
        check_limit(
            "service accounts",
            entry.service_accounts.len(),
            SERVICE_ACCOUNTS_PER_TENANT_MAX,
        )?;
        Ok(Decision::Change(Event::ServiceAccountCreated {
            tenant_id: tenant.clone(),
            account: ServiceAccountRecord::new(name, display_name),
        }))
    }

    fn set_scram(
        &self,
        tenant: &TenantId,
        name: &str,
        mechanism: &str,
        credential: Option<&ScramCredential>,
        now: TimeMs,
    ) -> Result<Decision, Refused> {
        check::account_name(name)?;
        let entry = self.find_tenant(tenant.as_ref())?;
        let account = entry.service_accounts.get(name);
        let held = account.and_then(|account| account.scram.credentials.get(mechanism));
        if held == credential {
            let missing = || Missing::new(Kind::ScramCredential, name).into();
            return held.map(|_| Decision::Unchanged).ok_or_else(missing);
        }
        if account.is_none() {
            let accounts = entry.service_accounts.len();
            check_limit(
                "service accounts",
                accounts,
                SERVICE_ACCOUNTS_PER_TENANT_MAX,
            )?;
        }
        let reason = "a password was changed or removed";
        let revocations = held.map(|_| account_revocations(entry, tenant, name, reason, now));
        Ok(Decision::Change(Event::ScramChanged {
            tenant_id: tenant.clone(),
            name: name.to_owned(),
            mechanism: mechanism.to_owned(),
            credential: credential.cloned(),
            revocations: revocations.unwrap_or_default(),
        }))
    }

    fn disable_account(
        &self,
        tenant: &TenantId,
        name: &str,
        disabled: bool,
        now: TimeMs,
    ) -> Result<Decision, Refused> {
        let entry = self.find_tenant(tenant.as_ref())?;
        if find_account(entry, name)?.disabled == disabled {
            return Ok(Decision::Unchanged);
        }
        let revocations = match disabled {
            true => account_revocations(entry, tenant, name, "the account was disabled", now),
            false => Vec::new(),
        };
        Ok(Decision::Change(Event::ServiceAccountDisabled {
            tenant_id: tenant.clone(),
            name: name.to_owned(),
            disabled,
            revocations,
        }))
    }

    fn add_service_key(
        &self,
        tenant: &TenantId,
        name: &str,
        key: &ServiceKey,
    ) -> Result<Decision, Refused> {
        check::service_key(key)?;
        let entry = self.find_tenant(tenant.as_ref())?;
        let account = find_account(entry, name)?;
        if entry.service_accounts.find_key(&key.key_id).is_some() {
            return Err(taken(Kind::ServiceKey, &key.key_id));
        }
        check_limit(
            "keys in this service account",
            account.keys.len(),
            KEYS_PER_SERVICE_ACCOUNT_MAX,
        )?;
        Ok(Decision::Change(Event::ServiceKeyAdded {
            tenant_id: tenant.clone(),
            name: name.to_owned(),
            key: key.clone(),
        }))
    }

    fn remove_service_key(
        &self,
        tenant: &TenantId,
        name: &str,
        key_id: &str,
        now: TimeMs,
    ) -> Result<Decision, Refused> {
        let entry = self.find_tenant(tenant.as_ref())?;
        let account = find_account(entry, name)?;
        if !account.keys.iter().any(|key| key.key_id == key_id) {
            return Err(Missing::new(Kind::ServiceKey, key_id).into());
        }
        Ok(Decision::Change(Event::ServiceKeyRemoved {
            tenant_id: tenant.clone(),
            name: name.to_owned(),
            key_id: key_id.to_owned(),
            revocations: account_revocations(entry, tenant, name, "a key was removed", now),
        }))
    }
}

pub(super) fn find_account<'a>(
    entry: &'a TenantEntry,
    name: &str,
) -> Result<&'a Arc<ServiceAccountRecord>, Missing> {
    entry
        .service_accounts
        .get(name)
        .ok_or_else(|| Missing::new(Kind::ServiceAccount, name))
}

fn account_revocations(
    entry: &TenantEntry,
    tenant: &TenantId,
    name: &str,
    reason: &str,
    now: TimeMs,
) -> Vec<RevocationRecord> {
    let principal = service_principal(name);
    let one = new_revocation(RevokedKind::Principal, &principal, reason, now);
    with_cutoffs(entry, tenant, vec![one], now)
}
