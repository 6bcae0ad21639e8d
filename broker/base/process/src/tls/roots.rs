//! Checks servers against a file of authorities that may change while the process runs.

use std::path::Path;
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::ring::default_provider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};

use super::{Reloading, TlsRefused, read_roots};

/// The authorities in a file, kept up to date. Clones share one watcher.
#[derive(Clone, Debug)]
pub struct ReloadingRoots(Arc<Reloading<Arc<WebPkiServerVerifier>>>);

impl ReloadingRoots {
    /// Reads the file, and starts watching it.
    pub fn new(file: &Path) -> Result<Self, TlsRefused> {
        let file = file.to_owned();
        let verifier = Reloading::new(vec![file.clone()], move || {
            let roots = read_roots(&file)?.into();
            let provider = default_provider().into();
            let builder = WebPkiServerVerifier::builder_with_provider(roots, provider);
            builder.build().map_err(TlsRefused::unusable)
        });
        Ok(Self(Arc::new(verifier?)))
    }

    /// Makes `config` trust these authorities and no others.
    #[must_use]
    pub fn trusted_by(&self, mut config: ClientConfig) -> ClientConfig {
        let verifier = Arc::new(self.clone());
        config.dangerous().set_certificate_verifier(verifier);
        config
    }
}

impl PartialEq for ReloadingRoots {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for ReloadingRoots {}

// A reload replaces the verifier in one assignment, so a panic cannot leave it half changed.
impl std::panic::UnwindSafe for ReloadingRoots {}
impl std::panic::RefUnwindSafe for ReloadingRoots {}

impl ServerCertVerifier for ReloadingRoots {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verifier = self.0.get();
        verifier.verify_server_cert(leaf, chain, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.get().verify_tls12_signature(message, leaf, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.get().verify_tls13_signature(message, leaf, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.get().supported_verify_schemes()
    }
}
