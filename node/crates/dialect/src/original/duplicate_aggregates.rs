//! Disambiguates aggregates with the same name, such as `max(d)` and `max(CAST(d AS TIMESTAMP))`.
//!
//! DataFusion omits casts from column names and identifies a query's aggregates by name. The first
//! aggregate keeps its name, and the others get distinct ones.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use datafusion::error::Result;
use datafusion::logical_expr::Expr;
use datafusion::logical_expr::expr::{AggregateFunction, AggregateFunctionParams};
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawAggregateExpr};
use parking_lot::Mutex;

use super::scalar_subquery::has_subquery;

/// The first aggregate with each name in one statement.
#[derive(Debug, Default)]
pub struct DuplicateAggregates {
    first: Mutex<HashMap<String, AggregateFunction>>,
}

impl DuplicateAggregates {
    /// Returns true if `aggregate` equals the first aggregate with its name.
    fn keeps_name(&self, aggregate: &AggregateFunction) -> Result<bool> {
        let name = aggregate.func.schema_name(&aggregate.params)?;
        let mut first = self.first.lock();
        Ok(first.entry(name).or_insert_with(|| aggregate.clone()) == aggregate)
    }
}

impl ExprPlanner for DuplicateAggregates {
    fn plan_aggregate(&self, expr: RawAggregateExpr) -> Result<PlannerResult<RawAggregateExpr>> {
        let RawAggregateExpr { func, args, distinct, filter, order_by, null_treatment } = expr;
        let params = AggregateFunctionParams { args, distinct, filter, order_by, null_treatment };
        let aggregate = AggregateFunction { func, params };
        let keeps_name = self.keeps_name(&aggregate)?;
        let AggregateFunction { func, params } = aggregate;
        let AggregateFunctionParams { args, distinct, filter, order_by, null_treatment } = params;
        let args = if keeps_name { args } else { args.into_iter().map(named).collect() };
        let filter = filter.map(|filter| {
            if keeps_name || !has_subquery(&filter) { filter } else { Box::new(named(*filter)) }
        });
        let expr = RawAggregateExpr { func, args, distinct, filter, order_by, null_treatment };
        Ok(PlannerResult::Original(expr))
    }
}

/// Aliases an argument with its full text, including casts. The parentheses distinguish it from an
/// argument without casts.
fn named(arg: Expr) -> Expr {
    if matches!(arg, Expr::Literal(..)) {
        return arg;
    }
    // The text of an expression leaves out its subqueries.
    let name = if has_subquery(&arg) {
        format!("({arg} {:x})", BuildHasherDefault::<DefaultHasher>::default().hash_one(&arg))
    } else {
        format!("({arg})")
    };
    arg.alias(name)
}
