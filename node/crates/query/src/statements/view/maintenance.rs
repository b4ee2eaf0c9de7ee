//! Decides how a new view is maintained, where its own query does not tell.

use std::collections::BTreeSet;
use std::sync::Arc;

use alluvium_core::ids::ViewId;
use alluvium_core::meta::holds::Inputs;
use alluvium_core::meta::version::{
    ClusterVersionTooLow, DATAFLOW_HISTORY, NEWEST_VERSION, SHARED_STATE, TIME_IN_VIEWS,
};
use alluvium_core::stream::StreamCatalog;
use alluvium_core::time::Time;
use alluvium_core::view::{View, ViewCatalog, ViewDefinition};
use alluvium_dataflow::bound::StateBound;
use alluvium_sql::error::SqlError;

use super::layers::Layers;
use crate::context::Context;
use crate::views::compile::{CompiledView, ReferencedView};
use crate::views::dataflow::{clock, is_beyond_version_10, temporal};
use crate::views::explain::fold_bound;

/// Compiles the definition of a new view.
///
/// A materialized view that reads events only through plain views becomes a dataflow. The compiler
/// does not decide that, because the views of this kind that exist already have no state.
pub(super) fn compile(
    context: &Context,
    definition: &ViewDefinition,
    streams: &StreamCatalog,
    views: &ViewCatalog,
    notices: &mut Vec<String>,
) -> Result<Arc<CompiledView>, SqlError> {
    let layers = Layers { context, streams, views, asks_for_dataflow: definition.options.dataflow };
    let compile = |definition: &ViewDefinition| {
        let compiled = layers.compile(definition)?;
        check_cluster_version(context, definition, &compiled, views)?;
        Ok::<_, SqlError>(compiled)
    };
    let mut as_dataflow = definition.clone();
    as_dataflow.options.dataflow = true;

    let compiled = compile(definition).or_else(|error| {
        // These options need state, which a view over plain views has only as a dataflow.
        let mut bare = definition.clone();
        bare.options.retention = None;
        bare.options.idle_after = None;
        let becomes_dataflow = bare != *definition
            && compile(&bare).is_ok_and(|compiled| scans_at_each_read(&bare, &compiled, views));
        if becomes_dataflow { compile(&as_dataflow) } else { Err(error) }
    })?;

    // Indexes and a change log need stored rows.
    let has_rows = definition.options.needs_rows();
    if has_rows
        && compiled.dataflow.is_none()
        && context.rows_companion(&on_trial(definition, &compiled), streams, views).is_err()
    {
        return compile(&as_dataflow);
    }
    if !scans_at_each_read(definition, &compiled, views) {
        return Ok(compiled);
    }
    Ok(compile(&as_dataflow).unwrap_or_else(|error| {
        notices.push(format!(
            "view \"{}\" stores nothing, and reads the events below its plain views each time, \
             because it cannot be maintained: {error}",
            definition.name
        ));
        compiled
    }))
}

/// Returns true if a new view or a replacement gets the operators of cluster version 11.
///
/// A dataflow keeps its operators if its query stays, or if an heir may need its state.
pub(super) fn uses_new_plan(
    context: &Context,
    definition: &ViewDefinition,
    views: &ViewCatalog,
) -> bool {
    let has_history =
        |view: &View| context.host.view_holds().is_some_and(|holds| holds.lost(view.id).is_some());
    let former = views.get(&definition.name).map(|entry| &*entry.current);
    match former.filter(|view| view.definition.options.dataflow) {
        Some(view) if view.definition.query == definition.query || has_history(view) => {
            view.definition.options.divides_windows
        }
        Some(_) | None => SHARED_STATE <= context.host.cluster_version(),
    }
}

/// Returns a view that is not in the catalog yet, so that its companions can be tried.
pub(super) fn on_trial(
    definition: &ViewDefinition,
    compiled: &Arc<CompiledView>,
) -> ReferencedView {
    let definition = definition.clone();
    let view = View {
        id: ViewId(0),
        definition,
        created_at: Time::default(),
        lineage: None,
        alias: None,
        plan: None,
    };
    ReferencedView { view: Arc::new(view), compiled: Arc::clone(compiled) }
}

/// Returns true for a materialized view that stores nothing and scans events. [`compile`] returns
/// such a view only if it cannot be a dataflow.
pub(super) fn scans_at_each_read(
    definition: &ViewDefinition,
    compiled: &CompiledView,
    views: &ViewCatalog,
) -> bool {
    let has_state = compiled.maintained.is_some() || compiled.dataflow.is_some();
    definition.materialized && !has_state && scans_events(&compiled.reads, views)
}

/// Returns a notice for each view with a retention whose dropped rows a materialized view loses.
pub(super) fn retention_notices(
    definition: &ViewDefinition,
    compiled: &CompiledView,
    views: &ViewCatalog,
) -> Vec<String> {
    let mut notices = Vec::new();
    if !definition.materialized || compiled.dataflow.iter().any(|plan| !plan.is_layered()) {
        return notices;
    }
    for name in below(&compiled.reads, views, |view| !view.has_state()) {
        if views.get(name).is_some_and(|it| it.current.definition.options.retention.is_some()) {
            notices.push(format!(
                "view \"{}\" shows only the rows that \"{name}\" retains, and loses those \
                 that its retention drops",
                definition.name
            ));
        }
    }
    notices
}

