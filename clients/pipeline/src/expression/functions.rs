//! The functions that pipelines add to CEL.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use cel::common::types::{CelList, CelOptional, LIST_TYPE};
use cel::common::value::CowVal;
use cel::extractors::Arguments;
use cel::{Context, DeclarationError, Env, ExecutionError, Value};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use parking_lot::Mutex;
use ring::{digest, hmac};

use super::meter::{LOOKUP_LIMIT, Meter};
use super::patterns::Patterns;
use super::{decode, json, raise, required, text_or_bytes};
use crate::failure::{Failure, Outcome};
use crate::hex;
use crate::sink::Table;

/// Each function and its parameters. A parameter in brackets is optional.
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

/// The keys of `hmac_sha256`, by name.
pub(crate) type Secrets = BTreeMap<String, hmac::Key>;

/// The results of `cache()` and `counter()`. CEL evaluation is synchronous, so a lookup whose key is not in `known`
/// fails, and the key is added to `wanted`. The task then fetches all wanted keys and evaluates again.
#[derive(Default)]
pub(crate) struct Lookups {
    pub(crate) known: BTreeMap<(Table, String), Option<Bytes>>,
    pub(crate) wanted: BTreeMap<Table, BTreeSet<String>>,
}

struct FunctionState {
    secrets: Arc<Secrets>,
    lookups: Arc<Mutex<Lookups>>,
    meter: Arc<Meter>,
    patterns: Arc<Patterns>,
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
    meter: &Arc<Meter>,
    patterns: &Arc<Patterns>,
) {
    let state = Arc::new(FunctionState {
        secrets: secrets.clone(),
        lookups: lookups.clone(),
        meter: meter.clone(),
        patterns: patterns.clone(),
    });
    for (name, _) in FUNCTIONS {
        let state = state.clone();
        let function = move |Arguments(arguments): Arguments| -> Result<Value, ExecutionError> {
            state
                .call(name, &arguments)
                .map_err(|failure| raise(failure.during(format_args!("{name}()"))))
        };
        assert!(
            context.add_function(name, function).is_ok(),
            "CEL already has {name}"
        );
    }
}

/// Adds `first()` and `last()` for lists. Both return an optional value, as CEL specifies.
pub(super) fn list_ends(env: &mut Env) -> Result<(), DeclarationError> {
    env.add_member_overload("first", "list.first()", LIST_TYPE, vec![], |list| {
        Ok(item_at(&list, |_| 0))
    })?;
    env.add_member_overload("last", "list.last()", LIST_TYPE, vec![], |list| {
        Ok(item_at(&list, |length| length.saturating_sub(1)))
    })
}

fn item_at<'b, 'v>(arguments: &[CowVal<'b, 'v>], place: fn(usize) -> usize) -> CowVal<'b, 'v> {
    let list = arguments
        .first()
        .and_then(|list| list.downcast_ref::<CelList<'v>>());
    let item = list.and_then(|list| list.inner().get(place(list.inner().len())));
    CowVal::owned(CelOptional::from(item.cloned()))
}

impl FunctionState {
    fn call(&self, name: &str, arguments: &[Value]) -> Outcome<Value> {
        use Value::{Int, List, String as Text};
        let bytes = |value: &Value| bytes_of(value).map_err(|failure| failed(&failure.message));
        let time = |ms: i64| time_of_ms(ms).ok_or_else(|| failed("the time is out of range"));
        Ok(match (name, arguments) {
            ("hmac_sha256", [Text(secret), value]) => {
                let key = self
                    .secrets
                    .get(secret.as_str())
                    .ok_or_else(|| failed("there is no such secret"))?;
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
                self.patterns.replace(text, pattern, new)?.into()
            }
            ("to_base64", [value]) => STANDARD.encode(bytes(value)?).into(),
            ("from_base64", [Text(text)]) => STANDARD
                .decode(text.as_str())
                .map_err(|_| failed("the text is not base64"))?
                .into(),
            ("to_json", [value]) => {
                let mut out = Vec::new();
                json::write(value, &mut out).map_err(|failure| failed(&failure.message))?;
                text_or_bytes(Some(&out))
            }
            ("from_json", [value]) => json::utf8(&bytes(value)?)
                .and_then(decode::parse)
                .map_err(|failure| failed(&failure.message))?,
            ("now", []) => time(crate::now_ms())?,
            ("unix_ms", [Value::Timestamp(time)]) => Int(time.timestamp_millis()),
            ("from_unix_ms", [Int(ms)]) => time(*ms)?,
            ("parse_time", [Text(text), Text(format)]) => parse_time(text, format)
                .ok_or_else(|| failed("the text does not fit the format"))?,
            ("format_time", [Value::Timestamp(time), Text(format)]) => {
                format_time(&time.to_utc().to_rfc3339(), format, "UTC").map_err(failed)?
            }
            ("format_time", [Value::Timestamp(time), Text(format), Text(zone)]) => {
                format_time(&time.to_utc().to_rfc3339(), format, zone).map_err(failed)?
            }
            ("sum", [List(items)]) => sum(items).ok_or_else(|| {
                failed("the list must hold numbers that can be added without losing digits")
            })?,
            ("coalesce", [List(items)]) => items
                .iter()
                .filter_map(super::present)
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
                return Err(failed(&format!(
                    "expected the arguments ({}), but got ({})",
                    parameters(name).unwrap_or_default(),
                    types.join(", ")
                )));
            }
        })
    }

    fn look_up(&self, table: Table, key: Vec<u8>) -> Outcome<Value> {
        let key = String::from_utf8(key).map_err(|_| failed("the key is not text"))?;
        if !crate::felix::is_key(&key) {
            return Ok(Value::Null);
        }
        let mut lookups = self.lookups.lock();
        let entry = (table, key);
        let Some(found) = lookups.known.get(&entry) else {
            let (table, key) = entry;
            lookups.wanted.entry(table).or_default().insert(key);
            return Err(Failure::rejected(
                LOOKUP_LIMIT,
                "too many lookups must be made one after another; to look up each item of a list, use `split`",
            ));
        };
        self.meter.charge(0, found.as_ref().map_or(0, Bytes::len))?;
        let parsed = found
            .as_ref()
            .and_then(|bytes| json::utf8(bytes).and_then(decode::parse).ok());
        Ok(parsed.unwrap_or_else(|| text_or_bytes(found.as_deref())))
    }
}

