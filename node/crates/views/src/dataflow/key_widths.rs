//! Finds state in which the keys of a table have two encodings.
//!
//! Releases up to cluster version 10 kept a view's state when a column of its table's primary key
//! became a wider integer. The rows from before are stored under shorter keys, where no later
//! change finds them. Such an entry is never removed, so state without one is right.

use std::ops::ControlFlow;

use arrow::datatypes::DataType;

use super::graph::{Graph, Operator};
use super::state::{Space, StorageError, Stored};

/// The first byte of a text that is not empty, in Arrow's row format.
const HAS_BLOCKS: u8 = 2;
/// The byte after each block of a text but the last.
const CONTINUES: u8 = 0xff;

impl Graph {
    /// Returns true if the rows of the table that is source `source` have a key that was not
    /// encoded with the present types. Reads all of them.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn has_narrower_keys(
        &self,
        source: usize,
        stored: &dyn Stored,
    ) -> Result<bool, StorageError> {
        let mut is_found = false;
        for (id, node) in (0..u16::MAX).zip(&self.nodes) {
            let Operator::Upsert(upsert) = &node.operator else { continue };
            let input = &self.nodes[node.inputs[0]];
            let types: Vec<&DataType> =
                upsert.key_columns().map(|column| input.schema.field(column).data_type()).collect();
            let may_be_wider = |key: &&DataType| matches!(key, DataType::Int32 | DataType::Int64);
            if !matches!(input.operator, Operator::Source(index) if index == source)
                || !types.iter().any(may_be_wider)
            {
                continue;
            }
            Space::new(stored, id, 0).scan(&[], &mut |key, _| {
                is_found |= !is_key_of(key, &types);
                if is_found { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })?;
        }
        Ok(is_found)
    }
}

/// Returns true if a key consists of exactly one value of each type.
fn is_key_of(key: &[u8], types: &[&DataType]) -> bool {
    let rest = types.iter().try_fold(key, |rest, data_type| after_value(rest, data_type));
    rest.is_some_and(<[u8]>::is_empty)
}

/// Skips an ascending value. Arrow's own parser panics on bytes of another type.
fn after_value<'a>(bytes: &'a [u8], data_type: &DataType) -> Option<&'a [u8]> {
    let (first, mut rest) = bytes.split_first()?;
    if *data_type == DataType::Boolean {
        return rest.get(1..);
    }
    if let Some(width) = data_type.primitive_width() {
        return rest.get(width..);
    }
    // A key's other types are text and bytes. They have four blocks of 8 bytes, then blocks of 32.
    let mut blocks = 0;
    let mut has_more = *first == HAS_BLOCKS;
    while has_more {
        let size = if blocks < 4 { 8 } else { 32 };
        has_more = *rest.get(size)? == CONTINUES;
        rest = &rest[size + 1..];
        blocks += 1;
    }
    Some(rest)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{ArrayRef, BooleanArray, Int32Array, Int64Array, StringViewArray};
    use arrow::row::{RowConverter, SortField};

    use super::*;

    fn key(columns: &[ArrayRef]) -> Vec<u8> {
        let fields = columns.iter().map(|column| SortField::new(column.data_type().clone()));
        let rows = RowConverter::new(fields.collect()).unwrap().convert_columns(columns).unwrap();
        rows.row(0).data().to_vec()
    }

    #[test]
    fn only_keys_of_the_present_types_are_accepted() {
        let types =
            [&DataType::Utf8View, &DataType::Int64, &DataType::Boolean, &DataType::Utf8View];
        for length in 0..100 {
            let text: ArrayRef = Arc::new(StringViewArray::from(vec!["x".repeat(length)]));
            let with = |number: ArrayRef| {
                let flag = Arc::new(BooleanArray::from(vec![true]));
                key(&[Arc::clone(&text), number, flag, Arc::clone(&text)])
            };
            assert!(is_key_of(&with(Arc::new(Int64Array::from(vec![-1]))), &types), "{length}");
            assert!(!is_key_of(&with(Arc::new(Int32Array::from(vec![-1]))), &types), "{length}");
        }
    }
}
