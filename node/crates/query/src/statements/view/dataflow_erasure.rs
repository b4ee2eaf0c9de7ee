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
use alluvium_core::meta::holds::Holds;
use alluvium_core::schema::DeletedEvents;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_core::view::View;
use alluvium_dataflow::maintainer::frontiers;
use alluvium_dataflow::plan::DataflowPlan;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{ErasureEffect, ErasurePlan, Obstacle, Operator, Remainder};
use arrow::array::ArrayRef;
use arrow::datatypes::SchemaRef;

use super::deleted_rows;
use super::erasure::{Condition, Erasure, refusal, too_many_keys};
use super::fold_erasure::spelling_notice;
use super::named_keys::{KeyPart, NamedKeys, has_fields_of};
use super::unsearchable::{narrowed, parts_notice, skip};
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
pub(super) struct Effect {
    /// Those that lose the rows with the erased keys.
    pub erased: KeyColumns,
    /// The paths of the parts of the key that are fields of JSON.
    pub paths: Vec<Vec<String>>,
    /// How they lose them.
    pub plan: ErasurePlan,
    /// The hashes of all forms of the keys.
    hashes: BTreeSet<KeyHash>,
    /// The columns of the condition that stay in some state, because that lacks the others.
    kept: BTreeSet<KeyPart>,
    /// The other streams whose sources are among those, because of a union.
    pub united: BTreeSet<String>,
    /// If some may go on counting the deleted events, the columns and fields that those read.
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
    let views = context.host.views();
    let Some(holds) = context.host.view_holds() else { return Ok(plan) };
    let dataflows = holds.irreplaceable_over(stream.id, &views);
    if dataflows.is_empty() {
        return Ok(plan);
    }
    let condition = statement.condition(context, stream);
    let keys = condition.as_ref().map(|it| it.named_keys(stream)).transpose()?.flatten();
    let now = context.dataflows()?.wall_time().0.unsigned_abs();

    for view in dataflows.iter().copied() {
        // Find out what the view can do.
        let name = &view.definition.name;
        let dataflow = context.dataflow_of(view)?;
        if !statement.has_condition() {
            let cause = format!("view \"{name}\" includes events that retention has deleted");
            return Err(refusal(name, &cause));
        }

        // The history may have rows to erase even if the statement has found no event.
        let has_expired = |stream: &Stream| holds.has_released(stream.id);
        let effect =
            effect_on(&dataflow, stream.id, condition.as_ref(), keys.as_ref(), &has_expired);
        match &effect {
            Ok(effect) => plan.notices.extend(effect.notices(name, &dataflow)),
            Err(obstacle) => plan.notices.push(skip(context, name, obstacle)?),
        }
        let skipped = |_| Effect { counted: Some(BTreeSet::new()), ..Effect::default() };
        let effect = effect.unwrap_or_else(skipped);
        if !must_follow && effect.erased.is_empty() {
            continue;
        }

        // The copies of a shard would send different rows if some read the events after they are
        // hidden.
        if dataflow.has_stages() {
            let pins = context.pin_sources(&dataflow, &Freshness::Linearizable).await?;
            let shards = context.shards(&Arc::new(view.clone()), &dataflow);
            Box::pin(shards.flush_rounds(&frontiers(&dataflow, &pins))).await?;
        }

        // Some copy must have read the events that leave a trace, before they are hidden.
        let mut counted = Frontier::default();
        let rereads = effect.plan.rereads && dataflow.graph.can_reread();
        let leaves_trace = effect.counted.is_some()
            || effect.plan.effects.contains(&ErasureEffect::Replaced)
            || dataflow.graph.has_horizon();

        // Which rows are final must not depend on how far a copy happens to be.
        let reads_horizon = effect.plan.effects.contains(&ErasureEffect::Neighbours);
        if reads_horizon || (leaves_trace && !found.is_empty()) {
            if !dataflow.has_stages() {
                Box::pin(catch_up(context, view, &dataflow)).await?;
            }
            for (partition, _) in stream.partitions() {
                let cut = statement.cut.0.get(&partition).copied().filter(|_| reads_horizon);
                counted.0.insert(partition, found.of(partition).end().max(cut.unwrap_or_default()));
            }
        }
        let newest = holds.history(view.id).map_or(0, |history| history.erasures.newest);
        let erasure = ViewErasure {
            id: now.max(newest + 1),
            stream: stream.id,
            cut: if rereads { Frontier::default() } else { statement.cut.clone() },
            counted,
            keys: effect.hashes,
            sources: effect.erased,
            paths: effect.paths,
        };
        plan.erasures.insert(view.id, erasure);
    }
    if ERASED_KEYS_MAX < plan.key_count() {
        return Err(too_many_keys());
    }
    for view in dataflows {
        Box::pin(plan.add_rows(context, stream, found, view, &holds)).await?;
    }
    Ok(plan)
}

