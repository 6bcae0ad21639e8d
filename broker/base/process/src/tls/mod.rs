//! Reads certificates and keys from files, builds TLS configurations from them, and reloads them when they change.

mod pem;
mod reloading;
mod roots;

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::crypto::ring::default_provider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};

pub use self::pem::{
    converted_identity, is_plain_pem, parse_certificates, parse_key, parse_roots, read_pem,
};
pub use self::reloading::{RELOAD_INTERVAL, Reloading};
pub use self::roots::ReloadingRoots;

/// Why a certificate or key cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsRefused {
    /// A file is missing, unreadable or holds something else.
    #[error("{path}: {reason}")]
    File {
        path: PathBuf,
        /// The problem with the file.
        reason: String,
    },
    /// The certificate does not match the key, or `rustls` does not support them.
    #[error("the certificate is not usable: {0}")]
    Unusable(String),
}

impl TlsRefused {
    /// Wraps an error of the TLS stack.
    pub fn unusable(error: impl Display) -> Self {
        Self::Unusable(error.to_string())
    }
}

/// A certificate chain and its private key.
#[derive(Debug, PartialEq, Eq)]
pub struct Identity {
    /// The chain, leaf first.
    pub chain: Vec<CertificateDer<'static>>,
    /// The leaf's private key.
    pub key: PrivateKeyDer<'static>,
}

impl Clone for Identity {
    fn clone(&self) -> Self {
        Self {
            chain: self.chain.clone(),
            key: self.key.clone_key(),
        }
    }
}

impl Identity {
    /// Reads a chain and its key.
    pub fn read(cert: &Path, key: &Path) -> Result<Self, TlsRefused> {
        Ok(Self {
            chain: read_certificates(cert)?,
            key: read(key, parse_key)?,
        })
    }

    /// Makes a self-signed certificate for `localhost` and the loopback addresses.
    pub fn self_signed() -> Result<Self, TlsRefused> {
        let names = ["localhost", "127.0.0.1", "::1"].map(String::from);
        let made = rcgen::generate_simple_self_signed(names).map_err(TlsRefused::unusable)?;
        let key = PrivateKeyDer::try_from(made.signing_key.serialize_der());
        Ok(Self {
            chain: vec![made.cert.der().clone()],
            key: key.map_err(TlsRefused::unusable)?,
        })
    }
}

/// Reads one or more certificates.
pub fn read_certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, TlsRefused> {
    read(file, parse_certificates)
}

/// Reads one or more certificates of trusted authorities.
pub fn read_roots(file: &Path) -> Result<RootCertStore, TlsRefused> {
    read(file, parse_roots)
}

fn read<T>(file: &Path, parse: fn(&[u8]) -> Result<T, String>) -> Result<T, TlsRefused> {
    let pem = read_pem(file).map_err(|error| error.to_string());
    pem.and_then(|pem| parse(&pem))
        .map_err(|reason| TlsRefused::File {
            path: file.into(),
            reason,
        })
}

/// Whether a server asks its clients for a certificate, and which authorities may have signed it.
#[derive(Clone, Debug)]
pub enum ClientAuth {
    /// The server does not ask for a certificate.
    None,
    /// A client may present a certificate.
    Optional(Arc<RootCertStore>),
    /// A client must present a certificate.
    Required(Arc<RootCertStore>),
}

/// The configuration of a server that presents `identity` and offers the ALPN `protocols`.
pub fn server_config(
    identity: Identity,
    clients: &ClientAuth,
    protocols: &[&[u8]],
) -> Result<ServerConfig, TlsRefused> {
    let provider = Arc::new(default_provider());
    let signed_by = |roots: &Arc<RootCertStore>| {
        WebPkiClientVerifier::builder_with_provider(Arc::clone(roots), Arc::clone(&provider))
    };
    let verifier = match clients {
        ClientAuth::None => Ok(WebPkiClientVerifier::no_client_auth()),
        ClientAuth::Optional(roots) => signed_by(roots).allow_unauthenticated().build(),
        ClientAuth::Required(roots) => signed_by(roots).build(),
    };
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(TlsRefused::unusable)?
        .with_client_cert_verifier(verifier.map_err(TlsRefused::unusable)?)
        .with_single_cert(identity.chain, identity.key)
        .map_err(TlsRefused::unusable)?;
    config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
    Ok(config)
}

/// The configuration of a client that trusts `roots` and presents `identity` if it has one.
pub fn client_config(
    roots: RootCertStore,
    identity: Option<Identity>,
) -> Result<ClientConfig, TlsRefused> {
    let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(TlsRefused::unusable)?
        .with_root_certificates(roots);
    match identity {
        None => Ok(builder.with_no_client_auth()),
        Some(Identity { chain, key }) => builder
            .with_client_auth_cert(chain, key)
            .map_err(TlsRefused::unusable),
    }
}

/// The configuration of a server from its files, kept up to date. With `client_ca`, clients must present a certificate.
pub fn reloading_server_config(
    cert: &Path,
    key: &Path,
    client_ca: Option<&Path>,
    protocols: &'static [&'static [u8]],
) -> Result<Reloading<Arc<ServerConfig>>, TlsRefused> {
    let files = [cert, key].into_iter().chain(client_ca).map(PathBuf::from);
    let cert = cert.to_owned();
    let key = key.to_owned();
    let client_ca = client_ca.map(PathBuf::from);
    Reloading::new(files.collect(), move || {
        let clients = match &client_ca {
            Some(file) => ClientAuth::Required(Arc::new(read_roots(file)?)),
            None => ClientAuth::None,
        };
        server_config(Identity::read(&cert, &key)?, &clients, protocols).map(Arc::new)
    })
}

#[cfg(test)]
mod tests;
