//! PostgreSQL's numbers: exact literals, and arithmetic that fails instead of wrapping.
//!
//! Before DataFusion coerces types, this module chooses the common type of numbers that meet
//! ([`coercion`], [`columns`]) and replaces the operators ([`arithmetic`]). Afterwards it replaces
//! the casts and functions that DataFusion computes or optimizes wrongly ([`cast`], [`floats`]).
//! The code that runs for each row is in [`alluvium_functions::numbers`].

mod coercion;
mod columns;
mod elements;
mod floats;
mod functions;
mod literals;
mod names;
mod rounding;
mod traversal;

use alluvium_functions::numbers::{
    arithmetic, cast, domain, extremes, ranks, shifts, sign, sliding, sum, unordered,
};
use datafusion::common::Result;
use datafusion::execution::SessionState;
use datafusion::logical_expr::LogicalPlan;

use super::Rules;

pub use self::floats::without_merged_zeros;
pub use alluvium_functions::numbers::arithmetic::as_written;
pub use alluvium_functions::numbers::sum::rounds_mean;

/// The rules of this module.
pub(super) const RULES: Rules =
    Rules { register, syntax: literals::rewrite, before_coercion, after_coercion, ..Rules::NONE };

fn register(state: &mut SessionState) -> Result<()> {
    state.config_mut().options_mut().sql_parser.parse_float_as_decimal = true;
    arithmetic::register(state)?;
    cast::register(state)?;
    domain::register(state)?;
    elements::register(state)?;
    extremes::register(state)?;
    functions::register(state)?;
    ranks::register(state)?;
    shifts::register(state)?;
    sign::register(state)?;
    unordered::register(state)?;
    sum::register(state)
}

fn before_coercion(plan: LogicalPlan, state: &SessionState) -> Result<LogicalPlan> {
    let floats = rounding::FloatColumns::of(&plan)?;
    let plan = traversal::rewrite(plan, &columns::rewrite, &|expr, schema| {
        elements::unwrap(expr)
            .transform_data(|expr| functions::sign_operands(expr, schema))?
            .transform_data(|expr| coercion::rewrite(expr, schema))?
            .transform_data(|expr| rounding::rewrite(expr, schema, &floats, state))?
            .transform_data(|expr| functions::rewrite(expr, schema, state))?
            .transform_data(|expr| arithmetic::rewrite(expr, schema))
    })?;
    names::restore(columns::conform_insert(plan)?)
}

fn after_coercion(plan: LogicalPlan, state: &SessionState) -> Result<LogicalPlan> {
    traversal::rewrite(plan, &floats::rewrite_sort, &|expr, schema| {
        cast::rewrite(expr, schema)?
            .transform_data(|expr| floats::rewrite(expr, schema))?
            .transform_data(|expr| Ok(sliding::rewrite(expr)))?
            .transform_data(|expr| domain::rewrite(expr, state))
    })
}
