//! Plans how the folds that have a [history](super::history) follow a `DELETE` (ADR 0022).
//!
//! Such a fold cannot be built again, so its next generation inherits its state:
//!
//! - If the fold groups by all columns of the condition, each group has only events that satisfy
//!   it, or only others. The former groups go, with their history.
//! - Otherwise [`super::fold_erasure`] decides.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::crypto::sha256;
use alluvium_core::ids::ViewId;
use alluvium_core::lineage::{ERASED_KEYS_MAX, Edit, ErasedKeys, Lineage};
use alluvium_core::meta::version::INHERITED_STATE;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_core::view::{View, ViewDefinition, ViewEntry, ViewOptions};
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::Read;
use alluvium_views::fold::{Definition, Evaluate, Groups, KeyHasher, Selection};
use arrow::array::{AsArray, RecordBatch, new_null_array};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use datafusion::sql::parser::Statement as Parsed;
use datafusion::sql::sqlparser::ast::{self, SetExpr};

use super::fold_erasure::{Planner, groups_notice};
use super::{default_dialect, history};
use crate::context::Context;
use crate::host::Freshness;

/// The longest time for which a statement waits until new generations have their state.
const BUILD_WAIT_MAX: Duration = Duration::from_secs(30);
const BUILD_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// What the folds need to know of a `DELETE`.
pub(crate) struct Erasure {
    /// The end of the stream before the statement looks for events.
    pub(super) cut: Frontier,
    /// The statement's condition, if it has one.
    predicate: Option<Predicate>,
}

/// The text of the condition of a `DELETE`.
pub(crate) struct Predicate {
    /// The tables that it refers to.
    from: String,
    text: String,
}

/// The effect of a `DELETE` on the folds with a history.
#[derive(Default)]
pub(crate) struct Plan {
    /// The lineages of their next generations.
    pub heirs: Vec<Lineage>,
    /// What becomes of each.
    pub notices: Vec<String>,
}

/// A condition that can be evaluated on the columns of one event.
#[derive(Clone)]
pub(super) struct Condition {
    /// A fold whose filter is the condition.
    pub fold: Arc<Definition>,
    pub filter: Arc<dyn Evaluate>,
    pub columns: BTreeSet<String>,
}

impl Erasure {
    /// Begins a `DELETE` that is about to find its events.
    pub(crate) async fn begin(
        context: &Context,
        stream: &Arc<Stream>,
        predicate: Option<Predicate>,
    ) -> Result<Erasure, SqlError> {
        // A stream without a retention may have had one.
        let pins = context.host.pin(stream, &Freshness::Linearizable).await?;
        let cut = Frontier(pins.iter().map(|pin| (pin.partition, pin.end)).collect());
        Ok(Erasure { cut, predicate })
    }

    /// Plans the statement, or refuses it. `has_events` is true if it has found some to delete.
    pub(crate) async fn plan(
        &self,
        context: &Context,
        stream: &Stream,
        has_events: bool,
    ) -> Result<Plan, SqlError> {
        let mut plan = Plan::default();
        if !has_events {
            await_rebuilds(context, stream).await?;
        }
        let folds = folds_with_history(context, stream, has_events).await?;
        if !has_events {
            plan.heirs = self.quarantine_heirs(context, stream, &folds).await?;
        }
        let Some((first, _)) = folds.first() else { return Ok(plan) };
        let predicate = self.checked_predicate(context, &first.definition.name)?;
        let condition = predicate.compile(context, stream);
        let keys = condition.as_ref().map(|it| it.named_keys(stream)).transpose()?.flatten();
        let mut keys_left = ERASED_KEYS_MAX;
        for (view, fold) in folds {
            let name = &view.definition.name;
            let keyed = condition.as_ref().filter(|it| it.key_columns(&fold).is_some());
            let Some(keyed) = keyed else {
                let (condition, keys) = (condition.as_ref(), keys.as_ref());
                let effect = Planner { name, fold: &fold, condition, keys }.plan(context)?;
                let count = effect.erased.hashes.len();
                keys_left = keys_left.checked_sub(count).ok_or_else(too_many_keys)?;
                plan.notices.extend(effect.notices);

                // Even if nothing else changes, an expired event may be in quarantine.
                if has_events || count != 0 || has_quarantine(context, &view).await? {
                    let cut = if effect.rereads { Frontier::default() } else { self.cut.clone() };
                    plan.heirs.push(heir(&view, cut, effect.erased, has_events && effect.counts));
                }
                continue;
            };

            // The groups that satisfy the condition go.
            let (erased, has_quarantine) =
                find_keys(context, &view, &fold, keyed, keys_left).await?;
            keys_left -= erased.hashes.len();
            if !erased.hashes.is_empty() {
                plan.notices.push(groups_notice(name));
            }
            if has_events || has_quarantine || !erased.hashes.is_empty() {
                plan.heirs.push(heir(&view, self.cut.clone(), erased, false));
            }
        }
        Ok(plan)
    }

