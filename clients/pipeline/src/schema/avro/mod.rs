//! Converts Avro to JSON and back. The library reads and writes the bytes; the JSON forms are ours.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "Avro has many types, and each function takes a few"
)]

mod decimal;
mod from_json;
mod lenient;
mod time;
mod to_json;

use std::borrow::Cow;

use apache_avro::error::Details;
use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::schema::{ResolvedSchema, UuidSchema};
use apache_avro::writer::datum::GenericDatumWriter;
use apache_avro::{AvroResult, Schema, util};
use prost_reflect::prost::encoding::{decode_varint, encode_varint};

use super::{Output, Reference, invalid_data, invalid_schema, mismatch, too_deep};
use crate::expression::too_large;
use crate::failure::{Failure, Outcome};
use crate::limits::{AVRO_MEMORY_MAX, DATA_DEPTH_MAX};

self_cell::self_cell!(
    pub(super) struct Avro {
        owner: Schemas,
        #[covariant]
        dependent: Prepared,
    }
);

/// A schema, and those that it refers to.
type Schemas = (Schema, Vec<Schema>);

struct Prepared<'a> {
    names: Names<'a>,
    reader: GenericDatumReader<'a>,
    writer: GenericDatumWriter<'a>,
}

/// The named types.
struct Names<'a>(ResolvedSchema<'a>);

impl Avro {
    pub(super) fn parse(text: &str, references: &[Reference]) -> Outcome<Self> {
        util::max_allocation_bytes(AVRO_MEMORY_MAX);
        util::max_decode_recursion_depth(DATA_DEPTH_MAX);
        let references = references.iter().map(|(_, text)| lenient::adapt(text));
        Schema::parse_str_with_list(
            &lenient::adapt(text)?,
            references.collect::<Outcome<Vec<_>>>()?,
        )
        .and_then(|schemas| Self::try_new(schemas, prepare))
        .map_err(invalid_schema)
    }

    /// Confluent's serializers leave out the length if the whole value is `bytes`.
    fn omits_length(&self) -> bool {
        let root = &self.borrow_owner().0;
        !root.is_named() && type_name(root) == "bytes"
    }

    pub(super) fn decode(&self, data: &[u8], out: &mut Output) -> Outcome {
        let (mut with_length, mut data) = (Vec::new(), data);
        if self.omits_length() {
            encode_varint((data.len() as u64) << 1, &mut with_length);
            with_length.extend_from_slice(data);
            data = &with_length;
        }
        let Prepared { names, reader, .. } = self.borrow_dependent();
        // The library's messages quote values.
        let value = reader
            .read_value(&mut data)
            .map_err(|error| match error.details() {
                Details::MemoryAllocation { .. } => needs_too_much_memory(),
                Details::DecodeRecursionLimit { .. } => too_deep(),
                _ => invalid_data("it is cut short or has an invalid value"),
            })?;
        if !data.is_empty() {
            return Err(invalid_data("bytes are left over"));
        }
        to_json::write(&value, &self.borrow_owner().0, names, out)
    }

    pub(super) fn encode(&self, json: &str, out: &mut Vec<u8>) -> Outcome {
        let Prepared { names, writer, .. } = self.borrow_dependent();
        let value = from_json::read(json, &self.borrow_owner().0, names)?;
        let mut written = Vec::with_capacity(json.len());
        writer
            .write_value_ref(&mut written, &value)
            .map_err(|_| mismatch("a value is too large for its type"))?;
        let mut data = written.as_slice();
        if self.omits_length() {
            decode_varint(&mut data).map_err(mismatch)?;
        }
        out.extend_from_slice(data);
        Ok(())
    }
}

fn prepare((root, references): &Schemas) -> AvroResult<Prepared<'_>> {
    let names = ResolvedSchema::new_with_schemata(references.iter().chain([root]).collect())?;
    Ok(Prepared {
        reader: GenericDatumReader::builder(root)
            .resolved_writer_schemata(names.clone())
            .build()?,
        // `from_json` has checked each value.
        writer: GenericDatumWriter::builder(root)
            .resolved_schemata(names.clone())
            .validate(false)
            .build()?,
        names: Names(names),
    })
}

impl<'a> Names<'a> {
    fn resolve(&self, schema: &'a Schema) -> &'a Schema {
        match schema {
            Schema::Ref { name } => self.0.get_names().get(name).unwrap_or(&schema),
            _ => schema,
        }
    }
}

fn needs_too_much_memory() -> Failure {
    too_large(format!(
        "it needs more than {} MiB of memory",
        AVRO_MEMORY_MAX >> 20
    ))
}

/// Whether the JSON of this union's values names their type.
fn is_tagged(variants: &[Schema]) -> bool {
    let mut types = variants.iter().filter(|one| !matches!(one, Schema::Null));
    types.nth(1).is_some()
}

/// The name that Avro's JSON encoding gives a type in a union.
fn type_name(schema: &Schema) -> Cow<'static, str> {
    if let Some(name) = schema.name() {
        return name.fullname(None).into();
    }
    Cow::Borrowed(match schema {
        Schema::Null => "null",
        Schema::Boolean => "boolean",
        Schema::Int | Schema::Date | Schema::TimeMillis => "int",
        Schema::Float => "float",
        Schema::Double => "double",
        Schema::String | Schema::Uuid(UuidSchema::String) => "string",
        Schema::Bytes | Schema::Uuid(_) | Schema::Decimal(_) | Schema::BigDecimal => "bytes",
        Schema::Array(_) => "array",
        Schema::Map(_) => "map",
        _ => "long",
    })
}
