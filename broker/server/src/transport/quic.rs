//! Gives QUIC connections and streams the interface that the protocol uses.

use std::net::IpAddr;
use std::pin::pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use felix_auth::CertificateNames;
use felix_wire::error::Code;
use quinn::{Connection, VarInt};
use rustls::pki_types::CertificateDer;

use crate::protocol::link::{BoxFuture, ClientGone, Link, SendStream};

impl Link for Connection {
    fn local_ip(&self) -> Option<IpAddr> {
        Self::local_ip(self)
    }

    fn open_uni(&self) -> BoxFuture<'_, Option<Box<dyn SendStream>>> {
        Box::pin(async { Some(Box::new(Self::open_uni(self).await.ok()?) as _) })
    }

    fn closed(&self) -> BoxFuture<'_, ()> {
        Box::pin(async { drop(Self::closed(self).await) })
    }
}

// Ending a stream fails only if it has ended already.
impl SendStream for quinn::SendStream {
    fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        chunks: &mut [Bytes],
    ) -> Poll<Result<usize, ClientGone>> {
        let written = pin!(self.write_chunks(chunks)).poll(cx);
        written.map(|written| written.map(|it| it.chunks).map_err(|_| ClientGone))
    }

    fn finish(&mut self) {
        let _ = Self::finish(self);
    }

    fn cut(&mut self) {
        let _ = self.reset(VarInt::from_u32(Code::Revoked.number().into()));
    }

    fn stopped(&self) -> BoxFuture<'static, ()> {
        let stopped = Self::stopped(self);
        Box::pin(async { drop(stopped.await) })
    }
}

/// Returns the names in the client's verified certificate, or `None` if it presented no certificate.
pub(super) fn presented(quic: &Connection) -> Option<CertificateNames> {
    let identity = quic.peer_identity()?;
    let chain = identity.downcast::<Vec<CertificateDer<'static>>>().ok()?;
    chain.first().map(|leaf| CertificateNames::read(leaf))
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::Arc;

    use felix_auth::{Permissions, Principal};
    use felix_model::TimeMs;
    use quinn::crypto::rustls::QuicClientConfig;
    use quinn::{ConnectionError, Endpoint};
    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, SanType};
    use rustls::RootCertStore;
    use rustls::pki_types::PrivateKeyDer;

    use super::*;
    use crate::protocol::client_certificate::check;
    use crate::transport::tls::{ClientRoots, Identity, ServerConfigs};

    struct Authority(Issuer<'static, KeyPair>);

    impl Authority {
        fn new() -> (Self, String) {
            let key = KeyPair::generate().unwrap();
            let mut params = CertificateParams::default();
            params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
            let pem = params.self_signed(&key).unwrap().pem();
            (Self(Issuer::new(params, key)), pem)
        }

        fn issue(&self, uri: &str) -> Identity {
            let key = KeyPair::generate().unwrap();
            let mut params = CertificateParams::default();
            params.subject_alt_names = vec![SanType::URI(uri.try_into().unwrap())];
            let certificate = params.signed_by(&key, &self.0).unwrap();
            Identity {
                chain: vec![certificate.der().clone()],
                key: PrivateKeyDer::try_from(key.serialize_der()).unwrap(),
            }
        }
    }

    /// A listener that trusts one authority for client certificates.
    struct World {
        endpoint: Endpoint,
        address: SocketAddr,
        server: Identity,
    }

    impl World {
        fn new(roots: &str, required: bool) -> Self {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(file.path(), roots).unwrap();
            let clients = ClientRoots::read(file.path(), required).unwrap();
            let server = Identity::self_signed().unwrap();
            let configs = ServerConfigs::new(&server, Some(clients), 1 << 20).unwrap();
            let local = SocketAddr::from(([127, 0, 0, 1], 0));
            let endpoint = Endpoint::server(configs.default_config(), local).unwrap();
            let address = endpoint.local_addr().unwrap();
            Self {
                endpoint,
                address,
                server,
            }
        }

        /// Connects with this certificate. Returns the names that the server sees, or the handshake error.
        async fn connect(
            &self,
            client: Option<&Identity>,
        ) -> Result<Option<CertificateNames>, ConnectionError> {
            let mut roots = RootCertStore::empty();
            roots.add(self.server.chain[0].clone()).unwrap();
            let provider = rustls::crypto::ring::default_provider();
            let tls = rustls::ClientConfig::builder_with_provider(provider.into())
                .with_protocol_versions(&[&rustls::version::TLS13])
                .unwrap()
                .with_root_certificates(roots);
            let tls = match client {
                Some(identity) => tls
                    .with_client_auth_cert(identity.chain.clone(), identity.key.clone_key())
                    .unwrap(),
                None => tls.with_no_client_auth(),
            };
            let config = QuicClientConfig::try_from(tls).unwrap();
            let config = quinn::ClientConfig::new(Arc::new(config));
            let endpoint = Endpoint::client(([127, 0, 0, 1], 0).into()).unwrap();
            let connecting = endpoint
                .connect_with(config, self.address, "localhost")
                .unwrap();
            let client = tokio::spawn(connecting);
            let accepted = self.endpoint.accept().await.unwrap().await;
            let names = accepted.map(|connection| presented(&connection));
            drop(client.await.unwrap());
            names
        }
    }

    fn principal(subject: &str, actor: Option<&str>) -> Principal {
        let mut principal = Principal::new(
            "t".parse().unwrap(),
            subject,
            (TimeMs(0), TimeMs(1)),
            Arc::new(Permissions::compile("t", [])),
        );
        principal.actor = actor.map(Arc::from);
        principal
    }

    #[tokio::test]
    async fn a_token_is_accepted_only_if_the_certificate_names_its_principal_or_actor() {
        let (authority, roots) = Authority::new();
        let world = World::new(&roots, false);
        let gateway = authority.issue("felix:principal:p:gateway");
        let names = world.connect(Some(&gateway)).await.unwrap();
        check(names.as_ref(), &principal("p:gateway", None)).unwrap();
        check(names.as_ref(), &principal("p:alice", Some("p:gateway"))).unwrap();
        let stolen = check(names.as_ref(), &principal("p:alice", None)).unwrap_err();
        assert_eq!(stolen.code(), Some(Code::Unauthenticated));
        assert_eq!(stolen.reason(), Some("token_not_of_certificate"));
        // Without a certificate, any token passes the check.
        let nameless = world.connect(None).await.unwrap();
        assert_eq!(nameless, None);
        check(nameless.as_ref(), &principal("p:alice", None)).unwrap();
    }

    #[tokio::test]
    async fn a_required_certificate_must_come_from_the_trusted_authority() {
        let (authority, roots) = Authority::new();
        let world = World::new(&roots, true);
        assert!(world.connect(None).await.is_err());
        let (stranger, _) = Authority::new();
        let strange = stranger.issue("felix:principal:p:gateway");
        assert!(world.connect(Some(&strange)).await.is_err());
        let right = authority.issue("felix:principal:p:gateway");
        assert!(world.connect(Some(&right)).await.unwrap().is_some());
        // An untrusted certificate is refused even when certificates are optional.
        let lenient = World::new(&roots, false);
        assert!(lenient.connect(Some(&strange)).await.is_err());
    }
}
