//! Validates a batch, and encodes it once it has a request id.

use bytes::Bytes;
use felix_model::Payloads;
use felix_wire::extension::RecordsHead;
use felix_wire::flags::Flags;
use felix_wire::frame::Header;
use felix_wire::limits::PAYLOAD_BYTES_MAX;
use felix_wire::message::{AckMode, PublishBatch, PublishIdempotent};
use felix_wire::negotiate::Features;
use felix_wire::publish::{Names, Producer, PublishTooLong};

use super::Ack;
use super::outbox::Outbox;
use super::rich;
use crate::calls::{ShardChoice, Width};
use crate::error::{CallFailed, PublishFailed};
use crate::record::Record;
use crate::session::Granted;

/// A batch for one shard in the form it will have on the wire. Clones share the payloads, so an idempotent producer can
/// cheaply keep a batch until it is acknowledged.
#[derive(Clone, Debug)]
pub(crate) struct Prepared {
    form: Form,
    key: Option<Bytes>,
    shard: Option<u32>,
    /// The payload bytes, which count against the in-flight budget.
    pub(crate) bytes: usize,
}

#[derive(Clone, Debug)]
enum Form {
    /// One payload in a binary frame. This common case needs no list.
    One(Bytes),
    /// Several payloads in a binary frame.
    Many(Vec<Bytes>),
    /// Payloads in a JSON message. Without extensions, this is the only way to publish to a specific shard.
    Json(Payloads),
    /// A record batch of the `records` extension.
    Rich(Bytes),
}

/// The request id, ack mode and producer sequence with which a batch is sent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stamp {
    /// `None` for a publish that is never answered.
    pub(crate) request: Option<(u64, Ack)>,
    pub(crate) producer: Option<Producer>,
}

impl Prepared {
    /// Validates records and chooses the cheapest encoding for them. They all go to one shard, so they must have the
    /// same key unless a shard is named.
    ///
    /// # Errors
    /// When the records are invalid or too large, or the broker lacks a feature that they need.
    pub(crate) fn new(
        records: Vec<Record>,
        shard: Option<u32>,
        target: &Names,
        granted: Granted,
    ) -> Result<Self, PublishFailed> {
        let malformed = |what, why: &str| PublishFailed::Malformed {
            what,
            why: why.to_owned(),
        };
        let first = records
            .first()
            .ok_or_else(|| malformed("batch", "it has no record"))?;
        let key = first.key.clone();
        if shard.is_none() && records.iter().any(|record| record.key != key) {
            return Err(malformed(
                "batch",
                "its records have different keys and no shard is named",
            ));
        }
        check_key(key.as_ref())?;
        let bytes = records.iter().map(|record| record.payload.len()).sum();
        check_fits(bytes)?;
        let same_key = records.iter().all(|record| record.key == key);
        let rich = records.iter().any(Record::is_rich) || !same_key;
        let prefers_rich = shard.is_some() && granted.records();
        let form = if rich || prefers_rich {
            if !granted.records() {
                return Err(CallFailed::Unsupported { feature: "records" }.into());
            }
            Form::Rich(rich::batch(&records)?)
        } else if shard.is_some() {
            if !granted.features.contains(Features::EXPLICIT_SHARD) {
                return Err(CallFailed::Unsupported {
                    feature: "explicit_shard",
                }
                .into());
            }
            let payloads = records.iter().map(|record| &*record.payload);
            Form::Json(
                Payloads::build(payloads).map_err(|why| malformed("batch", &why.to_string()))?,
            )
        } else {
            let mut payloads = records.into_iter().map(|record| record.payload);
            match (payloads.next(), payloads.len()) {
                (Some(payload), 0) => Form::One(payload),
                (first, _) => Form::Many(first.into_iter().chain(payloads).collect()),
            }
        };
        let prepared = Self {
            form,
            key,
            shard,
            bytes,
        };
        prepared.check_size(target)?;
        Ok(prepared)
    }

    /// Prepares a single payload, the common case, without allocating a list.
    pub(crate) fn one(
        payload: Bytes,
        key: Option<Bytes>,
        target: &Names,
    ) -> Result<Self, PublishFailed> {
        check_key(key.as_ref())?;
        let bytes = payload.len();
        let prepared = Self {
            form: Form::One(payload),
            key,
            shard: None,
            bytes,
        };
        prepared.check_size(target)?;
        Ok(prepared)
    }

    pub(crate) fn key_bytes(&self) -> Option<Bytes> {
        self.key.clone()
    }

