//! Sends the changed rows of a table or dataflow that one subscriber may see and has asked for.

use std::sync::Arc;

use alluvium_core::ids::ViewId;
use alluvium_core::stream::Frontier;
use alluvium_dataflow::routing::Key;
use alluvium_query::{SqlError, StoredRows, SubscriptionFilter};
use alluvium_views::dataflow::Changes;
use alluvium_views::fold::Evaluate;
use arrow::array::{BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;

use super::changes::{Disconnected, Parts, REMOVE, Sender, UPSERT};
use super::groups::mask;
use super::reader::ViewAccessError;

pub(crate) struct RowSender<'a> {
    pub name: &'a str,
    pub rows: &'a StoredRows,
    /// Applied before the condition, which must not see a hidden row.
    filter: Option<Arc<SubscriptionFilter>>,
    condition: Option<Arc<dyn Evaluate>>,
    sender: Sender,
    /// The latest rows. They wait for the frontier, so that it comes with rows if any changed.
    held: Option<RecordBatch>,
}

/// The reason a subscription has ended.
pub(crate) enum End {
    Disconnected,
    Failed(ViewAccessError),
}

impl From<SqlError> for End {
    fn from(error: SqlError) -> End {
        End::Failed(error.into())
    }
}

/// Runs a subscription until it fails or its subscriber is gone.
pub(crate) async fn until_end(
    parts: &Parts,
    subscription: impl Future<Output = Result<!, End>>,
) -> Result<(), ViewAccessError> {
    tokio::select! {
        () = parts.closed() => Ok(()),
        Err(end) = subscription => match end {
            End::Disconnected => Ok(()),
            End::Failed(error) => Err(error),
        },
    }
}

impl<'a> RowSender<'a> {
    pub fn new(
        name: &'a str,
        rows: &'a StoredRows,
        filter: Option<Arc<SubscriptionFilter>>,
        condition: Option<Arc<dyn Evaluate>>,
        parts: &Parts,
    ) -> RowSender<'a> {
        let sender = Sender::new(rows.id(), &rows.schema, parts);
        RowSender { name, rows, filter, condition, sender, held: None }
    }

    /// Returns the values that the condition requires of some columns.
    pub fn key(&self) -> Option<Key> {
        Key::of(self.condition.as_deref()?, &self.rows.schema, Some)
    }

    /// Returns the subscriber's channel, unless its rows must pass a policy.
    pub fn unfiltered_parts(&self) -> Option<&Parts> {
        self.filter.is_none().then_some(&self.sender.parts)
    }

    /// Sets the number that further frontiers have after their `@`.
    pub fn set_generation(&mut self, generation: ViewId) {
        self.sender.view = generation;
    }

    /// Returns true if rows have been added since the last frontier.
    pub fn has_rows(&self) -> bool {
        self.held.is_some()
    }

    /// Returns the end of a subscription whose next changes are no longer known.
    pub fn forgotten(&self) -> End {
        End::Failed(ViewAccessError::Forgotten { view: self.name.to_owned() })
    }

    /// Returns the end of a subscription whose view is gone, or has other columns.
    pub fn ended(&self) -> End {
        End::Failed(ViewAccessError::Ended { view: self.name.to_owned() })
    }

    pub async fn send_schema(&self) -> Result<(), End> {
        self.sender.send_schema().await.map_err(|Disconnected| End::Disconnected)
    }

    /// Adds changes that are simultaneous, removals first.
    pub async fn add_changes(&mut self, changes: &Changes) -> Result<(), End> {
        for (change, sign) in [(REMOVE, -1), (UPSERT, 1)] {
            for rows in changes.copies(sign) {
                self.add(change, &rows.map_err(SqlError::from)?).await?;
            }
        }
        Ok(())
    }

    /// Adds changes in their order. Unless rows have copies, they share a message.
    pub async fn add_in_order(&mut self, changes: &Changes) -> Result<(), End> {
        if changes.weights.iter().all(|weight| weight.abs() == 1) {
            let kinds = changes.weights.iter().map(|it| if *it < 0 { REMOVE } else { UPSERT });
            return self.add_each(kinds.collect(), &changes.rows).await;
        }

        // A removal after an insertion may be of that very row, and so begins another run.
        let runs = Vec::from_iter(changes.weights.chunk_by(|last, next| *last < 0 || 0 < *next));
        let mut first = 0;
        for run in runs {
            let rows = changes.rows.slice(first, run.len());
            self.add_changes(&Changes { rows, weights: run.to_vec() }).await?;
            first += run.len();
        }
        Ok(())
    }

    pub async fn add(&mut self, change: &str, rows: &RecordBatch) -> Result<(), End> {
        self.add_each(vec![change; rows.num_rows()], rows).await
    }

    /// Adds rows, each with its kind of change.
    async fn add_each(&mut self, mut kinds: Vec<&str>, rows: &RecordBatch) -> Result<(), End> {
        let name = self.name;
        let failed = |reason| End::Failed(ViewAccessError::Computed { view: name.into(), reason });
        let mut rows = self.rows.shown(rows)?;
        if let Some(filter) = &self.filter {
            retain(&filter.passes(&rows).await?, &mut kinds, &mut rows)?;
        }
        if let Some(condition) = &self.condition {
            retain(&mask(condition.as_ref(), &rows).map_err(failed)?, &mut kinds, &mut rows)?;
        }
        let marked = self.sender.marked_each(&kinds, rows.columns().to_vec()).map_err(failed)?;
        if marked.num_rows() != 0
            && let Some(earlier) = self.held.replace(marked)
        {
            self.sender.send(&[earlier], None).await.map_err(|Disconnected| End::Disconnected)?;
        }
        Ok(())
    }

    /// Ends a batch of changes.
    pub async fn finish(&mut self, stream: &str, frontier: Frontier) -> Result<(), End> {
        let rows = self.held.take();
        let sent = self.sender.send(rows.as_slice(), Some((stream.to_owned(), frontier))).await;
        sent.map_err(|Disconnected| End::Disconnected)
    }
}

/// Leaves the rows that pass, and their kinds.
fn retain(
    passes: &BooleanArray,
    kinds: &mut Vec<&str>,
    rows: &mut RecordBatch,
) -> Result<(), SqlError> {
    if passes.true_count() != rows.num_rows() {
        *rows = filter_record_batch(rows, passes)?;
        let mut verdicts = passes.iter();
        kinds.retain(|_| verdicts.next() == Some(Some(true)));
    }
    Ok(())
}
