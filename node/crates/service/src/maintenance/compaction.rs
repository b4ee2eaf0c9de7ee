//! Compacts the partitions of tables that this node owns, and erases from all its replicas what
//! compaction has made obsolete, or the trimming of a change log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_core::ids::{GroupId, Offset, PartitionNumber, StreamId, ViewId};
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::view::ChangeLog;
use alluvium_dataflow::copies::{CopyStatus, Dataflows};
use alluvium_runtime::ingest::streams::ServedStream;
use alluvium_store::StoreError;

use crate::node::Node;

/// The interval at which the tables are checked for a round that is due.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The interval at which all copies are asked for [`Leftovers`].
const LEFTOVERS_INTERVAL: Duration = Duration::from_secs(2);

/// The number of rounds within the history of a table.
const ROUNDS_PER_HISTORY: u32 = 4;

/// The interval of the rounds on a change log. A `DELETE` trims it long before its history ends.
const CHANGE_LOG_INTERVAL: Duration = Duration::from_secs(5);

/// The longest wait for the first round after a start, and for another after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// The state of the rounds on one table.
struct Rounds {
    last: Stopwatch,
    has_succeeded: bool,
    erased: Erased,
}

/// How much of a table has been erased from this node's disk.
#[derive(Default)]
struct Erased {
    /// For each local replica, the offset before which nothing is left.
    starts: BTreeMap<GroupId, Offset>,
    /// The position of each dataflow in the partitions without a local replica, when its state was
    /// last rewritten.
    remote_ends: BTreeMap<(ViewId, PartitionNumber), Offset>,
}

/// The discarded state of dataflows that the database may still have.
///
/// A parked copy keeps deleted rows until it finds that compaction has overtaken it, and a dropped
/// index until it is removed. The round that erased those rows elsewhere may be over by then.
#[derive(Default)]
struct Leftovers {
    views: BTreeSet<ViewId>,
    checked: Option<Stopwatch>,
    failed: Option<Stopwatch>,
}

impl Leftovers {
    async fn erase(&mut self, node: &Node, dataflows: &Dataflows) {
        if self.checked.as_ref().is_some_and(|since| since.elapsed() < LEFTOVERS_INTERVAL) {
            return;
        }
        self.checked = Some(Stopwatch::start());
        self.views.extend(dataflows.take_leftovers());
        let is_paused = self.failed.as_ref().is_some_and(|since| since.elapsed() < RETRY_DELAY);
        if self.views.is_empty() || is_paused {
            return;
        }
        let store = Arc::clone(&node.store);
        let views = Vec::from_iter(self.views.iter().copied());
        let error = match tokio::task::spawn_blocking(move || store.erase_deleted(&views)).await {
            Ok(Ok(())) => return self.views.clear(),
            Ok(Err(error)) => error.to_string(),
            Err(error) => error.to_string(),
        };
        tracing::warn!(%error, "cannot erase the discarded state of a view; will retry");
        self.failed = Some(Stopwatch::start());
    }
}

/// Runs the rounds, one table at a time, until the node stops.
pub async fn run(node: Arc<Node>, dataflows: Arc<Dataflows>) {
    let mut tables: BTreeMap<StreamId, Rounds> = BTreeMap::new();
    let mut leftovers = Leftovers::default();
    let mut streams = Arc::default();
    let mut listed = Stopwatch::start();
    let mut candidates = Vec::new();
    while !node.is_stopping() {
        leftovers.erase(&node, &dataflows).await;

        // Most streams need no rounds. Only the first trim of a log changes that without notice.
        if !Arc::ptr_eq(&streams, &node.streams.all()) || CHANGE_LOG_INTERVAL <= listed.elapsed() {
            (streams, listed) = (node.streams.all(), Stopwatch::start());
            let intervals =
                streams.values().filter_map(|it| Some((round_interval(it)?, it.clone())));
            candidates = intervals.collect();
            tables.retain(|id, _| node.streams.with_id(*id).is_some());
        }
        for &(interval, ref served) in &candidates {
            // A log has spent its first interval waiting for the list.
            let is_new_log = !served.stream.definition.schema.is_table()
                && !tables.contains_key(&served.stream.id);
            let first = || Rounds {
                last: Stopwatch::start(),
                has_succeeded: false,
                erased: Erased::default(),
            };
            let rounds = tables.entry(served.stream.id).or_insert_with(first);
            let wait = if rounds.has_succeeded { interval } else { interval.min(RETRY_DELAY) };
            if is_new_log || wait <= rounds.last.elapsed() {
                let outcome = round(&node, &dataflows, served, &mut rounds.erased).await;
                if let Err(error) = &outcome {
                    let table = &served.stream.definition.name;
                    tracing::warn!(table, %error, "cannot compact the table; will retry");
                }
                (rounds.last, rounds.has_succeeded) = (Stopwatch::start(), outcome.is_ok());
            }
        }
        node.pause(CHECK_INTERVAL).await;
    }
}

