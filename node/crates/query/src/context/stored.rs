//! Reads tables and dataflows without SQL, for lookups and subscriptions.
//!
//! Nothing here checks privileges or applies row policies.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::ids::{StreamId, ViewId};
use alluvium_core::stream::{Frontier, Stream};
use alluvium_core::time::Time;
use alluvium_core::view::ChangeLog;
use alluvium_dataflow::copies::blocking;
use alluvium_dataflow::feed::Updates;
use alluvium_dataflow::maintainer::frontiers;
use alluvium_dataflow::plan::DataflowPlan;
use alluvium_dataflow::reading::{Reading, SENT_RANGES_MAX};
use alluvium_dataflow::routing::Key;
use alluvium_dataflow::rows::Batches;
use alluvium_dataflow::snapshot::Snapshot;
use alluvium_dataflow::snapshot_request::Need;
use alluvium_dataflow::version_10::relay;
use alluvium_formats::rows::own_bytes;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{KeyRange, Output, Progress};
use alluvium_views::dataflow::{StepError, canonical, conform, nullable};
use arrow::array::{ArrayRef, RecordBatch};
use arrow::compute::cast;
use arrow::compute::concat_batches;
use arrow::datatypes::SchemaRef;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};

use super::Context;
use super::deletions;
use super::forwarding::Reached;
use crate::host::Freshness;
use crate::host::Host;
use crate::output::{self, BatchStream};
use crate::scan::table::visible;
use crate::views::compile::ReferencedView;
use crate::views::dataflow::read::table::RowsTable;

/// The rows of a table, or of the current generation of a dataflow.
#[derive(Clone, Debug)]
pub struct StoredRows {
    /// The columns, as a query returns them.
    pub schema: SchemaRef,
    /// The columns that identify a row: the primary key of a table, and all those of a view.
    pub key: Vec<usize>,
    pub(crate) rows: RowsTable,
}

/// The result of a lookup.
#[derive(Clone, Debug)]
pub struct Found {
    /// The rows, in [`StoredRows::schema`].
    pub rows: RecordBatch,
    /// The frontier of each source stream.
    pub frontiers: BTreeMap<StreamId, Frontier>,
    /// The number of rows that the view could not compute.
    pub quarantined: i64,
}

/// The rows at some frontiers, and their changes from there on. Both need [`StoredRows::shown`].
pub struct Followed {
    /// The rows. If a key was given, there may be others besides those that have it.
    pub snapshot: BatchStream,
    /// The frontier of each source stream.
    pub frontiers: BTreeMap<StreamId, Frontier>,
    /// The horizon there, if the view has one.
    pub horizon: Option<Time>,
    /// The changes.
    pub updates: Updates,
}

impl StoredRows {
    /// Returns the rows of a dataflow or a companion.
    pub(crate) fn of_view(ReferencedView { view, compiled }: ReferencedView) -> Option<StoredRows> {
        let fields = compiled.schema.fields();
        Some(StoredRows {
            schema: nullable(fields),
            key: (0..fields.len()).collect(),
            rows: RowsTable::new(view, compiled.dataflow.clone()?),
        })
    }

    /// Returns the generation.
    #[must_use]
    pub fn id(&self) -> ViewId {
        self.rows.view.id.generation()
    }

    /// Returns the table, unless the rows are those of a view.
    #[must_use]
    pub fn table(&self) -> Option<&Arc<Stream>> {
        self.streams().first().filter(|table| ViewId::of_table(table.id) == self.id())
    }

    /// Returns the change log of a view that has one.
    #[must_use]
    pub fn change_log(&self) -> Option<ChangeLog> {
        self.rows.view.definition.options.change_log
    }

    /// Returns the source streams. There is at least one.
    #[must_use]
    pub fn streams(&self) -> &[Arc<Stream>] {
        &self.rows.plan.streams
    }

