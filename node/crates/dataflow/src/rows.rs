//! Reads the stored result of a copy.

use std::ops::ControlFlow;
use std::sync::Arc;

use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{KeyRange, Operator, StepError, Stored};
use arrow::array::RecordBatch;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use tokio::sync::mpsc;

use crate::copies::blocking;
use crate::plan::DataflowPlan;

/// Batches of a result, in stored order.
pub type Batches = BoxStream<'static, Result<RecordBatch, SqlError>>;

/// Receives a batch, and decides whether the read goes on.
type Emit<'a> = dyn FnMut(RecordBatch) -> ControlFlow<()> + 'a;

/// The most rows, and the most bytes, that a scan of several ranges holds in memory.
const LISTED_MAX: (usize, usize) = (100_000, 32 << 20);

/// A range of one of [`DataflowPlan::orders`].
#[derive(Clone, Debug)]
pub struct Chosen {
    /// The number of the order.
    pub order: usize,
    /// Its keys.
    pub range: KeyRange,
}

/// Begins to read at least some ranges of an order. Returns the order that it has chosen.
pub async fn begin_ranges(
    plan: Arc<DataflowPlan>,
    store: Arc<dyn Stored>,
    order: usize,
    mut ranges: Vec<KeyRange>,
) -> Result<(usize, Batches), SqlError> {
    if ranges.len() == 1 {
        let chosen = Chosen { order, range: ranges.swap_remove(0) };
        return Ok((order, begin(plan, store, chosen).await));
    }
    // Each range needs an iterator of its own, so all are read at once.
    let of = Arc::clone(&plan);
    let from = Arc::clone(&store);
    match blocking(move || of.order(order).collect(&*from, &ranges, LISTED_MAX)).await? {
        Ok(rows) if rows.num_rows() < LISTED_MAX.0 => Ok((order, stream::iter([Ok(rows)]).boxed())),
        Ok(_) | Err(StepError::TooLarge) => Ok((0, begin_all(plan, store).await)),
        Err(error) => Err(SqlError::unavailable(error)),
    }
}

/// Begins to read all rows. When this returns, later steps no longer affect them.
pub async fn begin_all(plan: Arc<DataflowPlan>, store: Arc<dyn Stored>) -> Batches {
    let range = plan.graph.output.all();
    begin(plan, store, Chosen { order: 0, range }).await
}

/// Begins to read one range.
pub async fn begin(plan: Arc<DataflowPlan>, store: Arc<dyn Stored>, chosen: Chosen) -> Batches {
    begin_with(move |emit| plan.order(chosen.order).read(&*store, &chosen.range, emit)).await
}

/// Begins to read the rows of the mirror that follows an input node.
pub(crate) async fn begin_mirror(
    plan: Arc<DataflowPlan>,
    store: Arc<dyn Stored>,
    input: u16,
) -> Batches {
    begin_with(move |emit| match &plan.graph.nodes[usize::from(input) + 1].operator {
        Operator::Mirror(rows) => rows.read(&*store, &rows.all(), emit),
        _ => unreachable!("the planner adds a mirror right after its input"),
    })
    .await
}

/// Runs `read` on a thread of its own, and returns once that has its first rows.
async fn begin_with(
    read: impl FnOnce(&mut Emit<'_>) -> Result<(), StepError> + Send + 'static,
) -> Batches {
    let (sender, mut receiver) = mpsc::channel(1);
    let read_all = move || {
        let read = read(&mut |batch| {
            let sent = sender.blocking_send(Ok(Some(batch)));
            if sent.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        // The reader may have gone away.
        let _ = sender.blocking_send(read.map(|()| None).map_err(SqlError::unavailable));
    };
    // The thread waits for a slow reader, so it must not be one of those that run the steps. Its
    // name tells the node that a panic in it fails only this statement.
    if let Err(error) = std::thread::Builder::new().name("query".into()).spawn(read_all) {
        return stream::iter([Err(SqlError::unavailable(error))]).boxed();
    }
    let first = receiver.recv().await;
    let batches = stream::try_unfold((Some(first), receiver), |(first, mut receiver)| async {
        let next = match first {
            Some(first) => first,
            None => receiver.recv().await,
        };
        let next =
            next.unwrap_or_else(|| Err(SqlError::internal("the read of a view ended early")));
        Ok(next?.map(|batch| (batch, (None, receiver))))
    });
    batches.boxed()
}
