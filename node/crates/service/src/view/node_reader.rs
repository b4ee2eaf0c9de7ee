//! Implements [`ViewReader`] on the views of a running node.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use alluvium_base::clock::Moment;
use alluvium_core::ids::{Offset, PartitionNumber, ViewId};
use alluvium_core::stream::Frontier;
use alluvium_dataflow::feed::{BACKLOG_BYTES_MAX, Backlog};
use alluvium_dataflow::routing::Key;
use alluvium_query::host::{Freshness, HostError};
use alluvium_query::read_memory::ReadMemory;
use alluvium_query::views::ViewCompiler;
use alluvium_query::{Engine, Literal, SqlError, StoredRows};
use alluvium_runtime::error::ReadError;
use alluvium_runtime::ingest::streams::{ServedStream, Streams};
use alluvium_runtime::view::{ServedView, Views};
use alluvium_views::fold::{Evaluate, EvaluateError, Keys, Merge, WindowKind};
use alluvium_views::plan::{Maintained, ViewPlan};
use arc_swap::ArcSwap;
use arrow::datatypes::SchemaRef;
use arrow::record_batch::RecordBatch;
use async_trait::async_trait;
use futures::FutureExt;

use super::holds::{Holds, check_cut};
use super::keyed_groups;
use super::partitions::{self, Changed, Gathered, Location, Retries, ViewPartitionError};
use super::shared_feeds::{KeyedReader, Publisher, SharedFeeds, Source};
use super::stream_ends::StreamEnds;
use super::{Finish, GroupsChanged, GroupsRead, ViewAccessError, ViewGroups, ViewReader, Wait};

/// The maximum number of keys to look up inline, which is cheaper than a handoff to the blocking
/// pool.
const INLINE_KEYS_MAX: usize = 16;

/// Reads views for lookups and subscriptions, and caches each prepared generation.
#[derive(Debug)]
pub struct NodeViewReader {
    streams: Arc<Streams>,
    views: Arc<Views>,
    compiler: ViewCompiler,
    engine: Engine,
    memory: Arc<ReadMemory>,
    prepared: ArcSwap<BTreeMap<ViewId, Arc<ViewGroups>>>,
    stream_ends: StreamEnds,
    pub(crate) shared_feeds: SharedFeeds,
    /// This reader, for the tasks that publish to the feeds.
    this: Weak<NodeViewReader>,
}

/// A generation of a view, as this node serves it.
struct Running {
    served: Arc<ServedView>,
    stream: Arc<ServedStream>,
    locations: Vec<Location>,
}

impl Running {
    /// Returns the offsets of a frontier in partition order.
    fn offsets(&self, frontier: &Frontier) -> Vec<Offset> {
        self.locations.iter().map(|location| offset(frontier, location.partition())).collect()
    }
}

/// The compiled finishing step of a view.
#[derive(Debug)]
struct Finishing(Arc<dyn ViewPlan>);

impl Finish for Finishing {
    fn rows(&self, groups: &RecordBatch) -> Result<RecordBatch, EvaluateError> {
        self.0.finish_rows(groups)
    }
}

/// Returns the offsets that a bounded-staleness read must reach, if recent enough ends of all
/// partitions are known locally.
fn known_ends(served: &ServedStream, freshness: &Freshness) -> Option<Frontier> {
    let Freshness::MaxStaleness(staleness) = freshness else { return None };
    let now = Moment::now();
    let known = served
        .partitions
        .iter()
        .map(|partition| Some((partition.number, partition.recency.end_within(now, *staleness)?)));
    known.collect::<Option<_>>().map(Frontier)
}