    pub(crate) fn shard(&self) -> ShardChoice<'_> {
        let by_key = ShardChoice::Key(self.key.as_deref());
        self.shard.map_or(by_key, ShardChoice::Index)
    }

    pub(crate) fn is_rich(&self) -> bool {
        matches!(self.form, Form::Rich(_))
    }

    /// Appends the frame of a record batch that is stored only at offset `expected`, if that is given.
    pub(crate) fn encode_rich(
        &self,
        target: &Names,
        stamp: Stamp,
        expected: Option<u64>,
        outbox: &mut Outbox,
    ) {
        let head = RecordsHead {
            expected_offset: expected,
            ..self.rich_head(target, stamp)
        };
        // The size was checked when the batch was prepared.
        if let Form::Rich(batch) = &self.form
            && let Ok(head) = head.encode(stamp.id(), batch)
        {
            outbox.put(&head);
            outbox.put_shared(batch);
        }
    }

    /// The payloads as a list, for requests in JSON.
    pub(crate) fn payloads(&self) -> Result<Payloads, PublishFailed> {
        let built = match &self.form {
            Form::One(payload) => Payloads::build([&**payload]),
            Form::Many(payloads) => Payloads::build(payloads.iter().map(|payload| &**payload)),
            Form::Json(payloads) => Ok(payloads.clone()),
            Form::Rich(_) => return Err(CallFailed::Unsupported { feature: "records" }.into()),
        };
        built.map_err(|why| PublishFailed::Malformed {
            what: "batch",
            why: why.to_string(),
        })
    }

    /// Appends the frame.
    pub(crate) fn encode(&self, target: &Names, stamp: Stamp, outbox: &mut Outbox) {
        match &self.form {
            Form::One(payload) => {
                self.encode_binary(target, stamp, std::slice::from_ref(payload), outbox);
            }
            Form::Many(payloads) => self.encode_binary(target, stamp, payloads, outbox),
            Form::Json(payloads) => outbox.put_shared(&self.json(target, stamp, payloads)),
            Form::Rich(_) => self.encode_rich(target, stamp, None, outbox),
        }
    }

    fn encode_binary(&self, target: &Names, stamp: Stamp, payloads: &[Bytes], outbox: &mut Outbox) {
        let flags = Flags::PUBLISH
            .with_if(Flags::PUBLISH_ACKED, stamp.request.is_some())
            .with_if(Flags::PUBLISH_IDEMPOTENT, stamp.producer.is_some())
            .with_if(Flags::PUBLISH_KEYED, self.key.is_some());
        let prefixes = stamp.request.map_or(0, |_| 9) + stamp.producer.map_or(0, |_| 16);
        let length = prefixes + self.body_bytes(target, payloads);
        let length = u32::try_from(length).unwrap_or(u32::MAX);
        outbox.put(&Header { flags, length }.encode());
        if let Some((id, ack)) = stamp.request {
            outbox.put(&id.to_be_bytes());
            outbox.put(&[ack.byte()]);
        }
        if let Some(Producer { id, sequence }) = stamp.producer {
            outbox.put(&id.to_be_bytes());
            outbox.put(&sequence.to_be_bytes());
        }
        if let Some(key) = &self.key {
            outbox.put(&u16::try_from(key.len()).unwrap_or(u16::MAX).to_be_bytes());
            outbox.put(key);
        }
        outbox.put(target.raw());
        outbox.put(
            &u32::try_from(payloads.len())
                .unwrap_or(u32::MAX)
                .to_be_bytes(),
        );
        for payload in payloads {
            outbox.put(
                &u32::try_from(payload.len())
                    .unwrap_or(u32::MAX)
                    .to_be_bytes(),
            );
            outbox.put_shared(payload);
        }
    }

    /// An upper bound on the frame's size, assuming that every optional field is present.
    fn frame_bytes_max(&self, target: &Names) -> usize {
        const PREFIXES: usize = 9 + 16;
        match &self.form {
            Form::One(payload) => PREFIXES + self.body_bytes(target, std::slice::from_ref(payload)),
            Form::Many(payloads) => PREFIXES + self.body_bytes(target, payloads),
            Form::Json(payloads) => {
                // Allow for base64, each payload's quotes and comma, and the message's other fields.
                let text = payloads.bytes.len().div_ceil(3) * 4 + 8 * payloads.count as usize;
                text + 2 * self.key.as_ref().map_or(0, Bytes::len) + target.raw().len() + 256
            }
            Form::Rich(batch) => {
                let fields = 4 + 2 + self.key.as_ref().map_or(0, Bytes::len) + 16 + 8;
                fields + target.raw().len() + batch.len()
            }
        }
    }

    fn body_bytes(&self, target: &Names, payloads: &[Bytes]) -> usize {
        let key = self.key.as_ref().map_or(0, |key| 2 + key.len());
        let list: usize = payloads.iter().map(|payload| 4 + payload.len()).sum();
        key + target.raw().len() + 4 + list
    }

    fn check_size(&self, target: &Names) -> Result<(), PublishFailed> {
        check_fits(self.frame_bytes_max(target))
    }

    fn json(&self, target: &Names, stamp: Stamp, payloads: &Payloads) -> Bytes {
        let tenant_id = target.tenant().to_owned();
        let namespace = target.namespace().to_owned();
        let stream = target.stream().to_owned();
        let payloads = payloads.clone();
        let key = self.key.clone();
        let shard = self.shard;
        match stamp.producer {
            Some(Producer {
                id: producer_id,
                sequence,
            }) => felix_wire::Message::from(PublishIdempotent {
                tenant_id,
                namespace,
                stream,
                payloads,
                key,
                shard,
                request_id: stamp.id(),
                producer_id,
                sequence,
            })
            .encode(),
            None => felix_wire::Message::from(PublishBatch {
                tenant_id,
                namespace,
                stream,
                payloads,
                key,
                shard,
                request_id: stamp.request.map(|(id, _)| id),
                ack: Some(stamp.request.map_or(AckMode::None, |(_, ack)| ack.json())),
            })
            .encode(),
        }
    }

    fn rich_head<'a>(&'a self, target: &'a Names, stamp: Stamp) -> RecordsHead<'a> {
        RecordsHead {
            silent: stamp.request.is_none(),
            shard: self.shard,
            key: self.key.as_deref(),
            producer: stamp.producer,
            expected_offset: None,
            tenant: target.tenant(),
            namespace: target.namespace(),
            stream: target.stream(),
        }
    }
}

