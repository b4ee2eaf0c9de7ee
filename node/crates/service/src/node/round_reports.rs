//! Flushes the shards of views with stages, and reports their [rounds](alluvium_core::meta::rounds)
//! to the catalog. The shards can then delete what they have sent in those.

use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_core::meta::MetaCommand;
use alluvium_core::meta::holds::{CopyId, HoldChange};
use alluvium_core::meta::rounds::{RoundChange, RoundId, Runs};

use super::Node;
use super::dataflows::{holds, shard_count};
use crate::view::dataflow_store::{place_of, stored_progress};

/// The time between two checks while some round is not settled.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The time between two flushes, unless a statement waits for one. Each flush writes a file.
const FLUSH_INTERVAL: Duration = Duration::from_secs(5);

/// Runs until the node stops.
pub async fn run(node: Arc<Node>) {
    let mut changes = node.cluster.runs();
    let mut flushed = Stopwatch::start();
    while node.pause(CHECK_INTERVAL).await {
        let runs = Arc::clone(&changes.borrow_and_update());
        if runs.iter().all(|(_, run)| run.settled == run.newest()) {
            tokio::select! {
                () = node.stopping.cancelled() => {}
                _ = changes.changed() => {}
            }
            continue;
        }
        let is_due = FLUSH_INTERVAL <= flushed.elapsed();
        if !is_due && runs.iter().all(|(_, run)| run.awaited <= run.settled) {
            continue;
        }
        let moved = moved_copies(&node, &runs);
        let is_awaited = |(copy, id): &(CopyId, RoundId)| {
            runs.of(id.view).is_some_and(|run| {
                run.flushed.get(copy).copied().unwrap_or(0) < run.awaited
                    && run.awaited <= id.number
            })
        };
        if moved.is_empty() || !is_due && !moved.iter().any(is_awaited) {
            continue;
        }
        if let Err(error) = report(&node, moved).await {
            tracing::warn!(%error, "cannot report the flushed rounds of shards; will retry");
        }
        flushed = Stopwatch::start();
    }
}

/// Returns the stored round of each copy that is beyond its last report.
fn moved_copies(node: &Node, runs: &Runs) -> Vec<(CopyId, RoundId)> {
    let mut moved = Vec::new();
    for (view, run) in runs.iter().filter(|(_, run)| run.settled < run.newest()) {
        let Some(served) = node.views.generation(view) else { continue };
        for shard in
            (0..shard_count(&served.view)).filter(|shard| holds(node, &served.view, *shard))
        {
            let copy = CopyId { node: node.cluster.me(), shard };
            let reported = run.flushed.get(&copy).copied().unwrap_or(0);
            let position = stored_progress(&node.store, place_of(view, shard, false))
                .and_then(|progress| progress.round);
            if let Some(position) = position.filter(|at| at.run == run.id && reported < at.round) {
                moved.push((copy, RoundId { view, run: run.id, number: position.round }));
            }
        }
    }
    moved
}

async fn report(node: &Node, copies: Vec<(CopyId, RoundId)>) -> Result<(), String> {
    let states = node.store.views();
    let flushed = tokio::task::spawn_blocking(move || states.flush()).await;
    flushed.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
    let command = MetaCommand::Holds(HoldChange::Rounds(RoundChange::Flushed(copies)));
    node.meta.change(command).await.map(drop).map_err(|error| error.to_string())
}
