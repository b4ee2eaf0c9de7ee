//! The accumulator of `percentile_cont`. Its state is the list of the values, as DataFusion's is.

use std::collections::VecDeque;
use std::sync::Arc;

use alluvium_views::dataflow::canonical;
use arrow::array::{Array, ArrayRef, AsArray, Float64Array, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Float64Type, Schema};
use datafusion::common::utils::SingleRowListArrayBuilder;
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::Accumulator;
use datafusion::logical_expr::function::AccumulatorArgs;

#[derive(Debug)]
pub(super) struct Percentile {
    /// The values in the order of their arrival, in which a window retracts them.
    values: VecDeque<f64>,
    fraction: f64,
    is_descending: bool,
    is_distinct: bool,
    data_type: DataType,
}

impl Percentile {
    /// Creates the accumulator of a call whose fraction is a constant from 0 to 1.
    pub fn new(args: &AccumulatorArgs<'_>) -> Result<Percentile> {
        let no_rows = RecordBatch::new_empty(Arc::new(Schema::empty()));
        let fraction = cast(&args.exprs[1].evaluate(&no_rows)?.to_array(1)?, &DataType::Float64)?;
        Ok(Percentile {
            values: VecDeque::new(),
            fraction: fraction.as_primitive::<Float64Type>().value(0),
            is_descending: args.order_bys.first().is_some_and(|key| key.options.descending),
            is_distinct: args.is_distinct,
            data_type: args.expr_fields[0].data_type().clone(),
        })
    }

    fn result(&self) -> Option<f64> {
        let order = |left: &f64, right: &f64| {
            if self.is_descending { right.total_cmp(left) } else { left.total_cmp(right) }
        };
        let mut values = Vec::from(self.values.clone());
        if self.is_distinct {
            values.sort_unstable_by(order);
            values.dedup_by_key(|value| value.to_bits());
        }
        let position = self.fraction * values.len().checked_sub(1)? as f64;
        let (_, &mut first, rest) = values.select_nth_unstable_by(position as usize, order);
        let second = rest.iter().copied().min_by(order).filter(|_| 0.0 < position.fract());
        Some(second.map_or(first, |second| first + (second - first) * position.fract()))
    }
}

impl Accumulator for Percentile {
    fn update_batch(&mut self, columns: &[ArrayRef]) -> Result<()> {
        let values = canonical(&cast(&columns[0], &DataType::Float64)?);
        self.values.extend(values.as_primitive::<Float64Type>().iter().flatten());
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn retract_batch(&mut self, columns: &[ArrayRef]) -> Result<()> {
        let count = columns[0].len() - columns[0].null_count();
        self.values.drain(..count.min(self.values.len()));
        Ok(())
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let values =
            cast(&Float64Array::from_iter_values(self.values.iter().copied()), &self.data_type)?;
        Ok(vec![SingleRowListArrayBuilder::new(values).build_list_scalar()])
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        states[0]
            .as_list::<i32>()
            .iter()
            .flatten()
            .try_for_each(|values| self.update_batch(&[values]))
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        ScalarValue::Float64(self.result()).cast_to(&self.data_type)
    }

    fn size(&self) -> usize {
        size_of_val(self) + self.values.capacity() * size_of::<f64>()
    }
}
