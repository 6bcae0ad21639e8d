//! Tracks the authority that signs the hosts' certificates, the names in them, and the authority's rotation.
//!
//! Every change gets a new version. Each host reports the version that it serves, and a rotation takes its next step
//! once all hosts serve the current version. A rotation therefore needs no coordinator, and continues after any
//! interruption. Private keys stay on the hosts.

use std::collections::{BTreeMap, BTreeSet};

use felix_model::NodeId;
use serde::{Deserialize, Serialize};

use crate::catalogue::Catalogue;
use crate::cluster::BrokerMode;
use crate::decide::{Conflict, Refused, check_limit};

/// The limit on [`Certificates::names`], the names that appear in every host's certificate.
const NAMES_MAX: usize = 32;

/// The certificates of a cluster's hosts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificates {
    /// Rises with every change that hosts must act on.
    pub version: u64,
    /// The authority that signs new certificates.
    pub signer: CertificateAuthority,
    /// The rotation under way.
    pub rotation: Option<Rotation>,
    /// The names in every host's certificate, such as that of a load balancer.
    pub names: BTreeSet<String>,
    /// The hosts, by name.
    pub hosts: BTreeMap<NodeId, HostRecord>,
    /// The public keys with which hosts sign in, in Base64. Members have none here, because they issue their own tokens.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub keys: BTreeMap<NodeId, String>,
}

/// The public part of a certificate authority.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateAuthority {
    /// The id under which the hosts store the authority's key. It is empty for a cluster's first authority.
    pub id: String,
    pub pem: String,
}

/// A change from one certificate authority to another. Both are trusted until the rotation ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    /// The authority that does not sign. It is the new one at first, and the old one during `Retiring`.
    pub other: CertificateAuthority,
    /// The current step.
    pub step: RotationStep,
}

/// The steps of a rotation, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RotationStep {
    /// The operator is distributing the new authority's certificate to clients.
    Distributing,
    /// The operator has asked to finish the rotation, but some host does not trust the new authority yet.
    Finishing,
    /// The new authority signs, but some host still has a certificate that the old authority signed.
    Retiring,
}

/// One host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostRecord {
    /// The address in its certificate. It is fixed when the host is admitted.
    pub address: String,
    /// The [`Certificates::version`] that the host serves.
    pub version: u64,
}

/// A change to [`Certificates`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CertificateCommand {
    /// Records the first authority and the shared names. Does nothing if an authority exists.
    Create(CertificateAuthority, BTreeSet<String>),
    /// Replaces the authority and forgets all hosts, after a restore. The given names are added to the shared names.
    Reset(CertificateAuthority, BTreeSet<String>),
    /// Adds a host with its address, replacing any host of the same name and forgetting its key.
    Admit(NodeId, String),
    /// Records a host's key. Does nothing if it has one, if its broker is unknown or removed, or until the cluster is
    /// finalized.
    Enrol(NodeId, String),
    /// Forgets a host and its key.
    Forget(NodeId),
    /// Reports the version that a host serves. The address is used only if the host is not known yet.
    Report(NodeId, HostRecord),
    /// Adds shared names and removes others.
    ChangeNames {
        /// The names to add.
        add: BTreeSet<String>,
        /// The names to remove.
        remove: BTreeSet<String>,
    },
    /// Begins a rotation to this authority.
    Begin(CertificateAuthority),
    /// Lets the rotation continue to its end.
    Finish,
    /// Cancels the rotation to the authority with this id.
    Cancel(String),
}

impl Certificates {
    /// The certificates of the trusted authorities.
    pub fn trusted(&self) -> impl Iterator<Item = &str> {
        let other = self.rotation.iter().map(|rotation| &rotation.other);
        let all = [&self.signer].into_iter().chain(other);
        all.map(|authority| authority.pem.as_str())
    }

    /// The trusted certificates as one PEM file.
    #[must_use]
    pub fn trusted_pem(&self) -> String {
        self.trusted().collect()
    }

    /// The new authority of the current rotation, or `None` if there is no rotation or that authority already signs.
    #[must_use]
    pub fn next(&self) -> Option<&CertificateAuthority> {
        let rotation = self.rotation.as_ref()?;
        (rotation.step != RotationStep::Retiring).then_some(&rotation.other)
    }

