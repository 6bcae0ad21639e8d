//! Builds an Avro value from JSON text, and refuses what the schema cannot hold.

use std::borrow::Cow;
use std::collections::HashMap;

use apache_avro::schema::{RecordField, RecordSchema};
use apache_avro::types::Value;
use apache_avro::{Days, Decimal, Duration, Millis, Months, Schema};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::Value as Json;

use super::time::Unit;
use super::{Names, decimal, is_tagged, lenient, needs_too_much_memory, type_name};
use crate::expression::json;
use crate::failure::Outcome;
use crate::limits::{AVRO_MEMORY_MAX, DATA_DEPTH_MAX};
use crate::schema::{invalid_schema, mismatch, too_deep};

/// The number of digits in the largest `long`.
const LONG_DIGITS: usize = 19;

struct Reader<'n, 'a> {
    names: &'n Names<'a>,
    depth: usize,
    /// How many more values may be built. This is limited because defaults can make a value much larger than its JSON.
    values_left: usize,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DurationFields {
    months: u32,
    days: u32,
    milliseconds: u32,
}

/// Converts `json`, which must be valid JSON.
pub(super) fn read<'a>(json: &str, schema: &'a Schema, names: &Names<'a>) -> Outcome<Value> {
    let mut reader = Reader {
        names,
        depth: 0,
        values_left: AVRO_MEMORY_MAX / size_of::<(String, Value)>(),
    };
    reader.value(json, schema)
}

