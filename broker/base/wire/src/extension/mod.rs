//! Extension frames, which carry the features that the published protocol lacks.
//!
//! Extensions are negotiated by name: the client lists them in `auth`, and the broker grants them in `auth_ok`. After a
//! grant, extension frames may be mixed with frames of the published protocol. The client gives each request a
//! correlation id. Many requests may be pending at once, and each gets one answer with the same id, in any order.
//!
//! ```text
//! 46 58 58 31 | kind u16 | flags u16 | correlation u64 | length u32 | body
//! ```
//!
//! The high byte of a kind identifies its extension, or is 0 for kinds that all extensions share. Each kind defines its
//! own flags. An unknown flag is refused, because it may change the body's layout.

pub mod raw;
mod reauth;
mod records;
pub mod requests;
pub mod transactions;

use bytes::{Buf, BufMut as _, Bytes, BytesMut};

pub use self::reauth::{Expiring, Renew, Renewed};
pub use self::records::{Deliver, PublishRecords, Published, RecordsHead};
use self::requests::{Call, CallKind, Reply};
use crate::ack::{Owner, put_cut};
use crate::cursor::{Cursor, Malformed};
use crate::error::{Code, Detail, Failure, NamedCode, Retry};
use crate::frame::{FrameRefused, length_field, take};

/// The first four bytes of an extension frame.
pub const MAGIC: [u8; 4] = *b"FXX1";

/// Length of the header, in bytes.
pub const HEADER_BYTES: usize = 20;

/// An extension this library knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Extension {
    /// Publish and deliver whole record batches: keys, headers and timestamps.
    Records,
    /// Binary calls for caches, counters, commits and groups. Many may be pending at once.
    Requests,
    /// Record batches exactly as stored in the log, and Kafka groups.
    Raw,
    /// Renews a token without closing the streams that use it.
    Reauth,
    /// Subscriptions and watches pair their offsets with a log id, so that a reader notices if the log was truncated or
    /// recreated.
    Positions,
    /// A broker that is about to exit tells its clients to use another.
    Goaway,
    /// The broker may acknowledge a stored publish before it has answered earlier publishes.
    EarlyAcks,
    /// Each claim carries its stream's incarnation, which distinguishes a recreated stream from the deleted one.
    Incarnations,
    /// Writes to caches and counters may carry a number, by which a shard recognises their repeats.
    WriteSeries,
}

impl Extension {
    /// Every extension this library knows.
    pub const ALL: [Self; 9] = [
        Self::Records,
        Self::Requests,
        Self::Raw,
        Self::Reauth,
        Self::Positions,
        Self::Goaway,
        Self::EarlyAcks,
        Self::Incarnations,
        Self::WriteSeries,
    ];

    /// The name that identifies the extension during negotiation.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Records => "records",
            Self::Requests => "requests",
            Self::Raw => "raw",
            Self::Reauth => "reauth",
            Self::Positions => "positions",
            Self::Goaway => "goaway",
            Self::EarlyAcks => "early_acks",
            Self::Incarnations => "incarnations",
            Self::WriteSeries => "write_series",
        }
    }

    const fn bit(self) -> u16 {
        match self {
            Self::Records => 0x0001,
            Self::Requests => 0x0002,
            Self::Raw => 0x0004,
            Self::Reauth => 0x0008,
            Self::Positions => 0x0010,
            Self::Goaway => 0x0020,
            Self::EarlyAcks => 0x0040,
            Self::Incarnations => 0x0080,
            Self::WriteSeries => 0x0100,
        }
    }
}

/// A set of extensions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Extensions(u16);

impl Extensions {
    /// No extension.
    pub const NONE: Self = Self(0);

    /// Parses a list of names, and ignores those that this library does not know.
    pub fn from_names<N: AsRef<str>>(names: &[N]) -> Self {
        // protocol: auth.13
        Extension::ALL
            .into_iter()
            .filter(|extension| names.iter().any(|name| name.as_ref() == extension.name()))
            .collect()
    }

    /// The names, in a fixed order.
    pub fn names(self) -> Vec<String> {
        let known = Extension::ALL
            .into_iter()
            .filter(|&extension| self.contains(extension));
        known.map(|extension| extension.name().to_owned()).collect()
    }

    /// Whether an extension is in the set.
    pub const fn contains(self, extension: Extension) -> bool {
        self.0 & extension.bit() != 0
    }

    /// Whether the set is empty.
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// The set without one extension.
    #[must_use]
    pub const fn without(self, extension: Extension) -> Self {
        Self(self.0 & !extension.bit())
    }

