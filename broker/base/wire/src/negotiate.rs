//! Negotiates a stream's features: the client makes an offer, and the broker grants part of it.

use std::fmt;
use std::ops::BitOr;

use bytes::BytesMut;

use crate::ack::{Ack, AckForm};
use crate::error::{Code, Failure};
use crate::extension::Extensions;
use crate::flags::Flags;
use crate::message::{
    Auth, AuthOk, Message, NotLeader, ShardMoved, StreamDeleted, SubscriptionLagged, Unsupported,
};

/// A set of feature bits. On the wire, it is split into two 32-bit words, with the low bits in the first.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Features(u64);

/// The marker bit in the first feature word, which says that a second word follows. It is not a feature.
const EXTENDED: u32 = 0x8000_0000;

impl Features {
    /// No feature.
    pub const NONE: Self = Self(0);
    /// The broker answers `topology`.
    pub const TOPOLOGY: Self = Self(0x0000_0001);
    /// The client understands `not_leader`.
    pub const REDIRECT: Self = Self(0x0000_0002);
    /// The broker answers `cache_delete`.
    pub const CACHE_DELETE: Self = Self(0x0000_0004);
    /// The broker answers `group_poll`, `group_ack`, `group_nack`.
    pub const CONSUMER_GROUP: Self = Self(0x0000_0008);
    /// The broker answers `group_dead_letters`, `group_discard`, `group_redrive`.
    pub const GROUP_DEAD_LETTERS: Self = Self(0x0000_0010);
    /// The broker answers `stream_shards`.
    pub const STREAM_SHARDS: Self = Self(0x0000_0020);
    /// The broker answers `cache_watch`.
    pub const CACHE_WATCH: Self = Self(0x0000_0040);
    /// The broker honours `retained` on a watch.
    pub const CACHE_WATCH_RETAINED: Self = Self(0x0000_0080);
    /// The broker answers `counter_add`, `counter_get`.
    pub const COUNTERS: Self = Self(0x0000_0100);
    /// The broker accepts idempotent publishes, and the client understands `publish_refused`.
    pub const IDEMPOTENT_PRODUCER: Self = Self(0x0000_0200);
    /// The broker answers `cache_shards`.
    pub const CACHE_SHARDS: Self = Self(0x0000_0400);
    /// The client understands `code`, `retry` and `detail`.
    pub const ERROR_CODES: Self = Self(0x0000_0800);
    /// The client understands `shard_moved`.
    pub const SHARD_MOVED: Self = Self(0x0000_1000);
    /// The broker answers unknown requests with `unsupported`, and the client understands that answer.
    pub const UNSUPPORTED: Self = Self(0x0000_2000);
    /// The client understands `sequence_reused`.
    pub const SEQUENCE_REUSED: Self = Self(0x0000_4000);
    /// The broker answers publishes in order, and limits how many may be unanswered (the publish window).
    pub const PUBLISH_PIPELINE: Self = Self(0x0000_8000);
    /// The broker answers `commit`, `state_get`.
    pub const ATOMIC_COMMIT: Self = Self(0x0001_0000);
    /// The publish window applies to each stream separately.
    pub const STREAM_PUBLISH_WINDOW: Self = Self(0x0002_0000);
    /// The broker answers `shard_owners`.
    pub const SHARD_OWNERS: Self = Self(0x0004_0000);
    /// The broker acknowledges a publish only after it is committed, and includes its offset.
    pub const ACK_ON_COMMIT: Self = Self(0x0008_0000);
    /// The broker honours `consumer` and `reclaim` on a poll.
    pub const GROUP_CONSUMER: Self = Self(0x0010_0000);
    /// The client understands `subscription_lagged`.
    pub const SUBSCRIPTION_LAGGED: Self = Self(0x0020_0000);
    /// The client understands `skipped_before` on group records.
    pub const GROUP_SKIPPED: Self = Self(0x0040_0000);
    /// The client understands `publisher` on group records.
    pub const GROUP_PUBLISHER: Self = Self(0x0080_0000);
    /// The broker answers `group_seek`, `group_describe`, `group_delete`.
    pub const GROUP_ADMIN: Self = Self(0x0100_0000);
    /// The broker supports conditional cache writes. In a client's offer, it means that the client understands
    /// `version` on values.
    pub const CACHE_CONDITIONAL: Self = Self(0x0200_0000);
    /// The broker answers `offset_for_time`. In a client's offer, it means that the client understands timestamps on
    /// group records.
    pub const RECORD_TIMESTAMPS: Self = Self(0x0400_0000);
    /// The broker answers `group_extend`, `group_dead_letter` and related requests.
    pub const GROUP_CLAIM_CONTROL: Self = Self(0x0800_0000);
    /// The broker answers `publish_if`, and honours `expected_offset` on a commit.
    pub const PUBLISH_CONDITIONAL: Self = Self(0x1000_0000);
    /// The broker answers `stream_read`.
    pub const STREAM_READ: Self = Self(0x2000_0000);
    /// The broker honours `queue_capacity` on a subscribe.
    pub const SUBSCRIBE_QUEUE: Self = Self(0x4000_0000);
    /// The broker answers `shard_inspect`, `subscriptions_list`.
    pub const INSPECT: Self = Self(0x01 << 32);
    /// The client understands `stream_deleted`.
    pub const STREAM_DELETED: Self = Self(0x02 << 32);
    /// The broker accepts and enforces `publish_width`.
    pub const PUBLISH_WIDTH: Self = Self(0x04 << 32);
    /// The broker honours `shard` on publishes, commits and state reads.
    pub const EXPLICIT_SHARD: Self = Self(0x08 << 32);
    /// The broker answers `trim_before`. In a client's offer, it means that the client understands `trim_headers`.
    pub const HEAD_TRIM: Self = Self(0x10 << 32);

