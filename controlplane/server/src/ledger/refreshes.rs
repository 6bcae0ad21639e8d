//! Holds the latest refresh of each session, beside the ledger's records.
//!
//! Records are kept for ever, and a session refreshes its token every few minutes. So a refresh overwrites the one before.
//! The nonces of recent SCRAM logins are kept here for the same reason.

use std::collections::BTreeMap;

use felix_meta::SessionRecord;
use felix_model::TimeMs;
use serde::{Deserialize, Serialize};

use super::{AppendRefused, Ledger};
use crate::limits::REFRESHES_PER_CHANGE;

/// Starts the id of an entry that is no refresh, but the nonce of a SCRAM login. No session's id has a colon.
pub(crate) const NONCE_PREFIX: &str = "nonce:";

/// The fields of a session that a refresh changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refresh {
    /// The session. Its id is random, and so unique among all tenants.
    pub session_id: String,
    /// Rises by one with each refresh.
    pub generation: u64,
    /// The digest of the new refresh token's secret.
    pub secret_sha256: String,
    /// When the session was refreshed.
    pub refreshed_at_ms: TimeMs,
    /// When the new refresh token expires.
    pub expires_at_ms: TimeMs,
}

impl Refresh {
    /// Updates a session, unless it already has this generation.
    pub(crate) fn apply_to(self, session: &mut SessionRecord) {
        if self.generation > session.generation {
            session.generation = self.generation;
            session.secret_sha256 = self.secret_sha256;
            session.refreshed_at_ms = self.refreshed_at_ms;
            session.expires_at_ms = self.expires_at_ms;
        }
    }
}

/// A change to the refreshes. It is safe to repeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RefreshChange {
    /// Stores each refresh whose generation is higher than the stored one's. So of two that spend the same token, the
    /// first wins.
    Store(Vec<Refresh>),
    /// Removes the refreshes of sessions that have ended. A live session would get a spent token back.
    Forget(Vec<String>),
}

impl RefreshChange {
    /// Splits any number of refreshes into changes of a bounded size.
    pub(crate) fn storing(all: &[Refresh]) -> impl Iterator<Item = Self> {
        all.chunks(REFRESHES_PER_CHANGE)
            .map(|it| Self::Store(it.to_vec()))
    }

    pub(crate) fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    pub(super) const fn len(&self) -> usize {
        match self {
            Self::Store(refreshes) => refreshes.len(),
            Self::Forget(sessions) => sessions.len(),
        }
    }
}

/// Copies refreshes into a ledger.
pub(crate) fn store_refreshes(ledger: &dyn Ledger, all: &[Refresh]) -> Result<(), AppendRefused> {
    RefreshChange::storing(all).try_for_each(|change| ledger.change_refreshes(&change))
}

/// The refreshes in memory, by session.
#[derive(Debug, Default)]
pub(super) struct RefreshTable(BTreeMap<String, Refresh>);

impl RefreshTable {
    pub(super) fn apply(&mut self, change: &RefreshChange) {
        match change {
            RefreshChange::Store(refreshes) => {
                for new in refreshes {
                    let old = self.0.get(&new.session_id);
                    if old.is_none_or(|old| old.generation < new.generation) {
                        self.0.insert(new.session_id.clone(), new.clone());
                    }
                }
            }
            RefreshChange::Forget(sessions) => {
                for id in sessions {
                    self.0.remove(id);
                }
            }
        }
    }

    /// The refreshes of some sessions, or of all.
    pub(super) fn get(&self, sessions: Option<&[String]>) -> Vec<Refresh> {
        match sessions {
            Some(ids) => ids
                .iter()
                .filter_map(|id| self.0.get(id))
                .cloned()
                .collect(),
            None => self.0.values().cloned().collect(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }
}
