//! Reads and edits JSON as text, so that untouched fields keep their bytes and their order.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::collections::{BTreeSet, HashMap};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cel::Value;
use cel::objects::Key;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::config::file::Entries;
use crate::failure::{Failure, Outcome};

/// A record's value, split into its top-level fields on first use.
pub(crate) struct Document<'a> {
    bytes: Option<&'a [u8]>,
    parsed: OnceCell<Outcome<(&'a str, Option<Fields<'a>>)>>,
}

type Fields<'a> = Vec<(Name<'a>, &'a RawValue)>;

#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'a> Document<'a> {
    pub(crate) fn new(bytes: Option<&'a [u8]>) -> Self {
        Self {
            bytes,
            parsed: OnceCell::new(),
        }
    }

    /// The whole value, which is valid JSON.
    pub(crate) fn text(&self) -> Outcome<&'a str> {
        self.parsed().map(|(text, _)| *text)
    }

    /// The text of a nested field.
    pub(super) fn field(&self, path: &[&str]) -> Option<&'a str> {
        let (text, fields) = self.parsed().ok()?;
        let Some((first, rest)) = path.split_first() else {
            return Some(*text);
        };
        rest.iter()
            .try_fold(find(fields.as_ref()?, first)?, |text, name| {
                find(&split(text).ok()??, name)
            })
    }

    /// The value with only these of its fields.
    pub(super) fn with_fields(&self, names: &BTreeSet<String>) -> Outcome<Value> {
        let (text, fields) = self.parsed()?;
        let Some(fields) = fields else {
            return parse(text);
        };
        let mut map = HashMap::with_capacity(names.len());
        for name in names {
            if let Some(text) = find(fields, name) {
                map.insert(name.clone(), parse(text)?);
            }
        }
        Ok(map.into())
    }

    fn parsed(&self) -> Outcome<&(&'a str, Option<Fields<'a>>)> {
        let parsed = self.parsed.get_or_init(|| {
            let bytes = self
                .bytes
                .ok_or_else(|| Failure::rejected("tombstone", "the record has no value"))?;
            let text = utf8(bytes)?.trim_ascii();
            let fields = split(text)?;
            if fields.is_none() {
                serde_json::from_str::<&RawValue>(text).map_err(|error| not_json(&error))?;
            }
            Ok((text, fields))
        });
        parsed.as_ref().map_err(Failure::clone)
    }
}

/// Splits `a.b`, or the JSON pointer `/a/b`, into field names.
pub(crate) fn field_path(text: &str) -> Vec<String> {
    match text.strip_prefix('/') {
        Some(pointer) => pointer
            .split('/')
            .map(|name| name.replace("~1", "/").replace("~0", "~"))
            .collect(),
        None => text.split('.').map(str::to_owned).collect(),
    }
}

/// Appends `text` with a nested field set to the JSON `new`. Missing objects on the way are created.
pub(crate) fn set(text: &str, path: &[String], new: &[u8], out: &mut Vec<u8>) -> Outcome {
    let Some((first, rest)) = path.split_first() else {
        out.extend_from_slice(new);
        return Ok(());
    };
    let fields = split(if text == "null" { "{}" } else { text })?;
    let fields = fields.ok_or_else(|| {
        Failure::rejected(
            "wrong_type",
            format!("`{first}` can only be set in an object"),
        )
    })?;
    let added = find(&fields, first)
        .is_none()
        .then_some((first.as_str(), "null"));
    let entries = fields
        .iter()
        .map(|(name, old)| (name.0.as_ref(), old.get()))
        .chain(added);
    write_object(
        entries.map(|(name, old)| (name, (name == first, old))),
        out,
        |(is_target, old), out| {
            if is_target {
                return set(old, rest, new, out);
            }
            out.extend_from_slice(old.as_bytes());
            Ok(())
        },
    )
}

/// Appends `text` without a nested field. In an array, the field is removed from every element.
pub(crate) fn remove(text: &str, path: &[String], out: &mut Vec<u8>) -> Outcome {
    remove_within(text, path, 128, out)
}

fn remove_within(text: &str, path: &[String], depth: u32, out: &mut Vec<u8>) -> Outcome {
    let depth = depth
        .checked_sub(1)
        .ok_or_else(|| Failure::rejected("invalid_json", "the value is nested too deeply"))?;
    match path.split_first() {
        Some(_) if text.starts_with('[') => {
            let elements: Vec<&RawValue> =
                serde_json::from_str(text).map_err(|error| not_json(&error))?;
            write_list(elements, out, |element, out| {
                remove_within(element.get(), path, depth, out)
            })
        }
        Some((first, rest)) if text.starts_with('{') => {
            let fields = split(text)?.unwrap_or_default();
            let kept = fields
                .iter()
                .filter(|(name, _)| !rest.is_empty() || name.0 != first.as_str());
            let below = |name: &str| if name == first { rest } else { &[] };
            let kept = kept.map(|(name, old)| (name.0.as_ref(), (below(&name.0), old.get())));
            write_object(kept, out, |(rest, old), out| {
                remove_within(old, rest, depth, out)
            })
        }
        _ => {
            out.extend_from_slice(text.as_bytes());
            Ok(())
        }
    }
}

