//! PostgreSQL's functions on text, arrays and JSON.

pub mod arrays;
pub mod float_arrays;
pub mod format;
pub mod json;
pub mod output;
pub mod patterns;
pub mod strings;

use datafusion::common::Result;
use datafusion::execution::SessionState;

use crate::declaration::Declaration;
use crate::scalar::definition::Definition;

const TABLES: &[&[Definition]] = &[
    arrays::FUNCTIONS,
    &[float_arrays::UNSIGNED_ZEROS],
    format::FUNCTIONS,
    json::build::FUNCTIONS,
    json::document::FUNCTIONS,
    json::extract::FUNCTIONS,
    json::order::FUNCTIONS,
    output::FUNCTIONS,
    patterns::FUNCTIONS,
    strings::FUNCTIONS,
];

/// Returns the declarations of all functions of this module.
pub(crate) fn declarations() -> impl Iterator<Item = Declaration> {
    TABLES.iter().copied().flatten().flat_map(Definition::declarations)
}

/// Registers all functions of this module.
pub fn register(state: &mut SessionState) -> Result<()> {
    TABLES.iter().copied().flatten().try_for_each(|function| function.register(state))
}
