//! The functions that pipelines add to CEL.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use cel::extractors::Arguments;
use cel::{Context, ExecutionError, Value};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use regex::Regex;
use ring::{digest, hmac};

use super::{json, text_or_bytes};
use crate::failure::Outcome;
use crate::sink::Table;
use crate::{hex, lock};

/// Each function and its parameters. One in brackets is optional.
const FUNCTIONS: [(&str, &str); 18] = [
    ("hmac_sha256", "secret, value"),
    ("sha256", "value"),
    ("sha512", "value"),
    ("mask", "text, [keep_last]"),
    ("regex_replace", "text, pattern, replacement"),
    ("to_base64", "value"),
    ("from_base64", "text"),
    ("to_json", "value"),
    ("from_json", "text"),
    ("now", ""),
    ("unix_ms", "time"),
    ("from_unix_ms", "number"),
    ("parse_time", "text, format"),
    ("format_time", "time, format, [zone]"),
    ("sum", "list"),
    ("coalesce", "list"),
    ("cache", "name, key"),
    ("counter", "name, key"),
];

/// Compiled patterns kept by one task.
const PATTERNS_MAX: usize = 64;

/// The keys of `hmac_sha256`, by name.
pub(crate) type Secrets = BTreeMap<String, hmac::Key>;

/// CEL cannot wait. A lookup that is not `known` fails and is noted as `wanted`; the task fetches those together and
/// evaluates again.
#[derive(Default)]
pub(crate) struct Lookups {
    pub(crate) known: BTreeMap<(Table, String), Option<Bytes>>,
    pub(crate) wanted: BTreeMap<Table, BTreeSet<String>>,
}

struct State {
    secrets: Arc<Secrets>,
    lookups: Arc<Mutex<Lookups>>,
    patterns: Mutex<BTreeMap<String, Regex>>,
}

pub(super) fn names<'a>() -> impl Iterator<Item = &'a str> {
    FUNCTIONS.into_iter().map(|(name, _)| name)
}

fn parameters(name: &str) -> Option<&'static str> {
    FUNCTIONS
        .iter()
        .find(|(own, _)| *own == name)
        .map(|(_, parameters)| *parameters)
}

pub(super) fn arity(name: &str) -> Option<RangeInclusive<usize>> {
    let parameters = parameters(name)?;
    let most = parameters.split_whitespace().count();
    Some(most - parameters.matches('[').count()..=most)
}

pub(super) fn usage(name: &str) -> String {
    format!("{name}({})", parameters(name).unwrap_or_default())
}

pub(super) fn add(
    context: &mut Context<'static, 'static>,
    secrets: &Arc<Secrets>,
    lookups: &Arc<Mutex<Lookups>>,
) {
    let state = Arc::new(State {
        secrets: secrets.clone(),
        lookups: lookups.clone(),
        patterns: Mutex::default(),
    });
    for (name, _) in FUNCTIONS {
        let state = state.clone();
        let function = move |Arguments(arguments): Arguments| -> Result<Value, ExecutionError> {
            state
                .call(name, &arguments)
                .map_err(|why| ExecutionError::function_error(name, why))
        };
        assert!(
            context.add_function(name, function).is_ok(),
            "CEL already has {name}"
        );
    }
}

impl State {
    fn call(&self, name: &str, arguments: &[Value]) -> Result<Value, String> {
        use Value::{Int, List, String as Text};
        let bytes = |value: &Value| bytes_of(value).map_err(|failure| failure.message);
        let time = |ms: i64| time_of_ms(ms).ok_or("the time is out of range");
        Ok(match (name, arguments) {
            ("hmac_sha256", [Text(secret), value]) => {
                let key = self
                    .secrets
                    .get(secret.as_str())
                    .ok_or("there is no such secret")?;
                hex(hmac::sign(key, &bytes(value)?).as_ref()).into()
            }
            ("sha256", [value]) => {
                hex(digest::digest(&digest::SHA256, &bytes(value)?).as_ref()).into()
            }
            ("sha512", [value]) => {
                hex(digest::digest(&digest::SHA512, &bytes(value)?).as_ref()).into()
            }
            ("mask", [Text(text)]) => mask(text, 0).into(),
            ("mask", [Text(text), Int(keep)]) => {
                mask(text, usize::try_from(*keep).unwrap_or(0)).into()
            }
            ("regex_replace", [Text(text), Text(pattern), Text(new)]) => {
                self.replace(text, pattern, new)?.into()
            }
            ("to_base64", [value]) => STANDARD.encode(bytes(value)?).into(),
            ("from_base64", [Text(text)]) => STANDARD
                .decode(text.as_str())
                .map_err(|_| "the text is not base64")?
                .into(),
            ("to_json", [value]) => {
                let mut out = Vec::new();
                json::write(value, &mut out).map_err(|failure| failure.message)?;
                text_or_bytes(Some(&out))
            }
            ("from_json", [value]) => json::utf8(&bytes(value)?)
                .and_then(json::parse)
                .map_err(|failure| failure.message)?,
            ("now", []) => time(crate::now_ms())?,
            ("unix_ms", [Value::Timestamp(time)]) => Int(time.timestamp_millis()),
            ("from_unix_ms", [Int(ms)]) => time(*ms)?,
            ("parse_time", [Text(text), Text(format)]) => {
                time(parse_time(text, format).ok_or("the text does not fit the format")?)?
            }
            ("format_time", [Value::Timestamp(time), Text(format)]) => {
                format_time(time.timestamp_millis(), format, "UTC")?
            }
            ("format_time", [Value::Timestamp(time), Text(format), Text(zone)]) => {
                format_time(time.timestamp_millis(), format, zone)?
            }
            ("sum", [List(items)]) => {
                sum(items).ok_or("the list must hold numbers whose sum is in range")?
            }
            ("coalesce", [List(items)]) => items
                .iter()
                .find(|item| **item != Value::Null)
                .cloned()
                .unwrap_or(Value::Null),
            ("cache" | "counter", [_, Value::Null]) => Value::Null,
            ("cache", [Text(cache), key]) => {
                self.look_up(Table::Cache(cache.to_string()), bytes(key)?)?
            }
            ("counter", [Text(cache), key]) => {
                match self.look_up(Table::Counter(cache.to_string()), bytes(key)?)? {
                    Value::Null => Int(0),
                    count => count,
                }
            }
            _ => {
                let types: Vec<String> = arguments
                    .iter()
                    .map(|value| value.type_of().to_string())
                    .collect();
                return Err(format!(
                    "it takes ({}), and got ({})",
                    parameters(name).unwrap_or_default(),
                    types.join(", ")
                ));
            }
        })
    }

