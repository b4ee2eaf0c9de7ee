//! Counts the items of arrays. An item can take one bit in a batch, but takes several bytes where a
//! table or dataflow encodes its row, so the size of a batch does not bound that of its rows.

use std::ops::Range;

use arrow::array::{Array, AsArray, RecordBatch};

/// The most items in the arrays of one row of a table. As many `BIGINT`s fill a batch.
pub const ROW_ITEMS_MAX: usize = super::UNPACKED_BYTES_MAX / size_of::<i64>();

/// Returns the number of items in the arrays of some rows, at any depth. A struct counts once for
/// itself and once for each field.
#[must_use]
pub fn item_count(batch: &RecordBatch, rows: Range<usize>) -> usize {
    batch.columns().iter().map(|column| count(column.as_ref(), rows.clone(), false)).sum()
}

fn count(values: &dyn Array, rows: Range<usize>, is_item: bool) -> usize {
    let own = if is_item { rows.len() } else { 0 };
    if let Some(lists) = values.as_list_opt::<i32>() {
        let offsets = lists.value_offsets();
        let items = offsets[rows.start] as usize..offsets[rows.end] as usize;
        return own + count(lists.values().as_ref(), items, true);
    }
    let Some(structs) = values.as_struct_opt() else { return own };
    let fields = structs.columns().iter();
    own + fields.map(|field| count(field.as_ref(), rows.clone(), is_item)).sum::<usize>()
}
