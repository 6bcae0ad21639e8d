//! Publish batches in binary.
//!
//! ```text
//! [acked:      request_id u64, ack_mode u8]
//! [idempotent: producer_id u64, sequence u64]
//! [keyed:      key_len u16, key]
//! tenant_len u16, tenant, namespace_len u16, namespace, stream_len u16, stream
//! count u32, count x (len u32, payload)
//! ```

use bytes::{BufMut as _, Bytes, BytesMut};
use felix_model::{Payloads, PayloadsRefused};

use crate::cursor::{Cursor, Malformed, skip_text};
use crate::error::{Code, Failure};
use crate::flags::Flags;
use crate::frame;
use crate::limits::PAYLOAD_BYTES_MAX;

/// The ack mode of a binary publish. Both modes get one answer per frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum BinaryAck {
    /// Asks for an ack per payload. Encoded as 1.
    PerMessage = 1,
    /// Asks for an ack per batch. Encoded as 2.
    PerBatch = 2,
}

/// The request id and ack mode of an acknowledged publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request {
    /// Echoed in the answer.
    pub id: u64,
    /// The ack mode.
    pub ack: BinaryAck,
}

/// An idempotent producer's id, and the sequence number of one of its batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Producer {
    /// The producer id from `producer_init_ok`.
    pub id: u64,
    /// The batch's number among this producer's batches on this shard, from 0.
    pub sequence: u64,
}

/// A publish batch as it was received. Everything in it shares the frame's memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publish {
    /// The request id and ack mode. If absent, the broker sends no answer, even if the publish fails.
    pub request: Option<Request>,
    /// Present for an idempotent publish, which is answered in JSON.
    pub producer: Option<Producer>,
    /// The routing key. An empty key is not the same as none.
    pub key: Option<Bytes>,
    /// The target stream.
    pub names: Names,
    /// The payloads to append.
    pub payloads: Payloads,
}

/// The tenant, namespace and stream in their encoded form, each with a length prefix.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Names {
    raw: Bytes,
    namespace_at: usize,
    stream_at: usize,
}

impl Names {
    /// Names for a frame about to be sent.
    ///
    /// # Errors
    /// If a name overflows its length prefix.
    pub fn new(tenant: &str, namespace: &str, stream: &str) -> Result<Self, PublishTooLong> {
        let mut raw = BytesMut::new();
        put_names(&mut raw, [tenant, namespace, stream])?;
        let namespace_at = 2 + tenant.len() + 2;
        Ok(Self {
            raw: raw.freeze(),
            namespace_at,
            stream_at: namespace_at + namespace.len() + 2,
        })
    }

    /// The encoded names. They are the same for every publish to a stream, so they can serve as a lookup key.
    pub fn raw(&self) -> &Bytes {
        &self.raw
    }

    /// The tenant.
    pub fn tenant(&self) -> &str {
        self.part(2, self.namespace_at.saturating_sub(2))
    }

    /// The namespace.
    pub fn namespace(&self) -> &str {
        self.part(self.namespace_at, self.stream_at.saturating_sub(2))
    }

    /// The stream.
    pub fn stream(&self) -> &str {
        self.part(self.stream_at, self.raw.len())
    }

    pub(crate) fn decode(cursor: &mut Cursor) -> Result<Self, Malformed> {
        // Validate on plain slices, so that the buffer's reference count changes only once.
        let mut rest = &cursor.0[..];
        let namespace_at = 2 + skip_text(&mut rest, "tenant")? + 2;
        let stream_at = namespace_at + skip_text(&mut rest, "namespace")? + 2;
        let length = stream_at + skip_text(&mut rest, "stream")?;
        Ok(Self {
            raw: cursor.bytes(length, "stream")?,
            namespace_at,
            stream_at,
        })
    }

    /// Returns one name. Its UTF-8 was validated when the names were decoded.
    fn part(&self, from: usize, to: usize) -> &str {
        let bytes = self.raw.get(from..to).unwrap_or_default();
        std::str::from_utf8(bytes).unwrap_or_default()
    }
}

impl Publish {
    /// Reads a publish batch. The flags are those of its frame.
    ///
    /// # Errors
    /// When the payload is not laid out as the flags say. If the request id could be read, the error includes it, so
    /// that the broker can still answer the request.
    pub fn decode(flags: Flags, payload: Bytes) -> Result<Self, PublishMalformed> {
        // protocol: publish.4
        let mut cursor = Cursor(payload);
        let mut request_id = None;
        if flags.contains(Flags::PUBLISH_ACKED) {
            let id = cursor.u64("request_id");
            request_id = Some(id.map_err(|reason| PublishMalformed {
                request_id: None,
                reason,
            })?);
        }
        Self::decode_rest(flags, request_id, &mut cursor)
            .map_err(|reason| PublishMalformed { request_id, reason })
    }

    fn decode_rest(
        flags: Flags,
        request_id: Option<u64>,
        cursor: &mut Cursor,
    ) -> Result<Self, Malformed> {
        let request = match request_id {
            Some(id) => {
                let ack = match cursor.u8("ack_mode")? {
                    1 => BinaryAck::PerMessage,
                    2 => BinaryAck::PerBatch,
                    other => {
                        return Err(Malformed::Value {
                            field: "ack_mode",
                            value: other.into(),
                        });
                    }
                };
                Some(Request { id, ack })
            }
            None => None,
        };
        let producer = if flags.contains(Flags::PUBLISH_IDEMPOTENT) {
            // protocol: publish.3
            if let Some(Request {
                ack: ack @ BinaryAck::PerMessage,
                ..
            }) = request
            {
                return Err(Malformed::Value {
                    field: "ack_mode",
                    value: u64::from(ack as u8),
                });
            }
            Some(Producer {
                id: cursor.u64("producer_id")?,
                sequence: cursor.u64("sequence")?,
            })
        } else {
            None
        };
        let key = if flags.contains(Flags::PUBLISH_KEYED) {
            Some(cursor.short("key")?)
        } else {
            None
        };
        let names = Names::decode(cursor)?;
        // protocol: publish.5
        let payloads = Payloads::parse(cursor.0.clone())?;
        Ok(Self {
            request,
            producer,
            key,
            names,
            payloads,
        })
    }
}

