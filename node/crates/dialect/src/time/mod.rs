//! PostgreSQL's dates, times, zones and intervals.
//!
//! Every time has microsecond precision, and a `TIMESTAMPTZ` is in UTC throughout a plan. Where the
//! session's zone matters, it becomes the last argument of a function, unless it is UTC. The
//! difference of two timestamps stays a duration, and becomes an interval where one is needed.
//!
//! | step | modules |
//! |---|---|
//! | syntax tree | [`syntax`] |
//! | planning | [`operators`], [`series`], [`coalesce`] |
//! | before coercion | [`common_type`] |
//! | after coercion | [`casts`], [`session_zone`], [`by_length`] |
//!
//! The functions that these steps put into plans are in [`alluvium_functions::time`].

mod by_length;
mod casts;
mod coalesce;
mod common_type;
mod operators;
mod series;
mod session_zone;
mod syntax;
mod walk;

use std::sync::Arc;

use alluvium_functions::time::{clock, functions};
use datafusion::common::{DFSchema, Result};
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::LogicalPlan;

use self::by_length::ByLength;
use super::Rules;
use crate::bytea::operands;

pub use self::syntax::MicrosecondTimes;
pub use alluvium_functions::time::input::value_in_any_zone;

/// The rules of this module.
pub(super) const RULES: Rules = Rules {
    register,
    syntax: |statement, _| syntax::rewrite(statement),
    before_coercion,
    after_coercion,
    ..Rules::NONE
};

fn register(state: &mut SessionState) -> Result<()> {
    functions::register(state)?;
    clock::register(state)?;
    coalesce::register(state)?;
    state.register_expr_planner(Arc::new(operators::Operators::new(state)?))?;
    state.register_relation_planner(Arc::new(series::TimeSeries))
}

fn before_coercion(plan: LogicalPlan, state: &SessionState) -> Result<LogicalPlan> {
    let by_length = ByLength::new(state)?;
    let exprs = |expr, schema: &DFSchema| {
        common_type::in_expr(expr, schema)?
            .transform_data(|expr| operands::in_coalesce(expr, schema))?
            .transform_data(|expr| by_length.window_order(expr, schema))
    };
    walk::rewrite(plan, &exprs, &common_type::in_node)
}

fn after_coercion(plan: LogicalPlan, state: &SessionState) -> Result<LogicalPlan> {
    let session = session_zone::Session::of(state)?;
    let exprs = |expr, schema: &DFSchema| {
        casts::rewrite(expr, schema, &session)?.transform_data(|expr| session.bind(expr, schema))
    };
    ByLength::new(state)?
        .rewrite(walk::rewrite(plan, &exprs, &|node| operators::in_filter(node, state))?)
}
