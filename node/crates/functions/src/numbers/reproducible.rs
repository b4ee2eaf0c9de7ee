//! Aggregates over a window frame whose bits depend on nothing but the rows of that frame.
//!
//! A view retracts a row by computing it again, perhaps from another first row or in other batches.
//! So each value comes from a new accumulator. With `DISTINCT`, that gets the values in ascending
//! order, and not in that of a hash table.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::compute::SortOptions;
use arrow::datatypes::{DataType, FieldRef};
use arrow::row::{OwnedRow, RowConverter, SortField};
use datafusion::common::{Result, ScalarValue, internal_err};
use datafusion::logical_expr::function::AccumulatorArgs;
use datafusion::logical_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, Signature};

use super::sliding::{Call, Frame};

/// Wraps an aggregate, for a call with `OVER` whose arguments are coerced already.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct Reproducible(pub Arc<AggregateUDF>);

/// The distinct arguments in a frame.
#[derive(Debug)]
struct DistinctFrame {
    /// The call without `DISTINCT`.
    call: Call,
    converter: RowConverter,
    occurrences: BTreeMap<OwnedRow, u64>,
    /// The result, unless an argument has been added or removed since it was computed.
    result: Option<ScalarValue>,
}

impl AggregateUDFImpl for Reproducible {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        self.0.return_type(types)
    }

    fn return_field(&self, fields: &[FieldRef]) -> Result<FieldRef> {
        self.0.return_field(fields)
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        self.0.coerce_types(types)
    }

    fn default_value(&self, result: &DataType) -> Result<ScalarValue> {
        self.0.default_value(result)
    }

    fn accumulator(&self, mut args: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        let is_distinct = std::mem::take(&mut args.is_distinct);
        let call = Call::new(&self.0, &args);
        if !is_distinct {
            return Ok(Box::new(Frame::new(call)));
        }
        let ascending = SortOptions { descending: false, nulls_first: false };
        let key = |it: &FieldRef| SortField::new_with_options(it.data_type().clone(), ascending);
        let converter = RowConverter::new(args.expr_fields.iter().map(key).collect())?;
        Ok(Box::new(DistinctFrame { call, converter, occurrences: BTreeMap::new(), result: None }))
    }
}

impl Accumulator for DistinctFrame {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        for row in &self.converter.convert_columns(values)? {
            *self.occurrences.entry(row.owned()).or_insert_with(|| {
                self.result = None;
                0
            }) += 1;
        }
        Ok(())
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        for row in &self.converter.convert_columns(values)? {
            match self.occurrences.remove_entry(&row.owned()) {
                Some((row, count @ 2..)) => _ = self.occurrences.insert(row, count - 1),
                Some(_) | None => self.result = None,
            }
        }
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        if let Some(result) = &self.result {
            return Ok(result.clone());
        }
        let mut accumulator = self.call.accumulator()?;
        if !self.occurrences.is_empty() {
            let rows = self.occurrences.keys().map(OwnedRow::row);
            accumulator.update_batch(&self.converter.convert_rows(rows)?)?;
        }
        Ok(self.result.insert(accumulator.evaluate()?).clone())
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        internal_err!("a window frame has no partial state")
    }

    fn merge_batch(&mut self, _: &[ArrayRef]) -> Result<()> {
        internal_err!("the frames of a window are never merged")
    }

    fn size(&self) -> usize {
        let bytes = |row: &OwnedRow| size_of::<(OwnedRow, u64)>() + row.as_ref().len();
        size_of_val(self) + self.occurrences.keys().map(bytes).sum::<usize>()
    }
}
