//! A broker's address, and the name that its certificate must carry.

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

/// The name in development certificates. It is accepted for any IP address.
pub const DEFAULT_SERVER_NAME: &str = "localhost";

/// `host:port`, as configured or discovered. IPv6 addresses are in brackets.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Address {
    host: Host,
    port: u16,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Host {
    Number(IpAddr),
    Name(Box<str>),
}

/// The text is not `host:port`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotAnAddress;

impl FromStr for Address {
    type Err = NotAnAddress;

    fn from_str(text: &str) -> Result<Self, NotAnAddress> {
        if let Ok(number) = text.parse::<SocketAddr>() {
            return Ok(number.into());
        }
        let (name, port) = text.rsplit_once(':').ok_or(NotAnAddress)?;
        let port = port.parse().map_err(|_| NotAnAddress)?;
        let fits = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_');
        if name.is_empty() || !name.bytes().all(fits) {
            return Err(NotAnAddress);
        }
        Ok(Self {
            host: Host::Name(name.into()),
            port,
        })
    }
}

impl From<SocketAddr> for Address {
    fn from(number: SocketAddr) -> Self {
        Self {
            host: Host::Number(number.ip()),
            port: number.port(),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.host {
            Host::Number(ip) => SocketAddr::new(*ip, self.port).fmt(f),
            Host::Name(name) => write!(f, "{name}:{}", self.port),
        }
    }
}

impl Address {
    /// The name to check the broker's certificate against. A configured name applies to configured brokers and to IP
    /// addresses. A broker discovered by DNS name must present that name.
    pub fn server_name(&self, configured: Option<&str>, learned: bool) -> String {
        // Ignore a configured `localhost` and use the broker's address instead. The verifier still accepts `localhost`
        // as an alternative name, so a certificate with either name works.
        let configured = configured.filter(|name| *name != DEFAULT_SERVER_NAME);
        match (&self.host, configured) {
            (Host::Name(name), _) if learned => name.to_string(),
            (_, Some(configured)) => configured.to_owned(),
            (Host::Name(name), None) => name.to_string(),
            (Host::Number(ip), None) => ip.to_string(),
        }
    }

    /// The DNS name, unless this is an IP address.
    pub fn name(&self) -> Option<&str> {
        match &self.host {
            Host::Name(name) => Some(name),
            Host::Number(_) => None,
        }
    }

    /// Resolves the name. IPv4 addresses come first, because brokers listen on IPv4.
    pub async fn resolve(&self) -> io::Result<Vec<SocketAddr>> {
        let mut found = match &self.host {
            Host::Number(ip) => vec![SocketAddr::new(*ip, self.port)],
            Host::Name(name) => tokio::net::lookup_host((&**name, self.port))
                .await?
                .collect(),
        };
        found.sort_by_key(SocketAddr::is_ipv6);
        found.dedup();
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_addresses_round_trip_and_invalid_ones_are_refused() {
        for text in ["127.0.0.1:5000", "[::1]:5000", "broker-1.example.org:5000"] {
            assert_eq!(text.parse::<Address>().unwrap().to_string(), text);
        }
        for text in [
            "",
            "host",
            ":5000",
            "host:",
            "host:99999",
            "a b:1",
            "::1:5000",
            "http://h:1",
        ] {
            assert_eq!(text.parse::<Address>(), Err(NotAnAddress), "{text}");
        }
    }

    #[test]
    fn the_configured_server_name_applies_except_to_discovered_dns_names() {
        let name: Address = "b.example:1".parse().unwrap();
        let number: Address = "10.0.0.1:1".parse().unwrap();
        assert_eq!(name.server_name(Some("felix"), true), "b.example");
        assert_eq!(name.server_name(Some("felix"), false), "felix");
        assert_eq!(name.server_name(None, false), "b.example");
        assert_eq!(number.server_name(Some("felix"), true), "felix");
        assert_eq!(number.server_name(None, true), "10.0.0.1");
    }

    #[tokio::test]
    async fn an_ip_address_needs_no_dns_lookup() {
        let number: Address = "10.0.0.1:7".parse().unwrap();
        assert_eq!(
            number.resolve().await.unwrap(),
            ["10.0.0.1:7".parse().unwrap()]
        );
    }
}
