//! PostgreSQL's functions and operators on text, arrays and JSON.
//!
//! [`function`] turns a table of definitions into DataFusion's functions, which [`strings`],
//! [`format`], [`arrays`], [`patterns`] and [`json`] fill. Three steps put them into plans:
//! [`syntax`] for what DataFusion's planner would drop or reject, [`operators`] for operators that
//! depend on their operands' types, and [`corrections`] for calls and casts that it plans with
//! another meaning.

mod arrays;
mod batch;
mod corrections;
mod format;
mod function;
mod json;
mod operators;
mod output;
mod patterns;
mod strings;
mod syntax;

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::execution::{FunctionRegistry, SessionState, SessionStateBuilder};

use super::Rules;

/// The rules of this module.
pub(super) const RULES: Rules = Rules {
    register,
    syntax: |statement, _| syntax::rewrite(statement),
    before_coercion: corrections::before_coercion,
    after_coercion: corrections::after_coercion,
    ..Rules::NONE
};

fn register(state: &mut SessionState) -> Result<()> {
    // The first planner that accepts an operator plans it, and a state can only append planners.
    let mut builder = SessionStateBuilder::new_from_existing(state.clone());
    builder.expr_planners().get_or_insert_default().insert(0, Arc::new(operators::Operators));
    *state = builder.build();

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
    for function in tables.into_iter().flatten().flat_map(|it| it.functions()) {
        state.register_udf(function)?;
    }
    Ok(())
}
