//! Keeps compaction from deleting rows that the events of a temporal join have met.
//!
//! A view with such a join can then always be built again from the events that remain, with the
//! same result. So a new node, `REBUILD VIEW` and `AUDIT VIEW` need no rules of their own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use alluvium_core::ids::{StreamId, ViewId};
use alluvium_core::stream::Stream;
use alluvium_core::time::Time;
use alluvium_dataflow::host::DataflowHost;
use alluvium_dataflow::plan::DataflowPlan;
use alluvium_dataflow::temporal::first_time;
use alluvium_sql::error::SqlError;

use crate::context::Context;

/// Checks that no view needs the rows that `table` had before `time`, and then returns the newest
/// generation that it has checked. The catalog refuses the compaction on behalf of later ones.
pub(super) async fn allow_compaction(
    context: &Context,
    table: &Stream,
    time: Time,
) -> Result<Option<ViewId>, SqlError> {
    context.host.catch_up().await?;
    let views = context.host.views();
    let generations = views.values().flat_map(|entry| entry.next.iter().chain([&entry.current]));
    let newest = generations.map(|view| view.id).max().unwrap_or_default();
    let is_needed = need_rows_before(context, table, time).await?;
    Ok((!is_needed).then_some(newest))
}

/// Returns true if some view joins `table` with an event from `time` or before that still exists.
async fn need_rows_before(context: &Context, table: &Stream, time: Time) -> Result<bool, SqlError> {
    let streams = joined_streams(context, table.id);
    if streams.is_empty() {
        return Ok(false);
    }

    // Once the time is closed, no such event can follow.
    let pins = context.pin_closed(&streams, time).await?;
    for (stream, partitions) in pins.values() {
        if first_time(context, stream, partitions).await?.is_some_and(|first| first <= time) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns a notice for each table that a new view keeps from being compacted for good.
pub(crate) fn notices(plan: &DataflowPlan) -> BTreeSet<String> {
    let mut notices = BTreeSet::new();
    for join in plan.temporal_joins() {
        for stream in join.streams.iter().filter(|stream| stream.definition.retention.is_none()) {
            notices.insert(format!(
                "the log of \"{}\" now keeps replaced and deleted rows for as long as \"{}\" keeps \
                 earlier events; give that stream a retention to bound it",
                join.table.definition.name, stream.definition.name
            ));
        }
    }
    notices
}

/// Returns the streams whose events some generation of a view joins with a table.
pub(crate) fn joined_streams(context: &Context, table: StreamId) -> Vec<Arc<Stream>> {
    let (streams, views) = context.host.catalogs();
    let generations = views.values().flat_map(|entry| entry.next.iter().chain([&entry.current]));
    let mut found = BTreeMap::new();
    for view in generations.filter(|view| view.definition.options.dataflow) {
        // A view that does not compile must not stop the compaction of every table.
        let Ok(compiled) = context.compiler.compiled(view, &streams, &views) else { continue };
        let Some(plan) = &compiled.dataflow else { continue };
        for join in plan.temporal_joins().into_iter().filter(|join| join.table.id == table) {
            found.extend(join.streams.into_iter().map(|stream| (stream.id, stream)));
        }
    }
    found.into_values().collect()
}
