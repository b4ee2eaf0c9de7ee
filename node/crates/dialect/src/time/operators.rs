//! Plans the arithmetic operators on times whose types DataFusion gets wrong or rejects.

use std::sync::Arc;

use alluvium_functions::scalar::types::Type::{
    self, Date, Difference, Instant, Integer, Interval, Local, Text, Time,
};
use alluvium_functions::time::functions::{DATE_MINUS, DATE_PLUS, DIVIDE, MULTIPLY};
use alluvium_functions::time::input;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{
    BinaryExpr, Expr, ExprSchemable, LogicalPlan, Operator, ScalarUDF, binary_expr, cast,
};
use datafusion::sql::sqlparser::ast::BinaryOperator;

use super::walk;

/// The planner.
#[derive(Debug)]
pub(super) struct Operators {
    multiply: Arc<ScalarUDF>,
    divide: Arc<ScalarUDF>,
    plus: Arc<ScalarUDF>,
    minus: Arc<ScalarUDF>,
}

impl Operators {
    /// Creates the planner. Its functions must be registered.
    pub(super) fn new(state: &SessionState) -> Result<Operators> {
        Ok(Operators {
            multiply: state.udf(MULTIPLY.name())?,
            divide: state.udf(DIVIDE.name())?,
            plus: state.udf(DATE_PLUS.name())?,
            minus: state.udf(DATE_MINUS.name())?,
        })
    }
}

impl ExprPlanner for Operators {
    fn plan_binary_op(
        &self,
        expr: RawBinaryExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        let op = match expr.op {
            BinaryOperator::Plus => Operator::Plus,
            BinaryOperator::Minus => Operator::Minus,
            BinaryOperator::Multiply => Operator::Multiply,
            BinaryOperator::Divide => Operator::Divide,
            BinaryOperator::Eq
            | BinaryOperator::NotEq
            | BinaryOperator::Lt
            | BinaryOperator::LtEq
            | BinaryOperator::Gt
            | BinaryOperator::GtEq => {
                return Ok(PlannerResult::Original(with_interval_literal(expr, schema)));
            }
            _ => return Ok(PlannerResult::Original(expr)),
        };
        let type_of = |operand: &Expr| Type::of(&operand.get_type(schema).ok()?);
        let is_sum = matches!(op, Operator::Plus | Operator::Minus);
        let right = type_of(&expr.right);
        let left = type_of(&expr.left);
        let is_interval = |found: Option<Type>| found.is_some_and(Type::is_interval);
        Ok(PlannerResult::Planned(match (op, left, right) {
            (Operator::Multiply, ..) if is_interval(left) => {
                self.multiply.call(vec![expr.left, expr.right])
            }
            (Operator::Multiply, ..) if is_interval(right) => {
                self.multiply.call(vec![expr.right, expr.left])
            }
            (Operator::Divide, ..) if is_interval(left) => {
                self.divide.call(vec![expr.left, expr.right])
            }
            (Operator::Plus, Some(Date), Some(Time | Integer))
            | (Operator::Plus, Some(Time | Integer), Some(Date)) => {
                self.plus.call(vec![expr.left, expr.right])
            }
            (Operator::Minus, Some(Date), Some(Integer)) => {
                self.minus.call(vec![expr.left, expr.right])
            }
            (_, Some(left), Some(right)) if is_sum => {
                let Some((left, right)) = operand_types(op, left, right, &expr.right) else {
                    return Ok(PlannerResult::Original(expr));
                };
                let left = expr.left.cast_to(&left.arrow(), schema)?;
                binary_expr(left, op, expr.right.cast_to(&right.arrow(), schema)?)
            }
            _ => return Ok(PlannerResult::Original(expr)),
        }))
    }
}

/// Turns `date - date` in a filter into a call. DataFusion fails to estimate its range.
pub(super) fn in_filter(
    node: LogicalPlan,
    state: &SessionState,
) -> Result<Transformed<LogicalPlan>> {
    if !matches!(node, LogicalPlan::Filter(_) | LogicalPlan::Join(_)) {
        return Ok(Transformed::no(node));
    }
    walk::rewrite_node(node, &|expr, schema| match expr {
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Minus, right })
            if right.get_type(schema)? == Date.arrow()
                && left.get_type(schema)? == Date.arrow() =>
        {
            Ok(Transformed::yes(state.udf(DATE_MINUS.name())?.call(vec![*left, *right])))
        }
        other => Ok(Transformed::no(other)),
    })
}

/// Casts a text literal that is compared with an interval.
fn with_interval_literal(mut expr: RawBinaryExpr, schema: &DFSchema) -> RawBinaryExpr {
    let is_text = |operand: &Expr| operand.as_literal().is_some_and(|it| it.try_as_str().is_some());
    let (literal, other) = if is_text(&expr.left) {
        (&mut expr.left, &expr.right)
    } else {
        (&mut expr.right, &expr.left)
    };
    if is_text(literal)
        && other.get_type(schema).is_ok_and(|found| Type::of(&found).is_some_and(Type::is_interval))
    {
        *literal = cast(std::mem::take(literal), Interval.arrow());
    }
    expr
}

/// Returns the types to which the operands of `+` or `-` are cast, if DataFusion needs that.
fn operand_types(
    op: Operator,
    left: Type,
    right: Type,
    right_operand: &Expr,
) -> Option<(Type, Type)> {
    let literal = || right_operand.as_literal()?.try_as_str()?;
    let is_minus = op == Operator::Minus;
    let timestamp = |of: Type| if of == Date { Local } else { of };
    Some(match (left, right) {
        (Date, Interval | Difference) => (Local, right),
        (Interval | Difference, Date) if !is_minus => (left, Local),
        (Time, Difference) => (Time, Interval),
        (Date | Local | Instant, Text)
            if is_minus && literal().is_none_or(|it| input::local(it).is_ok()) =>
        {
            (left, left)
        }
        (Text, Date | Local | Instant) if is_minus => (right, right),
        (Date | Local | Instant | Time, Text) => (timestamp(left), Interval),
        (Text, Local | Instant | Time) => (Interval, right),
        (Interval | Difference, Text) | (Text, Interval | Difference) => (Interval, Interval),
        (Date, Date) => return None,
        (Instant, Date | Local | Instant) | (Date | Local, Instant) if is_minus => {
            (Instant, Instant)
        }
        (Date | Local, Date | Local) if is_minus => (Local, Local),
        _ => return None,
    })
}
