//! Invites empty pods, and keeps the chart's Secrets current. Every member does this, and the first write wins.

use std::sync::Arc;
use std::time::Duration;

use felix_auth::ServiceCredential;
use felix_meta::http::CertificateChange;
use felix_meta::{Catalogue, Command, Grouping, service_principal};
use felix_model::{NodeId, Remedy};
use serde::Deserialize;
use serde_json::json;
use tokio::time::sleep;

use super::{FORMED, INVITATION, Pod, REQUEST, WaitLog};
use crate::accounts::{new_key, now};
use crate::address::{Address, port};
use crate::client::call;
use crate::failure::Failure;
use crate::member::Member;

const INTERVAL: Duration = Duration::from_secs(5);
const INVITATION_SECONDS: u64 = 120;
const BACKUP_ACCOUNT: &str = "kubernetes-backup";

impl Pod {
    pub(super) async fn publish(self: Arc<Self>, member: Arc<Member>) {
        let [mut pods, mut names, mut authority, mut backup] = <[WaitLog; 4]>::default();
        loop {
            let outcome = self.answer_pods(&member).await;
            pods.note("cannot invite empty pods yet", outcome);
            let outcome = self.share_names(&member).await;
            names.note(
                "cannot add the Service's names to the certificates yet",
                outcome,
            );
            let outcome = self.publish_authority(&member).await;
            authority.note("cannot publish the CA certificate yet", outcome);
            if self.options.backup_key {
                let outcome = self.publish_backup_key(&member).await;
                backup.note("cannot publish a key for backups yet", outcome);
            }
            sleep(INTERVAL).await;
        }
    }

    async fn answer_pods(&self, member: &Member) -> Result<(), Failure> {
        let secret = self.kubernetes.secret("cluster").await?;
        let mut changes = Vec::new();
        let mut outcome = Ok(());
        if !secret.data.contains_key(FORMED) {
            changes.push((FORMED.to_owned(), Some("true".to_owned())));
        }
        for (key, address) in &secret.data {
            let Some(pod) = key.strip_suffix(REQUEST) else {
                continue;
            };
            match invite(member, pod, address).await {
                Ok(command) => {
                    changes.extend([(key.clone(), None), (format!("{pod}{INVITATION}"), command)]);
                }
                Err(failure) => outcome = Err(failure),
            }
        }
        if !changes.is_empty() {
            let changes = changes.iter();
            let changes: Vec<_> = changes.map(|(key, to)| (&**key, to.as_deref())).collect();
            self.kubernetes.change(&secret, &changes).await?;
        }
        outcome
    }

    /// Adds any configured shared names that the cluster's certificates lack.
    async fn share_names(&self, member: &Member) -> Result<(), Failure> {
        let shared = member.terms()?.names;
        let wanted = self.options.shared_name.iter();
        let mut add: Vec<String> = wanted.map(ToString::to_string).collect();
        add.retain(|name| !shared.contains(name));
        if add.is_empty() {
            return Ok(());
        }
        let remove = Vec::new();
        member.apply(CertificateChange::Names { add, remove }).await
    }

    async fn publish_authority(&self, member: &Member) -> Result<(), Failure> {
        let secret = self.kubernetes.secret("ca").await?;
        // Wait for an up-to-date catalogue, so that a lagging or partitioned member cannot publish old certificates.
        member.catalogue().await?;
        let trusted = member.terms()?.trusted_pem;
        if secret.data.get("ca.crt") != Some(&trusted) {
            let change = [("ca.crt", Some(trusted.as_str()))];
            self.kubernetes.change(&secret, &change).await?;
        }
        Ok(())
    }

    /// Puts a new backup key in the Secret if the Secret has no valid key, and then removes the backup account's other
    /// keys.
    async fn publish_backup_key(&self, member: &Member) -> Result<(), Failure> {
        let secret = self.kubernetes.secret("backup").await?;
        let catalogue = member.catalogue().await?;
        let accounts = member.accounts();
        let installation = catalogue
            .installation()
            .ok_or_else(|| Failure::conflict("not_finalized", Remedy::Finalize.to_string()))?;
        let account = installation.service_accounts.get(BACKUP_ACCOUNT);
        let keys = account.iter().flat_map(|account| &account.keys);
        let mut unused: Vec<String> = keys.map(|key| key.key_id.clone()).collect();
        let published = secret.data.get("key");
        let published = published.and_then(|text| ServiceCredential::from_text(text).ok());
        if published.is_some_and(|key| unused.contains(&key.key_id)) {
            return Ok(());
        }
        accounts.create(BACKUP_ACCOUNT, "The backup job").await?;
        let grouping = Grouping {
            user: service_principal(BACKUP_ACCOUNT),
            role: "role:backup".into(),
        };
        let grant = Command::AddGrouping(accounts.tenant.clone(), grouping);
        member.authority().submit(grant).await?;
        let key = new_key(&accounts.tenant)?;
        accounts.add_key(BACKUP_ACCOUNT, &key, None).await?;
        let text = key.to_text();
        let change = [("key", Some(text.as_str()))];
        let written = self.kubernetes.change(&secret, &change).await;
        if !matches!(written, Ok(true)) {
            unused = vec![key.key_id];
        }
        for key_id in unused {
            let removal = Command::RemoveServiceKey {
                tenant_id: accounts.tenant.clone(),
                name: BACKUP_ACCOUNT.into(),
                key_id,
                now_ms: now(),
            };
            member.authority().submit(removal).await?;
        }
        written.map(drop)
    }
}

/// Returns the join command for a pod, or `None` if the pod's host is still considered live. If that host has in fact
/// just stopped, the pod asks again later.
async fn invite(member: &Member, pod: &str, address: &str) -> Result<Option<String>, Failure> {
    #[derive(Deserialize)]
    struct Invited {
        command: String,
    }
    let catalogue = member.catalogue().await?;
    let name: NodeId = pod.parse().map_err(Failure::failed)?;
    let name = host_at(&catalogue, &address.parse()?).unwrap_or(name);
    let broker = catalogue.cluster().broker_named(name.as_str());
    if name == member.settings.name || broker.is_some_and(|broker| broker.is_live()) {
        return Ok(None);
    }
    // Scaling down removes the last pods, so only the first ones become members.
    let is_first = ["-0", "-1", "-2"].iter().any(|end| pod.ends_with(end));
    let body = match member.is_known(&catalogue, &name) {
        true => json!({ "ttl_seconds": INVITATION_SECONDS, "replace": name }),
        false if is_first => json!({ "ttl_seconds": INVITATION_SECONDS }),
        false => json!({ "ttl_seconds": INVITATION_SECONDS, "role": "broker" }),
    };
    // Invite through this host's HTTP route, so that the invitation is authorised and audited.
    let own = member.settings.address.loopback();
    let request = member.http.post(own.url(port::HOST, "/v1/invitations"));
    let invited: Invited = call(request.bearer_auth(member.token()?).json(&body)).await?;
    tracing::info!(pod, "invited an empty pod");
    Ok(Some(invited.command))
}

/// Finds the name of the host at `address`. An operator may have given the host a different name from its pod's.
fn host_at(catalogue: &Catalogue, address: &Address) -> Option<NodeId> {
    let endpoint = address.with_port(port::CLIENTS);
    let mut specs = catalogue.cluster().brokers().map(|broker| &broker.spec);
    let spec = specs.find(|spec| spec.client_addr == endpoint);
    spec.map(|spec| spec.node_id.clone())
}
