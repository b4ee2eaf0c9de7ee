//! Execution of view statements, and resolution of the views that a query references.

pub(crate) mod audit;
pub(crate) mod binding;
pub(crate) mod change_log;
mod containment;
mod dataflow_audit;
pub(crate) mod dataflow_erasure;
pub(crate) mod dataflow_history;
mod dataflow_measures;
mod deleted_rows;
pub(crate) mod erasure;
pub(crate) mod erasure_warnings;
mod explain_stages;
mod fold_erasure;
pub(crate) mod healing;
pub mod history;
mod layers;
mod maintenance;
mod measures;
mod mixed_sources;
mod named_keys;
mod nesting;
mod new_columns;
mod readers;
pub(crate) mod shards;
pub(crate) mod stored_plans;
mod unsearchable;
pub(crate) mod upgrade;
pub(crate) mod widening;

use std::sync::Arc;

use alluvium_core::ids::ViewId;
use alluvium_core::index::IndexColumn;
use alluvium_core::meta::version::CONSTANT_VIEWS;
use alluvium_core::stream::StreamCatalog;
use alluvium_core::view::{Dialect, OnError, View, ViewCatalog, ViewDefinition};
use alluvium_formats::sql::ddl::retention_text;
use alluvium_sql::error::SqlError;
use alluvium_sql::error::type_names::in_sql;
use alluvium_sql::parser::tag::CommandTag;
use alluvium_sql::parser::view::{HistoryLoss, ViewStatement};
use alluvium_sql::settings::UTC;
use alluvium_views::plan::ViewPlan;
use arrow::array::{ArrayRef, RecordBatch};

use self::history::Succession;
use crate::catalog::describe::describe_columns;
use crate::catalog::system::{Rows, flag, maybe_text, text, time};
use crate::context::views::unknown;
use crate::context::{Context, QueryResult};
use crate::host::{HostError, ViewChange, outdated_notice};
use crate::rights::Rights;
use crate::statements::access::policies;
use crate::statements::stream::growth;
use crate::statements::table::temporal_readers;
use crate::views::compile::CompiledView;
use crate::views::{ExplainRow, query_text, validation};

pub(crate) async fn run_view_statement(
    context: &Context,
    statement: ViewStatement,
) -> Result<QueryResult, SqlError> {
    match statement {
        ViewStatement::Create {
            mut definition,
            dialect,
            columns,
            if_not_exists,
            or_replace,
            must_emit_final,
            loss,
        } => {
            definition.dialect = dialect.unwrap_or_else(|| default_dialect(context));
            definition.options.dataflow |= must_emit_final && is_never_final(context, &definition);
            let warning = maintenance::older_release_notice(context, &definition.name);
            let done =
                create_view(context, *definition, columns, if_not_exists, or_replace, loss).await?;
            // Notices quote operators of the plan.
            let notices = done.notices.iter().map(|notice| in_sql(notice)).chain(warning).collect();
            Ok(QueryResult { notices, ..done })
        }

        ViewStatement::Show => {
            let (views, rights) = (context.host.views(), context.rights());
            Ok(QueryResult::of(show(&views, &rights)?, CommandTag::Show("VIEWS")))
        }
        ViewStatement::Explain { name } => {
            context.check_read(&name)?;
            let compiled = context.compiled_view(&name)?;
            let mut rows = compiled.explanation.clone();
            if let Some(entry) = context.host.views().get(&name) {
                match compiled.dataflow.as_ref().filter(|plan| plan.has_stages()) {
                    Some(plan) => {
                        Box::pin(explain_stages::add(context, &entry.current, plan, &mut rows))
                            .await
                    }
                    None => add_state_sizes(context, entry.current.id, &mut rows),
                }
                measures::explain(&entry.current, &mut rows);
                dataflow_measures::explain(&entry.current, &compiled, &mut rows);
                for (companion, _) in context.companions(&entry.current, false) {
                    let mut stored = context.compiled_generation(&companion)?.explanation.clone();
                    add_state_sizes(context, companion.id, &mut stored);
                    rows.append(&mut stored);
                }
            }
            let notices = Vec::from_iter(holders_notice(context, &name));
            Ok(QueryResult { notices, ..QueryResult::of(explain(&rows)?, CommandTag::ExplainView) })
        }
        ViewStatement::Audit { name } => {
            context.check_owned(&name)?;
            audit::audit(context, &name).await
        }
        ViewStatement::Change { name, change, loss } => {
            self::change(context, &name, change, loss).await
        }
    }
}

