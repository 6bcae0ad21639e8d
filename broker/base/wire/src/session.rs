//! The broker's protocol state for one stream: which frames are allowed, and the order in which answers are sent. The
//! server does the I/O and checks the token.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use crate::ack::{Ack, AckForm};
use crate::error::{Code, Failure};
use crate::extension::{Extension, ExtensionFrame, Extensions, Request};
use crate::flags::{Flags, Layout};
use crate::frame::{Accepts, Frame, FrameRefused, Incoming};
use crate::limits::{PAYLOAD_BYTES_MAX, UNAUTHENTICATED_BYTES_MAX};
use crate::message::{
    Auth, ExtensionRequest, Message, MessageRefused, PublishError, Speaker, Unknown, Unsupported,
};
use crate::negotiate::{Offer, Peer};
use crate::publish::Publish;

// The definitions keep their released names, because those are part of public signatures.
pub use self::{Heard as ClientFrame, Ways as StreamDirection};

/// Whether a stream is bidirectional.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ways {
    /// The client sends requests and receives answers.
    Both,
    /// The client authenticates and publishes, and never gets an answer.
    OneWay,
}

/// The broker's protocol state for one of a client's QUIC streams.
#[derive(Debug)]
pub struct Session {
    ways: StreamDirection,
    peer: Option<Peer>,
}

/// A decoded frame from the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Heard {
    /// The first frame. Check the token, then call [`Session::open`], or refuse and end the stream.
    Auth(Auth, Offer),
    /// A binary publish.
    Publish(Publish),
    /// Any other request.
    Request(Message),
    /// A request of an extension.
    Extension {
        /// The id to put in the answer.
        correlation: u64,
        /// The request.
        request: Request,
    },
    /// The frame was refused.
    Refused(Refusal),
}

/// The response to a refused frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The frame to send back. `None` on a one-way stream.
    pub answer: Option<Bytes>,
    /// Whether the refused frame is a publish that asked for an ack. If so, the answer needs a slot in the [`Window`].
    pub publish: bool,
    /// Whether the stream ends after the answer.
    pub ends: bool,
}

impl Session {
    /// Creates the session of a new, unauthenticated stream.
    pub fn new(ways: StreamDirection) -> Self {
        Self { ways, peer: None }
    }

    /// The frames that the stream accepts in its current state.
    pub fn accepts(&self) -> Accepts {
        match &self.peer {
            None => Accepts {
                payload_bytes_max: UNAUTHENTICATED_BYTES_MAX,
                extensions: false,
            },
            Some(peer) => Accepts {
                payload_bytes_max: PAYLOAD_BYTES_MAX,
                extensions: !peer.extensions.is_empty(),
            },
        }
    }

    /// The client's negotiated capabilities. `None` until the stream is authenticated.
    pub fn peer(&self) -> Option<&Peer> {
        self.peer.as_ref()
    }

    /// Marks the stream as authenticated.
    pub fn open(&mut self, peer: Peer) {
        self.peer = Some(peer);
    }

    /// The refusal for bytes that are not a valid frame. It ends the stream.
    pub fn unreadable(&self, why: FrameRefused) -> Refusal {
        self.refuse_and_end(Failure::new(Code::InvalidRequest, why.to_string()))
    }

    /// Decodes one frame, and checks that it is allowed in the stream's current state.
    pub fn hear(&self, incoming: Incoming) -> ClientFrame {
        match (incoming, &self.peer) {
            (Incoming::Published(frame), None) => self.decode_first(&frame),
            (Incoming::Published(frame), Some(peer)) => self.decode_authenticated(frame, peer),
            (Incoming::Extension(frame), peer) => {
                let granted = peer
                    .as_ref()
                    .map_or(Extensions::NONE, |peer| peer.extensions);
                self.decode_extension(frame, granted)
            }
        }
    }

    fn decode_first(&self, frame: &Frame) -> ClientFrame {
        // protocol: auth.1, auth.2
        if frame.flags != Flags::NONE {
            return ClientFrame::Refused(self.unauthenticated());
        }
        match Message::decode(&frame.payload) {
            Ok(Message::Auth(auth)) => {
                let offer = Offer::of(&auth);
                ClientFrame::Auth(auth, offer)
            }
            Ok(_) => ClientFrame::Refused(self.unauthenticated()),
            Err(refused) => ClientFrame::Refused(
                self.refuse_and_end(Failure::new(Code::InvalidRequest, refused.reason)),
            ),
        }
    }

