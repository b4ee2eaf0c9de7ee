//! Gives each of this node's copies of tables and dataflows a [task](super::copy_upkeep) that keeps
//! it current, and removes the copies that the node no longer needs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_core::ids::ViewId;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::meta::holds::Inputs;
use alluvium_core::slice::Slice;
use alluvium_core::view::View;
use alluvium_dataflow::copies::Dataflows;
use futures::future::join_all;
use tokio::sync::watch;

use super::Node;
use super::companions::Companions;
use super::copy_upkeep::{Assignment, CopyUpkeep};
use crate::view::dataflow_store::{place_of, shard_at, stored_progress};

/// The pause after a pass over the catalog. The changes during one pause share a pass.
const PASS_PAUSE: Duration = Duration::from_millis(50);

/// The longest time between two passes. They also find what nothing announces: a replica that is
/// bypassed, a holder of shards that is stopping, a copy that a cancelled statement has discarded,
/// and a removal that is due.
const PASS_INTERVAL_MAX: Duration = Duration::from_secs(5);

/// The time for which a node keeps a shard that has moved away, in case it moves back.
const LEFT_SHARD_KEPT: Duration = Duration::from_secs(60);

/// The same for the rows of a table. They follow replicas, which do not move back so soon.
const LEFT_SLICE_KEPT: Duration = Duration::from_secs(5);

/// The longest wait for the holders of such a shard to say that they have built it.
const PROBE_WAIT_MAX: Duration = Duration::from_secs(1);

/// The longest time for which a node keeps a replaced view, so that its readers get the difference.
const REPLACED_KEPT: Duration = Duration::from_secs(300);

/// A view and one of its shards. A view without shards has only shard 0.
type CopyId = (ViewId, u32);

/// The tasks of one node.
struct Supervisor {
    node: Arc<Node>,
    dataflows: Arc<Dataflows>,
    /// The channel to the task of each copy, which ends when its channel closes.
    tasks: BTreeMap<CopyId, watch::Sender<Assignment>>,
    /// The shards that other nodes maintain, each with the time for which they have.
    left: BTreeMap<CopyId, Stopwatch>,
    /// The generations that have ended and still have readers, each with the time since.
    replaced: BTreeMap<ViewId, Stopwatch>,
    companions: Companions,
}

/// Maintains the dataflows until the node stops.
pub async fn run(node: Arc<Node>, dataflows: Arc<Dataflows>) {
    // Subscribe before the first pass, so that no change falls between the two.
    let mut catalog = node.views.changes();
    let mut placement = node.cluster.changes();
    let mut supervisor = Supervisor {
        node: Arc::clone(&node),
        dataflows: Arc::clone(&dataflows),
        tasks: BTreeMap::new(),
        left: BTreeMap::new(),
        replaced: BTreeMap::new(),
        companions: Companions::open(&node, &dataflows),
    };

    // A former process may have left the rows of slices that have moved since.
    for place in node.store.views().partitions().unwrap_or_default() {
        if place.view.is_table() {
            dataflows.copy(place.view, shard_at(place));
        }
    }
    while !node.is_stopping() {
        supervisor.pass().await;
        node.pause(PASS_PAUSE).await;
        let interval =
            if supervisor.replaced.is_empty() { PASS_INTERVAL_MAX } else { 10 * PASS_PAUSE };
        tokio::select! {
            _ = node.pause(interval) => {}
            Ok(()) = catalog.changed() => {}
            Ok(()) = placement.changed() => {}
            () = dataflows.new_companion.notified() => {}
        }
    }
    dataflows.stop();
}

/// Returns the tables and the generations of dataflows, each with whether it is built and current.
pub(super) fn wanted(node: &Node) -> BTreeMap<ViewId, (Arc<View>, bool)> {
    let (streams, views) = node.views.catalogs();
    let tables = streams.values().filter(|stream| stream.definition.schema.is_table());
    let mut all = Vec::from_iter(tables.map(|table| (Arc::new(View::of_table(table)), true)));
    for entry in views.values() {
        all.push((entry.current.clone(), entry.built));
        all.extend(entry.next.iter().map(|next| (next.clone(), false)));
    }
    let dataflows = all.into_iter().filter(|(view, _)| view.definition.options.dataflow);
    dataflows.map(|(view, is_switched)| (view.id, (view, is_switched))).collect()
}

/// Returns the number of shards of a view, which is 1 if it has none.
pub(super) fn shard_count(view: &View) -> u32 {
    view.definition.options.sharding.map_or(1, |sharding| sharding.shards)
}

/// Returns the shards of a view, or the present slices of a table.
pub(super) fn shards_of(node: &Node, view: &View) -> BTreeSet<u32> {
    let slices = node.cluster.known().table_placement.slice_count(view.id);
    slices.map_or_else(
        || (0..shard_count(view)).collect(),
        |count| Slice::all(count).map(Slice::shard).collect(),
    )
}

/// Returns true if this node maintains a shard.
pub(super) fn holds(node: &Node, view: &View, shard: u32) -> bool {
    node.cluster.shard_holders(view, shard).contains(&node.cluster.me())
}

/// Returns true if this node derives a shard of `heir` from that of generation `former`.
fn inherits(node: &Node, heir: &View, former: ViewId, shard: u32) -> bool {
    heir.lineage.as_ref().is_some_and(|it| it.predecessor == former) && holds(node, heir, shard)
}