/// A publish batch that is not laid out as its flags say.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed publish: {reason}")]
pub struct PublishMalformed {
    /// The request, if an answer was wanted and its id could be read.
    pub request_id: Option<u64>,
    /// The defect in the payload.
    pub reason: Malformed,
}

impl PublishMalformed {
    /// The failure to send: `limit_exceeded` for too many payloads, and otherwise `invalid_request`.
    pub fn failure(&self) -> Failure {
        let code = match self.reason {
            Malformed::Payloads(PayloadsRefused::TooMany { .. }) => Code::LimitExceeded,
            Malformed::Payloads(_)
            | Malformed::Truncated { .. }
            | Malformed::NotText { .. }
            | Malformed::Value { .. }
            | Malformed::Behind { .. }
            | Malformed::Count { .. } => Code::InvalidRequest,
        };
        Failure::new(code, self.to_string())
    }
}

/// A publish batch about to be sent.
#[derive(Clone, Copy, Debug)]
pub struct Outgoing<'a> {
    /// Absent when no answer is wanted.
    pub request: Option<Request>,
    /// Present for an idempotent publish. `request` must then be set, with [`BinaryAck::PerBatch`].
    pub producer: Option<Producer>,
    /// The routing key. An empty key is not the same as none.
    pub key: Option<&'a [u8]>,
    /// Tenant of the stream.
    pub tenant: &'a str,
    /// Namespace of the stream.
    pub namespace: &'a str,
    /// Name of the stream.
    pub stream: &'a str,
}

impl Outgoing<'_> {
    /// Encodes the frame up to the payload list, which the caller sends next. The payloads are thus sent without
    /// copying.
    ///
    /// # Errors
    /// If a field overflows its length prefix, or the frame would exceed the size limit.
    pub fn head(&self, payloads: &Payloads) -> Result<BytesMut, PublishTooLong> {
        let flags = Flags::PUBLISH
            .with_if(Flags::PUBLISH_ACKED, self.request.is_some())
            .with_if(Flags::PUBLISH_IDEMPOTENT, self.producer.is_some())
            .with_if(Flags::PUBLISH_KEYED, self.key.is_some());
        let prefixes = self.request.map_or(0, |_| 9)
            + self.producer.map_or(0, |_| 16)
            + self.key.map_or(0, |key| 2 + key.len());
        let names = 6 + self.tenant.len() + self.namespace.len() + self.stream.len();
        let length = prefixes + names + payloads.bytes.len();
        if length > PAYLOAD_BYTES_MAX {
            return Err(PublishTooLong::Frame {
                length,
                limit: PAYLOAD_BYTES_MAX,
            });
        }
        let header = frame::Header {
            flags,
            length: frame::length_field(length),
        };
        let mut head = BytesMut::with_capacity(frame::HEADER_BYTES + prefixes + names);
        head.put_slice(&header.encode());
        if let Some(Request { id, ack }) = self.request {
            head.put_u64(id);
            head.put_u8(ack as u8);
        }
        if let Some(Producer { id, sequence }) = self.producer {
            head.put_u64(id);
            head.put_u64(sequence);
        }
        if let Some(key) = self.key {
            put_short(&mut head, key, "key")?;
        }
        put_names(&mut head, [self.tenant, self.namespace, self.stream])?;
        Ok(head)
    }

    /// The whole frame in one piece.
    pub fn encode(&self, payloads: &Payloads) -> Result<Bytes, PublishTooLong> {
        let mut frame = self.head(payloads)?;
        frame.extend_from_slice(&payloads.bytes);
        Ok(frame.freeze())
    }
}

pub(crate) fn put_names(
    into: &mut BytesMut,
    [tenant, namespace, stream]: [&str; 3],
) -> Result<(), PublishTooLong> {
    put_short(into, tenant.as_bytes(), "tenant")?;
    put_short(into, namespace.as_bytes(), "namespace")?;
    put_short(into, stream.as_bytes(), "stream")
}

pub(crate) fn put_short(
    into: &mut BytesMut,
    bytes: &[u8],
    field: &'static str,
) -> Result<(), PublishTooLong> {
    let length = u16::try_from(bytes.len()).map_err(|_| PublishTooLong::Field {
        field,
        length: bytes.len(),
    })?;
    into.extend_from_slice(&length.to_be_bytes());
    into.extend_from_slice(bytes);
    Ok(())
}

/// A publish batch or call that is too large to encode as a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PublishTooLong {
    /// A field overflows its length prefix.
    #[error("{field} of {length} bytes is over the limit of 65535")]
    Field {
        /// The field.
        field: &'static str,
        /// Its length.
        length: usize,
    },
    /// The frame's payload would exceed the limit that peers accept.
    #[error("a frame payload of {length} bytes is over the limit of {limit}")]
    Frame {
        /// The payload's length, in bytes.
        length: usize,
        /// The limit.
        limit: usize,
    },
}
