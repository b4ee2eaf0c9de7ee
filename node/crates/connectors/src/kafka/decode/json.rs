//! Takes JSON apart one level at a time, so that numbers keep their digits.

use std::collections::BTreeMap;

use alluvium_formats::rows::{Datum, Members};
use base64::Engine as _;
use bytes::Bytes;
use serde_json::from_slice;
use serde_json::value::RawValue;

/// Parses the outermost level of a JSON value. Any other value, a number that is no `BIGINT`, and
/// invalid JSON stay as they are.
pub(super) fn parsed(datum: Datum) -> Datum {
    let Datum::Json(text) = &datum else { return datum };
    outermost(text).unwrap_or(datum)
}

fn outermost(text: &Bytes) -> serde_json::Result<Datum> {
    let inner = |value: &RawValue| match value.get() {
        "null" => Datum::Null,
        part => Datum::Json(text.slice_ref(part.as_bytes())),
    };
    Ok(match text.trim_ascii_start().first() {
        Some(b'{') => {
            let members = from_slice::<BTreeMap<String, &RawValue>>(text)?.into_iter();
            Datum::Record(members.map(|(name, value)| (name.into(), inner(value))).collect())
        }
        Some(b'[') => {
            Datum::List(from_slice::<Vec<&RawValue>>(text)?.into_iter().map(inner).collect())
        }
        Some(b'"') => Datum::Text(from_slice::<String>(text)?.into()),
        _ => Datum::Integer(from_slice(text)?),
    })
}

pub(super) fn member<'a>(members: &'a Members, name: &str) -> Option<&'a Datum> {
    members.iter().find(|(known, _)| **known == *name).map(|(_, value)| value)
}

/// Decodes bytes as Kafka Connect writes them in JSON.
pub(super) fn base64(text: &str) -> Option<Bytes> {
    base64::engine::general_purpose::STANDARD.decode(text).ok().map(Bytes::from)
}
