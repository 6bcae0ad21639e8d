//! Gets, saves and renews the tokens of a sign-in or a service account.
//!
//! Each context has a file, `credentials/NAME.json`, that only its owner may read. A process locks the file while it
//! renews a token, because a refresh token works only once. The control plane treats a second use as theft and ends the
//! session.

mod exchange;
mod failure;
mod given;
mod service_key;
mod source;
mod store;

pub use exchange::{Exchange, ExchangeFailed};
pub use failure::NoToken;
pub use given::{BadToken, read_token, trimmed};
pub use service_key::{BadServiceKey, ServiceKey};
pub use source::{Holder, Source};
pub use store::{CredentialsRefused, Locked, Store};

use std::collections::BTreeMap;
use std::time::SystemTime;

use felix_model::Audience;
use serde::{Deserialize, Serialize};

use crate::{Addresses, Secret};

/// The file format's version. A file with another version is refused.
pub const VERSION: u16 = 1;
/// How many seconds early a token is renewed. The client library asks for a new token after exactly two thirds of the
/// token's lifetime. A token counts as due slightly before that, so that the library is not handed the old one
/// again.
const EARLIER_SECONDS: u64 = 5;

/// The saved tokens of one context.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Credentials {
    /// The file format's version, [`VERSION`].
    pub version: u16,
    /// The control plane that issued the tokens, without a trailing slash.
    pub controlplane_url: String,
    /// The tenant that the tokens are for.
    pub tenant: String,
    #[serde(default)]
    pub person: Person,
    /// The tokens, by audience.
    pub tokens: BTreeMap<String, Issued>,
}

/// The user who signed in. It is used only for display.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Person {
    /// The identity provider.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub issuer: Option<String>,
    /// The user's id at the provider.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// A readable name: the email address, or the provider's display name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}

/// A token and its refresh token. Times are Unix seconds on this machine's clock. Expiry times are computed from when
/// the token arrived, so clock skew against the server does not matter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Issued {
    pub token: Secret,
    /// When the token was received.
    pub issued_at: u64,
    /// When the token expires (exclusive).
    pub expires_at: u64,
    /// The single-use refresh token. Absent when the session has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refresh_token: Option<Secret>,
    /// When the refresh token expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refresh_expires_at: Option<u64>,
}

impl Issued {
    /// Whether the token is valid and not yet due for renewal.
    #[must_use]
    pub fn is_fresh(&self, now: u64) -> bool {
        let life = self.expires_at.saturating_sub(self.issued_at);
        let due = (life * 2 / 3).saturating_sub(EARLIER_SECONDS.min(life / 6));
        // An issue time in the future means that the clock was set back, so the token is renewed.
        now >= self.issued_at && now < self.issued_at + due
    }

    /// Whether the token has not expired yet.
    #[must_use]
    pub fn is_good(&self, now: u64) -> bool {
        now < self.expires_at
    }
}

impl Credentials {
    /// Creates an empty set of credentials for a tenant and control plane.
    #[must_use]
    pub fn new(controlplane_url: &str, tenant: &str) -> Self {
        Self {
            version: VERSION,
            controlplane_url: controlplane_url.trim_end_matches('/').to_owned(),
            tenant: tenant.to_owned(),
            person: Person::default(),
            tokens: BTreeMap::new(),
        }
    }

    #[must_use]
    pub fn issued(&self, audience: Audience) -> Option<&Issued> {
        self.tokens.get(audience.name())
    }

    /// Sets the token for an audience, replacing any earlier one.
    pub fn keep(&mut self, audience: Audience, issued: Issued) {
        self.tokens.insert(audience.name().to_owned(), issued);
    }

    /// Whether these credentials belong to the given tenant and control plane. One matching address is enough.
    #[must_use]
    pub fn are_for(&self, controlplane_url: &str, tenant: &str) -> bool {
        let is_ours = |url: &str| Addresses::split(&self.controlplane_url).any(|own| own == url);
        self.tenant == tenant && Addresses::split(controlplane_url).any(is_ours)
    }
}

/// Unix seconds by this machine's clock.
#[must_use]
pub fn now_seconds() -> u64 {
    let since = SystemTime::UNIX_EPOCH.elapsed();
    since.unwrap_or_default().as_secs()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_due_shortly_before_two_thirds_of_its_life() {
        let issued = Issued {
            token: "t".into(),
            issued_at: 1_000,
            expires_at: 1_900,
            refresh_token: None,
            refresh_expires_at: None,
        };
        assert!(issued.is_fresh(1_000) && issued.is_fresh(1_594));
        assert!(!issued.is_fresh(1_595) && issued.is_good(1_899));
        assert!(!issued.is_good(1_900));
        assert!(!issued.is_fresh(999), "a clock that was set back");
    }

    #[test]
    fn debug_output_shows_no_token() {
        let mut kept = Credentials::new("http://127.0.0.1:8443/", "dev");
        kept.keep(
            Audience::Broker,
            Issued {
                token: "open".into(),
                issued_at: 0,
                expires_at: 1,
                refresh_token: Some("sesame".into()),
                refresh_expires_at: None,
            },
        );
        let shown = format!("{kept:?}");
        assert!(
            !shown.contains("sesame") && !shown.contains("open"),
            "{shown}"
        );
        assert!(kept.are_for("http://127.0.0.1:8443", "dev"));
    }
}
