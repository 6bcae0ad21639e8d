//! Invites and admits hosts. It runs on every member of the control plane.
//!
//! Its state is service accounts in the catalogue, so that all members agree on it:
//!
//! | account | display name | meaning |
//! |---|---|---|
//! | `join-ID` | says which host it replaces, if any | an invitation; deleting it succeeds only once |
//! | `member-N` | the host's name | reserves member N, and administers the cluster from that host |

use std::sync::Arc;
use std::time::Duration;

use felix_auth::{Audience, Secret, ServiceCredential, TENANT_ADMIN_ROLE, random_id};
use felix_controlplane::{Authority, ControlPlane, DevTokens, WriteFailed};
use felix_meta::http::{DevTokenSpec, TokenAnswer};
use felix_meta::{
    Catalogue, Command, Grouping, Policy, RevokedKind, ServiceAccountRecord, ServiceKey,
    service_principal,
};
use felix_model::{NodeId, TenantId, TimeMs};
use serde::{Deserialize, Serialize};

use crate::certificates::{self, PublicKey};
use crate::client::{self, call, control_plane, send};
use crate::failure::Failure;
use crate::home::{self, Address, Home, Settings};
use crate::token::{JoinToken, fingerprint};

const MEMBERS: usize = 3;
const INVITATION: &str = "join-";
const MEMBER: &str = "member-";
const REPLACES: &str = "Replaces ";
const OPERATOR_ROLE: &str = "role:operator";
const OPERATOR_ACTIONS: [&str; 6] = [
    "tenant.manage",
    "node.view",
    "node.manage",
    "audit.view",
    "session.manage",
    "quota.manage",
];

/// A host's request to join. It has no `Debug`, because it holds a secret.
#[derive(Serialize, Deserialize)]
pub(crate) struct Application {
    pub(crate) token: String,
    pub(crate) name: NodeId,
    pub(crate) address: Address,
    pub(crate) public_key: PublicKey,
}

/// What an admitted host is given.
#[derive(Serialize, Deserialize)]
pub(crate) struct Grant {
    /// A replacement takes the name of the lost host, and with it its place in every replica set.
    pub(crate) name: NodeId,
    pub(crate) certificate: String,
    pub(crate) role: Role,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Role {
    Member {
        number: u64,
        ca_key: String,
        admin_key: String,
    },
    Broker(TokenAnswer),
}

#[derive(Debug)]
pub(crate) struct Registrar {
    home: Home,
    settings: Settings,
    authority: Authority,
    tokens: DevTokens,
    http: reqwest::Client,
}

impl Registrar {
    /// The control plane cannot shut down until this is dropped.
    pub(crate) fn new(
        home: &Home,
        settings: &Settings,
        control_plane: &ControlPlane,
    ) -> Result<Self, Failure> {
        Ok(Self {
            home: home.clone(),
            settings: settings.clone(),
            authority: control_plane.authority().clone(),
            tokens: control_plane.dev_tokens(),
            http: client::trusting(&home.read(home::CA)?)?,
        })
    }

    /// Makes this host the only member, and returns its administrator's key. The members and invitations of a restored
    /// catalogue are deleted.
    pub(crate) async fn found(&self) -> Result<String, Failure> {
        for action in OPERATOR_ACTIONS {
            let policy = Policy {
                subject: OPERATOR_ROLE.into(),
                object: "cluster:*".into(),
                action: action.into(),
            };
            self.authority
                .submit(Command::AddPolicy(self.tenant(), policy))
                .await?;
        }
        let catalogue = self.catalogue().await?;
        for account in self
            .accounts(&catalogue, MEMBER)
            .chain(self.accounts(&catalogue, INVITATION))
        {
            self.delete_account(&account.name).await?;
        }
        for broker in catalogue.cluster().brokers() {
            self.revoke_broker(&broker.spec.node_id).await?;
        }
        self.create_account(&member_account(1), self.settings.name.as_str())
            .await?;
        self.make_administrator(1).await
    }

