//! PostgreSQL's joins, subqueries and table functions.

mod as_of;
mod calls;
mod clauses;
mod conditions;
mod frame_exclusion;
mod in_lists;
mod inserted_values;
pub(crate) mod list_items;
mod null_safe_keys;
mod ordering;
mod peer_frames;
mod percentiles;
mod precedence;
mod quantified;
mod result_columns;
mod rows;
mod set_returning;
mod subqueries;
mod syntax;
pub mod system_time;
mod using;

use std::sync::Arc;

use alluvium_functions::any_or_null::any_or_null;
use alluvium_functions::null_safe_key;
use datafusion::common::Result;
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::LogicalPlan;
use datafusion::sql::sqlparser::ast::Statement;

use super::Rules;

pub use self::as_of::NEXT as AS_OF_NEXT;
pub use self::in_lists::SeparateInLists;
pub use self::null_safe_keys::NullSafeKeys;
pub use self::set_returning::is_set_returning;
pub use self::subqueries::only_row;
pub use self::using::PrimaryKeys;
pub(crate) use self::using::{complete, merges, qualify_outer_columns};

/// The rules of this module.
pub(super) const RULES: Rules = Rules {
    register,
    syntax,
    before_coercion,
    after_coercion: |plan, _| list_items::rewrite(plan),
    ..Rules::NONE
};

fn register(state: &mut SessionState) -> Result<()> {
    for function in [only_row(), any_or_null(), list_items::each_row(), null_safe_key::key()] {
        state.register_udf(function)?;
    }
    alluvium_functions::aggregates::ordered::register(state)?;
    state.register_udf(percentiles::position())?;
    state.register_udf(as_of::marker())?;
    state.register_udf(system_time::marker())?;
    state.register_relation_planner(Arc::new(inserted_values::NestedValues))?;
    let options = state.config_mut().options_mut();
    // `ordering` removes the sorts of subqueries, after it has seen what depends on them.
    options.sql_parser.enable_subquery_sort_elimination = false;
    // This rule cuts off rows that nested window functions read.
    options.optimizer.enable_window_limits = false;
    Ok(())
}

fn syntax(statement: &mut Statement, state: &SessionState) -> Result<()> {
    as_of::mark(statement)?;
    precedence::rewrite(statement)?;
    result_columns::rewrite(statement)?;
    percentiles::rewrite(statement)?;
    clauses::rewrite(statement)?;
    calls::rewrite(statement, state)?;
    frame_exclusion::rewrite(statement)?;
    set_returning::rewrite(statement, state)?;
    using::rewrite(statement, state)?;
    conditions::rewrite(statement)?;
    inserted_values::rewrite(statement);
    Ok(())
}

fn before_coercion(plan: LogicalPlan, state: &SessionState) -> Result<LogicalPlan> {
    let plan = as_of::rewrite(system_time::rewrite(plan)?, state)?;
    let plan = subqueries::rewrite(ordering::rewrite(plan)?, state)?;
    let plan = quantified::bind_extremes(plan, state)?;
    peer_frames::rewrite(rows::rewrite(quantified::unwrap_conditions(plan)?)?)
}
