//! Reads the wrapper of Kafka Connect's JSON converter: `{"schema": …, "payload": …}`.

use alluvium_formats::rows::Datum;
use bytes::Bytes;
use serde_json::Value;

use super::json::{base64, member, parsed};
use super::logical::Logical;

/// A reader that remembers the last schema, which the next record usually repeats.
#[derive(Default)]
pub(super) struct Wrappers {
    text: Bytes,
    schema: Value,
}

impl Wrappers {
    /// Returns the typed payload of a wrapper, or `None` for any other JSON.
    pub fn payload(&mut self, json: &Bytes) -> Option<Datum> {
        // Most other objects are recognized without parsing them.
        let start = json.trim_ascii_start().strip_prefix(b"{")?.trim_ascii_start();
        if !start.starts_with(b"\"schema\"") && !start.starts_with(b"\"payload\"") {
            return None;
        }
        let Datum::Record(members) = parsed(Datum::Json(json.clone())) else { return None };
        let payload = member(&members, "payload")?.clone();
        let Datum::Json(text) = member(&members, "schema")? else { return Some(payload) };
        if *text != self.text {
            self.schema = serde_json::from_slice(text).ok().filter(Value::is_object)?;
            self.text = text.clone();
        }
        Some(typed(payload, &self.schema))
    }
}

/// Interprets JSON by its schema. The parts that the schema does not describe stay JSON.
fn typed(json: Datum, schema: &Value) -> Datum {
    if schema.is_null() {
        return json;
    }
    let datum = match parsed(json) {
        Datum::Text(text) if schema["type"] == "bytes" => {
            base64(&text).map_or(Datum::Text(text), Datum::Bytes)
        }
        Datum::List(items) => {
            Datum::List(items.into_iter().map(|item| typed(item, &schema["items"])).collect())
        }
        Datum::Record(mut members) => {
            for field in schema["fields"].as_array().into_iter().flatten() {
                // Parsed members are sorted by name.
                let name = field["field"].as_str().unwrap_or_default();
                if let Ok(index) = members.binary_search_by_key(&name, |(known, _)| known) {
                    let value = std::mem::replace(&mut members[index].1, Datum::Null);
                    members[index].1 = typed(value, field);
                }
            }
            // A map has one schema for all values.
            let entry = |(name, value)| (name, typed(value, &schema["values"]));
            Datum::Record(members.into_iter().map(entry).collect())
        }
        other => other,
    };
    match schema["name"].as_str().and_then(|name| Logical::of_connect(name, &schema["parameters"]))
    {
        Some(logical) => logical.apply(datum),
        None => datum,
    }
}