pub(crate) async fn create_view(
    context: &Context,
    mut definition: ViewDefinition,
    columns: Vec<String>,
    if_not_exists: bool,
    or_replace: bool,
    loss: HistoryLoss,
) -> Result<QueryResult, SqlError> {
    let (catalog, views) = context.host.catalogs();
    let tag =
        CommandTag::Create(if definition.materialized { "MATERIALIZED VIEW" } else { "VIEW" });
    let name = definition.name.clone();
    context.check_create(&name, or_replace)?;
    if catalog.contains_key(&name) {
        return Err(HostError::NameTaken { name, what: "stream" }.into());
    }
    let there = views.get(&name);
    if there.is_some() && !or_replace {
        let taken = HostError::NameTaken { name, what: "view" };
        return if if_not_exists { Ok(QueryResult::done(tag)) } else { Err(taken.into()) };
    }
    if let Some(entry) = there.filter(|_| definition.materialized) {
        inherit_indexes(&mut definition, entry.next.as_ref().unwrap_or(&entry.current));
    }
    if definition.materialized {
        change_log::assign(context, &mut definition, there).await?;
    }
    context.check_view_reads(&definition.query)?;
    if !columns.is_empty() {
        name_columns(context, &mut definition, columns)?;
    }
    let mut done = QueryResult::done(tag);
    let compiled =
        Box::pin(compile_new(context, &mut definition, (&catalog, &views), &mut done.notices))
            .await?;
    context.check_view_rows(&compiled.reads)?;
    alluvium_dialect::bytea::check_view(compiled.plan.query())?;
    if definition.materialized {
        check_new(&compiled).and_then(|()| check_constant(context, &compiled))?;
    }
    if definition.options.change_log.is_some() {
        change_log::check_columns(&compiled.schema)?;
    }
    record_plan(&mut definition, &compiled);
    nesting::check(&definition, &views)?;
    if !maintenance::scans_at_each_read(&definition, &compiled, &views) {
        let trial = maintenance::on_trial(&definition, &compiled);
        let read = context.query_companion(&trial, &catalog, &views).unwrap_or(trial);
        done.notices.extend(cost_notice(&definition, &read.compiled));
    }
    done.notices.extend(compiled.dataflow.as_ref().and_then(|plan| plan.growth_notice(&name)));
    done.notices.extend(maintenance::retention_notices(&definition, &compiled, &views));
    done.notices.extend(erasure_warnings::of_view(&name, &compiled));
    done.notices.extend(growth::offset_notice(&definition, &catalog));
    done.notices.extend(finality_notice(&definition, &compiled));
    done.notices.extend(compiled.dataflow.iter().flat_map(|plan| temporal_readers::notices(plan)));
    done.notices.extend(maintenance::disorder_notice(&definition, &compiled));
    done.notices.extend(maintenance::outgrowth_notice(&name, &compiled));
    if compiled.is_outdated {
        done.notices.push(outdated_notice(&name));
    }
    if let Some(entry) = there {
        change_log::keep_implicit(&mut definition, &entry.current.definition);
        let known = context.compiler.compiled(&entry.current, &catalog, &views)?;
        let is_materialized = entry.current.definition.materialized;
        check_replaced(&definition, is_materialized)?;
        readers::check_columns(context, &definition, &compiled, &known, &views)?;
        policies::check_policies_allow_replacement(
            context,
            &name,
            &known.schema,
            &compiled.schema,
        )?;
        if views.values().any(|entry| entry.current.definition.options.dataflow) {
            // A dataflow contains the views that it reads, and cannot maintain every query.
            let definition = definition.clone();
            upgrade::check_dependants(
                context,
                View { definition, ..View::clone(&entry.current) },
                &views,
            )?;
        }
        dataflow_history::check_mirrors(context, &definition)?;
        Box::pin(containment::check(context, &entry.current.definition, &definition, loss)).await?;
        if readers::keep_their_plans(context, (&entry.current, &known), (&definition, &compiled)) {
            definition.options.extends = Some(entry.current.id);
        }
        let heir = replace_with_heir(context, &entry.current, &known, &definition, &compiled, loss);
        if let Some(notices) = Box::pin(heir).await? {
            done.notices.extend(notices);
            return Ok(done);
        }
        match history::check_replacement(
            context,
            &entry.current,
            &known,
            &definition,
            &compiled,
            loss,
        )
        .await?
        {
            Succession::Build { notice } => {
                done.notices.extend(notice);
                done.notices.extend(dataflow_history::check_readers(context, &definition, loss)?);
            }
            Succession::Keep => {
                // A build in progress would replace the definition that was just asked for.
                if entry.next.is_some() {
                    context.host.change_view(&name, ViewChange::Cancel).await?;
                }
                return Ok(done);
            }
        }
    }
    let notices = dataflow_history::start_notices(context, &name, &compiled).await;
    done.notices.extend(notices);
    let owner = context.caller.owner();
    context.host.create_view(definition, if_not_exists, or_replace, owner).await?;
    if compiled.dataflow.is_some() {
        done.notices.extend(Box::pin(stored_plans::store_new(context, &name)).await);
    }
    Ok(done)
}

