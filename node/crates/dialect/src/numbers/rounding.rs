//! `round`, `trunc`, `ceil` and `floor`.
//!
//! PostgreSQL rounds a float's ties to even, and a NUMERIC's away from zero. Some of its NUMERIC
//! results are floats here, such as the mean of integers. Ties therefore go to even only for values
//! that derive from a float column of a stream or from a cast to a float.

use std::collections::HashSet;

use alluvium_functions::numbers::types::Digits;
use alluvium_sql::tree::{PlanTree, Tree};
use arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::datasource::TableType;
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, cast, lit};

use super::coercion::cast_to;

/// The names of the columns of a plan that derive from what is a float in PostgreSQL too.
pub(super) struct FloatColumns(HashSet<String>);

impl FloatColumns {
    pub(super) fn of(plan: &LogicalPlan) -> Result<FloatColumns> {
        let mut floats = FloatColumns(HashSet::new());
        let mut computed = Vec::new();
        plan.visit_all(|node| {
            if let LogicalPlan::TableScan(scan) = node
                && scan.source.table_type() != TableType::View
            {
                let fields = scan.projected_schema.fields().iter();
                let fields = fields.filter(|field| field.data_type().is_floating());
                floats.0.extend(fields.map(|field| field.name().clone()));
            } else if node.schema().fields().iter().any(|field| field.data_type().is_floating())
                && !matches!(node, LogicalPlan::Values(_) | LogicalPlan::Filter(_))
            {
                computed.extend(node.expressions());
            }
            Ok(TreeNodeRecursion::Continue)
        })?;
        // In this order, each expression comes after those that it reads.
        for expr in computed.iter().rev() {
            if floats.are_in(expr) {
                floats.0.insert(expr.qualified_name().1);
            }
        }
        Ok(floats)
    }

    fn are_in(&self, expr: &Expr) -> bool {
        let found = expr.exists(|part| {
            Ok(match part {
                Expr::Column(column) => self.0.contains(&column.name),
                Expr::Cast(cast) => cast.field.data_type().is_floating(),
                _ => false,
            })
        });
        found.unwrap_or(false)
    }
}

pub(super) fn rewrite(
    mut expr: Expr,
    schema: &DFSchema,
    floats: &FloatColumns,
    state: &SessionState,
) -> Result<Transformed<Expr>> {
    let Expr::ScalarFunction(call) = &mut expr else { return Ok(Transformed::no(expr)) };
    if !["round", "trunc", "ceil", "floor"].contains(&call.name()) {
        return Ok(Transformed::no(expr));
    }
    let Some(Ok(number)) = call.args.first().map(|number| number.get_type(schema)) else {
        return Ok(Transformed::no(expr));
    };
    let is_real = number == DataType::Float32 && call.args.len() == 1;
    if is_real {
        cast_to(&mut call.args[0], &DataType::Float64);
    }
    let result = match (call.func.name(), call.args.as_mut_slice()) {
        ("round", [value]) if number.is_floating() && floats.are_in(value) => {
            call.func = state.udf("nearest_integer")?;
            return Ok(Transformed::yes(expr));
        }
        // The type of the result depends on whether the places are a literal. It must not change
        // when the optimizer folds constants, and a cast would hide the literal until then.
        ("round", [_, places]) if number.is_decimal() => match constant(places) {
            Some(constant) => {
                *places = lit(constant);
                return Ok(Transformed::yes(expr));
            }
            None => expr.get_type(schema).ok(),
        },
        ("round", _) => None,
        _ => whole_result(call, &number),
    };
    Ok(match result {
        Some(result) => Transformed::yes(cast(expr, result)),
        None => Transformed::new_transformed(expr, is_real),
    })
}

fn constant(places: &Expr) -> Option<i32> {
    let value = match places {
        Expr::Cast(cast) => cast.expr.as_literal().filter(|it| !it.data_type().is_decimal())?,
        other => other.as_literal()?,
    };
    if let Ok(ScalarValue::Int32(places)) = value.cast_to(&DataType::Int32) { places } else { None }
}

/// Makes room for a carry in the decimal that a call cuts off. Returns the type of the result
/// without the places that are cut off.
fn whole_result(call: &mut ScalarFunction, number: &DataType) -> Option<DataType> {
    let kept = u8::try_from(call.args.get(1).map_or(Some(0), constant)?.max(0)).ok()?;
    let digits = Digits::of(number).filter(|digits| kept < digits.places)?;
    let roomy = Digits { whole: digits.whole + 1, ..digits };
    cast_to(&mut call.args[0], &roomy.data_type());
    Some(Digits { places: kept, ..roomy }.data_type())
}
