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
use alluvium_query::host::copies::Dataflows;
use tokio::task::JoinHandle;

use super::Node;
use crate::view::dataflow_lag::Lag;

/// The interval at which the logs are checked. The events of one interval share a step.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The pause after a failure. A read does not wait for it, but tries at once.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The interval at which partitions that only other nodes hold are polled.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The last attempt to advance a copy.
struct Attempt {
    task: JoinHandle<()>,
    begun: Stopwatch,
    view: Arc<View>,
}

/// Maintains the dataflows until the node stops.
pub async fn run(node: Arc<Node>, dataflows: Arc<Dataflows>) {
    let mut attempts: BTreeMap<ViewId, Attempt> = BTreeMap::new();
    while !node.is_stopping() {
        // A copy that is listed before the catalog is read belongs to a view that was in it.
        let (copies, catalog) = (dataflows.views(), node.views.catalog());
        let streams = node.streams.catalog();
        let tables = streams.values().filter(|stream| stream.definition.schema.is_table());
        let tables: Vec<_> = tables.map(|table| Arc::new(View::of_table(table))).collect();
        let mut wanted: BTreeMap<_, _> =
            tables.iter().map(|rows| (rows.id, (rows, true))).collect();
        for entry in catalog.values() {
            wanted.insert(entry.current.id, (&entry.current, entry.built));
            wanted.extend(entry.next.iter().map(|next| (next.id, (next, false))));
        }
        wanted.retain(|_, (view, _)| view.definition.options.dataflow);
        for (id, (view, is_switched)) in &wanted {
            if is_due(&node, &dataflows, (view, *is_switched), attempts.get(id)) {
                let task = tokio::spawn(advance(node.clone(), Arc::clone(view), *is_switched));
                attempts.insert(
                    *id,
                    Attempt { task, begun: Stopwatch::start(), view: Arc::clone(view) },
                );
            }
        }
        attempts.retain(|id, _| wanted.contains_key(id));
        for view in copies.into_iter().filter(|id| !wanted.contains_key(id)) {
            if let Err(error) = dataflows.remove(view).await {
                tracing::warn!(%view, %error, "failed to remove the state of a view");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    dataflows.stop();
}

fn is_due(
    node: &Node,
    dataflows: &Dataflows,
    (view, is_switched): (&Arc<View>, bool),
    last: Option<&Attempt>,
) -> bool {
    let Some(last) = last else { return true };
    if !last.task.is_finished() {
        return false;
    }
    let status = dataflows.status(view.id);
    let lag = Lag::of(&node.streams, &status.progress);
    let is_settled = status.is_built && status.error.is_none() && is_switched;
    // A change of the definition may have added an index.
    if is_settled && (lag.events != 0 || last.view != *view) {
        return true;
    }
    (!is_settled || lag.has_remote) && POLL_INTERVAL <= last.begun.elapsed()
}

async fn advance(node: Arc<Node>, view: Arc<View>, is_switched: bool) {
    let name = &view.definition.name;
    if let Err(error) = node.statements.engine(&Caller::Unrestricted).maintain(&view).await {
        tracing::warn!(view = name, %error, "the view cannot advance");
        return tokio::time::sleep(RETRY_DELAY).await;
    }
    if !is_switched {
        let switch = MetaCommand::SwitchView { name: name.clone(), id: view.id };
        if let Err(error) = node.meta.change(switch).await {
            tracing::warn!(view = name, %error, "cannot record that the view has caught up");
        }
    }
}
