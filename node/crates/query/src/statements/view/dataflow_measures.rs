//! Lets a dataflow with a [history](super::dataflow_history) gain aggregates, or change what
//! follows them or its `idle_after`, and keep its state (ADR 0024). A new aggregate covers the
//! retained events.

use std::collections::{BTreeMap, BTreeSet};
use std::slice;
use std::sync::Arc;

use alluvium_core::ids::Offset;
use alluvium_core::lineage::{Edit, Lineage};
use alluvium_core::meta::holds::{Holds, Inputs, Positions};
use alluvium_core::meta::{DataflowHeir, StorePlan};
use alluvium_core::stream::Stream;
use alluvium_core::time::Time;
use alluvium_core::view::{StoredPlan, View, ViewDefinition, ViewOptions};
use alluvium_dataflow::pins::PartitionPin;
use alluvium_dataflow::plan::DataflowPlan;
use alluvium_dataflow::ranges::Pins;
use alluvium_dataflow::temporal::first_time;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{KeptRows, Progress};

use super::measures::late_text;
use super::new_columns;
use crate::context::Context;
use crate::host::Freshness;
use crate::views::dataflow::read::table::RowsTable;
use crate::views::dataflow::stored::{HeirPlan, Predecessor};
use crate::views::{CompiledView, ExplainRow};

/// Returns the replacement that inherits the state of `view`, which compiles to `known`, and
/// notices about its new aggregates. Returns `None` if the rules of
/// [`check_replacement`](super::history::check_replacement) apply instead.
pub(super) async fn inherit(
    context: &Context,
    view: &View,
    known: &CompiledView,
    definition: &ViewDefinition,
) -> Result<Option<(DataflowHeir, Vec<String>)>, SqlError> {
    let (Some(plan), Some(stored)) = (&known.dataflow, &view.plan) else { return Ok(None) };
    let Some(holds) = context.host.view_holds() else { return Ok(None) };
    let may_inherit = differs_only_in_query(&view.definition, definition)
        || only_shortens_idle_after(&view.definition, definition);
    if holds.lost(view.id).is_none() || !may_inherit {
        return Ok(None);
    }

    // Plan the replacement for the events that are left.
    let (streams, views) = context.host.catalogs();
    let pins = context.pin_sources(plan, &Freshness::Linearizable).await?;
    let (starts, since) = retained(context, &holds, plan, &plan.scanned(&pins)).await?;
    let cut = Box::pin(watermarks(context, view, plan, &pins)).await?;
    let predecessor = Predecessor { view, stored: &stored.bytes, plan, starts: &starts, cut: &cut };
    let planned = context.compiler.heir(definition, known, &predecessor, &streams, &views)?;
    let Some(HeirPlan { bytes, measures, lacks_session_ends, over_rows }) = planned else {
        return Ok(None);
    };
    if let Some(query) = over_rows {
        Box::pin(new_columns::check(context, view, plan, query)).await?;
    }

    // An aggregate that was added before keeps its time.
    let name = &definition.name;
    let mut late_measures = BTreeMap::new();
    let mut notices = Vec::new();
    let mut named = BTreeSet::new();
    let sources = Vec::from_iter(measures.iter().map(|it| it.source.map(|source| source as u16)));
    for ((measure, source), index) in measures.iter().zip(&sources).zip(0..=u16::MAX) {
        let inherited = |source: u16| view.lineage.as_ref()?.late_measures.get(&source).copied();
        let since = if measure.is_late { since } else { source.and_then(inherited) };
        let Some(since) = since else { continue };
        late_measures.insert(index, since);
        if measure.is_late && named.insert(&measure.text) {
            notices.push(format!(
                "in view \"{name}\", {} {}; the other columns keep their history",
                measure.text,
                late_text(since)
            ));
        }
    }
    if lacks_session_ends {
        notices.push(format!(
            "view \"{name}\" has not kept the ends of its final sessions, so in one that has lost \
             events to retention, a new aggregate can lack the retained ones too"
        ));
    }

    let edit = Edit::Measures(sources);
    let lineage = Lineage { predecessor: view.id, edit, counts_deleted: false, late_measures };
    let inputs = Inputs::of_state(definition, &streams, &views).version();
    let plan = StorePlan { view: view.id, inputs, plan: StoredPlan { number: 1, bytes } };
    let created_at = context.dataflows()?.wall_time();
    let heir = DataflowHeir { lineage, definition: definition.clone(), created_at, starts, plan };
    Ok(Some((heir, notices)))
}