impl NodeViewReader {
    /// Creates a reader of this node's views.
    pub fn new(
        streams: Arc<Streams>,
        views: Arc<Views>,
        compiler: ViewCompiler,
        engine: Engine,
        memory: Arc<ReadMemory>,
    ) -> Arc<NodeViewReader> {
        // All subscribers of a node share one budget.
        let backlog = match engine.host().dataflows() {
            Some(dataflows) => Arc::clone(&dataflows.backlog),
            None => Backlog::new(BACKLOG_BYTES_MAX),
        };
        Arc::new_cyclic(|this| NodeViewReader {
            streams,
            views,
            compiler,
            engine,
            memory,
            prepared: ArcSwap::default(),
            stream_ends: StreamEnds::default(),
            shared_feeds: SharedFeeds::new(backlog),
            this: Weak::clone(this),
        })
    }

    fn prepare(&self, served: &ServedView) -> Result<Arc<ViewGroups>, ViewAccessError> {
        let name = &served.view.definition.name;
        let (compiled, maintained) = maintained(served)?;
        let needs_sql = |reason: &str| {
            Err(ViewAccessError::NeedsSql { name: name.clone(), reason: reason.into() })
        };
        if !compiled.is_row_wise() {
            return needs_sql("does not compute each row from a single group (see EXPLAIN VIEW)");
        }
        let window = maintained.definition.window.map(|window| window.kind);
        if matches!(window, Some(WindowKind::Session { .. })) && !maintained.disjoint {
            return needs_sql(
                "merges sessions across partitions, because it is not grouped by the stream's \
                 partition key",
            );
        }
        let columns = (SchemaRef::clone(compiled.schema()), compiled.key_columns());
        let view = ViewGroups::new(
            (served.view.id, name),
            Arc::clone(&maintained.stream),
            Arc::clone(&maintained.definition),
            columns,
            Arc::new(Finishing(Arc::clone(compiled))),
        );
        let view = view.map_err(|error| invalid(&error))?;
        Ok(Arc::new(view))
    }

    /// Returns true if the stream has gained partitions since the view was prepared.
    fn has_grown(&self, view: &ViewGroups) -> bool {
        self.streams
            .with_id(view.stream.id)
            .is_some_and(|it| it.partitions.len() != view.stream.groups.len())
    }

    /// Returns a generation of a view and the locations of its partitions.
    fn running(&self, view: &ViewGroups) -> Result<Running, ViewPartitionError> {
        let ended = || HostError::Unavailable {
            reason: format!("view \"{}\" no longer exists", view.name),
        };
        let served = self.views.generation(view.id).ok_or_else(ended)?;
        let stream = self.streams.of(&view.stream).ok_or_else(ended)?;
        let locations = partitions::locations(&served, &stream)?;
        Ok(Running { served, stream, locations })
    }

    /// Fails if the requested generation of the view is no longer served. Call it after a read: if
    /// the groups lack the deletion of a transaction that they include, that ends the generation.
    async fn check_generation(&self, view: &ViewGroups) -> Result<(), ViewAccessError> {
        let settled = self.engine.host().await_deletions(&[view.stream.id]).await;
        settled.map_err(|error| unavailable(&view.name, &error.to_string()))?;
        // Sessions that span a split have their changes in a log, whose frontiers differ.
        let is_session =
            view.definition.window.is_some_and(|it| matches!(it.kind, WindowKind::Session { .. }));
        if is_session && self.has_grown(view) {
            return Err(ViewAccessError::Replaced { view: view.name.clone() });
        }
        match self.views.generation(view.id) {
            Some(_) => Ok(()),
            None => Err(ViewAccessError::Ended { view: view.name.clone() }),
        }
    }

    /// Returns the frontier that the result must reach.
    async fn ends(&self, view: &ViewGroups, wait: &Wait) -> Result<Frontier, ViewAccessError> {
        match wait {
            Wait::Not => Ok(Frontier::default()),
            Wait::For(fresh @ (Freshness::Linearizable | Freshness::MaxStaleness(_))) => {
                self.present_ends(view, fresh).await
            }
            Wait::For(Freshness::AtLeast(frontiers)) => {
                let found = frontiers.iter().find(|(id, _)| *id == view.stream.id);
                if found.is_some_and(|(_, frontier)| view.stream.lacks_partition_of(frontier)) {
                    return Box::pin(self.present_ends(view, &Freshness::Linearizable)).await;
                }
                Ok(found.map(|(_, frontier)| frontier.clone()).unwrap_or_default())
            }
            Wait::For(Freshness::AsOf(_)) => {
                let reason = "views keep no older results".into();
                Err(ViewAccessError::Invalid { reason })
            }
        }
    }

