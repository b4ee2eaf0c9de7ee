//! Tells the catalog how far this node's views have read the views with stages below them. The
//! shards can then delete the earlier changes of their results.
//!
//! A view adds its node to the [readers](alluvium_core::meta::rounds::Readers) by itself.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::ViewId;
use alluvium_core::meta::MetaCommand;
use alluvium_core::meta::holds::HoldChange;
use alluvium_core::meta::rounds::{RoundChange, RoundId};
use alluvium_dataflow::copies::Dataflows;
use alluvium_dataflow::random_token;

use super::Node;

/// The time between two reports. After a start, the views open their state within it.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Runs until the node stops.
pub async fn run(node: Arc<Node>, dataflows: Arc<Dataflows>) {
    let mut unread = BTreeSet::new();
    while node.pause(REPORT_INTERVAL).await {
        let changes = changes(&node, &dataflows, &mut unread);
        if !changes.is_empty()
            && let Err(error) = report(&node, changes).await
        {
            tracing::warn!(%error, "cannot report how far views have read shards; will retry");
        }
    }
}

/// Returns what the catalog has yet to learn. `unread` has the views that no copy was reading at
/// the last check. One that is being built again reads none for a moment.
fn changes(node: &Node, dataflows: &Dataflows, unread: &mut BTreeSet<ViewId>) -> Vec<RoundChange> {
    let me = node.cluster.me();
    let runs = Arc::clone(&node.cluster.runs().borrow());
    let unread_before = std::mem::take(unread);
    let mut changes = Vec::new();
    for (view, run) in runs.iter() {
        let Some(reported) = run.readers.needs.get(&me) else { continue };
        match dataflows.first_needed(view).map(|needed| needed.min(run.newest())) {
            Some(number) if *reported < number => {
                let after = RoundId { view, run: run.id, number };
                changes.push(RoundChange::Need { node: me, after, token: random_token() });
            }
            Some(_) => {}
            None if unread_before.contains(&view) => changes.push(RoundChange::Release(me, view)),
            None => {
                unread.insert(view);
            }
        }
    }
    changes
}

/// Flushes first, so that a crash takes no view back behind its report.
async fn report(node: &Node, changes: Vec<RoundChange>) -> Result<(), String> {
    let states = node.store.views();
    let flushed = tokio::task::spawn_blocking(move || states.flush()).await;
    flushed.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
    for change in changes {
        let command = MetaCommand::Holds(HoldChange::Rounds(change));
        node.meta.change(command).await.map_err(|error| error.to_string())?;
    }
    Ok(())
}
