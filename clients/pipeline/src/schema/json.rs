//! Checks JSON against a JSON Schema.

use std::error::Error;

use boon::{CompileError, Compiler, Draft, ErrorKind, SchemaIndex, Schemas, UrlLoader};
use serde_json::Value;

use super::{Output, Reference, invalid_data, invalid_schema, mismatch};
use crate::failure::Outcome;

/// The base URL for relative references. Nothing is fetched from it.
const BASE: &str = "schema://registry/schema.json";

/// A compiled JSON Schema, or the error from compiling it. Only encoding reports that error, because decoding does not
/// use the schema.
pub(super) struct JsonSchema(Outcome<(Schemas, SchemaIndex)>);

/// Resolves a schema's references. It replaces the library's loader, which would read any file that a schema names.
struct References(Vec<Reference>);

impl JsonSchema {
    pub(super) fn parse(text: &str, references: &[Reference]) -> Outcome<Self> {
        let document: Value = serde_json::from_str(text).map_err(invalid_schema)?;
        let mut compiler = Compiler::new();
        let mut schemas = Schemas::new();
        // Confluent's registry assumes this draft too.
        compiler.set_default_draft(Draft::V7);
        compiler.use_loader(Box::new(References(references.to_vec())));
        let explain = |error: CompileError| invalid_schema(format!("{error:#}").replace('\n', " "));
        compiler.add_resource(BASE, document).map_err(explain)?;
        let index = compiler.compile(BASE, &mut schemas).map_err(explain);
        Ok(Self(index.map(|index| (schemas, index))))
    }

    pub(super) fn compiled(&self) -> Outcome<&(Schemas, SchemaIndex)> {
        self.0.as_ref().map_err(Clone::clone)
    }

    pub(super) fn encode(&self, json: &str, out: &mut Vec<u8>) -> Outcome {
        let (schemas, index) = self.compiled()?;
        let value: Value = serde_json::from_str(json).map_err(mismatch)?;
        if let Err(error) = schemas.validate(&value, *index) {
            let mut cause = &error;
            while let Some(deeper) = cause.causes.first() {
                cause = deeper;
            }
            // Use the validator's own message only for these three kinds of error. Its messages for other kinds can
            // quote record contents.
            let why = match (&cause.kind, cause.kind.keyword_path()) {
                (
                    ErrorKind::Type { .. }
                    | ErrorKind::Required { .. }
                    | ErrorKind::AdditionalProperties { .. },
                    _,
                ) => cause.kind.to_string(),
                (_, Some(path)) => format!("it breaks the schema's `{}`", path.keyword),
                (_, None) => "the schema does not allow it".to_owned(),
            };
            return Err(mismatch(match cause.instance_location.to_string() {
                place if place.is_empty() => why,
                place => format!("{place}: {why}"),
            }));
        }
        out.extend_from_slice(json.as_bytes());
        Ok(())
    }
}

pub(super) fn decode(data: &[u8], out: &mut Output) -> Outcome {
    let json: &serde_json::value::RawValue =
        serde_json::from_slice(data).map_err(|_| invalid_data("it is not JSON"))?;
    out.text(json.get())
}

impl UrlLoader for References {
    fn load(&self, url: &str) -> Result<Value, Box<dyn Error>> {
        let matching = self.0.iter().filter(|(name, _)| {
            let name = name.trim_start_matches(['.', '/']);
            url.strip_suffix(name)
                .is_some_and(|before| before.is_empty() || before.ends_with('/'))
        });
        let (_, text) = matching
            .max_by_key(|(name, _)| name.len())
            .ok_or("it is not among the schema's references")?;
        Ok(serde_json::from_str(text)?)
    }
}