    /// Returns the ends of the view's stream, and locates partitions again while they move.
    async fn present_ends(
        &self,
        view: &ViewGroups,
        freshness: &Freshness,
    ) -> Result<Frontier, ViewAccessError> {
        let mut tries = Retries::default();
        loop {
            let served = self.streams.of(&view.stream);
            let served =
                served.ok_or_else(|| ViewAccessError::Ended { view: view.name.clone() })?;
            if let Some(known) = known_ends(&served, freshness) {
                return Ok(known);
            }
            match self.stream_ends.read(&served).await {
                Ok(ends) if served.is_outgrown() || ends.0.len() < served.partitions.len() => {
                    tries.after(ViewPartitionError::outgrown()).await?;
                }
                Ok(ends) => return Ok(ends),
                Err(error @ ReadError::Moved { .. }) => {
                    tries.after(ViewPartitionError::Moved { reason: error.to_string() }).await?;
                }
                Err(error) => return Err(unavailable(&view.name, &error.to_string())),
            }
        }
    }

    /// Makes one attempt to read the groups once the view has reached `ends`.
    async fn try_read(
        &self,
        view: &ViewGroups,
        ends: &Frontier,
        keys: &Keys,
        tries: &Retries,
    ) -> Result<GroupsRead, ViewPartitionError> {
        let running = self.running(view)?;
        let mut ends = running.offsets(ends);
        // A fold reads one stream, so it can show only the deletions of that one too early.
        if !view.stream.definition.schema.deleted().is_empty() {
            for (end, partition) in ends.iter_mut().zip(&running.stream.partitions) {
                *end = partition.read_floor().max(*end);
            }
        }
        let holds = Holds::if_torn(tries, &running.stream, &mut ends).await?;
        let gathered = self.gather(view, &running, &ends, keys).await?;
        check_cut(&running.stream, &gathered).await?;
        drop(holds);
        Ok(finish(gathered)?)
    }

    /// Merges the groups of all partitions once they have reached `ends`.
    async fn gather(
        &self,
        view: &ViewGroups,
        running: &Running,
        ends: &[Offset],
        keys: &Keys,
    ) -> Result<Gathered, ViewPartitionError> {
        let Running { served, locations, .. } = running;
        let disjoint = matches!(maintained(served), Ok((_, maintained)) if maintained.disjoint);
        let definition = Arc::clone(&view.definition);
        let merge = if disjoint { Merge::disjoint(definition) } else { Merge::new(definition) };
        let merge = merge.map_err(|error| HostError::Invalid { reason: error.to_string() })?;
        let merge = if *keys == Keys::All { merge.overflowing(self.memory.begin()) } else { merge };
        let is_short = matches!(&keys, Keys::These(keys) if keys.len() <= INLINE_KEYS_MAX);
        let gathered = partitions::gather(locations, ends, merge, keys, is_short).await?;
        // A view partition that was reopened during the read lags until it has replayed.
        let mut reached = gathered.frontier.0.values().zip(ends);
        if !reached.all(|(next, end)| end <= next) {
            let reason = format!("view \"{}\" is behind; try again", view.name);
            return Err(ViewPartitionError::Moved { reason });
        }
        Ok(gathered)
    }

