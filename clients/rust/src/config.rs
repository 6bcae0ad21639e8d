//! The settings of a connected client, and configuration errors.

use std::sync::Arc;
use std::time::Duration;

use felix_connect::WatchedFile;
use felix_model::{Namespace, TenantId};

use crate::account::Account;
use crate::address::Address;
use crate::backoff::ReconnectPolicy;
use crate::in_process::Near;
use crate::token::TokenSource;

/// The validated settings that all parts of a client share.
#[derive(Clone, Debug)]
pub(crate) struct Config {
    pub(crate) brokers: Vec<Address>,
    pub(crate) tenant: TenantId,
    pub(crate) namespace: Namespace,
    pub(crate) token: TokenSource,
    /// The service account or the sign-in behind `token`, if there is one.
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
    /// The broker in this process, if any. Calls go to it first.
    pub(crate) near: Option<Arc<dyn Near>>,
}

impl Config {
    /// How long to try a shard leader or another broker before falling back to the default (entry) broker.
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
        /// The invalid address.
        address: String,
    },
    /// The tenant or namespace name is invalid.
    #[error("{what} {name:?} is not a valid name: {why}")]
    Name {
        /// `tenant` or `namespace`.
        what: &'static str,
        /// The invalid name.
        name: String,
        /// A human-readable explanation.
        why: String,
    },
    /// Neither a token nor a provider was given.
    #[error("no token was given; pass a token or a token provider")]
    NoToken,
    /// The certificates to trust could not be read.
    #[error("cannot load certificates from {source_name}: {why}")]
    Certificates {
        /// The file or other source of the certificates.
        source_name: String,
        /// A human-readable explanation.
        why: String,
    },
    /// The certificate to present, or its key, could not be read.
    #[error("cannot load the client certificate from {source_name}: {why}")]
    Identity {
        /// The file or other source of the certificate.
        source_name: String,
        /// A human-readable explanation.
        why: String,
    },
    /// The TLS library refused the configuration.
    #[error("TLS: {why}")]
    Tls {
        /// A human-readable explanation.
        why: String,
    },
    /// The environment or the `felixctl` context is incomplete or cannot be read.
    #[error("{why}")]
    Environment {
        /// The problem and how to fix it.
        why: String,
    },
}

impl BadConfig {
    pub(crate) fn environment(why: impl std::fmt::Display) -> Self {
        let why = why.to_string();
        Self::Environment { why }
    }
}
