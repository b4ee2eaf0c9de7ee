//! Computes the changes of a table whose rows are on other nodes, for this node's subscribers.
//!
//! Slices step on their own, so their changes would not add up to cuts. One task for each table
//! instead keeps a snapshot at its last cut, and takes another when the log has grown:
//!
//! ```text
//! changes = Σ (row of k in the new snapshot − row of k in the old)     over the keys k in between
//! ```
//!
//! If the old snapshot is lost with its node, or the keys are too many, it replays the log.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::ViewId;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::schema::table::SNAPSHOT;
use alluvium_core::stream::Frontier;
use alluvium_dataflow::feed::{Feed, Update, Updates};
use alluvium_dataflow::host::changed;
use alluvium_dataflow::maintainer::frontiers;
use alluvium_dataflow::reading::Reading;
use alluvium_dataflow::request::includes;
use alluvium_dataflow::routing::Key;
use alluvium_formats::rows::own_bytes;
use alluvium_sql::error::{ErrorKind, SqlError};
use alluvium_views::dataflow::{Changes, KeyRange, conform};
use arrow::compute::filter_record_batch;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use super::Context;
use super::past::table_replay;
use super::stored::{Followed, ranges_with};
use crate::events::Keys;
use crate::host::Freshness;
use crate::views::dataflow::read::table::RowsTable;
use crate::views::dataflow::tables::event_columns;

/// The pause between two looks at the log. It doubles while there are no events.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// The looks after which an unchanged snapshot is replaced, because it keeps erased rows on disk.
const IDLE_LOOKS_MAX: u32 = 100;

/// The failures in a row that end the feed. With their pauses, they outlast a failover.
const FAILURES_MAX: u32 = 25;

/// The most keys, and the most bytes of their rows, that are compared in memory.
const KEYS_MAX: usize = 200_000;
const BYTES_MAX: usize = 64 << 20;

/// The keys in one request to a slice.
const KEYS_PER_SCAN: usize = 4_096;

/// The tasks of this node, by table and by the fingerprint of its rows.
#[derive(Debug, Default)]
pub(crate) struct TableFeeds(Mutex<BTreeMap<(ViewId, u64), mpsc::UnboundedSender<Subscriber>>>);

/// A request to join a feed at its next cut.
#[derive(Debug)]
struct Subscriber {
    key: Option<Key>,
    reply: oneshot::Sender<Result<(Arc<Reading>, Updates), SqlError>>,
}

struct Follower {
    context: Context,
    rows: RowsTable,
    /// The rows at the last cut that was published.
    published: Option<Arc<Reading>>,
    feed: Feed,
}

impl Context {
    /// Returns the rows of a table with all acknowledged changes, and its later changes.
    pub(super) async fn follow_table(
        &self,
        rows: &RowsTable,
        key: Option<&Key>,
    ) -> Result<Followed, SqlError> {
        let (reading, updates) = loop {
            // A task that is just ending drops the request.
            let (reply, joined) = oneshot::channel();
            drop(self.feed_of(rows).send(Subscriber { key: key.cloned(), reply }));
            if let Ok(outcome) = joined.await {
                break outcome?;
            }
        };
        let (order, ranges) = ranges_with(&rows.plan, key, |order| reading.has_order(order))?;
        let snapshot = stream::iter(reading.begin(order, ranges).await?.1).flatten().boxed();
        Ok(Followed {
            snapshot,
            frontiers: reading.progress.frontiers.clone(),
            horizon: None,
            updates,
        })
    }

    fn feed_of(&self, rows: &RowsTable) -> mpsc::UnboundedSender<Subscriber> {
        let mut feeds = self.table_feeds.0.lock();
        feeds.retain(|_, feed| !feed.is_closed());
        let start = || {
            let (sender, subscribers) = mpsc::unbounded_channel();
            let context =
                Context { caller: Caller::Unrestricted, transaction: None, ..self.clone() };
            let follower =
                Follower { context, rows: rows.clone(), published: None, feed: Feed::default() };
            tokio::spawn(follower.run(subscribers));
            sender
        };
        feeds.entry((rows.view.id, rows.plan.result_fingerprint)).or_insert_with(start).clone()
    }
}

impl Follower {
    async fn run(mut self, mut subscribers: mpsc::UnboundedReceiver<Subscriber>) {
        let mut joining = Vec::from_iter(subscribers.recv().await);
        let mut idle_looks = 0;
        let mut failures = 0;
        while self.feed.has_subscribers() || !joining.is_empty() {
            let must_renew = !joining.is_empty() || IDLE_LOOKS_MAX <= idle_looks;
            let outcome = Box::pin(self.advance(must_renew)).await;
            for Subscriber { key, reply } in joining.drain(..) {
                drop(reply.send(outcome.clone().and_then(|_| self.subscribe(key.as_ref()))));
            }
            idle_looks = if matches!(outcome, Ok(true)) { 0 } else { idle_looks + 1 };
            failures = if outcome.is_ok() { 0 } else { failures + 1 };
            if let Err(error) = outcome
                && (FAILURES_MAX <= failures || self.published.is_none())
            {
                // The subscribers of a table that was dropped or altered see the feed end.
                if error.kind() != ErrorKind::NotFound {
                    self.feed.send(|| Update::Interrupted(error.to_string().into()));
                }
                return;
            }
            let pause = PAUSE_MAX.min(PAUSE_MIN.saturating_mul(2_u32.saturating_pow(idle_looks)));
            let _timed_out =
                tokio::time::timeout(pause, subscribers.recv_many(&mut joining, usize::MAX)).await;
        }
    }

