//! Keeps this node's copies of tables and dataflows current, so that reads find little left to do.
//!
//! The first node whose copy has caught up makes a new generation the current one. A read on
//! another node then waits for that node's copy.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_core::ids::ViewId;
use alluvium_core::meta::MetaCommand;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::view::View;
use alluvium_dataflow::copies::Dataflows;
use tokio::task::JoinHandle;

use super::Node;
use crate::view::dataflow_lag::Lag;

/// The interval at which the logs are checked. The events of one interval share a step.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The interval while there are subscribers, which unlike statements cannot advance a copy.
const SUBSCRIBED_INTERVAL: Duration = Duration::from_millis(2);

/// The pause after a failure. A read does not wait for it, but tries at once.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The interval at which partitions that only other nodes hold are polled.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The time for which a node keeps a shard that has moved away, in case it moves back.
const LEFT_SHARD_KEPT: Duration = Duration::from_secs(60);

/// The last attempt to advance a copy.
struct Attempt {
    task: JoinHandle<()>,
    begun: Stopwatch,
    view: Arc<View>,
}

/// A view and one of its shards. A view without shards has only shard 0.
type CopyId = (ViewId, u32);

/// Maintains the dataflows until the node stops.
pub async fn run(node: Arc<Node>, dataflows: Arc<Dataflows>) {
    let mut attempts: BTreeMap<CopyId, Attempt> = BTreeMap::new();
    let mut left: BTreeMap<CopyId, Stopwatch> = BTreeMap::new();
    while !node.is_stopping() {
        // A copy that is listed before the catalog is read belongs to a view that was in it.
        let (copies, views) = (dataflows.copies(), wanted(&node));
        for (view, is_switched) in views.values() {
            for shard in 0..view.definition.options.sharding.map_or(1, |it| it.shards) {
                let id = (view.id, shard);
                if !node.cluster.shard_holders(view, shard).contains(&node.cluster.me()) {
                    left.entry(id).or_insert_with(Stopwatch::start);
                    attempts.remove(&id);
                    continue;
                }
                left.remove(&id);
                if is_due(&node, &dataflows, (view, shard, *is_switched), attempts.get(&id)) {
                    let view = Arc::clone(view);
                    let task =
                        tokio::spawn(advance(node.clone(), view.clone(), shard, *is_switched));
                    attempts.insert(id, Attempt { task, begun: Stopwatch::start(), view });
                }
            }
        }
        attempts.retain(|(view, _), _| views.contains_key(view));
        left.retain(|(view, _), _| views.contains_key(view));
        // A former process may have left the state of a shard that has no copy in this one.
        let mut gone = Vec::from_iter(
            left.extract_if(.., |_, since| LEFT_SHARD_KEPT <= since.elapsed()).map(|(id, _)| id),
        );
        gone.extend(copies.into_iter().filter(|(view, _)| !views.contains_key(view)));
        for (view, shard) in gone {
            if let Err(error) = dataflows.remove(view, shard).await {
                tracing::warn!(%view, %error, "failed to remove the state of a view");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
        let has_subscribers = dataflows.has_subscribers();
        tokio::time::sleep(if has_subscribers { SUBSCRIBED_INTERVAL } else { CHECK_INTERVAL })
            .await;
    }
    dataflows.stop();
}

/// Returns the tables and the generations of dataflows, each with whether it is built and current.
pub(super) fn wanted(node: &Node) -> BTreeMap<ViewId, (Arc<View>, bool)> {
    let (views, streams) = (node.views.catalog(), node.streams.catalog());
    let tables = streams.values().filter(|stream| stream.definition.schema.is_table());
    let mut all = Vec::from_iter(tables.map(|table| (Arc::new(View::of_table(table)), true)));
    for entry in views.values() {
        all.push((entry.current.clone(), entry.built));
        all.extend(entry.next.iter().map(|next| (next.clone(), false)));
    }
    let dataflows = all.into_iter().filter(|(view, _)| view.definition.options.dataflow);
    dataflows.map(|(view, is_switched)| (view.id, (view, is_switched))).collect()
}

fn is_due(
    node: &Node,
    dataflows: &Dataflows,
    (view, shard, is_switched): (&Arc<View>, u32, bool),
    last: Option<&Attempt>,
) -> bool {
    let Some(last) = last else { return true };
    if !last.task.is_finished() {
        return false;
    }
    let status = dataflows.statuses(view.id).into_iter().find(|(number, _)| *number == shard);
    let (_, status) = status.unwrap_or_default();
    let lag = Lag::of(&node.streams, &status, node.cluster.clock().physical());
    let is_settled = status.is_built && status.error.is_none() && is_switched;
    // A change of the definition may have added an index.
    if is_settled && (lag.events != 0 || last.view != *view) {
        return true;
    }
    (!is_settled || lag.has_remote) && POLL_INTERVAL <= last.begun.elapsed()
}

async fn advance(node: Arc<Node>, view: Arc<View>, shard: u32, is_switched: bool) {
    let (name, engine) = (&view.definition.name, node.statements.engine(&Caller::Unrestricted));
    let mut outcome = engine.maintain(&view, shard).await;
    if outcome.is_ok() && !is_switched && view.definition.options.sharding.is_some() {
        outcome = engine.build_shards(&view).await;
    }
    if let Err(error) = outcome {
        // The message may hold a value of a row, even outside its quotes.
        let kind = error.kind();
        tracing::warn!(view = name, ?kind, "the view cannot advance; system.views shows the cause");
        return tokio::time::sleep(RETRY_DELAY).await;
    }
    if !is_switched {
        let switch = MetaCommand::SwitchView { name: name.clone(), id: view.id };
        if let Err(error) = node.meta.change(switch).await {
            tracing::warn!(view = name, %error, "cannot record that the view has caught up");
        }
    }
}
