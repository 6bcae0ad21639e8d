//! The settings of a connected client, and the errors of making them.

use std::sync::Arc;
use std::time::Duration;

use felix_model::{Namespace, TenantId};

use crate::account::Account;
use crate::address::Address;
use crate::backoff::ReconnectPolicy;
use crate::credentials_file::WatchedFile;
use crate::in_process::Near;
use crate::token::TokenSource;

/// What every part of a client reads.
#[derive(Clone, Debug)]
pub(crate) struct Config {
    pub(crate) brokers: Vec<Address>,
    pub(crate) tenant: TenantId,
    pub(crate) namespace: Namespace,
    pub(crate) token: TokenSource,
    /// The service account behind `token`, if there is one.
    pub(crate) account: Option<Arc<Account>>,
    /// The credentials file, if the brokers came from it.
    pub(crate) brokers_file: Option<Arc<WatchedFile>>,
    pub(crate) server_name: Option<String>,
    pub(crate) connect_timeout: Duration,
    pub(crate) request_timeout: Duration,
    pub(crate) reconnect: ReconnectPolicy,
    pub(crate) connections: usize,
    pub(crate) inflight_bytes: u32,
    pub(crate) forward: bool,
    /// The entry broker of calls, where it is in this process.
    pub(crate) near: Option<Arc<dyn Near>>,
}

impl Config {
    /// How long to wait for a better broker than the entry broker, before going on without it.
    pub(crate) fn detour_timeout(&self) -> Duration {
        (self.request_timeout / 8).min(Duration::from_secs(2))
    }
}

/// Why a configuration cannot work. Nothing was sent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BadConfig {
    /// There is nothing to connect to.
    #[error("no broker address was given")]
    NoBroker,
    /// An address is not `host:port`.
    #[error("{address:?} is not an address of the form host:port")]
    Address {
        /// As it was given.
        address: String,
    },
    /// A tenant or namespace that cannot exist.
    #[error("{what} {name:?} is not a name: {why}")]
    Name {
        /// `tenant` or `namespace`.
        what: &'static str,
        /// As it was given.
        name: String,
        /// For people.
        why: String,
    },
    /// Neither a token nor a provider was given.
    #[error("pass a token, or a provider to fetch one")]
    NoToken,
    /// The certificates to trust could not be read.
    #[error("no certificates from {source_name}: {why}")]
    Certificates {
        /// Where they should have come from.
        source_name: String,
        /// For people.
        why: String,
    },
    /// The certificate to present, or its key, could not be read.
    #[error("no client certificate from {source_name}: {why}")]
    Identity {
        /// Where it should have come from.
        source_name: String,
        /// For people.
        why: String,
    },
    /// The TLS library refused the configuration.
    #[error("TLS: {why}")]
    Tls {
        /// For people.
        why: String,
    },
    /// The environment or the `felixctl` context is incomplete or cannot be read.
    #[error("{why}")]
    Environment {
        /// What is wrong, and what to do.
        why: String,
    },
}
