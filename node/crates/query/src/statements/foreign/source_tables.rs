//! Checks the tables of a source that replicates, and plans their copies. Nothing is changed.

use std::collections::{BTreeMap, BTreeSet};

use alluvium_connectors::postgres::Connection;
use alluvium_connectors::postgres::replication::{
    Binding, CopyColumns, ReplicateOptions, Upstream,
};
use alluvium_core::foreign::Definition;
use alluvium_core::foreign::replication::SourceTable;
use alluvium_core::meta::version::SCHEMA_SOURCES;
use alluvium_core::meta::{check_name, check_table_name};
use alluvium_core::schema::{Column, StreamSchema};
use alluvium_formats::sql::ddl;
use alluvium_sql::error::SqlError;

use super::links::column_list;
use crate::context::Context;
use crate::host::Freshness;

/// The most tables of one source.
const TABLES_MAX: usize = 1_000;

/// The statements that prepare the local tables, and warnings.
#[derive(Default)]
pub(super) struct Plan {
    pub statements: Vec<String>,
    pub notices: Vec<String>,
    /// The tables that have been written to, and not by a source that has them now.
    pub replaced: Vec<String>,
}

/// The tables that a source is to have.
pub(super) struct Request<'a> {
    pub tables: &'a [SourceTable],
    /// The number of tables, from the first on, that it has already.
    pub kept: usize,
    pub options: &'a ReplicateOptions,
    /// The columns of the only table, if the statement or a foreign table declares them.
    pub columns: Option<Vec<Column>>,
    /// The sources that give up their tables.
    pub merged: &'a [String],
}

/// Checks that a server can take one more source.
pub(super) async fn check_server(
    context: &Context,
    connection: &Connection,
    server: &str,
    options: &ReplicateOptions,
) -> Result<(), SqlError> {
    let others = Vec::from_iter(sources_of(context, server).into_values());
    Ok(connection.check_replication(options.publication.is_none(), &others).await?)
}

/// Returns the ids of the sources that replicate from a server, by their names.
pub(super) fn sources_of(context: &Context, server: &str) -> BTreeMap<String, u64> {
    let mut sources = BTreeMap::new();
    for object in context.host.foreign().values() {
        if object.replication_link().is_some_and(|link| link.remote.server() == Some(server)) {
            sources.insert(object.name.clone(), object.id);
        }
    }
    sources
}

/// Plans the new tables. The error names all that cannot be copied.
pub(super) async fn plan(
    context: &Context,
    connection: &Connection,
    request: Request<'_>,
) -> Result<Plan, SqlError> {
    if TABLES_MAX < request.tables.len() {
        return Err(SqlError::invalid(format!(
            "a source has at most {TABLES_MAX} tables; use two"
        )));
    }
    let publication = request.options.publication.as_deref().unwrap_or_default();
    let inspected = connection.inspect(request.tables, publication).await?;
    let mut plan = Plan::default();
    let mut problems = Vec::new();
    let mut names = BTreeSet::new();
    let mut remotes = BTreeSet::new();
    for (index, (table, upstream)) in request.tables.iter().zip(inspected).enumerate() {
        if !names.insert(&table.local) || !remotes.insert((&table.schema, &table.table)) {
            problems.push(SqlError::invalid(format!(
                "the source would have \"{}\" twice; leave out {}.{}, or give it a source of its \
                 own under another name and merge that",
                table.local, table.schema, table.table
            )));
        } else if request.kept <= index {
            let add = |upstream| plan.add(context, &request, &table.local, upstream);
            problems.extend(upstream.map_err(SqlError::from).and_then(add).err());
            plan.add_notices(context, table).await?;
        }
    }
    if problems.len() < 2 {
        return problems.pop().map_or(Ok(plan), Err);
    }
    Err(SqlError::invalid(Vec::from_iter(problems.iter().map(SqlError::to_string)).join("\n")))
}

impl Plan {
    /// Tells the client if a table gets another name, or loses rows of its own.
    async fn add_notices(
        &mut self,
        context: &Context,
        table: &SourceTable,
    ) -> Result<(), SqlError> {
        let SourceTable { table: remote, local, .. } = table;
        if check_name(remote).is_err() {
            self.notices.push(format!("\"{remote}\" is copied under the name \"{local}\""));
        }
        let is_copy = context.host.foreign().values().any(|source| source.replicates(local));
        let existing = context.host.catalog().get(local).cloned();
        let Some(existing) = existing.filter(|_| !is_copy) else { return Ok(()) };
        let pins = context.host.pin(&existing, &Freshness::Linearizable).await?;
        if pins.iter().any(|pin| pin.start < pin.end) {
            self.notices.push(format!("the rows of \"{local}\" are replaced with the server's"));
            self.replaced.push(local.clone());
        }
        Ok(())
    }