/// Returns the warning for a view whose groups or rows stay for ever, while its events expire.
pub(super) fn outgrowth_notice(name: &str, compiled: &CompiledView) -> Option<String> {
    let (kept, bound, streams) = match (&compiled.maintained, &compiled.dataflow) {
        (Some(fold), _) => {
            ("group", fold_bound(&fold.definition), std::slice::from_ref(&fold.stream))
        }
        (None, Some(plan)) if plan.growth_notice(name).is_none() => {
            ("row", (*plan.bounds.last()?)?, plan.streams.as_slice())
        }
        (None, _) => return None,
    };
    let stream = streams.iter().find(|stream| stream.definition.retention.is_some())?;
    (bound == StateBound::Nothing).then(|| {
        format!(
            "view \"{name}\" keeps each {kept} for ever, and so can outgrow \"{}\": if its keys or \
             values are ever new, give it a window of the event time and a retention",
            stream.definition.name
        )
    })
}

/// Returns the warning for a dataflow that got a horizon without any delay from `EMIT FINAL`.
pub(super) fn disorder_notice(view: &ViewDefinition, compiled: &CompiledView) -> Option<String> {
    let options = &view.options;
    let has_no_delay = options.horizon_delay()?.is_zero() && options.lateness.is_zero();
    (has_no_delay && options.final_after.is_none() && compiled.dataflow.is_some()).then(|| {
        format!(
            "view \"{}\" ignores each event that comes out of order in its partition, even within \
             an open window: set final_after to the delay that events may have",
            view.name
        )
    })
}

/// Returns true if reading these relations scans a stream or table, and not only stored views.
fn scans_events(reads: &[String], views: &ViewCatalog) -> bool {
    below(reads, views, |view| !view.has_state()).iter().any(|name| !views.contains_key(*name))
}

/// Returns some relations, and all that they read through the views that `passes` accepts.
fn below<'a>(
    reads: &'a [String],
    views: &'a ViewCatalog,
    passes: impl Fn(&ViewDefinition) -> bool,
) -> BTreeSet<&'a String> {
    let mut found = BTreeSet::new();
    let mut open = Vec::from_iter(reads);
    while let Some(name) = open.pop() {
        let view = views.get(name).map(|entry| &entry.current.definition);
        if found.insert(name) {
            open.extend(view.filter(|view| passes(view)).into_iter().flat_map(|view| &view.reads));
        }
    }
    found
}

/// Warns that an older release may be unable to plan a new view. Each node plans the query itself,
/// and only that release knows all the SQL that it lacks.
pub(super) fn older_release_notice(context: &Context, name: &str) -> Option<String> {
    let spoken = context.host.cluster_version();
    (spoken < NEWEST_VERSION).then(|| {
        format!(
            "the cluster version is still {spoken}, and nodes of the older release cannot serve \
             view \"{name}\" if its query has SQL that they lack: read the view through such a node, \
             or finish the upgrade"
        )
    })
}

/// Refuses to put `now()` or a retention into a dataflow while some node may be unable to maintain
/// it.
fn check_cluster_version(
    context: &Context,
    definition: &ViewDefinition,
    compiled: &CompiledView,
    views: &ViewCatalog,
) -> Result<(), SqlError> {
    let spoken = context.host.cluster_version();
    if TIME_IN_VIEWS.max(DATAFLOW_HISTORY) <= spoken {
        return Ok(());
    }
    if temporal::is_in(compiled.plan.query())? {
        let what = "FOR SYSTEM_TIME AS OF";
        let too_low = ClusterVersionTooLow { what, needed: TIME_IN_VIEWS, spoken };
        return Err(SqlError::unavailable(too_low));
    }
    if compiled.dataflow.is_some() && is_beyond_version_10(compiled.plan.query())? {
        let what = "this aggregate or series in a materialized view";
        let too_low = ClusterVersionTooLow { what, needed: DATAFLOW_HISTORY, spoken };
        return Err(SqlError::unavailable(too_low));
    }
    // A dataflow contains the views that it reads, so replacing one of those counts too.
    let definitions = views.values().map(|entry| &entry.current.definition);
    let mut dataflows = definitions.filter(|view| view.options.dataflow);
    let is_inlined =
        dataflows.any(|view| below(&view.reads, views, |_| true).contains(&definition.name));
    let streams = context.host.catalog();
    let inputs = Inputs::of(&compiled.reads, &streams, views);
    let expires = inputs.streams.iter().any(|stream| stream.definition.expires());
    if expires && (is_inlined || compiled.dataflow.is_some()) {
        let what = "a dataflow over a stream with a retention";
        let too_low = ClusterVersionTooLow { what, needed: DATAFLOW_HISTORY, spoken };
        return Err(SqlError::unsupported(too_low.to_string()));
    }
    let reads_time = compiled.dataflow.as_ref().is_some_and(|plan| plan.graph.reads_time());
    if reads_time || is_inlined && clock::is_read_by(compiled.plan.query())? {
        let what = "now() in a materialized view";
        let too_low = ClusterVersionTooLow { what, needed: TIME_IN_VIEWS, spoken };
        return Err(SqlError::unavailable(too_low));
    }
    Ok(())
}