    /// Waits until some partition has advanced past `since`. Returns the changes of all, and the
    /// changed groups at a cut, if there are any.
    async fn poll_changes(
        &self,
        view: &ViewGroups,
        since: &Frontier,
        groups_max: usize,
        tries: &Retries,
    ) -> Result<(Vec<Changed>, Option<GroupsRead>), ViewPartitionError> {
        let running = self.running(view)?;
        tokio::select! {
            ahead = partitions::ahead(&running.locations, |partition| offset(since, partition)) => {
                ahead?;
            }
            () = running.stream.gains_partitions() => return Err(ViewPartitionError::outgrown()),
        }

        // After a restart, a view partition replays events that the subscriber has already seen.
        // Until it reaches `since`, its state is older than the rows already sent.
        let mut ends = running.offsets(since);
        let holds = Holds::if_torn(tries, &running.stream, &mut ends).await?;
        // A limit on the groups could leave out a part of a transaction.
        let groups_max = if holds.is_some() { usize::MAX } else { groups_max };
        let mut requests = Vec::with_capacity(ends.len());
        for (location, end) in running.locations.iter().zip(&ends) {
            let since = offset(since, location.partition());
            let definition = Arc::clone(&view.definition);
            requests.push(partitions::changed(
                location.clone(),
                since,
                *end,
                groups_max,
                definition,
            ));
        }
        let found = futures::future::try_join_all(requests).await?;

        // A partition holds only its share of a group, so read the merged groups.
        let mut keys = Vec::new();
        for (changed, end) in found.iter().zip(&mut ends) {
            *end = changed.changes.next.max(offset(since, changed.partition));
            keys.extend(changed.changes.removed.iter().cloned());
            for groups in &changed.groups {
                let changed = keys_of(view, groups);
                keys.extend(changed.map_err(|it| HostError::Invalid { reason: it.to_string() })?);
            }
        }
        if keys.is_empty() {
            return Ok((found, None));
        }
        let gathered = self.gather(view, &running, &ends, &Keys::These(keys)).await?;

        // A transaction between the two reads may have changed further groups.
        let points = check_cut(&running.stream, &gathered).await?;
        if points.iter().zip(&ends).any(|(point, end)| *end < point.boundary.offset) {
            return Err(ViewPartitionError::Torn);
        }
        drop(holds);
        Ok((found, Some(finish(gathered)?)))
    }
}

#[async_trait]
impl ViewReader for NodeViewReader {
    fn stored(&self, name: &str) -> Result<Option<(&Engine, StoredRows)>, ViewAccessError> {
        // Most lookups read the groups of a fold, and need not ask the planner.
        if let Some(entry) = self.views.catalog().get(name)
            && !entry.current.definition.options.needs_rows()
            && self.prepared.load().get(&entry.current.id).is_some_and(|it| !self.has_grown(it))
        {
            return Ok(None);
        }
        Ok(self.engine.stored(name)?.map(|rows| (&self.engine, rows)))
    }

    fn groups(&self, name: &str) -> Result<Arc<ViewGroups>, ViewAccessError> {
        let Some(entry) = self.views.get(name) else {
            return Err(ViewAccessError::Unknown { name: name.into() });
        };
        if let Some(view) = self.prepared.load().get(&entry.current.view.id)
            && !self.has_grown(view)
        {
            return Ok(Arc::clone(view));
        }
        let view = self.prepare(&entry.current)?;
        self.prepared.rcu(|prepared| {
            let alive = prepared.iter().filter(|(id, _)| self.views.generation(**id).is_some());
            let mut prepared: BTreeMap<_, _> = alive.map(|(id, v)| (*id, v.clone())).collect();
            prepared.insert(view.id, Arc::clone(&view));
            prepared
        });
        Ok(view)
    }

    async fn read(
        &self,
        view: &ViewGroups,
        wait: &Wait,
        keys: Keys,
    ) -> Result<GroupsRead, ViewAccessError> {
        let ends = self.ends(view, wait).await?;
        let mut tries = Retries::default();
        loop {
            let read = self.try_read(view, &ends, &keys, &tries).await;
            self.check_generation(view).await?;
            match read {
                Ok(read) => return Ok(read),
                Err(error) => tries.after(error).await?,
            }
        }
    }

