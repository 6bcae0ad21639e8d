//! Says why a broker did not start.

use std::net::SocketAddr;

use felix_controlplane_client::CallFailed;
use felix_journal::DataDirRefused;

use crate::config::ConfigRefused;
use crate::transport::tls::TlsRefused;

/// Why a broker did not start. Nothing is left running.
#[derive(Debug, thiserror::Error)]
pub enum StartRefused {
    /// The configuration.
    #[error(transparent)]
    Config(#[from] ConfigRefused),
    /// The certificate.
    #[error(transparent)]
    Tls(#[from] TlsRefused),
    /// The data directory.
    #[error(transparent)]
    DataDir(#[from] DataDirRefused),
    /// The disk.
    #[error("the journal cannot start: {0}")]
    Journal(#[from] felix_journal::DiskError),
    /// The control plane.
    #[error("the catalogue cannot be had from the control plane: {0}")]
    ControlPlane(#[from] CallFailed),
    /// The peer listener, key or promises.
    #[error(transparent)]
    Replication(#[from] felix_replication::StartFailed),
    /// The registration as a member of the cluster.
    #[error("this broker cannot register with the control plane: {0}")]
    Register(CallFailed),
    /// The control plane's address.
    #[error("controlplane_url: {0}")]
    Endpoint(String),
    /// A listener.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// What the system said.
        source: std::io::Error,
    },
}
