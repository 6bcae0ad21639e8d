//! Parses a host's address, and derives its ports and URLs from it.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::str::FromStr;

use rustls::pki_types::ServerName;
use serde::{Deserialize, Serialize};

use crate::failure::Failure;

/// A member's certificate holds a DNS name made of this prefix and the member's number.
pub(crate) const MEMBER_PREFIX: &str = "felix-raft-";

/// The default ports. A host with a different client port shifts all of them by the same amount.
pub(crate) mod port {
    pub(crate) use felix_meta::installation::{
        CLIENT_PORT as CLIENTS, CONTROL_PLANE_PORT as CONTROL_PLANE, HOST_PORT as HOST,
        KAFKA_PORT as KAFKA, PEER_PORT as PEERS, RAFT_PORT as RAFT,
    };

    pub(crate) const METRICS: u16 = 8080;
}

/// The highest client port for which the host's other ports, shifted by the same amount, still fit in a `u16`.
const CLIENT_PORT_MAX: u16 = u16::MAX - (port::KAFKA - port::CLIENTS);

/// A DNS name or IP address that a host's certificate may hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Name(String);

impl FromStr for Name {
    type Err = Failure;

    fn from_str(text: &str) -> Result<Self, Failure> {
        let name = text.trim_end_matches('.').to_ascii_lowercase();
        // A certificate with such a name could impersonate a member of the control plane.
        let reserved = name.starts_with(MEMBER_PREFIX);
        let unspecified = name.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
        if reserved || unspecified || ServerName::try_from(name.as_str()).is_err() {
            return Err(Failure::invalid(format!(
                "{text:?} cannot name a host; give a DNS name or an IP address"
            )));
        }
        Ok(Self(name))
    }
}

impl fmt::Display for Name {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

/// A host's name on the network and its port for clients, written `NAME` or `NAME:PORT`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Address {
    pub(crate) name: Name,
    client_port: u16,
}

impl Address {
    /// This host's loopback address.
    pub(crate) fn loopback(&self) -> Self {
        Self {
            name: Name(Ipv4Addr::LOCALHOST.to_string()),
            client_port: self.client_port,
        }
    }

    /// Whether the name resolves to an interface of this machine.
    pub(crate) fn is_local(&self) -> bool {
        UdpSocket::bind((self.name.0.as_str(), 0)).is_ok()
    }

    /// Shifts the port `default` by as much as this host's client port differs from the default client port.
    pub(crate) const fn port(&self, default: u16) -> u16 {
        self.client_port + (default - port::CLIENTS)
    }

    pub(crate) fn with_port(&self, default: u16) -> String {
        let name = &self.name;
        let port = self.port(default);
        match name.0.parse() {
            Ok(ip) => SocketAddr::new(ip, port).to_string(),
            Err(_) => format!("{name}:{port}"),
        }
    }

    pub(crate) fn url(&self, default: u16, path: &str) -> String {
        format!("https://{}{path}", self.with_port(default))
    }

    /// The URL of a control plane route on this machine, where a member or a forwarder listens.
    pub(crate) fn control_plane(&self, path: &str) -> String {
        self.loopback().url(port::CONTROL_PLANE, path)
    }

    /// The socket address to bind. It covers every interface, because the host may be behind NAT.
    pub(crate) fn listen(&self, default: u16) -> SocketAddr {
        let any: IpAddr = match self.name.0.parse() {
            Ok(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
            // A DNS name may resolve to IPv4 or IPv6.
            Err(_) if has_dual_stack() => Ipv6Addr::UNSPECIFIED.into(),
            Ok(IpAddr::V4(_)) | Err(_) => Ipv4Addr::UNSPECIFIED.into(),
        };
        SocketAddr::new(any, self.port(default))
    }
}

/// Whether a socket for IPv6 can be opened, and serves IPv4 too.
fn has_dual_stack() -> bool {
    let mapped = (Ipv4Addr::LOCALHOST.to_ipv6_mapped(), 0);
    UdpSocket::bind(mapped).is_ok()
}

impl FromStr for Address {
    type Err = Failure;

    fn from_str(text: &str) -> Result<Self, Failure> {
        let (name, client_port) = match text.rsplit_once(':') {
            Some((name, port)) if text.parse::<Ipv6Addr>().is_err() => {
                let in_range = |port: &u16| (1024..=CLIENT_PORT_MAX).contains(port);
                let port = port.parse().ok().filter(in_range).ok_or_else(|| {
                    Failure::invalid(format!(
                        "the port of {text:?} must be from 1024 to {CLIENT_PORT_MAX}"
                    ))
                })?;
                (name.trim_matches(['[', ']']), port)
            }
            _ => (text, port::CLIENTS),
        };
        let name = name.parse()?;
        Ok(Self { name, client_port })
    }
}

impl TryFrom<String> for Address {
    type Error = Failure;

    fn try_from(text: String) -> Result<Self, Failure> {
        text.parse()
    }
}

impl From<Address> for String {
    fn from(address: Address) -> Self {
        address.to_string()
    }
}

impl fmt::Display for Address {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.client_port {
            port::CLIENTS => self.name.fmt(out),
            _ => out.write_str(&self.with_port(port::CLIENTS)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_round_trips_through_its_text_and_its_endpoint() {
        for (text, kafka) in [
            ("10.0.0.1", "10.0.0.1:9092"),
            ("fd00::1", "[fd00::1]:9092"),
            ("[fd00::1]:6000", "[fd00::1]:10092"),
            ("felix-0.felix.svc:4000", "felix-0.felix.svc:8092"),
            ("a:61443", "a:65535"),
        ] {
            let address: Address = text.parse().unwrap();
            assert_eq!(address.to_string(), text);
            assert_eq!(address.with_port(port::KAFKA), kafka);
            let endpoint = address.with_port(port::CLIENTS);
            assert_eq!(endpoint.parse::<Address>().unwrap(), address);
        }
    }

    #[test]
    fn paths_wildcards_bad_ports_and_member_names_are_invalid_addresses() {
        for text in [
            "",
            "a:",
            "a:80",
            "a:61444",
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
