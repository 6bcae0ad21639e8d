//! Renews the hosts' certificates, and applies changes to their shared names and their authority.
//!
//! [`felix_meta::Certificates`] decides the steps of a rotation. This module does only the work that needs a private
//! key.

use felix_controlplane::WriteFailed;
use felix_meta::http::{CertificateChange, CertificateStatus};
use felix_meta::installation::MEMBER_PREFIX;
use felix_meta::{Catalogue, CertificateCommand, Command, Decision, HostRecord};
use felix_model::{NodeId, Remedy};
use serde::{Deserialize, Serialize};

use crate::address::{Address, Name, port};
use crate::certificates::{self, PublicKey, Terms, key_file};
use crate::client::call;
use crate::failure::Failure;
use crate::member::Member;
use crate::token::fingerprint;

/// A host's periodic report on its certificate. The reply holds a new certificate if the terms have changed.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) public_key: PublicKey,
    /// The version of the terms that the host has saved.
    pub(crate) saved: u64,
    /// The version of the terms that all of the host's servers have loaded.
    pub(crate) served: u64,
    /// Asks for a new certificate even if the terms are unchanged.
    pub(crate) renew: bool,
}

/// A new certificate, and the terms on which it was issued.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Renewal {
    pub(crate) terms: Terms,
    pub(crate) certificate: String,
}

impl Member {
    /// Handles another host's report, or this host's own if `other` is `None`.
    pub(crate) async fn take_report(
        &self,
        other: Option<&NodeId>,
        report: &Report,
    ) -> Result<Option<Renewal>, Failure> {
        let catalogue = self.authority().catalogue();
        let name = other.unwrap_or(&self.settings.name);
        let address = match other {
            Some(name) => self.address_of_broker(&catalogue, name)?,
            None => self.settings.address.clone(),
        };
        let record = HostRecord {
            address: address.to_string(),
            version: report.served,
        };
        let mut commands = vec![CertificateCommand::Report(name.clone(), record)];
        if other.is_some() {
            commands.push(CertificateCommand::Enrol(
                name.clone(),
                report.public_key.to_text(),
            ));
        }
        for command in commands.into_iter().map(Command::Certificates) {
            // Most reports change nothing. Check that locally first, to avoid a call to the other members.
            if let Ok(Decision::Change(_)) = catalogue.decide(&command) {
                self.authority().submit(command).await?;
            }
        }
        let terms = self.terms()?;
        if terms.version < report.saved {
            return Err(Failure::unavailable("this member has not caught up yet"));
        }
        if terms.version == report.saved && !report.renew {
            return Ok(None);
        }
        let member = other.is_none().then_some(self.number);
        let certificate = terms.issue(&self.home, &report.public_key, &address, member)?;
        Ok(Some(Renewal { terms, certificate }))
    }

    /// The shared names, the authorities, and the hosts that have yet to act on the last change.
    pub(crate) async fn describe_certificates(&self) -> Result<CertificateStatus, Failure> {
        let catalogue = self.catalogue().await?;
        let certificates = catalogue.certificates().ok_or_else(not_finalized)?;
        let rotation = certificates.rotation.as_ref();
        let behind = catalogue.hosts_behind(certificates);
        Ok(CertificateStatus {
            names: certificates.names.clone(),
            authority: fingerprint(&certificates.signer.pem),
            rotation: rotation.map(|rotation| rotation.step),
            next_authority_pem: certificates.next().map(|next| next.pem.clone()),
            waiting_for: behind.iter().map(ToString::to_string).collect(),
        })
    }

    pub(crate) async fn apply(&self, change: CertificateChange) -> Result<(), Failure> {
        let catalogue = self.catalogue().await?;
        let certificates = catalogue.certificates().ok_or_else(not_finalized)?;
        let command = match change {
            CertificateChange::Names { add, remove } => {
                let shared = |text: &String| self.shared_name(&catalogue, &text.parse()?);
                let add = add.iter().map(shared).collect::<Result<_, _>>()?;
                let remove = remove
                    .iter()
                    .map(|name| name.to_ascii_lowercase())
                    .collect();
                CertificateCommand::ChangeNames { add, remove }
            }
            // The operator may repeat a command that was interrupted.
            CertificateChange::BeginRotation {} if certificates.rotation.is_some() => return Ok(()),
            CertificateChange::BeginRotation {} => {
                let id = felix_auth::random_id().map_err(Failure::failed)?;
                let id = id.chars().take(8).collect();
                CertificateCommand::Begin(certificates::create_authority(&self.home, id)?)
            }
            CertificateChange::FinishRotation {} => CertificateCommand::Finish,
            CertificateChange::CancelRotation {} => {
                let next = certificates.next().map(|next| next.id.clone());
                CertificateCommand::Cancel(next.unwrap_or_default())
            }
        };
        let changes_trust = !matches!(command, CertificateCommand::ChangeNames { .. });
        self.change_certificates(command).await?;
        match changes_trust {
            true => self.end_invitations().await,
            false => Ok(()),
        }
    }