/// Returns `None` unless the stream is a table, or a change log that has been trimmed here.
fn round_interval(served: &ServedStream) -> Option<Duration> {
    let stream = &served.stream.definition;
    if let Some(options) = stream.schema.table() {
        return Some(options.history / ROUNDS_PER_HISTORY);
    }
    ChangeLog::id_of(&stream.name)?;
    (Offset::ZERO < served.partitions[0].log()?.view().start).then_some(CHANGE_LOG_INTERVAL)
}

async fn round(
    node: &Arc<Node>,
    dataflows: &Arc<Dataflows>,
    table: &Arc<ServedStream>,
    erased: &mut Erased,
) -> Result<(), String> {
    // No dataflow reads a change log.
    let copies =
        if table.stream.definition.schema.is_table() { dataflows.copies() } else { Vec::new() };
    let mut views = Vec::from_iter(copies.into_iter().map(|(view, _)| view));
    views.dedup();
    let reads_it = |copy: &CopyStatus| copy.progress.frontiers.contains_key(&table.stream.id);
    views.retain(|view| dataflows.statuses(*view).iter().any(|(_, copy)| reads_it(copy)));
    // What a copy keeps for other views has deleted rows too.
    for view in &views {
        dataflows.trim(*view).await.map_err(|error| error.outline())?;
    }
    // A node without a replica does not see the start advance, but has the rows in its dataflows.
    let remote_ends = remote_ends(dataflows, &views, table);
    let has_remote_changes = remote_ends != erased.remote_ends;
    let store = node.store.clone();
    let replicas = table.clone();
    let known = erased.starts.clone();
    let copies = Arc::clone(dataflows);
    let erase = move || {
        let reached = erase_segments(&replicas, &known)?;
        if !reached.is_empty() || has_remote_changes {
            views.iter().for_each(|view| copies.erase_blocks_later(*view));
            store.erase_deleted(&views)?;
        }
        Ok::<_, StoreError>(reached)
    };
    let reached = tokio::task::spawn_blocking(erase).await.map_err(|error| error.to_string())?;
    erased.starts.extend(reached.map_err(|error| error.to_string())?);
    erased.remote_ends = remote_ends;

    let owned = table.partitions.iter().filter(|it| it.owner() == Some(node.cluster.me()));
    let owned: Vec<_> = owned.map(|partition| partition.number).collect();
    if owned.is_empty() {
        return Ok(());
    }
    let Some(now) = node.cluster.clock().for_expiry() else { return Ok(()) };
    let engine = node.statements.engine(&Caller::Unrestricted);
    engine.compact(&table.stream, &owned, now).await.map_err(|error| error.outline())
}

/// Returns how far the local copies of `views` have read the partitions of a table that have no
/// replica here. The positions of a view's shards are added up, so the sum moves when any does.
fn remote_ends(
    dataflows: &Dataflows,
    views: &[ViewId],
    table: &ServedStream,
) -> BTreeMap<(ViewId, PartitionNumber), Offset> {
    let mut ends: BTreeMap<_, Offset> = BTreeMap::new();
    for view in views {
        for (_, copy) in dataflows.statuses(*view) {
            let Some(frontier) = copy.progress.frontiers.get(&table.stream.id) else { continue };
            for partition in table.partitions.iter().filter(|partition| partition.log().is_none()) {
                let end = frontier.0.get(&partition.number).copied().unwrap_or_default();
                let sum = ends.entry((*view, partition.number)).or_default();
                *sum = sum.advance(end.0);
            }
        }
    }
    ends
}

/// Returns the new start of each replica whose segments no longer have earlier events. Blocks.
fn erase_segments(
    table: &ServedStream,
    erased: &BTreeMap<GroupId, Offset>,
) -> Result<Vec<(GroupId, Offset)>, StoreError> {
    let mut reached = Vec::new();
    for partition in &table.partitions {
        let Some(log) = partition.log() else { continue };
        let view = log.view();
        let start = view.start;
        // A snapshot from another replica can bring back events that were erased here.
        let has_earlier = view.segments.first().is_some_and(|segment| segment.first < start);
        drop(view);
        let known = erased.get(&partition.group).copied().unwrap_or_default();
        if (known < start || has_earlier) && log.erase_expired()? {
            reached.push((partition.group, start));
        }
    }
    Ok(reached)
}