/// Compiles a new view or a replacement, and chooses how it is maintained.
async fn compile_new(
    context: &Context,
    definition: &mut ViewDefinition,
    (streams, views): (&StreamCatalog, &ViewCatalog),
    notices: &mut Vec<String>,
) -> Result<Arc<CompiledView>, SqlError> {
    definition.options.divides_windows = maintenance::uses_new_plan(context, definition, views);
    let compiled = shards::compile(context, definition, streams, views, notices)?;
    if compiled.dataflow.is_none() || definition.options.dataflow {
        return Ok(compiled);
    }
    Ok(measures::stay_fold(context, definition).await?.unwrap_or(compiled))
}

/// Completes a definition with what its compilation has decided.
fn record_plan(definition: &mut ViewDefinition, compiled: &CompiledView) {
    let has_column = |column: &IndexColumn| compiled.schema.index_of(&column.name).is_ok();
    definition.options.indexes.retain(|index| index.columns.iter().all(has_column));
    definition.reads = compiled.reads.clone();
    definition.folds = compiled.maintained.as_ref().map(|part| part.stream.id);
    definition.options.dataflow = compiled.dataflow.is_some();
    definition.options.divides_windows &= definition.options.dataflow;
    definition.options.layered = compiled.dataflow.as_ref().is_some_and(|plan| plan.is_layered());
}

/// Replaces `view`, which compiles to `known`, with a generation that inherits its state. Returns
/// the notices, or `None` if there can be no such generation.
async fn replace_with_heir(
    context: &Context,
    view: &View,
    known: &CompiledView,
    definition: &ViewDefinition,
    compiled: &CompiledView,
    loss: HistoryLoss,
) -> Result<Option<Vec<String>>, SqlError> {
    let of_fold = measures::inherit(context, view, known, definition, compiled, loss).await?;
    if let Some((heir, mut notices)) = of_fold {
        notices.extend(dataflow_history::check_readers(context, definition, loss)?);
        context.host.replace_with_heir(heir, definition.clone()).await?;
        return Ok(Some(notices));
    }

    // A dataflow that has stopped has no state to pass on, and must be replaceable with consent.
    if loss == HistoryLoss::Accepted {
        return Ok(None);
    }
    let of_dataflow = dataflow_measures::inherit(context, view, known, definition).await?;
    let Some((heir, mut notices)) = of_dataflow else { return Ok(None) };
    notices.extend(dataflow_history::check_readers(context, definition, loss)?);
    context.host.replace_dataflow(heir).await?;
    Ok(Some(notices))
}

