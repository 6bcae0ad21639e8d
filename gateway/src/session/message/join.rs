//! Parses `join`, a browser's first message.

use serde_json::{Map, Value};

use crate::session::PROTOCOL;
use crate::session::fault::{Code, Fault, quoted};

/// The most features that a join may request. The limit is far above the number of features that exist.
const FEATURES_MAX: usize = 64;

/// A browser's first message.
pub(crate) struct Join {
    pub(crate) features: Vec<String>,
    /// Without a token, the gateway's sign-in cookie authenticates the user.
    pub(crate) token: Option<String>,
    pub(crate) scope: String,
    pub(crate) namespace: Option<String>,
    /// An id that the page chooses and keeps across reconnects, for the `idempotent_publish` feature.
    pub(crate) session: Option<String>,
}

impl std::fmt::Debug for Join {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Join")
            .field("features", &self.features)
            .field("scope", &self.scope)
            .field("namespace", &self.namespace)
            .finish_non_exhaustive()
    }
}

impl Join {
    /// Parses the `join` message. `field` is the JSON key that holds the scope's value, such as a room id.
    ///
    /// # Errors
    /// The error to send to the browser before closing the socket.
    pub(crate) fn read(text: &str, field: &str) -> Result<Self, Fault> {
        let message: Map<String, Value> = serde_json::from_str(text).map_err(|error| {
            Fault::bad_request(format!("the first message is not a JSON object: {error}"))
        })?;
        let word = |key: &str| match message.get(key) {
            None | Some(Value::Null) => Ok(None),
            Some(Value::String(text)) => Ok(Some(text.clone())),
            Some(_) => Err(Fault::bad_request(format!("`{key}` must be a string"))),
        };
        if word("type")?.as_deref() != Some("join") {
            return Err(Fault::bad_request("the first message must be `join`"));
        }
        match message.get("protocol") {
            None | Some(Value::Null) => {}
            Some(Value::Number(number)) if number.as_u64() == Some(PROTOCOL) => {}
            Some(other) => {
                let other = other.to_string();
                let message = format!(
                    "protocol {} is not supported; use {PROTOCOL}",
                    quoted(&other)
                );
                return Err(Fault::new(Code::Unsupported, message));
            }
        }
        let features = match message.get("features") {
            None | Some(Value::Null) => Vec::new(),
            Some(Value::Array(list)) if list.len() <= FEATURES_MAX => list
                .iter()
                .filter_map(Value::as_str)
                .map(str::to_owned)
                .collect(),
            Some(_) => return Err(Fault::bad_request("`features` must be a list of names")),
        };
        let scope = word(field)?.filter(|scope| crate::scope::is_plain(scope));
        let scope = scope.ok_or_else(|| {
            Fault::bad_request(format!(
                "`{field}` must be 1 to 64 characters from A-Z a-z 0-9 _ -"
            ))
        })?;
        Ok(Self {
            features,
            token: word("token")?,
            scope,
            namespace: word("namespace")?,
            session: page_name(word("session")?, field)?,
        })
    }
}

/// Validates the page id, which a page sends in the `session` key of `join`. If the scope file also uses `session`
/// as its `scope.field`, that key holds the scope's value instead, and the page has no id.
fn page_name(name: Option<String>, field: &str) -> Result<Option<String>, Fault> {
    match name.filter(|_| field != "session") {
        Some(name) if !crate::scope::is_plain(&name) => Err(Fault::bad_request(
            "`session` must be 1 to 64 characters from A-Z a-z 0-9 _ -",
        )),
        name => Ok(name),
    }
}