impl Supervisor {
    /// Makes the tasks and the copies match the catalog and the placement of shards.
    async fn pass(&mut self) {
        // A copy that is listed before the catalogs are read belongs to a view or table that was in
        // them. A new table shows among the streams a moment before it is wanted.
        let copies = self.dataflows.copies();
        let existing = BTreeSet::from_iter(copies.iter().chain(self.tasks.keys()).copied());
        let streams = self.node.streams.catalog();
        let mut views = wanted(&self.node);
        let companions = self.companions.choose(&self.node, &self.dataflows);
        views.extend(companions.into_iter().map(|view| (view.id, (view, true))));
        let catalog = self.node.views.catalog();
        let tables = BTreeSet::from_iter(streams.values().map(|table| ViewId::of_table(table.id)));

        for (view, is_switched) in views.values() {
            let inputs = Inputs::of(&view.definition.reads, &streams, &catalog).version();
            let mut shards = shards_of(&self.node, view);
            if view.id.is_table() {
                shards.retain(|shard| holds(&self.node, view, *shard));
                shards.extend(
                    existing.range((view.id, 0)..=(view.id, u32::MAX)).map(|(_, shard)| shard),
                );
            }
            for shard in shards {
                self.assign(
                    Assignment { view: Arc::clone(view), is_switched: *is_switched, inputs },
                    shard,
                );
            }
        }
        self.tasks.retain(|(view, _), _| views.contains_key(view));
        self.left.retain(|(view, _), _| views.contains_key(view));

        let mut gone = self.expired(&views).await;
        let is_dropped = |(view, _): &CopyId| !views.contains_key(view) && !tables.contains(view);
        let mut replaced = std::mem::take(&mut self.replaced);
        for (view, shard) in copies.into_iter().filter(is_dropped) {
            let since = replaced.remove(&view).unwrap_or_else(Stopwatch::start);
            if since.elapsed() < REPLACED_KEPT && self.dataflows.first_needed(view).is_some() {
                self.replaced.insert(view, since);
            } else {
                gone.push((view, shard));
            }
        }
        for (view, shard) in gone {
            // The probes and the other removals take time, in which the copy may be needed again.
            if wanted(&self.node).get(&view).is_some_and(|(it, _)| holds(&self.node, it, shard)) {
                continue;
            }
            // State that has moved away may have missed an erasure.
            let has_moved = views.contains_key(&view)
                && stored_progress(&self.node.store, place_of(view, shard, false)).is_some();
            let removed = self.dataflows.remove(view, shard).await;
            self.dataflows.moved_away.lock().extend(has_moved.then_some(view));
            if let Err(error) = removed {
                tracing::warn!(%view, %error, "failed to remove the state of a view");
                self.node.pause(PASS_INTERVAL_MAX).await;
            }
        }
    }

    /// Returns the copies that have moved to other nodes and can go, and ends their tasks.
    async fn expired(&mut self, views: &BTreeMap<ViewId, (Arc<View>, bool)>) -> Vec<CopyId> {
        // A former process may have left the state of a shard that has no copy in this one. A shard
        // stays while reads or other views need it, and if it cannot be built again until its
        // holders have it.
        let Supervisor { node, dataflows, .. } = self;
        let histories = Arc::clone(&node.cluster.known().holds);
        let due = Vec::from_iter(self.left.extract_if(.., |&(view, shard), since| {
            let kept = if view.is_table() { LEFT_SLICE_KEPT } else { LEFT_SHARD_KEPT };
            kept <= since.elapsed()
                && !dataflows.was_read_within(view, shard, kept)
                && (views[&view].0.definition.options.has_stages()
                    || dataflows.first_needed(view).is_none())
                && histories.can_spare(view, node.cluster.me())
                && !views.values().any(|(heir, _)| inherits(node, heir, view, shard))
        }));

        // A copy that is still current also stays until its holders can serve in its place. So
        // does a shard with stages, without which all others would be built again.
        let engine = &node.statements.engine(&Caller::Unrestricted);
        let mut checks = Vec::new();
        for (id @ (view, shard), _) in due {
            let has_stages = views[&view].0.definition.options.has_stages();
            let is_current = self.tasks.contains_key(&id)
                || has_stages
                    && stored_progress(&node.store, place_of(view, shard, false)).is_some();
            checks.push(async move {
                let probe = engine.is_built_on_holders(&views[&view].0, shard);
                (!is_current || tokio::time::timeout(PROBE_WAIT_MAX, probe).await == Ok(true))
                    .then_some(id)
            });
        }
        let expired = Vec::from_iter(join_all(checks).await.into_iter().flatten());
        self.tasks.retain(|id, _| !expired.contains(id));
        expired
    }

    /// Starts, wakes or ends the task of a shard.
    fn assign(&mut self, assignment: Assignment, shard: u32) {
        let id = (assignment.view.id, shard);
        if holds(&self.node, &assignment.view, shard) {
            self.left.remove(&id);
        } else {
            // A copy stays current until it goes, because it may have subscribers and readers.
            self.left.entry(id).or_insert_with(Stopwatch::start);
            let can_serve = !assignment.view.definition.options.has_filtered_shards();
            if !(can_serve && assignment.is_switched && self.dataflows.is_built(id.0, shard)) {
                self.tasks.remove(&id);
                return;
            }
        }

        // Even an unchanged assignment wakes the task, because its partitions may have moved. A
        // task that has panicked is replaced.
        if let Some(task) = self.tasks.get(&id).filter(|task| !task.is_closed()) {
            task.send_replace(assignment);
            return;
        }
        let (task, assignments) = watch::channel(assignment);
        let upkeep = CopyUpkeep::new(Arc::clone(&self.node), Arc::clone(&self.dataflows), shard);
        tokio::spawn(upkeep.run(assignments));
        self.tasks.insert(id, task);
    }
}