fn failed(why: &str) -> Failure {
    Failure::rejected("function_failed", why)
}

/// Converts a value to bytes. Text and bytes stay as they are, and anything else becomes JSON.
pub(super) fn bytes_of(value: &Value) -> Outcome<Vec<u8>> {
    let mut out = Vec::new();
    match required(value)? {
        Value::String(text) => out.extend_from_slice(text.as_bytes()),
        Value::Bytes(bytes) => out.extend_from_slice(bytes),
        other => json::write(other, &mut out)?,
    }
    Ok(out)
}

pub(super) fn time_of_ms(ms: i64) -> Option<Value> {
    time_of(Timestamp::from_millisecond(ms).ok()?)
}

fn time_of(time: Timestamp) -> Option<Value> {
    time.to_string().parse().ok().map(Value::Timestamp)
}

/// Masks text except for its last `keep` characters. Text with at most `keep` characters is masked entirely.
fn mask(text: &str, keep: usize) -> String {
    let length = text.chars().count();
    let hidden = if length > keep { length - keep } else { length };
    std::iter::repeat_n('*', hidden)
        .chain(text.chars().skip(hidden))
        .collect()
}

/// Parses a time. Text without an offset or a zone is taken as UTC.
fn parse_time(text: &str, format: &str) -> Option<Value> {
    let parts = jiff::fmt::strtime::parse(format, text).ok()?;
    let time = match (parts.to_timestamp(), parts.iana_time_zone()) {
        (Ok(time), _) => time,
        (Err(_), Some(_)) => parts.to_zoned().ok()?.timestamp(),
        (Err(_), None) => parts
            .to_datetime()
            .ok()?
            .to_zoned(TimeZone::UTC)
            .ok()?
            .timestamp(),
    };
    time_of(time)
}

fn format_time(rfc3339: &str, format: &str, zone: &str) -> Result<Value, &'static str> {
    let time: Timestamp = rfc3339.parse().map_err(|_| "the time is out of range")?;
    let time = time.in_tz(zone).map_err(|_| "there is no such time zone")?;
    jiff::fmt::strtime::format(format, &time)
        .map(Value::from)
        .map_err(|_| "the format is invalid")
}

fn sum(items: &[Value]) -> Option<Value> {
    let exact =
        |whole: i64| Some(whole as f64).filter(|double| *double as i128 == i128::from(whole));
    items
        .iter()
        .try_fold(Value::Int(0), |total, item| match (total, item) {
            (Value::Int(a), Value::Int(b)) => a.checked_add(*b).map(Value::Int),
            (Value::Int(a), Value::Float(b)) => Some(Value::Float(exact(a)? + b)),
            (Value::Float(a), Value::Int(b)) => Some(Value::Float(a + exact(*b)?)),
            (Value::Float(a), Value::Float(b)) => Some(Value::Float(a + b)),
            _ => None,
        })
}