impl Plan {
    fn key_count(&self) -> usize {
        self.erasures.values().map(|erasure| erasure.keys.len()).sum()
    }

    /// Lets a view that has no keys to look for lose the rows of the found events, if it can.
    async fn add_rows(
        &mut self,
        context: &Context,
        stream: &Stream,
        found: &DeletedEvents,
        view: &View,
        holds: &Holds,
    ) -> Result<(), SqlError> {
        let keys_left = ERASED_KEYS_MAX - self.key_count();
        let dataflow = context.dataflow_of(view)?;
        let erasure = self.erasures.get_mut(&view.id).filter(|it| it.sources.is_empty());
        let (Some(erasure), Some(history)) = (erasure, holds.history(view.id)) else {
            return Ok(());
        };
        // Each shard would subtract all copies of a row.
        if found.is_empty()
            || !dataflow.graph.can_erase_rows()
            || view.definition.options.has_filtered_shards()
        {
            return Ok(());
        }
        if (keys_left as u64) < found.events() {
            return Err(too_many_keys());
        }

        let sources = sources_over(&dataflow, stream.id);
        erasure.keys =
            deleted_rows::hashes(context, stream, found, (&dataflow, history), &sources).await?;
        if keys_left < erasure.keys.len() {
            return Err(too_many_keys());
        }
        erasure.sources.extend(sources.iter().map(|(source, _)| (*source as u16, Vec::new())));
        let except = ", except those that an outer join shows for a NULL in its join key";
        self.notices.push(format!(
            "view \"{}\" does lose the rows of the events that this statement has found{}",
            view.definition.name,
            if dataflow.graph.shows_unstored_rows() { except } else { "" }
        ));
        Ok(())
    }
}

/// Returns true if a dataflow would refuse to erase these keys, once retention has deleted events.
pub(super) fn is_unsearchable(plan: &DataflowPlan, stream: StreamId, keys: &NamedKeys) -> bool {
    let expires = |stream: &Stream| stream.definition.expires();
    effect_on(plan, stream, None, Some(keys), &expires).is_err()
}