    /// Returns false if the generation has ended. Call it after a read: if the rows lack the
    /// deletion of a transaction that they include, that deletion ends the generation.
    ///
    /// # Errors
    /// Fails if such a transaction stays undecided.
    pub async fn is_current(&self, host: &dyn Host) -> Result<bool, SqlError> {
        let streams = deletions::deletable(self.streams().iter().map(Arc::as_ref));
        if streams.is_empty() {
            return Ok(true);
        }
        host.await_deletions(&streams).await?;
        let views = host.views();
        let named = views.get(&self.rows.view.definition.name);
        Ok(named.into_iter().chain(views.values()).any(|entry| entry.current.id == self.id()))
    }

    /// Returns true if the rows can change without an event.
    #[must_use]
    pub fn reads_time(&self) -> bool {
        self.rows.plan.reads_time() || self.rows.plan.graph.has_idle_after()
    }

    /// Returns true if a `DELETE` or a replacement may have changed the rows at the same frontiers.
    #[must_use]
    pub fn has_erasures(&self, host: &dyn Host) -> bool {
        // Generations get ascending ids, so an input that is newer has replaced another.
        let below = self.rows.plan.layers.all().map(|below| below.view.id.generation());
        let holds = host.view_holds();
        below.chain([self.id()]).any(|id| {
            let history = holds.as_ref().and_then(|holds| holds.history(id));
            self.id() < id || history.is_some_and(|history| history.erasures.newest != 0)
        })
    }

    /// Returns the columns of each order in which the rows are stored.
    #[must_use]
    pub fn orders(&self) -> Vec<Vec<usize>> {
        let own = &self.rows.plan.graph.output.order()[..self.key.len()];
        let indexes = self.rows.plan.graph.indexes.iter().map(|it| &it.rows.order()[..it.width]);
        [own]
            .into_iter()
            .chain(indexes)
            .map(|keys| keys.iter().map(|key| key.0).collect())
            .collect()
    }

    /// Converts stored rows to [`StoredRows::schema`].
    ///
    /// # Errors
    /// Fails if the rows belong to something else.
    pub fn shown(&self, rows: &RecordBatch) -> Result<RecordBatch, SqlError> {
        let columns = rows.columns()[..self.schema.fields().len()].to_vec();
        Ok(conform(&self.schema, columns, rows.num_rows())?)
    }
}

/// The part of the engine's interface that reads stored rows.
pub(crate) trait ReadStored {
    fn stored(&self, name: &str) -> Result<Option<StoredRows>, SqlError>;

    fn lookup<'a>(
        &'a self,
        stored: &'a StoredRows,
        keys: (usize, Vec<ArrayRef>),
        limits: (usize, usize),
        freshness: &'a Freshness,
    ) -> BoxFuture<'a, Result<Found, SqlError>>;

    fn follow<'a>(
        &'a self,
        stored: &'a StoredRows,
        key: Option<&'a Key>,
    ) -> BoxFuture<'a, Result<Followed, SqlError>>;
}

impl ReadStored for Context {
    fn stored(&self, name: &str) -> Result<Option<StoredRows>, SqlError> {
        let (streams, views) = self.host.catalogs();
        let view = views.get(name).map(|entry| &entry.current);
        if let Some(view) = view {
            return Ok(self.with_rows(view, &streams, &views)?.and_then(StoredRows::of_view));
        }
        let Some(table) = streams.get(name).filter(|it| it.definition.schema.is_table()) else {
            return Ok(None);
        };
        let rows = self.rows_table(table)?;
        let schema = output::plain_schema(&visible(rows.plan.graph.output.schema()));
        Ok(Some(StoredRows { schema, key: table.definition.partition_by.clone(), rows }))
    }

