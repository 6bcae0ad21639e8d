//! Sets up an empty pod as a host: it joins the cluster, or creates one.
//!
//! Only pod 0 creates a cluster, and only if the Secret has no `formed` mark and all future members have empty volumes.
//! If the volumes are lost, the mark prevents a second cluster. If the Secret is lost, the data on the volumes prevents
//! it. Members set the mark before they invite a pod, so a half-created cluster has no other hosts and can be created
//! again.

use std::time::Duration;

use felix_model::Remedy;
use tokio::net::lookup_host;
use tokio::time::sleep;

use super::{FORMED, INVITATION, Pod, REQUEST, WaitLog};
use crate::address::port;
use crate::failure::Failure;
use crate::home::{self, Home};
use crate::setup::{self, NewHost};

const INTERVAL: Duration = Duration::from_secs(1);
/// Marks a directory in which this module has started to create a cluster.
const FOUNDING: &str = "founding";
/// Marks that a member's `felixctl` context was saved, so that later starts do not overwrite an operator's changes.
const CONTEXT_SAVED: &str = "context-saved";

impl Pod {
    /// Returns once the host is set up. An operator may also set it up by hand, such as after a restore.
    pub(super) async fn enrol(&self, home: &Home) {
        let mut waiting = WaitLog::default();
        while !home.path(home::SETTINGS).exists() {
            let outcome = Box::pin(self.try_enrol(home)).await;
            waiting.note("this pod is not in a cluster yet", outcome);
            sleep(INTERVAL).await;
        }
        if home.path(home::ADMIN_KEY).exists() && !home.path(CONTEXT_SAVED).exists() {
            save_context(home).await;
        }
    }

    async fn try_enrol(&self, home: &Home) -> Result<(), Failure> {
        // A host cannot change its address after joining, so first check that the address resolves.
        let address = &self.options.address;
        if let Err(error) = lookup_host(address.with_port(port::HOST)).await {
            return Err(Failure::unavailable(format!(
                "its address {address} is not in DNS ({error}); if that lasts, correct clusterDomain or external.domain"
            )));
        }
        let options = &self.options;
        let secret = self.kubernetes.secret("cluster").await?;
        let release = &options.release;
        let name = &options.name;
        let request = format!("{name}{REQUEST}");
        let invitation = format!("{name}{INVITATION}");
        if let Some(command) = secret.data.get(&invitation) {
            // Remove the invitation first, so that the pod requests a new one after any failure.
            let removal = [(invitation.as_str(), None)];
            if self.kubernetes.change(&secret, &removal).await? {
                self.join(home, command).await?;
            }
            return Ok(());
        }
        let address = address.to_string();
        if secret.data.get(&request) != Some(&address) {
            let asking = [(request.as_str(), Some(address.as_str()))];
            return self.kubernetes.change(&secret, &asking).await.map(drop);
        }
        if secret.data.contains_key(FORMED) {
            return Err(Failure::unavailable(format!(
                "the Secret {release}-cluster records a cluster, so this pod waits for a \
                 member's invitation; if most members have lost their volumes, restore a \
                 backup, or delete that Secret to abandon the cluster"
            )));
        }
        if options.founders == 0 {
            let message = format!(
                "waiting for a member, or for you to {} in one pod",
                Remedy::FoundCluster
            );
            return Err(Failure::unavailable(message));
        }
        let mut founders = (0..options.founders).map(|index| format!("{release}-{index}"));
        match founders.find(|pod| !secret.data.contains_key(&format!("{pod}{REQUEST}"))) {
            Some(pod) => Err(Failure::unavailable(format!(
                "waiting for {pod} to start, because its volume may hold a cluster"
            ))),
            None if name.as_str() == format!("{release}-0") => self.found(home).await,
            None => Ok(()),
        }
    }

    async fn found(&self, home: &Home) -> Result<(), Failure> {
        let ledger = home.path(home::CONTROL_PLANE);
        if ledger.exists() && !home.path(FOUNDING).exists() || home.path(home::RESTORED).exists() {
            let message = format!(
                "the volume holds a backup or an unfinished setup; {} in this pod",
                Remedy::FoundCluster
            );
            return Err(Failure::conflict("not_empty", message));
        }
        home.write(FOUNDING, "")?;
        if ledger.exists() {
            // This fails if an operator is setting up the directory, or has set it up meanwhile.
            let _lock = setup::begin(home, &[home::BROKER])?;
            std::fs::remove_dir_all(ledger)?;
        }
        let names = &self.options.shared_name;
        Box::pin(setup::create(home, self.new_host(), None, names)).await?;
        std::fs::remove_file(home.path(FOUNDING))?;
        tracing::info!("founded a new cluster");
        Ok(())
    }

    async fn join(&self, home: &Home, command: &str) -> Result<(), Failure> {
        let mut words = command.rsplit(' ');
        let token = words.next().unwrap_or_default().parse()?;
        let member = words.next().unwrap_or_default().parse()?;
        let settings = Box::pin(setup::apply(home, member, &token, self.new_host(), None)).await?;
        tracing::info!(member = settings.member, "joined the cluster");
        Ok(())
    }

    fn new_host(&self) -> NewHost {
        NewHost {
            address: Some(self.options.address.clone()),
            name: Some(self.options.name.clone()),
            zone: self.options.zone.clone(),
        }
    }
}

/// Lets `kubectl exec` run `felixctl` as the administrator, as on a host that was set up by hand.
async fn save_context(home: &Home) {
    let mut command = std::process::Command::new("felixctl");
    command.args(["cluster", "connect"]);
    command.env("FELIX_HOST_DIR", home.path(""));
    let status = tokio::task::spawn_blocking(move || command.status()).await;
    let is_saved = matches!(status, Ok(Ok(status)) if status.success());
    if !is_saved || home.write(CONTEXT_SAVED, "").is_err() {
        tracing::warn!(
            "cannot save a context for felixctl; {} in this pod",
            Remedy::SaveContext
        );
    }
}
