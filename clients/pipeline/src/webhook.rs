//! Sends signed webhooks, to public addresses only unless private ones are allowed.
//!
//! Signatures follow the Standard Webhooks specification, so its libraries can verify them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use reqwest::Url;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use ring::hmac;

use crate::failure::{Class, Failure, Outcome};
use crate::limits::REQUEST_TIMEOUT;
use crate::record::Record;
use crate::sink::{Origin, Sink};

const PRIVATE: &str = "the address is private; add `allow_private: true` if that is intended";

/// The blocks of IANA's special-purpose registry that are not globally reachable, with multicast.
const PRIVATE_V4: [([u8; 4], u32); 14] = [
    ([0, 0, 0, 0], 8),
    ([10, 0, 0, 0], 8),
    ([100, 64, 0, 0], 10),
    ([127, 0, 0, 0], 8),
    ([169, 254, 0, 0], 16),
    ([172, 16, 0, 0], 12),
    ([192, 0, 0, 0], 24),
    ([192, 0, 2, 0], 24),
    ([192, 88, 99, 0], 24),
    ([192, 168, 0, 0], 16),
    ([198, 18, 0, 0], 15),
    ([198, 51, 100, 0], 24),
    ([203, 0, 113, 0], 24),
    ([224, 0, 0, 0], 3),
];

/// Which addresses a webhook may have.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Targets {
    /// Only those of the public internet.
    Public,
    /// Private and loopback addresses too.
    Any,
}

/// An endpoint that takes POST requests.
pub struct Webhook {
    client: reqwest::Client,
    url: Url,
    key: Option<hmac::Key>,
}

/// Whether an address belongs to the public internet.
pub fn is_public(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => !PRIVATE_V4.iter().any(|(block, bits)| {
            (address.to_bits() ^ u32::from_be_bytes(*block)) >> (32 - bits) == 0
        }),
        IpAddr::V6(address) => is_public_v6(address),
    }
}

fn is_public_v6(address: Ipv6Addr) -> bool {
    match address.segments() {
        // NAT64 and 6to4 lead to the IPv4 address inside them.
        [0x64, 0xff9b, 0, 0, 0, 0, high, low] | [0x2002, high, low, ..] => {
            is_public(Ipv4Addr::from_bits(u32::from(high) << 16 | u32::from(low)).into())
        }
        [0x2001, 0..=0x1ff | 0xdb8, ..] | [0x3fff, 0..=0xfff, ..] => false,
        [first, ..] => (0x2000..=0x3fff).contains(&first),
    }
}

impl Targets {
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
        if self == Self::Public && literal.is_some_and(|address| !is_public(address)) {
            return Err(Failure::rejected("private_address", PRIVATE));
        }
        Ok(url)
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{PRIVATE}")]
struct PrivateAddress;

/// The client connects to the very addresses that were checked, so a name cannot change in between.
impl Resolve for Targets {
    fn resolve(&self, name: Name) -> Resolving {
        let targets = *self;
        Box::pin(async move {
            let addresses: Vec<SocketAddr> =
                tokio::net::lookup_host((name.as_str(), 0)).await?.collect();
            if targets == Self::Public && !addresses.iter().all(|address| is_public(address.ip())) {
                return Err(PrivateAddress.into());
            }
            Ok(Box::new(addresses.into_iter()) as Addrs)
        })
    }
}

/// A secret is `whsec_` and base64, or else plain text.
pub fn signing_key(secret: &str) -> Outcome<hmac::Key> {
    let bytes = secret
        .strip_prefix("whsec_")
        .map_or_else(|| Ok(secret.into()), |encoded| STANDARD.decode(encoded));
    let bytes = bytes
        .map_err(|_| Failure::rejected("invalid_secret", "what follows whsec_ must be base64"))?;
    Ok(hmac::Key::new(hmac::HMAC_SHA256, &bytes))
}

/// The value of the `webhook-signature` header.
pub fn signature(key: &hmac::Key, id: &str, unix_seconds: i64, body: &[u8]) -> String {
    let mut context = hmac::Context::with_key(key);
    context.update(format!("{id}.{unix_seconds}.").as_bytes());
    context.update(body);
    format!("v1,{}", STANDARD.encode(context.sign()))
}

impl Webhook {
    /// Follows no redirect and uses no proxy, because either could lead to a private address.
    pub fn new(url: &str, secret: Option<&str>, targets: Targets) -> Outcome<Self> {
        let client = http_client()
            .redirect(reqwest::redirect::Policy::none())
            .dns_resolver(targets)
            .build();
        Ok(Self {
            client: client.map_err(|error| Failure::rejected("invalid_config", error))?,
            url: targets.check(url)?,
            key: secret.map(signing_key).transpose()?,
        })
    }

