//! Reads and edits JSON as text, so that untouched fields keep their bytes and their order.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cel::Value;
use cel::objects::Key;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::decode::parse;
use super::meter::Meter;
use super::number::LongNumber;
use crate::config::file::Entries;
use crate::failure::{Failure, Outcome};

/// Searching this many field names costs as much as one operation.
const NAMES_PER_OPERATION: usize = 16;

/// A record's value, split into its top-level fields on first use.
pub(crate) struct Document<'a> {
    bytes: Option<&'a [u8]>,
    parsed: OnceCell<Outcome<Parsed<'a>>>,
}

/// The whole text, and its fields if it is an object.
type Parsed<'a> = (&'a str, Option<Rc<Fields<'a>>>);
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

    /// Borrows this document for a shorter lifetime. The copy shares the parsed fields.
    pub(super) fn share(&self) -> Document<'_> {
        let mut shared = Document::new(self.bytes);
        if let Some(parsed) = self.parsed.get() {
            shared.parsed = OnceCell::from(parsed.clone());
        }
        shared
    }

    /// The text of the whole value. Fails unless it is valid JSON.
    pub(crate) fn text(&self) -> Outcome<&'a str> {
        self.parsed().map(|(text, _)| *text)
    }

    /// The text of a nested field.
    pub(super) fn field(&self, path: &[String], meter: &Meter) -> Outcome<Option<&'a str>> {
        let (text, fields) = self.parsed()?;
        let (top, rest) = match (path.split_first(), fields) {
            (None, _) => (Some(*text), path),
            (Some((first, rest)), Some(fields)) => (find(fields, first), rest),
            (Some(_), None) => return Ok(None),
        };
        let width = fields.as_ref().map_or(0, |fields| fields.len());
        meter.charge(width / NAMES_PER_OPERATION, top.map_or(0, str::len))?;
        Ok(top.and_then(|top| {
            rest.iter()
                .try_fold(top, |text, name| find(&split(text).ok()??, name))
        }))
    }

    /// Converts the value to CEL, with only the named top-level fields.
    pub(super) fn with_fields(&self, names: &BTreeSet<String>, meter: &Meter) -> Outcome<Value> {
        let (text, fields) = self.parsed()?;
        if fields.is_none() {
            meter.charge(0, text.len())?;
            return parse(text);
        }
        let mut map = HashMap::with_capacity(names.len());
        for name in names {
            if let Some(text) = self.field(std::slice::from_ref(name), meter)? {
                map.insert(name.clone(), parse(text)?);
            }
        }
        Ok(map.into())
    }

    fn parsed(&self) -> Outcome<&Parsed<'a>> {
        let parsed = self.parsed.get_or_init(|| {
            let bytes = self
                .bytes
                .ok_or_else(|| Failure::rejected("tombstone", "the record has no value"))?;
            let text = utf8(bytes)?.trim_ascii();
            let fields = split(text)?;
            if fields.is_none() {
                serde_json::from_str::<&RawValue>(text).map_err(|error| not_json(&error))?;
            }
            Ok((text, fields.map(Rc::new)))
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

/// Appends `text` to `out`, with the field at `path` set to the JSON `new`. Creates missing parent objects.
pub fn set(text: &str, path: &[String], new: &[u8], out: &mut Vec<u8>) -> Outcome {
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
    let last = fields
        .iter()
        .rposition(|(name, _)| name.0 == first.as_str());
    let added = last.is_none().then_some((first.as_str(), "null"));
    // If the field occurs several times, drop its earlier occurrences, so that no parser can find the old value.
    let entries = fields
        .iter()
        .enumerate()
        .filter(|(place, (name, _))| name.0 != first.as_str() || Some(*place) == last)
        .map(|(_, (name, old))| (name.0.as_ref(), old.get()))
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

/// Appends `text` to `out`, without the field at `path`. In an array, the field is removed from every element.
pub fn remove(text: &str, path: &[String], out: &mut Vec<u8>) -> Outcome {
    remove_within(text, path, 128, out)
}

fn remove_within(text: &str, path: &[String], depth: u32, out: &mut Vec<u8>) -> Outcome {
    let depth = depth
        .checked_sub(1)
        .ok_or_else(|| Failure::rejected("invalid_json", "the value is nested too deeply"))?;
    match path.split_first() {
        Some(_) if text.starts_with('[') => write_list(items(text)?, out, |item, out| {
            remove_within(item, path, depth, out)
        }),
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

/// The text of each item of a list.
pub(crate) fn items(text: &str) -> Outcome<Vec<&str>> {
    if !text.starts_with('[') {
        return Err(Failure::rejected("wrong_type", "the result must be a list"));
    }
    let items: Vec<&RawValue> = serde_json::from_str(text).map_err(|error| not_json(&error))?;
    Ok(items.into_iter().map(RawValue::get).collect())
}

/// The name and the text of each field of an object.
pub(crate) fn fields(text: &str) -> Outcome<Vec<(Cow<'_, str>, &str)>> {
    let fields = split(text)?.into_iter().flatten();
    Ok(fields.map(|(name, value)| (name.0, value.get())).collect())
}

/// Appends a CEL value as JSON. Bytes become base64, and maps are sorted by key.
pub(super) fn write(value: &Value, out: &mut Vec<u8>) -> Outcome {
    let value = super::required(value)?;
    if let Some(long) = LongNumber::of(value) {
        out.extend_from_slice(long.text.as_bytes());
        return Ok(());
    }
    match value {
        Value::Null => write_plain(&(), out),
        Value::Bool(value) => write_plain(value, out),
        Value::Int(number) => write_plain(number, out),
        Value::UInt(number) => write_plain(number, out),
        Value::Float(number) if number.is_finite() => write_plain(number, out),
        Value::String(text) => write_plain(text.as_str(), out),
        Value::Bytes(bytes) => write_plain(&STANDARD.encode(bytes.as_slice()), out),
        Value::Timestamp(time) => write_plain(&time.to_rfc3339().replace("+00:00", "Z"), out),
        Value::Duration(time) => {
            let seconds = time.num_seconds();
            let nanos = time.subsec_nanos();
            let sign = if seconds < 0 || nanos < 0 { "-" } else { "" };
            let text = format!(
                "{sign}{}.{:09}",
                seconds.unsigned_abs(),
                nanos.unsigned_abs()
            );
            write_plain(
                &format!("{}s", text.trim_end_matches('0').trim_end_matches('.')),
                out,
            )
        }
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

/// Finds a field's text. If the name is repeated, the last one wins, as in most JSON parsers.
fn find<'a>(fields: &Fields<'a>, wanted: &str) -> Option<&'a str> {
    fields
        .iter()
        .rfind(|(name, _)| name.0 == wanted)
        .map(|&(_, text)| text.get())
}

pub(super) fn not_json(error: &serde_json::Error) -> Failure {
    Failure::rejected("invalid_json", format!("the value is not JSON: {error}"))
}