    fn lookup<'a>(
        &'a self,
        stored: &'a StoredRows,
        keys: (usize, Vec<ArrayRef>),
        limits: (usize, usize),
        freshness: &'a Freshness,
    ) -> BoxFuture<'a, Result<Found, SqlError>> {
        async move {
            let found = self.find(&stored.rows, keys, limits, freshness).await?;
            Ok(Found { rows: stored.shown(&found.rows)?, ..found })
        }
        .boxed()
    }

    fn follow<'a>(
        &'a self,
        stored: &'a StoredRows,
        key: Option<&'a Key>,
    ) -> BoxFuture<'a, Result<Followed, SqlError>> {
        async move {
            let RowsTable { view, plan, .. } = &stored.rows;
            if plan.is_table && !self.holds_whole(view) {
                return Box::pin(self.follow_table(&stored.rows, key)).await;
            }
            let acknowledged = self.pin_sources(plan, &Freshness::Linearizable).await?;
            if view.definition.options.has_filtered_shards() {
                let (shards, floor) = (self.shards(view, plan), frontiers(plan, &acknowledged));
                // A lease has no access to indexes.
                let (_, ranges) = ranges_with(plan, key, |order| order == 0)?;
                let (Progress { frontiers, marks, .. }, snapshot, updates) =
                    relay::subscribe(&shards, self.dataflows()?, floor, &ranges, key).await?;
                return Ok(Followed { snapshot, frontiers, horizon: marks.horizon, updates });
            }
            // The writer of a change log outlasts the node that it follows, so it need not wait for
            // this node's copy to be built.
            let mut elsewhere = None;
            if let Some(need) = self.need_elsewhere(&stored.rows, &acknowledged)?
                && (need == Need::Any || stored.change_log().is_some())
            {
                let floor = frontiers(plan, &acknowledged);
                elsewhere = Box::pin(self.shards(view, plan).follow(&floor, need, key)).await?;
            }
            let (reading, updates) = if let Some((rows, updates)) = elsewhere {
                (Reading::remote(plan, rows), updates)
            } else {
                let (snapshot, updates) =
                    self.maintainer().follow(view, plan, &acknowledged, key).await?;
                (Reading::local(&self.maintainer(), plan, snapshot), updates)
            };
            let (order, ranges) = ranges_with(plan, key, |order| reading.has_order(order))?;
            let snapshot = stream::iter(reading.begin(order, ranges).await?.1).flatten().boxed();
            if reading.is_by_key.into_inner() {
                self.record_read_by_key(&stored.rows, &reading.progress);
            }
            let Progress { frontiers, marks, .. } = reading.progress;
            Ok(Followed { snapshot, frontiers, horizon: marks.horizon, updates })
        }
        .boxed()
    }
}

impl Context {
    /// Returns a snapshot of this node's copy that is as fresh as required, or fresher.
    pub(crate) async fn local_snapshot(
        &self,
        rows: &RowsTable,
        freshness: &Freshness,
    ) -> Result<Snapshot, SqlError> {
        let pins = self.pin_sources(&rows.plan, freshness).await?;
        self.maintainer().read(&rows.view, &rows.plan, &pins).await
    }

    /// Like [`Engine::lookup`], but returns the rows as they are stored.
    pub(crate) async fn find(
        &self,
        rows: &RowsTable,
        (order, keys): (usize, Vec<ArrayRef>),
        limits: (usize, usize),
        freshness: &Freshness,
    ) -> Result<Found, SqlError> {
        let output = rows.plan.order(order);
        let keys = keys.iter().zip(output.order()).map(|(values, (column, _))| {
            cast(values, output.schema().field(*column).data_type()).map(|it| canonical(&it))
        });
        let keys = keys.collect::<Result<Vec<_>, _>>()?;
        let ranges = output.ranges_of(&keys)?;
        let hashes = self.slice_hashes(&rows.plan, if order == 0 { &keys } else { &[] })?;
        let held = loop {
            let pins = self.pin_keys(&rows.plan, &hashes, freshness).await?;
            let index = rows.plan.index(order);
            match self.reach_keys(rows, &pins, &hashes).await? {
                Reached::Here(held) if index.is_none_or(|it| held.progress.is_complete(it)) => {
                    break held;
                }
                Reached::Here(_) => Box::pin(self.maintainer().work_on_indexes(&rows.view)).await?,
                elsewhere => {
                    let reading = Box::pin(self.read_reached(rows, elsewhere, &pins)).await?;
                    self.record_read_by_key(rows, &reading.progress);
                    return Box::pin(find_in(reading, &rows.plan, order, &ranges, limits)).await;
                }
            };
        };
        self.record_read_by_key(rows, &held.progress);
        let plan = Arc::clone(&rows.plan);
        blocking(move || {
            let rows =
                plan.order(order).collect(&*held.store, &ranges, limits).map_err(|error| {
                    match error {
                        StepError::TooLarge => too_large(),
                        other => SqlError::unavailable(other),
                    }
                })?;
            let progress = held.progress;
            Ok(Found { rows, frontiers: progress.frontiers, quarantined: progress.quarantined })
        })
        .await?
    }
}