    fn replace(&self, text: &str, pattern: &str, new: &str) -> Result<String, &'static str> {
        let mut patterns = lock(&self.patterns);
        if let Some(regex) = patterns.get(pattern) {
            return Ok(regex.replace_all(text, new).into_owned());
        }
        let regex = Regex::new(pattern).map_err(|_| "the pattern is not a regular expression")?;
        let replaced = regex.replace_all(text, new).into_owned();
        if patterns.len() < PATTERNS_MAX {
            patterns.insert(pattern.to_owned(), regex);
        }
        Ok(replaced)
    }

    fn look_up(&self, table: Table, key: Vec<u8>) -> Result<Value, &'static str> {
        let key = String::from_utf8(key).map_err(|_| "the key is not text")?;
        if !crate::felix::is_key(&key) {
            return Ok(Value::Null);
        }
        let (mut lookups, entry) = (lock(&self.lookups), (table, key));
        let Some(found) = lookups.known.get(&entry) else {
            lookups.wanted.entry(entry.0).or_default().insert(entry.1);
            return Err("too many lookups depend on each other");
        };
        let parsed = found
            .as_ref()
            .and_then(|bytes| json::utf8(bytes).and_then(json::parse).ok());
        Ok(parsed.unwrap_or_else(|| text_or_bytes(found.as_deref())))
    }
}

/// Text and bytes as they are; anything else as JSON.
pub(super) fn bytes_of(value: &Value) -> Outcome<Vec<u8>> {
    let mut out = Vec::new();
    match value {
        Value::String(text) => out.extend_from_slice(text.as_bytes()),
        Value::Bytes(bytes) => out.extend_from_slice(bytes),
        other => json::write(other, &mut out)?,
    }
    Ok(out)
}

pub(super) fn time_of_ms(ms: i64) -> Option<Value> {
    Timestamp::from_millisecond(ms)
        .ok()?
        .to_string()
        .parse()
        .ok()
        .map(Value::Timestamp)
}

/// Text that is no longer than `keep` is hidden entirely.
fn mask(text: &str, keep: usize) -> String {
    let length = text.chars().count();
    let hidden = if length > keep { length - keep } else { length };
    std::iter::repeat_n('*', hidden)
        .chain(text.chars().skip(hidden))
        .collect()
}

/// Text without an offset is taken as UTC.
fn parse_time(text: &str, format: &str) -> Option<i64> {
    let parts = jiff::fmt::strtime::parse(format, text).ok()?;
    let in_utc = || {
        Some(
            parts
                .to_datetime()
                .ok()?
                .to_zoned(TimeZone::UTC)
                .ok()?
                .timestamp(),
        )
    };
    Some(parts.to_timestamp().ok().or_else(in_utc)?.as_millisecond())
}

fn format_time(ms: i64, format: &str, zone: &str) -> Result<Value, &'static str> {
    let time = Timestamp::from_millisecond(ms).map_err(|_| "the time is out of range")?;
    let time = time.in_tz(zone).map_err(|_| "there is no such time zone")?;
    jiff::fmt::strtime::format(format, &time)
        .map(Value::from)
        .map_err(|_| "the format is faulty")
}

fn sum(items: &[Value]) -> Option<Value> {
    items
        .iter()
        .try_fold(Value::Int(0), |total, item| match (total, item) {
            (Value::Int(a), Value::Int(b)) => a.checked_add(*b).map(Value::Int),
            (Value::Int(a), Value::Float(b)) => Some(Value::Float(a as f64 + b)),
            (Value::Float(a), Value::Int(b)) => Some(Value::Float(a + *b as f64)),
            (Value::Float(a), Value::Float(b)) => Some(Value::Float(a + b)),
            _ => None,
        })
}
