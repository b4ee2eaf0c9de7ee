//! Compiles window functions that have a reach, so that they can be evaluated on any part of a
//! partition.
//!
//! A function must then neither fail because of one row, nor round in a way that depends on where
//! the evaluation began. Three rewrites see to that:
//!
//! - An argument that can fail is computed before the window, which leaves out just its row.
//! - A sum that can overflow is computed in a wider type, which the operator narrows row by row.
//! - Doubles are added exactly.

use std::sync::Arc;

use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::Frames;
use arrow::datatypes::{DataType, Field};
use datafusion::common::{Column, DFSchema};
use datafusion::logical_expr::expr::WindowFunction;
use datafusion::logical_expr::{Expr, ExprSchemable, cast};

use super::function_of;
use super::moving_sum::MovingSum;
use super::reach::{reach_of, whole_digits};
use crate::views::dataflow::builder::{Builder, Edge, listed};

/// The most digits of a decimal whose `sum` still has ten more. No frame has 10^10 rows.
const SUMMED_DIGITS_MAX: u8 = 28;

/// Compiled functions, with the input that they read.
pub(super) struct FramedInput {
    pub frames: Frames,
    pub edge: Edge,
    /// The columns of `edge`: those of the window's input, and then the computed arguments.
    pub columns: DFSchema,
}

impl Builder<'_> {
    /// Compiles functions over the columns of `input`. Returns `None` if they must be evaluated on
    /// whole partitions.
    pub(super) fn frames(
        &mut self,
        input: &Edge,
        columns: &DFSchema,
        exprs: &[Expr],
    ) -> Result<Option<FramedInput>, SqlError> {
        let Some(reach) = reach_of(exprs, columns) else { return Ok(None) };

        // Rewrite the calls.
        let mut arguments = Vec::new();
        let mut calls = Vec::new();
        let mut differs_from_whole_partitions = false;
        for written in exprs.iter().filter_map(function_of) {
            let call = rewritten(written, columns, &mut arguments)?;
            differs_from_whole_partitions |= call != *written;
            calls.push(Expr::WindowFunction(Box::new(call)));
        }

        if differs_from_whole_partitions && self.has_shards {
            return Ok(None);
        }

        // Append the arguments that they no longer compute to the input.
        let mut fields = input.schema.fields().to_vec();
        let named = columns.iter().map(|(table, field)| (table.cloned(), Arc::clone(field)));
        let mut named = Vec::from_iter(named);
        for (index, argument) in arguments.iter().enumerate() {
            let field = Field::new(argument_name(index), argument.get_type(columns)?, true);
            let field = Arc::new(field);
            fields.push(Arc::clone(&field));
            named.push((None, field));
        }
        let edge = if arguments.is_empty() {
            input.clone()
        } else {
            let operator = format!("Arguments: {}", listed(&arguments));
            let kept = columns.columns().into_iter().map(Expr::Column);
            let projected = Vec::from_iter(kept.chain(arguments));
            self.project((input, columns), &projected, (&fields, &[]), operator)?
        };

        // Compile the calls over the extended input.
        let columns = DFSchema::new_with_metadata(named, Default::default())?;
        let functions = self.window_functions(&calls, &columns)?;
        let frames = Frames { functions, reach, differs_from_whole_partitions };
        Ok(Some(FramedInput { frames, edge, columns }))
    }
}

/// Returns a call that cannot fail and does not round. Moves what can fail to `arguments`.
fn rewritten(
    written: &WindowFunction,
    columns: &DFSchema,
    arguments: &mut Vec<Expr>,
) -> Result<WindowFunction, SqlError> {
    let mut call = written.clone();
    for argument in call.params.args.iter_mut().chain(call.params.filter.as_deref_mut()) {
        if can_fail(argument, columns)? {
            let column = Expr::Column(Column::from_name(argument_name(arguments.len())));
            arguments.push(std::mem::replace(argument, column));
        }
    }

    // Only totals can overflow or round.
    if let Some(exact) = MovingSum::replacing(written, columns)? {
        call.fun = exact;
        return Ok(call);
    }
    let ("sum" | "avg", [value]) = (written.fun.name(), written.params.args.as_slice()) else {
        return Ok(call);
    };
    let is_mean = written.fun.name() == "avg";
    let wider = match value.get_type(columns)? {
        _ if is_mean => return Ok(call),
        DataType::Int64 if !is_narrow_integer(value, columns)? => DataType::Decimal128(19, 0),
        DataType::Decimal128(digits, places) if SUMMED_DIGITS_MAX < digits => {
            DataType::Decimal256(digits, places)
        }
        _ => return Ok(call),
    };
    call.params.args[0] = cast(call.params.args[0].clone(), wider);
    Ok(call)
}

/// Returns false for a column, a constant, and a cast of one to a type that holds every value.
fn can_fail(expr: &Expr, columns: &DFSchema) -> Result<bool, SqlError> {
    match expr {
        Expr::Column(_) | Expr::Literal(..) => Ok(false),
        Expr::Alias(alias) => can_fail(&alias.expr, columns),
        Expr::Cast(conversion) => {
            let from = conversion.expr.get_type(columns)?;
            let to = expr.get_type(columns)?;
            let holds_all = match (whole_digits(&from), whole_digits(&to)) {
                (Some(needed), Some(held)) => from.is_integer() && needed <= held,
                _ => from.is_numeric() && to == DataType::Float64,
            };
            Ok(!holds_all || can_fail(&conversion.expr, columns)?)
        }
        _ => Ok(true),
    }
}

/// Returns true for a cast of an integer of up to 32 bits. No frame has 2^32 rows.
fn is_narrow_integer(expr: &Expr, columns: &DFSchema) -> Result<bool, SqlError> {
    match expr {
        Expr::Alias(alias) => is_narrow_integer(&alias.expr, columns),
        Expr::Cast(conversion) => {
            Ok(matches!(conversion.expr.get_type(columns)?, DataType::Int16 | DataType::Int32))
        }
        _ => Ok(false),
    }
}

fn argument_name(index: usize) -> String {
    format!("argument#{index}")
}
