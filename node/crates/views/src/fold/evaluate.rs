//! Evaluates a view's expressions over a batch of events.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, RecordBatch, UInt32Array, new_null_array,
};
use arrow::compute::{filter, filter_record_batch, prep_null_mask_filter, take};
use arrow::datatypes::DataType;
use arrow::error::ArrowError;

use super::definition::{AggregateColumn, Evaluate, EvaluateError};
use super::layout::Layout;
use super::watermark::Marks;

/// The keys, arguments and aggregate filters of the events that pass the view's filter.
pub(super) struct EvaluatedBatch {
    /// The index of each row in the input batch, or `None` if no row was filtered out.
    places: Option<Vec<u32>>,
    pub rows: usize,
    /// The grouping keys, in encoding order.
    pub groups: Vec<ArrayRef>,
    /// The arguments of each aggregate.
    pub arguments: Vec<Vec<ArrayRef>>,
    pub filters: Vec<Option<BooleanArray>>,
    pub marks: Marks,
}

impl EvaluatedBatch {
    /// Evaluates each expression once.
    pub(super) fn evaluate(
        layout: &Layout,
        rows: &RecordBatch,
    ) -> Result<EvaluatedBatch, EvaluateError> {
        let definition = &layout.definition;
        let mask = definition.filter.as_ref().map(|filter| is_true(filter, rows)).transpose()?;
        let mask = mask.filter(|mask| mask.true_count() != mask.len());
        let kept = match &mask {
            Some(mask) => &filter_record_batch(rows, mask)
                .map_err(|error| EvaluateError::new(error.to_string()))?,
            None => rows,
        };
        let mut values = Values { rows: kept, known: Vec::new() };
        let groups = layout.order.iter().map(|&group| &definition.groups[group].expression);
        let groups = groups.map(|group| values.of(group)).collect::<Result<_, _>>()?;
        let mut arguments = Vec::with_capacity(definition.aggregates.len());
        let mut filters = Vec::with_capacity(definition.aggregates.len());
        for column in &definition.aggregates {
            let keep = column.filter.as_ref().map(|keep| is_true(keep, kept)).transpose()?;
            arguments.push(values.arguments(column, keep.as_ref())?);
            filters.push(keep);
        }
        let marks = Marks::of(definition, kept);
        let rows = kept.num_rows();
        Ok(EvaluatedBatch {
            places: mask.as_ref().map(places),
            rows,
            groups,
            arguments,
            filters,
            marks,
        })
    }

    /// Returns the index of a row in the input batch.
    pub(super) fn place(&self, row: usize) -> usize {
        self.places.as_ref().map_or(row, |places| places[row] as usize)
    }

    /// Returns the rows for which `keep` is true.
    pub(super) fn keep(&self, keep: &BooleanArray) -> EvaluatedBatch {
        let kept = |array: &ArrayRef| filter(array, keep).expect("the mask is as long as the rows");
        let places = match &self.places {
            Some(places) => {
                let kept = places.iter().zip(keep.values()).filter(|(_, keep)| *keep);
                kept.map(|(&place, _)| place).collect()
            }
            None => places(keep),
        };
        let columns = |columns: &[ArrayRef]| columns.iter().map(kept).collect::<Vec<_>>();
        let masks = self.filters.iter().map(|mask| {
            let mask = mask.as_ref()?;
            Some(kept(&(Arc::new(mask.clone()) as ArrayRef)).as_boolean().clone())
        });
        let marks = self
            .marks
            .0
            .clone()
            .map(|marks| kept(&(Arc::new(marks) as ArrayRef)).as_primitive().clone());
        EvaluatedBatch {
            rows: places.len(),
            places: Some(places),
            groups: columns(&self.groups),
            arguments: self.arguments.iter().map(|arguments| columns(arguments)).collect(),
            filters: masks.collect(),
            marks: Marks(marks),
        }
    }

    /// Returns the arguments of an aggregate for a range of rows.
    pub(super) fn arguments(&self, aggregate: usize, start: usize, rows: usize) -> Vec<ArrayRef> {
        let arguments = &self.arguments[aggregate];
        if rows == self.rows {
            return arguments.clone();
        }
        arguments.iter().map(|argument| argument.slice(start, rows)).collect()
    }

    /// Returns the filter of an aggregate for a range of rows.
    pub(super) fn filter(
        &self,
        aggregate: usize,
        start: usize,
        rows: usize,
    ) -> Option<BooleanArray> {
        Some(self.filters[aggregate].as_ref()?.slice(start, rows))
    }
}

/// A cache of expression results over one batch, so that a shared expression is evaluated once.
struct Values<'a> {
    rows: &'a RecordBatch,
    known: Vec<(*const (), ArrayRef)>,
}

impl Values<'_> {
    /// Evaluates the arguments of an aggregate for the rows that its filter keeps. The values of
    /// the other rows are unspecified.
    fn arguments(
        &mut self,
        column: &AggregateColumn,
        keep: Option<&BooleanArray>,
    ) -> Result<Vec<ArrayRef>, EvaluateError> {
        let is_trivial = column.arguments.iter().all(|argument| argument.is_trivial());
        let Some(keep) = keep.filter(|keep| !is_trivial && keep.true_count() != keep.len()) else {
            return column.arguments.iter().map(|argument| self.of(argument)).collect();
        };
        if keep.true_count() == 0 {
            // A constant part of an expression can fail even without rows.
            let types = column.call.arguments.iter();
            return Ok(types.map(|data_type| new_null_array(data_type, keep.len())).collect());
        }
        let failed = |error: ArrowError| EvaluateError::new(error.to_string());
        let kept = filter_record_batch(self.rows, keep).map_err(failed)?;
        let mut next = 0..;
        let sources: UInt32Array =
            keep.values().iter().map(|is_kept| if is_kept { next.next() } else { None }).collect();
        let scattered =
            |argument| take(&evaluate(argument, &kept)?, &sources, None).map_err(failed);
        column.arguments.iter().map(scattered).collect()
    }

    fn of(&mut self, expression: &Arc<dyn Evaluate>) -> Result<ArrayRef, EvaluateError> {
        let identity = Arc::as_ptr(expression).cast::<()>();
        if let Some((_, values)) = self.known.iter().find(|(known, _)| *known == identity) {
            return Ok(Arc::clone(values));
        }
        let values = evaluate(expression, self.rows)?;
        self.known.push((identity, Arc::clone(&values)));
        Ok(values)
    }
}

fn evaluate(expression: &Arc<dyn Evaluate>, rows: &RecordBatch) -> Result<ArrayRef, EvaluateError> {
    let values = expression.evaluate(rows)?;
    if values.len() != rows.num_rows() {
        let (found, expected) = (values.len(), rows.num_rows());
        return Err(EvaluateError::new(format!(
            "an expression returned {found} values for {expected} rows"
        )));
    }
    Ok(values)
}

/// Evaluates a condition, treating null as false.
fn is_true(
    condition: &Arc<dyn Evaluate>,
    rows: &RecordBatch,
) -> Result<BooleanArray, EvaluateError> {
    let values = evaluate(condition, rows)?;
    if *values.data_type() != DataType::Boolean {
        return Err(EvaluateError::new(format!(
            "a condition has type {}, expected Boolean",
            values.data_type()
        )));
    }
    let values = values.as_boolean();
    Ok(if values.null_count() == 0 { values.clone() } else { prep_null_mask_filter(values) })
}

fn places(mask: &BooleanArray) -> Vec<u32> {
    let set = mask.values().set_indices();
    set.map(|place| u32::try_from(place).expect("a batch has fewer than 2^32 rows")).collect()
}
