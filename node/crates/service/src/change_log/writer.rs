//! Appends the changes of one copy of a view to its log.
//!
//! An attempt cannot know where its predecessor's copy stood. Its first step is therefore
//!
//! ```text
//! rows of the copy − rows of the last snapshot − changes after that snapshot
//! ```
//!
//! which makes the log add up to the view, whatever has happened: a failover, a restore, a new
//! generation or an erasure. From there on it appends the steps of the copy as they come.
//!
//! A snapshot is computed from the log, and its rows go between the changes of later steps.
//!
//! If the view has lost a row of which the log has only a hash, no removal can be written. The log
//! then begins again.

use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock;
use alluvium_core::change_log::{DROPPED, EPOCH_MAX, Mark};
use alluvium_core::ids::Offset;
use alluvium_core::stream::Stream;
use alluvium_core::time::Time;
use alluvium_dataflow::feed::{Update, Updates};
use alluvium_dataflow::request::{Frontiers, includes};
use alluvium_query::change_records::{EncodedRows, EncodedStream, Step};
use alluvium_query::{BatchStream, Engine, PinnedLog, SqlError};
use futures::{FutureExt, StreamExt, TryStreamExt};
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;

use super::appender::Appender;
use super::{LoggedView, engine};
use crate::node::Node;

/// The shortest time between two comparisons of the view with the catalog. While the log has
/// removed rows or rows to hash, their age is checked at this interval too.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The most updates of the copy that share one append.
const UPDATES_MAX: usize = 1_024;

struct Writer<'a> {
    node: &'a Node,
    engine: Engine,
    stream: &'a Arc<Stream>,
    view: LoggedView,
    appender: Appender<'a>,
    /// The last step in the log. Trimming reads it too.
    last: &'a watch::Sender<Option<Step>>,
    /// The mark of the next step.
    mark: Mark,
    /// What the changes since the last mark have.
    has_changes: bool,
    has_removals: bool,
    /// The number of the view's rows.
    row_count: i64,
    snapshot: Option<Snapshot>,
}

/// A snapshot that is being written.
struct Snapshot {
    offset: Offset,
    rows: EncodedStream,
    hash_seed: Option<u64>,
    /// See [`Mark::outdated_at`].
    outdated_at: Option<Time>,
}

/// Writes until something fails, or until the copy can no longer be followed.
pub(super) async fn attempt(
    node: &Node,
    stream: &Arc<Stream>,
    last: &watch::Sender<Option<Step>>,
) -> Result<(), SqlError> {
    // A writer with an older catalog than its predecessor's would take the log back.
    node.meta.catch_up().await.map_err(SqlError::unavailable)?;
    let view = LoggedView::of_stream(node, &stream.definition.name)?;
    let layout = view.codec.layout();
    let (appender, written) = Appender::open(node, stream, layout).await?;
    let engine = engine(node);
    let followed = engine.follow(&view.rows).await?;

    let epoch = clock::random_id() & EPOCH_MAX;
    let mut writer = Writer {
        node,
        engine,
        stream,
        view,
        mark: Mark::opening(epoch, appender.end()),
        appender,
        last,
        has_changes: false,
        has_removals: false,
        row_count: 0,
        snapshot: None,
    };
    let is_written = Box::pin(writer.write_difference(
        written,
        followed.snapshot,
        &followed.frontiers,
        followed.horizon,
    ))
    .await?;
    if !is_written {
        return Box::pin(writer.begin_again()).await;
    }
    if writer.apply(Some(Update::Reached(Arc::new(followed.frontiers)))).await? {
        Box::pin(writer.follow(followed.updates)).await?;
        Box::pin(writer.finish()).await?;
    }
    Ok(())
}

