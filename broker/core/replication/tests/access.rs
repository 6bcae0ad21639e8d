//! Every message between brokers, sent with every kind of credential.

use std::io;
use std::sync::Arc;

use felix_engine::replica::{Body, Downstream, Message, Upstream};
use felix_journal::{SyncMode, durable};
use felix_model::Generation;
use felix_replication::codec::{
    DiskState, FreeSpace, encode, encode_disk_state, encode_free_space, encode_revision,
};
use felix_replication::{MemberId, PROTOCOL, Peer, Replicas, SERVICES};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use sha2::{Digest, Sha256};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::cluster::{Cluster, id, log, patiently, until};

use Credential::{Anonymous, Holder, OtherBroker, Removed, Stranger};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Credential {
    Holder,
    OtherBroker,
    Removed,
    Stranger,
    Anonymous,
}

const CREDENTIALS: [Credential; 5] = [Holder, OtherBroker, Removed, Stranger, Anonymous];
const HOLDERS: &[Credential] = &[Holder];
const BROKERS: &[Credential] = &[Holder, OtherBroker];

/// A new kind of message does not compile until it has a row here.
fn allowed(message: &Message) -> &'static [Credential] {
    match message.body {
        Body::Down(
            Downstream::Fence
            | Downstream::Offer(_)
            | Downstream::Append(..)
            | Downstream::Chunk(_)
            | Downstream::Trim(_)
            | Downstream::Compact(..)
            | Downstream::Confirm(_),
        )
        | Body::Up(
            Upstream::Hello(_)
            | Upstream::Promised(_)
            | Upstream::Refused(_)
            | Upstream::Resume { .. }
            | Upstream::Ack(_)
            | Upstream::NextChunk { .. }
            | Upstream::Confirmed(_),
        ) => HOLDERS,
    }
}

#[tokio::test]
async fn messages_about_a_log_are_taken_only_from_its_holders() {
    let mut target = Target::start().await;
    for mut message in crate::codec::messages() {
        // An old generation, so that the holder's messages change nothing.
        message.generation = Generation::ZERO;
        for credential in CREDENTIALS {
            let (refused, mut frame) = (target.replicas().refused(), Vec::new());
            encode(&log(), &message, &mut frame);
            let is_taken = target.send(credential, frame).await.is_ok()
                && target.replicas().refused() == refused;
            assert_eq!(
                is_taken,
                allowed(&message).contains(&credential),
                "{message:?} from {credential:?}"
            );
        }
    }
}

#[tokio::test]
async fn only_a_holder_can_depose_a_leader() {
    let mut target = Target::start().await;
    let (generation, mut frame) = (Generation(99), Vec::new());
    let body = Body::Down(Downstream::Fence);
    encode(&log(), &Message { generation, body }, &mut frame);
    for credential in CREDENTIALS.into_iter().rev() {
        let _ = target.send(credential, frame.clone()).await;
        let is_deposed = target.cluster.status(0).await.generation == generation;
        assert_eq!(is_deposed, credential == Holder, "{credential:?}");
    }
}

#[tokio::test]
async fn revisions_and_the_state_of_a_disk_are_taken_from_every_registered_broker() {
    let mut target = Target::start().await;
    let state = DiskState {
        is_full: true,
        ..DiskState::default()
    };
    for credential in CREDENTIALS {
        let mut frame = Vec::new();
        encode_disk_state(state, &mut frame);
        let is_read = target.send(credential, frame).await.is_ok();
        let (is_full, is_allowed) = (
            target.replicas().is_full(credential.id()),
            BROKERS.contains(&credential),
        );
        assert_eq!(
            (is_read, is_full),
            (is_allowed, is_allowed),
            "{credential:?}"
        );
    }
}

#[tokio::test]
async fn a_report_of_free_space_is_forgotten_when_the_peer_connects_again() {
    let mut target = Target::start().await;
    let (bytes, is_low, mut frame) = (7, true, Vec::new());
    let space = FreeSpace { bytes, is_low };
    encode_free_space(space, &mut frame);
    target.send(Holder, frame).await.unwrap();
    assert_eq!(target.replicas().free_space(Holder.id()), Some(space));
    target.send(Holder, Vec::new()).await.unwrap();
    assert_eq!(target.replicas().free_space(Holder.id()), None);
}