    /// Returns heirs for the folds that have no history, but may have expired events in quarantine.
    /// Those have dropped their old windows, and start over only if the statement finds an event.
    async fn quarantine_heirs(
        &self,
        context: &Context,
        stream: &Stream,
        with_history: &[(Arc<View>, Arc<Definition>)],
    ) -> Result<Vec<Lineage>, SqlError> {
        let mut heirs = Vec::new();
        if context.host.cluster_version() < INHERITED_STATE {
            return Ok(heirs);
        }
        let views = context.host.views();
        for view in views.values().map(|entry| &entry.current) {
            if view.definition.folds == Some(stream.id)
                && with_history.iter().all(|(known, _)| known.id != view.id)
                && history::has_expired_events(context, view).await?
                && has_quarantine(context, view).await?
            {
                heirs.push(heir(view, self.cut.clone(), ErasedKeys::default(), false));
            }
        }
        Ok(heirs)
    }

    /// Returns the condition, unless no fold can follow the statement. `view` has a history.
    fn checked_predicate(&self, context: &Context, view: &str) -> Result<&Predicate, SqlError> {
        let cause = format!("view \"{view}\" includes events that retention has deleted");
        let Some(predicate) = &self.predicate else { return Err(refusal(view, &cause)) };
        if context.host.cluster_version() < INHERITED_STATE {
            let obstacle = format!(
                "{cause}, and can keep them through a DELETE only from cluster version \
                 {INHERITED_STATE} on: upgrade every node and unset hold_cluster_version"
            );
            return Err(refusal(view, &obstacle));
        }
        Ok(predicate)
    }

    /// Returns true if the statement has a condition.
    pub(super) fn has_condition(&self) -> bool {
        self.predicate.is_some()
    }

    /// Compiles the condition. See [`Predicate::compile`].
    pub(super) fn condition(&self, context: &Context, stream: &Stream) -> Option<Condition> {
        self.predicate.as_ref()?.compile(context, stream)
    }
}

/// Returns the lineage of the generation that follows `view`.
fn heir(view: &View, cut: Frontier, erased: ErasedKeys, counts_deleted: bool) -> Lineage {
    let known = view.lineage.as_deref();
    Lineage {
        predecessor: view.id,
        edit: Edit::Delete { cut, erased },
        counts_deleted: counts_deleted || known.is_some_and(|it| it.counts_deleted),
        late_measures: known.map(|it| it.late_measures.clone()).unwrap_or_default(),
    }
}

impl Predicate {
    /// Returns the condition of the query that finds the events to delete, if it has one.
    pub(crate) fn of(query: &Read) -> Option<Predicate> {
        let Parsed::Statement(statement) = &query.statement else { return None };
        let ast::Statement::Query(query) = statement.as_ref() else { return None };
        let SetExpr::Select(select) = query.body.as_ref() else { return None };
        let from = Vec::from_iter(select.from.iter().map(ToString::to_string)).join(", ");
        Some(Predicate { from, text: select.selection.as_ref()?.to_string() })
    }

