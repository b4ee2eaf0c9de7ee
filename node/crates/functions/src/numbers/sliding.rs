//! Aggregates over a sliding window frame that cannot take a row back out of their state.
//!
//! DataFusion subtracts the rows that leave a frame. For the statistical aggregates, that leaves a
//! rounding error, so equal values get a variance and a correlation. The bitwise ones cannot do it
//! at all. Here they are computed from the frame's rows, at a cost that grows with the frame.
//! Once a frame only loses rows, one pass from its end gives all further results.

use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::compute::concat;
use arrow::datatypes::{DataType, FieldRef, Schema};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::function::AccumulatorArgs;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, Expr, Signature, WindowFunctionDefinition,
};
use datafusion::physical_expr::PhysicalExpr;

/// The beginnings of the names of the aggregates.
const FAMILIES: [&str; 7] = ["bit_and", "bit_or", "corr", "covar", "regr_", "stddev", "var"];

/// The retractions in a row after which the pass from the end is worth its higher cost for a row.
const RETRACTIONS_MAX: usize = 32;

/// Replaces the aggregate of a frame whose start moves. A bitwise one is replaced in any frame,
/// because DataFusion would reverse the frame to share the sort of another window.
pub fn rewrite(mut expr: Expr) -> Transformed<Expr> {
    let Expr::WindowFunction(call) = &mut expr else { return Transformed::no(expr) };
    let is_bounded = !call.params.window_frame.start_bound.is_unbounded();
    if let WindowFunctionDefinition::AggregateUDF(function) = &mut call.fun
        && (is_bounded || matches!(function.name(), "bit_and" | "bit_or"))
        && (is_recomputed(function.name()) || function.name() == "string_agg")
    {
        *function = recomputed(function);
        return Transformed::yes(expr);
    }
    Transformed::no(expr)
}

/// Returns true for the name of a statistical or bitwise aggregate that [`rewrite`] replaces.
#[must_use]
pub fn is_recomputed(name: &str) -> bool {
    FAMILIES.iter().any(|family| name.starts_with(family))
}

/// Returns the aggregate that computes `function` from the rows of each frame.
#[must_use]
pub fn recomputed(function: &Arc<AggregateUDF>) -> Arc<AggregateUDF> {
    Arc::new(Recomputed(Arc::clone(function)).into())
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Recomputed(Arc<AggregateUDF>);

impl AggregateUDFImpl for Recomputed {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        self.0.coerce_types(types)
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        self.0.return_type(types)
    }

    fn accumulator(&self, args: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        self.0.accumulator(args)
    }

    fn create_sliding_accumulator(
        &self,
        args: AccumulatorArgs<'_>,
    ) -> Result<Box<dyn Accumulator>> {
        // The pass from the end would reverse the result of `string_agg`.
        let uses_suffixes = is_recomputed(self.name());
        Ok(Box::new(Frame { uses_suffixes, ..Frame::new(Call::new(&self.0, &args)) }))
    }
}

/// What it takes to make an accumulator.
#[derive(Debug)]
pub(super) struct Call {
    function: Arc<AggregateUDF>,
    result: FieldRef,
    schema: Schema,
    is_distinct: bool,
    ignores_nulls: bool,
    exprs: Vec<Arc<dyn PhysicalExpr>>,
    fields: Vec<FieldRef>,
}

/// The rows of a frame.
#[derive(Debug)]
pub(super) struct Frame {
    call: Call,
    /// True if the pass from the end is allowed. It rounds in another way.
    uses_suffixes: bool,
    /// An array for each argument, or none before the first row.
    rows: Vec<ArrayRef>,
    /// The number of times that rows have left since any have entered.
    retractions: usize,
    /// The results for the last row, the last two rows and so on, once they are computed.
    suffixes: Vec<ScalarValue>,
}

impl Call {
    pub fn new(function: &Arc<AggregateUDF>, args: &AccumulatorArgs<'_>) -> Call {
        Call {
            function: Arc::clone(function),
            result: Arc::clone(&args.return_field),
            schema: args.schema.clone(),
            is_distinct: args.is_distinct,
            ignores_nulls: args.ignore_nulls,
            exprs: args.exprs.to_vec(),
            fields: args.expr_fields.to_vec(),
        }
    }

    pub fn accumulator(&self) -> Result<Box<dyn Accumulator>> {
        self.function.accumulator(AccumulatorArgs {
            return_field: Arc::clone(&self.result),
            schema: &self.schema,
            ignore_nulls: self.ignores_nulls,
            order_bys: &[],
            is_reversed: false,
            name: self.function.name(),
            is_distinct: self.is_distinct,
            exprs: &self.exprs,
            expr_fields: &self.fields,
        })
    }
}

impl Frame {
    pub fn new(call: Call) -> Frame {
        Frame { call, uses_suffixes: false, rows: Vec::new(), retractions: 0, suffixes: Vec::new() }
    }

    fn compute_suffixes(&mut self, count: usize) -> Result<()> {
        let mut accumulator = self.call.accumulator()?;
        for row in (0..count).rev() {
            accumulator
                .update_batch(&Vec::from_iter(self.rows.iter().map(|rows| rows.slice(row, 1))))?;
            self.suffixes.push(accumulator.evaluate()?);
        }
        Ok(())
    }

    fn accumulated(&self) -> Result<Box<dyn Accumulator>> {
        let mut accumulator = self.call.accumulator()?;
        if self.rows.first().is_some_and(|rows| !rows.is_empty()) {
            accumulator.update_batch(&self.rows)?;
        }
        Ok(accumulator)
    }
}

impl Accumulator for Frame {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.retractions = 0;
        self.suffixes.clear();
        if self.rows.is_empty() {
            self.rows = values.to_vec();
            return Ok(());
        }
        for (rows, added) in self.rows.iter_mut().zip(values) {
            *rows = concat(&[rows.as_ref(), added.as_ref()])?;
        }
        Ok(())
    }

    /// Rows leave a frame in the order in which they entered it.
    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.retractions += 1;
        for (rows, removed) in self.rows.iter_mut().zip(values) {
            let count = removed.len().min(rows.len());
            *rows = rows.slice(count, rows.len() - count);
        }
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let count = self.rows.first().map_or(0, |rows| rows.len());
        let only_shrinks = count != 0 && RETRACTIONS_MAX < self.retractions;
        if !(self.uses_suffixes && only_shrinks) || self.call.is_distinct {
            return self.accumulated()?.evaluate();
        }
        if self.suffixes.is_empty() {
            self.compute_suffixes(count)?;
        }
        Ok(self.suffixes[count - 1].clone())
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        self.accumulated()?.state()
    }

    fn merge_batch(&mut self, _: &[ArrayRef]) -> Result<()> {
        datafusion::common::internal_err!("the frames of a window are never merged")
    }

    fn size(&self) -> usize {
        size_of::<Frame>()
            + size_of_val(&self.suffixes[..])
            + self.rows.iter().map(|it| it.get_array_memory_size()).sum::<usize>()
    }
}
