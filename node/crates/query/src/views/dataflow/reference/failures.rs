//! Makes a plan leave out the rows on which an expression fails, as a dataflow does.
//!
//! This covers filters, projections and aggregates. A failure elsewhere, such as in the key of a
//! join, still ends the plan.

use std::sync::Arc;

use alluvium_sql::tree::Tree;
use alluvium_views::dataflow::{conform, nullable};
use arrow::array::{BooleanArray, RecordBatch};
use arrow::datatypes::{DataType, SchemaRef};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::execution::SessionState;
use datafusion::logical_expr::{
    ColumnarValue, Expr, Filter, LogicalPlan, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl,
    Signature, Volatility, when,
};
use datafusion::physical_expr::PhysicalExpr;

/// A function of all columns of a row that is true if some expressions can be evaluated on it.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Succeeds {
    exprs: Vec<Arc<dyn PhysicalExpr>>,
    input: SchemaRef,
    signature: Signature,
}

/// Rewrites an optimized plan, which has no subqueries.
pub(super) fn leave_out(plan: LogicalPlan, state: &SessionState) -> Result<LogicalPlan> {
    let guarded = plan.transform_up(|node| {
        let exprs = match &node {
            LogicalPlan::Filter(filter) => vec![filter.predicate.clone()],
            LogicalPlan::Projection(projection) => projection.expr.clone(),
            LogicalPlan::Aggregate(aggregate) => {
                let operands = aggregate.aggr_expr.iter().flat_map(operands_of);
                aggregate.group_expr.iter().cloned().chain(operands).collect()
            }
            _ => return Ok(Transformed::no(node)),
        };
        let Some(succeeds) = guard(exprs, node.inputs()[0].schema(), state)? else {
            return Ok(Transformed::no(node));
        };
        let filtered =
            |condition, input| Filter::try_new(condition, input).map(LogicalPlan::Filter);
        if let LogicalPlan::Filter(Filter { predicate, input, .. }) = node {
            // Unlike AND, CASE is certain to evaluate its result only where its condition holds.
            return filtered(when(succeeds, predicate).end()?, input).map(Transformed::yes);
        }
        node.map_children(|input| filtered(succeeds.clone(), Arc::new(input)).map(Transformed::yes))
    });
    Ok(guarded?.data)
}

/// Returns the expressions that a call of an aggregate evaluates for each row.
fn operands_of(call: &Expr) -> Vec<Expr> {
    let Expr::AggregateFunction(call) = call.clone().unalias_nested().data else {
        return Vec::new();
    };
    let keys = call.params.order_by.into_iter().map(|key| key.expr);
    let filter = call.params.filter.map(|filter| *filter);
    call.params.args.into_iter().chain(keys).chain(filter).collect()
}

/// Returns the condition that no expression fails, or `None` if none depends on the row.
fn guard(exprs: Vec<Expr>, input: &DFSchema, state: &SessionState) -> Result<Option<Expr>> {
    let exprs = exprs.into_iter().map(Expr::unalias);
    let computed = exprs.filter(|expr| !matches!(expr, Expr::Column(_)) && expr.any_column_refs());
    let compiled = computed.map(|expr| state.create_physical_expr(expr, input));
    let exprs = compiled.collect::<Result<Vec<_>>>()?;
    if exprs.is_empty() {
        return Ok(None);
    }
    // The physical optimizer does not move a volatile condition.
    let signature = Signature::variadic_any(Volatility::Volatile);
    let function = ScalarUDF::from(Succeeds { exprs, input: nullable(input.fields()), signature });
    Ok(Some(function.call(input.columns().into_iter().map(Expr::Column).collect())))
}

impl Succeeds {
    /// Appends the outcome of each row. A batch that fails is halved until it is one row.
    fn try_rows(&self, rows: &RecordBatch, outcomes: &mut Vec<bool>) {
        let count = rows.num_rows();
        let succeeds = self.exprs.iter().all(|expr| expr.evaluate(rows).is_ok());
        if succeeds || count <= 1 {
            outcomes.resize(outcomes.len() + count, succeeds);
            return;
        }
        self.try_rows(&rows.slice(0, count / 2), outcomes);
        self.try_rows(&rows.slice(count / 2, count - count / 2), outcomes);
    }
}

impl ScalarUDFImpl for Succeeds {
    fn name(&self) -> &str {
        "succeeds"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _types: &[DataType]) -> Result<DataType> {
        Ok(DataType::Boolean)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let columns = args.args.iter().map(|column| column.to_array(args.number_rows));
        let rows = conform(&self.input, columns.collect::<Result<_>>()?, args.number_rows)?;
        let mut outcomes = Vec::with_capacity(rows.num_rows());
        self.try_rows(&rows, &mut outcomes);
        Ok(ColumnarValue::Array(Arc::new(BooleanArray::from(outcomes))))
    }
}
