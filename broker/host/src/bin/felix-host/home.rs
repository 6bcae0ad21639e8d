//! A host's directory, its settings and its ports.

use std::fmt;
use std::fs::{self, File};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use felix_model::{NodeId, TenantId};
use rustls::pki_types::ServerName;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::failure::Failure;

/// Every host uses the same ports.
pub(crate) mod port {
    pub(crate) const CLIENTS: u16 = 5000;
    pub(crate) const PEERS: u16 = 5001;
    pub(crate) const CONTROL_PLANE: u16 = 8443;
    pub(crate) const RAFT: u16 = 8444;
    pub(crate) const HOST: u16 = 8445;
    pub(crate) const KAFKA: u16 = 9092;
}

/// The settings. A setup writes them last, so they also say that it is complete.
pub(crate) const SETTINGS: &str = "host.json";
pub(crate) const CA: &str = "ca.pem";
pub(crate) const CERTIFICATE: &str = "host.pem";
pub(crate) const KEY: &str = "host.key";
pub(crate) const NODE_TOKEN: &str = "node.token";
pub(crate) const NODE_REFRESH_TOKEN: &str = "node.refresh";
pub(crate) const BROKER: &str = "broker";
/// The next three exist only on members.
pub(crate) const CONTROL_PLANE: &str = "controlplane";
pub(crate) const CA_KEY: &str = "ca.key";
pub(crate) const ADMIN_KEY: &str = "admin.key";
/// On other hosts: the addresses at which to look for members.
pub(crate) const PEERS: &str = "peers.json";
/// Left by `felixctl cluster restore` for `init`.
pub(crate) const RESTORED: &str = "restored";
/// Holds each shard while it is sent to a backup.
pub(crate) const STAGING: &str = "staging";
/// Locked while `run` runs, and while it serves.
pub(crate) const RUNNING_LOCK: &str = "running.lock";
pub(crate) const READY_LOCK: &str = "ready.lock";

pub(crate) const FORMAT: u32 = 1;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Settings {
    pub(crate) format: u32,
    pub(crate) name: NodeId,
    pub(crate) address: Address,
    pub(crate) zone: Option<String>,
    pub(crate) tenant: TenantId,
    /// Its number in the control plane.
    pub(crate) member: Option<u64>,
    /// The member that admitted this one, until this one votes.
    pub(crate) sponsor: Option<Address>,
}

#[derive(Clone, Debug)]
pub(crate) struct Home(PathBuf);

impl Home {
    pub(crate) fn open(directory: &Path) -> Result<Self, Failure> {
        let created = fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory);
        created.map_err(|error| in_file(directory, error))?;
        if rustix::process::geteuid().is_root() && directory.metadata()?.uid() != 0 {
            return Err(in_file(
                directory,
                "run this as the user who owns the directory, or through `felixctl cluster`",
            ));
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
            let why = "a newer release wrote it; start that release";
            return Err(in_file(&self.path(SETTINGS), why));
        }
        self.read_json(SETTINGS)
    }

    /// Takes a lock, unless another process holds it.
    pub(crate) fn try_lock(&self, name: &str) -> Result<Option<File>, Failure> {
        let path = self.path(name);
        let file = File::create(&path).map_err(|error| in_file(&path, error))?;
        Ok(file.try_lock().is_ok().then_some(file))
    }
}

fn in_file(file: &Path, error: impl fmt::Display) -> Failure {
    Failure::failed(format!("{}: {error}", file.display()))
}

/// The DNS name or IP address of a host, without a port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Address(String);

impl Address {
    /// The host of a `host:port`.
    pub(crate) fn of_endpoint(endpoint: &str) -> Option<Self> {
        endpoint
            .rsplit_once(':')?
            .0
            .trim_matches(['[', ']'])
            .parse()
            .ok()
    }

    pub(crate) fn loopback() -> Self {
        Self(Ipv4Addr::LOCALHOST.to_string())
    }

    pub(crate) fn with_port(&self, port: u16) -> String {
        match self.0.parse() {
            Ok(ip) => SocketAddr::new(ip, port).to_string(),
            Err(_) => format!("{self}:{port}"),
        }
    }

    pub(crate) fn url(&self, port: u16, path: &str) -> String {
        format!("https://{}{path}", self.with_port(port))
    }

    /// Where a host with this address listens. That is on every interface, because the address may be translated.
    pub(crate) fn listen(&self, port: u16) -> SocketAddr {
        let any: IpAddr = match self.0.parse::<Ipv6Addr>() {
            Ok(_) => Ipv6Addr::UNSPECIFIED.into(),
            Err(_) => Ipv4Addr::UNSPECIFIED.into(),
        };
        SocketAddr::new(any, port)
    }
}

impl FromStr for Address {
    type Err = Failure;

    fn from_str(text: &str) -> Result<Self, Failure> {
        let name = text.trim_end_matches('.').to_ascii_lowercase();
        // A certificate for such a name would pass for a member of the control plane.
        let reserved = name.starts_with(crate::certificates::MEMBER_PREFIX);
        let unspecified = name.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
        if reserved || unspecified || ServerName::try_from(name.as_str()).is_err() {
            return Err(Failure::invalid(format!(
                "{text:?} cannot be a host's address; give a DNS name or IP address without a port"
            )));
        }
        Ok(Self(name))
    }
}

impl TryFrom<String> for Address {
    type Error = Failure;

    fn try_from(text: String) -> Result<Self, Failure> {
        text.parse()
    }
}

impl fmt::Display for Address {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_survives_the_trip_through_an_endpoint() {
        for text in ["10.0.0.1", "fd00::1", "felix-0.felix.default.svc"] {
            let address: Address = text.parse().unwrap();
            assert_eq!(
                Address::of_endpoint(&address.with_port(5000)),
                Some(address)
            );
        }
    }

    #[test]
    fn ports_paths_wildcards_and_the_names_of_members_are_no_addresses() {
        for text in [
            "",
            "a:5000",
            "a/b",
            "*.example.org",
            "0.0.0.0",
            "Felix-Raft-2",
            "a b",
            "a,2=b",
        ] {
            assert!(text.parse::<Address>().is_err(), "{text}");
        }
    }
}
