//! Sessions: sign-ins that are kept alive with refresh tokens.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use felix_model::TimeMs;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::shelf::Shelf;

/// One sign-in, kept alive by refreshing.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionRecord {
    /// Its id: letters and digits.
    pub session_id: String,
    /// The principal that signed in.
    pub principal_id: String,
    /// The identity provider that authenticated the principal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub issuer: Option<String>,
    /// Identifies the provider's client through which the principal signed in. It is stored after `cluster finalize`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
    /// The service account that signed in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_account: Option<String>,
    /// The principal's groups at the identity provider, in the form that rules use.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// The audience of its tokens. It never changes.
    pub audience: String,
    /// How its tokens were narrowed. It never changes.
    #[serde(default)]
    pub ask: SessionAsk,
    /// The actor that may act for the principal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub may_act: Option<String>,
    /// When the principal signed in.
    pub created_at_ms: TimeMs,
    /// When it was last refreshed.
    pub refreshed_at_ms: TimeMs,
    /// When the session expires, unless it is refreshed first.
    pub expires_at_ms: TimeMs,
    /// How many times the session was refreshed. Each refresh token includes this number, so reuse of an old token is
    /// detected.
    pub generation: u64,
    /// Lower-case hex SHA-256 of the refresh token's secret.
    pub secret_sha256: String,
    /// The address that the sign-in came from.
    pub from: String,
}

impl fmt::Debug for SessionRecord {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("SessionRecord")
            .field("session_id", &self.session_id)
            .field("principal_id", &self.principal_id)
            .field("generation", &self.generation)
            .finish_non_exhaustive()
    }
}

/// The restrictions that a token exchange requested. The fields have the same names as in the request body.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionAsk {
    /// Only these actions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub requested: Vec<String>,
    /// Only over these objects.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub resources: Vec<String>,
    /// Only these `action:object` pairs. An empty list grants nothing, while `None` does not narrow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub permissions: Option<Vec<String>>,
}

/// All sessions of a tenant, by id and by principal. Serialises as its records by id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sessions {
    records: Shelf<SessionRecord>,
    of_principal: Shelf<BTreeSet<String>>,
}

impl Sessions {
    /// The number of sessions, including expired ones.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.records.len()
    }

    /// Whether there are none.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// A session by its id.
    #[must_use]
    pub fn get(&self, session_id: &str) -> Option<&Arc<SessionRecord>> {
        self.records.get(session_id)
    }

    /// All sessions, by id.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<SessionRecord>> {
        self.records.iter().map(|(_, session)| session)
    }

    /// The sessions of a principal, by id.
    pub fn of(&self, principal: &str) -> impl Iterator<Item = &Arc<SessionRecord>> {
        self.of_principal
            .get(principal)
            .into_iter()
            .flat_map(|ids| ids.iter())
            .filter_map(|id| self.records.get(id))
    }

    pub(crate) fn open(&mut self, session: SessionRecord) {
        self.end(&session.session_id);
        let principal = &session.principal_id;
        let id = session.session_id.clone();
        if self.of_principal.contains(principal) {
            self.of_principal.change(principal, |ids| {
                ids.insert(id.clone());
            });
        } else {
            let only = BTreeSet::from([id.clone()]);
            self.of_principal.insert(principal.clone(), only);
        }
        self.records.insert(id, session);
    }

    pub(crate) fn change(&mut self, session_id: &str, change: impl FnOnce(&mut SessionRecord)) {
        self.records.change(session_id, change);
    }

    pub(crate) fn end(&mut self, session_id: &str) {
        let Some(ended) = self.records.remove(session_id) else {
            return;
        };
        let principal = &ended.principal_id;
        let mut left = 0;
        self.of_principal.change(principal, |ids| {
            ids.remove(session_id);
            left = ids.len();
        });
        if left == 0 {
            self.of_principal.remove(principal);
        }
    }

    pub(crate) fn end_where(&mut self, ends: impl Fn(&SessionRecord) -> bool) {
        for id in self.ids_where(ends) {
            self.end(&id);
        }
    }

    pub(crate) fn end_of(&mut self, principal: &str) {
        let ids: Vec<String> = self
            .of(principal)
            .map(|session| session.session_id.clone())
            .collect();
        ids.iter().for_each(|id| self.end(id));
    }

    fn ids_where(&self, ends: impl Fn(&SessionRecord) -> bool) -> Vec<String> {
        self.iter()
            .filter(|session| ends(session))
            .map(|session| session.session_id.clone())
            .collect()
    }
}

impl Serialize for Sessions {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        self.records.serialize(out)
    }
}

impl<'de> Deserialize<'de> for Sessions {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        let records = Shelf::<SessionRecord>::deserialize(input)?;
        let mut sessions = Self::default();
        for (_, session) in records.iter() {
            sessions.open(SessionRecord::clone(session));
        }
        Ok(sessions)
    }
}
