//! A low-level QUIC client that sends exactly the frames it is given, valid or not.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use felix_model::Payloads;
use felix_wire::ack::Ack;
use felix_wire::event::EventBatch;
use felix_wire::extension::requests::{Ask, Call};
use felix_wire::extension::{Extension, ExtensionReply, Extensions};
use felix_wire::flags::{Flags, Layout};
use felix_wire::frame::{Accepts, Frame, FrameRefused, Incoming, split};
use felix_wire::message::{Message, MessageRefused, Subscribe};
use felix_wire::negotiate::{Features, Offer};
use felix_wire::publish::{BinaryAck, Names, Outgoing, Producer, PublishTooLong, Request};
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, Connection, Endpoint, RecvStream, SendStream, TransportConfig, VarInt};
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use crate::Ready;

/// How long to wait for any answer.
const PATIENCE: Duration = Duration::from_secs(30);

/// Keeps an idle connection from timing out.
const KEEP_ALIVE: Duration = Duration::from_secs(2);

/// Largest frame that is read.
const FRAME_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Why a raw client's operation failed.
#[derive(Debug, thiserror::Error)]
pub enum WireFailed {
    /// The certificate of the node cannot be used.
    #[error("the node's certificate: {0}")]
    Certificate(String),
    /// A socket cannot be opened.
    #[error(transparent)]
    Socket(#[from] std::io::Error),
    /// The address is invalid.
    #[error(transparent)]
    Connect(#[from] quinn::ConnectError),
    /// The connection failed or was closed.
    #[error(transparent)]
    Lost(#[from] quinn::ConnectionError),
    /// Writing to the stream failed.
    #[error(transparent)]
    Write(#[from] quinn::WriteError),
    /// Reading from the stream failed.
    #[error(transparent)]
    Read(#[from] quinn::ReadError),
    /// The received bytes are not a valid frame.
    #[error(transparent)]
    Frame(#[from] FrameRefused),
    /// The received frame is not a valid message.
    #[error(transparent)]
    Message(#[from] MessageRefused),
    /// The answer is malformed or of the wrong kind.
    #[error("unexpected: {0}")]
    Unexpected(String),
    /// The publish is too long to encode.
    #[error(transparent)]
    Publish(#[from] PublishTooLong),
    /// The peer finished the stream.
    #[error("the stream ended")]
    Ended,
    /// The wait timed out.
    #[error("no answer within {PATIENCE:?}")]
    Late,
}

/// An offer of every flag and feature, and of the `records` and `requests` extensions.
pub fn offer() -> Offer {
    Offer {
        flags: Some(Flags::ALL),
        features: Features::ALL,
        reads_second_word: true,
        extensions: Extensions::from_iter([Extension::Records, Extension::Requests]),
    }
}

/// One connection.
#[derive(Debug)]
pub struct Wire {
    /// The underlying QUIC connection.
    pub connection: Connection,
    endpoint: Endpoint,
    tenant: String,
    token: String,
}

impl Wire {
    /// Connects as the published client does, without a protocol list.
    pub async fn connect(ready: &Ready) -> Result<Self, WireFailed> {
        Self::offering(ready, &[]).await
    }

    /// Connects with an ALPN protocol list. An empty list sends none.
    ///
    /// # Errors
    /// [`WireFailed::Lost`] when the handshake is refused.
    pub async fn offering(ready: &Ready, protocols: &[&[u8]]) -> Result<Self, WireFailed> {
        let mut transport = TransportConfig::default();
        transport.keep_alive_interval(Some(KEEP_ALIVE));
        transport.max_concurrent_uni_streams(VarInt::from_u32(1024));
        let address = ready.brokers.first().map_or("", String::as_str);
        Self::through(ready, address, protocols, transport).await
    }

    /// Connects to another address, with the caller's transport settings.
    pub async fn through(
        ready: &Ready,
        address: &str,
        protocols: &[&[u8]],
        transport: TransportConfig,
    ) -> Result<Self, WireFailed> {
        let mut config = ClientConfig::new(std::sync::Arc::new(crypto(ready, protocols)?));
        config.transport_config(std::sync::Arc::new(transport));
        let endpoint = Endpoint::client(([127, 0, 0, 1], 0).into())?;
        let address = address
            .parse()
            .map_err(|_| WireFailed::Unexpected(format!("{address} is not a valid address")))?;
        let connecting = endpoint.connect_with(config, address, &ready.server_name)?;
        let connection = in_time(async { Ok(connecting.await?) }).await?;
        Ok(Self {
            connection,
            endpoint,
            tenant: ready.tenant.clone(),
            token: ready.token.clone(),
        })
    }

    /// Uses another token for later streams.
    #[must_use]
    pub fn with_token(mut self, token: impl Into<String>) -> Self {
        self.token = token.into();
        self
    }

    /// Uses another tenant for later streams.
    #[must_use]
    pub fn with_tenant(mut self, tenant: &str) -> Self {
        tenant.clone_into(&mut self.tenant);
        self
    }

    /// Opens a stream without authenticating it.
    pub async fn open(&self) -> Result<Stream, WireFailed> {
        let (send, recv) = in_time(async { Ok(self.connection.open_bi().await?) }).await?;
        Ok(Stream {
            send,
            incoming: Listener::new(recv),
        })
    }

    /// Opens and authenticates a stream.
    ///
    /// # Errors
    /// [`WireFailed::Unexpected`] with the answer when the token is refused.
    pub async fn authenticated(&self) -> Result<Stream, WireFailed> {
        self.authenticated_with(&offer()).await
    }

    /// Opens and authenticates a stream with the caller's offer.
    pub async fn authenticated_with(&self, offer: &Offer) -> Result<Stream, WireFailed> {
        let mut stream = self.open().await?;
        let answer = stream
            .ask(offer.auth(self.tenant.as_str(), self.token.as_str()))
            .await?;
        if matches!(answer, Message::AuthOk(_) | Message::Ok) {
            Ok(stream)
        } else {
            Err(WireFailed::Unexpected(format!("{answer:?}")))
        }
    }

    /// Subscribes and finishes the request stream, as the published client does. Returns the answer and the event
    /// stream, if any. Make one call at a time, because event streams are accepted in order of arrival.
    pub async fn subscribe(
        &self,
        ask: Subscribe,
    ) -> Result<(Message, Option<Listener>), WireFailed> {
        let mut stream = self.authenticated().await?;
        stream.say(ask).await?;
        stream.finish()?;
        let answer = stream.message().await?;
        let Message::Subscribed(subscribed) = &answer else {
            return Ok((answer, None));
        };
        let recv = in_time(async { Ok(self.connection.accept_uni().await?) }).await?;
        let mut events = Listener::new(recv);
        let hello = events.message().await?;
        let is_ours = matches!(
            &hello,
            Message::EventStreamHello(hello)
                if hello.subscription_id == subscribed.subscription_id
        );
        if is_ours {
            Ok((answer, Some(events)))
        } else {
            Err(WireFailed::Unexpected(format!("{hello:?}")))
        }
    }

    /// The next stream that the broker opens.
    pub async fn events(&self) -> Result<Listener, WireFailed> {
        let recv = in_time(async { Ok(self.connection.accept_uni().await?) }).await?;
        Ok(Listener::new(recv))
    }

    /// Closes the connection and waits until the broker has been told.
    pub async fn close(self) {
        self.connection.close(VarInt::from_u32(0), b"");
        self.endpoint.wait_idle().await;
    }
}

/// The TLS settings of a client that trusts the node and offers these protocols.
pub fn tls(ready: &Ready, protocols: &[&[u8]]) -> Result<rustls::ClientConfig, WireFailed> {
    let bad = |error: &dyn std::fmt::Display| WireFailed::Certificate(error.to_string());
    let mut roots = RootCertStore::empty();
    let certificates =
        CertificateDer::pem_file_iter(&ready.ca_file).map_err(|error| bad(&error))?;
    for certificate in certificates {
        let certificate = certificate.map_err(|error| bad(&error))?;
        roots.add(certificate).map_err(|error| bad(&error))?;
    }
    let provider = rustls::crypto::ring::default_provider();
    let mut tls = rustls::ClientConfig::builder_with_provider(provider.into())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(|error| bad(&error))?
        .with_root_certificates(roots)
        .with_no_client_auth();
    tls.alpn_protocols = protocols.iter().map(|one| one.to_vec()).collect();
    Ok(tls)
}

fn crypto(ready: &Ready, protocols: &[&[u8]]) -> Result<QuicClientConfig, WireFailed> {
    let config = QuicClientConfig::try_from(tls(ready, protocols)?);
    config.map_err(|error| WireFailed::Certificate(error.to_string()))
}

/// A bidirectional QUIC stream.
#[derive(Debug)]
pub struct Stream {
    send: SendStream,
    /// The receiving side.
    pub incoming: Listener,
}

impl Stream {
    /// Writes raw bytes.
    ///
    /// # Errors
    /// [`WireFailed::Write`] if the broker has stopped the stream.
    pub async fn write(&mut self, bytes: &[u8]) -> Result<(), WireFailed> {
        let send = &mut self.send;
        in_time(async { Ok(send.write_all(bytes).await?) }).await
    }

    /// Sends a message.
    pub async fn say(&mut self, message: impl Into<Message>) -> Result<(), WireFailed> {
        self.write(&message.into().encode()).await
    }

    /// Sends a message and returns the next message as its answer.
    pub async fn ask(&mut self, message: impl Into<Message>) -> Result<Message, WireFailed> {
        self.say(message).await?;
        self.message().await
    }

    /// Sends JSON unchanged and returns the next message as its answer.
    pub async fn ask_json(&mut self, json: &serde_json::Value) -> Result<Message, WireFailed> {
        let payload = Bytes::from(json.to_string());
        let frame = Frame {
            flags: Flags::NONE,
            payload,
        };
        self.write(&frame.encode()).await?;
        self.message().await
    }

    /// Makes a binary call on a stream or cache in `dev/default`, and returns the next frame as its answer.
    pub async fn call(
        &mut self,
        object: &str,
        ask: impl Into<Ask>,
    ) -> Result<ExtensionReply, WireFailed> {
        const CORRELATION: u64 = 5;
        let unexpected = |what: &dyn std::fmt::Display| WireFailed::Unexpected(what.to_string());
        let call = Call {
            names: Names::new("dev", "default", object).map_err(|error| unexpected(&error))?,
            ask: ask.into(),
        };
        let mut frame = BytesMut::new();
        call.encode_into(CORRELATION, &mut frame)?;
        self.write(&frame).await?;
        match self.incoming.frame().await? {
            Some(Incoming::Extension(frame)) if frame.correlation == CORRELATION => frame
                .answer(offer().extensions)
                .map_err(|refused| unexpected(&refused)),
            other => Err(WireFailed::Unexpected(format!("{other:?}"))),
        }
    }

    /// Sends a binary publish that asks for an ack, to a stream in `dev/default`.
    ///
    /// # Errors
    /// [`WireFailed`] when it cannot be sent.
    pub async fn send(&mut self, to: &Target<'_>, payloads: &[&[u8]]) -> Result<(), WireFailed> {
        let payloads = Payloads::build(payloads.iter().copied())
            .map_err(|error| WireFailed::Unexpected(error.to_string()))?;
        let outgoing = Outgoing {
            request: Some(Request {
                id: to.request_id,
                ack: BinaryAck::PerBatch,
            }),
            producer: to.producer,
            key: to.key,
            tenant: "dev",
            namespace: "default",
            stream: to.stream,
        };
        let frame = outgoing.encode(&payloads)?;
        self.write(&frame).await
    }

    /// Like [`Stream::send`], but also returns the next frame as the binary ack.
    pub async fn publish(
        &mut self,
        to: &Target<'_>,
        payloads: &[&[u8]],
    ) -> Result<Ack, WireFailed> {
        self.send(to, payloads).await?;
        self.incoming.ack().await
    }

    /// The next message.
    pub async fn message(&mut self) -> Result<Message, WireFailed> {
        self.incoming.message().await
    }

    /// Finishes the sending side.
    ///
    /// # Errors
    /// When the broker stopped the stream before.
    pub fn finish(&mut self) -> Result<(), WireFailed> {
        self.send
            .finish()
            .map_err(|_| WireFailed::Write(quinn::WriteError::ClosedStream))
    }
}

/// The destination and options of a publish.
#[derive(Clone, Copy, Debug, Default)]
pub struct Target<'a> {
    /// The stream's name.
    pub stream: &'a str,
    /// Echoed in the answer.
    pub request_id: u64,
    /// Routing key.
    pub key: Option<&'a [u8]>,
    /// The producer and sequence, for an idempotent publish.
    pub producer: Option<Producer>,
}

/// The receiving end of a stream.
#[derive(Debug)]
pub struct Listener {
    recv: RecvStream,
    buffer: BytesMut,
}

impl Listener {
    fn new(recv: RecvStream) -> Self {
        Self {
            recv,
            buffer: BytesMut::new(),
        }
    }

    /// The next frame; `None` once the broker has finished the stream.
    pub async fn frame(&mut self) -> Result<Option<Incoming>, WireFailed> {
        let accepts = Accepts {
            payload_bytes_max: FRAME_BYTES_MAX,
            extensions: true,
        };
        loop {
            if let Some(frame) = split(&mut self.buffer, accepts)? {
                return Ok(Some(frame));
            }
            let recv = &mut self.recv;
            match in_time(async { Ok(recv.read_chunk(usize::MAX, true).await?) }).await? {
                Some(chunk) => self.buffer.extend_from_slice(&chunk.bytes),
                None => return Ok(None),
            }
        }
    }

    /// The next frame, which is JSON.
    pub async fn message(&mut self) -> Result<Message, WireFailed> {
        let frame = self.published().await?;
        if frame.flags != Flags::NONE {
            return Err(WireFailed::Unexpected(format!("flags {:?}", frame.flags)));
        }
        Ok(Message::decode(&frame.payload)?)
    }

    /// The next frame, which is a binary answer.
    pub async fn ack(&mut self) -> Result<Ack, WireFailed> {
        let frame = self.published().await?;
        match frame.layout() {
            Ok(Layout::Ack) => Ack::decode(frame.flags, frame.payload)
                .map_err(|error| WireFailed::Unexpected(error.to_string())),
            _ => Err(WireFailed::Unexpected(
                String::from_utf8_lossy(&frame.payload).into_owned(),
            )),
        }
    }

    /// The next frame, which is a batch of events.
    pub async fn events(&mut self) -> Result<EventBatch, WireFailed> {
        let frame = self.published().await?;
        match frame.layout() {
            Ok(Layout::Events) => EventBatch::decode(frame.flags, frame.payload)
                .map_err(|error| WireFailed::Unexpected(error.to_string())),
            _ => Err(WireFailed::Unexpected(
                String::from_utf8_lossy(&frame.payload).into_owned(),
            )),
        }
    }

    /// Waits until the broker has finished the stream.
    ///
    /// # Errors
    /// [`WireFailed::Unexpected`] if the broker sends another frame.
    pub async fn ended(&mut self) -> Result<(), WireFailed> {
        match self.frame().await? {
            None => Ok(()),
            Some(more) => Err(WireFailed::Unexpected(format!("{more:?}"))),
        }
    }

    /// Asks the broker to stop (STOP_SENDING).
    pub fn stop(&mut self) {
        // A stream that is finished has nothing to stop.
        let _ = self.recv.stop(VarInt::from_u32(0));
    }

    async fn published(&mut self) -> Result<Frame, WireFailed> {
        match self.frame().await? {
            Some(Incoming::Published(frame)) => Ok(frame),
            Some(Incoming::Extension(frame)) => Err(WireFailed::Unexpected(format!("{frame:?}"))),
            None => Err(WireFailed::Ended),
        }
    }
}

async fn in_time<T>(wait: impl Future<Output = Result<T, WireFailed>>) -> Result<T, WireFailed> {
    tokio::time::timeout(PATIENCE, wait)
        .await
        .map_err(|_| WireFailed::Late)?
}
