//! The SCRAM credentials of service accounts.

use std::collections::BTreeMap;
use std::fmt;

use felix_model::TimeMs;
use serde::{Deserialize, Serialize};

use crate::limits::SCRAM_NONCE_SLACK_MS;
use crate::shared::SharedSet;

/// The values that verify a password. The salt and the keys are in base64.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScramCredential {
    pub salt: String,
    /// How many times the password was hashed.
    pub iterations: u32,
    /// RFC 5802's `StoredKey`.
    pub stored_key: String,
    /// RFC 5802's `ServerKey`.
    pub server_key: String,
}

impl fmt::Debug for ScramCredential {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("ScramCredential(..)")
    }
}

/// An account's SCRAM credentials and recent logins.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scram {
    /// The credentials, by the name of their mechanism.
    pub credentials: BTreeMap<String, ScramCredential>,
    /// The nonces of recent logins, by their expiry. A proof with one of them is a replay.
    pub(crate) used_nonces: SharedSet<(TimeMs, String)>,
}

impl Scram {
    /// Records a nonce, and forgets those that no instance of the control plane accepts any more.
    pub(crate) fn use_nonce(&mut self, nonce: &str, expires: TimeMs, now: TimeMs) {
        let is_old = |(expires, _): &&(TimeMs, String)| expires.plus(SCRAM_NONCE_SLACK_MS) < now;
        let old: Vec<_> = self
            .used_nonces
            .iter()
            .take_while(is_old)
            .cloned()
            .collect();
        old.iter().for_each(|old| self.used_nonces.remove(old));
        self.used_nonces.insert((expires, nonce.to_owned()));
    }
}
