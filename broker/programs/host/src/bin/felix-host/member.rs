//! Gives a member host access to its own control plane: the catalogue, accounts and tokens.
//!
//! `registrar` admits hosts with it, `challenge` signs them in, `rotation` manages their certificates, and `migration`
//! moves an upgraded cluster's hosts into the installation's tenant.

use std::sync::Arc;

use felix_auth::Audience;
use felix_controlplane::{Authority, ControlPlane, Installation};
use felix_meta::http::{DevTokenSpec, TokenAnswer};
use felix_meta::{Catalogue, installation, service_principal};
use felix_model::{NodeId, TenantId};

use crate::accounts::{Accounts, member_account};
use crate::address::Address;
use crate::certificates::Terms;
use crate::challenge::Challenges;
use crate::client;
use crate::failure::Failure;
use crate::home::{self, Home, Settings};

/// A member's handle to its control plane. The control plane cannot shut down until the handle is dropped.
#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) home: Home,
    pub(crate) settings: Settings,
    pub(crate) number: u64,
    pub(crate) installation: Installation,
    pub(crate) http: reqwest::Client,
    pub(crate) challenges: Challenges,
    installation_id: TenantId,
}

impl Member {
    pub(crate) fn new(
        home: &Home,
        settings: &Settings,
        control_plane: &ControlPlane,
    ) -> Result<Self, Failure> {
        Ok(Self {
            home: home.clone(),
            settings: settings.clone(),
            number: settings.member.unwrap_or_default(),
            installation: control_plane.installation(),
            http: client::trusting_file(&home.path(home::CA))?,
            challenges: Challenges::default(),
            installation_id: installation::TENANT.parse().map_err(Failure::failed)?,
        })
    }

    pub(crate) const fn authority(&self) -> &Authority {
        self.installation.authority()
    }

    /// The catalogue with every write that any member has acknowledged.
    pub(crate) async fn catalogue(&self) -> Result<Arc<Catalogue>, Failure> {
        let confirmed = self.authority().confirmed().await;
        confirmed.map_err(|error| Failure::unavailable(error.to_string()))
    }

    /// The addresses of the other hosts, as far as this member knows them.
    pub(crate) fn other_hosts(&self) -> Vec<Address> {
        let catalogue = self.authority().catalogue();
        let specs = catalogue.cluster().brokers().map(|broker| &broker.spec);
        let others = specs.filter(|spec| spec.node_id != self.settings.name);
        others
            .filter_map(|it| it.client_addr.parse().ok())
            .collect()
    }

    /// The hosts' accounts. They are in the installation's tenant if it exists, otherwise in the applications'
    /// tenant.
    pub(crate) fn accounts(&self) -> Accounts<'_> {
        let mut accounts = self.old_accounts();
        if self.authority().catalogue().installation().is_some() {
            accounts.tenant = self.installation_id.clone();
        }
        accounts
    }

    /// The accounts of the applications' tenant, where older releases kept the hosts' accounts.
    pub(crate) fn old_accounts(&self) -> Accounts<'_> {
        Accounts {
            authority: self.authority(),
            tenant: self.settings.tenant.clone(),
        }
    }

    /// Returns the certificate terms from the catalogue or from the saved file, whichever are newer. The file can be
    /// newer just after a start, while this member's catalogue catches up.
    pub(crate) fn terms(&self) -> Result<Terms, Failure> {
        let saved = Terms::saved(&self.home)?;
        let catalogue = self.authority().catalogue();
        let newer = catalogue.certificates();
        let newer = newer.filter(|certificates| certificates.version > saved.version);
        Ok(newer.map_or(saved, Terms::of))
    }

    /// A new credential for the broker of a host.
    pub(crate) async fn credential(&self, name: &NodeId) -> Result<TokenAnswer, Failure> {
        self.catalogue().await?;
        let tenant = &self.settings.tenant;
        let credential = self.installation.node_credential(tenant, name).await;
        credential.map_err(|error| Failure::unavailable(error.to_string()))
    }

    /// A short-lived token of this member's account, for the control plane and other hosts.
    pub(crate) fn token(&self) -> Result<String, Failure> {
        self.token_for(service_principal(&member_account(self.number)))
    }

    /// A short-lived token without a session, for a principal among the hosts' accounts.
    pub(crate) fn token_for(&self, principal: String) -> Result<String, Failure> {
        let spec = DevTokenSpec {
            principal,
            audience: Some(Audience::ControlPlane.name().into()),
            ..DevTokenSpec::default()
        };
        let answer = self.installation.token(&self.accounts().tenant, &spec);
        Ok(answer.map_err(Failure::failed)?.felix_token)
    }
}