    /// Returns the command with which one host can join.
    pub(crate) async fn invite(
        &self,
        replaces: Option<&NodeId>,
        life: Duration,
    ) -> Result<String, Failure> {
        let catalogue = self.catalogue().await?;
        if let Some(name) = replaces {
            self.check_lost(&catalogue, name)?;
        }
        let expired = |account: &&ServiceAccountRecord| {
            !account.keys.is_empty() && !account.keys.iter().any(is_valid)
        };
        for account in self.accounts(&catalogue, INVITATION).filter(expired) {
            self.delete_account(&account.name).await?;
        }
        let account = format!("{INVITATION}{}", random_id().map_err(Failure::failed)?);
        let purpose = replaces.map_or_else(
            || "Adds a host".to_owned(),
            |name| format!("{REPLACES}{name}"),
        );
        self.create_account(&account, &purpose).await?;
        let expires = TimeMs(now().0.saturating_add(life.as_secs().saturating_mul(1000)));
        let token = JoinToken {
            fingerprint: fingerprint(&self.home.read(home::CA)?),
            key: self.add_key(&account, Some(expires)).await?,
        };
        Ok(format!(
            "felixctl cluster join {} {}",
            self.settings.address,
            token.to_text()
        ))
    }

    /// Admits a host. Everything is checked before the invitation is spent, so a refusal changes nothing.
    pub(crate) async fn admit(&self, application: Application) -> Result<Grant, Failure> {
        let Application {
            token,
            name,
            address,
            public_key,
        } = application;
        let catalogue = self.catalogue().await?;
        let invitation = self
            .invitation(&catalogue, &token.parse()?)
            .ok_or_else(bad_token)?;
        let lost: Option<NodeId> = invitation
            .display_name
            .strip_prefix(REPLACES)
            .and_then(|name| name.parse().ok());
        match &lost {
            Some(lost) => self.check_lost(&catalogue, lost)?,
            None if self.is_known(&catalogue, &name) => {
                let message = format!(
                    "the cluster has a host named {name}; choose another --name, or use `felixctl cluster invite --replace {name}`"
                );
                return Err(Failure::conflict("name_in_use", message));
            }
            None => {}
        }
        let name = lost.clone().unwrap_or(name);
        check_address(&catalogue, &name, &address)?;
        if !self.delete_account(&invitation.name).await? {
            return Err(bad_token());
        }
        // A number is never used twice, so the lost member's account stays until the new one exists.
        let lost_member = lost
            .as_ref()
            .and_then(|lost| self.member_named(&catalogue, lost));
        if let Some(lost) = &lost {
            self.expel(lost, lost_member).await?;
        }
        let member = self.reserve_member(&name, lost_member).await?;
        if let Some(number) = lost_member {
            self.delete_account(&member_account(number)).await?;
        }
        let role = match member {
            Some(number) => Role::Member {
                number,
                ca_key: self.home.read(home::CA_KEY)?,
                admin_key: self.make_administrator(number).await?,
            },
            None => Role::Broker(self.credential(&name).await?),
        };
        tracing::info!(%name, %address, member, "a host was admitted");
        let certificate = certificates::issue(&self.home, &public_key, &address, member)?;
        Ok(Grant {
            name,
            certificate,
            role,
        })
    }

    /// A new credential for the broker of a host.
    pub(crate) async fn credential(&self, name: &NodeId) -> Result<TokenAnswer, Failure> {
        let request = self
            .http
            .post(control_plane(&format!("/v1/nodes/{name}/credential")));
        call(request.bearer_auth(self.token()?)).await
    }

    /// Renews the certificate of a host that is no member.
    pub(crate) fn renew(&self, name: &str, key: &PublicKey) -> Result<String, Failure> {
        let catalogue = self.authority.catalogue();
        let broker = catalogue.cluster().broker_named(name);
        let address = broker.and_then(|broker| Address::of_endpoint(&broker.spec.client_addr));
        certificates::issue(
            &self.home,
            key,
            &address.ok_or_else(|| unknown_host(name))?,
            None,
        )
    }

