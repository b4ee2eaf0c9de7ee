//! Counts distinct rows and arrays by their encoded bytes.
//!
//! DataFusion refuses `count(DISTINCT a, b)`. For each distinct row or array, it holds and accounts
//! for the whole batch in which that arrived.

use std::sync::Arc;

use alluvium_functions::null_safe_key::key;
use alluvium_sql::tree::PlanTree;
use arrow::datatypes::DataType;
use arrow::row::{RowConverter, SortField};
use datafusion::common::DFSchema;
use datafusion::common::tree_node::Transformed;
use datafusion::error::Result;
use datafusion::functions::core::expr_fn::r#struct;
use datafusion::functions_aggregate::count::count_udaf;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, cast, lit, when};
use datafusion::optimizer::optimizer::ApplyOrder;
use datafusion::optimizer::{OptimizerConfig, OptimizerRule};

/// The name of the rule.
pub(crate) const RULE: &str = "distinct_rows";

/// Rewrites those calls. It runs after `SingleDistinctToGroupBy`, because that rule's plan spills.
#[derive(Debug)]
pub(crate) struct DistinctRows;

impl OptimizerRule for DistinctRows {
    fn name(&self) -> &str {
        RULE
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::TopDown)
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        _config: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        let LogicalPlan::Aggregate(aggregate) = &plan else { return Ok(Transformed::no(plan)) };
        let input = Arc::clone(aggregate.input.schema());
        let names = NamePreserver::new(&plan);
        plan.rewrite_expressions(|expr| {
            Ok(match by_bytes(&expr, &input)? {
                Some(call) => Transformed::yes(names.save(&expr).restore(call)),
                None => Transformed::no(expr),
            })
        })
    }
}

/// Returns the replacement of an expression, if it is such a count.
fn by_bytes(expr: &Expr, input: &DFSchema) -> Result<Option<Expr>> {
    let call = match expr {
        Expr::Alias(alias) => return by_bytes(&alias.expr, input),
        Expr::AggregateFunction(call) if call.params.distinct && call.func == count_udaf() => call,
        _ => return Ok(None),
    };
    let arguments = &call.params.args;
    let types = arguments.iter().map(|it| it.get_type(input)).collect::<Result<Vec<_>>>()?;
    let is_row = 1 < types.len() || types.iter().any(DataType::is_nested);
    let fields = Vec::from_iter(types.into_iter().map(SortField::new));
    if !is_row || !RowConverter::supports_fields(&fields) {
        return Ok(None);
    }

    let counts = arguments.iter().fold(lit(true), |all, it| all.and(it.clone().is_not_null()));
    let bytes = key().call(vec![r#struct(arguments.clone())]);
    // With sets of `Binary` values, many small groups exceed the memory of a statement.
    let bytes = cast(bytes, DataType::BinaryView);
    let mut call = call.clone();
    call.params.args = vec![when(counts, bytes).end()?];
    Ok(Some(Expr::AggregateFunction(call)))
}