    /// Compiles the condition as the filter of a fold. There is none if it needs more than the
    /// event, such as a subquery or the time, or if it needs no column.
    fn compile(&self, context: &Context, stream: &Stream) -> Option<Condition> {
        let definition = ViewDefinition {
            name: "erasure".into(),
            query: format!("SELECT count(*) FROM {} WHERE {}", self.from, self.text),
            materialized: true,
            reads: Vec::new(),
            folds: None,
            options: ViewOptions::default(),
            dialect: default_dialect(context),
        };
        let (streams, views) = context.host.catalogs();
        let compiled = context.compiler.compile(&definition, &streams, &views).ok()?;
        let part = compiled.maintained.as_ref().filter(|part| part.stream.id == stream.id)?;
        let fold = Arc::clone(&part.definition);
        let filter = fold.filter.clone()?;
        let columns = columns_read(&fold, &*filter);
        (!columns.is_empty()).then_some(Condition { fold, filter, columns })
    }
}

impl Condition {
    /// Returns the grouping keys that are the columns of the condition, if all of those are keys.
    fn key_columns(&self, fold: &Definition) -> Option<BTreeSet<u16>> {
        let is_window = |index: usize| fold.window.is_some_and(|window| window.group == index);
        let key_of = |column: &String| {
            let index = (0..fold.groups.len()).find(|index| {
                let key = &*fold.groups[*index].expression;
                !is_window(*index) && key.is_trivial() && columns_read(fold, key).contains(column)
            })?;
            u16::try_from(index).ok()
        };
        self.columns.iter().map(key_of).collect()
    }

    /// Adds the groups that satisfy the condition to `erased`, whose columns they have. Stops once
    /// there are more than `keys_max`. Blocks.
    fn select(
        &self,
        fold: &Arc<Definition>,
        groups: &Groups,
        erased: &mut ErasedKeys,
        keys_max: usize,
    ) -> Result<(), SqlError> {
        let hasher = KeyHasher::new(Arc::clone(fold), erased, sha256).map_err(broken)?;
        let keys = erased.columns.iter().map(|index| &*fold.groups[usize::from(*index)].expression);
        let names = Vec::from_iter(keys.map(|key| columns_read(fold, key)));
        for part in 0..groups.parts() {
            for batch in groups.part(part).map_err(broken)? {
                // Make an event of each group. The condition reads none of the null columns.
                let mut columns = Vec::new();
                for field in self.fold.input.fields() {
                    columns.push(match names.iter().position(|it| it.contains(field.name())) {
                        Some(index) => cast(batch.column(index), field.data_type())?,
                        None => new_null_array(field.data_type(), batch.num_rows()),
                    });
                }
                let events = RecordBatch::try_new(Arc::clone(&self.fold.input), columns)?;

                let verdicts = self.filter.evaluate(&events).map_err(|error| {
                    SqlError::invalid(format!("the condition fails on a group of a view: {error}"))
                })?;
                let verdicts = cast(&verdicts, &DataType::Boolean)?;
                for (row, verdict) in verdicts.as_boolean().iter().enumerate() {
                    if verdict == Some(true) {
                        erased.hashes.insert(hasher.of_row(batch.columns(), row).map_err(broken)?);
                    }
                }
                if keys_max < erased.hashes.len() {
                    return Err(too_many_keys());
                }
            }
        }
        Ok(())
    }
}

/// Returns the folds of a stream that cannot be built again. `has_events` is true for a statement
/// that deletes events, and so ends every generation.
pub(crate) async fn folds_with_history(
    context: &Context,
    stream: &Stream,
    has_events: bool,
) -> Result<Vec<(Arc<View>, Arc<Definition>)>, SqlError> {
    let (streams, views) = context.host.catalogs();
    let mut found = Vec::new();
    for entry in views.values() {
        // A rebuild has given up the history before its start. It may be waiting for the events
        // that are to be deleted, if tiered storage has lost them.
        let view = rebuild_of(entry).filter(|_| has_events).unwrap_or(&entry.current);
        if view.definition.folds != Some(stream.id) {
            continue;
        }
        let compiled = context.compiler.compiled(view, &streams, &views)?;
        if let Some(part) = &compiled.maintained
            && !history::has_all_events(context, view, &compiled).await?
        {
            found.push((Arc::clone(view), Arc::clone(&part.definition)));
        }
    }
    Ok(found)
}

/// Returns the generation that `REBUILD VIEW` has begun, if there is one.
fn rebuild_of(entry: &ViewEntry) -> Option<&Arc<View>> {
    entry.next.as_ref().filter(|next| next.definition == entry.current.definition)
}

