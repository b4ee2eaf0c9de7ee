//! Expands lists into one row for each item.
//!
//! The operator is linear, like those of [`super::map`]: each item has the weight of its row.
//!
//! Rows whose items exceed a slice are [deferred](super::deferred). The position is the number of
//! finished items of the first of them, as a `u64`.

use std::ops::Range;
use std::sync::Arc;

use alluvium_core::codec::Reader;
use arrow::array::{Array, ArrayRef, AsArray, ListArray, UInt32Array};
use arrow::compute::{cast, take};
use arrow::datatypes::{DataType, Field, SchemaRef};
use arrow::error::ArrowError;

use super::changes::Changes;
use super::codec::{KeyCodec, RowCodec, ascending};
use super::context::{Context, StepError};
use super::deferred::{Deferred, malformed_position};

/// The memory of an expanded row besides its values: its weight, and the indexes that build it.
const ITEM_OVERHEAD: usize = 32;

/// Expands some columns side by side. Shorter lists are padded with nulls.
#[derive(Debug)]
pub struct Unnest {
    /// For each output column, its input column and whether that is expanded.
    pub columns: Vec<(usize, bool)>,
    /// The treatment of lists without items.
    pub empty: EmptyLists,
}

/// The lists without items that yield one null.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EmptyLists {
    /// None do.
    Dropped,
    /// Null lists do.
    NullKept,
    /// Null and empty lists do.
    Kept,
}

/// The lists of some rows, and the size of what they expand to.
struct Expansion {
    /// For each output column, its lists if it is expanded.
    lists: Vec<Option<ListArray>>,
    /// The number of rows that each row yields.
    lengths: Vec<usize>,
    /// For each row, the memory of one of those.
    item_bytes: Vec<usize>,
}

impl Unnest {
    /// Returns the changes with their lists expanded, unless that exceeds a slice and is deferred.
    pub(super) fn apply(
        &self,
        schema: &SchemaRef,
        input: &Changes,
        deferred: &mut Deferred<'_>,
        context: &mut Context<'_>,
    ) -> Result<Changes, StepError> {
        let expansion = self.expansion(schema, input)?;
        let rows = 0..input.len();
        let bytes: usize = rows.map(|row| expansion.lengths[row] * expansion.item_bytes[row]).sum();
        if context.slice_bytes() < bytes {
            let codec = RowCodec::new(input.rows.schema_ref(), &[])?;
            deferred.add(0, &codec.consolidate(input)?);
            return Ok(Changes::none(schema));
        }
        context.spend(bytes)?;
        let items = Vec::from_iter(expansion.lengths.iter().map(|length| 0..*length));
        Ok(self.expand(schema, input, &expansion, &items)?)
    }

    /// Expands one slice of the deferred rows, whose columns are `input_schema`.
    pub(super) fn resume(
        &self,
        schema: &SchemaRef,
        input_schema: &SchemaRef,
        deferred: &mut Deferred<'_>,
        context: &mut Context<'_>,
    ) -> Result<Changes, StepError> {
        let batch = deferred.first(usize::MAX, context.slice_bytes() / 4)?;
        let rows = RowCodec::new(input_schema, &[])?.decode(batch.encoded())?;
        let input = Changes { rows, weights: batch.weights() };
        let expansion = self.expansion(schema, &input)?;

        // Take the items of one row after another until the slice is full, and at least one.
        let position = deferred.position()?.map_or(Ok(0), |bytes| Reader::new(&bytes).u64());
        let mut first = position.map_err(malformed_position)? as usize;
        let mut items = Vec::new();
        let mut bytes = 0;
        for (length, item_bytes) in expansion.lengths.iter().zip(&expansion.item_bytes) {
            let fitting = context.slice_bytes().saturating_sub(bytes) / item_bytes;
            let end = first.saturating_add(fitting.max(usize::from(bytes == 0))).min(*length);
            items.push(first..end);
            bytes += (end - first) * item_bytes;
            first = if end < *length { end } else { 0 };
            if end < *length {
                break;
            }
        }
        context.spend(bytes)?;

        // All of these rows are finished, except perhaps the last.
        let ends = items.iter().zip(&expansion.lengths);
        deferred.remove(&batch, ends.filter(|(items, length)| items.end == **length).count());
        deferred.set_position((first != 0).then(|| (first as u64).to_le_bytes().into()))?;
        Ok(self.expand(schema, &input, &expansion, &items)?)
    }