    /// The extensions that are in both sets.
    #[must_use]
    pub const fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

impl FromIterator<Extension> for Extensions {
    fn from_iter<I: IntoIterator<Item = Extension>>(extensions: I) -> Self {
        Self(
            extensions
                .into_iter()
                .fold(0, |bits, extension| bits | extension.bit()),
        )
    }
}

/// The kind of an extension frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    /// The request was refused or failed. Shared by all extensions.
    Refused,
    /// `records`: appends a record batch.
    PublishRecords,
    /// `records`: the batch is appended.
    Published,
    /// `records`: record batches of a subscription.
    Deliver,
    /// `requests` or `raw`: a call.
    Call(CallKind),
    /// `requests` or `raw`: the answer to a call.
    Reply(CallKind),
    /// `reauth`: a token is about to expire.
    Expiring,
    /// `reauth`: supplies a new token.
    Renew,
    /// `reauth`: the broker accepted the new token.
    Renewed,
}

impl Kind {
    /// The kinds that are neither calls nor replies.
    const SINGLE: [Self; 7] = [
        Self::Refused,
        Self::PublishRecords,
        Self::Published,
        Self::Deliver,
        Self::Expiring,
        Self::Renew,
        Self::Renewed,
    ];

    /// Every kind this library knows.
    pub fn all() -> impl Iterator<Item = Self> {
        let calls = CallKind::ALL.iter().copied();
        let replies = calls.clone().map(Self::Reply);
        let calls = calls.map(Self::Call);
        Self::SINGLE.into_iter().chain(calls).chain(replies)
    }

    /// The number in the header.
    pub const fn number(self) -> u16 {
        match self {
            Self::Refused => 0x0001,
            Self::PublishRecords => 0x0101,
            Self::Published => 0x0102,
            Self::Deliver => 0x0103,
            Self::Call(kind) => kind.number(),
            Self::Reply(kind) => kind.reply_number(),
            Self::Expiring => 0x0401,
            Self::Renew => 0x0402,
            Self::Renewed => 0x0482,
        }
    }

    /// Looks up a kind by its number. Returns `None` if this library does not know the number.
    pub fn from_number(number: u16) -> Option<Self> {
        let mut single = Self::SINGLE.into_iter();
        single
            .find(|kind| kind.number() == number)
            .or_else(|| CallKind::from_number(number).map(Self::Call))
            .or_else(|| CallKind::from_reply_number(number).map(Self::Reply))
    }

    /// The extension that a kind belongs to. `None` if all extensions share it.
    pub const fn extension(self) -> Option<Extension> {
        match self {
            Self::Refused => None,
            Self::PublishRecords | Self::Published | Self::Deliver => Some(Extension::Records),
            Self::Call(kind) | Self::Reply(kind) => Some(kind.extension()),
            Self::Expiring | Self::Renew | Self::Renewed => Some(Extension::Reauth),
        }
    }
}

/// An extension frame as it was received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExtensionFrame {
    /// The kind's number, which this library may not know.
    pub kind: u16,
    /// The flags, whose meaning depends on the kind.
    pub flags: u16,
    /// Links an answer to its request, or a delivery to its subscription.
    pub correlation: u64,
    /// The body.
    pub body: Bytes,
}

impl ExtensionFrame {
    /// The frame as bytes.
    pub fn encode(&self) -> Bytes {
        let mut frame = BytesMut::with_capacity(HEADER_BYTES + self.body.len());
        self.relay_into(self.correlation, &mut frame);
        frame.freeze()
    }

    /// Appends the frame to a buffer, unchanged except for its correlation id.
    pub fn relay_into(&self, correlation: u64, into: &mut BytesMut) {
        put_header(into, self.kind, self.flags, correlation, self.body.len());
        into.extend_from_slice(&self.body);
    }

    /// Reads the frame as a request, as a broker does.
    ///
    /// # Errors
    /// Returns the refusal to send back. The stream stays usable.
    pub fn request(self, granted: Extensions) -> Result<Request, Refused> {
        match self.known(granted)? {
            Kind::PublishRecords => PublishRecords::decode(self.flags, self.body)
                .map(Request::PublishRecords)
                .map_err(|malformed| Refused::malformed(&malformed)),
            Kind::Call(kind) => Call::read(kind, self.flags, self.body)
                .map(Request::Call)
                .map_err(|malformed| Refused::malformed(&malformed)),
            Kind::Renew => Renew::decode(self.flags, self.body)
                .map(Request::Renew)
                .map_err(|malformed| Refused::malformed(&malformed)),
            Kind::Refused
            | Kind::Published
            | Kind::Deliver
            | Kind::Reply(_)
            | Kind::Expiring
            | Kind::Renewed => Err(Refused::from(
                Failure::new(Code::InvalidRequest, "a client must not send answers")
                    .with_reason("not_a_request"),
            )),
        }
    }

