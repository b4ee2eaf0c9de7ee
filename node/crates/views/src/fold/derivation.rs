//! What an expression keeps of a column, which decides how an erased key is found in its values.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch};
use arrow::datatypes::DataType;

use super::definition::Evaluate;

/// The relation of an expression to a column that it reads.
#[derive(Clone, Debug)]
pub enum Derivation {
    /// The value identifies the same thing as the column, as with `lower` or `md5`.
    Identity {
        /// Computes the value from a batch that has only the column. There is none for a copy.
        spelling: Option<Arc<dyn Evaluate>>,
        /// False if some rows get a constant instead, as with `CASE`.
        is_total: bool,
    },
    /// Many keys share a value, as with a prefix.
    Part,
    /// Anything else.
    Unknown,
}

/// The constants that an expression may show in the place of a column, as `coalesce` does.
#[derive(Clone, Debug)]
pub struct Fallbacks {
    /// Their texts.
    pub constants: Vec<String>,
    /// True if they replace only nulls. An erased key has none, so the expression always shows it.
    pub replace_only_nulls: bool,
}

impl Derivation {
    /// Returns true if the value may stay when the key is erased.
    #[must_use]
    pub fn is_anonymous(&self, is_measurement: bool) -> bool {
        match self {
            Derivation::Identity { .. } => false,
            Derivation::Part => true,
            Derivation::Unknown => is_measurement,
        }
    }
}

/// Returns true for numbers, times and truth values.
#[must_use]
pub fn is_measurement(data_type: &DataType) -> bool {
    data_type.is_numeric() || data_type.is_temporal() || *data_type == DataType::Boolean
}

/// Returns the spelling of one value, unless it is null or fails. No state has it then.
pub fn spell(spelling: &dyn Evaluate, value: &ArrayRef) -> Option<ArrayRef> {
    let row = RecordBatch::try_from_iter([("key", Arc::clone(value))]).ok()?;
    spelling.evaluate(&row).ok().filter(|spelled| spelled.logical_null_count() == 0)
}