    /// Every feature of the first word.
    pub const FIRST_WORD: Self = Self(0x7fff_ffff);
    /// Every feature.
    pub const ALL: Self = Self(0x1f_7fff_ffff);

    /// Features that the broker announces only if the client offered them. Some are abilities of the client, which the
    /// broker echoes to confirm that it will use them. The others are guarantees that a client must opt into.
    const ECHOED: Self = Self::REDIRECT
        .union(Self::ERROR_CODES)
        .union(Self::SHARD_MOVED)
        .union(Self::SEQUENCE_REUSED)
        .union(Self::PUBLISH_PIPELINE)
        .union(Self::ACK_ON_COMMIT)
        .union(Self::SUBSCRIPTION_LAGGED)
        .union(Self::GROUP_SKIPPED)
        .union(Self::GROUP_PUBLISHER)
        .union(Self::STREAM_DELETED);

    /// Combines a message's two feature words. The second word is ignored unless the first has the marker bit. Unknown
    /// bits are dropped.
    pub fn from_words(first: Option<u32>, second: Option<u32>) -> Self {
        // protocol: auth.10
        let first = first.unwrap_or_default();
        let second = if first & EXTENDED == 0 {
            0
        } else {
            second.unwrap_or_default()
        };
        Self(u64::from(second) << 32 | u64::from(first & !EXTENDED)).intersection(Self::ALL)
    }

    /// Splits the set into a message's two feature words. The second word, and the marker bit that announces it, are
    /// included only if that word is nonzero and the peer supports it.
    #[expect(
        clippy::cast_possible_truncation,
        reason = "the two halves of a u64 are cut apart on purpose"
    )]
    pub const fn words(self, reads_second: bool) -> (u32, Option<u32>) {
        let first = self.0 as u32 & !EXTENDED;
        let second = (self.0 >> 32) as u32;
        if second != 0 && reads_second {
            (first | EXTENDED, Some(second))
        } else {
            (first, None)
        }
    }

    /// Whether every feature of `other` is in the set.
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// The union of both sets.
    #[must_use]
    pub const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// The features that are in both sets.
    #[must_use]
    pub const fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    /// These features without those of `other`.
    #[must_use]
    pub const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }
}

impl BitOr for Features {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        self.union(other)
    }
}

impl fmt::Debug for Features {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Features({:#012x})", self.0)
    }
}

/// The capabilities and extensions that a client offers in `auth`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offer {
    /// The frame flags that the client can decode; `None` if the client predates negotiation.
    pub flags: Option<Flags>,
    /// The messages and fields that the client understands.
    pub features: Features,
    /// Whether the client can read a second feature word. This may be true even if it offers no features in that word.
    pub reads_second_word: bool,
    /// The extensions that the client requests.
    pub extensions: Extensions,
}

impl Offer {
    /// Parses the offer in an `auth`. Call it before checking the token, so that a refusal can use a form that the
    /// client supports.
    pub fn of(auth: &Auth) -> Self {
        Self {
            flags: auth
                .client_flags
                .map(|bits| Flags::from_bits(bits) & Flags::ALL),
            features: Features::from_words(auth.client_features, auth.client_features_hi),
            reads_second_word: auth
                .client_features
                .is_some_and(|word| word & EXTENDED != 0),
            extensions: Extensions::from_names(&auth.extensions),
        }
    }

