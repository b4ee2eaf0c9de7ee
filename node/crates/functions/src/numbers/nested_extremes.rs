//! `min` and `max` of arrays whose items are arrays or structs, which DataFusion cannot compare.

use std::cmp::Ordering;
use std::collections::VecDeque;

use arrow::array::{Array, ArrayRef};
use arrow::compute::SortOptions;
use arrow::datatypes::DataType;
use arrow::row::{OwnedRow, RowConverter, SortField};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::Accumulator;

/// Compares values by their encoding, in which a null item is the largest.
#[derive(Debug)]
pub(super) struct NestedExtreme {
    data_type: DataType,
    converter: RowConverter,
    /// How the result compares with the other values.
    wanted: Ordering,
    /// True if values can leave, in the order in which they have entered.
    slides: bool,
    /// The values that no later one beats, from the oldest to the newest.
    candidates: VecDeque<OwnedRow>,
}

/// Returns true if a type is or contains an array of arrays or structs.
#[must_use]
pub fn has_nested_items(data_type: &DataType) -> bool {
    match data_type {
        DataType::List(item) => item.data_type().is_nested(),
        DataType::Struct(fields) => fields.iter().any(|it| has_nested_items(it.data_type())),
        _ => false,
    }
}

impl NestedExtreme {
    pub fn boxed(
        data_type: &DataType,
        wanted: Ordering,
        slides: bool,
    ) -> Result<Box<dyn Accumulator>> {
        let ascending = SortOptions { descending: false, nulls_first: false };
        let converter =
            RowConverter::new(vec![SortField::new_with_options(data_type.clone(), ascending)])?;
        Ok(Box::new(NestedExtreme {
            data_type: data_type.clone(),
            converter,
            wanted,
            slides,
            candidates: VecDeque::new(),
        }))
    }
}

impl Accumulator for NestedExtreme {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        let rows = self.converter.convert_columns(&values[..1])?;
        for (_, row) in rows.iter().enumerate().filter(|(at, _)| values[0].is_valid(*at)) {
            while self.candidates.back().is_some_and(|known| row.cmp(&known.row()) == self.wanted) {
                self.candidates.pop_back();
            }
            if self.slides || self.candidates.is_empty() {
                self.candidates.push_back(row.owned());
            }
        }
        Ok(())
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        for row in &self.converter.convert_columns(values)? {
            if self.candidates.front().is_some_and(|best| best.row() == row) {
                self.candidates.pop_front();
            }
        }
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        self.slides
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        match self.candidates.front() {
            Some(best) => {
                ScalarValue::try_from_array(&self.converter.convert_rows([best.row()])?[0], 0)
            }
            None => ScalarValue::try_from(&self.data_type),
        }
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        Ok(vec![self.evaluate()?])
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.update_batch(states)
    }

    fn size(&self) -> usize {
        let candidates = self.candidates.iter().map(|row| row.as_ref().len());
        size_of_val(self) + self.converter.size() + candidates.sum::<usize>()
    }
}
