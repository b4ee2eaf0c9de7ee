//! Expands lists into one row for each item.
//!
//! The operator is linear, like those of [`super::map`]: each item has the weight of its row.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, ListArray, UInt32Array};
use arrow::compute::{cast, take};
use arrow::datatypes::{DataType, Field, SchemaRef};
use arrow::error::ArrowError;

use super::changes::Changes;
use super::context::{Context, StepError};

/// The memory that is assumed for a value of an expanded row.
const VALUE_BYTES: usize = 24;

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

impl Unnest {
    /// Returns the changes with their lists expanded.
    pub(super) fn apply(
        &self,
        schema: &SchemaRef,
        input: &Changes,
        context: &mut Context<'_>,
    ) -> Result<Changes, StepError> {
        // Convert the expanded columns to one kind of list. The other columns have `None`.
        let mut lists = Vec::with_capacity(self.columns.len());
        for ((column, is_expanded), field) in self.columns.iter().zip(schema.fields()) {
            let values = input.rows.column(*column);
            lists.push(is_expanded.then(|| list_of(values, field.data_type())).transpose()?);
        }

        // A row yields as many rows as its longest list. Check the memory before building them.
        let length = |row| lists.iter().flatten().map(|list| self.length(list, row)).max();
        let lengths: Vec<usize> = (0..input.len()).map(|row| length(row).unwrap_or(0)).collect();
        context.spend(lengths.iter().sum::<usize>() * VALUE_BYTES * self.columns.len())?;

        // Repeat the values of the other columns, and take the items of the lists. A null index
        // pads a list that has ended.
        let items = || {
            let rows = lengths.iter().enumerate();
            rows.flat_map(|(row, length)| (0..*length).map(move |item| (row, item)))
        };
        let rows: UInt32Array = items().map(|(row, _)| row as u32).collect();
        let mut columns = Vec::with_capacity(self.columns.len());
        for ((column, _), list) in self.columns.iter().zip(&lists) {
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
        Ok(Changes::of(schema, columns, items().map(|(row, _)| input.weights[row]).collect())?)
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
