//! Lists the keys that the condition of a `DELETE` names with `=` or `IN`.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use alluvium_core::lineage::ERASED_KEYS_MAX;
use alluvium_core::stream::Stream;
use alluvium_formats::columns::scan_schema;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{conform, nullable};
use arrow::array::{ArrayRef, AsArray, UInt64Array, new_null_array};
use arrow::compute::{cast, filter, take};
use arrow::datatypes::{DataType, Field, Fields};

use super::erasure::{Condition, columns_read, too_many_keys};

/// The keys that a condition names: an array for each of their parts, with a row for each key.
pub(super) type NamedKeys = BTreeMap<KeyPart, ArrayRef>;

/// One of the values of which a key consists. Fields sort first, as a dataflow expects them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum KeyPart {
    /// The text at a path in a JSON column.
    Field(String, Vec<String>),
    Column(String),
}

impl KeyPart {
    pub(super) fn column(&self) -> &str {
        let (KeyPart::Field(column, _) | KeyPart::Column(column)) = self;
        column
    }

    pub(super) fn path(&self) -> Option<&[String]> {
        match self {
            KeyPart::Field(_, path) => Some(path.as_slice()),
            KeyPart::Column(_) => None,
        }
    }
}

impl fmt::Display for KeyPart {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.column())?;
        let path = self.path().unwrap_or_default();
        for (index, name) in path.iter().enumerate() {
            let operator = if index + 1 == path.len() { "->>" } else { "->" };
            write!(formatter, "{operator}'{}'", name.replace('\'', "''"))?;
        }
        Ok(())
    }
}

/// Returns true if JSON fields of this column are parts of the keys.
pub(super) fn has_fields_of(keys: &NamedKeys, column: &str) -> bool {
    keys.keys().any(|part| part.path().is_some() && part.column() == column)
}

impl Condition {
    /// Returns all values of its columns and fields that satisfy the condition, if it names them.
    pub(super) fn named_keys(&self, stream: &Stream) -> Result<Option<NamedKeys>, SqlError> {
        // Find the parts, each with the name under which `test` reads it.
        let input = &self.fold.input;
        let mut test = Arc::clone(&self.filter);
        let mut parts: Vec<(String, KeyPart)> = Vec::new();
        if let Some(over) = self.filter.over_fields(input.fields().len()) {
            for (name, column, path) in over.fields {
                parts.push((name, KeyPart::Field(input.field(column).name().clone(), path)));
            }
            test = over.expression;
        }
        for name in columns_read(&self.fold, &*test) {
            parts.push((name.clone(), KeyPart::Column(name)));
        }

        let named = parts.iter().map(|(name, _)| test.required_values(name));
        let Some(named) = named.collect::<Option<Vec<ArrayRef>>>() else { return Ok(None) };
        let count = named.iter().fold(1, |count: usize, values| count.saturating_mul(values.len()));
        if ERASED_KEYS_MAX < count {
            return Err(too_many_keys());
        }

        // Combine each value of a part with all values of the others.
        let mut candidates: BTreeMap<&String, ArrayRef> = BTreeMap::new();
        let mut fields = input.fields().to_vec();
        let mut stride = 1;
        for ((name, part), values) in parts.iter().zip(&named) {
            let indexes = (0..count).map(|row| (row / stride % values.len()) as u64);
            candidates.insert(name, take(values, &UInt64Array::from_iter_values(indexes), None)?);
            stride *= values.len();
            if part.path().is_some() {
                fields.push(Arc::new(Field::new(name, values.data_type().clone(), true)));
            }
        }

        // Make an event of each combination. The condition reads none of the null columns.
        let schema = nullable(&Fields::from(fields));
        let columns = schema.fields().iter().map(|field| match candidates.get(field.name()) {
            Some(values) => Arc::clone(values),
            None => new_null_array(field.data_type(), count),
        });
        let events = conform(&schema, columns.collect(), count)?;
        let Ok(verdicts) = test.evaluate(&events) else { return Ok(None) };
        let verdicts = cast(&verdicts, &DataType::Boolean)?;

        // Keep those that satisfy it, in the types that views read.
        let scanned = scan_schema(&stream.definition.schema);
        let mut keys = NamedKeys::new();
        for (name, part) in &parts {
            let values = filter(&candidates[&name], verdicts.as_boolean())?;
            let values = match part {
                KeyPart::Field(..) => cast(&values, &DataType::Utf8)?,
                KeyPart::Column(_) => cast(&values, scanned.field_with_name(name)?.data_type())?,
            };
            keys.insert(part.clone(), values);
        }
        Ok(Some(keys))
    }
}
