//! The nulls of `ANY` over an array.
//!
//! DataFusion's `x = ANY (array)` is true in the right cases, but confuses false and null. The
//! function `any_or_null(found, x IS NULL, array)` tells them apart. A condition treats both alike,
//! and keeps the plain form, which scans use for pruning.

use std::sync::Arc;

use arrow::array::{Array, AsArray, BooleanArray};
use arrow::datatypes::{ArrowNativeType, DataType};
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::utils::take_function_args;
use datafusion::common::{Result, exec_err};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{
    ColumnarValue, Expr, LogicalPlan, Operator, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl,
    Signature, Volatility,
};

/// The name of the function.
pub(super) const ANY_OR_NULL: &str = "any_or_null";

/// Returns the function.
pub(super) fn any_or_null() -> Arc<ScalarUDF> {
    Arc::new(ScalarUDF::new_from_impl(AnyOrNull(Signature::any(3, Volatility::Immutable))))
}

/// Removes the function from `WHERE`, `HAVING`, `ON`, `FILTER` and `WHEN`.
pub(super) fn unwrap_conditions(plan: LogicalPlan) -> Result<LogicalPlan> {
    let rewritten = plan.transform_up_with_subqueries(|node| {
        let is_condition = matches!(node, LogicalPlan::Filter(_) | LogicalPlan::Join(_));
        let preserver = NamePreserver::new(&node);
        node.map_expressions(|mut expr| {
            if !expr.exists(|part| Ok(is_call(part)))? {
                return Ok(Transformed::no(expr));
            }
            let name = preserver.save(&expr);
            if is_condition {
                unwrap(&mut expr);
            }
            let expr = expr.transform_up(|mut part| {
                match &mut part {
                    Expr::Case(case) if case.expr.is_none() => {
                        case.when_then_expr.iter_mut().for_each(|(when, _)| unwrap(when));
                    }
                    Expr::AggregateFunction(call) => {
                        call.params.filter.iter_mut().for_each(|filter| unwrap(filter));
                    }
                    _ => {}
                }
                Ok(Transformed::yes(part))
            })?;
            Ok(expr.update_data(|expr| name.restore(expr)))
        })
    })?;
    Ok(rewritten.data)
}

fn is_call(expr: &Expr) -> bool {
    matches!(expr, Expr::ScalarFunction(call) if call.name() == ANY_OR_NULL && call.args.len() == 3)
}

fn unwrap(condition: &mut Expr) {
    let mut left = vec![condition];
    while let Some(term) = left.pop() {
        if is_call(term) {
            if let Expr::ScalarFunction(call) = term {
                *term = call.args.swap_remove(0);
            }
        } else if let Expr::BinaryExpr(binary) = term
            && matches!(binary.op, Operator::And | Operator::Or)
        {
            left.extend([&mut *binary.left, &mut *binary.right]);
        }
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct AnyOrNull(Signature);

impl ScalarUDFImpl for AnyOrNull {
    fn name(&self) -> &str {
        ANY_OR_NULL
    }

    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        Ok(args.first().map(|found| found.schema_name().to_string()).unwrap_or_default())
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Boolean)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [found, is_null, lists] = take_function_args(self.name(), args.args)?;
        let flags = |flags: ColumnarValue| {
            flags.cast_to(&DataType::Boolean, None)?.into_array(args.number_rows)
        };
        let (found, is_null) = (flags(found)?, flags(is_null)?);
        let is_constant = matches!(lists, ColumnarValue::Scalar(_));
        let contents = contents(&lists.into_array(1)?)?;
        let rows = found.as_boolean().iter().zip(is_null.as_boolean()).enumerate();
        let values = rows.map(|(row, (found, is_null))| {
            match (found, contents[if is_constant { 0 } else { row }]) {
                (Some(true), _) => Some(true),
                (_, Content::Empty) => Some(false),
                (_, Content::Values) if is_null == Some(false) => Some(false),
                (_, Content::Values | Content::Unknown) => None,
            }
        });
        Ok(ColumnarValue::Array(Arc::new(values.collect::<BooleanArray>())))
    }
}

#[derive(Clone, Copy)]
enum Content {
    Empty,
    /// Elements, of which none is null.
    Values,
    /// The array or one of its elements is null.
    Unknown,
}

fn contents(lists: &dyn Array) -> Result<Vec<Content>> {
    let item = match lists.data_type() {
        DataType::Null => return Ok(vec![Content::Unknown; lists.len()]),
        DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _) => item,
        _ => return exec_err!("ANY requires an array or a subquery on its right side"),
    };
    let lists = arrow::compute::cast(lists, &DataType::LargeList(Arc::clone(item)))?;
    let lists = lists.as_list::<i64>();
    let nulls = lists.values().logical_nulls();
    let contents = lists.value_offsets().windows(2).enumerate().map(|(row, bounds)| {
        let mut elements = bounds[0].as_usize()..bounds[1].as_usize();
        if lists.is_valid(row) && elements.is_empty() {
            Content::Empty
        } else if lists.is_null(row)
            || nulls.as_ref().is_some_and(|it| elements.any(|at| it.is_null(at)))
        {
            Content::Unknown
        } else {
            Content::Values
        }
    });
    Ok(contents.collect())
}
