//! Reads all events of a segment.
//!
//! Invariant: an iteration that ends without an error has returned every event exactly once, in
//! order.

use alluvium_core::ids::Offset;
use alluvium_formats::batch_size::batch_rows;
use alluvium_formats::layout::{Layout, LayoutError};
use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::{Int64Type, SchemaRef};
use parquet::arrow::arrow_reader::{
    ArrowReaderMetadata, ArrowReaderOptions, ParquetRecordBatchReader,
    ParquetRecordBatchReaderBuilder,
};

use super::encode::OFFSET;
use super::{Segment, schema};
use crate::error::StoreError;

/// An iterator over the events of a segment, in batches.
pub struct SegmentRows<'a> {
    segment: &'a Segment,
    layout: &'a Layout,
    /// The columns of the file.
    found: SchemaRef,
    reader: ParquetRecordBatchReader,
    next: Offset,
    /// The number of rows that have yet to be read.
    left: u64,
    ended: bool,
}

pub(crate) fn rows<'a>(
    segment: &'a Segment,
    layout: &'a Layout,
) -> Result<SegmentRows<'a>, StoreError> {
    let mut file = segment.open()?;
    let metadata = segment.metadata(&mut file)?;
    let version = schema::version(&metadata);
    if layout.version() < version {
        let reason = LayoutError::Newer { found: version }.to_string();
        return Err(StoreError::Rows { group: segment.group, action: "read a segment", reason });
    }
    let found =
        schema::of_file(&metadata, layout).map_err(|error| segment.corrupt(&error.to_string()))?;
    let options = ArrowReaderOptions::new().with_schema(SchemaRef::clone(&found));
    let batch_size = batch_rows(&metadata);
    let reader = ArrowReaderMetadata::try_new(metadata, options)
        .map(|metadata| ParquetRecordBatchReaderBuilder::new_with_metadata(file, metadata))
        .and_then(|builder| builder.with_batch_size(batch_size).build())
        .map_err(|error| segment.corrupt(&error.to_string()))?;
    let left = segment.event_count();
    Ok(SegmentRows { segment, layout, found, reader, next: segment.first, left, ended: false })
}

impl SegmentRows<'_> {
    fn checked(&mut self, batch: &RecordBatch) -> Result<RecordBatch, StoreError> {
        let batch = schema::to_segment(batch, &self.found, self.layout)
            .map_err(|error| self.segment.corrupt(&error.to_string()))?;
        let Some(offsets) = batch.column_by_name(OFFSET) else {
            return Err(self.segment.corrupt("it has no offsets"));
        };
        for &offset in offsets.as_primitive::<Int64Type>().values() {
            // The remaining rows must fit between this offset and the end.
            let possible = self.next.0..=self.segment.end.0 - self.left;
            if self.left == 0 || !possible.contains(&offset.cast_unsigned()) {
                let reason = format!("found offset {offset}, expected {}", self.next);
                return Err(self.segment.corrupt(&reason));
            }
            self.next = Offset(offset.cast_unsigned() + 1);
            self.left -= 1;
        }
        Ok(batch)
    }
}

impl Iterator for SegmentRows<'_> {
    type Item = Result<RecordBatch, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ended {
            return None;
        }
        let item = match self.reader.next() {
            Some(Ok(batch)) => self.checked(&batch),
            Some(Err(error)) => Err(self.segment.corrupt(&error.to_string())),
            None if self.left == 0 => {
                self.ended = true;
                return None;
            }
            None => {
                let reason = format!("it ends at {}, not at {}", self.next, self.segment.end);
                Err(self.segment.corrupt(&reason))
            }
        };
        self.ended = item.is_err();
        Some(item)
    }
}

impl std::fmt::Debug for SegmentRows<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SegmentRows").field("next", &self.next).finish_non_exhaustive()
    }
}
