//! The public form of a credentials file. It is a type of its own, because the API of `felix-connect` may change.

use std::fmt;
use std::path::Path;

use crate::config::BadConfig;

/// The contents of a credentials file. `Debug` hides the key.
#[derive(Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CredentialsFile {
    /// The tenant to act in. It may differ from the tenant that issued the key.
    pub tenant: String,
    /// The namespace to act in.
    pub namespace: String,
    /// The brokers, each `host:port`.
    pub brokers: Vec<String>,
    /// The URLs of the control plane.
    pub controlplane: Vec<String>,
    /// The Kafka listeners, each `host:port`.
    pub kafka: Vec<String>,
    /// The name in the brokers' certificates, if it is not their address.
    pub server_name: Option<String>,
    /// Whether the machine's own certificate authorities are trusted too.
    pub system_roots: bool,
    /// The trusted certificate authorities, as PEM.
    pub certificates: String,
    /// The service account's key.
    pub key: String,
}

impl CredentialsFile {
    /// Reads a credentials file. Accepts UTF-8 or UTF-16, and any line endings.
    ///
    /// # Errors
    /// When the file is unreadable, damaged or not a credentials file. The error does not quote the file's contents.
    pub fn read(path: impl AsRef<Path>) -> Result<Self, BadConfig> {
        let file =
            felix_connect::CredentialsFile::read(path.as_ref()).map_err(BadConfig::environment)?;
        Ok(Self {
            tenant: file.tenant,
            namespace: file.namespace,
            brokers: file.brokers,
            controlplane: file.controlplane,
            kafka: file.kafka,
            server_name: file.server_name,
            system_roots: file.system_roots,
            certificates: file.certificates,
            key: file.key,
        })
    }

    /// The text of the file. It is also a PEM bundle, so other programs can use it as their CA file.
    #[must_use]
    pub fn to_text(&self) -> String {
        self.clone().into_internal().to_text()
    }

    fn into_internal(self) -> felix_connect::CredentialsFile {
        felix_connect::CredentialsFile {
            tenant: self.tenant,
            namespace: self.namespace,
            brokers: self.brokers,
            controlplane: self.controlplane,
            kafka: self.kafka,
            server_name: self.server_name,
            system_roots: self.system_roots,
            certificates: self.certificates,
            key: self.key,
        }
    }
}

impl fmt::Debug for CredentialsFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.clone().into_internal().fmt(f)
    }
}
