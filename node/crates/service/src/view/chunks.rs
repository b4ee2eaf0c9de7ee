//! Splits a subscription's rows into chunks of bounded size, without copying them.

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::DataType;

/// Returns the rows in slices of at most `bytes_max`. A single row may exceed the limit.
pub(super) fn split(batch: &RecordBatch, bytes_max: usize) -> Vec<RecordBatch> {
    let rows = batch.num_rows();
    // The whole buffers are quicker to measure than the slices.
    if batch.get_array_memory_size() <= bytes_max {
        return vec![batch.clone()];
    }
    let bytes: usize = batch.columns().iter().map(|column| slice_bytes(column.as_ref())).sum();
    if bytes <= bytes_max || rows <= 1 {
        return vec![batch.clone()];
    }
    let chunk_rows = rows.div_ceil(bytes.div_ceil(bytes_max));
    let mut chunks = Vec::new();
    for first in (0..rows).step_by(chunk_rows) {
        // Rows differ in size, so a chunk may still be too large.
        chunks.extend(split(&batch.slice(first, chunk_rows.min(rows - first)), bytes_max));
    }
    chunks
}

/// Returns the size of a slice's values. Arrow also counts the list elements outside the slice.
fn slice_bytes(values: &dyn Array) -> usize {
    let of_lists = |offsets: &[i32], elements: &dyn Array| {
        let first = offsets[0] as usize;
        let end = offsets[values.len()] as usize;
        size_of_val(offsets) + slice_bytes(elements.slice(first, end - first).as_ref())
    };
    match values.data_type() {
        DataType::List(_) => {
            let lists = values.as_list::<i32>();
            of_lists(lists.value_offsets(), lists.values().as_ref())
        }
        DataType::LargeList(_) => {
            let lists = values.as_list::<i64>().iter().flatten();
            lists.map(|list| size_of::<i64>() + slice_bytes(list.as_ref())).sum()
        }
        DataType::Utf8View => {
            size_of::<u128>() * values.len() + values.as_string_view().total_buffer_bytes_used()
        }
        DataType::Map(..) => of_lists(values.as_map().value_offsets(), values.as_map().entries()),
        DataType::FixedSizeList(..) => slice_bytes(values.as_fixed_size_list().values().as_ref()),
        DataType::Struct(_) => {
            values.as_struct().columns().iter().map(|field| slice_bytes(field.as_ref())).sum()
        }
        _ => values.to_data().get_slice_memory_size().unwrap_or(0),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{ArrayRef, ListArray};
    use arrow::compute::concat_batches;
    use arrow::datatypes::Int64Type;

    use super::*;

    #[test]
    fn a_large_row_is_alone_and_small_rows_stay_together() {
        let lists = [150, 1, 1, 1, 1, 1, 1, 1].map(|length| Some(vec![Some(7_i64); length]));
        let lists: ArrayRef = Arc::new(ListArray::from_iter_primitive::<Int64Type, _, _>(lists));
        let batch = RecordBatch::try_from_iter([("lists", lists)]).unwrap();
        let chunks = split(&batch, 1_000);
        assert_eq!(chunks.iter().map(RecordBatch::num_rows).collect::<Vec<_>>(), [1, 1, 2, 4]);
        assert_eq!(concat_batches(&batch.schema(), &chunks).unwrap(), batch);
    }
}
