//! Reads the journal and the rows of another view's copy for one node, without a lock on that copy.

use std::fmt;
use std::sync::Arc;

use alluvium_core::ids::ViewId;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{Changes, InputPosition, Journal, Output, Place, conform};
use arrow::array::RecordBatch;
use futures::stream::{BoxStream, Fuse};
use futures::{StreamExt, TryStreamExt};

use crate::plan::{DataflowPlan, Input};
use crate::store::StateStore;

/// The copy of an input, as it was while it was locked.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    pub view: ViewId,
    pub plan: Arc<DataflowPlan>,
    pub store: Arc<dyn StateStore>,
    pub journal: Journal,
    pub rows: i64,
}

/// Brings a node to the rows that its input had at one moment.
pub(crate) struct Backfill {
    present: Scan,
    /// The place in the input's journal at which it has had those rows.
    pub place: Place,
    /// The rows to retract.
    pub former: Option<Scan>,
    /// The rows that an input with shards had quarantined.
    pub quarantined: i64,
    /// Changes that have been read, and the number of those before them.
    ready: Option<Changes>,
    passed: u64,
}

/// A read of all rows of a source, or of the node's own mirror.
pub(crate) struct Scan {
    /// `None` stands for rows that have only the columns of the node, such as the mirror's.
    pub source: Option<Source>,
    has_failed: bool,
    batches: Fuse<BoxStream<'static, Result<RecordBatch, SqlError>>>,
    pending: RecordBatch,
    pub count: i64,
}

/// The result of a read for one node.
pub(crate) enum Next {
    Changes(Changes),
    /// The node has reached its aim.
    End,
    /// The input no longer has what the node needs.
    Lost,
}

impl Source {
    fn output(&self) -> &Output {
        &self.plan.graph.output
    }

    pub fn continues(&self, position: &InputPosition) -> Result<bool, SqlError> {
        self.journal.continues(&*self.store, position.place).map_err(SqlError::unavailable)
    }

    /// Reads from the journal. Its entries are recent and a read is short, so it runs inline.
    pub fn read(
        &self,
        input: &Input,
        position: &mut InputPosition,
        rows_max: usize,
    ) -> Result<Next, SqlError> {
        if position.place == self.journal.end {
            return Ok(Next::End);
        }
        let places = position.place..self.journal.end;
        let read = self.output().read_journal(&*self.store, places, position.rows, rows_max);
        let Some(read) = read.map_err(SqlError::unavailable)? else { return Ok(Next::Lost) };
        position.place = read.place;
        position.rows = read.rows;
        let changes = read.changes.project(&input.columns, input.rows.schema())?;
        Ok(Next::Changes(input.rows.net(vec![changes])?))
    }
}

impl Backfill {
    pub fn new(present: Scan, place: Place, former: Option<Scan>) -> Backfill {
        Backfill { present, place, former, quarantined: 0, ready: None, passed: 0 }
    }

    pub fn with_quarantined(self, quarantined: i64) -> Backfill {
        Backfill { quarantined, ..self }
    }

    /// Returns up to `rows_max` changes after the first `taken`, and none at the end. Returns
    /// `None` if a scan has missed rows. Cancelling it loses nothing.
    pub async fn read(
        &mut self,
        input: &Input,
        taken: u64,
        rows_max: usize,
    ) -> Result<Option<Changes>, SqlError> {
        loop {
            if let Some(Changes { rows, weights }) = &self.ready {
                let Some(first) = taken.checked_sub(self.passed) else { return Ok(None) };
                let unread = weights.get(first as usize..).unwrap_or_default();
                if !unread.is_empty() {
                    let count = unread.len().min(rows_max);
                    let rows = rows.slice(first as usize, count);
                    return Ok(Some(Changes { rows, weights: unread[..count].to_vec() }));
                }
                self.passed += weights.len() as u64;
                self.ready = None;
            }

            self.present.fill().await?;
            let mut count = self.present.pending.num_rows();
            let mut parts = Vec::new();
            if let Some(former) = &mut self.former {
                former.fill().await?;
                let batches = [&former.pending, &self.present.pending];
                // Any division is right. If the columns differ, fewer rows cancel.
                let counts = match &former.source {
                    Some(source) => source.output().overlap(batches),
                    None => {
                        input.rows.overlap([batches[0], &self.present.projected(input, count)?])
                    }
                };
                let counts = counts.unwrap_or_else(|_| batches.map(RecordBatch::num_rows));
                parts.push(former.take(input, counts[0], -1)?);
                count = counts[1];
            }
            parts.push(self.present.take(input, count, 1)?);
            if parts.iter().all(|part| part.weights.is_empty()) {
                let mut scans = self.former.iter().chain([&self.present]);
                let is_whole = scans.all(Scan::is_whole);
                let rows = input.rows.net(parts)?;
                return Ok(is_whole.then_some(rows));
            }
            self.ready = Some(input.rows.net(parts)?);
        }
    }
}

impl fmt::Debug for Backfill {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Backfill").field("passed", &self.passed).finish_non_exhaustive()
    }
}

impl Scan {
    pub fn new(
        source: Option<Source>,
        rows: &Output,
        batches: BoxStream<'static, Result<RecordBatch, SqlError>>,
    ) -> Scan {
        let pending = RecordBatch::new_empty(Arc::clone(rows.schema()));
        Scan { source, has_failed: false, batches: batches.fuse(), pending, count: 0 }
    }

    async fn fill(&mut self) -> Result<(), SqlError> {
        if self.pending.num_rows() != 0 {
            return Ok(());
        }
        let next = self.batches.try_next().await;
        self.has_failed |= next.is_err();
        if let Some(batch) = next? {
            self.pending = batch;
        }
        Ok(())
    }

    /// Returns true if a scan that has ended has missed no row.
    fn is_whole(&self) -> bool {
        !self.has_failed && self.source.as_ref().is_none_or(|source| source.rows == self.count)
    }

    /// Returns the next `count` rows, in the columns that the node reads.
    fn projected(&self, input: &Input, count: usize) -> Result<RecordBatch, SqlError> {
        let rows = self.pending.slice(0, count);
        if self.source.is_none() {
            return Ok(rows);
        }
        Ok(conform(input.rows.schema(), rows.project(&input.columns)?.columns().to_vec(), count)?)
    }

    fn take(&mut self, input: &Input, count: usize, weight: i64) -> Result<Changes, SqlError> {
        let rows = self.projected(input, count)?;
        self.pending = self.pending.slice(count, self.pending.num_rows() - count);
        self.count += count as i64;
        Ok(Changes { rows, weights: vec![weight; count] })
    }
}