/// Returns the dialect of a view whose statement names none.
fn default_dialect(context: &Context) -> Dialect {
    let time_zone = context.settings.time_zone.clone();
    // During a rolling upgrade, older nodes must be able to maintain the view.
    if time_zone == UTC && !context.host.has_postgres_dialect() {
        return Dialect::Original;
    }
    Dialect::Postgres { time_zone }
}

/// Applies the column list of `CREATE VIEW` to the query. Further columns keep their names.
fn name_columns(
    context: &Context,
    definition: &mut ViewDefinition,
    mut columns: Vec<String>,
) -> Result<(), SqlError> {
    // Without the list, the query may be refused for having two columns of one name.
    let plain = ViewDefinition { materialized: false, ..definition.clone() };
    if let Ok(compiled) =
        context.compiler.compile(&plain, &context.host.catalog(), &context.host.views())
    {
        let Some(further) = compiled.schema.fields().get(columns.len()..) else {
            return Err(SqlError::syntax("CREATE VIEW lists more columns than its query has"));
        };
        columns.extend(further.iter().map(|field| field.name().clone()));
    }
    definition.query = query_text::with_columns(definition, &columns)?;
    Ok(())
}

async fn change(
    context: &Context,
    name: &str,
    change: ViewChange,
    loss: HistoryLoss,
) -> Result<QueryResult, SqlError> {
    context.check_owned(name)?;
    let views = context.host.views();
    let Some(entry) = views.get(name) else {
        return Err(unknown(name, &views));
    };
    if !entry.current.definition.has_state() {
        return Err(SqlError::invalid(format!(
            "\"{name}\" has no state of its own: it is computed at read time"
        )));
    }
    let is_replanned =
        matches!(change, ViewChange::Rebuild) && entry.current.definition.options.dataflow;
    let (tag, mut notices) = match change {
        ViewChange::Rebuild => {
            let known = context.compiled_view(name)?;
            (
                CommandTag::RebuildView,
                history::check_rebuild(context, &entry.current, &known, loss).await?,
            )
        }
        ViewChange::Resume => (CommandTag::Resume("VIEW"), Vec::new()),
        ViewChange::Cancel => {
            // Cancelling its first build drops a view.
            if !entry.built && !entry.is_inheriting() && entry.next.is_none() {
                policies::check_policies_allow_drop(context, &[name], false, &[])?;
            }
            (CommandTag::CancelView, Vec::new())
        }
    };
    context.host.change_view(name, change).await?;
    if tag == CommandTag::CancelView && context.host.views().get(name).is_none() {
        notices.push(format!("view \"{name}\" is dropped, because this was its first build"));
    }
    if is_replanned {
        notices.extend(Box::pin(stored_plans::store_new(context, name)).await);
    }
    Ok(QueryResult { notices, ..QueryResult::done(tag) })
}

/// Names the nodes that store the rows of a view without shards, unless this is one of them.
fn holders_notice(context: &Context, name: &str) -> Option<String> {
    let view = Arc::clone(&context.host.views().get(name)?.current);
    let options = &view.definition.options;
    if options.sharding.is_some() || !(options.dataflow || options.needs_rows()) {
        return None;
    }
    let holders = context.host.shard_holders(&view, 0).into_iter();
    let holders: Vec<String> =
        holders.map(|node| Some(node?.to_string())).collect::<Option<_>>()?;
    Some(format!(
        "the rows of view \"{name}\" are on {}; ask there for the size of its state",
        holders.join(", ")
    ))
}