    fn add(
        &mut self,
        context: &Context,
        request: &Request<'_>,
        local: &str,
        upstream: Upstream,
    ) -> Result<(), SqlError> {
        let invalid = |reason: String| SqlError::invalid(format!("\"{local}\": {reason}"));
        let existing = context.host.catalog().get(local).cloned();
        let columns: Vec<Column> = if let Some(existing) = &existing {
            context.check_owned(local)?;
            for other in context.host.foreign().values() {
                if let Definition::Source(link) = &other.definition
                    && link.locals().any(|name| name == local)
                    && !request.merged.contains(&other.name)
                {
                    return Err(invalid(format!(
                        "it is filled by source \"{}\" already",
                        other.name
                    )));
                }
            }
            existing.definition.schema.input_columns().cloned().collect()
        } else {
            check_table_name(local).map_err(|error| invalid(error.to_string()))?;
            if context.is_present(local) || context.host.foreign().contains_key(local) {
                return Err(invalid("the name is taken; choose another schema".into()));
            }
            let chosen = || upstream.chosen_columns(request.options);
            let columns = upstream.with_key(request.columns.clone().unwrap_or_else(chosen))?;
            StreamSchema::of_table(columns.clone()).map_err(|error| invalid(error.to_string()))?;
            let key = columns.iter().filter(|column| column.options.is_key);
            let key = Vec::from_iter(key.map(|column| ddl::name(&column.name))).join(", ");
            let list = column_list(&columns);
            let name = ddl::qualified(local);
            self.statements.push(format!("CREATE TABLE {name} ({list}, PRIMARY KEY ({key}))"));
            columns
        };
        self.notices.extend(upstream.numeric_notices(&columns));
        let binding = Binding::new(upstream, CopyColumns::new(columns))?;
        if binding.columns.is_keyless() && context.host.cluster_version() < SCHEMA_SOURCES {
            return Err(invalid("it needs a PRIMARY KEY until all nodes are upgraded".into()));
        }
        match &request.options.publication {
            Some(publication) => binding.check_published(publication)?,
            None => binding.check_owned()?,
        }
        if binding.has_children() {
            self.notices
                .push(format!("\"{local}\" gets no rows of the tables that inherit from it"));
        }
        Ok(())
    }
}

/// Checks the columns that only one of two sets of options names, and returns the statements that
/// change them in the tables that exist.
pub(super) async fn column_changes(
    context: &Context,
    connection: &Connection,
    tables: &[SourceTable],
    old: &ReplicateOptions,
    new: &ReplicateOptions,
) -> Result<Vec<String>, SqlError> {
    let mut paths = &old.text_columns ^ &new.text_columns;
    paths.extend(&old.exclude_columns ^ &new.exclude_columns);
    let inspected = connection.inspect(tables, "").await?;
    let mut statements = Vec::new();
    for (table, upstream) in tables.iter().zip(inspected) {
        let Ok(upstream) = upstream else { continue };
        let chosen = upstream.chosen_columns(new);
        let local = context.host.catalog().get(&table.local).cloned();
        for name in upstream.table.columns.iter().map(|column| &column.name) {
            let is_named = paths.remove(&format!("{}.{name}", table.table));
            let Some(local) = local.as_ref().filter(|_| is_named) else { continue };
            let own = local.definition.schema.columns().iter().find(|own| own.name == *name);
            let wanted = chosen.iter().find(|wanted| wanted.name == *name);
            if own.map(|own| &own.column_type) != wanted.map(|wanted| &wanted.column_type) {
                let mut actions =
                    Vec::from_iter(own.map(|_| format!("DROP COLUMN {}", ddl::name(name))));
                actions.extend(wanted.map(|column| format!("ADD COLUMN {}", ddl::column(column))));
                statements.push(format!(
                    "ALTER TABLE {} {}",
                    ddl::qualified(&table.local),
                    actions.join(", ")
                ));
            }
        }
    }
    match new.text_columns.union(&new.exclude_columns).find(|path| paths.contains(*path)) {
        Some(path) => {
            Err(SqlError::invalid(format!("the source has no column {path}; write table.column")))
        }
        None => Ok(statements),
    }
}
