//! Decodes and encodes keys and values in the registry's framing: a zero byte, the schema's id, and the data.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::OnceCell;

use super::registry::{ById, Registry, SchemaFile, lacks_schema};
use super::{Fields, Schema, mismatch};
use crate::config::Retry;
use crate::config::file::KeyOrValue;
use crate::failure::{Class, Failure, Outcome};
use crate::record::Record;

/// Applies a source's `decode` setting.
pub(crate) struct Decoder {
    pub(crate) registry: Arc<Registry>,
    pub(crate) parts: Vec<KeyOrValue>,
    pub(crate) size_max: u64,
}

/// Applies a destination's `encode.key` or `encode.value` setting.
pub(crate) struct Encoder {
    pub(crate) part: KeyOrValue,
    /// The schema to write with. `None` means the source record's schema.
    pub(crate) fixed: Option<FixedSchema>,
}

/// A schema that every record of a destination is written with.
pub(crate) struct FixedSchema {
    pub(crate) registry: Arc<Registry>,
    pub(crate) choice: Choice,
    pub(crate) message: Option<String>,
    pub(crate) found: OnceCell<Writer>,
}

pub(crate) enum Choice {
    Id(u32),
    Version {
        subject: String,
        version: Option<u32>,
    },
    File {
        subject: String,
        file: SchemaFile,
        register: bool,
    },
}

#[derive(Clone)]
pub(crate) struct Writer {
    id: u32,
    schema: Arc<Schema>,
    message: Vec<usize>,
}

/// The schemas that a batch of records needs.
pub(crate) enum Schemas<'a> {
    /// No schemas. Used by `test` and `explain`, which neither decode nor encode records.
    Offline,
    Fetched(Option<&'a Decoder>, ById),
}

impl KeyOrValue {
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Key => "key",
            Self::Value => "value",
        }
    }

    fn of(self, record: &Record) -> Option<&Bytes> {
        match self {
            Self::Key => record.key.as_ref(),
            Self::Value => record.value.as_ref(),
        }
    }

    fn set(self, record: &mut Record, bytes: Bytes) {
        match self {
            Self::Key => record.key = Some(bytes),
            Self::Value => record.value = Some(bytes),
        }
    }
}

/// Encoded data, and the schema that its frame names.
struct Unframed<'s, 'd> {
    id: u32,
    schema: &'s Arc<Schema>,
    data: &'d [u8],
}

impl<'a> Schemas<'a> {
    /// Fetches a batch's schemas. Fails only if the registry is down and `on_outage` is `wait`.
    pub(crate) async fn fetch(
        decoder: Option<&'a Decoder>,
        batch: &[Record],
        retry: &Retry,
    ) -> Outcome<Self> {
        let Some(Decoder {
            registry, parts, ..
        }) = decoder
        else {
            return Ok(Self::Fetched(None, ById::new()));
        };
        let mut ids = std::collections::BTreeSet::new();
        ids.extend(batch.iter().flat_map(|record| ids_of(record, parts)));
        Ok(Self::Fetched(decoder, registry.get_all(ids, retry).await?))
    }

    /// The index of the first record whose schema could not be fetched, and the reason.
    pub(crate) fn first_missing(&self, batch: &[Record]) -> Option<(usize, &Failure)> {
        let Self::Fetched(Some(decoder), by_id) = self else {
            return None;
        };
        let why = |id| {
            by_id
                .get(&id)?
                .as_ref()
                .err()
                .filter(|why| lacks_schema(why))
        };
        let mut records = batch.iter().enumerate();
        records.find_map(|(at, record)| Some((at, ids_of(record, &decoder.parts).find_map(why)?)))
    }

    /// Fails if the registry did not answer for some schema.
    pub(crate) fn check_answered(&self) -> Outcome {
        let Self::Fetched(_, by_id) = self else {
            return Ok(());
        };
        let mut failures = by_id.values().filter_map(|schema| schema.as_ref().err());
        let outage = failures.find(|failure| failure.class == Class::Unavailable);
        outage.cloned().map_or(Ok(()), Err)
    }

    /// Returns the record with its encoded key or value converted to JSON. If `fields` is given, the value's other
    /// fields may be left out.
    pub(crate) fn decode<'r>(
        &self,
        record: &'r Record,
        fields: Option<&Fields<'_>>,
    ) -> Outcome<Cow<'r, Record>> {
        let (Self::Fetched(Some(decoder), _), None) = (self, record.flaw) else {
            return Ok(Cow::Borrowed(record));
        };
        let mut decoded = record.clone();
        for part in &decoder.parts {
            let Some(framed) = part.of(record) else {
                continue;
            };
            let fields = fields.filter(|_| *part == KeyOrValue::Value);
            let json = self
                .schema_of(framed)
                .and_then(|Unframed { schema, data, .. }| {
                    schema.decode_fields(data, fields, decoder.size_max)
                })
                .map_err(|failure| failure.during(part.word()))?;
            if *part == KeyOrValue::Key && json == b"null" {
                let why = "key: it holds null, which cannot be distinguished from the text `null`";
                return Err(Failure::rejected("invalid_data", why));
            }
            let text =
                (*part == KeyOrValue::Key).then(|| serde_json::from_slice::<String>(&json).ok());
            part.set(&mut decoded, text.flatten().map_or(json, Vec::from).into());
        }
        Ok(Cow::Owned(decoded))
    }

    /// Encodes a destination's `output`. `decoded` is the JSON form of `source`.
    pub(crate) fn encode(
        &self,
        encoders: &[Encoder],
        source: &Record,
        decoded: &Record,
        output: &mut Record,
    ) -> Outcome {
        for Encoder { part, fixed } in encoders {
            let Some(json) = part.of(output) else {
                continue;
            };
            let encoded = match (self, fixed) {
                (Self::Offline, None) => continue,
                (Self::Offline, Some(fixed)) => fixed.check(*part, json).map(|()| json.clone()),
                (_, Some(fixed)) => fixed.writer().and_then(|writer| writer.write(*part, json)),
                (_, None) => match part.of(source) {
                    Some(same) if part.of(decoded) == Some(json) => Ok(same.clone()),
                    Some(framed) => self.writer_of(framed)?.write(*part, json),
                    None => Err(mismatch(
                        "the source record lacks this key or value, so `as_source` has no schema to use",
                    )),
                },
            };
            let place = format_args!("encode.{}", part.word());
            part.set(output, encoded.map_err(|failure| failure.during(place))?);
        }
        Ok(())
    }

    fn writer_of(&self, framed: &[u8]) -> Outcome<Writer> {
        let Unframed { id, schema, data } = self.schema_of(framed)?;
        Ok(Writer {
            id,
            schema: schema.clone(),
            message: schema.message_of(data)?,
        })
    }

    fn schema_of<'d>(&self, framed: &'d [u8]) -> Outcome<Unframed<'_, 'd>> {
        let found = match (self, split(framed)) {
            (Self::Fetched(_, by_id), Some((id, data))) => {
                by_id.get(&id).map(|own| (id, own, data))
            }
            _ => None,
        };
        let (id, schema, data) = found.ok_or_else(|| {
            Failure::rejected(
                "not_framed",
                "it does not begin with a zero byte and a schema's id; check `decode`",
            )
        })?;
        Ok(Unframed {
            id,
            schema: schema.as_ref().map_err(Failure::clone)?,
            data,
        })
    }
}