/// Refuses more bytes than a frame holds.
pub(super) const fn check_fits(bytes: usize) -> Result<(), PublishFailed> {
    if bytes > PAYLOAD_BYTES_MAX {
        return Err(PublishFailed::TooLarge {
            bytes,
            limit: PAYLOAD_BYTES_MAX,
        });
    }
    Ok(())
}

fn check_key(key: Option<&Bytes>) -> Result<(), PublishTooLong> {
    match key.map_or(0, Bytes::len) {
        length if length > usize::from(u16::MAX) => Err(PublishTooLong::Field {
            field: "key",
            length,
        }),
        _ => Ok(()),
    }
}

/// Whether the records of a batch have more than one key.
pub(super) fn has_several_keys(records: &[Record]) -> bool {
    let mut keys = records.iter().map(|record| &record.key);
    keys.next()
        .is_some_and(|first| keys.any(|key| key != first))
}

/// The shard that all keys of a batch belong to.
pub(super) fn common_shard(records: &[Record], width: Width) -> Result<u32, PublishFailed> {
    let shard_of = |record: &Record| width.routing.shard(record.key.as_deref(), width.shards).0;
    let first = records.first().map_or(0, shard_of);
    if records.iter().all(|record| shard_of(record) == first) {
        return Ok(first);
    }
    let why = "its keys belong to different shards; split it, or name a shard".to_owned();
    Err(PublishFailed::Malformed { what: "batch", why })
}

impl Stamp {
    fn id(self) -> u64 {
        self.request.map_or(0, |(id, _)| id)
    }
}