    fn change(&mut self, command: &CertificateCommand) -> Result<(), Refused> {
        let refuse = |why| Err(Conflict::Certificates(why).into());
        match command {
            CertificateCommand::Create(..) => {}
            CertificateCommand::Reset(signer, names) => {
                self.names.extend(names.iter().cloned());
                self.hosts.clear();
                self.keys.clear();
                self.signer = signer.clone();
                self.rotation = None;
            }
            CertificateCommand::Admit(name, address) => {
                let address = address.clone();
                let version = 0;
                self.hosts
                    .insert(name.clone(), HostRecord { address, version });
                self.keys.remove(name);
            }
            CertificateCommand::Enrol(name, key) => {
                self.keys.entry(name.clone()).or_insert_with(|| key.clone());
            }
            CertificateCommand::Forget(name) => {
                self.hosts.remove(name);
                self.keys.remove(name);
            }
            CertificateCommand::Report(name, report) => {
                let host = self.hosts.entry(name.clone());
                let host = host.or_insert_with(|| report.clone());
                host.version = host.version.max(report.version).min(self.version);
            }
            CertificateCommand::ChangeNames { add, remove } => {
                if !remove.is_subset(&self.names) {
                    return refuse("only a name that the hosts share can be removed");
                }
                self.names = &(&self.names | add) - remove;
                check_limit("shared names", self.names.len(), NAMES_MAX + 1)?;
            }
            CertificateCommand::Begin(_) if self.rotation.is_some() => {
                return refuse("a rotation is under way; finish or cancel it first");
            }
            CertificateCommand::Begin(next) => {
                let other = next.clone();
                let step = RotationStep::Distributing;
                self.rotation = Some(Rotation { other, step });
            }
            CertificateCommand::Finish => match &mut self.rotation {
                None => return refuse("no rotation is under way"),
                Some(rotation) if rotation.step == RotationStep::Distributing => {
                    rotation.step = RotationStep::Finishing;
                }
                Some(_) => {}
            },
            CertificateCommand::Cancel(id) if self.next().is_some_and(|next| next.id == *id) => {
                self.rotation = None;
            }
            CertificateCommand::Cancel(_) if self.rotation.is_some() => {
                return refuse("the new authority signs already, so the rotation must finish");
            }
            CertificateCommand::Cancel(_) => return refuse("no rotation is under way"),
        }
        Ok(())
    }

    /// Takes the next step of a rotation. Call this only when every host serves the current version.
    fn advance(&mut self) {
        let Some(rotation) = &mut self.rotation else {
            return;
        };
        match rotation.step {
            RotationStep::Distributing => return,
            RotationStep::Finishing => {
                std::mem::swap(&mut self.signer, &mut rotation.other);
                rotation.step = RotationStep::Retiring;
            }
            RotationStep::Retiring => self.rotation = None,
        }
        self.version += 1;
    }
}

impl Catalogue {
    /// The hosts' certificates, if the cluster is run by `felix-host`. They are not sent to nodes.
    #[must_use]
    pub fn certificates(&self) -> Option<&Certificates> {
        self.certificates.as_deref()
    }

    /// The hosts that do not serve the current version of `certificates` yet.
    #[must_use]
    pub fn hosts_behind(&self, certificates: &Certificates) -> Vec<&NodeId> {
        let brokers = self.cluster.brokers();
        brokers
            .filter(|broker| broker.mode != BrokerMode::Removed)
            .filter(
                |broker| match certificates.hosts.get(&broker.spec.node_id) {
                    Some(host) => host.version < certificates.version,
                    // A host reports as soon as it starts. So a live broker without a report is not run by a host, and
                    // there is nothing to wait for.
                    None => !broker.is_live(),
                },
            )
            .map(|broker| &broker.spec.node_id)
            .collect()
    }

    /// The key with which a host may sign in.
    #[must_use]
    pub fn host_key(&self, name: &NodeId) -> Option<&str> {
        let key = self.certificates()?.keys.get(name)?;
        (!self.has_left(name)).then_some(key.as_str())
    }

    /// The removed hosts whose keys are not [forgotten](CertificateCommand::Forget) yet.
    pub fn hosts_to_forget(&self) -> impl Iterator<Item = &NodeId> {
        let names = self
            .certificates()
            .into_iter()
            .flat_map(|all| all.keys.keys());
        names.filter(|name| self.has_left(name))
    }

    /// A removed broker that still runs has left only once it has handed its shards over.
    fn has_left(&self, name: &NodeId) -> bool {
        let broker = self.cluster.broker_named(name.as_str());
        broker
            .is_none_or(|it| it.mode == BrokerMode::Removed && self.cluster.moves_left(it.id) == 0)
    }

    /// The certificates after a command, or `None` if it changes nothing.
    pub(crate) fn change_certificates(
        &self,
        command: &CertificateCommand,
    ) -> Result<Option<Certificates>, Refused> {
        if let CertificateCommand::Enrol(name, _) = command
            && (self.certificates().is_none() || self.has_left(name))
        {
            return Ok(None);
        }
        let Some(before) = self.certificates() else {
            let (CertificateCommand::Create(signer, names)
            | CertificateCommand::Reset(signer, names)) = command
            else {
                return Err(Conflict::CertificatesNotFinalized.into());
            };
            check_limit("shared names", names.len(), NAMES_MAX + 1)?;
            return Ok(Some(Certificates {
                version: 1,
                signer: signer.clone(),
                rotation: None,
                names: names.clone(),
                hosts: BTreeMap::new(),
                keys: BTreeMap::new(),
            }));
        };
        let mut after = before.clone();
        after.change(command)?;
        if after.names != before.names || after.trusted_pem() != before.trusted_pem() {
            after.version += 1;
        }
        if self.hosts_behind(&after).is_empty() {
            after.advance();
        }
        Ok((after != *before).then_some(after))
    }
}
