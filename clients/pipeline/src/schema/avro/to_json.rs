//! Writes an Avro value as JSON.

use apache_avro::Schema;
use apache_avro::types::Value;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bigdecimal::BigDecimal;

use super::time::Unit;
use super::{Names, decimal, is_tagged, type_name};
use crate::failure::Outcome;
use crate::limits::DECIMAL_DIGITS_MAX;
use crate::schema::{Output, invalid_data};

pub(super) fn write<'a>(
    value: &Value,
    schema: &'a Schema,
    names: &Names<'a>,
    out: &mut Output,
) -> Outcome {
    let schema = names.resolve(schema);
    match (value, schema) {
        (Value::Null, _) => out.text("null"),
        (Value::Boolean(value), _) => out.value(value),
        (Value::String(text) | Value::Enum(_, text), _) => out.string(text),
        (Value::Uuid(uuid), _) => out.value(&uuid.to_string()),
        (Value::Bytes(bytes) | Value::Fixed(_, bytes), _) => out.value(&STANDARD.encode(bytes)),
        (Value::Int(number) | Value::Date(number) | Value::TimeMillis(number), _) => {
            write_integer((*number).into(), schema, out)
        }
        (
            Value::Long(number)
            | Value::TimeMicros(number)
            | Value::TimestampMillis(number)
            | Value::TimestampMicros(number)
            | Value::TimestampNanos(number)
            | Value::LocalTimestampMillis(number)
            | Value::LocalTimestampMicros(number)
            | Value::LocalTimestampNanos(number),
            _,
        ) => write_integer(*number, schema, out),
        (Value::Float(number), _) if number.is_finite() => out.value(number),
        (Value::Float(number), _) => out.value(name_of((*number).into())),
        (Value::Double(number), _) if number.is_finite() => out.value(number),
        (Value::Double(number), _) => out.value(name_of(*number)),
        (Value::Decimal(digits), Schema::Decimal(schema)) => {
            let scale = schema.scale.try_into().unwrap_or(i64::MAX);
            write_decimal(&BigDecimal::new(digits.clone().into(), scale), out)
        }
        (Value::BigDecimal(number), _) => write_decimal(number, out),
        (Value::Duration(time), _) => out.text(&format!(
            r#"{{"months":{},"days":{},"milliseconds":{}}}"#,
            u32::from(time.months()),
            u32::from(time.days()),
            u32::from(time.millis())
        )),
        (Value::Union(index, value), Schema::Union(union)) => {
            let variant = union.get_variant(*index as usize).map_err(invalid_data)?;
            if matches!(variant, Schema::Null) || !is_tagged(union.variants()) {
                return write(value, variant, names, out);
            }
            write_object([(&*type_name(variant), &**value, variant)], names, out)
        }
        (Value::Array(items), Schema::Array(array)) => {
            out.text("[")?;
            for (index, item) in items.iter().enumerate() {
                out.text(if index == 0 { "" } else { "," })?;
                write(item, &array.items, names, out)?;
            }
            out.text("]")
        }
        (Value::Map(entries), Schema::Map(map)) => {
            let mut entries: Vec<_> = entries
                .iter()
                .map(|(key, value)| (key.as_str(), value, &*map.types))
                .collect();
            entries.sort_unstable_by_key(|(key, ..)| *key);
            write_object(entries, names, out)
        }
        (Value::Record(values), Schema::Record(record)) => {
            let fields = values.iter().zip(&record.fields);
            let fields = fields.map(|((name, value), field)| (name.as_str(), value, &field.schema));
            write_object(fields, names, out)
        }
        _ => Err(invalid_data(
            "the schema refers to a named type that is not defined",
        )),
    }
}

fn write_object<'a, 'v>(
    entries: impl IntoIterator<Item = (&'v str, &'v Value, &'a Schema)>,
    names: &Names<'a>,
    out: &mut Output,
) -> Outcome {
    out.text("{")?;
    for (index, (name, value, schema)) in entries.into_iter().enumerate() {
        out.text(if index == 0 { "" } else { "," })?;
        out.string(name)?;
        out.text(":")?;
        write(value, schema, names, out)?;
    }
    out.text("}")
}

fn write_integer(number: i64, schema: &Schema, out: &mut Output) -> Outcome {
    match Unit::of(schema).and_then(|unit| unit.format(number)) {
        Some(time) => out.value(&time),
        None => out.value(&number),
    }
}

fn write_decimal(number: &BigDecimal, out: &mut Output) -> Outcome {
    out.text(&decimal::to_text(number).ok_or_else(|| {
        invalid_data(format_args!(
            "a decimal has more than {DECIMAL_DIGITS_MAX} digits"
        ))
    })?)
}

/// The text that represents NaN or an infinity in JSON.
fn name_of(number: f64) -> &'static str {
    if number.is_nan() {
        "NaN"
    } else if number > 0.0 {
        "Infinity"
    } else {
        "-Infinity"
    }
}