impl<'a> Reader<'_, 'a> {
    fn value(&mut self, json: &str, schema: &'a Schema) -> Outcome<Value> {
        self.count_values(1)?;
        if self.depth == DATA_DEPTH_MAX {
            return Err(too_deep());
        }
        self.depth += 1;
        let value = match self.names.resolve(schema) {
            Schema::Union(union) => self.union(json, union.variants()),
            Schema::Record(record) if json.starts_with('{') => self.record(json, record),
            Schema::Map(map) if json.starts_with('{') => self.map(json, &map.types),
            Schema::Array(array) if json.starts_with('[') => self.array(json, &array.items),
            schema => scalar(json, schema)
                .ok_or_else(|| mismatch(format_args!("expected {}", describe(schema)))),
        };
        self.depth -= 1;
        value
    }

    fn count_values(&mut self, count: usize) -> Outcome {
        let left = self.values_left.checked_sub(count);
        self.values_left = left.ok_or_else(needs_too_much_memory)?;
        Ok(())
    }

    fn array(&mut self, json: &str, schema: &'a Schema) -> Outcome<Value> {
        let items = json::items(json)?.into_iter().enumerate();
        let items = items.map(|(index, item)| {
            self.value(item, schema)
                .map_err(|failure| failure.during(format_args!("item {index}")))
        });
        items.collect::<Outcome<_>>().map(Value::Array)
    }

    fn map(&mut self, json: &str, schema: &'a Schema) -> Outcome<Value> {
        let mut entries = HashMap::new();
        for (key, value) in json::fields(json)? {
            entries.insert(key.into_owned(), self.value(value, schema)?);
        }
        Ok(Value::Map(entries))
    }

    fn record(&mut self, json: &str, record: &'a RecordSchema) -> Outcome<Value> {
        let mut given = vec![None; record.fields.len()];
        for (name, value) in json::fields(json)? {
            let slot = record.lookup.get(&*name).and_then(|at| given.get_mut(*at));
            *slot.ok_or_else(|| mismatch(format_args!("the schema has no field `{name}`")))? =
                Some(value);
        }
        let fields = record.fields.iter().zip(given).map(|(field, json)| {
            let value = match json {
                Some(json) => self.value(json, &field.schema),
                None => self.default(field),
            };
            let value = value.map_err(|failure| failure.during(&field.name))?;
            Ok((field.name.clone(), value))
        });
        fields.collect::<Outcome<_>>().map(Value::Record)
    }

    fn default(&mut self, field: &'a RecordField) -> Outcome<Value> {
        let Some(default) = field.custom_attributes.get(lenient::DEFAULT) else {
            let null = self.value("null", &field.schema);
            return null.map_err(|_| mismatch("the field is missing and has no default"));
        };
        // Estimate how many values the default holds. Each takes at least two characters.
        self.count_values(default.to_string().len().div_ceil(2))?;
        self.default_value(default, &field.schema)?
            .resolve_with_names(&field.schema, self.names.0.get_names())
            .map_err(|_| mismatch("the field is missing, and its default does not fit its type"))
    }

    /// Converts a default. Each character of a string for `bytes` is one byte, where the library would write UTF-8.
    fn default_value(&self, default: &Json, schema: &'a Schema) -> Outcome<Value> {
        let first = match schema {
            Schema::Union(union) => union.variants().first().unwrap_or(schema),
            schema => schema,
        };
        match (self.names.resolve(first), default) {
            (Schema::Bytes | Schema::Fixed(_), Json::String(text)) => {
                Ok(Value::Bytes(text.chars().map(|char| char as u8).collect()))
            }
            (Schema::Array(array), Json::Array(items)) => {
                let items = items.iter().map(|it| self.default_value(it, &array.items));
                items.collect::<Outcome<_>>().map(Value::Array)
            }
            (Schema::Map(map), Json::Object(entries)) => {
                let entries = entries.iter().map(|(key, it)| {
                    let value = self.default_value(it, &map.types);
                    value.map(|value| (key.clone(), value))
                });
                entries.collect::<Outcome<_>>().map(Value::Map)
            }
            (Schema::Record(record), Json::Object(entries)) => {
                let fields = record.fields.iter().filter_map(|field| {
                    let value = self.default_value(entries.get(&field.name)?, &field.schema);
                    Some(value.map(|value| (field.name.clone(), value)))
                });
                fields.collect::<Outcome<_>>().map(Value::Map)
            }
            _ => Value::try_from(default.clone()).map_err(invalid_schema),
        }
    }

    fn union(&mut self, json: &str, variants: &'a [Schema]) -> Outcome<Value> {
        let mut candidates: Vec<(u32, &Schema)> = (0..).zip(variants).collect();
        if json.starts_with('{')
            && is_tagged(variants)
            && let [(tag, inner)] = json::fields(json)?.as_slice()
            && let Some((index, variant)) = candidates
                .iter()
                .find(|(_, variant)| type_name(variant) == *tag)
        {
            return Ok(Value::Union(*index, self.value(inner, variant)?.into()));
        }
        let names = || {
            variants
                .iter()
                .map(type_name)
                .collect::<Vec<_>>()
                .join(", ")
        };
        // Narrow the variants by the JSON's first character. Trying each variant in turn would take exponential time
        // for nested records.
        candidates.retain(|(_, variant)| match self.names.resolve(variant) {
            Schema::Null => json == "null",
            Schema::Record(_) | Schema::Map(_) | Schema::Duration(_) => json.starts_with('{'),
            Schema::Array(_) => json.starts_with('['),
            _ => !json.starts_with(['{', '[', 'n']),
        });
        if let [(index, variant)] = candidates.as_slice() {
            return Ok(Value::Union(*index, self.value(json, variant)?.into()));
        }
        if json.starts_with('{') && !candidates.is_empty() {
            return Err(mismatch(format_args!(
                "put the object under the name of its type; the union's types are {}",
                names()
            )));
        }
        // Try the types that hold the value exactly first. Then try the types that would round a number or decode text
        // as base64.
        candidates.sort_by_key(|(_, variant)| match self.names.resolve(variant) {
            Schema::Float => 2,
            Schema::Double | Schema::Bytes | Schema::Fixed(_) => 1,
            _ => 0,
        });
        let found = candidates.into_iter().find_map(|(index, variant)| {
            let value = scalar(json, self.names.resolve(variant))?;
            Some(Value::Union(index, value.into()))
        });
        found.ok_or_else(|| mismatch(format_args!("expected one of {}", names())))
    }
}