/// Appends the size of its state to each operator of a dataflow that has some.
fn add_state_sizes(context: &Context, view: ViewId, rows: &mut [ExplainRow]) {
    let Some(dataflows) = context.host.dataflows() else { return };
    let copies = dataflows.statuses(view);
    let steps = copies.iter().map(|(_, copy)| copy.progress.usage.len()).max().unwrap_or(0);
    for (node, row) in rows.iter_mut().enumerate().take(steps) {
        let usage = copies.iter().filter_map(|(_, copy)| copy.progress.usage.get(node));
        let (entries, bytes) = usage.fold((0, 0), |sum, it| (sum.0 + it.entries, sum.1 + it.bytes));
        let rates =
            copies.iter().filter_map(|(_, copy)| copy.rates.per_second(dataflows.now()).nth(node));
        if entries != 0 {
            row.why += &format!(" (state: {entries} entries, {bytes} bytes)");
        }
        if node + 1 == steps && copies.iter().any(|(_, copy)| copy.progress.has_logged_rows()) {
            row.why += " (in a log, until the rows are needed in order)";
        }
        let rate: f64 = rates.sum();
        if 0.05 <= rate {
            row.why += &format!(" (output: {rate:.1} changes/s)");
        }
    }
}

/// Describes the columns of a view, one per row.
pub(crate) fn describe_view(context: &Context, name: &str) -> Result<RecordBatch, SqlError> {
    let (catalog, views) = context.host.catalogs();
    if !views.contains_key(name) {
        let known = catalog.keys().chain(views.keys()).map(String::as_str);
        return Err(SqlError::unknown_stream(name, known));
    }
    let compiled = context.compiled_view(name)?;
    let shows = compiled.key_columns();
    let window = compiled.maintained.as_ref().and_then(|part| part.definition.window);
    let role = |index: usize| {
        let group = shows.get(index).copied().flatten()?;
        let is_window = window.is_some_and(|window| window.group == group);
        Some(if is_window { "window start".into() } else { "group key".into() })
    };
    let roles: Vec<Option<String>> = (0..compiled.schema.fields().len()).map(role).collect();
    describe_columns(&compiled.schema, roles)
}

/// Gives the replacement of a view the indexes of the view.
fn inherit_indexes(definition: &mut ViewDefinition, replaced: &View) {
    let options = &mut definition.options;
    options.indexes.extend_from_slice(&replaced.definition.options.indexes);
    options.dataflow |= !options.indexes.is_empty() && replaced.definition.options.dataflow;
}

/// Returns the warning for a materialized view that gets slower as it grows.
fn cost_notice(view: &ViewDefinition, compiled: &CompiledView) -> Option<String> {
    if let Some(dataflow) = &compiled.dataflow {
        return dataflow.cost_notice(&view.name);
    }
    (view.materialized && compiled.combines_at_read()).then(|| {
        format!(
            "part of view \"{}\" is computed from all its groups at each read (see EXPLAIN VIEW); \
             WITH (dataflow = true) maintains that part too",
            view.name
        )
    })
}

/// Returns true if a view would be a fold with work at each read, for which no row is final.
fn is_never_final(context: &Context, view: &ViewDefinition) -> bool {
    let (streams, views) = context.host.catalogs();
    context.compiler.compile(view, &streams, &views).is_ok_and(|it| is_read_with_sql(&it))
}

fn is_read_with_sql(view: &CompiledView) -> bool {
    view.maintained.is_some() && view.plan.rows().is_none()
}

/// Returns the warning for a view whose rows may never be sent as final.
fn finality_notice(view: &ViewDefinition, compiled: &CompiledView) -> Option<String> {
    if let Some(dataflow) = &compiled.dataflow {
        return dataflow.silence_notice(&view.name).filter(|_| view.options.idle_after.is_none());
    }

    // With `AFTER`, such a view stays a fold: released programs and backups have that statement.
    (is_read_with_sql(compiled) && view.options.emit_final_after.is_some()).then(|| {
        format!(
            "EMIT FINAL AFTER has no effect on view \"{}\", whose rows are computed at each read: \
             write just EMIT FINAL, and give the delay as WITH (final_after = '…')",
            view.name
        )
    })
}