/// Decides what a dataflow does.
fn effect_on(
    plan: &DataflowPlan,
    stream: StreamId,
    condition: Option<&Condition>,
    keys: Option<&NamedKeys>,
    has_expired: &dyn Fn(&Stream) -> bool,
) -> Result<Effect, Obstacle> {
    let sources = sources_over(plan, stream);

    // The sources that have all columns of the condition look for the keys.
    let mut effect = Effect::default();
    if let Some(keys) = keys {
        effect.paths = keys.keys().filter_map(KeyPart::path).map(<[String]>::to_vec).collect();
        for (source, schema) in &sources {
            effect.erased.extend(key_columns(keys, schema).map(|it| (*source as u16, it)));
        }
        effect.plan = (plan.graph.plan_erasure(&effect.erased, &effect.paths))
            .or_else(|_| effect.plan_with_others(plan, keys, has_expired))?;
        effect.add_rereads(plan, keys, has_expired)?;
        if effect.plan.has_tasks() {
            effect.hashes = effect.plan.hashes(&Vec::from_iter(keys.values().cloned()), sha256)?;
        }

        // A filter may supply the parts of the key that the state lacks.
        let kept = effect.plan.kept_parts.iter().filter_map(|part| keys.keys().nth(*part));
        effect.kept = kept.cloned().collect();
        if let Some(keys) = narrowed(keys, &effect.kept, |name| fixed_value(plan, stream, name))
            && let Ok(narrow) = effect_on(plan, stream, condition, Some(&keys), has_expired)
            && narrow.united.is_empty()
        {
            return Ok(narrow);
        }
    }

    // What cannot be found stays.
    for (source, schema) in sources {
        // A part of a key, such as the tenant of a customer, belongs to others too.
        let has_part = keys.is_some_and(|keys| key_columns(keys, schema).is_none());
        let read = if has_part { Vec::new() } else { columns_read(condition, schema) };
        if let Some(keys) = keys.filter(|_| has_part && effect.plan.has_tasks()) {
            let stored = keys.keys().filter(|part| stores_part(plan, source, schema, part));
            effect.kept.extend(stored.cloned());
        }
        let has_keys = effect.erased.get(&(source as u16)).is_some_and(|it| !it.is_empty());
        if !has_keys {
            plan.graph.check_counting(source, &read)?;
            effect.plan.remainder = Remainder::Events;
        }
        if !has_keys || effect.plan.effects.contains(&ErasureEffect::Stays) {
            // A document has other fields beside the key.
            let is_document = |name: &str| keys.is_some_and(|keys| has_fields_of(keys, name));
            let fields = schema.fields().iter().enumerate();
            let others = fields.filter(|it| is_document(it.1.name()) || !read.contains(&it.0));
            let names = others.map(|(index, field)| {
                if read.contains(&index) {
                    format!("any fields of {} that it stores without the key", field.name())
                } else {
                    field.name().clone()
                }
            });
            effect.counted.get_or_insert_default().extend(names.filter(|it| !it.starts_with('_')));
        }
    }
    if !effect.plan.has_tasks() {
        effect.erased.clear();
        effect.paths.clear();
    }
    Ok(effect)
}

/// Returns true if some state after a source, such as the total of a `ROLLUP`, may have this part.
fn stores_part(plan: &DataflowPlan, source: usize, schema: &SchemaRef, part: &KeyPart) -> bool {
    let Ok(column) = schema.index_of(part.column()) else { return false };
    let columns = KeyColumns::from([(source as u16, vec![column as u16])]);
    let paths = Vec::from_iter(part.path().map(<[String]>::to_vec));
    plan.graph.plan_erasure(&columns, &paths).ok().is_none_or(|alone| alone.has_tasks())
}

/// Returns the only value of a column that the filters after all sources of a stream pass.
fn fixed_value(plan: &DataflowPlan, stream: StreamId, column: &str) -> Option<ArrayRef> {
    let sources = sources_over(plan, stream).into_iter();
    let mut values = sources.map(|it| plan.graph.fixed_value(it.0, it.1.index_of(column).ok()?));
    let first = values.next()?;
    values.all(|value| value == first).then_some(first)?
}

/// Like [`sources_of`], for the sources of one stream.
fn sources_over(plan: &DataflowPlan, stream: StreamId) -> Vec<(usize, &SchemaRef)> {
    let mut sources = sources_of(plan);
    sources.retain(|(source, _)| plan.streams[plan.scans[*source].stream].id == stream);
    sources
}

/// Returns the number and the columns of each source.
pub(super) fn sources_of(plan: &DataflowPlan) -> Vec<(usize, &SchemaRef)> {
    let sources = plan.graph.nodes.iter().filter_map(|node| {
        let Operator::Source(source) = &node.operator else { return None };
        Some((*source, &node.schema))
    });
    sources.collect()
}

/// Returns the columns of a source that have the names of those of a condition.
pub(super) fn key_columns(keys: &NamedKeys, source: &SchemaRef) -> Option<Vec<u16>> {
    let place = |part: &KeyPart| u16::try_from(source.index_of(part.column()).ok()?).ok();
    keys.keys().map(place).collect()
}

/// Returns the columns of a source that a condition reads. An unknown one may read all.
fn columns_read(condition: Option<&Condition>, source: &SchemaRef) -> Vec<usize> {
    let is_read = |column: &usize| {
        condition.is_none_or(|condition| condition.columns.contains(source.field(*column).name()))
    };
    (0..source.fields().len()).filter(is_read).collect()
}