    async fn changed(
        &self,
        view: &ViewGroups,
        since: &Frontier,
        groups_max: usize,
    ) -> Result<GroupsChanged, ViewAccessError> {
        let mut tries = Retries::default();
        let (found, read) = loop {
            let found = self.poll_changes(view, since, groups_max, &tries).await;
            self.check_generation(view).await?;
            match found {
                Ok(found) => break found,
                Err(error) => tries.after(error).await?,
            }
        };
        let mut frontier = Frontier::default();
        let mut removed = Vec::new();
        let mut watermarks = BTreeMap::new();
        for Changed { partition, changes, watermark: time, .. } in found {
            let start = offset(since, partition);
            if start < changes.removed_from {
                return Err(ViewAccessError::Forgotten { view: view.name.clone() });
            }
            // The frontier never moves back, even if a partition is behind the subscriber.
            frontier.0.insert(partition, changes.next.max(start));
            removed.extend(changes.removed);
            watermarks.extend(time.map(|time| (partition, time)));
        }
        let groups = match read {
            Some(read) => read.part(0).await?,
            None => Vec::new(),
        };
        for groups in &groups {
            let found = keys_of(view, groups)?;
            removed.retain(|key| !found.contains(key));
        }
        let watermark = watermarks.values().min().copied();
        Ok(GroupsChanged { groups, removed, frontier, watermark, watermarks })
    }

    async fn join_feed(&self, view: &Arc<ViewGroups>, key: &Key) -> Option<KeyedReader> {
        let reader: Arc<dyn ViewReader> = self.this.upgrade()?;
        let schema = SchemaRef::clone(&view.schema);
        let source = Source { stream: view.stream.id, view: Some(view.id), schema };
        let present = Box::pin(async move {
            let latest = Wait::For(Freshness::Linearizable);
            let read = self.read(view, &latest, Keys::These(Vec::new())).await;
            read.ok().map(|read| read.frontier)
        });
        let followed = Arc::clone(view);
        let start = move |publisher: Publisher, since: Frontier| {
            keyed_groups::publish(reader, followed, publisher, since).boxed()
        };
        self.shared_feeds.join(source, key, present, start).await
    }

    fn condition(
        &self,
        columns: &SchemaRef,
        sql: &str,
        parameters: &[Literal],
    ) -> Result<Arc<dyn Evaluate>, SqlError> {
        self.compiler.condition(columns, sql, parameters)
    }
}

fn finish(gathered: Gathered) -> Result<GroupsRead, HostError> {
    let Gathered { groups, frontier, watermark, watermarks, quarantined, .. } = gathered;
    let groups = groups.finish_in_parts();
    let groups = groups.map_err(|error| HostError::Invalid { reason: error.to_string() })?;
    Ok(GroupsRead { groups, frontier, watermark, watermarks, quarantined })
}

fn offset(frontier: &Frontier, partition: PartitionNumber) -> Offset {
    frontier.0.get(&partition).copied().unwrap_or_default()
}

fn keys_of(view: &ViewGroups, groups: &RecordBatch) -> Result<Vec<Vec<u8>>, ViewAccessError> {
    let computed = |reason| ViewAccessError::Computed { view: view.name.clone(), reason };
    view.keys_of(groups).map_err(computed)
}

fn maintained(served: &ServedView) -> Result<(&Arc<dyn ViewPlan>, &Maintained), ViewAccessError> {
    let name = &served.view.definition.name;
    let compiled = served.compiled.as_ref().map_err(|reason| unavailable(name, reason))?;
    match compiled.maintained() {
        Some(maintained) => Ok((compiled, maintained)),
        None if served.view.definition.options.dataflow => {
            Err(unavailable(name, "it has just become a dataflow; try again"))
        }
        None => Err(ViewAccessError::NeedsSql {
            name: name.clone(),
            reason: "is not maintained from a stream but computed when it is read".into(),
        }),
    }
}

fn unavailable(name: &str, reason: &str) -> ViewAccessError {
    HostError::Unavailable { reason: format!("view \"{name}\": {reason}") }.into()
}

fn invalid(error: &dyn std::fmt::Display) -> ViewAccessError {
    HostError::Invalid { reason: error.to_string() }.into()
}
