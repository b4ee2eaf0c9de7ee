//! `lag` and `lead` that look ahead past nulls.
//!
//! DataFusion searches the nulls at the end of a partition again for each of them, which takes
//! quadratic time. These functions end that search at the last value.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::datatypes::FieldRef;
use datafusion::common::{Result, ScalarValue};
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::function::{
    ExpressionArgs, PartitionEvaluatorArgs, WindowUDFFieldArgs,
};
use datafusion::logical_expr::{
    LimitEffect, PartitionEvaluator, ReversedUDWF, Signature, WindowUDF, WindowUDFImpl,
};
use datafusion::physical_expr::PhysicalExpr;

/// Registers the functions of this module.
pub fn register(state: &mut SessionState) -> Result<()> {
    for name in ["lag", "lead"] {
        let shift = Shift(state.udwf(name)?);
        state.register_udwf(Arc::new(shift.into()))?;
    }
    Ok(())
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Shift(Arc<WindowUDF>);

/// The evaluator of one partition.
#[derive(Debug)]
struct LookAhead {
    plain: Box<dyn PartitionEvaluator>,
    /// The index after the last row that is not null, once the partition is complete.
    values_end: Option<usize>,
}

impl WindowUDFImpl for Shift {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn expressions(&self, args: ExpressionArgs<'_>) -> Vec<Arc<dyn PhysicalExpr>> {
        self.0.expressions(args)
    }

    fn partition_evaluator(
        &self,
        args: PartitionEvaluatorArgs<'_>,
    ) -> Result<Box<dyn PartitionEvaluator>> {
        let ignores_nulls = args.ignore_nulls();
        let plain = self.0.inner().partition_evaluator(args)?;
        Ok(if ignores_nulls && !plain.is_causal() {
            Box::new(LookAhead { plain, values_end: None })
        } else {
            plain
        })
    }

    fn field(&self, args: WindowUDFFieldArgs<'_>) -> Result<FieldRef> {
        self.0.field(args)
    }

    fn reverse_expr(&self) -> ReversedUDWF {
        ReversedUDWF::Reversed(Arc::new(self.clone().into()))
    }

    fn limit_effect(&self, args: &[Arc<dyn PhysicalExpr>]) -> LimitEffect {
        self.0.inner().limit_effect(args)
    }
}

impl PartitionEvaluator for LookAhead {
    fn supports_bounded_execution(&self) -> bool {
        self.plain.supports_bounded_execution()
    }

    fn get_range(&self, row: usize, rows: usize) -> Result<Range<usize>> {
        self.plain.get_range(row, rows)
    }

    fn evaluate(&mut self, values: &[ArrayRef], range: &Range<usize>) -> Result<ScalarValue> {
        let column = &values[0];
        if range.end < column.len() {
            return self.plain.evaluate(values, range);
        }
        // DataFusion evaluates a range that reaches the last row only in a complete partition.
        let end = *self.values_end.get_or_insert_with(|| {
            (0..column.len()).rfind(|row| column.is_valid(*row)).map_or(0, |last| last + 1)
        });
        self.plain.evaluate(values, &(range.start..end.max(range.start + 1)))
    }

    fn evaluate_all(&mut self, values: &[ArrayRef], rows: usize) -> Result<ArrayRef> {
        self.plain.evaluate_all(values, rows)
    }
}
