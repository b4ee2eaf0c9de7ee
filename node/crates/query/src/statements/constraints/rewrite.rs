//! Changes the key of a table, or the stored values of a column, by copying the table.
//!
//! The rows go into a new stream under a working name. One command then sets the old stream aside
//! and gives its name to the new one. The views follow the old stream, as after any rename, until
//! they are replaced by their former queries. The catalog is valid after each of these steps.

use std::sync::Arc;
use std::time::Duration;

use alluvium_core::meta::{ObjectCommand, derived_name, split_table_name, table_name};
use alluvium_core::schema::topic::TopicOptions;
use alluvium_core::stream::{Stream, StreamDefinition};
use alluvium_core::view::{ViewCatalog, ViewDefinition, ViewEntry};
use alluvium_formats::sql::ddl;
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::Statement;
use alluvium_sql::parser::parameters::Placeholders;
use alluvium_sql::parser::view::HistoryLoss;
use futures::TryStreamExt;

use super::unique::UniqueKey;
use super::validation::{TableLock, Validator};
use crate::alter::Sources;
use crate::context::Context;
use crate::context::appends::in_pieces;
use crate::host::{Freshness, HostError};
use crate::statements::access::policies;
use crate::statements::stream::create::Unfilled;
use crate::statements::stream::{alter, insert};
use crate::statements::table::statements::quoted;
use crate::statements::table::temporal_readers::joined_streams;
use crate::statements::view::{self, binding::Binder};

/// The longest wait for the views of a table to be built again.
const VIEWS_WAIT_MAX: Duration = Duration::from_secs(120);

const POLL: Duration = Duration::from_millis(20);

/// Refuses a copy that would break a view, a policy or a topic.
pub(crate) fn check(
    context: &Context,
    old: &Stream,
    binder: &Binder,
    definition: &StreamDefinition,
) -> Result<(), SqlError> {
    let StreamDefinition { name, schema, .. } = &old.definition;
    alter::check_not_audit(name)?;
    context.check_view_rows(std::slice::from_ref(name))?;
    policies::check_policies_allow_rename(context, name)?;
    policies::check_policies_allow_columns(context, name, schema, &definition.schema)?;
    if let Some(obstacle) = obstacle(context, old) {
        return Err(SqlError::unsupported(format!(
            "this change must copy \"{name}\", but {obstacle}: create a new table, and fill it \
             with INSERT … SELECT"
        )));
    }
    for view in binder.readers(name) {
        context.check_owned(&view.definition.name)?;
        for (index, column) in schema.own_columns().iter().enumerate() {
            let mut kept = definition.schema.columns().iter();
            if !kept.any(|new| new.name == column.name && new.column_type == column.column_type)
                && binder.reads_column(view, old, index)?
            {
                return Err(SqlError::invalid(format!(
                    "column \"{}\" cannot change, because it is read by view \"{}\"; drop that first",
                    column.name, view.definition.name
                )));
            }
        }
        binder.check_allows_copy(view, old, definition)?;
    }
    Ok(())
}

/// Returns what depends on the offsets or the history of a table, which a copy does not keep.
fn obstacle(context: &Context, table: &Stream) -> Option<&'static str> {
    let definition = &table.definition;
    let (streams, views) = context.host.catalogs();
    let loses_history = |entry: &ViewEntry| {
        let compiled = context.compiler.compiled(&entry.current, &streams, &views).ok();
        let plan = compiled.and_then(|compiled| compiled.dataflow.clone());
        let inputs = plan.map(|plan| plan.streams.to_vec()).unwrap_or_default();
        inputs.iter().any(|input| input.id == table.id)
            && inputs.iter().any(|input| input.definition.expires())
    };
    if *definition.schema.topic() != TopicOptions::default() {
        Some("it is a Kafka topic")
    } else if definition.expires() || definition.local_retention.is_some() {
        Some("it has a retention")
    } else if context
        .host
        .foreign()
        .values()
        .any(|it| it.definition.uses().contains(&definition.name))
    {
        Some("a source or sink uses it")
    } else if !joined_streams(context, table.id).is_empty() || views.values().any(loses_history) {
        Some("a view that reads it could not be built again with its history")
    } else {
        None
    }
}

