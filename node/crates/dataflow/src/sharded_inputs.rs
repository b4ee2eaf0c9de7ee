//! Reads the rows and the changes of a view with stages for one node, wherever its shards are.
//!
//! The node's place is a round. It takes the changes up to a later one from the journals of the
//! shards. If those fit into one step, it moves there at once. Otherwise it counts as loading
//! meanwhile, and cannot go on after a restart or without the copies that it was reading.

use std::fmt;
use std::sync::Arc;

use alluvium_core::meta::rounds::RoundId;
use alluvium_formats::rows::own_bytes;
use alluvium_sql::error::{ErrorKind, SqlError};
use alluvium_views::dataflow::{Changes, InputPosition, Progress, conform};
use arrow::array::RecordBatch;
use async_trait::async_trait;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use tokio::sync::Mutex;

use crate::input_reads::{Backfill, Next, Scan};
use crate::plan::Input;
use crate::rounds::ChosenRound;

/// The size of the changes from which a step takes no further page.
const STEP_BYTES: usize = 4 << 20;

/// Pages of changes.
pub(crate) type Pages = BoxStream<'static, Result<Changes, SqlError>>;

/// The changes of one shard in some rounds.
pub(crate) struct ShardChanges {
    /// The number of rows that the shard has quarantined.
    pub quarantined: i64,
    pub pages: Pages,
}

/// The rows of all shards after one round.
pub(crate) struct ShardRows {
    /// The number of rows that they have quarantined.
    pub quarantined: i64,
    /// The stream fails if it has missed a row.
    pub batches: BoxStream<'static, Result<RecordBatch, SqlError>>,
}

/// Reads the shards of one view.
#[async_trait]
pub(crate) trait ShardReads: Send + Sync {
    /// Begins to read the rows after a round.
    async fn rows(&self, round: ChosenRound) -> Result<ShardRows, SqlError>;

    /// Returns the changes of each shard that lead from the rows after one round to those after
    /// another. An item is out of range if a journal no longer has them.
    fn changes(
        &self,
        after: RoundId,
        until: u64,
    ) -> BoxStream<'static, Result<ShardChanges, SqlError>>;
}

/// A view with stages, and the round to which a node must read it.
#[derive(Clone)]
pub(crate) struct ShardedSource {
    of: Arc<dyn ShardReads>,
    pub round: ChosenRound,
    /// It outlives a statement that is cancelled, but not the process.
    catch_up: Arc<Mutex<Option<CatchUp>>>,
}

/// A read of the changes between two rounds.
struct CatchUp {
    after: u64,
    until: u64,
    shards: BoxStream<'static, Result<ShardChanges, SqlError>>,
    /// The shard that is being read.
    current: Option<ShardChanges>,
    /// The rows that the shards so far have quarantined.
    quarantined: i64,
    /// Changes that have been read, and the number of those before them.
    ready: Vec<Changes>,
    passed: u64,
    has_ended: bool,
    has_failed: bool,
}

impl ShardedSource {
    pub fn new(of: Arc<dyn ShardReads>, round: ChosenRound) -> ShardedSource {
        ShardedSource { of, round, catch_up: Arc::default() }
    }

    /// Returns true if the journals may have all changes after a position.
    pub fn continues(&self, position: &InputPosition) -> bool {
        position.view == self.round.id.view && position.place.token == self.round.token
    }

    /// Returns the same source, which first finishes the read that `former` has begun.
    pub fn after(&self, former: &ShardedSource) -> ShardedSource {
        ShardedSource { catch_up: Arc::clone(&former.catch_up), ..self.clone() }
    }

    /// Begins a backfill of the rows after the round, which retracts the `former` ones.
    pub async fn backfill(
        &self,
        input: &Input,
        former: Option<Scan>,
    ) -> Result<Backfill, SqlError> {
        let ShardRows { quarantined, batches } = self.of.rows(self.round).await?;
        let columns = input.columns.clone();
        let schema = Arc::clone(input.rows.schema());
        let projected = batches.map(move |rows| {
            let rows = rows?.project(&columns)?;
            Ok(conform(&schema, rows.columns().to_vec(), rows.num_rows())?)
        });
        let present = Scan::new(None, &input.rows, projected.boxed());
        Ok(Backfill::new(present, self.round.place(), former).with_quarantined(quarantined))
    }

