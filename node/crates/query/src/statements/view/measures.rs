//! Lets a fold with a [history](super::history) change its aggregates, and keep the state of those
//! that stay (ADR 0022). A new aggregate covers the events that the stream retains.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::lineage::{Edit, Lineage};
use alluvium_core::meta::split_table_name;
use alluvium_core::meta::version::INHERITED_STATE;
use alluvium_core::time::Time;
use alluvium_core::view::{View, ViewDefinition};
use alluvium_formats::columns::{APPENDED_AT, PARTITION};
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::Statement;
use alluvium_sql::parser::parameters::Placeholders;
use alluvium_sql::parser::view::HistoryLoss;
use alluvium_views::plan::Maintained;
use arrow::array::AsArray;
use arrow::compute::cast;
use arrow::datatypes::{DataType, TimeUnit, TimestampMicrosecondType};

use super::{history, maintenance};
use crate::context::Context;
use crate::host::Freshness;
use crate::views::explain::collection_text;
use crate::views::{CompiledView, ExplainRow};

/// The start of the rows of `EXPLAIN VIEW` for aggregates. Those of the fold come first.
const AGGREGATE: &str = "aggregate ";

/// Compiles a replacement that would be a dataflow as a fold, if it can then keep the history of
/// the fold that it replaces. A dataflow cannot take over that state.
pub(super) async fn stay_fold(
    context: &Context,
    definition: &ViewDefinition,
) -> Result<Option<Arc<CompiledView>>, SqlError> {
    let (streams, views) = context.host.catalogs();
    let Some(view) = views.get(&definition.name).map(|entry| &entry.current) else {
        return Ok(None);
    };
    if view.definition.folds.is_none()
        || context.host.cluster_version() < INHERITED_STATE
        || view.definition.options.emit_final_after != definition.options.emit_final_after
    {
        return Ok(None);
    }

    let as_fold = ViewDefinition { folds: view.definition.folds, ..definition.clone() };
    let Ok(fold) = maintenance::compile(context, &as_fold, &streams, &views, &mut Vec::new())
    else {
        return Ok(None);
    };
    let known = context.compiler.compiled(view, &streams, &views)?;
    let (Some(former), Some(part)) = (&known.maintained, &fold.maintained) else { return Ok(None) };
    let keeps_some =
        former.measures.is_empty() || former.measures.iter().any(|it| part.measures.contains(it));
    let inherits = former.grouping == part.grouping
        && keeps_some
        && (view.definition.dialect == definition.dialect || known.state() == fold.state())
        && !history::has_all_events(context, view, &known).await?;
    Ok(inherits.then_some(fold))
}

/// Returns the lineage of a replacement that inherits the state of `view`, which compiles to
/// `known`, and notices about the aggregates that differ. Returns `None` if the rules of
/// [`history::check_replacement`] apply instead.
pub(super) async fn inherit(
    context: &Context,
    view: &View,
    known: &CompiledView,
    definition: &ViewDefinition,
    compiled: &CompiledView,
    loss: HistoryLoss,
) -> Result<Option<(Lineage, Vec<String>)>, SqlError> {
    let (Some(former), Some(part)) = (&known.maintained, &compiled.maintained) else {
        return Ok(None);
    };
    if context.host.cluster_version() < INHERITED_STATE || view.definition == *definition {
        return Ok(None);
    }

    // State that is the same is simply copied, unless it has a lineage to pass on.
    let is_same = known.state() == compiled.state();
    let is_convertible =
        view.definition.dialect == definition.dialect && former.grouping == part.grouping;
    let may_inherit = if is_same { view.lineage.is_some() } else { is_convertible };
    if !may_inherit || !is_same && history::has_all_events(context, view, known).await? {
        return Ok(None);
    }

    // The history of an aggregate that goes is lost, which needs consent.
    let source_of = |measure: &u64| former.measures.iter().position(|it| it == measure);
    let sources = part.measures.iter().map(|it| u16::try_from(source_of(it)?).ok());
    let sources = Vec::from_iter(sources);
    let columns = aggregate_texts(known).into_iter().zip(&former.measures);
    let dropped = Vec::from_iter(columns.filter(|(_, measure)| !part.measures.contains(measure)));
    let keeps_none = sources.iter().all(Option::is_none);
    if !dropped.is_empty() && (loss == HistoryLoss::Refused || keeps_none) {
        return Ok(None);
    }
    let name = &definition.name;
    let mut notices = Vec::from_iter(dropped.iter().map(|(column, _)| {
        format!("view \"{name}\" loses {column} and its history; the other columns keep theirs")
    }));

    let since = if sources.contains(&None) { complete_since(context, part).await? } else { None };
    let mut late_measures = BTreeMap::new();
    for ((source, column), index) in sources.iter().zip(aggregate_texts(compiled)).zip(0..=u16::MAX)
    {
        if source.is_none() && part.definition.aggregates[usize::from(index)].collector.is_some() {
            notices.push(format!("in view \"{name}\", {column} {}", collection_text()));
        }
        let inherited = |source: u16| view.lineage.as_ref()?.late_measures.get(&source).copied();
        let Some(since) = source.map_or(since, inherited) else { continue };
        late_measures.insert(index, since);
        if source.is_none() {
            notices.push(format!(
                "in view \"{name}\", {column} {}; the other columns keep their history",
                late_text(since)
            ));
        }
    }
    let lineage = Lineage {
        predecessor: view.id,
        edit: Edit::Measures(sources),
        counts_deleted: view.lineage.as_ref().is_some_and(|it| it.counts_deleted),
        late_measures,
    };
    Ok(Some((lineage, notices)))
}

