//! Recognises the names of this machine.

use std::net::IpAddr;

/// Whether the host of a URL is this machine. A request to it must not go to the environment's proxy, which would see
/// its credentials in plain HTTP.
#[must_use]
pub fn is_loopback(host: &str) -> bool {
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host.eq_ignore_ascii_case("localhost")
        || address.is_ok_and(|address| address.to_canonical().is_loopback())
}
