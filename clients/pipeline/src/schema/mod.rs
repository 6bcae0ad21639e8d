//! Converts between JSON and Avro, Protobuf or JSON with a schema.
//!
//! [`Schema`] converts one value. `registry` finds schemas, and `framing` applies them to a record's key and value.

mod avro;
pub(crate) mod framing;
mod json;
mod protobuf;
pub(crate) mod registry;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::panic::catch_unwind;

use serde::{Deserialize, Serialize};

use self::avro::Avro;
use self::json::JsonSchema;
use self::protobuf::Protobuf;
use crate::failure::{Failure, Outcome};
use crate::limits::DATA_DEPTH_MAX;

/// The language of a schema.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Language {
    /// Apache Avro. This is the default, because a registry omits the type of an Avro schema.
    #[default]
    Avro,
    /// Protocol Buffers.
    Protobuf,
    /// JSON Schema.
    Json,
}

/// Names of top-level fields.
pub(crate) type Fields<'a> = BTreeSet<&'a str>;

/// A parsed schema.
pub struct Schema(Parsed);

enum Parsed {
    Avro(Avro),
    Protobuf(Protobuf),
    Json(JsonSchema),
}

/// The name and the text of a schema that another one refers to.
pub type Reference = (String, String);

impl Schema {
    /// Parses a schema. In `references`, each schema must come after the schemas that it depends on.
    pub fn parse(language: Language, text: &str, references: &[Reference]) -> Outcome<Self> {
        let parsed = catch_unwind(|| match language {
            Language::Avro => Avro::parse(text, references).map(Parsed::Avro),
            Language::Protobuf => Protobuf::parse(text, references).map(Parsed::Protobuf),
            Language::Json => JsonSchema::parse(text, references).map(Parsed::Json),
        });
        parsed
            .unwrap_or_else(|_| Err(invalid_schema("its parser failed")))
            .map(Self)
    }

    /// Fails for a schema that can decode but cannot encode.
    pub(crate) fn check_writable(&self) -> Outcome {
        match &self.0 {
            Parsed::Json(schema) => schema.compiled().map(drop),
            Parsed::Avro(_) | Parsed::Protobuf(_) => Ok(()),
        }
    }

    /// Converts the bytes that follow the schema's id to at most `size_max` bytes of JSON.
    pub fn decode(&self, data: &[u8], size_max: u64) -> Outcome<Vec<u8>> {
        self.decode_fields(data, None, size_max)
    }

    /// Like [`Self::decode`], but may leave out top-level fields that are not in `fields`. Their data is still
    /// validated.
    fn decode_fields(
        &self,
        data: &[u8],
        fields: Option<&Fields<'_>>,
        size_max: u64,
    ) -> Outcome<Vec<u8>> {
        let mut out = Output {
            bytes: Vec::with_capacity(data.len() + data.len() / 2),
            size_max,
        };
        match &self.0 {
            Parsed::Avro(avro) => avro.decode(data, fields, &mut out)?,
            Parsed::Protobuf(protobuf) => protobuf.decode(data, &mut out)?,
            Parsed::Json(_) => json::decode(data, &mut out)?,
        }
        Ok(out.bytes)
    }

    /// Encodes `json`, and appends the result to `out` without the schema's id. Only Protobuf uses `message`, which
    /// comes from [`message_named`](Self::message_named) or [`message_of`](Self::message_of).
    pub fn encode(&self, json: &str, message: &[usize], out: &mut Vec<u8>) -> Outcome {
        let json = json.trim_ascii();
        serde_json::from_str::<serde::de::IgnoredAny>(json)
            .map_err(|_| mismatch("the output is not JSON"))?;
        match &self.0 {
            Parsed::Avro(avro) => avro.encode(json, out),
            Parsed::Protobuf(protobuf) => protobuf.encode(json, message, out),
            Parsed::Json(schema) => schema.encode(json, out),
        }
    }

    /// The index path that identifies the named Protobuf message in the schema. Without a name, uses the schema's first
    /// message.
    pub fn message_named(&self, name: Option<&str>) -> Outcome<Vec<usize>> {
        match (&self.0, name) {
            (Parsed::Protobuf(protobuf), _) => protobuf.indexes_of(name),
            (_, None) => Ok(Vec::new()),
            (_, Some(_)) => Err(Failure::rejected(
                "invalid_config",
                "`message` needs a Protobuf schema; remove it",
            )),
        }
    }

    /// Reads the index path of the Protobuf message type. `data` is the bytes that follow the schema's id.
    pub fn message_of(&self, mut data: &[u8]) -> Outcome<Vec<usize>> {
        match &self.0 {
            Parsed::Protobuf(_) => protobuf::read_indexes(&mut data),
            Parsed::Avro(_) | Parsed::Json(_) => Ok(Vec::new()),
        }
    }
}

/// A buffer for JSON output, with a size limit.
struct Output {
    bytes: Vec<u8>,
    size_max: u64,
}

impl Output {
    fn text(&mut self, text: &str) -> Outcome {
        self.bytes.extend_from_slice(text.as_bytes());
        self.check_size()
    }

    fn value(&mut self, value: &(impl Serialize + ?Sized)) -> Outcome {
        serde_json::to_writer(&mut self.bytes, value).map_err(invalid_data)?;
        self.check_size()
    }

    /// Like [`Self::value`], and quicker for text that needs no escapes.
    fn string(&mut self, text: &str) -> Outcome {
        let is_escaped = |byte| matches!(byte, ..b' ' | b'"' | b'\\');
        // A fold has no early exit, so the compiler can check many bytes at once.
        if text.bytes().fold(false, |any, byte| any | is_escaped(byte)) {
            return self.value(text);
        }
        self.bytes.push(b'"');
        self.bytes.extend_from_slice(text.as_bytes());
        self.text("\"")
    }

    fn check_size(&self) -> Outcome {
        if self.bytes.len() as u64 > self.size_max {
            return Err(crate::expression::too_large(format!(
                "its JSON has more than {} bytes; raise `limits.size`",
                self.size_max
            )));
        }
        Ok(())
    }
}

fn invalid_schema(why: impl Display) -> Failure {
    Failure::rejected("invalid_schema", format!("the schema is not valid: {why}"))
}

fn invalid_data(why: impl Display) -> Failure {
    Failure::rejected(
        "invalid_data",
        format!("the data does not match its schema: {why}"),
    )
}

fn too_deep() -> Failure {
    Failure::rejected(
        "invalid_data",
        format!("the data is nested more than {DATA_DEPTH_MAX} deep"),
    )
}

fn mismatch(why: impl Display) -> Failure {
    Failure::rejected("schema_mismatch", why)
}
