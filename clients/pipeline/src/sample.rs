//! A record written as JSON, for tests, files and `dlq peek`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::record::{Partition, Record};

/// A record. Without `value` and `json` it is a tombstone.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Sample {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) topic: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) partition: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) offset: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) timestamp_ms: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<Blob>,
    /// The value, byte for byte.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<Blob>,
    /// The value, as a JSON document.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) json: Option<serde_json::Value>,
    /// Whether the record has no value. In `expect`, this checks for a deletion.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) tombstone: Option<bool>,
    /// Pairs of name and value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) headers: Option<Vec<(Blob, Option<Blob>)>>,
}

/// Text, or any bytes as base64.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(untagged, expecting = "quoted text, or {base64: ...}")]
pub(crate) enum Blob {
    Text(String),
    Binary { base64: String },
}

impl Sample {
    pub(crate) fn of(record: &Record) -> Self {
        let headers = record
            .headers
            .iter()
            .map(|(name, value)| (Blob::of(name), value.as_deref().map(Blob::of)));
        Self {
            timestamp_ms: record.timestamp_ms,
            key: record.key.as_deref().map(Blob::of),
            value: record.value.as_deref().map(Blob::of),
            headers: (!record.headers.is_empty()).then(|| headers.collect()),
            ..Self::default()
        }
    }

    /// Reads a line of a file. A `json` field keeps its bytes.
    pub(crate) fn read_line(line: &[u8]) -> Result<Record, &'static str> {
        #[derive(Deserialize)]
        struct Line<'a> {
            #[serde(borrow)]
            json: &'a RawValue,
        }
        let unreadable = |_| "the line is not a JSON object with key, value and headers";
        let mut sample: Self = serde_json::from_slice(line).map_err(unreadable)?;
        if sample.json.take().is_some() {
            let Line { json } = serde_json::from_slice(line).map_err(unreadable)?;
            if sample
                .value
                .replace(Blob::Text(json.get().to_owned()))
                .is_some()
            {
                return Err("the line has both `value` and `json`; keep one");
            }
        }
        sample.record()
    }

    pub(crate) fn source(&self, default_topic: &str) -> Partition {
        Partition::new(
            self.topic.as_deref().unwrap_or(default_topic),
            self.partition.unwrap_or(0),
        )
    }

    pub(crate) fn record(&self) -> Result<Record, &'static str> {
        if self.tombstone == Some(true) && (self.value.is_some() || self.json.is_some()) {
            return Err("a tombstone cannot have `value` or `json`");
        }
        let bytes = |blob: &Option<Blob>| blob.as_ref().map(Blob::bytes).transpose();
        let headers = self
            .headers
            .iter()
            .flatten()
            .map(|(name, value)| Ok((name.bytes()?, bytes(value)?)));
        Ok(Record {
            offset: self.offset.unwrap_or(0),
            timestamp_ms: self.timestamp_ms,
            key: bytes(&self.key)?,
            value: bytes(&self.value)?
                .or_else(|| self.json.as_ref().map(|json| json.to_string().into())),
            headers: headers.collect::<Result<_, &'static str>>()?,
            flaw: None,
            part: None,
        })
    }

    pub(crate) fn line(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }
}

impl Blob {
    fn of(bytes: &[u8]) -> Self {
        match std::str::from_utf8(bytes) {
            Ok(text) => Self::Text(text.to_owned()),
            Err(_) => Self::Binary {
                base64: STANDARD.encode(bytes),
            },
        }
    }

    fn bytes(&self) -> Result<Bytes, &'static str> {
        match self {
            Self::Text(text) => Ok(text.clone().into()),
            Self::Binary { base64 } => STANDARD
                .decode(base64)
                .map(Bytes::from)
                .map_err(|_| "a `base64` field is not base64"),
        }
    }
}
