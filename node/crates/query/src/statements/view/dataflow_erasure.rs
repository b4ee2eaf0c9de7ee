//! Plans how the dataflows that have a [history](super::dataflow_history) follow a `DELETE`
//! (ADR 0023).
//!
//! The events may be gone, so the condition itself must name the erased keys, with `=` or `IN`. A
//! dataflow loses the rows with those keys if it can find them. Otherwise it goes on counting the
//! deleted events, provided that it keeps none of the deleted values.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use alluvium_base::crypto::sha256;
use alluvium_core::ids::{StreamId, ViewId};
use alluvium_core::lineage::{ERASED_KEYS_MAX, KeyHash};
use alluvium_core::meta::erasures::{Erasure as ViewErasure, KeyColumns};
use alluvium_core::schema::DeletedEvents;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_core::view::View;
use alluvium_dataflow::maintainer::frontiers;
use alluvium_dataflow::plan::DataflowPlan;
use alluvium_formats::columns::scan_schema;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{Obstacle, Operator, conform, key_hashes, nullable};
use arrow::array::{Array, ArrayRef, AsArray, UInt64Array, new_null_array};
use arrow::compute::{cast, filter, take};
use arrow::datatypes::{DataType, SchemaRef};

use super::erasure::{Condition, Erasure, refusal};
use crate::context::Context;
use crate::host::Freshness;

/// The effect of a `DELETE` on the dataflows with a history.
#[derive(Default)]
pub(crate) struct Plan {
    /// What each does to its state.
    pub erasures: BTreeMap<ViewId, ViewErasure>,
    /// What becomes of each.
    pub notices: Vec<String>,
}

/// What one dataflow does with its sources of the stream.
#[derive(Default)]
struct Effect {
    /// Those that lose the rows with the erased keys.
    erased: KeyColumns,
    /// True if a deduplication must read all events of those again.
    rereads: bool,
    /// The other streams whose sources are among those, because of a union.
    united: BTreeSet<String>,
    /// If some go on counting the deleted events, the columns that those read.
    counted: Option<BTreeSet<String>>,
}

/// Plans a `DELETE` that has `found` these events, or refuses it. `must_follow` is true if it
/// changes the stream or its folds, so that no dataflow may be left out.
pub(crate) async fn plan(
    context: &Context,
    stream: &Stream,
    statement: &Erasure,
    found: &DeletedEvents,
    must_follow: bool,
) -> Result<Plan, SqlError> {
    let mut plan = Plan::default();
    let (streams, views) = context.host.catalogs();
    let Some(holds) = context.host.view_holds() else { return Ok(plan) };
    let dataflows = holds.irreplaceable_over(stream.id, &views);
    if dataflows.is_empty() {
        return Ok(plan);
    }
    let condition = statement.condition(context, stream);
    let keys = condition.as_ref().map(|it| erased_keys(stream, it)).transpose()?.flatten();
    let now = context.dataflows()?.wall_time().0.unsigned_abs();

    for view in dataflows {
        // Find out what the view can do.
        let name = &view.definition.name;
        let dataflow = context.dataflow_of(view)?;
        let renewed = holds.renewed_below(view, stream.id, &streams, &views);
        let effect = if !statement.has_condition() {
            Err("includes events that retention has deleted".to_owned())
        } else if let Some(below) = renewed.filter(|_| must_follow) {
            Err(format!("contains view \"{}\", which DELETE replaces", below.definition.name))
        } else {
            effect_on(&dataflow, stream.id, condition.as_ref(), keys.is_some())
                .map_err(str::to_owned)
        };

        // The history may have rows to erase even if the statement has found no event.
        let effect =
            effect.map_err(|obstacle| refusal(name, &format!("view \"{name}\" {obstacle}")))?;
        plan.notices.extend(effect.notices(name));
        if !must_follow && effect.erased.is_empty() {
            continue;
        }

        // Some copy must have read the events that leave a trace, before they are hidden.
        let mut counted = Frontier::default();
        let moves_watermarks = dataflow.graph.has_horizon();
        if (effect.counted.is_some() || effect.rereads || moves_watermarks) && !found.is_empty() {
            Box::pin(catch_up(context, view, &dataflow)).await?;
            counted.0.extend(stream.partitions().map(|(it, _)| (it, found.of(it).end())));
        }
        let newest = holds.history(view.id).map_or(0, |history| history.erasures.newest);
        let erasure = ViewErasure {
            id: now.max(newest + 1),
            stream: stream.id,
            cut: if effect.rereads { Frontier::default() } else { statement.cut.clone() },
            counted,
            keys: keys.clone().filter(|_| !effect.erased.is_empty()).unwrap_or_default(),
            sources: effect.erased,
        };
        plan.erasures.insert(view.id, erasure);
    }
    if ERASED_KEYS_MAX < plan.erasures.values().map(|erasure| erasure.keys.len()).sum::<usize>() {
        return Err(too_many_keys());
    }
    Ok(plan)
}

