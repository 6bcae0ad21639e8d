//! Invites and admits hosts. It runs on every member of the control plane.

use std::time::Duration;

use felix_auth::random_id;
use felix_meta::http::TokenAnswer;
use felix_meta::installation::{INVITATION_PREFIX, MEMBER_PREFIX, NODE_PREFIX};
use felix_meta::{
    Catalogue, CertificateAuthority, CertificateCommand, Command, RevokedKind,
    ServiceAccountRecord, ServiceKey, Share,
};
use felix_model::{NodeId, Remedy, TenantId, TimeMs};
use reqwest::StatusCode;
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use crate::accounts::{member_account, member_number, new_key, now};
use crate::address::{Address, port};
use crate::certificates::{DAY, PublicKey, Terms, key_file};
use crate::client::send;
use crate::failure::Failure;
use crate::home;
use crate::member::Member;
use crate::token::{JoinToken, fingerprint};

const MEMBERS: usize = 3;
const INVITATION_DAYS_MAX: u32 = 7;
const CALL_BACK_TIME: Duration = Duration::from_secs(5);
const REMOVAL_RETRY_TIME: Duration = Duration::from_secs(10);
const REMOVAL_RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The kind of host that an invitation admits. It is stored as the display name of the invitation's account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A member, or only a broker if there are enough members by then.
    Member,
    Broker,
    /// The successor of a lost host, in the same role.
    Replace(NodeId),
}

impl Purpose {
    pub(crate) fn text(&self) -> String {
        match self {
            Self::Member => "Adds a host".to_owned(),
            Self::Broker => "Adds a broker".to_owned(),
            Self::Replace(name) => format!("Replaces {name}"),
        }
    }

    fn of(invitation: &ServiceAccountRecord) -> Self {
        let text = &invitation.display_name;
        match text.strip_prefix("Replaces ").map(str::parse) {
            Some(Ok(name)) => Self::Replace(name),
            _ if *text == Self::Member.text() => Self::Member,
            _ => Self::Broker,
        }
    }
}

/// A host's request to join. It has no `Debug`, because it holds a secret.
#[derive(Serialize, Deserialize)]
pub(crate) struct Application {
    pub(crate) token: String,
    pub(crate) name: NodeId,
    pub(crate) address: Address,
    pub(crate) public_key: PublicKey,
    /// Asks the member to test `address` by connecting to it. The joining host listens there during the request.
    #[serde(default)]
    pub(crate) call_back: bool,
    /// The share of a backup that was restored on the host.
    #[serde(default)]
    pub(crate) share: Option<Share>,
    /// Whether the host has the records of the broker `name`, and so must keep that name.
    #[serde(default)]
    pub(crate) keeps_data: bool,
}

/// The certificate and credentials that an admitted host receives.
#[derive(Serialize, Deserialize)]
pub(crate) struct Grant {
    /// The host's name. A replacement takes the lost host's name, and so takes its place in every replica set.
    pub(crate) name: NodeId,
    pub(crate) certificate: String,
    pub(crate) role: Role,
    pub(crate) terms: Terms,
    pub(crate) tenant: TenantId,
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

impl Member {
    /// Makes this host the only member, and returns its administrator's key. The hosts and invitations of a restored
    /// catalogue are deleted.
    pub(crate) async fn found(&self, terms: Terms) -> Result<String, Failure> {
        self.installation.create().await.map_err(Failure::failed)?;
        self.remove_old_hosts().await?;
        let catalogue = self.catalogue().await?;
        let accounts = self.accounts();
        for prefix in [MEMBER_PREFIX, INVITATION_PREFIX] {
            for account in accounts.list(&catalogue, prefix) {
                accounts.delete(&account.name).await?;
            }
        }
        for broker in catalogue.cluster().brokers() {
            self.revoke_broker(&broker.spec.node_id).await?;
        }
        let id = terms.signer;
        let pem = terms.trusted_pem;
        let reset = CertificateCommand::Reset(CertificateAuthority { id, pem }, terms.names);
        self.change_certificates(reset).await?;
        let name = self.settings.name.as_str();
        let key = new_key(&self.settings.tenant)?;
        accounts.create(&member_account(1), name).await?;
        accounts.make_administrator(1, &key).await?;
        Ok(key.to_text())
    }

