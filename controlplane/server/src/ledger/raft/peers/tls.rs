//! Mutual TLS between Raft members. A certificate identifies a member by its number, not by its host name.

use std::path::PathBuf;
use std::sync::Arc;

use felix_process::http::ALPN;
use felix_process::tls::{self, ClientAuth, Identity, Reloading};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    ClientConfig, DigitallySignedStruct, Error, RootCertStore, ServerConfig, SignatureScheme,
};

/// Returns the DNS name that a member's certificate must have.
#[must_use]
pub fn certificate_name(member: u64) -> String {
    format!("felix-raft-{member}")
}

/// The paths of a member's PEM files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// This member's certificate and its intermediates.
    pub cert: PathBuf,
    pub key: PathBuf,
    /// The roots that sign members' certificates.
    pub ca: PathBuf,
}

/// Why the certificates cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TlsRefused {
    /// A file is unreadable or invalid.
    #[error("{what} {}: {detail}", file.display())]
    File {
        /// The configuration key that names the file.
        what: &'static str,
        file: PathBuf,
        /// The error.
        detail: String,
    },
    /// The files do not match each other.
    #[error("the certificates of raft members cannot be used: {0}")]
    Together(String),
    /// The certificate belongs to another member.
    #[error("raft_tls_cert does not name {expected}: {detail}")]
    Name {
        /// The name that the certificate must have.
        expected: String,
        /// The verification error.
        detail: String,
    },
}

fn together(error: impl std::fmt::Display) -> TlsRefused {
    TlsRefused::Together(format!("{error}"))
}

impl TlsFiles {
    fn read(&self) -> Result<(Identity, Arc<RootCertStore>), TlsRefused> {
        let refused = |refused| match refused {
            tls::TlsRefused::File { path, reason } => TlsRefused::File {
                what: match &path {
                    path if *path == self.ca => "raft_tls_ca",
                    path if *path == self.cert => "raft_tls_cert",
                    _ => "raft_tls_key",
                },
                file: path,
                detail: reason,
            },
            tls::TlsRefused::Unusable(detail) => TlsRefused::Together(detail),
        };
        let roots = tls::read_roots(&self.ca).map_err(refused)?;
        let identity = Identity::read(&self.cert, &self.key).map_err(refused)?;
        Ok((identity, Arc::new(roots)))
    }

    /// Builds a value from the files now, and again whenever they change.
    pub(crate) fn reloading<T: Clone + Send + Sync + 'static>(
        &self,
        build: impl Fn(&Self) -> Result<T, TlsRefused> + Send + Sync + 'static,
    ) -> Result<Reloading<T>, TlsRefused> {
        let watched = vec![self.cert.clone(), self.key.clone(), self.ca.clone()];
        let files = self.clone();
        Reloading::new(watched, move || build(&files))
    }

    /// The configuration of `member`'s listener. Callers must present a certificate too.
    pub(crate) fn server(&self, member: u64) -> Result<Arc<ServerConfig>, TlsRefused> {
        let (identity, roots) = self.read()?;
        if let Some(own) = identity.chain.first() {
            names(own, member).map_err(|detail| TlsRefused::Name {
                expected: certificate_name(member),
                detail,
            })?;
        }
        let config = tls::server_config(identity, &ClientAuth::Required(roots), ALPN);
        config.map(Arc::new).map_err(together)
    }

    /// The TLS configuration for calling `member`. It accepts only a certificate with that member's name.
    pub(crate) fn client(&self, member: u64) -> Result<ClientConfig, TlsRefused> {
        let (identity, roots) = self.read()?;
        let mut config =
            tls::client_config(RootCertStore::empty(), Some(identity)).map_err(together)?;
        let provider = Arc::clone(config.crypto_provider());
        let inner = WebPkiServerVerifier::builder_with_provider(roots, provider);
        let verifier = MemberVerifier {
            inner: inner.build().map_err(together)?,
            name: ServerName::try_from(certificate_name(member)).map_err(together)?,
        };
        config
            .dangerous()
            .set_certificate_verifier(Arc::new(verifier));
        Ok(config)
    }
}

/// Checks that a certificate has the DNS name of `member`.
pub(crate) fn names(certificate: &CertificateDer<'_>, member: u64) -> Result<(), String> {
    let name = ServerName::try_from(certificate_name(member)).map_err(|error| error.to_string())?;
    let parsed = ParsedCertificate::try_from(certificate).map_err(|error| error.to_string())?;
    verify_server_name(&parsed, &name).map_err(|error| error.to_string())
}

/// Verifies a server's certificate in full, but against the member's name instead of the host name.
#[derive(Debug)]
struct MemberVerifier {
    inner: Arc<WebPkiServerVerifier>,
    name: ServerName<'static>,
}

impl ServerCertVerifier for MemberVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _host: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.inner
            .verify_server_cert(end_entity, intermediates, &self.name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renewed_certificate_is_used_only_if_it_names_this_member() {
        let dir = tempfile::tempdir().unwrap();
        let [cert, key] = ["cert.pem", "key.pem"].map(|name| dir.path().join(name));
        let ca = cert.clone();
        let files = TlsFiles { cert, key, ca };
        let issue = |member| {
            let made = rcgen::generate_simple_self_signed([certificate_name(member)]).unwrap();
            std::fs::write(&files.cert, made.cert.pem()).unwrap();
            std::fs::write(&files.key, made.signing_key.serialize_pem()).unwrap();
        };
        issue(1);
        let config = files.reloading(|files| files.server(1)).unwrap();
        let first = config.get();
        for (member, kept) in [(2, true), (1, false)] {
            issue(member);
            config.reload();
            assert_eq!(Arc::ptr_eq(&first, &config.get()), kept);
        }
    }
}
