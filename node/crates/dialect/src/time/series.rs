//! Plans `FROM generate_series(start, end, step)` over times.
//!
//! DataFusion's table function computes its arguments before any rule of the dialect sees them,
//! and counts in nanoseconds. Here the series is an ordinary expression that is unnested.

use alluvium_functions::scalar::types::Type;
use alluvium_functions::time::functions::SERIES;
use alluvium_sql::error::SqlError;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::planner::{
    PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning,
};
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlanBuilder};
use datafusion::sql::sqlparser::ast::{FunctionArg, FunctionArgExpr, TableFactor};

/// The name of the series' column.
const COLUMN: &str = "value";

/// The planner.
#[derive(Debug)]
pub(super) struct TimeSeries;

impl RelationPlanner for TimeSeries {
    fn plan_relation(
        &self,
        relation: TableFactor,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<RelationPlanning> {
        let (Some(args), TableFactor::Table { alias, .. }) =
            (arguments(&relation, context), &relation)
        else {
            return Ok(RelationPlanning::Original(Box::new(relation)));
        };
        let series = context.context_provider().get_function_meta(SERIES.name());
        let series =
            series.ok_or_else(|| SqlError::internal("generate_series is not registered"))?;
        let plan = LogicalPlanBuilder::empty(true)
            .project([series.call(args).alias(COLUMN)])?
            .unnest_column(COLUMN)?
            .alias(format!("\"{}()\"", SERIES.name()))?
            .build()?;
        Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, alias.clone()))))
    }
}

/// Returns the arguments of a relation that is a series of times.
fn arguments(
    relation: &TableFactor,
    context: &mut dyn RelationPlannerContext,
) -> Option<Vec<Expr>> {
    let TableFactor::Table { name, args: Some(args), with_ordinality: false, .. } = relation else {
        return None;
    };
    if args.args.len() != 3 || !name.to_string().eq_ignore_ascii_case(SERIES.name()) {
        return None;
    }
    let schema = DFSchema::empty();
    let args = args.args.iter().map(|arg| match arg {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(arg)) => {
            context.sql_to_expr(arg.clone(), &schema).ok()
        }
        _ => None,
    });
    let args: Vec<Expr> = args.collect::<Option<_>>()?;
    let mut types = args.iter().filter_map(|arg| Type::of(&arg.get_type(&schema).ok()?));
    types.any(|it| it.has_date() || it.is_interval()).then_some(args)
}
