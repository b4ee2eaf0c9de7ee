//! Compiles the `.proto` files of a schema registry.

use prost_reflect::prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorProto};
use prost_reflect::{DescriptorPool, FileDescriptor};

/// The files that a registry knows without a reference, besides Protobuf's well-known types: each
/// with its name, package and message.
const BUILT_IN: [[&str; 3]; 3] = [
    [
        "confluent/type/decimal.proto",
        "confluent.type",
        "Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }",
    ],
    [
        "google/type/date.proto",
        "google.type",
        "Date { int32 year = 1; int32 month = 2; int32 day = 3; }",
    ],
    [
        "google/type/timeofday.proto",
        "google.type",
        "TimeOfDay { int32 hours = 1; int32 minutes = 2; int32 seconds = 3; int32 nanos = 4; }",
    ],
];

/// Compiles files, given by name and text, each of which may import those before. Returns the last.
pub(super) fn compile(files: &[(String, String)]) -> Result<FileDescriptor, String> {
    let mut pool = DescriptorPool::global();
    let built_in = BUILT_IN.map(|[name, package, message]| {
        (name.to_owned(), format!("syntax = 'proto3'; package {package}; message {message}"))
    });
    let mut last = None;
    for (name, text) in built_in.iter().chain(files) {
        if pool.get_file_by_name(name).is_none() {
            let mut file = parse(name, text)?;
            // A file that only defines options need not be there. A missing type is still reported.
            file.dependency = pool.files().map(|known| known.name().to_owned()).collect();
            pool.add_file_descriptor_proto(file).map_err(|error| error.to_string())?;
        }
        last = pool.get_file_by_name(name);
    }
    last.ok_or_else(|| "it has no file".into())
}

/// Parses a file, and keeps only what decoding needs.
fn parse(name: &str, text: &str) -> Result<FileDescriptorProto, String> {
    let FileDescriptorProto { name, package, syntax, mut message_type, mut enum_type, .. } =
        protox_parse::parse(name, text).map_err(|error| error.to_string())?;
    remove_options(&mut message_type, &mut enum_type);
    Ok(FileDescriptorProto { name, package, syntax, message_type, enum_type, ..Default::default() })
}

fn remove_options(messages: &mut [DescriptorProto], enums: &mut [EnumDescriptorProto]) {
    for definition in enums {
        // `allow_alias` is needed.
        if let Some(options) = &mut definition.options {
            options.uninterpreted_option.retain(|option| !option.name[0].is_extension);
        }
        definition.value.iter_mut().for_each(|value| value.options = None);
    }
    for message in messages {
        message.options.iter_mut().for_each(|options| options.uninterpreted_option.clear());
        message.field.iter_mut().for_each(|field| field.options = None);
        message.oneof_decl.iter_mut().for_each(|oneof| oneof.options = None);
        remove_options(&mut message.nested_type, &mut message.enum_type);
    }
}
