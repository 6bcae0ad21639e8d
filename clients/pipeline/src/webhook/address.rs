//! Decides which addresses a webhook may use. The rule is the one that `felix_auth` applies to identity providers.

use std::net::{IpAddr, SocketAddr};

use felix_auth::oidc::{AddressRules, is_allowed};
use reqwest::Url;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};

use crate::failure::{Failure, Outcome};

const PRIVATE: &str = "the address is private; add `allow_private: true` if that is intended";

const RESERVED: &str =
    "the address is reserved, or belongs to a cloud's metadata service; no setting allows it";

/// Which addresses a webhook may have.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Targets {
    /// Public internet addresses only.
    Public,
    /// Also private and loopback addresses. Reserved addresses and cloud metadata services are still refused.
    Any,
}

/// Whether an address belongs to the public internet.
pub fn is_public(address: IpAddr) -> bool {
    is_allowed(address, AddressRules::default())
}

impl Targets {
    fn admit(self, address: IpAddr) -> Result<(), RefusedAddress> {
        let private = AddressRules {
            private: true,
            ..AddressRules::default()
        };
        if !is_allowed(address, private) {
            Err(RefusedAddress(RESERVED))
        } else if self == Self::Public && !is_public(address) {
            Err(RefusedAddress(PRIVATE))
        } else {
            Ok(())
        }
    }

    /// Parses a URL and checks a literal address. A name is checked each time it is resolved.
    pub fn check(self, url: &str) -> Outcome<Url> {
        let invalid = |why: &str| Failure::rejected("invalid_url", why);
        let url =
            Url::parse(url).map_err(|error| invalid(&format!("this is not a URL: {error}")))?;
        if !matches!(url.scheme(), "http" | "https") {
            return Err(invalid("the URL must begin with https:// or http://"));
        }
        if !url.username().is_empty() || url.password().is_some() {
            return Err(invalid(
                "a URL may not hold a login; sign requests with `secret_file`",
            ));
        }
        let literal = url
            .host_str()
            .and_then(|host| host.trim_matches(['[', ']']).parse().ok());
        if let Some(Err(why)) = literal.map(|address| self.admit(address)) {
            return Err(Failure::rejected("private_address", why));
        }
        Ok(url)
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct RefusedAddress(&'static str);

/// Resolves a host name and checks its addresses. The client connects to exactly these addresses, so a later DNS answer
/// cannot bypass the check.
impl Resolve for Targets {
    fn resolve(&self, name: Name) -> Resolving {
        let targets = *self;
        Box::pin(async move {
            let addresses: Vec<SocketAddr> =
                tokio::net::lookup_host((name.as_str(), 0)).await?.collect();
            for address in &addresses {
                targets.admit(address.ip())?;
            }
            Ok(Box::new(addresses.into_iter()) as Addrs)
        })
    }
}
