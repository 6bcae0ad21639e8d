//! Fetches the documents of identity providers. No other module in this crate uses the network.
//!
//! A tenant's administrator chooses a provider's URL, so a fetch must not give access to the operator's internal
//! network. The resolver returns only allowed addresses, and the connection uses exactly those. Redirects and proxies
//! are disabled, because either could send the request to an unchecked address.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::redirect;
use rustls::pki_types::CertificateDer;

use crate::oidc::{AddressRules, BadUrl, Fetch, FetchFailed, Fetched, check_url, is_allowed};

/// Time for a whole fetch, from the look-up of the name to the last byte.
const FETCH_TIME: Duration = Duration::from_secs(5);

/// The most bytes of a document that are read. The answer's declared length is not trusted.
const DOCUMENT_BYTES_MAX: usize = 256 * 1024;

/// Fetches documents over HTTP, trusting the machine's certificate authorities.
#[derive(Debug)]
pub struct HttpFetch {
    rules: AddressRules,
    /// Additional certificate authorities.
    roots: Vec<CertificateDer<'static>>,
    names: Names,
    /// Built at the first fetch, because loading the machine's authorities is slow and most processes never need them.
    client: OnceLock<Result<reqwest::Client, FetchFailed>>,
}

impl HttpFetch {
    /// Creates a fetcher that connects only to addresses that `rules` allow.
    #[must_use]
    pub const fn new(rules: AddressRules) -> Self {
        Self::trusting(rules, Vec::new())
    }

    /// A fetcher that trusts additional certificate authorities.
    #[must_use]
    pub const fn trusting(rules: AddressRules, roots: Vec<CertificateDer<'static>>) -> Self {
        Self {
            rules,
            roots,
            names: Names::System,
            client: OnceLock::new(),
        }
    }

    /// A fetcher that resolves names only from this table. The addresses are still checked against the rules.
    #[must_use]
    pub fn knowing(rules: AddressRules, hosts: BTreeMap<String, Vec<IpAddr>>) -> Self {
        Self {
            names: Names::Fixed(Arc::new(hosts)),
            ..Self::new(rules)
        }
    }

    /// Checks a URL's text and its host's current addresses. A name that does not resolve passes, because it may
    /// resolve later and every fetch checks again.
    pub async fn check(&self, text: &str) -> Result<(), BadUrl> {
        let url = check_url(text, self.rules)?;
        let host = url.host_str().unwrap_or_default();
        let found = tokio::time::timeout(FETCH_TIME, self.names.resolve(host)).await;
        let addresses = found.unwrap_or_default();
        if addresses.iter().all(|one| is_allowed(one.ip(), self.rules)) {
            return Ok(());
        }
        Err(BadUrl::Address)
    }

    /// The rules for allowed addresses.
    #[must_use]
    pub const fn rules(&self) -> AddressRules {
        self.rules
    }

    fn client(&self) -> Result<reqwest::Client, FetchFailed> {
        self.client.get_or_init(|| self.make_client()).clone()
    }

    fn make_client(&self) -> Result<reqwest::Client, FetchFailed> {
        let no_client = |detail: String| FetchFailed::NoClient { detail };
        let mut roots = rustls::RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        roots.add_parsable_certificates(self.roots.iter().cloned());
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let tls = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| no_client(error.to_string()))?
            .with_root_certificates(roots)
            .with_no_client_auth();
        reqwest::Client::builder()
            .redirect(redirect::Policy::none())
            .no_proxy()
            .referer(false)
            .timeout(FETCH_TIME)
            .pool_max_idle_per_host(0)
            .dns_resolver(CheckedResolver {
                rules: self.rules,
                names: self.names.clone(),
            })
            .tls_backend_preconfigured(tls)
            .build()
            .map_err(|error| no_client(error.to_string()))
    }

    async fn fetch(&self, text: &str) -> Result<Vec<u8>, FetchFailed> {
        let url = check_url(text, self.rules)?;
        let mut response = self
            .client()?
            .get(url)
            .header("accept", "application/json")
            .send()
            .await
            .map_err(|error| failed(&error))?;
        let status = response.status();
        if status != reqwest::StatusCode::OK {
            return Err(FetchFailed::Status(status.as_u16()));
        }
        let mut document = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(|error| failed(&error))? {
            if document.len() + chunk.len() > DOCUMENT_BYTES_MAX {
                return Err(FetchFailed::TooLarge {
                    limit: DOCUMENT_BYTES_MAX,
                });
            }
            document.extend_from_slice(&chunk);
        }
        Ok(document)
    }
}

impl Fetch for HttpFetch {
    fn get<'a>(&'a self, url: &'a str) -> Fetched<'a> {
        Box::pin(self.fetch(url))
    }
}

fn failed(error: &reqwest::Error) -> FetchFailed {
    if error.is_timeout() {
        return FetchFailed::Timeout {
            seconds: FETCH_TIME.as_secs(),
        };
    }
    let mut cause: Option<&dyn std::error::Error> = Some(error);
    while let Some(one) = cause {
        if one.is::<NotAllowed>() {
            return FetchFailed::Address;
        }
        cause = one.source();
    }
    FetchFailed::Unreachable
}

/// A host has no address, or one that is not allowed.
#[derive(Debug, thiserror::Error)]
#[error("the host does not resolve, or has an address that is not allowed")]
struct NotAllowed;

/// Resolves names to allowed addresses. A host is refused if any of its addresses is forbidden, because a mix of
/// allowed and forbidden addresses suggests an attempt to evade the check.
#[derive(Clone, Debug)]
struct CheckedResolver {
    rules: AddressRules,
    names: Names,
}

impl Resolve for CheckedResolver {
    fn resolve(&self, name: Name) -> Resolving {
        let Self { rules, names } = self.clone();
        Box::pin(async move {
            let addresses = names.resolve(name.as_str()).await;
            let all_allowed = addresses.iter().all(|one| is_allowed(one.ip(), rules));
            if addresses.is_empty() || !all_allowed {
                return Err(NotAllowed.into());
            }
            Ok(Box::new(addresses.into_iter()) as Addrs)
        })
    }
}

/// How host names are resolved.
#[derive(Clone, Debug)]
enum Names {
    System,
    Fixed(Arc<BTreeMap<String, Vec<IpAddr>>>),
}

impl Names {
    /// The addresses of a host, or an empty list if it does not resolve.
    async fn resolve(&self, host: &str) -> Vec<SocketAddr> {
        let bare = host.trim_start_matches('[').trim_end_matches(']');
        if let Ok(address) = bare.parse::<IpAddr>() {
            return vec![SocketAddr::new(address, 0)];
        }
        match self {
            Self::System => tokio::net::lookup_host((host, 0))
                .await
                .map(Iterator::collect)
                .unwrap_or_default(),
            Self::Fixed(hosts) => {
                let found = hosts.get(host).into_iter().flatten();
                found.map(|one| SocketAddr::new(*one, 0)).collect()
            }
        }
    }
}
