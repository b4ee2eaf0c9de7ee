//! `EXCLUDE` in the frame of a window.
//!
//! The aggregate is computed over the rows before and after the excluded ones, and the results are
//! combined. Nothing is subtracted, so a sum of floats loses no digits.

use std::ops::ControlFlow;

use alluvium_sql::error::SqlError;
use alluvium_sql::parser::markers::EXCLUDE;
use alluvium_sql::walk::Edit;
use datafusion::common::{DataFusionError, Result};
use datafusion::sql::sqlparser::ast::WindowFrameBound::{CurrentRow, Following, Preceding};
use datafusion::sql::sqlparser::ast::WindowFrameUnits::{Groups, Range, Rows};
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, Expr, Function, FunctionArguments, Ident, OrderByExpr, OrderByOptions,
    Statement, Value, WindowFrame, WindowFrameBound, WindowType,
};

use super::syntax::{Copies, binary, call, flow, last_name, positional, take};

/// Rewrites the calls whose frames the parser has marked. Named windows must be written out.
pub(super) fn rewrite(statement: &mut Statement) -> Result<()> {
    let mut copies = Copies::new();
    match statement.edit_exprs(|expr| flow(spell(expr, &mut copies))) {
        ControlFlow::Continue(()) => Ok(()),
        ControlFlow::Break(error) => Err(error),
    }
}

fn spell(expr: &mut Expr, copies: &mut Copies) -> Result<()> {
    let Expr::Function(function) = expr else { return Ok(()) };
    let Some(WindowType::WindowSpec(window)) = &mut function.over else { return Ok(()) };
    let Some(frame) = &mut window.window_frame else { return Ok(()) };
    let Some(excluded) = take_marker(frame.end_bound.as_mut().unwrap_or(&mut frame.start_bound))
    else {
        return Ok(());
    };
    let FunctionArguments::List(list) = &function.args else { return Err(unsupported()) };
    if list.duplicate_treatment.is_some() {
        return Err(unsupported());
    }
    let parts = split(frame, &excluded).ok_or_else(unsupported)?;

    // A view needs an order. Any will do for the other rows of a whole partition.
    if window.order_by.is_empty() && excluded == "row" && is_whole(frame) {
        let values = positional(&list.args).unwrap_or_default();
        for key in values.into_iter().chain(&window.partition_by).take(1) {
            window.order_by.push(OrderByExpr {
                expr: copies.of(key)?,
                options: OrderByOptions::default(),
                with_fill: None,
            });
        }
    }
    *expr = Expr::Nested(Box::new(combine(&last_name(&function.name), function, &parts, copies)?));
    Ok(())
}

/// Restores a marked bound, and returns what the frame excludes.
fn take_marker(bound: &mut WindowFrameBound) -> Option<String> {
    let (Preceding(offset) | Following(offset)) = bound else { return None };
    let Expr::BinaryOp { left, right, .. } = offset.as_deref_mut()? else { return None };
    let Expr::Identifier(marker) = right.as_ref() else { return None };
    let excluded = marker.value.strip_prefix(EXCLUDE)?.to_owned();
    match take(left) {
        Expr::Value(literal) if literal.value == Value::Null => *offset = None,
        Expr::Value(literal) if literal.value == Value::Boolean(true) => *bound = CurrentRow,
        written => *offset = Some(Box::new(written)),
    }
    Some(excluded)
}

fn is_whole(frame: &WindowFrame) -> bool {
    frame.start_bound == Preceding(None) && frame.end_bound == Some(Following(None))
}

/// Returns -1, 0 or 1 for a bound before, at or after the current row.
fn side(bound: &WindowFrameBound) -> i8 {
    match bound {
        Preceding(Some(offset)) | Following(Some(offset)) if **offset == number("0") => 0,
        CurrentRow => 0,
        Preceding(_) => -1,
        Following(_) => 1,
    }
}

/// Returns frames that together have the rows which are not excluded, if there are such frames.
fn split(frame: &WindowFrame, excluded: &str) -> Option<Vec<WindowFrame>> {
    let start = frame.start_bound.clone();
    let end = frame.end_bound.clone().unwrap_or(CurrentRow);
    let units = if excluded == "row" { Rows } else { Groups };
    let has_offset =
        [&start, &end].iter().any(|bound| matches!(bound, Preceding(Some(_)) | Following(Some(_))));
    let counts_groups = frame.units == Range && !has_offset;
    if !is_whole(frame) && units != (if counts_groups { Groups } else { frame.units }) {
        return None;
    }
    if 0 < side(&start) || side(&end) < 0 {
        return Some(vec![frame.clone()]);
    }
    let one = || Some(Box::new(number("1")));
    let parts = [
        (side(&start) < 0).then(|| (units, start, Preceding(one()))),
        (excluded == "ties").then_some((Rows, CurrentRow, CurrentRow)),
        (0 < side(&end)).then(|| (units, Following(one()), end)),
    ];
    let parts = parts.into_iter().flatten();
    Some(
        parts
            .map(|(units, start_bound, end)| WindowFrame {
                units,
                start_bound,
                end_bound: Some(end),
            })
            .collect(),
    )
}

/// Returns the aggregate `name` of a call's argument over all parts.
fn combine(
    name: &str,
    function: &Function,
    parts: &[WindowFrame],
    copies: &mut Copies,
) -> Result<Expr> {
    if name == "avg" {
        let sum = binary(
            combine("sum", function, parts, copies)?,
            BinaryOperator::Multiply,
            number("1.0"),
        );
        let count = call("nullif", vec![combine("count", function, parts, copies)?, number("0")]);
        return Ok(binary(sum, BinaryOperator::Divide, count));
    }
    let mut results = Vec::new();
    for part in parts {
        let mut function = copies.of(function)?;
        function.name = vec![Ident::new(name)].into();
        if let Some(WindowType::WindowSpec(window)) = &mut function.over {
            window.window_frame = Some(part.clone());
        }
        results.push(Expr::Function(function));
    }
    let mut total = results.pop().ok_or_else(unsupported)?;
    for result in results {
        total = match name {
            "count" => binary(result, BinaryOperator::Plus, total),
            "sum" => {
                let both = binary(copies.of(&result)?, BinaryOperator::Plus, copies.of(&total)?);
                call("coalesce", vec![both, result, total])
            }
            "min" | "bool_and" => call("least", vec![result, total]),
            "max" | "bool_or" => call("greatest", vec![result, total]),
            _ => return Err(unsupported()),
        };
    }
    Ok(total)
}

fn number(digits: &str) -> Expr {
    Expr::value(Value::Number(digits.into(), false))
}

fn unsupported() -> DataFusionError {
    SqlError::unsupported(
        "EXCLUDE applies to count, sum, avg, min, max, bool_and and bool_or: write EXCLUDE \
         CURRENT ROW with a frame of ROWS, or EXCLUDE GROUP or TIES with one of GROUPS",
    )
    .into()
}