/// Waits for the rebuilds of the folds that have read expired events. `CANCEL VIEW` would bring
/// back what those have of them.
async fn await_rebuilds(context: &Context, stream: &Stream) -> Result<(), SqlError> {
    let views = context.host.views();
    for (name, entry) in views.iter() {
        let is_rebuilt =
            entry.current.definition.folds == Some(stream.id) && rebuild_of(entry).is_some();
        if !is_rebuilt || !history::has_expired_events(context, &entry.current).await? {
            continue;
        }
        let wait = async {
            while context.host.views().get(name).and_then(rebuild_of).is_some() {
                tokio::time::sleep(BUILD_POLL_INTERVAL).await;
            }
        };
        if tokio::time::timeout(BUILD_WAIT_MAX, wait).await.is_err() {
            return Err(SqlError::unavailable(format!(
                "view \"{name}\" keeps its history until it is rebuilt; try again then, or after \
                 CANCEL VIEW {name}"
            )));
        }
    }
    Ok(())
}

/// Waits until the folds of a stream have inherited their state, or are being replaced. Returns
/// false if that takes long.
pub(crate) async fn await_heirs(context: &Context, stream: &Stream) -> bool {
    let is_waiting = |entry: &ViewEntry| {
        let folds = entry.current.definition.folds;
        entry.is_inheriting() && entry.next.is_none() && folds == Some(stream.id)
    };
    let wait = async {
        while context.host.views().values().any(is_waiting) {
            tokio::time::sleep(BUILD_POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(BUILD_WAIT_MAX, wait).await.is_ok()
}

/// Returns the ids of the current generations of the folds of a stream.
pub(crate) fn generations(context: &Context, stream: &Stream) -> Vec<ViewId> {
    let views = context.host.views();
    let folds = views.values().filter(|entry| entry.current.definition.folds == Some(stream.id));
    folds.map(|entry| entry.current.id).collect()
}

async fn has_quarantine(context: &Context, view: &View) -> Result<bool, SqlError> {
    let all = Selection::all();
    Ok(context.host.read_view(view, &Freshness::Linearizable, &all).await?.quarantined != 0)
}

/// Returns the groups of a view that satisfy a condition on its keys, and whether the view has
/// quarantined events.
async fn find_keys(
    context: &Context,
    view: &View,
    fold: &Arc<Definition>,
    condition: &Condition,
    keys_max: usize,
) -> Result<(ErasedKeys, bool), SqlError> {
    let columns = condition.key_columns(fold).ok_or_else(|| broken("a column is no key"))?;
    let selection =
        Selection::all().with_columns(columns.iter().copied().map(usize::from).collect());
    let read = context.host.read_view(view, &Freshness::Linearizable, &selection).await?;
    let has_quarantine = read.quarantined != 0;
    let fold = Arc::clone(fold);
    let condition = condition.clone();
    let select = move || {
        let mut erased = ErasedKeys { columns, ..ErasedKeys::default() };
        condition.select(&fold, &read.groups, &mut erased, keys_max).map(|()| erased)
    };
    let erased = tokio::task::spawn_blocking(select).await.map_err(broken)??;
    Ok((erased, has_quarantine))
}

/// Returns the names of the columns that an expression of a fold reads.
pub(super) fn columns_read(fold: &Definition, expression: &dyn Evaluate) -> BTreeSet<String> {
    let fields = fold.input.fields().iter().enumerate();
    let read = fields.filter(|(index, _)| expression.reads(*index));
    read.map(|(_, field)| field.name().clone()).collect()
}

pub(super) fn too_many_keys() -> SqlError {
    SqlError::invalid(format!(
        "one DELETE can erase {ERASED_KEYS_MAX} keys from the views of its stream, counted once \
         for each view, spelling and aggregate; divide it into several"
    ))
}

/// Returns the error for a `DELETE` that a view can follow only by being built again.
pub(crate) fn refusal(name: &str, obstacle: &str) -> SqlError {
    SqlError::invalid(format!(
        "{obstacle}; to give up the view's history, first run REBUILD VIEW {name} WITH \
         (accept_history_loss = true)"
    ))
}

pub(super) fn broken(error: impl std::fmt::Display) -> SqlError {
    SqlError::internal(format!("find the groups to erase: {error}"))
}