/// Runs the checks that apply only to new materialized views. The compiler omits them so that
/// existing views keep working.
pub(crate) fn check_new(compiled: &CompiledView) -> Result<(), SqlError> {
    let part = compiled.maintained.as_ref();
    let one_group = part.is_some_and(|part| part.definition.groups.is_empty());
    validation::ordered_limits(compiled.plan.logical(), one_group)?;
    validation::ordered_windows(compiled.plan.logical(), one_group)
}

fn check_constant(context: &Context, compiled: &CompiledView) -> Result<(), SqlError> {
    if compiled.reads.is_empty() && context.host.cluster_version() < CONSTANT_VIEWS {
        return Err(SqlError::unsupported(
            "a materialized view that reads no stream and no view needs all nodes upgraded: use \
             CREATE VIEW (without MATERIALIZED)",
        ));
    }
    Ok(())
}

/// Rejects a replacement that changes the kind of view.
fn check_replaced(definition: &ViewDefinition, is_materialized: bool) -> Result<(), SqlError> {
    let name = &definition.name;
    if is_materialized != definition.materialized {
        return Err(SqlError::invalid(format!(
            "\"{name}\" is {}: drop it first",
            if is_materialized { "a materialized view" } else { "a plain view" }
        )));
    }
    Ok(())
}

fn explain(rows: &[ExplainRow]) -> Result<RecordBatch, SqlError> {
    Rows::default()
        .add("operator", text(rows.iter().map(|row| in_sql(&row.operator))))
        .add("how", text(rows.iter().map(|row| row.how.text().into())))
        .add("why", text(rows.iter().map(|row| row.why.clone())))
        .build()
}

fn show(views: &ViewCatalog, rights: &Rights) -> Result<RecordBatch, SqlError> {
    let seen = || views.iter().filter(move |(name, _)| rights.sees(name)).map(|(_, entry)| entry);
    let definitions = || seen().map(|entry| &entry.current.definition);
    let column =
        |value: &dyn Fn(&ViewDefinition) -> String| -> ArrayRef { text(definitions().map(value)) };
    let maybe = |value: &dyn Fn(&ViewDefinition) -> Option<String>| -> ArrayRef {
        maybe_text(definitions().map(value))
    };
    Rows::default()
        .add("name", column(&|definition| definition.name.clone()))
        .add("materialized", flag(definitions().map(|definition| definition.materialized)))
        .add("reads", column(&|definition| definition.reads.join(", ")))
        .add(
            "retention",
            maybe(&|definition| {
                let retention = definition.options.retention;
                let applies = definition.folds.is_some() || retention.is_some();
                applies.then(|| retention_text(retention))
            }),
        )
        .add(
            "lateness",
            maybe(&|definition| {
                let lateness = definition.options.lateness;
                (!lateness.is_zero()).then(|| retention_text(Some(lateness)))
            }),
        )
        .add(
            "emit_final_after",
            maybe(&|definition| {
                definition.options.emit_final_after.map(|length| retention_text(Some(length)))
            }),
        )
        .add(
            "on_error",
            maybe(&|definition| {
                definition.folds.map(|_| match definition.options.on_error {
                    OnError::Quarantine => "quarantine".into(),
                    OnError::Park => "park".into(),
                })
            }),
        )
        .add("replacing", flag(seen().map(|entry| entry.next.is_some())))
        .add("created_at", time(seen().map(|entry| Some(entry.current.created_at))))
        .add("query", column(&|definition| definition.query.clone()))
        .add(
            "history",
            maybe(&|definition| {
                definition.options.declared_log().map(|log| retention_text(Some(log.history)))
            }),
        )
        .build()
}
