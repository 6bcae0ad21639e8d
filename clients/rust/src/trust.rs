//! Verifies a broker's certificate against the currently trusted certificate authorities and the dialled address.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use felix_connect::WatchedFile;
use parking_lot::Mutex;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, RootCertStore, SignatureScheme};

use crate::address::{Address, DEFAULT_SERVER_NAME};
use crate::config::BadConfig;
use crate::tls;

/// A source of trusted authorities.
#[derive(Clone, Debug)]
pub(crate) enum Trust {
    System,
    Pem(Vec<u8>),
    File(PathBuf),
    Credentials(Arc<WatchedFile>),
    /// The given authorities, plus the system's trust store if there is one.
    WithSystem(Box<Self>),
}

impl Trust {
    pub(crate) fn roots(&self) -> Result<RootCertStore, BadConfig> {
        match self {
            Self::System => tls::system_roots(),
            Self::Pem(pem) => tls::roots_from_pem(pem, "the PEM bundle"),
            Self::File(path) => {
                let source_name = path.display().to_string();
                let pem = std::fs::read(path).map_err(|error| BadConfig::Certificates {
                    source_name: source_name.clone(),
                    why: error.to_string(),
                })?;
                tls::roots_from_pem(&pem, &source_name)
            }
            Self::Credentials(file) => {
                let file = file.current();
                let is_empty = file.certificates.trim().is_empty();
                let own = Self::Pem(file.certificates.into());
                match (is_empty, file.system_roots) {
                    (true, _) => tls::system_roots(),
                    (false, true) => Self::WithSystem(own.into()).roots(),
                    (false, false) => own.roots(),
                }
            }
            Self::WithSystem(own) => {
                let mut roots = own.roots()?;
                roots.extend(tls::system_roots().into_iter().flat_map(|it| it.roots));
                Ok(roots)
            }
        }
    }
}

/// The names that a broker's certificate may carry instead of the address that was dialled. These aliases exist for
/// clusters whose brokers share one certificate.
#[derive(Debug)]
pub(crate) struct Aliases {
    /// The DNS names of the brokers that the user configured.
    given: Vec<String>,
    /// A name that is accepted for the `given` names and for every IP address.
    shared: Option<String>,
    /// Whether `localhost` is accepted for every IP address.
    localhost: bool,
    /// Whether the user configured a server name.
    is_explicit: bool,
}

/// The common name in the certificates that the `felix-host` tool issues.
const HOST_SUBJECT: &[u8] = b"Felix host";

impl Aliases {
    pub(crate) fn new(brokers: &[Address], server_name: Option<&str>) -> Self {
        let localhost = server_name.is_none_or(|name| name == DEFAULT_SERVER_NAME);
        let shared = server_name.or_else(|| brokers.first()?.name());
        let given = brokers.iter().filter_map(Address::name);
        Self {
            given: given.map(str::to_owned).collect(),
            shared: shared.filter(|_| localhost).map(str::to_owned),
            localhost,
            is_explicit: server_name.is_some(),
        }
    }

    /// Whether the certificate may match an alias instead of the dialled address. Unless the user configured a server
    /// name, a certificate issued by `felix-host` must match the dialled address. Otherwise one host could impersonate
    /// another. A loopback address is exempt, because it leads either to this machine or into a tunnel that the user
    /// set up.
    fn apply(&self, leaf: &CertificateDer<'_>, dialled: &ServerName<'_>) -> bool {
        let is_loopback =
            matches!(dialled, ServerName::IpAddress(ip) if IpAddr::from(*ip).is_loopback());
        let mut parts = leaf.windows(HOST_SUBJECT.len());
        self.is_explicit || is_loopback || !parts.any(|part| part == HOST_SUBJECT)
    }

    fn of(&self, dialled: &ServerName<'_>) -> impl Iterator<Item = &str> {
        let is_number = matches!(dialled, ServerName::IpAddress(_));
        let is_given = self.given.iter().any(|name| *name == dialled.to_str());
        let shared = self.shared.as_deref().filter(|_| is_number || is_given);
        let localhost = (is_number && self.localhost).then_some(DEFAULT_SERVER_NAME);
        shared.into_iter().chain(localhost)
    }
}

/// Verifies brokers with rustls's verifier. If the authorities are in a file, it reloads them for each handshake.
#[derive(Debug)]
pub(crate) struct Verifier {
    trust: Trust,
    aliases: Aliases,
    last_valid: Mutex<Arc<WebPkiServerVerifier>>,
}

impl Verifier {
    pub(crate) fn new(trust: Trust, aliases: Aliases) -> Result<Self, BadConfig> {
        Ok(Self {
            last_valid: Mutex::new(load(&trust)?),
            trust,
            aliases,
        })
    }

