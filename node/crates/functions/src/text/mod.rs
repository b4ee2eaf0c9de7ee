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

/// Registers all functions of this module.
pub fn register(state: &mut SessionState) -> Result<()> {
    let tables = [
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
    for function in tables.into_iter().flatten().flat_map(|definition| definition.functions()) {
        state.register_udf(function)?;
    }
    Ok(())
}
