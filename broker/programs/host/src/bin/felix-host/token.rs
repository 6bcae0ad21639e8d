//! The one-time token with which a host joins: `felix1.FINGERPRINT.KEY`.
//!
//! The fingerprint identifies the cluster's certificate authority. The joining host checks it first, so the key is
//! never sent to another cluster.

use std::str::FromStr;

use felix_auth::ServiceCredential;
use felix_model::Remedy;
use sha2::{Digest as _, Sha256};

use crate::failure::Failure;

const PREFIX: &str = "felix1.";

#[derive(Debug)]
pub(crate) struct JoinToken {
    pub(crate) fingerprint: String,
    pub(crate) key: ServiceCredential,
}

impl JoinToken {
    pub(crate) fn to_text(&self) -> String {
        format!("{PREFIX}{}.{}", self.fingerprint, self.key.to_text())
    }
}

impl FromStr for JoinToken {
    type Err = Failure;

    fn from_str(text: &str) -> Result<Self, Failure> {
        let parse = || {
            let (fingerprint, key) = text.trim().strip_prefix(PREFIX)?.split_once('.')?;
            let key = ServiceCredential::from_text(key).ok()?;
            Some(Self {
                fingerprint: fingerprint.to_owned(),
                key,
            })
        };
        parse().ok_or_else(|| {
            Failure::invalid(format!(
                "this is not a join token; {}",
                Remedy::CopyInvitation
            ))
        })
    }
}

/// The first 128 bits of the SHA-256 of the authority's certificate, in hex.
pub(crate) fn fingerprint(ca: &str) -> String {
    Sha256::digest(ca)
        .iter()
        .take(16)
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::{Config, RngSeed};

    use super::*;

    proptest! {
        #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), ..Config::default() })]

        #[test]
        fn a_token_round_trips_and_a_truncated_one_is_refused(cut in 0..130_usize, junk in ".{0,40}") {
            let key = ServiceCredential {
                tenant: "acme.eu".parse().unwrap(),
                key_id: "0".repeat(32),
                secret: felix_auth::Secret::generate().unwrap(),
            };
            let text = JoinToken { fingerprint: fingerprint(&junk), key }.to_text();
            prop_assert_eq!(&format!("{text}\r\n").parse::<JoinToken>().unwrap().to_text(), &text);
            prop_assert!(text[..cut.min(text.len() - 1)].parse::<JoinToken>().is_err());
            prop_assert!([PREFIX, &junk].concat().parse::<JoinToken>().is_err());
        }
    }
}