    fn decode_authenticated(&self, frame: Frame, peer: &Peer) -> ClientFrame {
        match frame.layout() {
            Ok(Layout::Publish) => self.decode_publish(frame, peer),
            Ok(Layout::Json) => self.decode_message(&frame.payload, peer),
            Ok(Layout::Ack | Layout::Events) => {
                let message = "a client must not send acks or events";
                ClientFrame::Refused(
                    self.refuse_and_end(Failure::new(Code::InvalidRequest, message)),
                )
            }
            Err(refused) => ClientFrame::Refused(self.unreadable(refused.into())),
        }
    }

    fn decode_publish(&self, frame: Frame, peer: &Peer) -> ClientFrame {
        match Publish::decode(frame.flags, frame.payload) {
            Ok(publish) => ClientFrame::Publish(publish),
            Err(malformed) => {
                let failure = malformed.failure();
                // protocol: publish.4
                let Some(request_id) = malformed.request_id else {
                    return ClientFrame::Refused(self.refuse_and_end(failure));
                };
                let form = AckForm::of(frame.flags);
                let ack = Ack {
                    request_id,
                    outcome: Err(failure),
                    owner: None,
                };
                let mut answer = BytesMut::new();
                peer.ack_into(ack, form, &mut answer);
                ClientFrame::Refused(self.refusal(answer.freeze(), true, false))
            }
        }
    }

    fn decode_message(&self, payload: &[u8], peer: &Peer) -> ClientFrame {
        let message = match Message::decode(payload) {
            Ok(message) => message,
            Err(refused) => return ClientFrame::Refused(self.malformed(refused, peer)),
        };
        // protocol: auth.3
        if let Message::Auth(_) = message {
            let failure =
                Failure::new(Code::InvalidRequest, "this stream is already authenticated");
            return ClientFrame::Refused(self.refuse_and_continue(&peer.error(failure)));
        }
        if let Message::Unknown(unknown) = message {
            let Unknown {
                request_type,
                request_id,
            } = unknown;
            let answer = Unsupported {
                request_type,
                extension: None,
                request_id,
            };
            return ClientFrame::Refused(self.unsupported(peer, answer));
        }
        if let Message::Extension(request) = message {
            let ExtensionRequest {
                name, request_id, ..
            } = request;
            let request_type = "extension".to_owned();
            let answer = Unsupported {
                request_type,
                extension: Some(name),
                request_id,
            };
            return ClientFrame::Refused(self.unsupported(peer, answer));
        }
        if self.ways == StreamDirection::OneWay && !publishes(message.type_name()) {
            let words = "a one-way stream accepts only publishes";
            return ClientFrame::Refused(
                self.refuse_and_end(Failure::new(Code::InvalidRequest, words)),
            );
        }
        if message.speaker() != Some(Speaker::Client) {
            let words = format!("a client must not send `{}`", message.type_name());
            return ClientFrame::Refused(
                self.refuse_and_end(Failure::new(Code::InvalidRequest, words)),
            );
        }
        ClientFrame::Request(message)
    }

    fn decode_extension(&self, frame: ExtensionFrame, granted: Extensions) -> ClientFrame {
        let correlation = frame.correlation;
        match frame.request(granted) {
            Ok(request) => ClientFrame::Extension {
                correlation,
                request,
            },
            Err(refused) => {
                ClientFrame::Refused(self.refusal(refused.encode(correlation), false, false))
            }
        }
    }

    /// Refuses a malformed message. The stream stays open only if the client can tell which request failed. That
    /// requires a readable `type`, and for a publish also a readable request id.
    fn malformed(&self, refused: MessageRefused, peer: &Peer) -> Refusal {
        let publishes = refused.request_type.as_deref().is_some_and(publishes);
        let failure = Failure::new(Code::InvalidRequest, refused.reason);
        match (publishes, refused.request_id) {
            (true, Some(request_id)) => {
                let error = PublishError::new(request_id, peer.failure(failure));
                self.refusal(Message::from(error).encode(), true, false)
            }
            (false, _) if refused.request_type.is_some() => {
                self.refuse_and_continue(&peer.error(failure))
            }
            (true, None) | (false, _) => self.refuse_and_end(failure),
        }
    }

    fn unsupported(&self, peer: &Peer, answer: Unsupported) -> Refusal {
        let request_type = answer.request_type.clone();
        match peer.unsupported(answer) {
            Some(answer) => self.refuse_and_continue(&answer),
            None => self.refuse_and_end(Failure::new(
                Code::InvalidRequest,
                format!("this broker does not know `{request_type}`"),
            )),
        }
    }

    fn unauthenticated(&self) -> Refusal {
        let message = "the first frame of a stream is `auth`";
        self.refuse_and_end(Failure::new(Code::Unauthenticated, message))
    }