pub(crate) fn utf8(bytes: &[u8]) -> Outcome<&str> {
    std::str::from_utf8(bytes)
        .map_err(|_| Failure::rejected("invalid_json", "the value is not JSON: it is not UTF-8"))
}

pub(super) fn parse(text: &str) -> Outcome<Value> {
    serde_json::from_str(text)
        .map(convert)
        .map_err(|error| not_json(&error))
}

fn convert(json: serde_json::Value) -> Value {
    match json {
        serde_json::Value::Null => Value::Null,
        serde_json::Value::Bool(value) => Value::Bool(value),
        serde_json::Value::Number(number) => {
            let whole = number
                .as_i64()
                .map(Value::Int)
                .or_else(|| number.as_u64().map(Value::UInt));
            whole.unwrap_or_else(|| Value::Float(number.as_f64().unwrap_or_default()))
        }
        serde_json::Value::String(text) => text.into(),
        serde_json::Value::Array(items) => {
            items.into_iter().map(convert).collect::<Vec<_>>().into()
        }
        serde_json::Value::Object(fields) => fields
            .into_iter()
            .map(|(name, value)| (name, convert(value)))
            .collect::<HashMap<_, _>>()
            .into(),
    }
}

/// Appends a CEL value as JSON. Bytes become base64, and maps are sorted by key.
pub(super) fn write(value: &Value, out: &mut Vec<u8>) -> Outcome {
    match value {
        Value::Null => write_plain(&(), out),
        Value::Bool(value) => write_plain(value, out),
        Value::Int(number) => write_plain(number, out),
        Value::UInt(number) => write_plain(number, out),
        Value::Float(number) if number.is_finite() => write_plain(number, out),
        Value::String(text) => write_plain(text.as_str(), out),
        Value::Bytes(bytes) => write_plain(&STANDARD.encode(bytes.as_slice()), out),
        Value::Timestamp(time) => write_plain(&time.to_rfc3339().replace("+00:00", "Z"), out),
        Value::Duration(time) => write_plain(
            &format!("{}s", time.num_milliseconds() as f64 / 1000.0),
            out,
        ),
        Value::List(items) => write_list(items.iter(), out, write),
        Value::Map(map) => {
            let mut entries: Vec<(String, &Value)> = map
                .map
                .iter()
                .map(|(key, value)| (key_text(key), value))
                .collect();
            entries.sort_by(|a, b| a.0.cmp(&b.0));
            write_object(
                entries.iter().map(|(name, value)| (name.as_str(), *value)),
                out,
                write,
            )
        }
        other => Err(super::wrong_type(other, "something that JSON can hold")),
    }
}

pub(crate) fn write_object<'a, T>(
    entries: impl IntoIterator<Item = (&'a str, T)>,
    out: &mut Vec<u8>,
    mut write_value: impl FnMut(T, &mut Vec<u8>) -> Outcome,
) -> Outcome {
    out.push(b'{');
    for (index, (name, value)) in entries.into_iter().enumerate() {
        out.extend((index > 0).then_some(b','));
        write_plain(name, out)?;
        out.push(b':');
        write_value(value, out)?;
    }
    out.push(b'}');
    Ok(())
}

fn write_list<T>(
    items: impl IntoIterator<Item = T>,
    out: &mut Vec<u8>,
    mut write_item: impl FnMut(T, &mut Vec<u8>) -> Outcome,
) -> Outcome {
    out.push(b'[');
    for (index, item) in items.into_iter().enumerate() {
        out.extend((index > 0).then_some(b','));
        write_item(item, out)?;
    }
    out.push(b']');
    Ok(())
}

fn write_plain<T: Serialize + ?Sized>(value: &T, out: &mut Vec<u8>) -> Outcome {
    serde_json::to_writer(out, value).map_err(|error| not_json(&error))
}

fn key_text(key: &Key) -> String {
    match key {
        Key::Int(number) => number.to_string(),
        Key::Uint(number) => number.to_string(),
        Key::Bool(value) => value.to_string(),
        Key::String(text) => text.to_string(),
    }
}

/// The fields of an object; `None` for other JSON.
fn split(text: &str) -> Outcome<Option<Fields<'_>>> {
    if !text.starts_with('{') {
        return Ok(None);
    }
    let entries: Entries<&RawValue, Name<'_>> =
        serde_json::from_str(text).map_err(|error| not_json(&error))?;
    Ok(Some(entries.0))
}

/// As in most parsers, the last of repeated fields wins.
fn find<'a>(fields: &Fields<'a>, wanted: &str) -> Option<&'a str> {
    fields
        .iter()
        .rfind(|(name, _)| name.0 == wanted)
        .map(|&(_, text)| text.get())
}

fn not_json(error: &serde_json::Error) -> Failure {
    Failure::rejected("invalid_json", format!("the value is not JSON: {error}"))
}