    pub(crate) async fn change_certificates(
        &self,
        command: CertificateCommand,
    ) -> Result<(), Failure> {
        match self
            .authority()
            .submit(Command::Certificates(command))
            .await
        {
            Err(WriteFailed::Refused(why)) => Err(Failure::conflict("conflict", why.to_string())),
            outcome => Ok(outcome.map(drop)?),
        }
    }

    /// Returns the key of a rotation's new authority, for another member.
    pub(crate) fn next_key(&self, id: &str) -> Result<Option<String>, Failure> {
        let catalogue = self.authority().catalogue();
        let next = catalogue.certificates().and_then(|all| all.next());
        if next.is_none_or(|next| next.id != id) {
            return Err(Failure::conflict(
                "conflict",
                "no rotation to this authority is in progress",
            ));
        }
        let file = key_file(id);
        let key = self
            .home
            .path(&file)
            .exists()
            .then(|| self.home.read(&file));
        key.transpose()
    }

    /// Fetches the key of a rotation's new authority. Cancels the rotation if the only member that had the key was
    /// replaced.
    pub(crate) async fn fetch_next_key(&self) -> Result<(), Failure> {
        let catalogue = self.authority().catalogue();
        let next = catalogue.certificates().and_then(|all| all.next());
        let Some(next) = next.filter(|next| !self.home.path(&key_file(&next.id)).exists()) else {
            return Ok(());
        };
        let mut failure = None;
        for account in self.accounts().list(&catalogue, MEMBER_PREFIX) {
            if account.display_name == self.settings.name.as_str() {
                continue;
            }
            let fetch = async {
                let address = address_of(&catalogue, &account.display_name)?;
                let request = self.http.post(address.url(port::HOST, "/v1/authority-key"));
                call::<Option<String>>(request.bearer_auth(self.token()?).json(&next.id)).await
            };
            match fetch.await {
                Ok(Some(key)) => return self.home.write(&key_file(&next.id), &key),
                Ok(None) => {}
                Err(error) => failure = Some(error),
            }
        }
        if let Some(failure) = failure {
            return Err(failure);
        }
        tracing::error!(
            "no member has the new authority's key, so the rotation is cancelled; begin it again"
        );
        self.change_certificates(CertificateCommand::Cancel(next.id.clone()))
            .await
    }

    /// The address to put in the certificate of a host that is not a member. Fails if `name` is a member or the address
    /// belongs to another host. An operator can mint a token for any broker, and could otherwise get a certificate that
    /// impersonates such a host.
    fn address_of_broker(&self, catalogue: &Catalogue, name: &NodeId) -> Result<Address, Failure> {
        if self.member_named(catalogue, name).is_some() {
            let message = format!("{name} is a member, and issues its own certificate");
            return Err(Failure::refused("forbidden", message));
        }
        let address = address_of(catalogue, name.as_str())?;
        self.check_address(catalogue, name, &address)?;
        Ok(address)
    }

    /// Refuses a shared name that is one host's address, because every host could then impersonate that host.
    fn shared_name(&self, catalogue: &Catalogue, name: &Name) -> Result<String, Failure> {
        let hosts = catalogue.certificates().into_iter();
        let hosts = hosts.flat_map(|certificates| certificates.hosts.values());
        let addresses = hosts.filter_map(|host| host.address.parse::<Address>().ok());
        let mut taken = addresses.chain([self.settings.address.loopback()]);
        match taken.any(|address| address.name == *name) {
            true => Err(Failure::conflict(
                "address_in_use",
                format!("{name} is the address of a single host, so hosts cannot share it"),
            )),
            false => Ok(name.to_string()),
        }
    }
}

/// The address with which a host was admitted. Older releases did not record it, so this falls back to the address that
/// the host's broker registered.
pub(crate) fn address_of(catalogue: &Catalogue, name: &str) -> Result<Address, Failure> {
    let hosts = catalogue.certificates().map(|all| &all.hosts);
    let admitted = hosts.and_then(|hosts| Some(&hosts.get(name)?.address));
    let registered = || Some(&catalogue.cluster().broker_named(name)?.spec.client_addr);
    let address = admitted.or_else(registered);
    address.ok_or_else(|| Failure::unknown_host(name))?.parse()
}

fn not_finalized() -> Failure {
    let message = Remedy::Finalize.to_string();
    Failure::conflict("not_finalized", message)
}
