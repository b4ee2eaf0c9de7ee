//! The option `history`, which gives a view a [change log](alluvium_core::change_log).

use std::time::Duration;

use alluvium_core::meta::change_logs::SetChangeLog;
use alluvium_core::view::{ChangeLog, ViewDefinition, ViewEntry};
use alluvium_sql::error::SqlError;
use alluvium_views::fingerprint::hash;
use arrow::datatypes::Schema;

use crate::context::Context;
use crate::context::views::unknown;

/// Runs `ALTER MATERIALIZED VIEW … SET (history = …)`, or `RESET (history)` for `None`.
pub(crate) async fn set_history(
    context: &Context,
    name: String,
    if_exists: bool,
    history: Option<Duration>,
) -> Result<(), SqlError> {
    let views = context.host.views();
    if if_exists && !views.contains_key(&name) {
        return Ok(());
    }
    context.check_owned(&name)?;
    let entry = views.get(&name).ok_or_else(|| unknown(&name, &views))?;
    let mut log = None;
    if let Some(history) = history {
        if !context.can_store_rows(entry.next.as_ref().unwrap_or(&entry.current)) {
            return Err(SqlError::invalid(format!(
                "view \"{name}\" must be built again to get a history: create or replace it as a \
                 materialized view WITH (history = '…')"
            )));
        }
        check_columns(&context.compiled_view(&name)?.schema)?;
        log = Some(ChangeLog::declared(log_id(context, &name, Some(entry)).await?, history));
    } else if newest(entry).options.change_log.is_none() {
        return Ok(());
    }
    Ok(context.host.set_change_log(SetChangeLog { name, log }).await?)
}

/// Gives a new materialized view its log. A replacement goes on with the log of the view.
pub(super) async fn assign(
    context: &Context,
    definition: &mut ViewDefinition,
    replaced: Option<&ViewEntry>,
) -> Result<(), SqlError> {
    let options = &mut definition.options;
    match &mut options.change_log {
        Some(log) => log.id = log_id(context, &definition.name, replaced).await?,
        None => {
            options.change_log = replaced.and_then(|entry| newest(entry).options.declared_log())
        }
    }
    let was_dataflow = replaced.is_some_and(|entry| newest(entry).options.dataflow);
    options.dataflow |= options.change_log.is_some() && was_dataflow;
    Ok(())
}

/// Makes a definition equal to the one that it replaces, if that only has an implicit log besides.
pub(super) fn keep_implicit(definition: &mut ViewDefinition, replaced: &ViewDefinition) {
    let mut declared = replaced.clone();
    declared.options.change_log = replaced.options.declared_log();
    if *definition == declared {
        definition.clone_from(replaced);
    }
}

/// Refuses the names of the fields that a change has beside the view's columns.
pub(super) fn check_columns(schema: &Schema) -> Result<(), SqlError> {
    match ["_change", "_copies"].into_iter().find(|name| schema.index_of(name).is_ok()) {
        Some(name) => Err(SqlError::invalid(format!(
            "a view with a history cannot have a column \"{name}\", because its changes have a \
             field of that name; rename the column with AS"
        ))),
        None => Ok(()),
    }
}

/// Returns the id of a view's log, or a new one if it has none.
async fn log_id(context: &Context, name: &str, entry: Option<&ViewEntry>) -> Result<u64, SqlError> {
    match entry.and_then(|entry| newest(entry).options.declared_log()) {
        Some(log) => Ok(log.id),
        None => {
            let now = context.cluster_time().await?.0;
            Ok(hash(&format!("{now} {name}")) | ChangeLog::FIRST_DECLARED_ID)
        }
    }
}

fn newest(entry: &ViewEntry) -> &ViewDefinition {
    &entry.next.as_ref().unwrap_or(&entry.current).definition
}