    /// Reads the frame as an answer or a delivery, as a client does.
    ///
    /// # Errors
    /// If the kind is not an answer of a granted extension, or the body is malformed.
    pub fn answer(self, granted: Extensions) -> Result<ExtensionReply, Refused> {
        let read = match self.known(granted)? {
            Kind::Refused => Refused::decode(self.flags, self.body).map(ExtensionReply::Refused),
            Kind::Published => {
                Published::decode(self.flags, self.body).map(ExtensionReply::Published)
            }
            Kind::Deliver => Deliver::decode(self.flags, self.body).map(ExtensionReply::Deliver),
            Kind::Reply(kind) => {
                Reply::read(kind, self.flags, self.body).map(ExtensionReply::Reply)
            }
            Kind::Expiring => Expiring::decode(self.flags, self.body).map(ExtensionReply::Expiring),
            Kind::Renewed => Renewed::decode(self.flags, self.body).map(ExtensionReply::Renewed),
            Kind::PublishRecords | Kind::Call(_) | Kind::Renew => {
                let failure = Failure::new(Code::InvalidRequest, "a broker must not send requests");
                return Err(failure.with_reason("not_an_answer").into());
            }
        };
        read.map_err(|malformed| Refused::malformed(&malformed))
    }

    fn known(&self, granted: Extensions) -> Result<Kind, Refused> {
        // protocol: extension.4
        Kind::from_number(self.kind)
            .filter(|kind| {
                kind.extension()
                    .is_none_or(|extension| granted.contains(extension))
            })
            .ok_or_else(|| {
                let message = format!("no granted extension has frame kind {:#06x}", self.kind);
                Failure::new(Code::FeatureNotEnabled, message)
                    .with_reason("unknown_kind")
                    .into()
            })
    }
}

/// A request of an extension.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Appends a record batch.
    PublishRecords(PublishRecords),
    /// An operation on a cache, a counter, a commit or a group.
    Call(Call),
    /// Replaces a token that is about to expire.
    Renew(Renew),
}

// The definition keeps its released name, because that name is part of public signatures.
pub use self::Answer as ExtensionReply;

/// An answer or a delivery of an extension.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The request was refused or failed.
    Refused(Refused),
    /// The batch is appended.
    Published(Published),
    /// Record batches of a subscription.
    Deliver(Deliver),
    /// The answer to a call.
    Reply(Reply),
    /// A token is about to expire.
    Expiring(Expiring),
    /// The broker accepted the new token.
    Renewed(Renewed),
}

/// The body of a refusal. All extensions use this layout.
///
/// ```text
/// code u16, retry u8, message_len u16, message, reason_len u16, reason, retry_after_ms u64
/// [0x0001: number u64]
/// [0x0002: node_id_len u16, node_id, addr_len u16, addr, generation u64]
/// ```
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{failure}")]
pub struct Refused {
    /// The cause and the retry class.
    pub failure: Failure,
    /// The number that goes with the reason: the shard's next offset for `offset_mismatch`, the expected sequence for
    /// `sequence_gap` and `out_of_order_sequence_number`, the current version for `version_mismatch` (absent if the
    /// key has no value), or an acceptable sequence for `series_unknown`.
    pub number: Option<u64>,
    /// The shard's leader, if it is another broker.
    pub owner: Option<Box<Owner>>,
}

/// The refusal reason when a key does not have the expected version.
pub const VERSION_MISMATCH: &str = "version_mismatch";

/// The refusal reason when a shard's next offset is not the expected one.
pub const OFFSET_MISMATCH: &str = "offset_mismatch";

const REFUSED_NUMBER: u16 = 0x0001;
const REFUSED_OWNER: u16 = 0x0002;

impl Refused {
    /// Refuses a write whose version condition failed. Nothing was written.
    pub fn version_mismatch(key: &str, current: Option<u64>) -> Self {
        let message = match current {
            Some(version) => format!("the current version of `{key}` is {version}"),
            None => format!("`{key}` holds nothing"),
        };
        let failure = Failure::new(Code::InvalidRequest, message).with_reason(VERSION_MISMATCH);
        Self {
            number: current,
            ..failure.into()
        }
    }

    /// Refuses a write whose expected offset was wrong. Nothing was written.
    pub fn offset_mismatch(next: u64) -> Self {
        let failure = Failure::new(
            Code::InvalidRequest,
            format!("the shard's next offset is {next}"),
        );
        Self {
            number: Some(next),
            ..failure.with_reason(OFFSET_MISMATCH).into()
        }
    }

