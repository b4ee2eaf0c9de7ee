//! Reads the key of an erasure from stored JSON documents, as the operator `->>` does.

use std::fmt;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, StringArray};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use arrow::error::ArrowError;
use serde::Deserializer;
use serde::de::{MapAccess, Visitor};
use serde_json::value::RawValue;

/// Returns the text at a path in each document, or a null.
pub(super) fn texts_at(documents: &ArrayRef, path: &[String]) -> Result<ArrayRef, ArrowError> {
    // Another input of a union can have any type under the column's name.
    if !documents.data_type().is_string() {
        return Ok(Arc::new(StringArray::new_null(documents.len())));
    }
    let documents = cast(documents, &DataType::Utf8View)?;
    let texts = documents.as_string_view().iter().map(|document| text_at(document?, path));
    Ok(Arc::new(StringArray::from_iter(texts)))
}

fn text_at(document: &str, path: &[String]) -> Option<String> {
    match path.iter().try_fold(document, |object, name| member(object, name))? {
        "null" => None,
        string if string.starts_with('"') => serde_json::from_str(string).ok(),
        other => Some(other.to_owned()),
    }
}

/// Returns the JSON of the first member with a name.
fn member<'a>(object: &'a str, name: &str) -> Option<&'a str> {
    let mut search = Search { name, found: None };
    // The search leaves the later members unread, which the parser reports as an error.
    let _outcome = serde_json::Deserializer::from_str(object).deserialize_map(&mut search);
    search.found
}

struct Search<'a, 'b> {
    name: &'b str,
    found: Option<&'a str>,
}

impl<'a> Visitor<'a> for &mut Search<'a, '_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut members: A) -> Result<(), A::Error> {
        while let Some((name, value)) = members.next_entry::<String, &'a RawValue>()? {
            if name == self.name {
                self.found = Some(value.get());
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::text_at;

    #[test]
    fn the_first_member_with_each_name_gives_the_text() {
        for (document, text) in [
            (r#"{"x": [1], "a": {"b": "x\u0079z", "b": "second"}, "a": 2}"#, Some("xyz")),
            (r#" {"\u0061": {"b": 7.50 }, "cut"#, Some("7.50")),
            (r#"{"a": {"b": "null"}}"#, Some("null")),
            (r#"{"a": {"b": null}}"#, None),
            (r#"{"a": ["b"], "b": "c"}"#, None),
            ("plain text", None),
        ] {
            assert_eq!(text_at(document, &["a".into(), "b".into()]).as_deref(), text, "{document}");
        }
    }
}