/// Advances the copies of each shard of a view over all acknowledged events, and flushes them.
/// After a crash, a copy would otherwise begin before events that are hidden by then.
async fn catch_up(
    context: &Context,
    view: &View,
    plan: &Arc<DataflowPlan>,
) -> Result<(), SqlError> {
    let floor = frontiers(plan, &context.pin_sources(plan, &Freshness::Linearizable).await?);
    let shards = context.shards(&Arc::new(view.clone()), plan);
    if context.holds_whole(view) {
        context.maintainer().catch_up(view, 0).await?;
        context.maintainer().flush(view.id, 0).await?;
    } else {
        shards.flush(&floor).await?;
    }
    shards.flush_others(&floor).await
}

impl Effect {
    fn notices(&self, name: &str, plan: &DataflowPlan) -> Vec<String> {
        let events = if !plan.graph.can_reread() {
            "later events"
        } else if plan.graph.has_horizon() {
            "retained events that its horizon has not passed"
        } else {
            "retained events"
        };
        let mut notices = Vec::new();
        for effect in &self.plan.effects {
            notices.push(match effect {
                ErasureEffect::Rows if self.plan.remainder != Remainder::Nothing => format!(
                    "view \"{name}\" loses the rows of the events that satisfy the condition only \
                     where it stores them with the erased key, also if retention has deleted the \
                     events; the others keep their history"
                ),
                ErasureEffect::Rows => format!(
                    "view \"{name}\" loses the rows of all events that satisfy the condition, also \
                     of those that retention has deleted; the others keep their history"
                ),
                ErasureEffect::Values => {
                    format!("view \"{name}\" loses the erased values in its aggregates")
                }
                ErasureEffect::Spelled if !self.plan.has_exact_forms() => spelling_notice(name),
                ErasureEffect::Replaced => format!(
                    "view \"{name}\" keeps only the best rows or values, so only {} can take the \
                     place of erased ones",
                    if self.plan.rereads { events } else { "later events" }
                ),
                ErasureEffect::Final => format!(
                    "view \"{name}\" cannot compute its final rows again, so those of others keep \
                     their counts, ranks and matches; an erased value leaves their lists, and \
                     becomes NULL elsewhere"
                ),
                ErasureEffect::Unmatched => format!(
                    "view \"{name}\" cannot tell which final rows of its full join have had a \
                     match, so it keeps or counts those of the erased events too, with NULL in \
                     their columns"
                ),
                ErasureEffect::Neighbours => format!(
                    "view \"{name}\" has freed earlier rows, so none takes the place of an erased \
                     one in a lag, a frame or an ASOF JOIN; running totals and final rows keep \
                     what they have read of its other columns, until a DELETE names those"
                ),
                ErasureEffect::United if self.united.is_empty() => format!(
                    "view \"{name}\" mixes those rows with others, and keeps those with the same \
                     keys only if they come from tables, constants, aggregates or {events}"
                ),
                ErasureEffect::Spelled | ErasureEffect::United | ErasureEffect::Stays => continue,
            });
        }
        for stream in &self.united {
            notices.push(format!(
                "view \"{name}\" mixes those rows with the rows of \"{stream}\", and keeps those \
                 with the same keys only for {events}"
            ));
        }
        notices.extend(parts_notice(name, &self.kept));
        match (self.plan.remainder, &self.counted) {
            (Remainder::Events, Some(columns)) => notices.push(counting_notice(name, columns)),
            (Remainder::Exceptions, _) => notices.push(format!(
                "view \"{name}\" goes on counting such an event only if its row was stored without \
                 the key, as a NULL in an operand or join key, a CASE or a FILTER can cause"
            )),
            (Remainder::Nothing | Remainder::Events, _) => {}
        }
        notices
    }
}

/// Returns the notice for rows and totals that stay, and have read these columns.
fn counting_notice(name: &str, columns: &BTreeSet<String>) -> String {
    let notice = format!(
        "view \"{name}\" cannot find the events that satisfy the condition in rows and totals \
         without its columns, so it keeps its history and goes on showing or counting them there; \
         REBUILD VIEW {name} WITH (accept_history_loss = true) gives up both"
    );
    if columns.is_empty() {
        return notice;
    }
    let columns = Vec::from_iter(columns.iter().map(String::as_str)).join(", ");
    format!(
        "{notice}. What it has read of them ({columns}) stays; if it identifies a person, erase it \
         by a DELETE whose condition names such a column"
    )
}