/// Decides what a dataflow does. `has_keys` is true if the condition names the erased keys.
fn effect_on(
    plan: &DataflowPlan,
    stream: StreamId,
    condition: Option<&Condition>,
    has_keys: bool,
) -> Result<Effect, Obstacle> {
    let mut sources = sources_of(plan);
    sources.retain(|(source, _)| plan.streams[plan.scans[*source].stream].id == stream);

    // First choice: the sources that have all columns of the condition lose their rows.
    let mut effect = Effect::default();
    if let Some(condition) = condition.filter(|_| has_keys) {
        for (source, schema) in &sources {
            effect.erased.extend(key_columns(condition, schema).map(|keys| (*source as u16, keys)));
        }
        if plan.graph.check_erasing(&effect.erased).is_err() {
            effect.add_united(plan, condition);
        }
    }
    let erasing = plan.graph.check_erasing(&effect.erased);
    match erasing {
        Ok(rereads) => effect.rereads = rereads,
        Err(_) => effect = Effect::default(),
    }

    // The others go on counting.
    for (source, schema) in sources {
        if effect.erased.contains_key(&(source as u16)) {
            continue;
        }
        let checked = plan.graph.check_counting(source, &columns_read(condition, schema));
        checked.map_err(|own| erasing.err().unwrap_or(own))?;
        let names = schema.fields().iter().map(|field| field.name().clone());
        effect.counted.get_or_insert_default().extend(names);
    }
    Ok(effect)
}

/// Returns the number and the columns of each source.
fn sources_of(plan: &DataflowPlan) -> Vec<(usize, &SchemaRef)> {
    let sources = plan.graph.nodes.iter().filter_map(|node| {
        let Operator::Source(source) = &node.operator else { return None };
        Some((*source, &node.schema))
    });
    sources.collect()
}

/// Returns the columns of a source that have the names of those of a condition.
fn key_columns(condition: &Condition, source: &SchemaRef) -> Option<Vec<u16>> {
    let place = |name: &String| u16::try_from(source.index_of(name).ok()?).ok();
    condition.columns.iter().map(place).collect()
}

/// Returns the columns of a source that a condition reads. An unknown one may read all.
fn columns_read(condition: Option<&Condition>, source: &SchemaRef) -> Vec<usize> {
    let is_read = |column: &usize| {
        condition.is_none_or(|condition| condition.columns.contains(source.field(*column).name()))
    };
    (0..source.fields().len()).filter(is_read).collect()
}