    fn subscribe(&mut self, key: Option<&Key>) -> Result<(Arc<Reading>, Updates), SqlError> {
        let reading = self.published.clone().ok_or_else(|| changed(&self.rows.view))?;
        Ok((reading, self.feed.subscribe_to(key, &self.context.dataflows()?.backlog)))
    }

    /// Publishes the changes up to a new cut, and returns true if it has taken one. After a failure
    /// that cannot be retried, there is no published cut.
    async fn advance(&mut self, must_renew: bool) -> Result<bool, SqlError> {
        let context = &self.context;
        let plan = context.dataflow_of(&self.rows.view).ok();
        let Some(plan) =
            plan.filter(|plan| plan.result_fingerprint == self.rows.plan.result_fingerprint)
        else {
            self.published = None;
            return Err(changed(&self.rows.view));
        };
        self.rows = context.rows_table(&plan.streams[0])?;

        let pins = context.pin_sources(&plan, &Freshness::Linearizable).await?;
        let is_current =
            |old: &Arc<Reading>| includes(&old.progress.frontiers, &frontiers(&plan, &pins));
        if !must_renew && self.published.as_ref().is_some_and(is_current) {
            return Ok(false);
        }
        let reached = context.reach(&self.rows, &pins).await?;
        let new = Arc::new(context.read_reached(&self.rows, reached, &pins).await?);

        if let Some(old) = self.published.clone()
            && old.progress.frontiers != new.progress.frontiers
        {
            match self.compare(&old, &new).await {
                Ok(Some(changes)) => changes.into_iter().for_each(|part| self.publish(part)),
                Ok(None) | Err(_) => Box::pin(self.replay(&old, &new)).await?,
            }
            self.feed.send(|| Update::Reached(Arc::new(new.progress.frontiers.clone())));
        }
        self.published = Some(new);
        Ok(true)
    }

    fn publish(&mut self, changes: Changes) {
        if !changes.weights.is_empty() {
            self.feed.send(|| Update::Rows(Arc::new(changes)));
        }
    }

    fn frontier<'a>(&self, reading: &'a Reading) -> &'a Frontier {
        &reading.progress.frontiers[&self.rows.plan.streams[0].id]
    }

    /// Returns the difference of two snapshots, unless it is too large.
    async fn compare(
        &self,
        old: &Reading,
        new: &Reading,
    ) -> Result<Option<Vec<Changes>>, SqlError> {
        let output = &self.rows.plan.graph.output;
        let Some(keys) = self.changed_keys(old, new).await? else { return Ok(None) };
        let mut changes = Vec::new();
        let mut bytes = 0;
        for ranges in keys.chunks(KEYS_PER_SCAN) {
            let mut parts = Vec::new();
            for (reading, weight) in [(old, -1), (new, 1)] {
                let mut found = stream::select_all(reading.begin(0, ranges.to_vec()).await?.1);
                while let Some(rows) = found.try_next().await? {
                    let rows = output.within(&rows, ranges, usize::MAX)?;
                    bytes += own_bytes(&rows);
                    if BYTES_MAX < bytes {
                        return Ok(None);
                    }
                    parts.push(Changes { weights: vec![weight; rows.num_rows()], rows });
                }
            }
            if !parts.is_empty() {
                changes.push(output.net(parts)?);
            }
        }
        Ok(Some(changes))
    }

    /// Returns the keys of the events between two snapshots in order, unless they are too many or
    /// compaction has deleted some.
    async fn changed_keys(
        &self,
        old: &Reading,
        new: &Reading,
    ) -> Result<Option<Vec<KeyRange>>, SqlError> {
        let table = &self.rows.plan.streams[0];
        let until = Freshness::AsOf(vec![(table.id, self.frontier(new).clone())]);
        let mut pins = self.context.host.pin(table, &until).await?;
        for pin in &mut pins {
            let next = old.progress.next(table.id, pin.partition);
            if next < pin.start {
                return Ok(None);
            }
            pin.start = next;
        }

        let mut columns = table.definition.partition_by.clone();
        columns.push(event_columns(table).snapshot);
        columns.sort_unstable();
        let mut events = self.context.log().read(table, &pins, &columns).await?;
        let mut seen = HashSet::new();
        let mut keys = Vec::new();
        while let Some(batch) = events.try_next().await? {
            let changes = filter_record_batch(&batch, &arrow::compute::is_null(&batch[SNAPSHOT])?)?;
            let ranges =
                self.rows.plan.graph.output.ranges_of(&Keys::of(table, &changes)?.columns)?;
            keys.extend(ranges.into_iter().filter(|range| seen.insert(range.start.clone())));
            if KEYS_MAX < keys.len() {
                return Ok(None);
            }
        }
        keys.sort_unstable_by(|one, other| one.start.cmp(&other.start));
        Ok(Some(keys))
    }

    /// Publishes the changes between two cuts from the log alone.
    async fn replay(&mut self, old: &Reading, new: &Reading) -> Result<(), SqlError> {
        let plan = Arc::clone(&self.rows.plan);
        let replayed = table_replay::changes(
            &self.context,
            &plan.streams[0],
            self.frontier(old),
            self.frontier(new),
        );
        let Some(mut changes) = replayed.await? else {
            self.published = None;
            return Err(SqlError::unavailable("the table has been compacted meanwhile"));
        };
        let schema = plan.graph.output.schema();
        while let Some(Changes { rows, weights }) = changes.try_next().await? {
            self.published = None;
            let columns = rows.columns()[..schema.fields().len()].to_vec();
            self.publish(Changes { rows: conform(schema, columns, rows.num_rows())?, weights });
        }
        Ok(())
    }
}
