//! Multiplication of intervals, as in `n * INTERVAL '1 second'`.
//!
//! Arrow implements it, but DataFusion exposes it neither as an operator nor as a function. The
//! factor must be an integer, because fractional months are specific to PostgreSQL.

use std::sync::Arc;

use alluvium_functions::time::interval_times::{INTERVAL, IntervalTimes};
use arrow::datatypes::DataType;
use datafusion::common::DFSchema;
use datafusion::error::Result;
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::expr::BinaryExpr;
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{
    Expr, ExprSchemable, Operator, ScalarUDF, Signature, Volatility, cast,
};
use datafusion::sql::sqlparser::ast::BinaryOperator;

/// Registers interval multiplication.
pub fn register(state: &mut SessionState) -> Result<()> {
    let signature = Signature::exact(vec![INTERVAL, DataType::Int64], Volatility::Immutable);
    let times = Arc::new(ScalarUDF::new_from_impl(IntervalTimes { signature }));
    state.register_udf(Arc::clone(&times))?;
    state.register_expr_planner(Arc::new(IntervalMultiplication { times }))
}

#[derive(Debug)]
struct IntervalMultiplication {
    times: Arc<ScalarUDF>,
}

impl ExprPlanner for IntervalMultiplication {
    fn plan_binary_op(
        &self,
        expr: RawBinaryExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        if expr.op != BinaryOperator::Multiply {
            return Ok(PlannerResult::Original(expr));
        }
        let (interval, number) = if is_interval(&expr.right, schema) {
            (&expr.right, &expr.left)
        } else if is_interval(&expr.left, schema) {
            (&expr.left, &expr.right)
        } else {
            return Ok(PlannerResult::Original(expr));
        };
        let is_integer = number.get_type(schema).is_ok_and(|number| number.is_integer());
        if !is_integer {
            return Ok(PlannerResult::Original(expr));
        }
        let number = cast(number.clone(), DataType::Int64);
        Ok(PlannerResult::Planned(self.times.call(vec![interval.clone(), number])))
    }
}

/// Returns true if the expression is an interval. Products are not inspected: one that is an
/// interval has already become a function call, and typing each link of a chain would repeat the
/// work.
fn is_interval(expr: &Expr, schema: &DFSchema) -> bool {
    let is_product = matches!(expr, Expr::BinaryExpr(BinaryExpr { op: Operator::Multiply, .. }));
    !is_product && expr.get_type(schema).is_ok_and(|found| found == INTERVAL)
}
