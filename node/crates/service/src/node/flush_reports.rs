//! Flushes the copies of dataflows that hold retention, and reports their positions to the catalog
//! ([`alluvium_core::meta::holds`]). A copy that has not moved causes no write.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_core::ids::ViewId;
use alluvium_core::meta::MetaCommand;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::meta::holds::{CopyId, FlushedCopy, History, HoldChange, Inputs};
use alluvium_core::stream::Stream;
use alluvium_core::view::View;

use super::Node;

/// The time between two rounds, and so the least between two reports of a copy.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);

/// The longest time between two reports of a copy that moves.
const REPORT_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// The number of reports within the shortest retention of a view's streams.
const REPORTS_PER_RETENTION: u32 = 4;

/// The most copies in one command.
const COPIES_MAX: usize = 16;

/// The time since each copy was last compared with its report.
type Checked = BTreeMap<(ViewId, CopyId), Stopwatch>;

/// Runs until the node stops.
pub async fn run(node: Arc<Node>) {
    let mut checked = Checked::new();
    while node.pause(ROUND_INTERVAL).await {
        let mut moved = Vec::new();
        for (view, id) in due_copies(&node, &mut checked) {
            moved.extend(if_moved(&node, &view, id).await);
        }
        if let Err(error) = report(&node, &moved).await {
            tracing::warn!(%error, "cannot report flushed views, so retention waits; will retry");
        }
    }
}

/// Returns this node's copies that lack a report, or have not been checked for their interval.
fn due_copies(node: &Node, checked: &mut Checked) -> Vec<(Arc<View>, CopyId)> {
    let holds = Arc::clone(&node.cluster.known().holds);
    let (streams, views) = node.views.catalogs();
    checked.retain(|(view, _), _| holds.history(*view).is_some());
    let mut due = Vec::new();
    for view in views.values().flat_map(|entry| entry.next.iter().chain([&entry.current])) {
        let Some(history) = holds.history(view.id) else { continue };
        let interval = interval(&Inputs::of_state(&view.definition, &streams, &views).streams);
        for id in own_copies(node, history) {
            let since = checked.get(&(view.id, id));
            if history.flushed.contains_key(&id) && since.is_some_and(|it| it.elapsed() < interval)
            {
                continue;
            }
            checked.insert((view.id, id), Stopwatch::start());
            due.push((Arc::clone(view), id));
        }
    }
    due
}

/// Returns the copies that this node maintains, and those whose report it may have to withdraw.
fn own_copies(node: &Node, history: &History) -> BTreeSet<CopyId> {
    let all = history.holders.iter().chain(history.flushed.keys());
    all.filter(|id| id.node == node.cluster.me()).copied().collect()
}

/// Returns the time between two reports of a view over these streams and tables.
fn interval(streams: &[&Stream]) -> Duration {
    let kept = streams.iter().filter_map(|stream| {
        let definition = &stream.definition;
        let lag = definition.schema.topic().duration("max.compaction.lag.ms");
        let history = definition.schema.table().map(|table| table.history);
        [definition.retention, history, lag].into_iter().flatten().min()
    });
    kept.map(|time| time / REPORTS_PER_RETENTION).fold(REPORT_INTERVAL_MAX, Duration::min)
}

/// Returns the position of a copy, if the catalog has another.
async fn if_moved(node: &Node, view: &View, id: CopyId) -> Option<FlushedCopy> {
    // The version is taken before the plan, so that it is never the newer of the two.
    let (streams, views) = node.views.catalogs();
    let version = Inputs::of_state(&view.definition, &streams, &views).version();

    // The upkeep of a view that cannot be planned reports that.
    let engine = node.statements.engine(&Caller::Unrestricted);
    let (positions, variant) = engine.stored_positions(view, id.shard).await.ok()?;

    let known = node.cluster.known();
    let history = known.holds.history(view.id).filter(|history| history.version == version)?;
    let is_reported = history.flushed.get(&id).map_or(positions.is_empty(), |it| *it == positions);
    (!is_reported).then_some(FlushedCopy { view: view.id, id, version, variant, positions })
}

/// Makes the positions durable, and then tells the catalog.
async fn report(node: &Node, copies: &[FlushedCopy]) -> Result<(), String> {
    if copies.is_empty() {
        return Ok(());
    }
    let states = node.store.views();
    let flushed = tokio::task::spawn_blocking(move || states.flush()).await;
    flushed.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
    for copies in copies.chunks(COPIES_MAX) {
        let command = MetaCommand::Holds(HoldChange::Flushed(copies.to_vec()));
        node.meta.change(command).await.map_err(|error| error.to_string())?;
    }
    Ok(())
}