fn ids_of<'a>(record: &'a Record, parts: &'a [KeyOrValue]) -> impl Iterator<Item = u32> + 'a {
    parts
        .iter()
        .filter_map(|part| Some(split(part.of(record)?)?.0))
}

/// Splits framed data into its schema id and the rest. The id is a signed 32-bit integer, and a negative one is
/// refused.
fn split(framed: &[u8]) -> Option<(u32, &[u8])> {
    let ([0, id @ ..], data) = framed.split_first_chunk::<5>()? else {
        return None;
    };
    Some((i32::from_be_bytes(*id).try_into().ok()?, data))
}

impl FixedSchema {
    /// Asks the registry for the schema and its id, once.
    pub(crate) async fn find(&self) -> Outcome {
        self.look_up(true).await
    }

    /// Like [`find`](Self::find), but without `may_register` it fails on a schema that the registry lacks.
    pub(crate) async fn look_up(&self, may_register: bool) -> Outcome {
        let find = async || {
            let id = match (&self.choice, &self.registry.client) {
                (Choice::Id(id), _) => *id,
                (Choice::Version { subject, version }, Some(client)) => {
                    let id = client.id_of_version(subject, *version).await;
                    id.map_err(|failure| failure.during(format_args!("subject {subject}")))?
                }
                (
                    Choice::File {
                        subject,
                        file,
                        register,
                    },
                    Some(client),
                ) => {
                    let id = client
                        .id_of_file(subject, file, *register && may_register)
                        .await;
                    id.map_err(|failure| {
                        failure.during(format_args!("`file` in subject {subject}"))
                    })?
                }
                (_, None) => unreachable!("a checked `subject` has a registry `url`"),
            };
            self.writer_for(id, self.registry.get(id).await?)
        };
        self.found.get_or_try_init(find).await.map(drop)
    }

    /// Whether [`find`](Self::find) may change the registry.
    pub(crate) fn registers(&self) -> bool {
        matches!(self.choice, Choice::File { register: true, .. })
    }

    /// Returns a writer for offline checks, if the schema is available without asking a registry. Its schema id is a
    /// placeholder, 0.
    pub(crate) fn local(&self) -> Option<Outcome<Writer>> {
        let schema = match &self.choice {
            Choice::Id(id) => self.registry.known(*id)?,
            Choice::File { file, .. } => file.schema.clone(),
            Choice::Version { .. } => return None,
        };
        Some(self.writer_for(0, schema))
    }

    fn check(&self, part: KeyOrValue, json: &[u8]) -> Outcome {
        self.local()
            .map_or(Ok(()), |writer| writer?.write(part, json).map(drop))
    }

    fn writer_for(&self, id: u32, schema: Arc<Schema>) -> Outcome<Writer> {
        schema.check_writable()?;
        Ok(Writer {
            id,
            message: schema.message_named(self.message.as_deref())?,
            schema,
        })
    }

    fn writer(&self) -> Outcome<&Writer> {
        let writer = self.found.get();
        writer.ok_or_else(|| Failure::rejected("internal", "the schema was not looked up"))
    }
}

impl Writer {
    fn write(&self, part: KeyOrValue, bytes: &[u8]) -> Outcome<Bytes> {
        let text = std::str::from_utf8(bytes).map_err(|_| mismatch("the output is not JSON"))?;
        let frame = |json: &str| -> Outcome<Bytes> {
            let mut out = Vec::with_capacity(json.len() + 8);
            out.push(0);
            out.extend(self.id.to_be_bytes());
            self.schema.encode(json, &self.message, &mut out)?;
            Ok(out.into())
        };
        if part == KeyOrValue::Value {
            return frame(text);
        }
        // A decoded key is either a string without its quotes, or the JSON of any other type. Work out which this is.
        let as_string = || frame(&serde_json::Value::from(text).to_string());
        let json = serde_json::from_str::<serde::de::IgnoredAny>(text);
        if json.is_err() || text.trim_ascii_start().starts_with(['"', 'n']) {
            return as_string();
        }
        frame(text).or_else(|failure| as_string().map_err(|_| failure))
    }
}