    fn reloaded(&self) -> Arc<WebPkiServerVerifier> {
        if matches!(self.trust, Trust::File(_) | Trust::Credentials(_)) {
            match load(&self.trust) {
                Ok(verifier) => *self.last_valid.lock() = verifier,
                Err(error) => {
                    tracing::warn!(%error, "cannot reload the CA certificates; using the previous ones")
                }
            }
        }
        Arc::clone(&self.last_valid.lock())
    }
}

fn load(trust: &Trust) -> Result<Arc<WebPkiServerVerifier>, BadConfig> {
    WebPkiServerVerifier::builder_with_provider(trust.roots()?.into(), tls::provider().into())
        .build()
        .map_err(tls::unusable)
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        dialled: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let verifier = self.reloaded();
        let verify =
            |name: &ServerName<'_>| verifier.verify_server_cert(leaf, chain, name, ocsp, now);
        verify(dialled).or_else(|error| {
            self.aliases
                .of(dialled)
                .filter(|_| self.aliases.apply(leaf, dialled))
                .find_map(|alias| verify(&ServerName::try_from(alias).ok()?).ok())
                .ok_or(error)
        })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let verifier = Arc::clone(&self.last_valid.lock());
        verifier.verify_tls12_signature(message, leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let verifier = Arc::clone(&self.last_valid.lock());
        verifier.verify_tls13_signature(message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.last_valid.lock().supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn certificate(name: &str) -> rcgen::Certificate {
        rcgen::generate_simple_self_signed([name.to_owned()])
            .unwrap()
            .cert
    }

    fn accepts(verifier: &Verifier, leaf: &rcgen::Certificate, dialled: &str) -> bool {
        let dialled = ServerName::try_from(dialled).unwrap();
        verifier
            .verify_server_cert(leaf.der(), &[], &dialled, &[], UnixTime::now())
            .is_ok()
    }

    #[test]
    fn a_certificate_must_name_the_dialled_address_or_one_of_its_aliases() {
        let brokers = ["a.example:1", "b.example:1"].map(|it| it.parse().unwrap());
        for (server_name, dialled, named, accepted) in [
            (None, "10.0.0.1", "10.0.0.1", true),
            (None, "10.0.0.1", "10.0.0.2", false),
            (None, "10.0.0.1", "localhost", true),
            (None, "10.0.0.1", "a.example", true),
            (None, "b.example", "b.example", true),
            (None, "b.example", "a.example", true),
            (None, "b.example", "localhost", false),
            (None, "learned.example", "a.example", false),
            (Some("localhost"), "10.0.0.1", "10.0.0.1", true),
            (Some("localhost"), "b.example", "localhost", true),
            (Some("10.0.0.1"), "10.0.0.1", "localhost", false),
        ] {
            let leaf = certificate(named);
            let aliases = Aliases::new(&brokers, server_name);
            let verifier = Verifier::new(Trust::Pem(leaf.pem().into()), aliases).unwrap();
            let outcome = accepts(&verifier, &leaf, dialled);
            assert_eq!(outcome, accepted, "{server_name:?} {dialled} {named}");
        }
    }

    #[test]
    fn a_host_certificate_matches_an_alias_only_on_loopback_or_with_a_server_name() {
        let names = ["10.0.0.2", "localhost"].map(String::from);
        let mut params = rcgen::CertificateParams::new(names).unwrap();
        let subject = &mut params.distinguished_name;
        subject.push(rcgen::DnType::CommonName, "Felix host");
        let leaf = params
            .self_signed(&rcgen::KeyPair::generate().unwrap())
            .unwrap();
        for (server_name, dialled, accepted) in [
            (None, "10.0.0.2", true),
            (None, "10.0.0.1", false),
            (None, "127.0.0.1", true),
            (Some("localhost"), "10.0.0.1", true),
        ] {
            let aliases = Aliases::new(&[], server_name);
            let verifier = Verifier::new(Trust::Pem(leaf.pem().into()), aliases).unwrap();
            assert_eq!(accepts(&verifier, &leaf, dialled), accepted, "{dialled}");
        }
    }

    #[test]
    fn a_changed_ca_file_applies_to_the_next_handshake_unless_it_is_damaged() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let (old, new) = (certificate("localhost"), certificate("localhost"));
        std::fs::write(&file, old.pem()).unwrap();
        let trust = Trust::File(file.path().into());
        let verifier = Verifier::new(trust, Aliases::new(&[], None)).unwrap();
        for contents in [new.pem(), String::new()] {
            std::fs::write(&file, contents).unwrap();
            assert!(accepts(&verifier, &new, "localhost"));
            assert!(!accepts(&verifier, &old, "localhost"));
        }
    }
}