    /// Reads up to `rows_max` changes, and moves `progress` past them. Returns `None` if the node
    /// must first finish its backfill.
    pub async fn read(
        &self,
        input: &Input,
        progress: &mut Progress,
        rows_max: usize,
    ) -> Result<Option<Next>, SqlError> {
        let Some(position) = progress.links.inputs.get_mut(&input.node) else { return Ok(None) };
        let after = RoundId { number: position.place.number, ..self.round.id };
        let mut known = self.catch_up.lock().await;
        known.take_if(|catch_up| catch_up.after != after.number);
        if position.is_loading && known.is_none() {
            return Ok(None);
        }
        if !position.is_loading && self.round.id.number <= after.number {
            return Ok(Some(Next::End));
        }

        // A failure costs nothing as long as no step has had a part of the changes.
        let catch_up = known.get_or_insert_with(|| CatchUp::new(self, after));
        let changes = match catch_up.read(input, position.rows, rows_max).await {
            Ok(changes) => changes,
            Err(error) if position.is_loading || error.kind() == ErrorKind::OutOfRange => {
                catch_up.has_failed = true;
                return Ok(Some(Next::Lost));
            }
            Err(error) => {
                *known = None;
                return Err(error);
            }
        };
        position.rows += changes.weights.len() as u64;
        position.is_loading = !catch_up.ends_at(position.rows);
        if !position.is_loading {
            position.place.number = catch_up.until;
            position.rows = 0;
            progress.set_quarantined_below(input.node, catch_up.quarantined);
        }
        Ok(Some(Next::Changes(input.rows.net(vec![changes])?)))
    }
}

impl fmt::Debug for ShardedSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShardedSource").field("round", &self.round).finish_non_exhaustive()
    }
}

impl CatchUp {
    fn new(source: &ShardedSource, after: RoundId) -> CatchUp {
        let until = source.round.id.number;
        CatchUp {
            after: after.number,
            until,
            shards: source.of.changes(after, until),
            current: None,
            quarantined: 0,
            ready: Vec::new(),
            passed: 0,
            has_ended: false,
            has_failed: false,
        }
    }

    /// Returns up to `rows_max` changes after the first `taken`. Cancelling it loses nothing.
    async fn read(
        &mut self,
        input: &Input,
        taken: u64,
        rows_max: usize,
    ) -> Result<Changes, SqlError> {
        let lost = || SqlError::out_of_range("changes of a view with shards were missed");
        let used = taken.checked_sub(self.passed).filter(|_| !self.has_failed).ok_or_else(lost)?;

        // Drop the changes that steps have had.
        let schema = input.rows.schema();
        let ready = Changes::concat(schema, std::mem::take(&mut self.ready))?;
        let left = ready.weights.len().checked_sub(used as usize).ok_or_else(lost)?;
        self.ready.push(slice(&ready, used as usize, left));
        self.passed = taken;

        // Read one more than a step takes, so that the last step knows that it is the last.
        let bytes = |ready: &[Changes]| ready.iter().map(|it| own_bytes(&it.rows)).sum::<usize>();
        while !self.has_ended && self.ready_count() <= rows_max && bytes(&self.ready) < STEP_BYTES {
            self.fetch(input).await?;
        }
        let ready = Changes::concat(schema, std::mem::take(&mut self.ready))?;
        let changes = slice(&ready, 0, ready.weights.len().min(rows_max));
        self.ready.push(ready);
        Ok(changes)
    }

    /// Reads one page, or moves on to the next shard.
    async fn fetch(&mut self, input: &Input) -> Result<(), SqlError> {
        let Some(current) = &mut self.current else {
            self.current = self.shards.try_next().await?;
            self.quarantined += self.current.as_ref().map_or(0, |shard| shard.quarantined);
            self.has_ended = self.current.is_none();
            return Ok(());
        };
        match current.pages.try_next().await? {
            Some(page) => self.ready.push(page.project(&input.columns, input.rows.schema())?),
            None => self.current = None,
        }
        Ok(())
    }

    fn ready_count(&self) -> usize {
        self.ready.iter().map(|changes| changes.weights.len()).sum()
    }

    /// Returns true if there are no changes beyond the first `count`.
    fn ends_at(&self, count: u64) -> bool {
        self.has_ended && self.passed + self.ready_count() as u64 == count
    }
}

fn slice(changes: &Changes, first: usize, count: usize) -> Changes {
    let weights = changes.weights[first..first + count].to_vec();
    Changes { rows: changes.rows.slice(first, count), weights }
}