/// Replaces a table by a copy with another definition.
pub(crate) async fn run(
    context: &Context,
    old: &Stream,
    binder: &Binder,
    definition: StreamDefinition,
    sources: &Sources,
) -> Result<(), SqlError> {
    let name = &old.definition.name;
    let lock = TableLock::take(context, old).await?;
    let context = &Context { transaction: None, ..context.clone() };
    let host = &context.host;

    // Fill the new stream. It is purged if the statement ends before it has the table's name.
    let interim = free_name(context, name, "new");
    let created = StreamDefinition { name: interim.clone(), ..definition };
    host.create_stream(created, false, context.caller.owner()).await?;
    let new =
        host.catalog().get(&interim).cloned().ok_or(HostError::UnknownStream { name: interim })?;
    let mut unfilled = Unfilled { host: Arc::clone(host), stream: Some(Arc::clone(&new)) };
    let copied = Box::pin(copy(context, old, &new, sources)).await;
    if copied.is_err() || lock.was_passed(0).await? {
        unfilled.remove().await?;
        return copied.and(Err(SqlError::conflict(format!(
            "\"{name}\" got rows while it was copied, and is unchanged; stop its producers and try again"
        ))));
    }

    // Exchange the two. From then on, the old stream refuses writes that were meant for the name.
    let aside = free_name(context, name, "old");
    let mut former = StreamDefinition { name: aside.clone(), ..old.definition.clone() };
    former.schema.raise_version();
    let version = former.schema.version();
    former.schema.declarations_mut().enforced_from = version;
    let readers = binder.readers_after_rename(name, &aside)?;
    let rename = Box::new(alter::command(context, old, binder, former, readers)?);
    let views = host.views();
    host.change_object(ObjectCommand::Replace { rename, successor: new.id }).await?;
    unfilled.stream = None;

    let finished = async {
        let was_passed = lock.was_passed(version).await?;
        drop(lock);
        Box::pin(move_views(context, name, &views)).await?;
        if was_passed {
            return Err(SqlError::unavailable("the last rows of a producer were not copied"));
        }
        Ok(host.drop_stream(&aside, true, true).await?)
    };
    finished.await.map_err(|error: SqlError| {
        SqlError::in_doubt(format!(
            "\"{name}\" was changed, but its former rows remain as \"{aside}\"; drop that once no \
             view reads it: {error}"
        ))
    })?;
    Ok(())
}

fn free_name(context: &Context, table: &str, label: &str) -> String {
    let (schema, name) = split_table_name(table);
    let is_taken = |name: &str| context.is_present(&table_name(schema, name));
    table_name(schema, &derived_name(name, &["rewrite".into()], label, &is_taken))
}

/// Appends the rows of `old` to `new`, and checks them against all constraints.
async fn copy(
    context: &Context,
    old: &Stream,
    new: &Arc<Stream>,
    sources: &Sources,
) -> Result<(), SqlError> {
    let columns = new.definition.schema.input_columns();
    let (names, values): (Vec<_>, Vec<_>) = columns
        .filter_map(|column| {
            let name = quoted(&column.name);
            let value = format!("({}) AS {name}", sources.get(&column.name)?);
            Some((name, value))
        })
        .unzip();
    let table = ddl::qualified(&old.definition.name);
    let text = format!(
        "INSERT INTO {table} ({}) SELECT {} FROM {table}",
        names.join(", "),
        values.join(", ")
    );
    let Statement::Insert { mut insert, .. } = context.parse(&text, Placeholders::NONE)? else {
        return Err(SqlError::internal("an INSERT was parsed as something else"));
    };
    let insert::Target { tables, defaulted } = insert::Target::new(new, &mut insert, Vec::new())?;
    let source =
        insert::run_source(context, new, (*insert, false), tables, &Freshness::Linearizable)
            .await?;

    // Errors name the table as the user knows it.
    let mut known = Stream::clone(new);
    known.definition.name.clone_from(&old.definition.name);
    let known = Arc::new(known);
    let primary = known.definition.schema.is_table().then(|| UniqueKey::primary(&known));
    let mut validator = Validator::new(context, &known, primary)?;
    let defaulted = defaulted.of_stored_rows();
    let mut pieces = in_pieces(source.batches);
    while let Some(rows) = pieces.try_next().await? {
        let events = context.sift(&known, &defaulted, rows, false)?.batch;
        validator.check(&events)?;
        context.host.append(new, events).await?;
    }
    Ok(())
}

/// Gives the views that have read a table their queries from `before`, and waits for their builds.
async fn move_views(
    context: &Context,
    table: &String,
    before: &ViewCatalog,
) -> Result<(), SqlError> {
    let newest = before.values().map(|entry| entry.next.as_ref().unwrap_or(&entry.current));
    let mut newest = Vec::from_iter(newest);
    newest.sort_by_key(|view| view.id);
    let last_known = newest.last().map(|view| view.id);
    newest.retain(|view| view.definition.reads.contains(table));
    let is_building = || {
        let views = context.host.views();
        views
            .values()
            .filter_map(|entry| entry.next.as_ref())
            .any(|next| last_known < Some(next.id))
    };
    for view in newest {
        let definition = ViewDefinition { folds: None, ..view.definition.clone() };
        Box::pin(view::create_view(
            context,
            definition,
            Vec::new(),
            false,
            true,
            HistoryLoss::Refused,
        ))
        .await?;
    }
    let built = async {
        while is_building() {
            tokio::time::sleep(POLL).await;
        }
    };
    let waited = tokio::time::timeout(VIEWS_WAIT_MAX, built).await;
    waited.map_err(|_| SqlError::unavailable("its views are still being built again"))
}
