//! Reads certificates, and makes the TLS configurations for brokers and the control plane.

use std::sync::Arc;

use rustls::client::WantsClientCert;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{CipherSuite, ClientConfig, ConfigBuilder, RootCertStore};

use crate::config::BadConfig;
use crate::identity::ClientIdentity;
use crate::trust::Verifier;

/// The application protocol offered in every handshake.
pub(crate) const PROTOCOL: &[u8] = b"felix/1";

/// Decodes PEM and removes its indentation. If the file looks like DER instead, the error says so.
pub(crate) fn plain_pem(file: &[u8]) -> Result<Vec<u8>, &'static str> {
    if matches!(file, [0x30, 0x81..=0x84, ..]) {
        return Err("it is DER; convert it to PEM, for example with openssl");
    }
    // A bundle's comments may be in any encoding.
    let text = felix_text::decode(file).unwrap_or_else(|_| String::from_utf8_lossy(file).into());
    let lines: Vec<&str> = text.lines().map(str::trim).collect();
    Ok(lines.join("\n").into())
}

/// Reads the certificates of a PEM bundle; `source` names the bundle in errors.
pub(crate) fn roots_from_pem(pem: &[u8], source: &str) -> Result<RootCertStore, BadConfig> {
    let unusable = |why: String| BadConfig::Certificates {
        source_name: source.to_owned(),
        why,
    };
    let pem = plain_pem(pem).map_err(|why| unusable(why.to_owned()))?;
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(&pem) {
        let certificate = certificate.map_err(|error| unusable(error.to_string()))?;
        roots
            .add(certificate)
            .map_err(|error| unusable(error.to_string()))?;
    }
    if roots.is_empty() {
        return Err(unusable("it contains no certificate".to_owned()));
    }
    Ok(roots)
}

/// The machine's own trust store.
pub(crate) fn system_roots() -> Result<RootCertStore, BadConfig> {
    let found = rustls_native_certs::load_native_certs();
    let mut roots = RootCertStore::empty();
    let (added, _) = roots.add_parsable_certificates(found.certs);
    if added == 0 {
        let why = found.errors.first().map_or_else(
            || "it contains no certificate".to_owned(),
            |error| error.to_string(),
        );
        return Err(BadConfig::Certificates {
            source_name: "the system's store".to_owned(),
            why,
        });
    }
    Ok(roots)
}

/// Configures TLS 1.3 with Felix's ALPN protocol. AES-128 is preferred, because it takes a third of the CPU time of
/// ChaCha20 on processors with AES instructions. The broker can still choose another cipher.
pub(crate) fn broker_config(
    verifier: Verifier,
    identity: Option<Arc<ClientIdentity>>,
) -> Result<ClientConfig, BadConfig> {
    let tls = ClientConfig::builder_with_provider(provider().into())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(unusable)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut tls = presenting(tls, identity);
    tls.alpn_protocols = vec![PROTOCOL.to_vec()];
    Ok(tls)
}

pub(crate) fn https_config(
    roots: RootCertStore,
    identity: Option<Arc<ClientIdentity>>,
) -> Result<ClientConfig, BadConfig> {
    let tls = ClientConfig::builder_with_provider(provider().into())
        .with_safe_default_protocol_versions()
        .map_err(unusable)?;
    Ok(presenting(tls.with_root_certificates(roots), identity))
}

fn presenting(
    tls: ConfigBuilder<ClientConfig, WantsClientCert>,
    identity: Option<Arc<ClientIdentity>>,
) -> ClientConfig {
    match identity {
        Some(identity) => tls.with_client_cert_resolver(identity),
        None => tls.with_no_client_auth(),
    }
}

pub(crate) fn unusable(error: impl std::fmt::Display) -> BadConfig {
    BadConfig::Tls {
        why: error.to_string(),
    }
}

pub(crate) fn provider() -> CryptoProvider {
    let mut provider = rustls::crypto::ring::default_provider();
    provider.cipher_suites.sort_by_key(|suite| {
        let preferred = [
            CipherSuite::TLS13_AES_128_GCM_SHA256,
            CipherSuite::TLS13_AES_256_GCM_SHA384,
        ];
        let place = preferred
            .iter()
            .position(|preferred| *preferred == suite.suite());
        place.unwrap_or(preferred.len())
    });
    provider
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bundle_without_certificates_is_named() {
        let refused = roots_from_pem(b"hello", "ca.pem").unwrap_err();
        assert!(refused.to_string().contains("ca.pem"), "{refused}");
        let refused = roots_from_pem(
            b"-----BEGIN CERTIFICATE-----\naGVsbG8=\n-----END CERTIFICATE-----\n",
            "ca.pem",
        );
        assert!(matches!(refused, Err(BadConfig::Certificates { .. })));
    }

    #[test]
    fn an_indented_bundle_is_read_and_a_wrong_format_is_named() {
        let made = rcgen::generate_simple_self_signed(["ca".to_owned()]).unwrap();
        let pem = made.cert.pem();
        let indented = format!("\u{feff}  {}", pem.replace('\n', "\r\n  "));
        let utf16 = indented.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for file in [utf16, indented.into_bytes()] {
            assert_eq!(roots_from_pem(&file, "ca").unwrap().len(), 1);
        }
        let refused = roots_from_pem(made.cert.der(), "ca").unwrap_err();
        assert!(refused.to_string().contains("DER"), "{refused}");
    }

    #[test]
    fn aes_128_is_offered_first() {
        let first = provider().cipher_suites.first().map(|suite| suite.suite());
        assert_eq!(first, Some(CipherSuite::TLS13_AES_128_GCM_SHA256));
    }
}