    fn refuse_and_continue(&self, answer: &Message) -> Refusal {
        self.refusal(answer.encode(), false, false)
    }

    /// Builds a refusal that ends the stream. Before `auth`, the client's features are unknown, so the error code is
    /// always included. That is safe, because old clients ignore unknown fields.
    fn refuse_and_end(&self, failure: Failure) -> Refusal {
        let answer = match &self.peer {
            Some(peer) => peer.error(failure),
            None => Message::Error(failure),
        };
        self.refusal(answer.encode(), false, true)
    }

    fn refusal(&self, answer: Bytes, publish: bool, ends: bool) -> Refusal {
        match self.ways {
            StreamDirection::Both => Refusal {
                answer: Some(answer),
                publish,
                ends,
            },
            StreamDirection::OneWay => Refusal {
                answer: None,
                publish,
                ends: true,
            },
        }
    }
}

/// Whether a request is a publish, or a `publish_width` for later publishes.
fn publishes(request_type: &str) -> bool {
    matches!(
        request_type,
        "publish" | "publish_batch" | "publish_idempotent" | "publish_if" | "publish_width"
    )
}

/// A request's reserved position in the order of answers. Each slot receives exactly one answer.
#[derive(Debug, PartialEq, Eq)]
pub struct Slot(u64);

impl Slot {
    fn number(self) -> u64 {
        self.0
    }
}

/// Orders the answers to one stream's acknowledged publishes.
///
/// If the client was granted a publish window, answers are sent in request order, and the broker stops reading while
/// the window is full. Otherwise each answer is sent as soon as it is ready.
#[derive(Debug)]
pub struct Window<T> {
    size: Option<usize>,
    has_early_acks: bool,
    /// Number of the next request.
    next: u64,
    /// The pending requests, oldest first. An answer that is ready is held here until all older requests are answered.
    waiting: VecDeque<(u64, Option<T>)>,
    /// How many requests are unanswered when answers are not ordered.
    open: usize,
}

impl<T> Window<T> {
    /// Creates the window that a peer was granted.
    pub fn new(peer: &Peer) -> Self {
        let size = peer.publish_window.map(|size| size as usize);
        Self {
            size,
            has_early_acks: peer.extensions.contains(Extension::EarlyAcks),
            next: 0,
            waiting: VecDeque::new(),
            open: 0,
        }
    }

    /// Whether the broker should stop reading the stream until an answer is sent.
    pub fn is_full(&self) -> bool {
        // protocol: publish.18
        self.size.is_some_and(|size| self.waiting.len() >= size)
    }

    /// The number of requests whose answers have not been sent, including answers held back behind older requests.
    pub fn len(&self) -> usize {
        match self.size {
            Some(_) => self.waiting.len(),
            None => self.open,
        }
    }

    /// Whether everything is answered.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Reserves the next slot for a request. This succeeds even when the window is full: the caller enforces the limit
    /// by pausing its reads while [`Self::is_full`] is true.
    pub fn take(&mut self) -> Slot {
        if self.size.is_none() {
            self.open += 1;
            return Slot(0);
        }
        self.waiting.push_back((self.next, None));
        self.next += 1;
        Slot(self.next - 1)
    }

    /// Stores an answer in its slot, and appends the answers that can now be sent to `ready`.
    pub fn fill(&mut self, slot: Slot, answer: T, ready: &mut Vec<T>) {
        // protocol: publish.19
        if self.size.is_none() {
            self.open = self.open.saturating_sub(1);
            ready.push(answer);
            return;
        }
        let index = self.index_of(slot.number());
        if let Some((_, place)) = index.and_then(|index| self.waiting.get_mut(index)) {
            *place = Some(answer);
        }
        // protocol: publish.17
        while let Some((_, Some(_))) = self.waiting.front() {
            ready.extend(self.waiting.pop_front().and_then(|(_, answer)| answer));
        }
    }

    /// Like [`Self::fill`], for a successful publish. With the `early_acks` extension, the answer does not wait for the
    /// answers to earlier publishes.
    pub fn acknowledge(&mut self, slot: Slot, answer: T, ready: &mut Vec<T>) {
        // protocol: early_acks.1
        match self.index_of(slot.0) {
            Some(index @ 1..) if self.has_early_acks => {
                self.waiting.remove(index);
                ready.push(answer);
            }
            _ => self.fill(slot, answer, ready),
        }
    }

    fn index_of(&self, wanted: u64) -> Option<usize> {
        let (first, _) = self.waiting.front()?;
        if *first == wanted {
            return Some(0);
        }
        let found = self
            .waiting
            .binary_search_by_key(&wanted, |(slot, _)| *slot);
        found.ok()
    }
}
