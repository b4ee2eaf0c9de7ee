//! Aggregates over a sliding window frame that cannot take a row back out of their state.
//!
//! DataFusion subtracts the rows that leave a frame. For the statistical aggregates, that leaves a
//! rounding error, so equal values get a variance and a correlation. The bitwise ones cannot do it
//! at all. Here they are computed from the frame's rows, at a cost that grows with the frame.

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

/// Replaces the aggregate of a frame that is bounded on both sides.
pub fn rewrite(mut expr: Expr) -> Transformed<Expr> {
    let Expr::WindowFunction(call) = &mut expr else { return Transformed::no(expr) };
    let frame = &call.params.window_frame;
    let is_bounded = !frame.start_bound.is_unbounded() && !frame.end_bound.is_unbounded();
    if let WindowFunctionDefinition::AggregateUDF(function) = &mut call.fun
        && is_bounded
        && FAMILIES.iter().any(|family| function.name().starts_with(family))
    {
        *function = recomputed(function);
        return Transformed::yes(expr);
    }
    Transformed::no(expr)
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
        Ok(Box::new(Frame {
            function: Arc::clone(&self.0),
            result: args.return_field,
            schema: args.schema.clone(),
            is_distinct: args.is_distinct,
            exprs: args.exprs.to_vec(),
            fields: args.expr_fields.to_vec(),
            rows: Vec::new(),
        }))
    }
}

/// The rows of a frame, and what it takes to make an accumulator for them.
#[derive(Debug)]
struct Frame {
    function: Arc<AggregateUDF>,
    result: FieldRef,
    schema: Schema,
    is_distinct: bool,
    exprs: Vec<Arc<dyn PhysicalExpr>>,
    fields: Vec<FieldRef>,
    /// An array for each argument, or none before the first row.
    rows: Vec<ArrayRef>,
}

impl Frame {
    fn accumulated(&self) -> Result<Box<dyn Accumulator>> {
        let mut accumulator = self.function.accumulator(AccumulatorArgs {
            return_field: Arc::clone(&self.result),
            schema: &self.schema,
            ignore_nulls: false,
            order_bys: &[],
            is_reversed: false,
            name: self.function.name(),
            is_distinct: self.is_distinct,
            exprs: &self.exprs,
            expr_fields: &self.fields,
        })?;
        if !self.rows.is_empty() {
            accumulator.update_batch(&self.rows)?;
        }
        Ok(accumulator)
    }
}

impl Accumulator for Frame {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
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
        self.accumulated()?.evaluate()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        self.accumulated()?.state()
    }

    fn merge_batch(&mut self, _: &[ArrayRef]) -> Result<()> {
        datafusion::common::internal_err!("the frames of a window are never merged")
    }

    fn size(&self) -> usize {
        size_of::<Frame>() + self.rows.iter().map(|it| it.get_array_memory_size()).sum::<usize>()
    }
}
