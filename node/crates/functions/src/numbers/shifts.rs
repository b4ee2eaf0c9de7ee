//! `lag` and `lead` that look ahead past nulls.
//!
//! When DataFusion evaluates them row by row, it misses values beyond the first, so they get whole
//! partitions. It would also cut their input short under a `LIMIT`.

use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::datatypes::FieldRef;
use datafusion::common::Result;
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

#[derive(Debug)]
struct WholePartitions(Box<dyn PartitionEvaluator>);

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
        let counts_values = args.ignore_nulls() && 1 < args.input_exprs().len();
        let plain = self.0.inner().partition_evaluator(args)?;
        Ok(if counts_values && !plain.is_causal() {
            Box::new(WholePartitions(plain))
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

    /// The arguments do not tell whether nulls are ignored.
    fn limit_effect(&self, args: &[Arc<dyn PhysicalExpr>]) -> LimitEffect {
        if self.name() == "lag" && args.len() == 1 {
            LimitEffect::None
        } else {
            LimitEffect::Unknown
        }
    }
}

impl PartitionEvaluator for WholePartitions {
    fn evaluate_all(&mut self, values: &[ArrayRef], rows: usize) -> Result<ArrayRef> {
        self.0.evaluate_all(values, rows)
    }
}
