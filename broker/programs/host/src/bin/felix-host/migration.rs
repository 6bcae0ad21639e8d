//! Moves the hosts of an upgraded cluster out of the applications' tenant, once `cluster finalize` allows it.
//!
//! Every member runs all steps until nothing is left, and each step can be repeated. So the migration finishes by
//! itself after any interruption. Each member migrates its own key, and all other keys are dropped. Brokers move
//! their sessions at their next refresh.

use felix_auth::{Object, ServiceCredential};
use felix_meta::installation::{INVITATION_PREFIX, MEMBER_PREFIX, NODE_PREFIX};
use felix_meta::{
    Catalogue, CertificateAuthority, CertificateCommand, Command, Policy, SAFE_DEFAULTS,
    service_principal,
};
use felix_model::Remedy;

use crate::accounts::{OLD_OPERATOR_ROLE, member_account, new_key, now};
use crate::certificates::Terms;
use crate::failure::Failure;
use crate::home;
use crate::member::Member;

impl Member {
    /// Whether the installation has its tenant, and the applications' tenant has no rights on the cluster.
    pub(crate) fn is_separate(&self, catalogue: &Catalogue) -> bool {
        catalogue.installation().is_some() && self.old_rules(catalogue).is_empty()
    }

    /// Whether this member has migration work left, which includes replacing a key that was removed.
    pub(crate) fn is_migrating(&self, catalogue: &Catalogue) -> bool {
        let features = catalogue.cluster().enabled_features();
        (features.contains(SAFE_DEFAULTS) || catalogue.installation().is_some())
            && !(self.is_separate(catalogue) && self.has_key(catalogue))
    }

    /// Creates the installation's tenant and copies the hosts' accounts and rules into it. Their rights in the
    /// applications' tenant keep working meanwhile.
    pub(crate) async fn copy_hosts(&self) -> Result<(), Failure> {
        self.installation.create().await.map_err(Failure::failed)?;
        let catalogue = self.catalogue().await?;
        let accounts = self.accounts();
        if catalogue.certificates().is_none() {
            let terms = Terms::saved(&self.home)?;
            let id = terms.signer;
            let pem = terms.trusted_pem;
            let create = CertificateCommand::Create(CertificateAuthority { id, pem }, terms.names);
            self.change_certificates(create).await?;
        }
        if !self.has_key(&catalogue) {
            self.add_own_key(&catalogue).await?;
        }
        if self.is_separate(&catalogue) {
            return Ok(());
        }
        // A member that is down keeps its number, and migrates its key when it returns.
        for account in self.old_accounts().list(&catalogue, MEMBER_PREFIX) {
            let name = &account.name;
            let host = &account.display_name;
            accounts.create(name, host).await?;
        }
        let is_of_broker = |rule: &&Policy| {
            let name = rule.subject.strip_prefix(NODE_PREFIX);
            name.is_some_and(|name| catalogue.cluster().broker_named(name).is_some())
        };
        for rule in self.old_rules(&catalogue).iter().filter(is_of_broker) {
            let command = Command::AddPolicy(accounts.tenant.clone(), rule.clone());
            self.authority().submit(command).await?;
        }
        Ok(())
    }

    /// Whether any running member has yet to migrate its key. Finishing the migration now would lock out that member's
    /// administrator.
    pub(crate) fn awaits_keys(&self, catalogue: &Catalogue) -> bool {
        let members = self.accounts().list(catalogue, MEMBER_PREFIX);
        members.iter().any(|account| {
            let broker = catalogue.cluster().broker_named(&account.display_name);
            account.keys.is_empty() && broker.is_some_and(|broker| broker.is_live())
        })
    }

    /// Removes hosts, invitations and every right on the cluster from the applications' tenant. The rules are
    /// removed last, because their presence marks the migration as unfinished.
    pub(crate) async fn remove_old_hosts(&self) -> Result<(), Failure> {
        let catalogue = self.catalogue().await?;
        let old = self.old_accounts();
        if self.is_separate(&catalogue) {
            return Ok(());
        }
        for prefix in [MEMBER_PREFIX, INVITATION_PREFIX] {
            for account in old.list(&catalogue, prefix) {
                old.delete(&account.name).await?;
            }
        }
        let entry = catalogue.tenant(old.tenant.as_str());
        let groupings = entry.iter().flat_map(|entry| entry.groupings.iter());
        let groupings = groupings.filter(|grouping| grouping.role == OLD_OPERATOR_ROLE);
        let mut removals: Vec<Command> = groupings
            .map(|grouping| Command::RemoveGrouping(old.tenant.clone(), grouping.clone(), now()))
            .collect();
        let rules = self.old_rules(&catalogue).into_iter();
        removals.extend(rules.map(|rule| Command::RemovePolicy(old.tenant.clone(), rule, now())));
        for removal in removals {
            match self.authority().submit(removal).await {
                // The entry was deleted with its account, or another member removed it.
                Err(felix_controlplane::WriteFailed::Refused(_)) => {}
                outcome => drop(outcome?),
            }
        }
        tracing::info!("moved the hosts' accounts out of the tenant {}", old.tenant);
        Ok(())
    }

    /// The rules about the cluster and its brokers in the applications' tenant.
    fn old_rules(&self, catalogue: &Catalogue) -> Vec<Policy> {
        let is_about_cluster = |rule: &&Policy| {
            let object = rule.object.parse::<Object>();
            object.is_ok_and(|object| object.tenant().is_none())
        };
        let entry = catalogue.tenant(self.settings.tenant.as_str());
        let rules = entry.into_iter().flat_map(|entry| entry.policies.iter());
        rules.filter(is_about_cluster).cloned().collect()
    }

    /// Adds the key in `admin.key` to this member's account in the installation's tenant. If the migration is over and
    /// the account has its role but no key, an administrator removed the key. In that case a new key is generated.
    async fn add_own_key(&self, catalogue: &Catalogue) -> Result<(), Failure> {
        let accounts = self.accounts();
        let account = member_account(self.number);
        let principal = service_principal(&account);
        let entry = catalogue.installation();
        let has_role =
            entry.is_some_and(|entry| entry.groupings.iter().any(|one| one.user == principal));
        if has_role && self.is_separate(catalogue) {
            let key = new_key(&self.settings.tenant)?;
            self.home.write(home::ADMIN_KEY, &key.to_text())?;
            tracing::warn!(
                "the host has a new administrator's key; {}",
                Remedy::SaveContext
            );
        }
        let key = ServiceCredential::from_text(self.home.read(home::ADMIN_KEY)?.trim());
        let key = key.map_err(|_| Failure::failed("admin.key does not hold a key"))?;
        accounts
            .create(&account, self.settings.name.as_str())
            .await?;
        accounts.make_administrator(self.number, &key).await
    }

    fn has_key(&self, catalogue: &Catalogue) -> bool {
        let accounts = catalogue
            .installation()
            .map(|entry| &entry.service_accounts);
        let account = accounts.and_then(|accounts| accounts.get(&member_account(self.number)));
        account.is_some_and(|account| !account.keys.is_empty())
    }
}
