//! PostgreSQL's functions on text, arrays and JSON.

pub mod arrays;
mod batch;
pub mod format;
pub mod function;
pub mod json;
pub mod output;
pub mod patterns;
pub mod strings;

use datafusion::common::Result;
use datafusion::execution::{FunctionRegistry, SessionState};

use self::function::Definition;
use crate::declaration::Declaration;

const TABLES: &[&[Definition]] = &[
    arrays::FUNCTIONS,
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
    for function in TABLES.iter().copied().flatten().flat_map(|definition| definition.functions()) {
        state.register_udf(function)?;
    }
    Ok(())
}
