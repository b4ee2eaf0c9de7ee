//! Plans PostgreSQL's functions and operators on text, arrays and JSON.
//!
//! Three steps put the functions of [`alluvium_functions::text`] into plans:
//! [`syntax`] for what DataFusion's planner would drop or reject, [`operators`] for operators that
//! depend on their operands' types, and [`corrections`] for calls and casts that it plans with
//! another meaning.

mod corrections;
mod equal_keys;
pub(super) mod json;
mod json_arrays;
mod json_recursion;
mod operators;
mod syntax;

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::execution::{SessionState, SessionStateBuilder};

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

    alluvium_functions::text::register(state)
}
