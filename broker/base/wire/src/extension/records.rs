//! The `records` extension, which publishes and delivers record batches in the log's own format.
//!
//! A subscription that asked for records gets `deliver` frames instead of event batches. Its event stream still starts
//! with `event_stream_hello`, and ends with one of the usual JSON messages, such as `shard_moved`.

use bytes::{BufMut as _, Bytes, BytesMut};

use super::{HEADER_BYTES, Kind, known_flags, optional, put_header};
use crate::ack::Owner;
use crate::cursor::{Cursor, Malformed};
use crate::limits::PAYLOAD_BYTES_MAX;
use crate::publish::{Names, Producer, PublishTooLong, put_names, put_short};

const SILENT: u16 = 0x0001;
const SHARD: u16 = 0x0002;
const KEYED: u16 = 0x0004;
const IDEMPOTENT: u16 = 0x0008;
const CONDITIONAL: u16 = 0x0010;

/// Appends one record batch.
///
/// ```text
/// [0x0002: shard u32] [0x0004: key_len u16, key] [0x0008: producer_id u64, sequence u64]
/// [0x0010: expected_offset u64]
/// tenant_len u16, tenant, namespace_len u16, namespace, stream_len u16, stream
/// one record batch v2, to the end
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublishRecords {
    /// Flag 0x0001: the broker sends no answer, even if the publish fails.
    pub silent: bool,
    /// The shard to write to. It takes precedence over the key.
    pub shard: Option<u32>,
    /// The routing key of the whole batch. Record keys do not affect routing. An empty key is not the same as none.
    pub key: Option<Bytes>,
    /// Present for an idempotent publish.
    pub producer: Option<Producer>,
    /// Append only if this is the shard's next offset.
    pub expected_offset: Option<u64>,
    /// The target stream.
    pub names: Names,
    /// The batch, not yet validated.
    pub batch: Bytes,
}

impl PublishRecords {
    /// Reads the body of a publish.
    ///
    /// # Errors
    /// When the body is not laid out as the flags say.
    pub fn decode(flags: u16, body: Bytes) -> Result<Self, Malformed> {
        known_flags(flags, SILENT | SHARD | KEYED | IDEMPOTENT | CONDITIONAL)?;
        let mut cursor = Cursor(body);
        let shard = optional(flags, SHARD, || cursor.u32("shard"))?;
        let key = optional(flags, KEYED, || cursor.short("key"))?;
        let producer = optional(flags, IDEMPOTENT, || {
            let id = cursor.u64("producer_id")?;
            Ok(Producer {
                id,
                sequence: cursor.u64("sequence")?,
            })
        })?;
        let expected_offset = optional(flags, CONDITIONAL, || cursor.u64("expected_offset"))?;
        let names = Names::decode(&mut cursor)?;
        let silent = flags & SILENT != 0;
        Ok(Self {
            silent,
            shard,
            key,
            producer,
            expected_offset,
            names,
            batch: cursor.0,
        })
    }
}

/// The fields that precede the batch in an outgoing record publish.
#[derive(Clone, Copy, Debug)]
pub struct RecordsHead<'a> {
    /// If set, the broker sends no answer, even if the publish fails.
    pub silent: bool,
    /// The shard to write to. It takes precedence over the key.
    pub shard: Option<u32>,
    /// The routing key of the whole batch.
    pub key: Option<&'a [u8]>,
    /// Present for an idempotent publish.
    pub producer: Option<Producer>,
    /// Append only if this is the shard's next offset.
    pub expected_offset: Option<u64>,
    /// Tenant of the stream.
    pub tenant: &'a str,
    /// Namespace of the stream.
    pub namespace: &'a str,
    /// Name of the stream.
    pub stream: &'a str,
}

impl RecordsHead<'_> {
    /// Encodes the frame up to the batch, which the caller sends next.
    ///
    /// # Errors
    /// If a field overflows its length prefix, or the frame would exceed the size limit.
    pub fn encode(&self, correlation: u64, batch: &Bytes) -> Result<BytesMut, PublishTooLong> {
        let mut flags = 0;
        let mut fields = BytesMut::new();
        if self.silent {
            flags |= SILENT;
        }
        if let Some(shard) = self.shard {
            flags |= SHARD;
            fields.put_u32(shard);
        }
        if let Some(key) = self.key {
            flags |= KEYED;
            put_short(&mut fields, key, "key")?;
        }
        if let Some(Producer { id, sequence }) = self.producer {
            flags |= IDEMPOTENT;
            fields.put_u64(id);
            fields.put_u64(sequence);
        }
        if let Some(expected_offset) = self.expected_offset {
            flags |= CONDITIONAL;
            fields.put_u64(expected_offset);
        }
        put_names(&mut fields, [self.tenant, self.namespace, self.stream])?;
        let length = fields.len() + batch.len();
        if length > PAYLOAD_BYTES_MAX {
            return Err(PublishTooLong::Frame {
                length,
                limit: PAYLOAD_BYTES_MAX,
            });
        }
        let mut head = BytesMut::with_capacity(HEADER_BYTES + fields.len());
        put_header(
            &mut head,
            Kind::PublishRecords.number(),
            flags,
            correlation,
            length,
        );
        head.put_slice(&fields);
        Ok(head)
    }
}

