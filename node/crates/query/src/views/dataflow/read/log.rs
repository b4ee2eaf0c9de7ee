//! Reads ranges of a stream's events as a query does, from local or remote replicas.

use std::sync::Arc;

use alluvium_core::stream::Stream;
use alluvium_sql::error::SqlError;
use datafusion::catalog::TableProvider;
use datafusion::execution::{SendableRecordBatchStream, SessionState, TaskContext};
use datafusion::physical_plan::execute_stream;

use crate::host::PartitionPin;
use crate::scan::segments::Footers;
use crate::scan::snapshot::ReadSnapshot;
use crate::scan::table::{HiddenColumns, StreamTable};

/// The means to read events.
#[derive(Clone, Copy)]
pub(crate) struct Log<'a> {
    pub(crate) session: &'a SessionState,
    pub(crate) footers: &'a Arc<Footers>,
}

impl Log<'_> {
    /// Returns some columns of the scan schema for the events of `pins`, in any order.
    pub(crate) async fn read(
        self,
        stream: &Arc<Stream>,
        pins: &[PartitionPin],
        columns: &[usize],
    ) -> Result<SendableRecordBatchStream, SqlError> {
        self.read_snapshot(stream, ReadSnapshot::of(pins), columns).await
    }

    /// Like [`Log::read`], for the events of a snapshot.
    pub(crate) async fn read_snapshot(
        self,
        stream: &Arc<Stream>,
        snapshot: ReadSnapshot,
        columns: &[usize],
    ) -> Result<SendableRecordBatchStream, SqlError> {
        // A reader can stop at its budget only between batches, so large events need small ones.
        let mut task = TaskContext::from(self.session);
        for part in &snapshot.segments {
            let rows = self.footers.batch_rows(&part.segment).await;
            if let Some(rows) = rows.filter(|rows| *rows < task.session_config().batch_size()) {
                task =
                    task.with_session_config(self.session.config().clone().with_batch_size(rows));
            }
        }
        let footers = Arc::clone(self.footers);
        let table = StreamTable::new(stream, HiddenColumns::Included, snapshot, footers);
        let plan = table.scan(self.session, Some(&columns.to_vec()), &[], None).await?;
        Ok(execute_stream(plan, Arc::new(task))?)
    }
}
