//! Turns totals into the results of `sum` and `avg`.

use std::sync::Arc;

use alluvium_sql::error::{SqlError, SqlState};
use arrow::array::{Array, ArrayRef, AsArray, Decimal128Array, Float64Array, Int64Array};
use arrow::datatypes::{DataType, Decimal128Type, Decimal256Type, Float64Type, i256};
use datafusion::common::{Result, internal_err};

use crate::numbers::decimal::{self, Range};
use crate::numbers::types::Digits;

/// The function and the types of one call.
#[derive(Clone, Debug)]
pub(super) struct Finish {
    pub(super) is_mean: bool,
    pub(super) input: DataType,
    pub(super) output: DataType,
}

impl Finish {
    /// Returns the result of each total. `counts` is only needed for a mean.
    pub(super) fn results(&self, totals: &dyn Array, counts: &[u64]) -> Result<ArrayRef> {
        if let Some(narrow) = totals.as_primitive_opt::<Decimal128Type>() {
            return self.exact(narrow.iter().map(|total| total.map(i256::from_i128)), counts);
        }
        if let Some(wide) = totals.as_primitive_opt::<Decimal256Type>() {
            return self.exact(wide.iter(), counts);
        }
        let totals = totals.as_primitive::<Float64Type>().iter().enumerate();
        let results = totals.map(|(row, total)| match total? {
            // The sum of both infinities is a NaN with a sign, which would sort first.
            total if total.is_nan() => Some(f64::NAN),
            total if self.is_mean => Some(total / counts[row] as f64),
            total => Some(total),
        });
        Ok(Arc::new(results.collect::<Float64Array>()))
    }

    fn exact(
        &self,
        totals: impl Iterator<Item = Option<i256>>,
        counts: &[u64],
    ) -> Result<ArrayRef> {
        if self.output == DataType::Int64 {
            let narrow = |total: i256| {
                let narrow = total.to_i128().and_then(|total| i64::try_from(total).ok());
                let reason = "bigint out of range in sum: cast its argument to NUMERIC";
                narrow.ok_or_else(|| {
                    SqlError::invalid(reason).with_state(SqlState::NumericOutOfRange)
                })
            };
            let results = totals.map(|total| total.map(narrow).transpose());
            return Ok(Arc::new(results.collect::<Result<Int64Array, _>>()?));
        }
        let (Some(input), Some(output)) = (Digits::of(&self.input), Digits::of(&self.output))
        else {
            return internal_err!("a total of {} has the type {}", self.input, self.output);
        };
        let (range, factor) =
            (Range::of(output), decimal::power_of_ten(output.places - input.places));
        let result = |row: usize, total: i256| {
            let mean = |total| decimal::divide(total, i256::from_i128(counts[row].into()));
            let result =
                if self.is_mean { total.checked_mul(factor).map(mean) } else { Some(total) };
            result.and_then(|result| range.narrow(result)).ok_or_else(|| range.exceeded())
        };
        let results = totals.enumerate().map(|(row, it)| it.map(|it| result(row, it)).transpose());
        let results = results.collect::<Result<Decimal128Array>>()?;
        Ok(Arc::new(results.with_data_type(self.output.clone())))
    }
}
