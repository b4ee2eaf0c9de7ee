//! Compiles window functions that have a reach, so that they can be evaluated on any part of a
//! partition.
//!
//! A value or failure must then not depend on where the evaluation began. Three rewrites see to it:
//!
//! - An argument that can fail is computed before the window, which leaves out just its row.
//! - So is a sort key that is a float, which then has the canonical value by which rows are stored.
//! - An accumulator that keeps a trace of the rows that have left its frame is replaced.

use std::sync::Arc;

use alluvium_functions::numbers::sliding::is_recomputed;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::Frames;
use arrow::datatypes::{DataType, Field};
use datafusion::common::{Column, DFSchema};
use datafusion::logical_expr::expr::WindowFunction;
use datafusion::logical_expr::{Expr, ExprSchemable, WindowFrameUnits};

use super::accumulators::{is_revised, replacement};
use super::function_of;
use super::reach::{passes_nulls, reach_of, whole_digits};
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

/// The expressions that are computed before the window.
#[derive(Default)]
struct Arguments {
    exprs: Vec<Expr>,
    /// The columns of the extended input that are sort keys.
    keys: Vec<usize>,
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
        let mut arguments = Arguments::default();
        let mut calls = Vec::new();
        let mut differs_from_whole_partitions = false;
        for written in exprs.iter().filter_map(function_of) {
            let mut call = arguments.take_from(written, columns)?;
            differs_from_whole_partitions |= call != *written || !is_as_written(written, columns)?;
            call.fun = replacement(written, columns, true).unwrap_or(call.fun);
            calls.push(Expr::WindowFunction(Box::new(call)));
        }

        if differs_from_whole_partitions && self.has_shards {
            return Ok(None);
        }

        // Append the arguments that they no longer compute to the input.
        let Arguments { exprs: arguments, keys } = arguments;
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
            self.project((input, columns), &projected, (&fields, &keys), operator)?
        };

        // Compile the calls over the extended input.
        let columns = DFSchema::new_with_metadata(named, Default::default())?;
        let functions = self.window_functions(&calls, &columns)?;
        let sparse = calls.iter().filter_map(function_of).filter(|call| passes_nulls(call));
        let sparse = sparse.flat_map(|call| call.params.args[0].column_refs());
        let sparse_columns =
            sparse.map(|it| columns.index_of_column(it)).collect::<Result<_, _>>()?;
        let frames = Frames { functions, reach, sparse_columns, differs_from_whole_partitions };
        Ok(Some(FramedInput { frames, edge, columns }))
    }
}

impl Arguments {
    /// Returns a call that reads columns in place of the expressions that it must not compute.
    fn take_from(
        &mut self,
        written: &WindowFunction,
        columns: &DFSchema,
    ) -> Result<WindowFunction, SqlError> {
        let mut call = written.clone();
        for argument in call.params.args.iter_mut().chain(call.params.filter.as_deref_mut()) {
            if can_fail(argument, columns)? {
                self.take(argument);
            }
        }
        let compares_keys = call.params.window_frame.units != WindowFrameUnits::Rows
            && !matches!(call.fun.name(), "lag" | "lead");
        for key in &mut call.params.order_by {
            if compares_keys && key.expr.get_type(columns)?.is_floating() {
                self.keys.push(columns.fields().len() + self.exprs.len());
                self.take(&mut key.expr);
            }
        }
        Ok(call)
    }

    fn take(&mut self, expr: &mut Expr) {
        let column = Expr::Column(Column::from_name(argument_name(self.exprs.len())));
        self.exprs.push(std::mem::replace(expr, column));
    }
}

/// Returns true if a function gives each frame the value that it has in a whole partition. One that
/// can fail does not, because its failure would quarantine that partition.
fn is_as_written(call: &WindowFunction, columns: &DFSchema) -> Result<bool, SqlError> {
    let Some(value) = call.params.args.first() else { return Ok(false) };
    Ok(match (call.fun.name(), value.get_type(columns)?) {
        _ if is_revised(call, columns) => false,
        (
            "lag" | "lead" | "first_value" | "last_value" | "nth_value" | "count" | "min" | "max",
            _,
        ) => true,
        ("sum", DataType::Int64) => is_narrow_integer(value, columns)?,
        ("sum", DataType::Decimal128(digits, 0..)) => digits <= SUMMED_DIGITS_MAX,
        ("sum", input) => whole_digits(&input).is_some(),
        // A mean cannot overflow if its type holds every value.
        ("avg", input) => {
            let output = Expr::from(call.clone()).get_type(columns)?;
            whole_digits(&input).is_some_and(|digits| Some(digits) <= whole_digits(&output))
        }
        (name, _) => is_recomputed(name),
    })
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
