//! Mutual TLS between brokers. A broker is known by the fingerprint of its self-signed certificate; names and dates are
//! not checked.

use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use felix_journal::{Disk, DiskError, spare};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error,
    PeerIncompatible, ServerConfig, SignatureScheme,
};
use sha2::{Digest, Sha256};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

/// The name of the file with the certificate and its key.
pub(crate) const FILE: &str = "identity.pem";
const NAME: &str = "felix-broker";
/// The ALPN name of the replication protocol.
pub const PROTOCOL: &[u8] = b"felix-replication/5";
pub(crate) const TUNNEL: &[u8] = b"felix-tunnel/1";
pub(crate) const CHECKSUMS: &[u8] = b"felix-checksums/1";
pub(crate) const SALVAGE: &[u8] = b"felix-salvage/1";
pub(crate) const PROBE: &[u8] = b"felix-probe/1";
/// A further connection for the messages of replication.
pub(crate) const LANE: &[u8] = b"felix-lane/1";
/// The ALPN names of the other protocols on the peer port, besides replication.
pub const SERVICES: [&[u8]; 5] = [TUNNEL, CHECKSUMS, SALVAGE, PROBE, LANE];

/// This broker's certificate and key.
#[derive(Debug)]
pub(crate) struct Identity {
    provider: Arc<CryptoProvider>,
    key: Arc<SingleCertAndKey>,
    pub(crate) fingerprint: String,
}

impl Identity {
    /// Reads the certificate and key from `dir`, or creates them. Blocking.
    pub(crate) fn open(disk: &dyn Disk, dir: &Path) -> Result<Self, DiskError> {
        let path = dir.join(FILE);
        let unusable = |error: &dyn std::error::Error| {
            DiskError::new(
                "use the key in",
                &path,
                &io::Error::other(error.to_string()),
            )
        };
        let is_damaged =
            |file: &[u8], spare: &[u8]| spare::is_near(file, spare) || Self::parse(file).is_err();
        let pem = if let Some(pem) = spare::read(disk, &path, is_damaged)? {
            pem
        } else {
            // With a simulated disk, the directory does not exist on the real file system.
            if dir.exists() {
                std::fs::set_permissions(dir, Permissions::from_mode(0o700))
                    .map_err(|error| DiskError::new("protect", dir, &error))?;
            }
            let made = rcgen::generate_simple_self_signed([NAME.to_owned()])
                .map_err(|error| unusable(&error))?;
            let pem = made.cert.pem() + &made.signing_key.serialize_pem();
            spare::replace(disk, &path, pem.as_bytes())?;
            pem.into_bytes()
        };
        let identity = Self::parse(&pem).map_err(|error| unusable(error.as_ref()))?;
        // Preserve the file's modification time, because a change to it signals that the directory was restored.
        let modified = || path.metadata().and_then(|file| file.modified()).ok();
        let before = modified();
        spare::refresh(disk, &path, &pem);
        if let Some(before) = before.filter(|before| Some(*before) != modified()) {
            let _ = File::open(&path).and_then(|file| file.set_modified(before));
        }
        Ok(identity)
    }

    fn parse(pem: &[u8]) -> Result<Self, Box<dyn std::error::Error>> {
        let certificate = CertificateDer::from_pem_slice(pem)?;
        let key = PrivateKeyDer::from_pem_slice(pem)?;
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let fingerprint = fingerprint(&certificate);
        let key = CertifiedKey::from_der(vec![certificate], key, &provider)?;
        Ok(Self {
            provider,
            key: Arc::new(key.into()),
            fingerprint,
        })
    }

    /// Runs the TLS handshake with the broker that has this fingerprint.
    pub(crate) async fn connect(
        &self,
        socket: TcpStream,
        pin: &str,
        protocol: &[u8],
    ) -> io::Result<client::TlsStream<TcpStream>> {
        let mut config = ClientConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&TLS13])
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(self.verifier(vec![pin.to_owned()]))
            .with_client_cert_resolver(Arc::clone(&self.key) as _);
        config.alpn_protocols = vec![protocol.to_vec()];
        let name = ServerName::try_from(NAME).map_err(io::Error::other)?;
        TlsConnector::from(Arc::new(config))
            .connect(name, socket)
            .await
    }

    /// Accepts a TLS handshake from a broker with one of these fingerprints, and returns its fingerprint.
    pub(crate) async fn accept(
        &self,
        socket: TcpStream,
        pins: Vec<String>,
    ) -> io::Result<(server::TlsStream<TcpStream>, String)> {
        let mut config = ServerConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&TLS13])
            .map_err(io::Error::other)?
            .with_client_cert_verifier(self.verifier(pins))
            .with_cert_resolver(Arc::clone(&self.key) as _);
        config.alpn_protocols = vec![PROTOCOL.to_vec()];
        config.alpn_protocols.extend(SERVICES.map(<[u8]>::to_vec));
        config.send_tls13_tickets = 0;
        let stream = TlsAcceptor::from(Arc::new(config)).accept(socket).await?;
        let certificate = stream
            .get_ref()
            .1
            .peer_certificates()
            .and_then(<[_]>::first);
        let pin = certificate
            .map(fingerprint)
            .ok_or(io::ErrorKind::PermissionDenied)?;
        Ok((stream, pin))
    }

    fn verifier(&self, pins: Vec<String>) -> Arc<Pinned> {
        Arc::new(Pinned {
            provider: Arc::clone(&self.provider),
            pins,
        })
    }
}

fn fingerprint(certificate: &CertificateDer<'_>) -> String {
    Sha256::digest(certificate)
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

#[derive(Debug)]
struct Pinned {
    provider: Arc<CryptoProvider>,
    pins: Vec<String>,
}

impl Pinned {
    fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        if self.pins.contains(&fingerprint(certificate)) {
            return Ok(());
        }
        Err(CertificateError::ApplicationVerificationFailure.into())
    }
}

/// The methods that both verifiers share: the peer must prove that it has the certificate's key.
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _message: &[u8],
            _certificate: &CertificateDer<'_>,
            _signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let algorithms = &self.provider.signature_verification_algorithms;
            verify_tls13_signature(message, certificate, signature, algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.provider
                .signature_verification_algorithms
                .supported_schemes()
        }
    };
}

impl ServerCertVerifier for Pinned {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(certificate)
            .map(|()| ServerCertVerified::assertion())
    }

    verify_signatures!();
}

impl ClientCertVerifier for Pinned {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(certificate)
            .map(|()| ClientCertVerified::assertion())
    }

    verify_signatures!();
}
