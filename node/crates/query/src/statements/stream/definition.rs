//! Checks the parts of a stream's definition that need the engine: its expressions, its topic and
//! its dead-letter table.

use alluvium_core::meta::topics;
use alluvium_core::schema::{Computed, UnknownFields};
use alluvium_core::stream::StreamDefinition;
use alluvium_formats::rows::dead_letters;
use alluvium_sql::error::{ErrorKind, SqlError};

use crate::computed::ComputedColumns;
use crate::context::Context;

/// Validates a new or changed definition, and creates its dead-letter table if that is missing.
/// A table that `before` already names is left alone.
pub(crate) async fn prepare_definition(
    context: &Context,
    definition: &StreamDefinition,
    before: Option<&StreamDefinition>,
) -> Result<(), SqlError> {
    check_keys(definition, &ComputedColumns::new(&context.base, &definition.schema)?)?;
    check_keep_column(definition)?;
    check_topic(context, definition)?;
    if let Some(conflict) = definition.settings_conflict() {
        return Err(SqlError::invalid(conflict));
    }
    let former = before.map(|before| before.schema.topic());
    if !context.host.has_tier()
        && let Some(reason) = definition.schema.topic().refusal_without_tier(former)
    {
        return Err(SqlError::invalid(reason));
    }
    let table = definition.schema.input().dead_letters.as_ref();
    let known = before.and_then(|before| before.schema.input().dead_letters.as_ref());
    match table.filter(|_| table != known) {
        Some(table) => prepare_dead_letters(context, definition, table).await,
        None => Ok(()),
    }
}

/// Refuses a topic whose clients reach another stream or view.
fn check_topic(context: &Context, definition: &StreamDefinition) -> Result<(), SqlError> {
    let Some(topic) = &definition.schema.topic().name else { return Ok(()) };
    let (streams, views) = context.host.catalogs();
    let has_log = |name: &str| {
        views.get(name).is_some_and(|view| view.current.definition.options.declared_log().is_some())
    };
    if topics::resolve(&streams, has_log, topic).is_some_and(|name| name != definition.name) {
        let reason = format!("topic \"{topic}\" exists already; choose another name");
        return Err(SqlError::new(ErrorKind::AlreadyExists, reason));
    }
    Ok(())
}

/// Nodes write to the table for every producer, so whoever names it must be allowed to.
async fn prepare_dead_letters(
    context: &Context,
    stream: &StreamDefinition,
    table: &str,
) -> Result<(), SqlError> {
    if table == stream.name {
        return Err(SqlError::invalid("a stream cannot be its own dead-letter table"));
    }
    if !context.is_present(table) {
        context.check_create(table, false)?;
        let definition = StreamDefinition {
            name: table.to_owned(),
            schema: dead_letters::schema(),
            partition_by: Vec::new(),
            event_time: dead_letters::schema().position("time"),
            partitions: 1,
            retention: None,
            ..stream.clone()
        };
        context.host.create_stream(definition, true, context.caller.owner()).await?;
    }
    context.rights().takes_dead_letters(table)?;
    match context.host.catalog().get(table) {
        Some(found) => dead_letters::check(&found.definition).map_err(SqlError::invalid),
        None => Err(SqlError::invalid(format!("dead_letters: \"{table}\" is not a stream"))),
    }
}

/// Refuses a key that may differ when a batch is sent again. The retry would route rows to other
/// partitions than the first attempt, and they would be lost or duplicated.
fn check_keys(definition: &StreamDefinition, computed: &ComputedColumns) -> Result<(), SqlError> {
    let is_table = definition.schema.is_table();
    for &key in &definition.partition_by {
        let column = &definition.schema.columns()[key];
        if is_table && matches!(column.options.computed, Some(Computed::Generated(_))) {
            return Err(SqlError::invalid(format!(
                "column \"{}\" is part of the primary key, so it cannot be generated",
                column.name
            )));
        }
        if let Some(function) = computed.varying_function(key)
            && !(is_table && (definition.partitions == 1 || column.draws()))
        {
            return Err(SqlError::invalid(format!(
                "the partition key \"{}\" depends on {function}(), so a retried batch would reach \
                 other partitions; let the producer send the value, or choose another key",
                column.name
            )));
        }
    }
    Ok(())
}

fn check_keep_column(definition: &StreamDefinition) -> Result<(), SqlError> {
    let schema = &definition.schema;
    let UnknownFields::Keep { column: name } = &schema.input().unknown_fields else {
        return Ok(());
    };
    let column = schema.position(name).map(|index| &schema.columns()[index]);
    if column.is_some_and(|it| matches!(it.options.computed, Some(Computed::Generated(_)))) {
        return Err(SqlError::invalid(format!(
            "column \"{name}\" keeps unknown fields, so it cannot be generated"
        )));
    }
    Ok(())
}

/// Gives `JSONB` its former meaning while some node may not know the type.
pub(super) fn fit_cluster_version(context: &Context, definition: &mut StreamDefinition) {
    if context.host.cluster_version() < alluvium_core::meta::version::JSONB {
        definition.schema.replace_jsonb();
    }
}