    /// Measures what some rows expand to.
    fn expansion(&self, schema: &SchemaRef, input: &Changes) -> Result<Expansion, ArrowError> {
        // Convert the expanded columns to one kind of list.
        let mut lists = Vec::with_capacity(self.columns.len());
        for ((column, is_expanded), field) in self.columns.iter().zip(schema.fields()) {
            let values = input.rows.column(*column);
            lists.push(is_expanded.then(|| list_of(values, field.data_type())).transpose()?);
        }

        // A row yields as many rows as its longest list.
        let length = |row| lists.iter().flatten().map(|list| self.length(list, row)).max();
        let lengths: Vec<usize> = (0..input.len()).map(|row| length(row).unwrap_or(0)).collect();

        // Each of them repeats the other columns, and has its share of the lists.
        let encoded = |expanded: bool| {
            let columns = self.columns.iter().filter(|(_, is_expanded)| *is_expanded == expanded);
            let keys = ascending(columns.map(|(column, _)| *column));
            KeyCodec::new(input.rows.schema_ref(), keys)?.encode(&input.rows)
        };
        let repeated = encoded(false)?;
        let shared = encoded(true)?;
        let item_bytes = lengths.iter().enumerate().map(|(row, length)| {
            ITEM_OVERHEAD + repeated.get(row).len() + shared.get(row).len() / length.max(&1)
        });
        Ok(Expansion { item_bytes: item_bytes.collect(), lists, lengths })
    }

    /// Returns the given items of each of the leading rows.
    fn expand(
        &self,
        schema: &SchemaRef,
        input: &Changes,
        expansion: &Expansion,
        items: &[Range<usize>],
    ) -> Result<Changes, ArrowError> {
        // Repeat the values of the other columns, and take the items of the lists. A null index
        // pads a list that has ended.
        let items = || {
            let rows = items.iter().enumerate();
            rows.flat_map(|(row, items)| items.clone().map(move |item| (row, item)))
        };
        let rows: UInt32Array = items().map(|(row, _)| row as u32).collect();
        let mut columns = Vec::with_capacity(self.columns.len());
        for ((column, _), list) in self.columns.iter().zip(&expansion.lists) {
            columns.push(match list {
                None => take(input.rows.column(*column), &rows, None)?,
                Some(list) => {
                    let indexes = items().map(|(row, item)| {
                        let exists = list.is_valid(row) && item < list.value_length(row) as usize;
                        exists.then(|| list.value_offsets()[row] as u32 + item as u32)
                    });
                    take(list.values(), &indexes.collect::<UInt32Array>(), None)?
                }
            });
        }
        Changes::of(schema, columns, items().map(|(row, _)| input.weights[row]).collect())
    }

    /// Returns the number of rows that one list yields.
    fn length(&self, list: &ListArray, row: usize) -> usize {
        if list.is_null(row) {
            return usize::from(self.empty != EmptyLists::Dropped);
        }
        (list.value_length(row) as usize).max(usize::from(self.empty == EmptyLists::Kept))
    }
}

/// Converts any kind of list to the one with 32-bit offsets.
fn list_of(values: &ArrayRef, item: &DataType) -> Result<ListArray, ArrowError> {
    let list = DataType::List(Arc::new(Field::new_list_field(item.clone(), true)));
    Ok(cast(values, &list)?.as_list().clone())
}
