//! Finds environment variables that look like Felix settings but that this program does not read.

use std::fmt;

/// The variables that `felixctl` and the clients read. They cause no warning, because clients often share an
/// environment with a server.
const OF_CLIENTS: &[&str] = &[
    "FELIX_AUTH_TENANT",
    "FELIX_AUTH_TOKEN",
    "FELIX_AUTH_TOKEN_FILE",
    "FELIX_BACKUP_KEY_FILE",
    "FELIX_BOOTSTRAP_TOKEN_FILE",
    "FELIX_BOOTSTRAP_URL",
    "FELIX_BROKERS",
    "FELIX_BROKER_ADMIN_URL",
    "FELIX_CA_FILE",
    "FELIX_CLIENT_CERT_FILE",
    "FELIX_CLIENT_KEY_FILE",
    "FELIX_CLI_CONFIG",
    "FELIX_CONTEXT",
    "FELIX_CONTROLPLANE_CA",
    "FELIX_CONTROLPLANE_TOKEN",
    "FELIX_CONTROLPLANE_TOKEN_FILE",
    "FELIX_CONTROLPLANE_URL",
    "FELIX_CREDENTIALS",
    "FELIX_NAMESPACE",
    "FELIX_SERVER_NAME",
    "FELIX_SERVICE_ACCOUNT_KEY_FILE",
    "FELIX_TRANSPORT",
];

/// A variable that is set and ignored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unknown {
    pub name: String,
    /// The known variable that was probably meant.
    pub nearest: Option<String>,
}

impl fmt::Display for Unknown {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "the unknown variable {} is ignored", self.name)?;
        match &self.nearest {
            Some(nearest) => write!(out, "; did you mean {nearest}?"),
            None => Ok(()),
        }
    }
}

/// The `FELIX_` and `GATEWAY_` variables of this process that are not `known`. A known name that ends with `_` is a prefix.
#[must_use]
pub fn unknown(known: &[String]) -> Vec<Unknown> {
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    unknown_among(names, known)
}

/// Logs a warning for each variable that is [`unknown`].
pub fn warn_of_unknown(known: &[String]) {
    for Unknown { name, nearest } in unknown(known) {
        tracing::warn!(
            variable = name,
            did_you_mean = nearest,
            "an unknown variable is ignored"
        );
    }
}

fn unknown_among(set: impl Iterator<Item = String>, known: &[String]) -> Vec<Unknown> {
    let known = || {
        known
            .iter()
            .map(String::as_str)
            .chain(OF_CLIENTS.iter().copied())
    };
    let is_ours = |name: &str| {
        ["FELIX_", "GATEWAY_"]
            .iter()
            .any(|prefix| name.starts_with(prefix) && known().any(|it| it.starts_with(prefix)))
    };
    let is_known =
        |name: &str| known().any(|it| it == name || (it.ends_with('_') && name.starts_with(it)));
    set.filter(|name| is_ours(name) && !is_known(name))
        .map(|name| {
            // `AUTH_` is easy to leave out, and too long to count as a typo.
            let with_auth = name.replacen("FELIX_", "FELIX_AUTH_", 1);
            let nearest = if OF_CLIENTS.contains(&with_auth.as_str()) {
                Some(with_auth)
            } else {
                let names = known().filter(|it| !it.ends_with('_'));
                felix_model::close_matches(&name, names).into_iter().next()
            };
            Unknown { name, nearest }
        })
        .collect()
}
