//! The certificate a client presents.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::RwLock;
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use crate::config::BadConfig;
use crate::tls::plain_pem;

/// The certificate chain and key for the next handshake.
#[derive(Debug)]
pub(crate) struct ClientIdentity {
    shown: RwLock<Arc<CertifiedKey>>,
    /// The files to reload the chain and key from, if any.
    files: Option<Files>,
}

#[derive(Debug)]
struct Files {
    chain: PathBuf,
    key: PathBuf,
}

impl ClientIdentity {
    /// A fixed identity that is never reloaded.
    pub(crate) fn from_pem(chain: &[u8], key: &[u8]) -> Result<Self, BadConfig> {
        let shown = certified(chain, key, "the PEM given")?;
        Ok(Self {
            shown: RwLock::new(shown),
            files: None,
        })
    }

    /// An identity that is reloaded for each handshake. The files must be valid now.
    pub(crate) fn from_files(chain: PathBuf, key: PathBuf) -> Result<Self, BadConfig> {
        let files = Files { chain, key };
        Ok(Self {
            shown: RwLock::new(files.read()?),
            files: Some(files),
        })
    }

    /// Reloads the files and returns the identity. If the files are missing or half written, returns the previous
    /// identity.
    fn reload(&self) -> Arc<CertifiedKey> {
        if let Some(files) = &self.files {
            match files.read() {
                Ok(read) => *self.shown.write() = read,
                Err(error) => {
                    tracing::warn!(%error, "the client certificate on disk is not usable; using the previous one");
                }
            }
        }
        Arc::clone(&self.shown.read())
    }
}

impl Files {
    fn read(&self) -> Result<Arc<CertifiedKey>, BadConfig> {
        let read = |file: &Path| {
            std::fs::read(file).map_err(|error| unusable(&felix_model::show_path(file), &error))
        };
        let source_name = format!("{} and {}", self.chain.display(), self.key.display());
        certified(&read(&self.chain)?, &read(&self.key)?, &source_name)
    }
}

impl ResolvesClientCert for ClientIdentity {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.reload())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

fn certified(chain: &[u8], key: &[u8], source_name: &str) -> Result<Arc<CertifiedKey>, BadConfig> {
    let plain = |file| plain_pem(file).map_err(|why| unusable(source_name, &why));
    let chain = plain(chain)?;
    let key = plain(key)?;
    let chain: Vec<_> = CertificateDer::pem_slice_iter(&chain)
        .collect::<Result<_, _>>()
        .map_err(|error| unusable(source_name, &error))?;
    if chain.is_empty() {
        return Err(unusable(source_name, &"it contains no certificate"));
    }
    let key = PrivateKeyDer::from_pem_slice(&key).map_err(|error| unusable(source_name, &error))?;
    let provider = rustls::crypto::ring::default_provider();
    let certified = CertifiedKey::from_der(chain, key, &provider);
    certified
        .map(Arc::new)
        .map_err(|error| unusable(source_name, &error))
}

fn unusable(source_name: &str, why: &dyn std::fmt::Display) -> BadConfig {
    BadConfig::Identity {
        source_name: source_name.to_owned(),
        why: why.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn made() -> (String, String) {
        let made = rcgen::generate_simple_self_signed(["client".to_owned()]).unwrap();
        (made.cert.pem(), made.signing_key.serialize_pem())
    }

    #[test]
    fn a_chain_with_the_wrong_key_is_refused() {
        let ((chain, key), (_, other)) = (made(), made());
        ClientIdentity::from_pem(chain.as_bytes(), key.as_bytes()).unwrap();
        for (chain, key) in [(&chain, &other), (&key, &key), (&chain, &chain)] {
            let refused = ClientIdentity::from_pem(chain.as_bytes(), key.as_bytes()).unwrap_err();
            assert!(matches!(refused, BadConfig::Identity { .. }), "{refused}");
            assert!(!refused.to_string().contains("PRIVATE"), "{refused}");
        }
    }

    #[test]
    fn a_renewed_certificate_is_loaded_and_a_half_written_one_is_ignored() {
        let directory = tempfile::tempdir().unwrap();
        let (chain_file, key_file) = (directory.path().join("chain"), directory.path().join("key"));
        let write = |(chain, key): &(String, String)| {
            std::fs::write(&chain_file, chain).unwrap();
            std::fs::write(&key_file, key).unwrap();
        };
        let (first, second) = (made(), made());
        write(&first);
        let identity = ClientIdentity::from_files(chain_file.clone(), key_file.clone()).unwrap();
        let shown = identity.reload();
        write(&second);
        let renewed = identity.reload();
        assert_ne!(shown.cert, renewed.cert);
        std::fs::write(&chain_file, &first.0).unwrap();
        assert_eq!(identity.reload().cert, renewed.cert);
        let missing =
            ClientIdentity::from_files(directory.path().join("no"), key_file).unwrap_err();
        assert!(missing.to_string().contains("/no"), "{missing}");
    }
}
