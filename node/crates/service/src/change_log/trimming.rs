//! Deletes the start of a change log, up to the snapshot that its oldest kept step needs.

use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_core::ids::{Offset, ViewId};
use alluvium_core::stream::Stream;
use alluvium_query::SqlError;
use alluvium_query::change_records::Step;
use tokio::sync::watch;

use super::{PARTITION, engine, view_of};
use crate::node::Node;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The number of rounds within the time for which steps are kept.
const ROUNDS_PER_HISTORY: u32 = 4;

/// Trims a log that this node owns, whose writer has reached `last`.
pub(super) async fn run(node: &Node, stream: &Arc<Stream>, last: &watch::Sender<Option<Step>>) {
    let mut start = Offset::ZERO;
    let mut previous: Option<Stopwatch> = None;
    let mut steps = last.subscribe();
    while node.pause(CHECK_INTERVAL).await {
        // A log without a newer snapshot is not read, so that its partition can hibernate.
        let has_newer = |step: &Step| start < step.mark.first_needed();
        let found = steps.wait_for(|step| step.as_ref().is_some_and(has_newer));
        let Ok(Some(step)) = found.await.map(|step| step.clone()) else { return };
        let view = view_of(node, &stream.definition.name);
        let Some(log) = view.and_then(|view| view.definition.options.change_log) else { continue };

        let keep = step.mark.time_to_keep(start, log.history);
        if previous.as_ref().is_some_and(|round| round.elapsed() < keep / ROUNDS_PER_HISTORY) {
            continue;
        }
        match round(node, stream, &step, log.history).await {
            Ok(found) => {
                start = found;
                previous = Some(Stopwatch::start());
            }
            Err(error) => tracing::debug!(%error, "cannot trim a change log; will retry"),
        }
    }
}

/// Proposes a later start if one is due, and returns the present one.
async fn round(
    node: &Node,
    stream: &Arc<Stream>,
    last: &Step,
    history: Duration,
) -> Result<Offset, SqlError> {
    let engine = engine(node);
    let start = engine.pin_log(stream, None).await?.offsets().start;
    let now = node.cluster.clock().for_expiry();
    let now = now.ok_or_else(|| SqlError::unavailable("the cluster's time is unknown"))?;
    let oldest = now.before(last.mark.time_to_keep(start, history));
    let step = engine.pin_log(stream, Some(oldest)).await?.last_step().await?;
    if let Some(needed) = step.map(|step| step.mark.first_needed()).filter(|it| start < *it) {
        // No temporal join reads a change log, so no view had to be checked.
        engine.host().trim(stream, PARTITION, needed, ViewId(0)).await?;
    }
    Ok(start)
}