impl From<PublishTooLong> for PublishFailed {
    fn from(why: PublishTooLong) -> Self {
        match why {
            PublishTooLong::Frame { length, limit } => Self::TooLarge {
                bytes: length,
                limit,
            },
            PublishTooLong::Field { field, length } => Self::Malformed {
                what: field,
                why: format!("it has {length} bytes, but at most 65535 can be sent"),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use felix_wire::extension::Extensions;
    use felix_wire::publish::{BinaryAck, Outgoing, Request};

    use super::*;

    fn target() -> Names {
        Names::new("t1", "default", "demo").unwrap()
    }

    fn granted(features: Features, extensions: Extensions) -> Granted {
        Granted {
            features,
            extensions,
            publish_window: 1,
        }
    }

    fn records() -> Extensions {
        [felix_wire::Extension::Records].into_iter().collect()
    }

    fn encoded(prepared: &Prepared, stamp: Stamp) -> Vec<u8> {
        let mut outbox = Outbox::default();
        prepared.encode(&target(), stamp, &mut outbox);
        outbox.chunks().concat()
    }

    #[test]
    fn binary_frames_match_the_wire_crates_encoding() {
        let ack = |ack| match ack {
            Ack::Batch => BinaryAck::PerBatch,
            Ack::Message | Ack::None => BinaryAck::PerMessage,
        };
        let producer = Producer {
            id: 0x1122,
            sequence: 3,
        };
        let long = Bytes::from(vec![9; 10_000]);
        for (request, producer) in [
            (None, None),
            (Some((7, Ack::Message)), None),
            (Some((7, Ack::Batch)), None),
            (Some((7, Ack::Batch)), Some(producer)),
        ] {
            for key in [None, Some(Bytes::new()), Some(Bytes::from_static(b"k7"))] {
                for payloads in [
                    vec!["hello".into()],
                    vec!["a".into(), long.clone(), "".into()],
                ] {
                    let many = payloads.iter().map(|payload: &Bytes| {
                        let record = Record::new(payload.clone());
                        match &key {
                            Some(key) => record.key(key.clone()),
                            None => record,
                        }
                    });
                    let none = granted(Features::NONE, Extensions::NONE);
                    let prepared = Prepared::new(many.collect(), None, &target(), none);
                    let outgoing = Outgoing {
                        request: request.map(|(id, mode)| Request { id, ack: ack(mode) }),
                        producer,
                        key: key.as_deref(),
                        tenant: "t1",
                        namespace: "default",
                        stream: "demo",
                    };
                    let list = Payloads::build(payloads.iter().map(|payload| &**payload)).unwrap();
                    let stamp = Stamp { request, producer };
                    assert_eq!(
                        encoded(&prepared.unwrap(), stamp),
                        outgoing.encode(&list).unwrap()
                    );
                }
            }
        }
    }

    #[test]
    fn a_named_shard_needs_the_records_extension_or_explicit_shard() {
        let form = |granted| {
            let batch = vec![Record::new("a")];
            Prepared::new(batch, Some(3), &target(), granted).map(|batch| batch.form)
        };
        let both = granted(Features::EXPLICIT_SHARD, records());
        assert!(matches!(form(both), Ok(Form::Rich(_))));
        let json = granted(Features::EXPLICIT_SHARD, Extensions::NONE);
        assert!(matches!(form(json), Ok(Form::Json(_))));
        let neither = granted(Features::NONE, Extensions::NONE);
        assert_eq!(form(neither).unwrap_err().code(), "unsupported");
    }

    #[test]
    fn an_invalid_or_oversized_batch_is_refused_before_sending() {
        let prepare = |batch: Vec<Record>| {
            let all = granted(Features::ALL, records());
            Prepared::new(batch, None, &target(), all)
                .map(drop)
                .map_err(|failed| failed.code().to_owned())
        };
        assert_eq!(prepare(vec![]), Err("malformed".to_owned()));
        let two_keys = vec![Record::new("a").key("1"), Record::new("b").key("2")];
        assert_eq!(prepare(two_keys), Err("malformed".to_owned()));
        assert_eq!(
            prepare(vec![Record::new("a").key(vec![0; 70_000])]),
            Err("malformed".to_owned())
        );
        assert_eq!(
            prepare(vec![Record::new(vec![0; 16 * 1024 * 1024])]),
            Err("too_large".to_owned())
        );
        assert_eq!(
            prepare(vec![Record::new(vec![0; 16 * 1024 * 1024 - 100])]),
            Ok(())
        );
    }

    #[test]
    fn headers_need_the_extension() {
        let batch = || vec![Record::new("a").header("h", "v")];
        let none = granted(Features::ALL, Extensions::NONE);
        let refused = Prepared::new(batch(), None, &target(), none).unwrap_err();
        assert_eq!(refused.code(), "unsupported");
        let all = granted(Features::ALL, records());
        let rich = Prepared::new(batch(), None, &target(), all).unwrap();
        assert!(matches!(rich.form, Form::Rich(_)));
        let stamp = Stamp {
            request: Some((5, Ack::Batch)),
            producer: None,
        };
        assert!(encoded(&rich, stamp).starts_with(b"FXX1"));
    }
}