    /// Whether an invitation with this purpose admits a member, which receives the authority's private key.
    pub(crate) fn makes_member(&self, catalogue: &Catalogue, purpose: &Purpose) -> bool {
        match purpose {
            Purpose::Member => true,
            Purpose::Broker => false,
            Purpose::Replace(name) => self.member_named(catalogue, name).is_some(),
        }
    }

    pub(crate) fn needs_members(&self, catalogue: &Catalogue) -> bool {
        self.accounts().list(catalogue, MEMBER_PREFIX).len() < MEMBERS
    }

    /// Checks the lifetime and purpose of a requested invitation.
    pub(crate) fn check_invitation(
        &self,
        catalogue: &Catalogue,
        purpose: &Purpose,
        life: Duration,
    ) -> Result<(), Failure> {
        if life.is_zero() || life > DAY * INVITATION_DAYS_MAX {
            return Err(Failure::invalid(format!(
                "an invitation must last between one second and {INVITATION_DAYS_MAX} days; give another --ttl"
            )));
        }
        match purpose {
            Purpose::Replace(name) => self.check_lost(catalogue, name),
            Purpose::Member if !self.needs_members(catalogue) => Err(Failure::conflict(
                "enough_members",
                format!("the cluster has {MEMBERS} members; invite a broker, or use --replace"),
            )),
            Purpose::Member | Purpose::Broker => Ok(()),
        }
    }

    /// Returns the command with which one host can join.
    pub(crate) async fn invite(
        &self,
        purpose: &Purpose,
        life: Duration,
    ) -> Result<String, Failure> {
        let catalogue = self.catalogue().await?;
        let accounts = self.accounts();
        for account in accounts.list(&catalogue, INVITATION_PREFIX) {
            if !account.keys.is_empty() && !account.keys.iter().any(is_valid) {
                accounts.delete(&account.name).await?;
            }
        }
        let id = random_id().map_err(Failure::failed)?;
        let account = format!("{INVITATION_PREFIX}{id}");
        accounts.create(&account, &purpose.text()).await?;
        let expires = TimeMs(now().0.saturating_add(life.as_secs().saturating_mul(1000)));
        let token = JoinToken {
            fingerprint: fingerprint(&self.home.read(home::CA)?),
            key: new_key(&accounts.tenant)?,
        };
        accounts
            .add_key(&account, &token.key, Some(expires))
            .await?;
        let join = Remedy::Join {
            member: &self.settings.address.to_string(),
            token: &token.to_text(),
        };
        Ok(join.to_string())
    }

    /// Deletes all invitations. A join token holds a fingerprint of the trusted authorities, so it stops working
    /// when they change.
    pub(crate) async fn end_invitations(&self) -> Result<(), Failure> {
        let catalogue = self.catalogue().await?;
        let accounts = self.accounts();
        for account in accounts.list(&catalogue, INVITATION_PREFIX) {
            accounts.delete(&account.name).await?;
        }
        Ok(())
    }

    /// Admits a host. Everything is checked before the invitation is spent, so a refusal changes nothing.
    pub(crate) async fn admit(&self, application: Application) -> Result<Grant, Failure> {
        let catalogue = self.catalogue().await?;
        let accounts = self.accounts();
        let invitation = self.invitation(&catalogue, &application.token.parse()?);
        let invitation = invitation.ok_or_else(bad_token)?;
        let purpose = Purpose::of(invitation);
        let address = &application.address;
        if application.keeps_data && catalogue.cluster().was_removed(&application.name) {
            return Err(Failure::removed(&application.name));
        }
        if application.keeps_data && purpose != Purpose::Replace(application.name.clone()) {
            let message = format!(
                "--keep-data needs a token that replaces this host; {}",
                Remedy::InviteAgain {
                    host: application.name.as_str()
                }
            );
            return Err(Failure::conflict("wrong_invitation", message));
        }
        let name = self.name_for(&catalogue, &purpose, application.name)?;
        self.check_address(&catalogue, &name, address)?;
        check_share(&catalogue, application.share.as_ref())?;
        if application.call_back {
            check_reachable(address).await?;
        }
        let terms = self.terms()?;
        let ca_key = self.home.read(&key_file(&terms.signer))?;
        if !accounts.delete(&invitation.name).await? {
            return Err(bad_token());
        }
        // Keep the lost member's account until the new one exists. The next number is the highest existing one plus
        // one, and numbers must never be reused.
        let lost_member = self.member_named(&catalogue, &name);
        if let Purpose::Replace(lost) = &purpose {
            self.expel(lost, lost_member).await?;
        }
        let member = match self.makes_member(&catalogue, &purpose) {
            true => self.reserve_member(&name, lost_member).await?,
            false => None,
        };
        if let Some(number) = lost_member {
            accounts.delete(&member_account(number)).await?;
        }
        if catalogue.certificates().is_some() {
            let admit = CertificateCommand::Admit(name.clone(), address.to_string());
            self.change_certificates(admit).await?;
        }
        let role = match member {
            Some(number) => {
                let key = new_key(&self.settings.tenant)?;
                accounts.make_administrator(number, &key).await?;
                Role::Member {
                    number,
                    ca_key,
                    admin_key: key.to_text(),
                }
            }
            None => Role::Broker(self.credential(&name).await?),
        };
        tracing::info!(%name, %address, member, "a host was admitted");
        Ok(Grant {
            certificate: terms.issue(&self.home, &application.public_key, address, member)?,
            name,
            role,
            terms,
            tenant: self.settings.tenant.clone(),
        })
    }

