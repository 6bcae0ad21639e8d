//! Works out a request's client address and the origin that the browser used, behind trusted proxies.
//!
//! Only header entries that trusted proxies wrote are believed. Each proxy appends its peer's address to
//! `X-Forwarded-For`. With n proxies, the n-th entry from the right is the client's, and the client could
//! have forged everything left of it.

use std::net::{IpAddr, SocketAddr};

use axum::http::header::HOST;
use axum::http::{HeaderMap, HeaderName};
use felix_process::client_network;

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
/// Headers that proxies add to a request they relay.
const RELAYED: [HeaderName; 4] = [
    FORWARDED_FOR,
    HeaderName::from_static("x-real-ip"),
    HeaderName::from_static("forwarded"),
    HeaderName::from_static("via"),
];
/// The most bytes of a forwarding header that are read.
const HEADER_BYTES_MAX: usize = 8 * 1024;

/// The client address, scheme and host of a request, taking trusted proxies into account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RequestOrigin {
    /// The client's IP address, reduced to the network that per-address limits count ([`client_network`]).
    pub(crate) ip: IpAddr,
    /// Whether the browser uses TLS to reach the proxy.
    pub(crate) secure: bool,
    /// The `Host` header, in lower case and without the scheme's default port.
    pub(crate) host: Option<String>,
    /// Whether the client is certainly on this machine. A loopback connection does not prove that, because a local
    /// proxy may relay remote clients. So if the request has forwarding headers, this is true only when a trusted
    /// proxy reports a loopback address.
    pub(crate) is_from_here: bool,
}

impl RequestOrigin {
    /// Reads a request's headers. `peer` is the TCP peer, and `trusted_proxies` is the number of trusted
    /// proxies.
    pub(crate) fn read(headers: &HeaderMap, peer: IpAddr, trusted_proxies: usize) -> Self {
        let secure = is_secure(headers, trusted_proxies);
        let named = named_ip(headers, trusted_proxies);
        let relayed = is_relayed(headers);
        let ip = named.unwrap_or(peer).to_canonical();
        Self {
            ip: client_network(ip),
            secure,
            host: host(headers, secure),
            is_from_here: ip.is_loopback() && (named.is_some() || !relayed),
        }
    }

    /// The origin under which the browser sees this gateway.
    pub(crate) fn origin(&self) -> Option<String> {
        let scheme = if self.secure { "https" } else { "http" };
        self.host.as_ref().map(|host| format!("{scheme}://{host}"))
    }

    /// Whether the `Host` header names a loopback address.
    pub(crate) fn is_loopback(&self) -> bool {
        let Some(host) = &self.host else { return false };
        let name = match host.strip_prefix('[') {
            Some(rest) => rest.split(']').next().unwrap_or_default(),
            None => host.split(':').next().unwrap_or_default(),
        };
        name == "localhost" || name.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    }
}

/// Whether a request has a header that proxies add.
pub(crate) fn is_relayed(headers: &HeaderMap) -> bool {
    RELAYED.iter().any(|name| headers.contains_key(name))
}

/// Reads the client's address from `X-Forwarded-For`. Each trusted proxy adds one entry, so a header with fewer
/// entries than proxies did not come from them and is ignored.
fn named_ip(headers: &HeaderMap, trusted_proxies: usize) -> Option<IpAddr> {
    let entry = from_the_right(headers, &FORWARDED_FOR, trusted_proxies)?;
    let ip = entry.parse::<IpAddr>();
    ip.or_else(|_| entry.parse::<SocketAddr>().map(|address| address.ip()))
        .ok()
}

/// Whether the proxies report that the browser used https. The header holds either one scheme, or one per proxy.
fn is_secure(headers: &HeaderMap, trusted_proxies: usize) -> bool {
    let said = (1..=trusted_proxies)
        .rev()
        .find_map(|place| from_the_right(headers, &FORWARDED_PROTO, place));
    said.is_some_and(|scheme| scheme.eq_ignore_ascii_case("https"))
}

/// Returns the entry at position `place`, counted from the right and starting at 1, across all headers called
/// `name`. Returns `None` if `place` is 0.
fn from_the_right<'h>(headers: &'h HeaderMap, name: &HeaderName, place: usize) -> Option<&'h str> {
    let mut left = HEADER_BYTES_MAX;
    let mut entries = Vec::new();
    for header in headers.get_all(name) {
        left = left.checked_sub(header.len())?;
        entries.extend(header.to_str().ok()?.split(',').map(str::trim));
    }
    let at = entries.len().checked_sub(place)?;
    entries.get(at).copied()
}

