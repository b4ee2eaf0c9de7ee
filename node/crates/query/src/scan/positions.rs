//! The scan of tiered segments for only the partitions and offsets of their events.
//!
//! Those follow from the bounds of a segment, so no file is read. `DELETE` selects just these two
//! columns, and can therefore give up the events of a file that the store has lost.

use std::ops::Range;
use std::sync::Arc;

use alluvium_core::ids::{Offset, PartitionNumber};
use alluvium_formats::columns::{OFFSET, PARTITION};
use arrow::array::{ArrayRef, Int32Array, Int64Array, RecordBatch};
use arrow::datatypes::{Schema, SchemaRef};
use datafusion::error::Result;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::{PartitionStream, StreamingTableExec};

use super::snapshot::SegmentPart;
use crate::integers::{to_i32, to_i64};

/// Runs of adjacent events.
#[derive(Debug)]
struct Positions {
    schema: SchemaRef,
    runs: Vec<(PartitionNumber, Range<Offset>)>,
}

/// Returns true if a scan selects the partition and the offset, and nothing else.
pub(super) fn are_all_columns(schema: &Schema) -> bool {
    schema.fields().len() == 2
        && [PARTITION, OFFSET].iter().all(|name| schema.index_of(name).is_ok())
}

/// Plans the scan of `parts` for a schema that passes [`are_all_columns`].
pub(super) fn scan(
    schema: &SchemaRef,
    parts: &[SegmentPart],
    limit: Option<usize>,
) -> Result<Arc<dyn ExecutionPlan>> {
    let mut runs = Vec::new();
    for part in parts {
        let read = part.deleted.others(part.first..part.end);
        runs.extend(read.into_iter().map(|run| (part.partition, run)));
    }
    let positions: Arc<dyn PartitionStream> = Arc::new(Positions { schema: schema.clone(), runs });
    let scan =
        StreamingTableExec::try_new(schema.clone(), vec![positions], None, None, false, limit);
    Ok(Arc::new(scan?))
}

impl PartitionStream for Positions {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, context: Arc<TaskContext>) -> SendableRecordBatchStream {
        let rows_max = context.session_config().batch_size();
        let pieces = self.runs.clone().into_iter().flat_map(move |(partition, run)| {
            let end = to_i64(run.end);
            let firsts = (to_i64(run.start)..end).step_by(rows_max);
            firsts.map(move |first| (partition, (first..end).take(rows_max)))
        });
        let schema = self.schema.clone();
        let batches = pieces.map(move |(partition, offsets)| {
            let offsets: ArrayRef = Arc::new(Int64Array::from_iter_values(offsets));
            let partitions: ArrayRef =
                Arc::new(Int32Array::from_value(to_i32(partition), offsets.len()));
            let mut columns = vec![partitions, offsets];
            if schema.field(0).name() == OFFSET {
                columns.reverse();
            }
            Ok(RecordBatch::try_new(schema.clone(), columns)?)
        });
        Box::pin(RecordBatchStreamAdapter::new(self.schema.clone(), futures::stream::iter(batches)))
    }
}