/// Looks rows up in shards or in another node's copy.
async fn find_in(
    reading: Reading,
    plan: &DataflowPlan,
    order: usize,
    ranges: &[KeyRange],
    limits: (usize, usize),
) -> Result<Found, SqlError> {
    let (scanned, each) = reading.begin(order, ranges.to_vec()).await?;
    let frontiers = reading.progress.frontiers.clone();
    let quarantined = reading.progress.quarantined;
    let is_in_order = scanned == order && !reading.progress.has_logged_rows();
    drop(reading);
    let rows = if is_in_order {
        first_in_order(plan.order(order), each, ranges, limits).await?
    } else {
        first_of_unsorted(plan, order, each, ranges, limits).await?
    };
    Ok(Found { rows, frontiers, quarantined })
}

/// Returns the readable order that begins with the most columns of a key, and its ranges that have
/// the rows with that key. If there is no such order, it returns all rows.
pub(super) fn ranges_with(
    plan: &DataflowPlan,
    key: Option<&Key>,
    is_readable: impl Fn(usize) -> bool,
) -> Result<(usize, Vec<KeyRange>), SqlError> {
    let mut best = 0;
    let mut leading: Vec<ArrayRef> = Vec::new();
    for (order, output) in plan.orders().enumerate() {
        let columns = output.order().iter().map(|(column, _)| *column);
        let values = key.map(|key| key.leading(columns)).unwrap_or_default();
        if leading.len() < values.len() && is_readable(order) {
            best = order;
            leading = values;
        }
    }
    if leading.first().is_none_or(|values| SENT_RANGES_MAX < values.len()) {
        return Ok((0, vec![plan.graph.output.all()]));
    }

    // The stored rows may have another representation than those that a condition reads.
    let output = plan.order(best);
    let mut stored = Vec::with_capacity(leading.len());
    for (values, (column, _)) in leading.iter().zip(output.order()) {
        stored.push(cast(values, output.schema().field(*column).data_type())?);
    }
    Ok((best, output.ranges_of(&stored)?))
}

/// Returns the first rows within `ranges` of some shards, each of which is in the order of
/// `output`.
async fn first_in_order(
    output: &Output,
    shards: Vec<Batches>,
    ranges: &[KeyRange],
    (limit, bytes_max): (usize, usize),
) -> Result<RecordBatch, SqlError> {
    let mut found = Vec::new();
    for mut batches in shards {
        let (mut rows, mut bytes) = (0, 0);
        while rows < limit
            && let Some(batch) = batches.try_next().await?
        {
            let batch = output.within(&batch, ranges, limit - rows)?;
            (rows, bytes) = (rows + batch.num_rows(), bytes + own_bytes(&batch));
            if bytes_max < bytes {
                return Err(too_large());
            }
            found.push(batch);
        }
    }
    Ok(output.within(&concat_batches(output.schema(), &found)?, ranges, limit)?)
}

/// Returns the first rows within `ranges` of an order, from rows in any other.
async fn first_of_unsorted(
    plan: &DataflowPlan,
    order: usize,
    shards: Vec<Batches>,
    ranges: &[KeyRange],
    (limit, bytes_max): (usize, usize),
) -> Result<RecordBatch, SqlError> {
    let schema = plan.order(order).schema();
    let mut found = RecordBatch::new_empty(Arc::clone(schema));
    for mut batches in shards {
        while let Some(batch) = batches.try_next().await? {
            let indexed = plan.index(order).map(|index| index.canonical(&batch)).transpose()?;
            let both = [found, indexed.unwrap_or(batch)];
            found = plan.order(order).within(&concat_batches(schema, &both)?, ranges, limit)?;
            if bytes_max < own_bytes(&found) {
                return Err(too_large());
            }
        }
    }
    Ok(found)
}

fn too_large() -> SqlError {
    let reason = "the result is too large; request fewer rows";
    SqlError::exhausted(reason)
}
