//! Carries out errands of other nodes over the events that this one holds.

use std::sync::Arc;

use alluvium_core::ids::{Offset, PartitionNumber};
use alluvium_core::stream::Stream;
use alluvium_views::columns;
use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;
use bytes::Bytes;
use datafusion::execution::SessionState;
use datafusion::physical_plan::execute_stream;
use datafusion::physical_planner::DefaultPhysicalPlanner;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt};

use super::expression::Ground;
use super::{Errand, Functions, Order};
use crate::cut::Cut;
use crate::engine::{Engine, Statements};
use crate::error::SqlError;
use crate::host::SentRows;
use crate::output;
use crate::table::{Hidden, StreamTable};
use crate::wire;

/// Bytes of one piece that is sent: far below what a message between nodes may have.
const PIECE_BYTES_MAX: usize = 4 << 20;

/// The events that an errand is about.
#[derive(Clone, Debug)]
pub struct Over {
    /// Of which stream.
    pub stream: Arc<Stream>,
    /// Of which partition.
    pub partition: PartitionNumber,
    /// Offsets `[start, end)`.
    pub start: Offset,
    /// See `start`.
    pub end: Offset,
}

/// What carries out errands.
pub(crate) trait Serve {
    fn carry_out(&self, errand: Bytes, over: Over) -> BoxFuture<'_, Result<SentRows, SqlError>>;
}

impl Engine {
    /// Carries out an errand of another node. That node has decided who may see the events; rows
    /// are computed while they are taken.
    pub fn carry_out(
        &self,
        errand: Bytes,
        over: Over,
    ) -> BoxFuture<'_, Result<SentRows, SqlError>> {
        self.inner.carry_out(errand, over)
    }
}

impl Serve for Statements {
    fn carry_out(&self, errand: Bytes, over: Over) -> BoxFuture<'_, Result<SentRows, SqlError>> {
        self.run_errand(errand, over).boxed()
    }
}

impl Statements {
    async fn run_errand(&self, errand: Bytes, over: Over) -> Result<SentRows, SqlError> {
        let errand = Errand::decode(&errand)?;
        let Over { stream, partition, start, end } = over;
        let pin = self.host.pin_part(&stream, partition, start, end).await?;
        let mut state = SessionState::clone(&self.base);
        if errand.order == Order::Kept {
            state.config_mut().options_mut().execution.target_partitions = 1;
        }
        state.mark_start_execution();
        let scan = columns::scan_schema(&stream.definition.schema);
        let (projection, read) = places(&scan, &errand.columns)?;
        let name = &stream.definition.name;
        let table = StreamTable::new(name, scan, Hidden::Shown, Cut::of(&[pin]), self.footers());
        let functions = Functions::of(&state);
        let config = Arc::clone(state.config_options());
        let ground = Ground { functions: &functions, config: &config, schema: &read };
        let predicate = match errand.steps.first() {
            Some(step) => step.predicate(ground)?,
            None => None,
        };
        let mut plan =
            table.scan_where(&state, &projection, predicate.map(|passes| (passes, read)))?;
        for step in errand.steps {
            plan = step.over(plan, &functions, &config)?;
        }
        let planner = DefaultPhysicalPlanner::default();
        let plan = planner.optimize_physical_plan(plan, &state, |_, _| {})?;
        let rows = execute_stream(plan, state.task_ctx())?;
        let sent = rows.map(|batch| pieces(batch?)).map_ok(|pieces| {
            let pieces = pieces.into_iter().map(Ok::<_, SqlError>);
            futures::stream::iter(pieces)
        });
        Ok(Box::pin(sent.try_flatten()))
    }
}

/// Where the columns of an errand are in a scan, and the schema of them alone.
fn places(scan: &SchemaRef, names: &[String]) -> Result<(Vec<usize>, SchemaRef), SqlError> {
    let unknown = |error: ArrowError| SqlError::internal(error.to_string());
    let places = names.iter().map(|name| scan.index_of(name));
    let places = places.collect::<Result<Vec<_>, _>>().map_err(unknown)?;
    let schema = scan.project(&places).map_err(unknown)?;
    Ok((places, Arc::new(schema)))
}

/// A batch as it is sent. Text leaves as `Utf8`: of views, each piece would take along all the text
/// that the batch has, or had before a filter.
pub(super) fn pieces(batch: RecordBatch) -> Result<Vec<Bytes>, SqlError> {
    if batch.num_rows() == 0 {
        return Ok(Vec::new());
    }
    let plain = output::plain_batch(&output::plain_schema(&batch.schema()), batch)?;
    Ok(wire::encode_batch_in_pieces(&plain, PIECE_BYTES_MAX))
}
