//! The encodings of OTLP over HTTP: protobuf, and protobuf's JSON mapping with ids in hexadecimal.

use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use prost::Message;
use prost_reflect::{DescriptorPool, DeserializeOptions, DynamicMessage, MessageDescriptor};
use serde_json::Value;

/// The fields that OTLP's JSON has in hexadecimal, under both of their names.
const IDS: [&str; 6] =
    ["traceId", "spanId", "parentSpanId", "trace_id", "span_id", "parent_span_id"];

static MESSAGES: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(alluvium_proto::DESCRIPTORS)
        .expect("the build compiled these descriptors")
});

/// The encoding of a request, which is also that of its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    Protobuf,
    Json,
}

impl Encoding {
    /// Returns the encoding that a `Content-Type` header names.
    pub(crate) fn of(content_type: &str) -> Option<Encoding> {
        let name = content_type.split(';').next().unwrap_or_default().trim();
        let all = [Encoding::Protobuf, Encoding::Json];
        all.into_iter().find(|encoding| encoding.content_type().eq_ignore_ascii_case(name))
    }

    pub(crate) fn content_type(self) -> &'static str {
        match self {
            Encoding::Protobuf => "application/x-protobuf",
            Encoding::Json => "application/json",
        }
    }

    /// Decodes the message whose full protobuf name is `name`. Unknown fields are ignored.
    pub(crate) fn decode<M: Message + Default>(self, name: &str, body: Bytes) -> Result<M, String> {
        if self == Encoding::Protobuf {
            return M::decode(body).map_err(|error| error.to_string());
        }
        let mut json: Value = serde_json::from_slice(&body).map_err(|error| error.to_string())?;
        ids_to_base64(&mut json)?;
        let options = DeserializeOptions::new().deny_unknown_fields(false);
        let message = DynamicMessage::deserialize_with_options(descriptor(name)?, json, &options);
        message
            .map_err(|error| error.to_string())?
            .transcode_to()
            .map_err(|error| error.to_string())
    }

    /// Encodes a message that has no ids, and whose full protobuf name is `name`.
    pub(crate) fn encode(self, name: &str, message: &impl Message) -> Result<Vec<u8>, String> {
        if self == Encoding::Protobuf {
            return Ok(message.encode_to_vec());
        }
        let mut dynamic = DynamicMessage::new(descriptor(name)?);
        dynamic.transcode_from(message).map_err(|error| error.to_string())?;
        serde_json::to_vec(&dynamic).map_err(|error| error.to_string())
    }

    /// Encodes the `google.rpc.Status` that is the body of a failure.
    pub(crate) fn encode_status(self, status: &tonic::Status) -> Vec<u8> {
        let (code, message) = (status.code() as i32, status.message().to_owned());
        match self {
            Encoding::Protobuf => {
                tonic_types::Status { code, message, details: Vec::new() }.encode_to_vec()
            }
            Encoding::Json => {
                serde_json::json!({ "code": code, "message": message }).to_string().into_bytes()
            }
        }
    }
}

fn descriptor(name: &str) -> Result<MessageDescriptor, String> {
    MESSAGES.get_message_by_name(name).ok_or_else(|| format!("there is no message {name}"))
}

/// Rewrites ids to the form that protobuf's mapping has for bytes. Users' attributes are lists of
/// keys and values, so their names never appear as the name of a field.
fn ids_to_base64(json: &mut Value) -> Result<(), String> {
    if let Value::Array(items) = json {
        return items.iter_mut().try_for_each(ids_to_base64);
    }
    for (name, value) in json.as_object_mut().into_iter().flatten() {
        if let Value::String(id) = value
            && IDS.contains(&name.as_str())
        {
            *id = BASE64.encode(unhex(id).ok_or_else(|| format!("{name} must be hexadecimal"))?);
        } else {
            ids_to_base64(value)?;
        }
    }
    Ok(())
}

fn unhex(text: &str) -> Option<Vec<u8>> {
    let digit = |digit: u8| char::from(digit).to_digit(16);
    let (pairs, []) = text.as_bytes().as_chunks() else { return None };
    pairs.iter().map(|&[high, low]| u8::try_from(digit(high)? * 16 + digit(low)?).ok()).collect()
}