#[tokio::test]
async fn each_service_answers_only_the_brokers_that_need_it() {
    let target = Target::start().await;
    let generation = target.cluster.assignment.generation.0.to_be_bytes();
    let (log_id, offset) = (with_length(log().as_bytes()), [0; 8]);
    let history = [&1_u32.to_be_bytes()[..], &generation, &offset].concat();
    for service in SERVICES {
        let name = str::from_utf8(service).unwrap();
        // The request, the first byte of an answer that has data, and the credentials that get one.
        let (request, data, allowed) = match name {
            "felix-checksums/1" => ([&log_id[..], &generation, &offset].concat(), 2, HOLDERS),
            "felix-salvage/1" => ([&log_id[..], &offset, &history].concat(), 3, HOLDERS),
            // A lane answers with pings. Its messages are checked like those of the first connection.
            "felix-probe/1" | "felix-lane/1" => (Vec::new(), 0, BROKERS),
            // The broker behind a tunnel also checks the token of the client whose requests it carries.
            "felix-tunnel/1" => (vec![7], 7, BROKERS),
            _ => panic!("{name} has no row"),
        };
        for credential in CREDENTIALS {
            let answer = async {
                let mut stream = target.connect(credential, service).await?;
                stream.write_all(&with_length(&request)).await?;
                stream.flush().await?;
                stream.read_u32().await?;
                stream.read_u8().await
            };
            let answer = tokio::select! {
                answer = patiently(answer) => answer.ok(),
                () = echo_tunnels(target.replicas()) => None,
            };
            assert_eq!(
                answer == Some(data),
                allowed.contains(&credential),
                "{name} for {credential:?}: {answer:?}"
            );
        }
    }
}

async fn echo_tunnels(replicas: &Replicas) {
    while let Some((tunnel, _)) = replicas.accept_tunnel().await {
        let (mut input, mut output) = tokio::io::split(tunnel);
        let _ = tokio::io::copy(&mut input, &mut output).await;
    }
}

fn with_length(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}

impl Credential {
    /// The holder takes the place of broker 2.
    fn id(self) -> MemberId {
        id(2 + self as usize)
    }
}

/// Broker 0, which leads the log, and a key for each credential.
struct Target {
    cluster: Cluster,
    keys: [rcgen::CertifiedKey<rcgen::KeyPair>; 5],
    revision: u64,
}

impl Target {
    async fn start() -> Self {
        let mut cluster = Cluster::start(SyncMode::OnCommit).await;
        cluster.kill(2).await;
        cluster.elect(0).await.commit(3).await;
        let keys = CREDENTIALS
            .map(|_| rcgen::generate_simple_self_signed(["felix-broker".to_owned()]).unwrap());
        for registered in [&[Holder, OtherBroker, Removed], BROKERS] {
            let peers = registered.iter().map(|credential| {
                let digest = Sha256::digest(keys[*credential as usize].cert.der());
                let fingerprint = digest.iter().map(|byte| format!("{byte:02x}")).collect();
                // These peers only call. The target refuses its own certificate when it dials them.
                (
                    credential.id(),
                    Peer {
                        fingerprint,
                        ..cluster.brokers[&0].peer()
                    },
                )
            });
            let peers = peers.chain([(id(1), cluster.brokers[&1].peer())]);
            cluster.replicas(0).set_peers(peers.collect());
        }
        Self {
            cluster,
            keys,
            revision: 0,
        }
    }

    fn replicas(&self) -> &Replicas {
        self.cluster.replicas(0)
    }

    /// Sends a replication frame and then a revision, and waits until the target has read both.
    async fn send(&mut self, credential: Credential, mut frames: Vec<u8>) -> io::Result<()> {
        let mut stream = self.connect(credential, PROTOCOL).await?;
        // Both ends start with an empty frame.
        patiently(stream.read_u32()).await?;
        stream.write_u32(0).await?;
        self.revision += 1;
        encode_revision(self.revision, &mut frames);
        stream.write_all(&frames).await?;
        stream.flush().await?;
        let announced = || self.replicas().announced(credential.id());
        until(async || announced().is_some_and(|(revision, _)| revision == self.revision)).await;
        Ok(())
    }

    async fn connect(
        &self,
        credential: Credential,
        protocol: &[u8],
    ) -> io::Result<TlsStream<TcpStream>> {
        let identity = self.cluster.root.path().join("replication/identity.pem");
        let pem = durable::read(&self.cluster.disks[0], &identity)
            .unwrap()
            .unwrap();
        let mut roots = RootCertStore::empty();
        roots
            .add(CertificateDer::from_pem_slice(&pem).unwrap())
            .unwrap();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);
        let own = &self.keys[credential as usize];
        let mut config = if credential == Anonymous {
            config.with_no_client_auth()
        } else {
            let key = PrivateKeyDer::try_from(own.signing_key.serialize_der()).unwrap();
            config
                .with_client_auth_cert(vec![own.cert.der().clone()], key)
                .unwrap()
        };
        config.alpn_protocols = vec![protocol.to_vec()];
        let socket = TcpStream::connect(self.replicas().address()).await?;
        socket.set_nodelay(true)?;
        let name = "felix-broker".try_into().unwrap();
        TlsConnector::from(Arc::new(config))
            .connect(name, socket)
            .await
    }
}
