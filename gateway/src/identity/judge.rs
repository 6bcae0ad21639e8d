//! Checks a provider's token locally before the gateway sends it to the control plane.
//!
//! The control plane throttles failed authentication per address, and all browsers share the gateway's
//! address. So the gateway itself refuses tokens that are malformed, forged or meant for another application.
//! The control plane verifies every token that passes, and a rejection counts against that token's user
//! ([`super::failures`]). One browser therefore cannot get the whole gateway throttled.

use std::sync::Arc;
use std::time::Instant;

use felix_auth::fetch::HttpFetch;
use felix_auth::oidc::{
    AddressRules, Algorithms, Trust, UpstreamRefused, UpstreamToken, Verifier, VerifyFailed,
};
use felix_model::TimeMs;
use rustls::pki_types::CertificateDer;

use super::Secret;
use super::credential::{Payer, ProviderToken, subject};
use super::refused::Refused;

/// Checks tokens against the provider's keys.
#[derive(Debug)]
pub(super) struct Precheck {
    verifier: Verifier,
    issuer: String,
    audiences: [String; 1],
}

impl Precheck {
    /// Creates the checker. When it fetches the provider's keys, it trusts `roots` in addition to the system's
    /// roots.
    pub(super) fn new(issuer: &str, client_id: &str, roots: Vec<CertificateDer<'static>>) -> Self {
        // Allow private, loopback and plain http addresses, because the provider's URL comes from the operator.
        let rules = AddressRules {
            private: true,
            loopback: true,
            insecure_http: true,
        };
        let fetch = Arc::new(HttpFetch::trusting(rules, roots));
        Self {
            verifier: Verifier::new(fetch, every_algorithm()),
            issuer: issuer.to_owned(),
            audiences: [client_id.to_owned()],
        }
    }

    /// Refuses a token that the provider did not sign for this gateway.
    ///
    /// # Errors
    /// [`Refused`], which never quotes the token.
    pub(super) async fn check(&self, token: Secret, now: TimeMs) -> Result<ProviderToken, Refused> {
        let read = UpstreamToken::read(token.reveal(), now)
            .map_err(|refused| Refused::SignedOut(refused.to_string()))?;
        if read.issuer() != self.issuer {
            return Err(Refused::Forbidden(
                "the token is from a different provider than this gateway's (oidc_issuer)".into(),
            ));
        }
        let trust = Trust {
            issuer: &self.issuer,
            audiences: &self.audiences,
            discovery_url: None,
            jwks_url: None,
            subject_claim: "sub",
            groups_claim: "groups",
        };
        let payer = match self.verifier.verify(&read, &trust, Instant::now()).await {
            Err(VerifyFailed::Refused(refused)) if is_forged(&refused) => {
                return Err(Refused::SignedOut(refused.to_string()));
            }
            Err(VerifyFailed::Refused(UpstreamRefused::Audience)) => {
                return Err(Refused::Forbidden(
                    "the token is for another application than this gateway (oidc_client_id)"
                        .into(),
                ));
            }
            // Other claims are left to the control plane, which checks them against the tenant's settings.
            Ok(_) | Err(VerifyFailed::Refused(_)) => {
                subject(&token).map_or(Payer::UNKNOWN, |subject| Payer::of(&subject))
            }
            // The gateway cannot fetch the provider's keys, but the control plane may have them, so pass the token on.
            Err(VerifyFailed::Unavailable(_)) => Payer::UNKNOWN,
        };
        Ok(ProviderToken { token, payer })
    }
}

/// Allows every algorithm. The control plane decides which ones the tenant accepts.
fn every_algorithm() -> Algorithms {
    let names = "ES256,ES384,RS256,RS384,RS512,PS256,PS384,PS512,EdDSA";
    names.parse().unwrap_or_default()
}

const fn is_forged(refused: &UpstreamRefused) -> bool {
    matches!(
        refused,
        UpstreamRefused::UnknownKey
            | UpstreamRefused::AmbiguousKey
            | UpstreamRefused::KeyAlgorithm
            | UpstreamRefused::Signature
    )
}
