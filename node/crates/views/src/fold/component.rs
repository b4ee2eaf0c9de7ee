//! Takes a text, array, struct or JSON value apart into the values from which it was composed.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use serde_json::value::RawValue;

use super::definition::Evaluate;
use super::text_pattern::TextPattern;

/// One of the values from which an expression composes its result.
#[derive(Clone, Debug)]
pub struct Component {
    /// The expression that computes it.
    pub value: Arc<dyn Evaluate>,
    /// Its place in the result.
    pub location: Location,
}

/// The place of a [`Component`].
#[derive(Clone, Debug, Default)]
pub struct Location {
    /// The way through arrays, structs and JSON.
    pub path: Vec<PathStep>,
    /// What surrounds the component in the text at the end of the path.
    pub pattern: TextPattern,
    /// True if a condition, or a null in another component, can make that text null.
    pub may_vanish: bool,
}

/// One step into a nested value.
#[derive(Clone, Debug)]
pub enum PathStep {
    /// The item of an array, or the field of a struct, with this index.
    Index(usize),
    /// The item of a JSON array.
    JsonItem(usize),
    /// The member of a JSON object.
    JsonMember(String),
    /// The text of a JSON string or number.
    JsonScalar,
}

impl Location {
    /// Returns the text at the end of the path in one row, unless it is null.
    pub(super) fn text(&self, values: &ArrayRef, row: usize) -> Option<String> {
        let mut value = values.slice(row, 1);
        let mut path = &self.path[..];
        while let [PathStep::Index(index), rest @ ..] = path {
            value = child(&value, *index)?;
            path = rest;
        }
        path.iter().try_fold(text_of(&value)?, |json, step| step.in_json(&json))
    }
}

impl PathStep {
    /// Takes the step in JSON. Other values stay raw, so neither their depth nor their range
    /// matters.
    fn in_json(&self, json: &str) -> Option<String> {
        match self {
            PathStep::Index(_) => None,
            PathStep::JsonItem(index) => {
                let items: Vec<&RawValue> = serde_json::from_str(json).ok()?;
                Some(items.get(*index)?.get().to_owned())
            }
            PathStep::JsonMember(name) => {
                let members: BTreeMap<String, &RawValue> = serde_json::from_str(json).ok()?;
                Some(members.get(name)?.get().to_owned())
            }
            PathStep::JsonScalar => {
                serde_json::from_str(json).unwrap_or_else(|_| Some(json.into()))
            }
        }
    }
}

/// Returns the text of a single value, unless it is null.
pub(crate) fn text_of(value: &ArrayRef) -> Option<String> {
    let text = cast(value, &DataType::Utf8).ok()?;
    text.as_string::<i32>().iter().next()?.map(str::to_owned)
}

fn child(value: &ArrayRef, index: usize) -> Option<ArrayRef> {
    if value.is_null(0) {
        return None;
    }
    if let Some(fields) = value.as_struct_opt() {
        return fields.columns().get(index).cloned();
    }
    let items = value.as_list_opt::<i32>()?.value(0);
    (index < items.len()).then(|| items.slice(index, 1))
}
