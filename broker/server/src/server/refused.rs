//! Defines the errors that keep a broker from starting.

use std::net::SocketAddr;

use felix_controlplane_client::CallFailed;
use felix_journal::DataDirRefused;
use felix_model::{NodeId, Remedy};

use crate::config::ConfigRefused;
use crate::transport::tls::TlsRefused;

/// Why a broker did not start. Nothing is left running.
#[derive(Debug, thiserror::Error)]
pub enum StartRefused {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigRefused),
    /// The TLS certificate or key cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsRefused),
    /// The keys that encrypt history cannot be read.
    #[error("history_key_file: {0}")]
    HistoryKeys(felix_store::StoreError),
    /// The data directory cannot be opened.
    #[error(transparent)]
    DataDir(#[from] DataDirRefused),
    /// A disk operation failed.
    #[error("the journal cannot start: {0}")]
    Journal(#[from] felix_journal::DiskError),
    /// The catalogue cannot be fetched from the control plane.
    #[error("cannot fetch the catalogue from the control plane: {0}")]
    ControlPlane(#[from] CallFailed),
    /// The peer listener, the peer key or the stored replication state cannot be opened.
    #[error(transparent)]
    Replication(#[from] felix_replication::StartFailed),
    /// The broker cannot register as a member of the cluster.
    #[error("this broker cannot register with the control plane: {0}")]
    Register(CallFailed),
    #[error("broker `{0}` runs a release that cannot work beside this one; {remedy}", remedy = Remedy::UpgradeStopped)]
    PeerTooOld(NodeId),
    /// The control plane's URL, roots or credential cannot be used.
    #[error("controlplane_url: {0}")]
    Endpoint(String),
    /// A listener cannot be opened.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        address: SocketAddr,
        /// The operating system's error.
        source: std::io::Error,
    },
}

impl StartRefused {
    /// Whether another process holds one of the broker's ports, or its data directory.
    #[must_use]
    pub fn is_in_use(&self) -> bool {
        if let Self::Listen { source, .. }
        | Self::Replication(felix_replication::StartFailed::Listen(_, source)) = self
        {
            return source.kind() == std::io::ErrorKind::AddrInUse;
        }
        matches!(self, Self::DataDir(DataDirRefused::InUse { .. }))
    }
}