impl Writer<'_> {
    /// Writes the changes that lead from the records of earlier attempts to `rows`. Returns false
    /// if one of them is unknown.
    async fn write_difference(
        &mut self,
        written: PinnedLog,
        rows: BatchStream,
        frontiers: &Frontiers,
        horizon: Option<Time>,
    ) -> Result<bool, SqlError> {
        let codec = Arc::clone(&self.view.codec);
        let (counter, counted) = watch::channel(0);
        let present = rows.map(move |rows| {
            let rows = rows?;
            counter.send_modify(|count| *count += rows.num_rows() as i64);
            codec.encode(&rows, vec![1; rows.num_rows()])
        });

        // A log of other columns cannot be continued, and begins again. So does a hashed one
        // whose view can now lose rows.
        let last = written.last_step().await?;
        let last =
            last.filter(|it| it.layout == self.view.codec.layout() && written.has_rows_of(it));
        let last = last.filter(|step| step.mark.hash_seed.is_none() || self.only_gains_rows());
        let mut changes = if let Some(last) = last {
            self.mark = Mark { epoch: self.mark.epoch, ..last.mark.clone() };
            // The predecessor may have left removals without a mark.
            self.has_removals = last.end < written.offsets().end;
            written.difference(last, present.boxed()).await?
        } else {
            self.mark.deletions.clone_from(&self.view.deletions);
            self.appender.push_mark(&self.mark).await?;
            present.boxed()
        };

        // The difference does not say why a row is gone, so the view's plan has to tell. A restore
        // that has lost events removes rows as an erasure does.
        let has_erased = self.view.deletions.exceeds(&self.mark.deletions)
            || !includes(frontiers, &self.mark.inputs);
        let has_outlets = !self.view.rows.graph().expiry.outlets.is_empty();
        while let Some(changes) = changes.try_next().await? {
            if changes.has_unknown() {
                return Ok(false);
            }
            let mut dropped = Vec::new();
            if has_outlets {
                let rows = self.view.codec.decode(&changes)?.rows;
                dropped = self.view.rows.graph().dropped_among(&rows, horizon, has_erased)?;
            }
            self.push_changes(&changes, |row| dropped.get(row) == Some(&true)).await?;
        }

        // After a `DELETE`, everything up to the mark of this step may have erased values.
        if self.view.deletions.exceeds(&self.mark.deletions) {
            self.mark.erased_before = self.appender.end().advance(1);
        }
        self.mark.deletions.clone_from(&self.view.deletions);
        self.mark.generation = Some(self.view.rows.id());
        self.row_count = *counted.borrow();
        Ok(true)
    }

    /// Empties the log. The next attempt adds all rows.
    async fn begin_again(&mut self) -> Result<(), SqlError> {
        let opening = Mark::opening(self.mark.epoch, self.appender.end());
        self.appender
            .push_mark(&Mark { deletions: self.view.deletions.clone(), ..opening })
            .await?;
        self.appender.flush().await
    }

    fn only_gains_rows(&self) -> bool {
        self.view.rows.graph().output.may_log
    }

    fn has_rows_to_hash(&self) -> bool {
        self.only_gains_rows()
            && self.mark.has_rows_to_hash(self.appender.end(), self.row_count.unsigned_abs())
    }

    async fn follow(&mut self, mut updates: Updates) -> Result<(), SqlError> {
        let mut checks = tokio::time::interval(CHECK_INTERVAL);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut catalog = self.node.views.changes();
        let mut may_be_outdated = true;
        loop {
            self.appender.flush().await?;
            self.begin_snapshot_if_due().await?;
            tokio::select! {
                first = updates.next() => {
                    // All that has arrived during one append goes into the next.
                    let further = std::iter::from_fn(|| updates.next().now_or_never());
                    for update in [first].into_iter().chain(further).take(UPDATES_MAX) {
                        if !self.apply(update).await? {
                            return Ok(());
                        }
                    }
                }
                rows = next_rows(&mut self.snapshot) => self.continue_snapshot(rows?).await?,
                Ok(()) = catalog.changed(), if !may_be_outdated => may_be_outdated = true,
                _ = checks.tick(), if may_be_outdated || self.mark.outdated_at.is_some() => {
                    may_be_outdated = false;
                    let present = self.view.present(self.node)?;
                    if !present.matches(&self.mark, self.view.codec.layout()) {
                        return Ok(());
                    }
                    self.view = present;
                }
            }
        }
    }

    /// Completes an open snapshot. If attempts keep ending, the log would otherwise never shrink.
    async fn finish(&mut self) -> Result<(), SqlError> {
        while self.snapshot.is_some() && !self.has_changes {
            let rows = next_rows(&mut self.snapshot).await?;
            self.continue_snapshot(rows).await?;
        }
        self.appender.flush().await
    }

    /// Logs an update of the copy. Returns false if the attempt must start over.
    async fn apply(&mut self, update: Option<Update>) -> Result<bool, SqlError> {
        let is_dropped = matches!(update, Some(Update::Dropped(_)));
        match update {
            Some(Update::Rows(changes) | Update::Dropped(changes)) => {
                let encoded = self.view.codec.encode(&changes.rows, changes.weights.clone())?;
                self.push_changes(&encoded, |_| is_dropped).await?;
            }
            Some(Update::Reached(frontiers)) => {
                // The rows may lack the `DELETE` of a transaction that they include.
                if !self.view.rows.is_current(self.engine.host().as_ref()).await? {
                    return Ok(false);
                }
                self.mark.inputs = Arc::unwrap_or_clone(frontiers);
                self.end_step().await?;
            }
            Some(Update::Interrupted(cause)) => return Err(SqlError::unavailable(cause)),
            Some(Update::Overflow) | None => return Ok(false),
        }
        Ok(true)
    }

    /// Adds changes that are simultaneous, removals first. `is_dropped` tells which of the removals
    /// are due to retention.
    async fn push_changes(
        &mut self,
        changes: &EncodedRows,
        is_dropped: impl Fn(usize) -> bool,
    ) -> Result<(), SqlError> {
        for sign in [-1, 1] {
            for (index, &weight) in changes.weights.values().iter().enumerate() {
                if weight.signum() == sign {
                    let is_silent = weight < 0 && self.view.log.is_implicit() && is_dropped(index);
                    let row = changes.data.value(index);
                    self.appender.push(row, weight, is_silent.then_some(DROPPED)).await?;
                    self.has_changes = true;
                    self.has_removals |= weight < 0;
                    self.row_count += weight;
                }
            }
        }
        Ok(())
    }

    async fn end_step(&mut self) -> Result<(), SqlError> {
        let now = self.node.cluster.clock().physical();
        if std::mem::take(&mut self.has_removals) {
            self.mark.outdated_at.get_or_insert(now);
            if let Some(snapshot) = &mut self.snapshot {
                snapshot.outdated_at.get_or_insert(now);
            }
        }
        if self.has_rows_to_hash() {
            self.mark.outdated_at.get_or_insert(now);
        }
        self.has_changes = false;
        self.appender.push_mark(&self.mark).await?;
        self.last.send_replace(Some(Step {
            mark: self.mark.clone(),
            layout: self.view.codec.layout(),
            end: self.appender.end(),
            logged_at: now,
        }));
        Ok(())
    }

    /// Begins a snapshot at the last step, which must be durable.
    async fn begin_snapshot_if_due(&mut self) -> Result<(), SqlError> {
        let now = self.node.cluster.clock().physical();
        let rows = self.row_count.unsigned_abs();
        let is_due = |step: &&Step| {
            // The previous snapshot counts only once a mark names it.
            self.snapshot.is_none()
                && step.mark.snapshot == self.mark.snapshot
                && step.mark.needs_snapshot(step.end, rows, self.view.log.history, now)
        };
        let Some(step) = self.last.borrow().as_ref().filter(is_due).cloned() else { return Ok(()) };
        let offset = step.end;
        let hash_seed =
            self.mark.hash_seed.or_else(|| self.has_rows_to_hash().then(clock::random_id));
        let rows = self.engine.pin_log(self.stream, None).await?.snapshot(step, hash_seed).await?;
        self.snapshot = Some(Snapshot { offset, rows, hash_seed, outdated_at: None });
        Ok(())
    }

    /// Adds rows to the snapshot, or completes it if there are no more.
    async fn continue_snapshot(&mut self, rows: Option<EncodedRows>) -> Result<(), SqlError> {
        let Some(Snapshot { offset, hash_seed, outdated_at, .. }) = self.snapshot else {
            return Ok(());
        };
        if let Some(rows) = rows {
            for (index, &weight) in rows.weights.values().iter().enumerate() {
                self.appender.push(rows.data.value(index), weight, Some(offset)).await?;
            }
            return Ok(());
        }
        self.snapshot = None;
        self.mark.snapshot = offset;
        self.mark.hash_seed = hash_seed;
        self.mark.outdated_at = outdated_at;

        // Inside a step, the mark at its end will name the snapshot.
        if self.has_changes { Ok(()) } else { self.end_step().await }
    }
}

async fn next_rows(snapshot: &mut Option<Snapshot>) -> Result<Option<EncodedRows>, SqlError> {
    match snapshot {
        Some(snapshot) => snapshot.rows.try_next().await,
        None => std::future::pending().await,
    }
}