/// Returns the hashes of all values of its columns that satisfy a condition, if it names them.
fn erased_keys(
    stream: &Stream,
    condition: &Condition,
) -> Result<Option<BTreeSet<KeyHash>>, SqlError> {
    let named = condition.columns.iter().map(|name| condition.filter.required_values(name));
    let Some(named) = named.collect::<Option<Vec<ArrayRef>>>() else { return Ok(None) };
    let count = named.iter().fold(1, |count: usize, values| count.saturating_mul(values.len()));
    if ERASED_KEYS_MAX < count {
        return Err(too_many_keys());
    }

    // Combine each value of a column with all values of the others.
    let mut candidates = BTreeMap::new();
    let mut stride = 1;
    for (name, values) in condition.columns.iter().zip(&named) {
        let indexes = (0..count).map(|row| (row / stride % values.len()) as u64);
        candidates.insert(name, take(values, &UInt64Array::from_iter_values(indexes), None)?);
        stride *= values.len();
    }

    // Make an event of each combination. The condition reads none of the null columns.
    let schema = nullable(condition.fold.input.fields());
    let columns = schema.fields().iter().map(|field| match candidates.get(field.name()) {
        Some(values) => Arc::clone(values),
        None => new_null_array(field.data_type(), count),
    });
    let events = conform(&schema, columns.collect(), count)?;
    let Ok(verdicts) = condition.filter.evaluate(&events) else { return Ok(None) };
    let verdicts = cast(&verdicts, &DataType::Boolean)?;

    // Hash those that satisfy it, in the types that dataflows read.
    let scanned = scan_schema(&stream.definition.schema);
    let mut keys = Vec::new();
    for (name, values) in candidates {
        let values = filter(&values, verdicts.as_boolean())?;
        keys.push(cast(&values, scanned.field_with_name(name)?.data_type())?);
    }
    Ok(Some(BTreeSet::from_iter(key_hashes(&keys, sha256)?)))
}

/// Advances a copy of each shard of a view over all acknowledged events.
async fn catch_up(
    context: &Context,
    view: &View,
    plan: &Arc<DataflowPlan>,
) -> Result<(), SqlError> {
    if plan.shards().is_none() {
        return context.maintainer().catch_up(view, 0).await;
    }
    let pins = context.pin_sources(plan, &Freshness::Linearizable).await?;
    context.shards(&Arc::new(view.clone()), plan).reach(&frontiers(plan, &pins)).await
}

impl Effect {
    /// Adds the sources that a union mixes with the erased ones. A column of another name may have
    /// the keys of other things, such as suppliers, so its rows must stay.
    fn add_united(&mut self, plan: &DataflowPlan, condition: &Condition) {
        let united = plan.graph.united_with(&self.erased);
        for (source, schema) in sources_of(plan) {
            if united.contains(&(source as u16))
                && let Some(keys) = key_columns(condition, schema)
            {
                self.erased.insert(source as u16, keys);
                self.united.insert(plan.streams[plan.scans[source].stream].definition.name.clone());
            }
        }
    }

    fn notices(&self, name: &str) -> Vec<String> {
        let mut notices = Vec::new();
        if !self.erased.is_empty() {
            notices.push(format!(
                "view \"{name}\" loses the rows of all events that satisfy the condition, also of \
                 those that retention has deleted; the others keep their history"
            ));
        }
        for stream in &self.united {
            notices.push(format!(
                "view \"{name}\" mixes those rows with the rows of \"{stream}\", and keeps only \
                 those with the same keys whose events \"{stream}\" retains"
            ));
        }
        if let Some(columns) = &self.counted {
            let columns = Vec::from_iter(columns.iter().map(String::as_str)).join(", ");
            notices.push(format!(
                "view \"{name}\" cannot find the events that satisfy the condition, so it keeps \
                 its history and goes on counting them, with what it has read ({columns}); \
                 REBUILD VIEW {name} WITH (accept_history_loss = true) gives up both"
            ));
        }
        notices
    }
}

fn too_many_keys() -> SqlError {
    SqlError::invalid(format!(
        "one DELETE can erase {ERASED_KEYS_MAX} keys from the dataflows of its stream, counted \
         once for each dataflow; divide it into several"
    ))
}
