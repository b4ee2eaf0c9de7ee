//! `percentile_disc` and `mode`, which are elements of the sorted array of a group's values, and
//! percentiles with several fractions.

use std::ops::ControlFlow;
use std::sync::Arc;

use alluvium_functions::text::arrays::LONGEST_RUN;
use alluvium_sql::error::SqlError;
use alluvium_sql::walk::Edit;
use arrow::array::{AsArray, Int64Array};
use arrow::compute::binary as combine;
use arrow::datatypes::{DataType, Float64Type, Int64Type};
use datafusion::common::Result;
use datafusion::logical_expr::{ColumnarValue, ScalarUDF, Volatility, create_udf};
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentClause,
    FunctionArguments, OrderByExpr, Statement,
};

use super::syntax::{Copies, arguments_of, binary, call, case, flow, length_of};

const POSITION: &str = "percentile_position";

/// Returns the function that finds the position of a fraction among a number of values.
pub(super) fn position() -> Arc<ScalarUDF> {
    let types = vec![DataType::Float64, DataType::Int64];
    Arc::new(create_udf(
        POSITION,
        types,
        DataType::Int64,
        Volatility::Immutable,
        Arc::new(positions),
    ))
}

fn positions(args: &[ColumnarValue]) -> Result<ColumnarValue> {
    let args = ColumnarValue::values_to_arrays(args)?;
    let fractions = args[0].as_primitive::<Float64Type>();
    if let Some(bad) = fractions.iter().flatten().find(|it| !(0.0..=1.0).contains(it)) {
        return Err(
            SqlError::invalid(format!("the percentile {bad} is not between 0 and 1")).into()
        );
    }
    let positions: Int64Array =
        combine(fractions, args[1].as_primitive::<Int64Type>(), |fraction, count| {
            ((fraction * count as f64).ceil() as i64).max(1)
        })?;
    Ok(ColumnarValue::Array(Arc::new(positions)))
}

/// Rewrites the calls of these aggregates in a statement.
pub(super) fn rewrite(statement: &mut Statement) -> Result<()> {
    let mut copies = Copies::new();
    match statement.edit_exprs(|expr| flow(spell(expr, &mut copies))) {
        ControlFlow::Continue(()) => Ok(()),
        ControlFlow::Break(error) => Err(error),
    }
}

fn spell(expr: &mut Expr, copies: &mut Copies) -> Result<()> {
    if let Some(each) = for_each_fraction(expr, copies)? {
        *expr = each;
        return Ok(());
    }
    if let (Some([]), Expr::Function(function)) = (arguments_of(expr, "mode").as_deref(), &*expr)
        && let ([key], None) = (&function.within_group[..], &function.over)
    {
        let values = sorted_values(function, key, copies)?;
        let position = call(LONGEST_RUN.name(), vec![copies.of(&values)?]);
        *expr = call("array_element", vec![values, position]);
        return Ok(());
    }
    let (Some(args), Expr::Function(function)) = (arguments_of(expr, "percentile_disc"), &*expr)
    else {
        return Ok(());
    };
    let (&[fraction], [key], None) = (&args[..], &function.within_group[..], &function.over) else {
        let usage = "write percentile_disc(fraction) WITHIN GROUP (ORDER BY value), without OVER";
        return Err(SqlError::invalid(usage).into());
    };
    let values = sorted_values(function, key, copies)?;

    // `count` would not do: in a view, it goes on counting expired events that were erased.
    let length = length_of(copies.of(&values)?);
    let position = call(POSITION, vec![fraction.clone(), length]);
    *expr = call("array_element", vec![values, position]);
    Ok(())
}

/// Returns the sorted array of the values that an ordered-set aggregate reads.
fn sorted_values(function: &Function, key: &OrderByExpr, copies: &mut Copies) -> Result<Expr> {
    let mut filter = Expr::IsNotNull(Box::new(copies.of(&key.expr)?));
    if let Some(own) = &function.filter {
        filter = binary(Expr::Nested(own.clone()), BinaryOperator::And, filter);
    }
    let mut values = call("array_agg", vec![copies.of(&key.expr)?]);
    if let Expr::Function(aggregate) = &mut values
        && let FunctionArguments::List(list) = &mut aggregate.args
    {
        list.clauses = vec![FunctionArgumentClause::OrderBy(vec![key.clone()])];
        aggregate.filter = Some(Box::new(filter));
    }
    Ok(values)
}

/// Returns the array of percentiles for a call with `ARRAY[fraction, …]`, or null without rows.
fn for_each_fraction(expr: &Expr, copies: &mut Copies) -> Result<Option<Expr>> {
    let args =
        arguments_of(expr, "percentile_cont").or_else(|| arguments_of(expr, "percentile_disc"));
    let Some([Expr::Array(fractions)]) = args.as_deref() else { return Ok(None) };
    let mut results = fractions.clone();
    for element in &mut results.elem {
        let fraction = std::mem::replace(element, copies.of(expr)?);
        if let Expr::Function(Function { args: FunctionArguments::List(list), .. }) = element {
            list.args = vec![FunctionArg::Unnamed(FunctionArgExpr::Expr(fraction))];
        }
        spell(element, copies)?;
    }
    let has_rows = Expr::IsNotNull(Box::new(call("coalesce", copies.of(&results.elem)?)));
    Ok(Some(case(vec![(has_rows, Expr::Array(results))])))
}
