//! Completes the growth of the streams whose first partition this node owns (ADR 0032).
//!
//! Every step can be repeated, so the next owner starts over and two may overlap.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::meta::access::caller::Caller;
use alluvium_core::meta::{GrowthPhase, GrowthReport, MetaCommand};
use alluvium_runtime::ingest::streams::ServedStream;
use futures::future::try_join_all;
use tokio::task::JoinHandle;

use crate::node::Node;

/// The interval at which the owner of an unfinished growth is checked, and a failure retried.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The further pause before a table is scanned again for rows that could not move.
const RESCAN_DELAY: Duration = Duration::from_secs(2);

/// Runs until the node stops.
pub async fn run(node: Arc<Node>) {
    let mut catalog = node.views.changes();
    let mut tasks: BTreeMap<_, JoinHandle<()>> = BTreeMap::new();
    while !node.is_stopping() {
        tasks.retain(|_, task| !task.is_finished());
        let mut has_unfinished = false;
        for served in node.streams.all().values() {
            let definition = &served.stream.definition;
            if !definition.is_growing() && !definition.is_unsettled() {
                continue;
            }
            has_unfinished = true;
            if served.partitions[0].owner() == Some(node.cluster.me()) {
                let start = || tokio::spawn(advance(Arc::clone(&node), Arc::clone(served)));
                tasks.entry((served.stream.id, definition.is_growing())).or_insert_with(start);
            }
        }
        tokio::select! {
            () = node.stopping.cancelled() => {}
            Ok(()) = catalog.changed() => {}
            () = tokio::time::sleep(CHECK_INTERVAL), if has_unfinished => {}
        }
    }
    tasks.values().for_each(JoinHandle::abort);
}

/// Makes one attempt at the present phase.
async fn advance(node: Arc<Node>, served: Arc<ServedStream>) {
    let definition = &served.stream.definition;
    let stream = &definition.name;
    let phase = if definition.is_growing() { GrowthPhase::Split } else { GrowthPhase::Settled };
    let Err(error) = complete(&node, &served, phase).await else {
        return tracing::info!(stream, ?phase, "completed a phase of a growth");
    };
    tracing::warn!(stream, ?phase, %error, "cannot complete a phase of a growth; will retry");
    if phase == GrowthPhase::Settled {
        node.pause(RESCAN_DELAY).await;
    }
}

async fn complete(node: &Node, served: &ServedStream, phase: GrowthPhase) -> Result<(), String> {
    let stream = &served.stream;
    let offsets = match phase {
        GrowthPhase::Split => {
            // Writes wait from the first split on, so all partitions must have owners before.
            let ends = Vec::from_iter(served.partitions.iter().map(|partition| partition.end()));
            try_join_all(ends).await.map_err(|error| error.to_string())?;
            node.transactions.split(stream).await.map_err(|error| error.to_string())?
        }
        GrowthPhase::Settled => {
            let engine = node.statements.engine(&Caller::Unrestricted);
            let ends = engine.settle(stream).await.map_err(|error| error.outline())?;
            // The table may have grown again meanwhile, and the report then has no effect.
            ends.0.into_values().take(stream.groups.len()).collect()
        }
    };
    let report = MetaCommand::Growth(GrowthReport { stream: stream.id, phase, offsets });
    node.meta.change(report).await.map(drop).map_err(|error| error.to_string())
}