const OFFSET: u16 = 0x0001;
const OWNER: u16 = 0x0002;

/// The batch is appended.
///
/// ```text
/// [0x0001: offset u64] [0x0002: node_id_len u16, node_id, addr_len u16, addr, generation u64]
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Published {
    /// Offset of the batch's first record; absent for in-memory streams.
    pub offset: Option<u64>,
    /// The shard's leader, if the batch was forwarded.
    pub owner: Option<Owner>,
}

impl Published {
    /// Appends the answer as a frame to a buffer.
    pub fn encode_into(&self, correlation: u64, buffer: &mut BytesMut) {
        let mut flags = 0;
        let mut body = BytesMut::with_capacity(8);
        if let Some(offset) = self.offset {
            flags |= OFFSET;
            body.put_u64(offset);
        }
        if let Some(owner) = &self.owner {
            flags |= OWNER;
            owner.encode_into(&mut body);
        }
        put_header(
            buffer,
            Kind::Published.number(),
            flags,
            correlation,
            body.len(),
        );
        buffer.put_slice(&body);
    }

    /// Reads the body of the answer.
    ///
    /// # Errors
    /// When the body is not laid out as the flags say.
    pub fn decode(flags: u16, body: Bytes) -> Result<Self, Malformed> {
        known_flags(flags, OFFSET | OWNER)?;
        let mut cursor = Cursor(body);
        let offset = optional(flags, OFFSET, || cursor.u64("offset"))?;
        let owner = optional(flags, OWNER, || Owner::decode(&mut cursor))?;
        Ok(Self { offset, owner })
    }
}

const SKIPPED: u16 = 0x0001;
const LOST: u16 = 0x0002;

/// Record batches for a subscription. The frame's correlation is the subscription's id.
///
/// ```text
/// first u64 [0x0001: skipped_before u64] [0x0002: lost u64]
/// record batches v2, back to back, to the end
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deliver {
    /// The first offset to deliver. Batches are sent whole, so the client must skip any records below this offset.
    pub first: u64,
    /// How many offsets immediately before `first` hold no event.
    pub skipped_before: u64,
    /// How many records before `first` the subscriber has missed since the last delivery, because it was too slow.
    pub lost: u64,
    /// The batches, not yet validated.
    pub batches: Bytes,
}

impl Deliver {
    /// Encodes the frame up to the batches. The caller then sends the batches, which must total `batches_bytes` bytes.
    pub fn head(
        subscription_id: u64,
        first: u64,
        skipped_before: u64,
        lost: u64,
        batches_bytes: usize,
    ) -> BytesMut {
        let mut flags = 0;
        let mut fields = BytesMut::with_capacity(24);
        fields.put_u64(first);
        if skipped_before != 0 {
            flags |= SKIPPED;
            fields.put_u64(skipped_before);
        }
        if lost != 0 {
            flags |= LOST;
            fields.put_u64(lost);
        }
        let length = fields.len() + batches_bytes;
        let mut head = BytesMut::with_capacity(HEADER_BYTES + fields.len());
        put_header(
            &mut head,
            Kind::Deliver.number(),
            flags,
            subscription_id,
            length,
        );
        head.put_slice(&fields);
        head
    }

    /// Reads the body of a delivery.
    ///
    /// # Errors
    /// When the body is not laid out as the flags say.
    pub fn decode(flags: u16, body: Bytes) -> Result<Self, Malformed> {
        known_flags(flags, SKIPPED | LOST)?;
        let mut cursor = Cursor(body);
        let first = cursor.u64("first")?;
        let skipped_before =
            optional(flags, SKIPPED, || cursor.u64("skipped_before"))?.unwrap_or_default();
        let lost = optional(flags, LOST, || cursor.u64("lost"))?.unwrap_or_default();
        Ok(Self {
            first,
            skipped_before,
            lost,
            batches: cursor.0,
        })
    }
}