/// Adds to the explanation of a dataflow's result from when each of its late aggregates counts.
pub(super) fn explain(view: &View, compiled: &CompiledView, rows: &mut [ExplainRow]) {
    let (Some(lineage), Some(plan)) = (&view.lineage, &compiled.dataflow) else { return };
    let Some(result) = rows.get_mut(plan.graph.nodes.len()) else { return };
    // Grouping sets have each call twice if one of them is empty.
    let mut named = BTreeSet::new();
    for (index, since) in &lineage.late_measures {
        let text = plan.heritage.as_ref().and_then(|it| it.measures.get(usize::from(*index)));
        let aggregate = text.map_or("an aggregate", String::as_str);
        if named.insert((aggregate, *since)) {
            result.why += &format!("; {aggregate} was added later, and {}", late_text(*since));
        }
    }
}

/// Returns true if two definitions have other queries, and at most other indexes or another change
/// log.
pub(super) fn differs_only_in_query(former: &ViewDefinition, definition: &ViewDefinition) -> bool {
    former.query != definition.query
        && former.options.idle_after == definition.options.idle_after
        && is_otherwise_alike(former, definition)
}

/// Like [`differs_only_in_query`], for the same query with a first or shorter `idle_after`. With
/// a longer one, a window that the former generation closes before the switch would open again.
fn only_shortens_idle_after(former: &ViewDefinition, definition: &ViewDefinition) -> bool {
    let idle_after =
        |view: &ViewDefinition| view.options.idle_after.unwrap_or(ViewOptions::FOREVER);
    former.query == definition.query
        && idle_after(definition) < idle_after(former)
        && is_otherwise_alike(former, definition)
}

fn is_otherwise_alike(former: &ViewDefinition, definition: &ViewDefinition) -> bool {
    let options = |view: &ViewDefinition| ViewOptions {
        indexes: Vec::new(),
        change_log: None,
        extends: None,
        idle_after: None,
        ..view.options.clone()
    };
    former.dialect == definition.dialect && options(former) == options(definition)
}

/// Returns the first events that retention cannot delete without the catalog's consent, and the
/// append time from which the streams have every event, unless they have all.
async fn retained(
    context: &Context,
    holds: &Holds,
    plan: &DataflowPlan,
    pins: &Pins,
) -> Result<(Positions, Option<Time>), SqlError> {
    let now = context.dataflows()?.wall_time();
    let mut starts = Positions::new();
    let mut since = None;
    for (stream, partitions) in pins.values() {
        if stream.definition.schema.is_table() {
            continue;
        }
        for pin in partitions {
            let start = pin.start.max(holds.released(stream.id, pin.partition).unwrap_or_default());
            let start = start.max(first_replayable(plan, stream, pin));
            starts.entry(stream.id).or_default().0.insert(pin.partition, start);

            // A partition is complete from its first event, or from now on if it has none.
            if start != Offset::ZERO {
                let rest = PartitionPin { start: start.min(pin.end), ..pin.clone() };
                let first = first_time(context, stream, slice::from_ref(&rest)).await?;
                since = since.max(Some(first.unwrap_or(now)));
            }
        }
    }
    Ok((starts, since))
}

/// Returns the first event that the present `idle_after` is known to have judged. A new aggregate
/// would let other earlier ones expire than the old aggregates did.
fn first_replayable(plan: &DataflowPlan, stream: &Stream, pin: &PartitionPin) -> Offset {
    let heritage = plan.heritage.as_ref().filter(|_| stream.definition.event_time.is_some());
    let Some(heritage) = heritage else { return Offset::ZERO };
    if matches!(heritage.kept.rows, KeptRows::Unchanged(_)) {
        return pin.end;
    }
    let start = heritage.starts.get(&stream.id).and_then(|starts| starts.0.get(&pin.partition));
    start.copied().unwrap_or_default()
}

/// Returns the frontiers, watermarks and quarantined rows of a view with a horizon, no earlier than
/// `pins`.
async fn watermarks(
    context: &Context,
    view: &View,
    plan: &Arc<DataflowPlan>,
    pins: &Pins,
) -> Result<Progress, SqlError> {
    if !plan.graph.has_horizon() {
        return Ok(Progress::default());
    }
    // All shards have the same marks after a round.
    let rows = RowsTable::new(Arc::new(view.clone()), Arc::clone(plan));
    let reading =
        context.read_reached(&rows, Box::pin(context.reach(&rows, pins)).await?, pins).await?;
    let Progress { frontiers, marks, quarantined, .. } = reading.progress;
    Ok(Progress { quarantined, frontiers, marks, ..Progress::default() })
}
