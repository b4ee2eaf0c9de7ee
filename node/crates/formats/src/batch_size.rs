//! Chooses the size of the batches in which a segment is decoded.

use parquet::file::metadata::{ColumnChunkMetaData, ParquetMetaData, RowGroupMetaData};

/// The most rows in a batch, and the size beyond which it has fewer.
const BATCH_ROWS: usize = 8_192;
const BATCH_BYTES: i64 = 8 << 20;

/// Returns the number of rows to decode at once from a segment with this footer.
#[must_use]
pub fn batch_rows(footer: &ParquetMetaData) -> usize {
    // A dictionary stores a repeated text once, but each decoded row may have its own.
    let decoded = |column: &ColumnChunkMetaData| {
        column.unencoded_byte_array_data_bytes().unwrap_or(0).max(column.uncompressed_size())
    };
    let row_bytes = |group: &RowGroupMetaData| {
        group.columns().iter().map(decoded).sum::<i64>() / group.num_rows().max(1)
    };
    let widest = footer.row_groups().iter().map(row_bytes).fold(1, i64::max);
    usize::try_from(BATCH_BYTES / widest).map_or(BATCH_ROWS, |rows| rows.clamp(1, BATCH_ROWS))
}
