//! A host's directory and its settings.

use std::fmt;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use felix_meta::http::TokenAnswer;
use felix_model::{NodeId, Remedy, TenantId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::address::Address;
use crate::failure::Failure;

/// The settings file. Setup writes it last, so its presence means that setup is complete.
pub(crate) const SETTINGS: &str = "host.json";
pub(crate) const CA: &str = "ca.pem";
/// The [`Terms`](crate::certificates::Terms) under which the certificate was issued. Older releases lack this file.
pub(crate) const TERMS: &str = "certificate.json";
pub(crate) const CERTIFICATE: &str = "host.pem";
pub(crate) const KEY: &str = "host.key";
pub(crate) const NODE_TOKEN: &str = "node.token";
pub(crate) const NODE_REFRESH_TOKEN: &str = "node.refresh";
pub(crate) const BROKER: &str = "broker";
/// The control plane's directory. Only members have this directory, `ADMIN_KEY` and the authority's keys.
pub(crate) const CONTROL_PLANE: &str = "controlplane";
pub(crate) const ADMIN_KEY: &str = "admin.key";
/// The addresses at which a host that is not a member looks for members.
pub(crate) const PEERS: &str = "peers.json";
/// The directory in which a restore leaves a backup for `init` to use.
pub(crate) const RESTORED: &str = "restored";
/// The directory in which a restore works. It remains only if the restore was interrupted.
pub(crate) const RESTORING: &str = "restoring";
/// Holds each shard while it is sent to a backup.
pub(crate) const STAGING: &str = "staging";
/// `run` holds this lock while it runs, and `READY_LOCK` while it serves.
pub(crate) const RUNNING_LOCK: &str = "running.lock";
pub(crate) const READY_LOCK: &str = "ready.lock";

pub(crate) const FORMAT: u32 = 1;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Settings {
    pub(crate) format: u32,
    pub(crate) name: NodeId,
    pub(crate) address: Address,
    pub(crate) zone: Option<String>,
    /// The first tenant for applications. An upgraded cluster also keeps its hosts' accounts there until
    /// `cluster finalize`.
    pub(crate) tenant: TenantId,
    /// The host's member number in the control plane, or `None` if it is not a member.
    pub(crate) member: Option<u64>,
    /// The member that admitted this host. It is cleared once this host becomes a voter.
    pub(crate) sponsor: Option<Address>,
}

#[derive(Clone, Debug)]
pub(crate) struct Home(PathBuf);

impl Home {
    pub(crate) fn open(directory: &Path) -> Result<Self, Failure> {
        // On a hung disk, creating a directory blocks even if it exists.
        if !directory.is_dir() {
            let created = fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(directory);
            created.map_err(|error| cannot_create(directory, &error))?;
        }
        if rustix::process::geteuid().is_root() && directory.metadata()?.uid() != 0 {
            return Err(in_file(directory, Remedy::RunAsOwner));
        }
        Ok(Self(std::path::absolute(directory)?))
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    pub(crate) fn read(&self, name: &str) -> Result<String, Failure> {
        let file = self.path(name);
        felix_process::text::read(&file, 1 << 20).map_err(|error| in_file(&file, error))
    }

    pub(crate) fn write(&self, name: &str, text: &str) -> Result<(), Failure> {
        let file = self.path(name);
        felix_process::write_private(&file, text.as_bytes()).map_err(|error| in_file(&file, error))
    }

    pub(crate) fn read_json<T: DeserializeOwned>(&self, name: &str) -> Result<T, Failure> {
        serde_json::from_str(&self.read(name)?).map_err(|error| in_file(&self.path(name), error))
    }

    pub(crate) fn write_json(&self, name: &str, value: &impl Serialize) -> Result<(), Failure> {
        self.write(
            name,
            &serde_json::to_string_pretty(value).map_err(Failure::failed)?,
        )
    }

    pub(crate) fn settings(&self) -> Result<Settings, Failure> {
        let found: serde_json::Value = self.read_json(SETTINGS)?;
        if found.get("format").and_then(serde_json::Value::as_u64) > Some(FORMAT.into()) {
            let why = "a newer release wrote this file; start that release";
            return Err(in_file(&self.path(SETTINGS), why));
        }
        self.read_json(SETTINGS)
    }

    /// Saves the broker's credential.
    pub(crate) fn save_credential(&self, credential: &TokenAnswer) -> Result<(), Failure> {
        let refresh_token = credential.refresh_token.as_deref();
        self.write(NODE_REFRESH_TOKEN, refresh_token.unwrap_or_default())?;
        self.write(NODE_TOKEN, &credential.felix_token)
    }

    /// Takes a lock, unless another process holds it.
    pub(crate) fn try_lock(&self, name: &str) -> Result<Option<File>, Failure> {
        let path = self.path(name);
        let file = File::create(&path).map_err(|error| cannot_create(&path, &error))?;
        Ok(file.try_lock().is_ok().then_some(file))
    }
}

fn cannot_create(path: &Path, error: &io::Error) -> Failure {
    if error.kind() != io::ErrorKind::PermissionDenied {
        return in_file(path, error);
    }
    let why = "permission denied; run this as root, or as the user who owns the host's directory";
    in_file(path, why)
}

fn in_file(file: &Path, error: impl fmt::Display) -> Failure {
    Failure::failed(format!("{}: {error}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_without_permission_is_told_to_run_as_root() {
        let message = |kind: io::ErrorKind| cannot_create(Path::new("lock"), &kind.into()).message;
        assert!(message(io::ErrorKind::PermissionDenied).contains("as root"));
        assert!(!message(io::ErrorKind::StorageFull).contains("as root"));
    }
}