fn scalar(json: &str, schema: &Schema) -> Option<Value> {
    let text = || serde_json::from_str::<String>(json).ok();
    let number = || text().map_or(Cow::Borrowed(json), Cow::Owned);
    let integer = || {
        let unit = Unit::of(schema);
        let time = || unit?.parse(&text()?);
        let other_spelling = || decimal::unscaled(json, LONG_DIGITS, 0)?.try_into().ok();
        json.parse::<i64>()
            .ok()
            .or_else(time)
            .or_else(other_spelling)
    };
    let float = || match json {
        r#""NaN""# | r#""Infinity""# | r#""-Infinity""# => (json.trim_matches('"'), false),
        _ => (json, true),
    };
    Some(match schema {
        Schema::Null if json == "null" => Value::Null,
        Schema::Boolean => Value::Boolean(json.parse().ok()?),
        Schema::Int | Schema::Date | Schema::TimeMillis => Value::Int(integer()?.try_into().ok()?),
        Schema::Long => Value::Long(integer()?),
        _ if Unit::of(schema).is_some() => Value::Long(integer()?),
        Schema::Float => {
            let (text, is_finite) = float();
            let number = text.parse::<f32>().ok();
            Value::Float(number.filter(|number| number.is_finite() == is_finite)?)
        }
        Schema::Double => {
            let (text, is_finite) = float();
            let number = text.parse::<f64>().ok();
            Value::Double(number.filter(|number| number.is_finite() == is_finite)?)
        }
        Schema::String => Value::String(text()?),
        Schema::Uuid(_) => Value::Uuid(text()?.parse().ok()?),
        Schema::Bytes => Value::Bytes(STANDARD.decode(text()?).ok()?),
        Schema::Fixed(fixed) => {
            let bytes = STANDARD.decode(text()?).ok();
            Value::Fixed(fixed.size, bytes.filter(|bytes| bytes.len() == fixed.size)?)
        }
        Schema::Enum(schema) => {
            let symbol = text()?;
            let index = schema.symbols.iter().position(|own| *own == symbol)?;
            Value::Enum(index.try_into().ok()?, symbol)
        }
        Schema::Decimal(schema) => {
            let digits = decimal::unscaled(&number(), schema.precision.get(), schema.scale)?;
            Value::Decimal(Decimal::new(digits.to_signed_bytes_be()).ok()?)
        }
        Schema::BigDecimal => Value::BigDecimal(decimal::parse(&number())?),
        Schema::Duration(_) => {
            let time: DurationFields = serde_json::from_str(json).ok()?;
            Value::Duration(Duration::new(
                Months::new(time.months),
                Days::new(time.days),
                Millis::new(time.milliseconds),
            ))
        }
        _ => return None,
    })
}

fn describe(schema: &Schema) -> String {
    match schema {
        Schema::Int => "a whole number of 32 bits".to_owned(),
        Schema::Long => "a whole number of 64 bits".to_owned(),
        Schema::Record(_) | Schema::Map(_) => "an object".to_owned(),
        Schema::Bytes => "base64".to_owned(),
        Schema::Fixed(fixed) => format!("{} bytes in base64", fixed.size),
        Schema::Enum(schema) => format!("one of {}", schema.symbols.join(", ")),
        Schema::Decimal(schema) => format!(
            "a decimal of at most {} digits, {} of them after the point",
            schema.precision, schema.scale
        ),
        Schema::BigDecimal => "a decimal".to_owned(),
        Schema::Uuid(_) => "a UUID".to_owned(),
        Schema::Duration(_) => "an object with months, days and milliseconds".to_owned(),
        _ => Unit::of(schema)
            .map_or_else(|| format!("the type {}", type_name(schema)), Unit::describe),
    }
}