    fn invitation<'a>(
        &self,
        catalogue: &'a Catalogue,
        token: &JoinToken,
    ) -> Option<&'a ServiceAccountRecord> {
        let accounts = &catalogue
            .tenant(self.settings.tenant.as_str())?
            .service_accounts;
        let (account, key) = accounts.find_key(&token.key.key_id)?;
        let fits = token.key.secret.fits(Some(&key.secret_sha256))
            && token.key.tenant == self.settings.tenant;
        (fits && is_valid(key) && !account.disabled && account.name.starts_with(INVITATION))
            .then_some(account)
    }

    fn check_lost(&self, catalogue: &Catalogue, name: &NodeId) -> Result<(), Failure> {
        if !self.is_known(catalogue, name) {
            return Err(unknown_host(name.as_str()));
        }
        let broker = catalogue.cluster().broker_named(name.as_str());
        if broker.is_some_and(|broker| broker.is_live()) {
            return Err(Failure::conflict(
                "host_is_live",
                format!("{name} is running; stop it before you replace it"),
            ));
        }
        Ok(())
    }

    fn is_known(&self, catalogue: &Catalogue, name: &NodeId) -> bool {
        catalogue.cluster().broker_named(name.as_str()).is_some()
            || self.member_named(catalogue, name).is_some()
    }

    fn member_named(&self, catalogue: &Catalogue, name: &NodeId) -> Option<u64> {
        let mut accounts = self.accounts(catalogue, MEMBER);
        accounts
            .find(|account| account.display_name == name.as_str())
            .and_then(member_number)
    }

    /// Takes away a lost host's vote and its broker's credential.
    async fn expel(&self, name: &NodeId, member: Option<u64>) -> Result<(), Failure> {
        if let Some(number) = member {
            let request = self
                .http
                .delete(control_plane(&format!("/v1/controlplane/members/{number}")));
            match send(request.bearer_auth(self.token()?)).await {
                Err(failure) if failure.status != reqwest::StatusCode::NOT_FOUND => {
                    return Err(failure);
                }
                Ok(_) | Err(_) => {}
            }
        }
        self.revoke_broker(name).await
    }

    async fn revoke_broker(&self, name: &NodeId) -> Result<(), Failure> {
        let now_ms = now();
        let command = Command::Revoke {
            tenant_id: self.tenant(),
            kind: RevokedKind::Principal,
            id: format!("node:{name}"),
            not_before_ms: now_ms,
            reason: "the host was replaced".into(),
            now_ms,
        };
        Ok(self.authority.submit(command).await.map(drop)?)
    }

    /// The next member's number, unless there are enough members.
    async fn reserve_member(
        &self,
        name: &NodeId,
        lost: Option<u64>,
    ) -> Result<Option<u64>, Failure> {
        // Each lost race means that another host became a member.
        for _ in 0..=MEMBERS {
            let catalogue = self.catalogue().await?;
            let numbers: Vec<u64> = self
                .accounts(&catalogue, MEMBER)
                .filter_map(member_number)
                .collect();
            if numbers
                .iter()
                .filter(|number| Some(**number) != lost)
                .count()
                >= MEMBERS
            {
                return Ok(None);
            }
            let next = numbers
                .iter()
                .max()
                .map_or(1, |last| last.saturating_add(1));
            match self
                .create_account(&member_account(next), name.as_str())
                .await
            {
                Ok(true) => return Ok(Some(next)),
                Ok(false) | Err(WriteFailed::Refused(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(Failure::failed(
            "no service account can be created for a new member",
        ))
    }

    async fn make_administrator(&self, member: u64) -> Result<String, Failure> {
        let account = member_account(member);
        for role in [TENANT_ADMIN_ROLE, OPERATOR_ROLE] {
            let grouping = Grouping {
                user: service_principal(&account),
                role: role.into(),
            };
            self.authority
                .submit(Command::AddGrouping(self.tenant(), grouping))
                .await?;
        }
        Ok(self.add_key(&account, None).await?.to_text())
    }

    async fn add_key(
        &self,
        account: &str,
        expires_at_ms: Option<TimeMs>,
    ) -> Result<ServiceCredential, Failure> {
        let credential = ServiceCredential {
            tenant: self.tenant(),
            key_id: random_id().map_err(Failure::failed)?,
            secret: Secret::generate().map_err(Failure::failed)?,
        };
        let key = ServiceKey {
            key_id: credential.key_id.clone(),
            secret_sha256: credential.secret.digest(),
            created_at_ms: now(),
            expires_at_ms,
        };
        let command = Command::AddServiceKey {
            tenant_id: self.tenant(),
            name: account.into(),
            key,
        };
        self.authority.submit(command).await?;
        Ok(credential)
    }

    /// Whether this call created it.
    async fn create_account(&self, name: &str, display_name: &str) -> Result<bool, WriteFailed> {
        let command = Command::CreateServiceAccount {
            tenant_id: self.tenant(),
            name: name.into(),
            display_name: display_name.into(),
        };
        Ok(self.authority.submit(command).await?.is_some())
    }

    /// Whether this call deleted it.
    async fn delete_account(&self, name: &str) -> Result<bool, WriteFailed> {
        let command = Command::DeleteServiceAccount {
            tenant_id: self.tenant(),
            name: name.into(),
            now_ms: now(),
        };
        match self.authority.submit(command).await {
            Err(WriteFailed::Refused(_)) => Ok(false),
            outcome => outcome.map(|_| true),
        }
    }

    fn accounts<'a>(
        &self,
        catalogue: &'a Catalogue,
        prefix: &'a str,
    ) -> impl Iterator<Item = &'a ServiceAccountRecord> + use<'a> {
        let tenant = catalogue.tenant(self.settings.tenant.as_str());
        let accounts = tenant
            .into_iter()
            .flat_map(|tenant| tenant.service_accounts.iter());
        accounts
            .map(|(_, account)| &**account)
            .filter(move |account| account.name.starts_with(prefix))
    }

    /// A short-lived token of this member's account, for routes of the control plane.
    fn token(&self) -> Result<String, Failure> {
        let spec = DevTokenSpec {
            principal: service_principal(&member_account(self.settings.member.unwrap_or_default())),
            audience: Some(Audience::ControlPlane.name().into()),
            ..DevTokenSpec::default()
        };
        let answer = self.tokens.mint(&self.settings.tenant, &spec);
        Ok(answer.map_err(Failure::failed)?.felix_token)
    }

    async fn catalogue(&self) -> Result<Arc<Catalogue>, Failure> {
        let confirmed = self.authority.confirmed().await;
        confirmed.map_err(|error| Failure::unavailable(error.to_string()))
    }

    fn tenant(&self) -> TenantId {
        self.settings.tenant.clone()
    }
}

pub(crate) fn now() -> TimeMs {
    TimeMs(felix_process::unix_ms())
}

fn check_address(catalogue: &Catalogue, name: &NodeId, address: &Address) -> Result<(), Failure> {
    let endpoint = address.with_port(home::port::CLIENTS);
    let mut specs = catalogue.cluster().brokers().map(|broker| &broker.spec);
    match specs.find(|spec| spec.node_id != *name && spec.client_addr == endpoint) {
        Some(other) => {
            let message = format!(
                "{address} is the address of {}; give another --address",
                other.node_id
            );
            Err(Failure::conflict("address_in_use", message))
        }
        None => Ok(()),
    }
}

fn is_valid(key: &ServiceKey) -> bool {
    key.expires_at_ms.is_some_and(|expires| expires > now())
}

fn member_account(number: u64) -> String {
    format!("{MEMBER}{number}")
}

fn member_number(account: &ServiceAccountRecord) -> Option<u64> {
    account.name.strip_prefix(MEMBER)?.parse().ok()
}

fn bad_token() -> Failure {
    Failure::refused(
        "bad_join_token",
        "the token is wrong, used or expired; get another with `felixctl cluster invite`",
    )
}

fn unknown_host(name: &str) -> Failure {
    Failure::invalid(format!(
        "the cluster has no host named {name}; `felixctl broker ls` lists them"
    ))
}