/// Adds to the explanation of a fold from when each of its late aggregates counts.
pub(super) fn explain(view: &View, rows: &mut [ExplainRow]) {
    let Some(lineage) = &view.lineage else { return };
    let aggregates = rows.iter_mut().filter(|row| row.operator.starts_with(AGGREGATE));
    for (row, index) in aggregates.zip(0..=u16::MAX) {
        if let Some(since) = lineage.late_measures.get(&index) {
            row.why += &format!("; it was added later, and {}", late_text(*since));
        }
    }
}

/// Returns the aggregates of a view as a user would write them.
fn aggregate_texts(view: &CompiledView) -> Vec<&str> {
    view.explanation.iter().filter_map(|row| row.operator.strip_prefix(AGGREGATE)).collect()
}

pub(super) fn late_text(since: Time) -> String {
    let time = chrono::DateTime::from_timestamp_micros(since.0).unwrap_or_default();
    format!("counts from {time}: retention had deleted some events that were appended earlier")
}

/// Returns the append time from which the stream has every event, unless it has all.
async fn complete_since(context: &Context, part: &Maintained) -> Result<Option<Time>, SqlError> {
    let pins = context.host.pin(&part.stream, &Freshness::Linearizable).await?;
    let incomplete = pins.iter().filter(|pin| pin.start.0 != 0);
    let incomplete = Vec::from_iter(incomplete.map(|pin| pin.partition.0.to_string()));
    if incomplete.is_empty() {
        return Ok(None);
    }

    // A partition is complete from its first event, or from now on if it has none.
    let (schema, stream) = split_table_name(&part.stream.definition.name);
    let sql = format!(
        "SELECT CASE WHEN count(*) = {} THEN max(earliest) ELSE now() END FROM (SELECT \
         min({APPENDED_AT}) AS earliest FROM \"{schema}\".\"{stream}\" WHERE {PARTITION} IN ({}) \
         GROUP BY {PARTITION}) AS retained",
        incomplete.len(),
        incomplete.join(", ")
    );
    let Statement::Read(read) = context.parse(&sql, Placeholders::Values(&[]))? else {
        return Err(SqlError::internal("the query for the first events is no query"));
    };
    let result = Box::pin(context.read(read, &Freshness::Linearizable, None)).await?;
    let batches = result.collect().await?;
    let batch = batches.iter().find(|batch| batch.num_rows() != 0);
    let batch = batch.ok_or_else(|| SqlError::internal("an aggregate has returned no row"))?;
    let times = cast(batch.column(0), &DataType::Timestamp(TimeUnit::Microsecond, None))?;
    Ok(Some(Time(times.as_primitive::<TimestampMicrosecondType>().value(0))))
}
