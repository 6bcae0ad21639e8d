//! Gives tokens to hosts that prove their key by signing a challenge. It runs on every member.
//!
//! A challenge has no expiry, so it needs no clock. Signing in writes nothing to the ledger, so a lost answer costs only
//! another attempt.

use std::collections::BTreeMap;
use std::net::IpAddr;

use felix_meta::installation::NODE_PREFIX;
use felix_meta::{Catalogue, CertificateCommand};
use felix_model::NodeId;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use crate::address::{Address, port};
use crate::certificates::PublicKey;
use crate::client::send;
use crate::failure::Failure;
use crate::key_guard::{ANSWER_TIME, KEY_IN_USE, KeyHolder};
use crate::member::Member;
use crate::rotation::address_of;

/// The open challenge of each host. Only a valid proof ends one, so a stranger can neither spoil it nor fill the table.
pub(crate) type Challenges = Mutex<BTreeMap<NodeId, String>>;

/// A host's answer to a challenge.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Proof {
    pub(crate) name: NodeId,
    /// The host that gave the challenge. Otherwise any host could pass a member's challenge on, and use the answer.
    pub(crate) member: Address,
    /// A random id of the signing process.
    pub(crate) process: String,
    pub(crate) signature: Vec<u8>,
}

impl Proof {
    /// The text to sign. Its beginning keeps the signature from passing for one of TLS, which uses the same key.
    pub(crate) fn signed_text(&self, challenge: &str) -> String {
        format!(
            "felix host sign-in\n{}\n{}\n{challenge}\n{}",
            self.name, self.member, self.process
        )
    }

    fn check(&self, catalogue: &Catalogue, challenge: &str) -> Result<(), Failure> {
        let key = catalogue
            .host_key(&self.name)
            .and_then(PublicKey::from_text);
        match key.is_some_and(|key| key.has_signed(&self.signed_text(challenge), &self.signature)) {
            true => Ok(()),
            false => Err(bad_proof()),
        }
    }
}

impl Member {
    pub(crate) async fn challenge(&self, name: NodeId) -> Result<String, Failure> {
        let catalogue = self.authority().catalogue();
        if catalogue.host_key(&name).is_none() {
            return Err(match catalogue.cluster().was_removed(&name) {
                true => Failure::removed(&name),
                false => Failure::conflict(
                    "no_host_key",
                    format!("the cluster has no key for host {name}"),
                ),
            });
        }
        let fresh = felix_auth::random_id().map_err(Failure::failed)?;
        Ok(self
            .challenges
            .lock()
            .await
            .entry(name)
            .or_insert(fresh)
            .clone())
    }

    /// Returns a token for the host's broker.
    pub(crate) async fn sign_in(&self, proof: Proof, from: IpAddr) -> Result<String, Failure> {
        if proof.member != self.settings.address {
            return Err(bad_proof());
        }
        let name = &proof.name;
        let mut challenges = self.challenges.lock().await;
        let challenge = challenges.get(name).cloned().ok_or_else(bad_proof)?;
        proof.check(&self.authority().catalogue(), &challenge)?;
        challenges.remove(name);
        drop(challenges);
        // Another member may just have replaced or removed the host.
        let catalogue = self.catalogue().await?;
        proof.check(&catalogue, &challenge)?;
        let token = self.token_for(format!("{NODE_PREFIX}{name}"))?;

        let url = address_of(&catalogue, name.as_str())?.url(port::HOST, "/v1/key-holder");
        let holder = KeyHolder {
            process: proof.process,
            from,
        };
        let request = self.http.post(url).bearer_auth(&token).json(&holder);
        match send(request.timeout(ANSWER_TIME)).await {
            Err(failure) if failure.code == KEY_IN_USE => {
                tracing::warn!(%name, %from, "refused a second holder of a running host's key");
                Err(failure)
            }
            Ok(_) | Err(_) => Ok(token),
        }
    }

    /// Ends the tokens and sessions of removed hosts, and then forgets their keys.
    pub(crate) async fn forget_removed_hosts(&self) -> Result<(), Failure> {
        if self
            .authority()
            .catalogue()
            .hosts_to_forget()
            .next()
            .is_none()
        {
            return Ok(());
        }
        let names: Vec<_> = self.catalogue().await?.hosts_to_forget().cloned().collect();
        for name in names {
            self.revoke_broker(&name).await?;
            self.change_certificates(CertificateCommand::Forget(name))
                .await?;
        }
        Ok(())
    }
}

fn bad_proof() -> Failure {
    Failure::refused(
        "bad_proof",
        "the challenge was not signed with this host's key for this member, or was answered already",
    )
}
