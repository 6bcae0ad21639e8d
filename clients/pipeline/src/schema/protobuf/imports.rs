//! Finds the files that a Protobuf schema imports.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost_reflect::prost::Message;
use prost_reflect::prost_types::FileDescriptorProto;
use protox::Error;
use protox::file::{File, FileResolver, GoogleFileResolver};

use crate::schema::Reference;

const META: &str = "confluent/meta.proto";
/// Files that a schema may import without registering them. Confluent's registry has them built in, so its serializers
/// never register them.
const BUILT_IN: [(&str, &str); 7] = [
    (
        META,
        r#"package confluent;
        import "google/protobuf/descriptor.proto";
        message Meta { string doc = 1; map<string, string> params = 2; repeated string tags = 3; }
        extend google.protobuf.FileOptions { Meta file_meta = 1088; }
        extend google.protobuf.MessageOptions { Meta message_meta = 1088; }
        extend google.protobuf.FieldOptions { Meta field_meta = 1088; }
        extend google.protobuf.EnumOptions { Meta enum_meta = 1088; }
        extend google.protobuf.EnumValueOptions { Meta enum_value_meta = 1088; }"#,
    ),
    (
        "confluent/type/decimal.proto",
        "package confluent.type; message Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }",
    ),
    (
        "google/type/date.proto",
        "package google.type; message Date { int32 year = 1; int32 month = 2; int32 day = 3; }",
    ),
    (
        "google/type/timeofday.proto",
        "package google.type; message TimeOfDay { int32 hours = 1; int32 minutes = 2; int32 seconds = 3; int32 nanos = 4; }",
    ),
    (
        "google/type/decimal.proto",
        "package google.type; message Decimal { string value = 1; }",
    ),
    (
        "google/type/money.proto",
        "package google.type; message Money { string currency_code = 1; int64 units = 2; int32 nanos = 3; }",
    ),
    (
        "google/type/latlng.proto",
        "package google.type; message LatLng { double latitude = 1; double longitude = 2; }",
    ),
];

/// Resolves imports from the references and the built-in files. It never reads the disk.
pub(super) struct Imports(pub(super) Vec<Reference>);

impl FileResolver for Imports {
    fn open_file(&self, name: &str) -> Result<File, Error> {
        if let Some((_, text)) = self.0.iter().find(|(own, _)| own == name) {
            return match descriptor(text) {
                Some(file) => Ok(File::from_file_descriptor_proto(FileDescriptorProto {
                    name: Some(name.to_owned()),
                    ..file
                })),
                None => File::from_source(name, &with_meta_import(name, text)),
            };
        }
        match BUILT_IN.iter().find(|(own, _)| *own == name) {
            Some((_, text)) => File::from_source(name, &format!("syntax = \"proto3\"; {text}")),
            None => GoogleFileResolver::new().open_file(name),
        }
    }
}

/// Adds an import of `confluent/meta.proto` if it is missing. Kafka Connect's converter uses that file's options
/// without importing it.
fn with_meta_import(name: &str, text: &str) -> String {
    let is_missing = name != META && text.contains("(confluent.") && !text.contains(META);
    let import = is_missing.then(|| format!("\nimport \"{META}\";"));
    text.to_owned() + &import.unwrap_or_default()
}

/// Parses a schema that is a compiled file descriptor in base64. Most serializers register schemas in that form, and
/// some registries return it unchanged.
fn descriptor(text: &str) -> Option<FileDescriptorProto> {
    FileDescriptorProto::decode(STANDARD.decode(text).ok()?.as_slice()).ok()
}
