//! Reads and writes the service accounts that hold the members' shared state.
//!
//! | account | display name | meaning |
//! |---|---|---|
//! | `join-ID` | says what it admits | an invitation; deleting it succeeds only once |
//! | `member-N` | the host's name | reserves member N, and administers the cluster from that host |

use felix_auth::{Secret, ServiceCredential, TENANT_ADMIN_ROLE, random_id};
use felix_controlplane::{Authority, WriteFailed};
use felix_meta::installation::{ADMIN_ROLE, MEMBER_PREFIX};
use felix_meta::{
    Catalogue, Command, Grouping, ServiceAccountRecord, ServiceKey, service_principal,
};
use felix_model::{TenantId, TimeMs};

use crate::failure::Failure;

/// The role of a member's account in the applications' tenant, in clusters that have no installation tenant yet.
pub(crate) const OLD_OPERATOR_ROLE: &str = "role:operator";

/// The accounts of one tenant.
pub(crate) struct Accounts<'a> {
    pub(crate) authority: &'a Authority,
    pub(crate) tenant: TenantId,
}

impl Accounts<'_> {
    /// The accounts whose names begin with `prefix`.
    pub(crate) fn list<'c>(
        &self,
        catalogue: &'c Catalogue,
        prefix: &str,
    ) -> Vec<&'c ServiceAccountRecord> {
        let tenant = catalogue.tenant(self.tenant.as_str()).into_iter();
        let accounts = tenant.flat_map(|tenant| tenant.service_accounts.iter());
        let named = accounts.filter(|(name, _)| name.starts_with(prefix));
        named.map(|(_, account)| &**account).collect()
    }

    /// Creates an account. Returns `false` if it already exists.
    pub(crate) async fn create(&self, name: &str, display_name: &str) -> Result<bool, Failure> {
        self.changed(Command::CreateServiceAccount {
            tenant_id: self.tenant.clone(),
            name: name.into(),
            display_name: display_name.into(),
        })
        .await
    }

    /// Deletes an account. Returns `false` if it was already deleted.
    pub(crate) async fn delete(&self, name: &str) -> Result<bool, Failure> {
        self.changed(Command::DeleteServiceAccount {
            tenant_id: self.tenant.clone(),
            name: name.into(),
            now_ms: now(),
        })
        .await
    }

    pub(crate) async fn add_key(
        &self,
        account: &str,
        credential: &ServiceCredential,
        expires_at_ms: Option<TimeMs>,
    ) -> Result<(), Failure> {
        let key = ServiceKey {
            key_id: credential.key_id.clone(),
            secret_sha256: credential.secret.digest(),
            created_at_ms: now(),
            expires_at_ms,
        };
        let command = Command::AddServiceKey {
            tenant_id: self.tenant.clone(),
            name: account.into(),
            key,
        };
        Ok(self.authority.submit(command).await.map(drop)?)
    }

    /// Lets a member's account administer the cluster with `key`. The key is added after the roles, so an account that
    /// has a key is fully set up.
    pub(crate) async fn make_administrator(
        &self,
        member: u64,
        key: &ServiceCredential,
    ) -> Result<(), Failure> {
        let account = member_account(member);
        let catalogue = self.authority.catalogue();
        let roles: &[&str] = match catalogue.is_installation(self.tenant.as_str()) {
            true => &[ADMIN_ROLE],
            false => &[TENANT_ADMIN_ROLE, OLD_OPERATOR_ROLE],
        };
        for role in roles {
            let grouping = Grouping {
                user: service_principal(&account),
                role: (*role).into(),
            };
            let command = Command::AddGrouping(self.tenant.clone(), grouping);
            self.authority.submit(command).await?;
        }
        self.add_key(&account, key, None).await
    }

    /// Returns whether the command changed anything. A refusal only means that another member won the race.
    async fn changed(&self, command: Command) -> Result<bool, Failure> {
        match self.authority.submit(command).await {
            Err(WriteFailed::Refused(_)) => Ok(false),
            outcome => Ok(outcome?.is_some()),
        }
    }
}

/// Generates a service key that names `tenant`. If the key is added to an account of the installation's tenant, it also
/// works in other tenants.
pub(crate) fn new_key(tenant: &TenantId) -> Result<ServiceCredential, Failure> {
    Ok(ServiceCredential {
        tenant: tenant.clone(),
        key_id: random_id().map_err(Failure::failed)?,
        secret: Secret::generate().map_err(Failure::failed)?,
    })
}

pub(crate) fn member_account(number: u64) -> String {
    format!("{MEMBER_PREFIX}{number}")
}

pub(crate) fn member_number(account: &ServiceAccountRecord) -> Option<u64> {
    account.name.strip_prefix(MEMBER_PREFIX)?.parse().ok()
}

pub(crate) fn now() -> TimeMs {
    TimeMs(felix_process::unix_ms())
}