    /// Builds the `auth` message that makes this offer.
    pub fn auth(&self, tenant_id: impl Into<String>, token: impl Into<String>) -> Auth {
        let (first, second) = self.features.words(true);
        Auth {
            tenant_id: tenant_id.into(),
            token: token.into(),
            client_flags: self.flags.map(Flags::bits),
            client_features: self.flags.map(|_| first),
            client_features_hi: second.filter(|_| self.flags.is_some()),
            extensions: self.extensions.names(),
        }
    }

    /// The client's capabilities before the broker has granted anything.
    pub fn peer(&self) -> Peer {
        Peer {
            flags: self.flags.unwrap_or(Flags::ORIGINAL),
            features: self.features,
            extensions: Extensions::NONE,
            publish_window: None,
        }
    }
}

/// The capabilities of a broker. The server builds this once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Served {
    /// The frame flags that the broker can decode and encode.
    pub flags: Flags,
    /// The requests that the broker answers, and the messages that it can send.
    pub features: Features,
    /// The maximum number of unanswered publishes on one stream. If 0, the broker offers no publish window.
    pub publish_window: u32,
    /// Every UDP port of the host that serves clients, if there is more than one.
    pub listener_ports: Vec<u16>,
    /// The extensions that the broker supports.
    pub extensions: Extensions,
}

impl Served {
    /// Negotiates with a client whose token is valid.
    pub fn grant(&self, offer: &Offer) -> Grant {
        // protocol: auth.11
        let pipelined = self.publish_window > 0
            && offer.flags.is_some()
            && self
                .features
                .intersection(offer.features)
                .contains(Features::PUBLISH_PIPELINE);
        let publish_window = pipelined.then_some(self.publish_window);
        let mut served = self.features;
        if !pipelined {
            served = served.without(Features::PUBLISH_PIPELINE | Features::STREAM_PUBLISH_WINDOW);
        }
        let extensions = match offer.flags {
            Some(_) => self.extensions.intersection(offer.extensions),
            None => Extensions::NONE,
        };
        // protocol: auth.7
        let peer = Peer {
            flags: offer
                .flags
                .map_or(Flags::ORIGINAL, |flags| flags & self.flags),
            features: served.intersection(offer.features),
            extensions,
            publish_window,
        };
        // protocol: auth.4
        if offer.flags.is_none() {
            return Grant {
                answer: Message::Ok,
                peer,
            };
        }
        // protocol: auth.9
        let told = served.without(Features::ECHOED.without(offer.features));
        let (first, second) = told.words(offer.reads_second_word);
        let answer = AuthOk {
            server_flags: self.flags.bits(),
            server_features: Some(first),
            server_features_hi: second,
            listener_ports: self.listener_ports.clone(),
            publish_window,
            extensions: extensions.names(),
        };
        Grant {
            answer: answer.into(),
            peer,
        }
    }
}

/// The result of negotiation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The answer to send: `auth_ok`, or `ok` for a client that predates negotiation. A one-way stream gets no answer.
    pub answer: Message,
    /// The client's capabilities on this stream and on the event streams that it opens.
    pub peer: Peer,
}

/// A client's negotiated capabilities. The broker uses them to adapt everything that it sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The frame flags that both sides support.
    pub flags: Flags,
    /// Features that both sides have.
    pub features: Features,
    /// Extensions granted.
    pub extensions: Extensions,
    /// If set, publishes are answered in order, and this many may be pending.
    pub publish_window: Option<u32>,
}

/// The encoding in which events are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventForm {
    /// Binary batches, the same bytes for every subscriber.
    Shared,
    /// Binary batches that name the subscription (legacy).
    PerSubscription,
    /// JSON `event` and `event_batch` (legacy).
    Json,
}

/// Why a subscription ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The client should resume at another broker, or at this one with a fresh token.
    Moved(ShardMoved),
    /// The reader was too slow.
    Lagged(SubscriptionLagged),
    /// The stream was deleted.
    Deleted(StreamDeleted),
    /// Any other failure, such as a revoked token.
    Failed(Failure),
}

impl Peer {
    /// Whether both sides have all of these features.
    pub const fn has(&self, features: Features) -> bool {
        self.features.contains(features)
    }

    /// Adapts a failure to the client, by removing the code if the client does not support codes.
    #[must_use]
    pub fn failure(&self, failure: Failure) -> Failure {
        // protocol: error.1
        if self.has(Features::ERROR_CODES) {
            failure
        } else {
            failure.without_code()
        }
    }

    /// Builds the message that reports a failure to this client: a redirect if the failure names a leader, otherwise
    /// `error`.
    pub fn error(&self, failure: Failure) -> Message {
        match failure.owner().cloned() {
            Some(owner) => self.redirect(NotLeader {
                node_id: owner.node_id,
                addr: owner.addr,
                generation: owner.generation,
            }),
            None => Message::Error(self.failure(failure)),
        }
    }

