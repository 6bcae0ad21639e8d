//! TLS settings: the trusted roots and the client certificate.

use std::fmt;
use std::path::Path;

use felix_process::tls;
use rustls::{ClientConfig, RootCertStore};

use crate::call::BadEndpoint;

/// TLS settings for a client. The default has no roots and no client certificate, which is enough for `http`.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Trust {
    /// PEM certificates to trust, and no others; needed for `https`.
    pub roots: Option<Vec<u8>>,
    identity: Option<Identity>,
    /// Replaces `roots` when they come from a file.
    reloading: Option<tls::ReloadingRoots>,
}

/// PEM of a certificate chain, leaf first, and of its key.
#[derive(Clone, PartialEq, Eq)]
struct Identity {
    chain: Vec<u8>,
    key: Vec<u8>,
}

impl fmt::Debug for Trust {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Trust")
            .field("roots", &self.roots.is_some())
            .field("identity", &self.identity.is_some())
            .finish_non_exhaustive()
    }
}

impl Trust {
    /// Trusts these PEM certificates, if any are given.
    #[must_use]
    pub fn roots(roots: Option<&[u8]>) -> Self {
        Self {
            roots: roots.map(<[u8]>::to_vec),
            ..Self::default()
        }
    }

    /// Trusts the certificates in a file, and notices when it changes.
    pub fn roots_file(file: &Path) -> Result<Self, tls::TlsRefused> {
        Ok(Self {
            reloading: Some(tls::ReloadingRoots::new(file)?),
            roots: tls::read_pem(file).ok(),
            identity: None,
        })
    }

    /// Sets the client certificate: its chain, leaf first, and its private key, both as PEM.
    #[must_use]
    pub fn presenting(self, chain: Vec<u8>, key: Vec<u8>) -> Self {
        let identity = Some(Identity { chain, key });
        Self { identity, ..self }
    }

    /// A TLS configuration that trusts only the roots. Without roots, it trusts no server.
    pub(crate) fn config(&self) -> Result<ClientConfig, BadEndpoint> {
        let roots = match self.roots.as_deref().unwrap_or_default() {
            [] => RootCertStore::empty(),
            pem => tls::parse_roots(pem).map_err(|detail| BadEndpoint::BadRoots { detail })?,
        };
        let unusable = |detail| BadEndpoint::BadIdentity { detail };
        let identity = match &self.identity {
            None => None,
            Some(pem) => Some(tls::Identity {
                chain: tls::parse_certificates(&pem.chain).map_err(unusable)?,
                key: tls::parse_key(&pem.key).map_err(unusable)?,
            }),
        };
        let config = tls::client_config(roots, identity);
        let config = config.map_err(|error| unusable(error.to_string()))?;
        Ok(match &self.reloading {
            Some(roots) => roots.trusted_by(config),
            None => config,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_certificate_must_parse_and_match_its_key() {
        let own = rcgen::generate_simple_self_signed(["me".to_owned()]).unwrap();
        let other = rcgen::generate_simple_self_signed(["me".to_owned()]).unwrap();
        let (chain, key) = (own.cert.pem(), own.signing_key.serialize_pem());
        let other = other.signing_key.serialize_pem();
        let with = |chain: &str, key: &str| Trust::default().presenting(chain.into(), key.into());
        assert!(with(&chain, &key).config().is_ok());
        for wrong in [with("", &key), with(&chain, ""), with(&chain, &other)] {
            let refused = wrong.config().unwrap_err();
            assert!(
                matches!(refused, BadEndpoint::BadIdentity { .. }),
                "{refused}"
            );
        }
    }

    #[test]
    fn debug_output_hides_the_key() {
        let shown = format!(
            "{:?}",
            Trust::default().presenting("chain".into(), "hush".into())
        );
        assert!(!shown.contains("hush"), "{shown}");
        assert!(!shown.contains("104, 117, 115, 104"), "{shown}");
    }
}