fn host(headers: &HeaderMap, secure: bool) -> Option<String> {
    let mut hosts = headers.get_all(HOST).iter();
    let (Some(host), None) = (hosts.next(), hosts.next()) else {
        return None;
    };
    let host = host.to_str().ok()?.to_ascii_lowercase();
    let own_port = if secure { ":443" } else { ":80" };
    let host = host.strip_suffix(own_port).unwrap_or(&host);
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || b".-:[]_".contains(&byte);
    (!host.is_empty() && host.bytes().all(fits)).then(|| host.to_owned())
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.append(*name, HeaderValue::from_str(value).unwrap());
        }
        headers
    }

    #[test]
    fn the_client_is_the_nth_forwarded_entry_from_the_right() {
        let peer: IpAddr = "10.0.0.9".parse().unwrap();
        for (forwarded, proxies, expected) in [
            (&["1.1.1.1"][..], 0, "10.0.0.9"),
            (&["1.1.1.1"], 1, "1.1.1.1"),
            (&["6.6.6.6, 1.1.1.1"], 1, "1.1.1.1"),
            (&["6.6.6.6, 1.1.1.1, 2.2.2.2"], 2, "1.1.1.1"),
            (&["6.6.6.6", "1.1.1.1, 2.2.2.2"], 2, "1.1.1.1"),
            // With fewer entries than proxies, no trusted proxy wrote the header.
            (&["1.1.1.1"], 2, "10.0.0.9"),
            (&[], 1, "10.0.0.9"),
            (&["6.6.6.6, unknown"], 1, "10.0.0.9"),
            (&["1.1.1.1:443"], 1, "1.1.1.1"),
            (&["[2001:db8::1]:443"], 1, "2001:db8::"),
            (&["::ffff:1.2.3.4"], 1, "1.2.3.4"),
        ] {
            let pairs: Vec<_> = forwarded
                .iter()
                .map(|one| ("x-forwarded-for", *one))
                .collect();
            let found = RequestOrigin::read(&headers(&pairs), peer, proxies);
            assert_eq!(
                found.ip.to_string(),
                expected,
                "{forwarded:?} behind {proxies}"
            );
        }
        let long = "1.1.1.1, ".repeat(2_000);
        let found = RequestOrigin::read(&headers(&[("x-forwarded-for", &long)]), peer, 1);
        assert_eq!(found.ip, peer);
    }

    #[test]
    fn a_client_behind_a_proxy_of_this_machine_is_not_on_this_machine() {
        for (peer, pairs, proxies, expected) in [
            ("127.0.0.1", &[][..], 0, true),
            ("::1", &[], 0, true),
            ("10.0.0.9", &[], 0, false),
            ("127.0.0.1", &[("x-forwarded-for", "1.1.1.1")], 0, false),
            ("127.0.0.1", &[("x-forwarded-for", "127.0.0.1")], 0, false),
            ("127.0.0.1", &[("forwarded", "for=1.1.1.1")], 0, false),
            ("127.0.0.1", &[("x-real-ip", "1.1.1.1")], 1, false),
            ("127.0.0.1", &[("x-forwarded-for", "1.1.1.1")], 1, false),
            ("127.0.0.1", &[("x-forwarded-for", "127.0.0.1")], 1, true),
            // The header has fewer entries than there are trusted proxies.
            ("127.0.0.1", &[("x-forwarded-for", "127.0.0.1")], 2, false),
            // A remote client cannot become local by sending the header.
            ("10.0.0.9", &[("x-forwarded-for", "127.0.0.1")], 0, false),
        ] {
            let seen = RequestOrigin::read(&headers(pairs), peer.parse().unwrap(), proxies);
            assert_eq!(seen.is_from_here, expected, "{peer} {pairs:?} {proxies}");
        }
    }

    #[test]
    fn the_forwarded_scheme_is_used_only_behind_a_trusted_proxy() {
        let seen = |pairs: &[(&'static str, &str)], proxies| {
            RequestOrigin::read(&headers(pairs), "127.0.0.1".parse().unwrap(), proxies).origin()
        };
        let both = [("host", "App.Example"), ("x-forwarded-proto", "https")];
        assert_eq!(seen(&both, 0).as_deref(), Some("http://app.example"));
        assert_eq!(seen(&both, 1).as_deref(), Some("https://app.example"));
        assert_eq!(seen(&both, 2).as_deref(), Some("https://app.example"));
        let appended = [("host", "a"), ("x-forwarded-proto", "https, http")];
        assert_eq!(seen(&appended, 1).as_deref(), Some("http://a"));
        assert_eq!(seen(&appended, 2).as_deref(), Some("https://a"));
        assert_eq!(seen(&[("host", "a:80")], 0).as_deref(), Some("http://a"));
        assert_eq!(
            seen(&[("host", "a:8787")], 0).as_deref(),
            Some("http://a:8787")
        );
        assert_eq!(seen(&[("host", "a/b")], 0), None);
        assert_eq!(seen(&[("host", "a"), ("host", "b")], 0), None);
    }

    #[test]
    fn loopback_host_names_are_recognised() {
        let seen = |host: &str| {
            let headers = headers(&[("host", host)]);
            RequestOrigin::read(&headers, "127.0.0.1".parse().unwrap(), 0).is_loopback()
        };
        for host in ["localhost:8787", "127.0.0.1:1", "127.5.5.5", "[::1]:8787"] {
            assert!(seen(host), "{host}");
        }
        for host in [
            "localhost.evil.example",
            "127.0.0.1.evil.example",
            "10.0.0.1",
            "app",
        ] {
            assert!(!seen(host), "{host}");
        }
    }
}
