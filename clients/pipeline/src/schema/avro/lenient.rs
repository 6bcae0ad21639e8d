//! Adapts schemas from a registry, so that `apache_avro` accepts them and decodes their data unchanged.

use apache_avro::AvroResult;
use apache_avro::error::Details;
use apache_avro::validator::{self, SchemaNameValidator, SchemaNamespaceValidator};
use serde_json::Value;

use crate::failure::Outcome;
use crate::schema::invalid_schema;

/// The attribute to which a field's `default` is moved, so that the library does not check it. The library would refuse
/// a whole schema for one invalid default, although reading never uses defaults.
pub(super) const DEFAULT: &str = "felix.default";

/// Accepts any name. Debezium puts a topic's prefix, which may have hyphens, into its namespaces.
struct AnyName;

impl SchemaNameValidator for AnyName {
    fn validate(&self, name: &str) -> AvroResult<usize> {
        let start = name.rfind('.').map_or(0, |dot| dot + 1);
        if start == name.len() {
            return Err(Details::InvalidSchemaName(name.to_owned(), ".+").into());
        }
        Ok(start)
    }
}

impl SchemaNamespaceValidator for AnyName {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

/// Rewrites a schema's JSON text into a form that `apache_avro` accepts.
pub(super) fn adapt(text: &str) -> Outcome<String> {
    // Only the first call in a process installs the validators, so ignore the error from later calls.
    let _ = validator::set_schema_name_validator(Box::new(AnyName));
    let _ = validator::set_schema_namespace_validator(Box::new(AnyName));
    let mut schema: Value = serde_json::from_str(text).map_err(invalid_schema)?;
    adapt_type(&mut schema);
    Ok(schema.to_string())
}

fn adapt_type(schema: &mut Value) {
    match schema {
        Value::Array(items) => items.iter_mut().for_each(adapt_type),
        Value::Object(keys) => {
            // Remove a string's logical type, because the library would reformat UUIDs. Remove aliases, because the
            // library could confuse an alias with another field's name.
            if keys.get("type").is_some_and(|name| name == "string") {
                keys.remove("logicalType");
            }
            keys.remove("aliases");
            if let Some(default) = keys.remove("default") {
                keys.insert(DEFAULT.to_owned(), default);
            }
            for key in ["type", "fields", "items", "values"] {
                keys.get_mut(key).into_iter().for_each(adapt_type);
            }
        }
        _ => {}
    }
}