    fn invitation<'a>(
        &self,
        catalogue: &'a Catalogue,
        token: &JoinToken,
    ) -> Option<&'a ServiceAccountRecord> {
        let tenant = self.accounts().tenant;
        let accounts = &catalogue.tenant(tenant.as_str())?.service_accounts;
        let (account, key) = accounts.find_key(&token.key.key_id)?;
        let fits = token.key.secret.fits(Some(&key.secret_sha256)) && token.key.tenant == tenant;
        (fits && is_valid(key) && !account.disabled && account.name.starts_with(INVITATION_PREFIX))
            .then_some(account)
    }

    /// The name that a joining host gets.
    fn name_for(
        &self,
        catalogue: &Catalogue,
        purpose: &Purpose,
        asked: NodeId,
    ) -> Result<NodeId, Failure> {
        if let Purpose::Replace(lost) = purpose {
            return self.check_lost(catalogue, lost).map(|()| lost.clone());
        }
        if self.is_known(catalogue, &asked) {
            let message = format!(
                "the cluster has a host named {asked}; choose another --name, or {}",
                Remedy::InviteAgain {
                    host: asked.as_str()
                }
            );
            return Err(Failure::conflict("name_in_use", message));
        }
        Ok(asked)
    }

    fn check_lost(&self, catalogue: &Catalogue, name: &NodeId) -> Result<(), Failure> {
        if !self.is_known(catalogue, name) && !catalogue.cluster().was_removed(name) {
            return Err(Failure::unknown_host(name.as_str()));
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

    /// Refuses an address whose certificate would let the new host impersonate another host or a member.
    pub(crate) fn check_address(
        &self,
        catalogue: &Catalogue,
        name: &NodeId,
        address: &Address,
    ) -> Result<(), Failure> {
        let endpoint = address.with_port(port::CLIENTS);
        let mut specs = catalogue.cluster().brokers().map(|broker| &broker.spec);
        let other = specs.find(|spec| spec.node_id != *name && spec.client_addr == endpoint);
        let is_loopback = |address: &Address| *address == address.loopback();
        let owner = match other {
            Some(other) => other.node_id.as_str(),
            None if is_loopback(address) && !is_loopback(&self.settings.address) => "every member",
            None => return Ok(()),
        };
        let message = format!("{address} is the address of {owner}; give another --address");
        Err(Failure::conflict("address_in_use", message))
    }

    pub(crate) fn is_known(&self, catalogue: &Catalogue, name: &NodeId) -> bool {
        catalogue.cluster().broker_named(name.as_str()).is_some()
            || self.member_named(catalogue, name).is_some()
    }

    pub(crate) fn member_named(&self, catalogue: &Catalogue, name: &NodeId) -> Option<u64> {
        let mut members = self.accounts().list(catalogue, MEMBER_PREFIX).into_iter();
        let account = members.find(|account| account.display_name == name.as_str());
        account.and_then(member_number)
    }

    /// Removes a lost host from the control plane, and revokes its broker's credential.
    async fn expel(&self, name: &NodeId, member: Option<u64>) -> Result<(), Failure> {
        if let Some(number) = member {
            self.remove_member(number).await?;
        }
        self.revoke_broker(name).await
    }

    /// Waits out another membership change or an election, because the joining host's invitation is already spent.
    async fn remove_member(&self, number: u64) -> Result<(), Failure> {
        let path = format!("/v1/controlplane/members/{number}");
        let deadline = Instant::now() + REMOVAL_RETRY_TIME;
        loop {
            let request = self.http.delete(self.settings.address.control_plane(&path));
            let Err(failure) = send(request.bearer_auth(self.token()?)).await else {
                return Ok(());
            };
            match failure.status {
                StatusCode::NOT_FOUND => return Ok(()),
                StatusCode::SERVICE_UNAVAILABLE if Instant::now() < deadline => {
                    sleep(REMOVAL_RETRY_PAUSE).await;
                }
                _ => return Err(failure),
            }
        }
    }

    /// Revokes a broker's sessions in both the installation's tenant and the applications' tenant. A broker that was
    /// down during the migration still has its session in the applications' tenant.
    pub(crate) async fn revoke_broker(&self, name: &NodeId) -> Result<(), Failure> {
        let mut tenants = vec![self.accounts().tenant, self.old_accounts().tenant];
        tenants.dedup();
        tenants.retain(|tenant| {
            self.authority()
                .catalogue()
                .tenant(tenant.as_str())
                .is_some()
        });
        for tenant_id in tenants {
            let now_ms = now();
            let command = Command::Revoke {
                tenant_id,
                kind: RevokedKind::Principal,
                id: format!("{NODE_PREFIX}{name}"),
                not_before_ms: now_ms,
                reason: "the host was replaced or removed".into(),
                now_ms,
            };
            self.authority().submit(command).await?;
        }
        Ok(())
    }

    /// Reserves and returns the next member number. Returns `None` if there are already enough members.
    async fn reserve_member(
        &self,
        name: &NodeId,
        lost: Option<u64>,
    ) -> Result<Option<u64>, Failure> {
        // An attempt fails only when another host takes the number and becomes a member, so this loop is bounded.
        for _ in 0..=MEMBERS {
            let catalogue = self.catalogue().await?;
            let accounts = self.accounts();
            let members = accounts.list(&catalogue, MEMBER_PREFIX).into_iter();
            let numbers: Vec<u64> = members.filter_map(member_number).collect();
            let others = numbers.iter().filter(|number| Some(**number) != lost);
            if others.count() >= MEMBERS {
                return Ok(None);
            }
            let last = numbers.iter().max();
            let next = last.map_or(1, |last| last.saturating_add(1));
            if accounts
                .create(&member_account(next), name.as_str())
                .await?
            {
                return Ok(Some(next));
            }
        }
        Err(Failure::failed(
            "cannot create a service account for the new member",
        ))
    }
}

/// Refuses a host that would have to be emptied again. By then it would be a member, and its loss could cost the control
/// plane its majority.
fn check_share(catalogue: &Catalogue, share: Option<&Share>) -> Result<(), Failure> {
    let cluster = catalogue.cluster();
    let why = match (share, cluster.missing_shares().as_slice()) {
        (None, []) => return Ok(()),
        (None, missing) => format!(
            "this host has no share of the backup, and the cluster still waits for the shares {missing:?}; restore one here, or join this host after them"
        ),
        (Some(share), _) => match cluster.check_share(share) {
            Ok(()) => return Ok(()),
            Err(conflict) => format!("{conflict}. Empty this host's directory first"),
        },
    };
    Err(Failure::conflict("wrong_share", why))
}

async fn check_reachable(address: &Address) -> Result<(), Failure> {
    let target = address.with_port(port::HOST);
    match timeout(CALL_BACK_TIME, TcpStream::connect(&target)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) | Err(_) => Err(Failure::invalid(format!(
            "the member cannot reach this host at {target}; correct --address or the firewall, and use the same token"
        ))),
    }
}

fn is_valid(key: &ServiceKey) -> bool {
    key.expires_at_ms.is_some_and(|expires| expires > now())
}

fn bad_token() -> Failure {
    Failure::refused(
        "bad_join_token",
        format!("the token is wrong, used or expired; {}", Remedy::Invite),
    )
}