    fn malformed(malformed: &Malformed) -> Self {
        Failure::new(Code::InvalidRequest, malformed.to_string())
            .with_reason("malformed")
            .into()
    }

    /// The refusal as a frame.
    pub fn encode(&self, correlation: u64) -> Bytes {
        let mut body = BytesMut::with_capacity(64 + self.failure.message.len());
        body.put_u16(
            self.failure
                .code
                .as_ref()
                .and_then(NamedCode::number)
                .unwrap_or_default(),
        );
        body.put_u8(self.failure.retry().byte());
        put_cut(&mut body, &self.failure.message);
        put_cut(&mut body, self.failure.reason().unwrap_or_default());
        body.put_u64(self.failure.retry_after_ms().unwrap_or_default());
        let mut flags = 0;
        if let Some(number) = self.number {
            flags |= REFUSED_NUMBER;
            body.put_u64(number);
        }
        if let Some(owner) = &self.owner {
            flags |= REFUSED_OWNER;
            owner.encode_into(&mut body);
        }
        let kind = Kind::Refused.number();
        ExtensionFrame {
            kind,
            flags,
            correlation,
            body: body.freeze(),
        }
        .encode()
    }

    fn decode(flags: u16, body: Bytes) -> Result<Self, Malformed> {
        known_flags(flags, REFUSED_NUMBER | REFUSED_OWNER)?;
        let mut cursor = Cursor(body);
        let code = cursor.u16("code")?;
        let retry = Retry::from_byte(cursor.u8("retry")?);
        let message = cursor.string("message")?;
        let reason = Some(cursor.string("reason")?).filter(|reason| !reason.is_empty());
        let retry_after_ms = Some(cursor.u64("retry_after_ms")?).filter(|&ms| ms != 0);
        let detail = Detail {
            reason,
            retry_after_ms,
            owner: None,
        };
        let failure = Failure {
            message,
            code: Some(code)
                .filter(|&code| code != 0)
                .map(NamedCode::from_number),
            retry: Some(retry),
            detail: Some(detail).filter(|detail| *detail != Detail::default()),
        };
        let number = optional(flags, REFUSED_NUMBER, || cursor.u64("number"))?;
        let owner = optional(flags, REFUSED_OWNER, || {
            Owner::decode(&mut cursor).map(Box::new)
        })?;
        Ok(Self {
            failure,
            number,
            owner,
        })
    }
}

impl From<Failure> for Refused {
    fn from(failure: Failure) -> Self {
        Self {
            owner: failure.owner().cloned().map(Box::new),
            failure,
            number: None,
        }
    }
}

/// Removes one extension frame from the front of a buffer that starts with [`MAGIC`].
pub(crate) fn split(
    buffer: &mut impl Buf,
    body_bytes_max: usize,
) -> Result<Option<ExtensionFrame>, FrameRefused> {
    let Some(header) = buffer.chunk().first_chunk::<HEADER_BYTES>() else {
        return Ok(None);
    };
    let mut header = header.get(MAGIC.len()..).unwrap_or_default();
    let kind = header.get_u16();
    let flags = header.get_u16();
    let correlation = header.get_u64();
    let length = header.get_u32();
    let body = take(buffer, HEADER_BYTES, length, body_bytes_max)?;
    Ok(body.map(|body| ExtensionFrame {
        kind,
        flags,
        correlation,
        body,
    }))
}

fn put_header(into: &mut BytesMut, kind: u16, flags: u16, correlation: u64, length: usize) {
    into.extend_from_slice(&header(kind, flags, correlation, length));
}

fn header(kind: u16, flags: u16, correlation: u64, length: usize) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    let mut rest = header.as_mut_slice();
    rest.put_slice(&MAGIC);
    rest.put_u16(kind);
    rest.put_u16(flags);
    rest.put_u64(correlation);
    rest.put_u32(length_field(length));
    header
}

fn known_flags(flags: u16, known: u16) -> Result<(), Malformed> {
    // protocol: extension.4
    if flags & !known == 0 {
        Ok(())
    } else {
        Err(Malformed::Value {
            field: "flags",
            value: flags.into(),
        })
    }
}

/// Reads a field if its flag is set.
fn optional<T>(
    flags: u16,
    flag: u16,
    read: impl FnOnce() -> Result<T, Malformed>,
) -> Result<Option<T>, Malformed> {
    if flags & flag == 0 {
        Ok(None)
    } else {
        read().map(Some)
    }
}