    /// Builds a redirect to another broker: `not_leader`, or `error` if the client does not support `not_leader`.
    pub fn redirect(&self, to: NotLeader) -> Message {
        if self.has(Features::REDIRECT) {
            Message::NotLeader(to)
        } else {
            let message = format!("node {} leads this shard", to.node_id);
            self.error(Failure::new(Code::NotLeader, message))
        }
    }

    /// The answer to an unknown request. Returns `None` if the client does not understand `unsupported`; the caller
    /// must then end the stream.
    pub fn unsupported(&self, answer: Unsupported) -> Option<Message> {
        self.has(Features::UNSUPPORTED).then(|| answer.into())
    }

    /// Appends the answer to an acknowledged publish, with only the fields that the client supports.
    pub fn ack_into(&self, mut ack: Ack, form: AckForm, buffer: &mut BytesMut) {
        match form {
            AckForm::Binary => ack.encode_into(self.flags, buffer),
            AckForm::Json => {
                ack.outcome = match ack.outcome {
                    Ok(offset) => Ok(offset.filter(|_| self.flags.contains(Flags::ACK_OFFSET))),
                    Err(failure) => Err(self.failure(failure)),
                };
                ack.into_message().encode_into(buffer);
            }
        }
    }

    /// The encoding in which events are sent.
    pub const fn event_form(&self) -> EventForm {
        // protocol: subscribe.12
        if self.flags.contains(Flags::EVENT_SHARED) {
            EventForm::Shared
        } else if self.flags.contains(Flags::EVENT) {
            EventForm::PerSubscription
        } else {
            EventForm::Json
        }
    }

    /// The last message of an event stream. Returns `None` if the client would not understand the message for this
    /// ending; the caller then finishes the stream without one.
    pub fn ending(&self, ending: Ending) -> Option<Message> {
        // protocol: subscribe.15
        match ending {
            Ending::Moved(moved) => self.has(Features::SHARD_MOVED).then(|| moved.into()),
            Ending::Lagged(lagged) => {
                let readable = self.has(Features::SUBSCRIPTION_LAGGED)
                    && self.flags.contains(Flags::EVENT_OFFSETS);
                readable.then(|| lagged.into())
            }
            Ending::Deleted(deleted) => self.has(Features::STREAM_DELETED).then(|| deleted.into()),
            Ending::Failed(failure) => Some(self.error(failure)),
        }
    }
}

/// The broker's grant, as the client sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Welcome {
    /// The frame flags that the broker can decode.
    pub flags: Flags,
    /// Features the broker has.
    pub features: Features,
    /// The maximum number of unanswered publishes. Present only with [`Features::PUBLISH_PIPELINE`].
    pub publish_window: Option<u32>,
    /// Every UDP port of the host that serves clients. Empty if the only such port is the one that the client dialled.
    pub listener_ports: Vec<u16>,
    /// Extensions granted.
    pub extensions: Extensions,
}

impl Welcome {
    /// Reads the answer to `auth`.
    ///
    /// # Errors
    /// If the answer is a refusal or an unexpected message.
    pub fn read(answer: Message) -> Result<Self, NotWelcome> {
        if let Message::AuthOk(granted) = answer {
            return Ok(Self::granted(granted));
        }
        if let Message::Error(failure) = answer {
            return Err(NotWelcome::Refused(failure));
        }
        if answer != Message::Ok {
            return Err(NotWelcome::Unexpected {
                received: answer.type_name().to_owned(),
            });
        }
        // protocol: auth.8
        Ok(Self {
            flags: Flags::ORIGINAL,
            features: Features::NONE,
            publish_window: None,
            listener_ports: Vec::new(),
            extensions: Extensions::NONE,
        })
    }

    fn granted(granted: AuthOk) -> Self {
        let features = Features::from_words(granted.server_features, granted.server_features_hi);
        let pipelined = features.contains(Features::PUBLISH_PIPELINE);
        Self {
            flags: Flags::from_bits(granted.server_flags) & Flags::ALL,
            features,
            publish_window: granted.publish_window.filter(|&size| pipelined && size > 0),
            extensions: Extensions::from_names(&granted.extensions),
            listener_ports: granted.listener_ports,
        }
    }
}

/// Why a client may not use a stream.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotWelcome {
    /// The broker refused the `auth` request.
    #[error("the broker refused: {0}")]
    Refused(Failure),
    /// The broker sent a message that is not an answer to `auth`.
    #[error("the broker answered `auth` with `{received}`")]
    Unexpected {
        /// The `type` of the answer.
        received: String,
    },
}
