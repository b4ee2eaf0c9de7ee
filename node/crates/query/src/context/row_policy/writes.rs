//! Checks the rows that a caller writes, and those that it replaces or deletes.

use std::sync::Arc;

use alluvium_core::meta::access::{RowCommand, RowsVisible};
use alluvium_core::meta::split_table_name;
use alluvium_core::stream::Stream;
use alluvium_sql::error::{ErrorKind, SqlError};
use alluvium_sql::names::TARGET;
use arrow::array::RecordBatch;
use datafusion::sql::sqlparser::ast::{self, Ident, ObjectName, SetExpr, TableFactor};

use super::filter::{RowFilter, own_columns};
use crate::catalog::table_names::TableUse;
use crate::context::Context;
use crate::rights::Rights;

/// The table in the schema [`TARGET`] with the rows that a statement may update or delete.
pub(crate) const CHANGEABLE: &str = "changeable rows";

/// PostgreSQL's words for a write that a policy forbids.
const VIOLATION: &str = "violates row-level security policy";

/// Returns true if a policy has refused a write. Earlier rows of its statement may be stored.
pub(crate) fn is_violation(error: &SqlError) -> bool {
    error.kind() == ErrorKind::Denied && error.to_string().contains(VIOLATION)
}

impl Context {
    /// Checks rows that the caller writes with `INSERT` or `UPDATE`.
    pub(crate) async fn check_new_rows(
        &self,
        table: &Stream,
        command: RowCommand,
        rows: &RecordBatch,
    ) -> Result<(), SqlError> {
        if self.all_pass(table, command, rows, Rights::new_rows).await? {
            return Ok(());
        }
        let name = &table.definition.name;
        Err(SqlError::denied(format!("new row {VIOLATION} for table \"{name}\"")))
    }

    /// Checks stored rows that the caller has named by their keys, to replace or delete them.
    pub(crate) async fn check_existing_rows(
        &self,
        table: &Stream,
        command: RowCommand,
        rows: &RecordBatch,
    ) -> Result<(), SqlError> {
        if self.all_pass(table, command, rows, Rights::existing_rows).await? {
            return Ok(());
        }
        let reason = format!(
            "{} of an existing row {VIOLATION} for table \"{}\": the key belongs to a row that you \
             may not change",
            command.keyword(),
            table.definition.name
        );
        Err(SqlError::denied(reason))
    }

    async fn all_pass(
        &self,
        table: &Stream,
        command: RowCommand,
        rows: &RecordBatch,
        allowed_rows: fn(&Rights, &str, RowCommand) -> RowsVisible,
    ) -> Result<bool, SqlError> {
        // The policies are kept under the present name, and the table may just have been renamed.
        let allowed = || {
            let rights = self.rights();
            let streams = self.host.catalog();
            let name = &table.definition.name;
            let is_same = |present: &&Arc<Stream>| present.id == table.id;
            let present = streams.get(name).filter(is_same);
            let present = present.or_else(|| streams.values().find(is_same));
            allowed_rows(&rights, present.map_or(name, |present| &present.definition.name), command)
        };
        let before = allowed();
        if self.allows_all(table, &before, rows).await? {
            return Ok(true);
        }
        // A policy may just have been created through another node.
        self.host.catch_up().await?;
        let after = allowed();
        Ok(after != before && self.allows_all(table, &after, rows).await?)
    }

    async fn allows_all(
        &self,
        table: &Stream,
        allowed: &RowsVisible,
        rows: &RecordBatch,
    ) -> Result<bool, SqlError> {
        if *allowed == RowsVisible::All || rows.num_rows() == 0 {
            return Ok(true);
        }
        let condition = self.condition(&table.definition.name, allowed)?;
        let filter = Box::pin(RowFilter::new(self, condition, &own_columns(table))).await?;
        Ok(filter.passes(rows).await?.false_count() == 0)
    }

    /// Returns the engine that runs the query of a statement. An `UPDATE` or `DELETE` reads `table`
    /// first. If the caller may change fewer of its rows than it may read, that reference becomes
    /// one to [`CHANGEABLE`].
    pub(crate) fn restrict_target(
        &self,
        table: &str,
        command: RowCommand,
        insert: &mut ast::Insert,
    ) -> Result<Context, SqlError> {
        let rights = self.rights();
        if command == RowCommand::Insert
            || rights.existing_rows(table, command) == rights.rows(table)
        {
            return Ok(self.clone());
        }
        if let Some(SetExpr::Select(select)) = insert.source.as_mut().map(|query| &mut *query.body)
            && let Some(TableFactor::Table { name, alias, .. }) =
                select.from.first_mut().map(|from| &mut from.relation)
        {
            *name = ObjectName::from(vec![Ident::new(TARGET), Ident::with_quote('"', CHANGEABLE)]);
            TableUse { name, alias }.keep_known_as(split_table_name(table).1);
            return Ok(Context { changed: Some((table.to_owned(), command)), ..self.clone() });
        }
        Err(SqlError::internal("a statement that changes rows does not read their table"))
    }
}