    /// Sends one request. The receiver can recognise repeats by `id`.
    pub async fn post(&self, id: &str, content_type: Option<&str>, body: Bytes) -> Outcome {
        let now = crate::now_ms() / 1000;
        let content_type = content_type.and_then(|text| text.parse().ok());
        let content_type = content_type
            .unwrap_or(const { reqwest::header::HeaderValue::from_static("application/json") });
        let mut request = self
            .client
            .post(self.url.clone())
            .header("content-type", content_type);
        request = request
            .header("webhook-id", id)
            .header("webhook-timestamp", now);
        if let Some(key) = &self.key {
            request = request.header("webhook-signature", signature(key, id, now, &body));
        }
        let status = request
            .body(body)
            .send()
            .await
            .map_err(failure_of)?
            .status();
        let class = match status.as_u16() {
            200..=299 => return Ok(()),
            // These say nothing about the record, and would hit every record alike.
            300..=399 | 401 | 403..=405 | 410 | 429 | 503 => Class::Unavailable,
            502 | 504 => Class::Unknown,
            408 | 500.. => Class::Transient,
            _ => Class::Rejected,
        };
        Err(Failure::new(
            class,
            &format!("http_{}", status.as_u16()),
            format!("the webhook answered {status}"),
        ))
    }

    async fn deliver(&self, origin: &Origin, record: &Record) -> Outcome {
        let source = format!(
            "{} {:?}",
            origin.partition.record_id(record.offset),
            record.timestamp_ms
        );
        let digest = ring::digest::digest(&ring::digest::SHA256, source.as_bytes());
        let id: String = crate::hex(digest.as_ref()).chars().take(32).collect();
        self.post(
            &id,
            record.header("content-type"),
            record.value.clone().unwrap_or_default(),
        )
        .await
    }
}

impl Sink for Webhook {
    fn send<'a>(
        &'a self,
        origin: &'a Origin,
        records: &'a [Record],
    ) -> BoxFuture<'a, Vec<Outcome>> {
        Box::pin(join_all(
            records.iter().map(|record| self.deliver(origin, record)),
        ))
    }

    fn keeps_order(&self) -> bool {
        false
    }
}

pub(crate) fn http_client() -> reqwest::ClientBuilder {
    // It fails only if a provider is installed already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    reqwest::Client::builder()
        .no_proxy()
        .user_agent("felix-pipeline")
        .timeout(REQUEST_TIMEOUT)
        .connect_timeout(REQUEST_TIMEOUT / 3)
}

/// Leaves out the URL, whose path is often a secret.
fn failure_of(error: reqwest::Error) -> Failure {
    let error = error.without_url();
    let mut cause: &dyn std::error::Error = &error;
    while let Some(deeper) = cause.source() {
        cause = deeper;
    }
    if cause.is::<PrivateAddress>() {
        Failure::unavailable("private_address", PRIVATE)
    } else if error.is_connect() {
        Failure::unavailable(
            "unreachable",
            format!("the webhook cannot be reached: {cause}"),
        )
    } else {
        Failure::new(
            Class::Transient,
            "no_answer",
            format!("the webhook did not answer: {cause}"),
        )
    }
}
