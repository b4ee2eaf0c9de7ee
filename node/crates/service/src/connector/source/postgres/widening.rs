//! Gives a local column the wider type that the remote one has taken, or names another remedy.

use alluvium_connectors::ConnectorError;
use alluvium_connectors::postgres::replication::{Binding, Mismatch, Shortfall, Upstream};
use alluvium_core::foreign::Remote;
use alluvium_core::foreign::replication::SourceTable;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::schema::ColumnType;
use alluvium_formats::sql::ddl;
use alluvium_query::ErrorKind;
use alluvium_query::host::Freshness;

use super::PostgresSource;
use crate::connector::task::Result;

impl PostgresSource {
    /// Matches a table with the remote one, after widening its columns where that is possible.
    ///
    /// A waiter does so too, since only the attempt tells whether the table can be copied.
    pub(super) async fn widen_and_bind(
        &self,
        table: &SourceTable,
        upstream: Upstream,
    ) -> Result<std::result::Result<Binding, ConnectorError>> {
        let mut mismatches = upstream.mismatches(self.local(&table.local)?.columns.copied());
        // The user has chosen the types of a source of one table. They stay while they can be read.
        mismatches.retain(|it| self.is_of_schema() || it.shortfall == Shortfall::Kind);
        for mismatch in mismatches {
            let remedy = match &mismatch.wider {
                Some(wider) => Box::pin(self.widen(table, &mismatch, wider)).await?,
                None => Some(self.replacement(table, &mismatch)),
            };
            // A value that is only too large goes to dead letters.
            if let Some(remedy) = remedy.filter(|_| mismatch.shortfall != Shortfall::Range) {
                let Mismatch { column, remote, .. } = mismatch;
                return Ok(Err(ConnectorError::Invalid(format!(
                    "column \"{}\" of {} is {remote}, which {} cannot hold; {remedy}",
                    column.name, upstream.table.sql, column.column_type
                ))));
            }
        }
        Ok(Binding::new(upstream, self.local(&table.local)?.columns))
    }

    fn is_of_schema(&self) -> bool {
        matches!(self.link.remote, Remote::Schema { .. })
    }

    /// Widens a column as the source's owner. Returns a remedy if that is refused.
    async fn widen(
        &self,
        table: &SourceTable,
        mismatch: &Mismatch,
        wider: &ColumnType,
    ) -> Result<Option<String>> {
        if self.present()?.is_paused {
            return Ok(Some("resume the source, which widens it".into()));
        }
        let sql = format!(
            "ALTER TABLE {} ALTER COLUMN {} TYPE {}",
            ddl::qualified(&table.local),
            ddl::name(&mismatch.column.name),
            ddl::column_type(wider)
        );
        let owner = self.cluster.known().access.owner(&self.object.key()).map(Into::into);
        let engine = self.engine.for_caller(owner.map_or(Caller::Unrestricted, Caller::Role));
        let Err(error) = engine.run(&sql, Freshness::Linearizable).await else {
            self.meta.catch_up().await?;
            return Ok(None);
        };
        let kind = error.kind();
        if !matches!(kind, ErrorKind::InvalidArgument | ErrorKind::Unsupported | ErrorKind::Denied)
        {
            return Err(error.into());
        }
        Ok(Some(if mismatch.column.options.is_key {
            self.replacement(table, mismatch)
        } else {
            format!("{sql} is refused: {error}")
        }))
    }

    /// Returns the remedy for a column that cannot be widened.
    fn replacement(&self, table: &SourceTable, mismatch: &Mismatch) -> String {
        let local = ddl::qualified(&table.local);
        if !mismatch.column.options.is_key {
            let name = ddl::name(&mismatch.column.name);
            let fresh = ddl::column_type(&mismatch.fresh);
            return format!(
                "to copy it again, run: ALTER TABLE {local} DROP COLUMN {name}, ADD COLUMN {name} \
                 {fresh}"
            );
        }
        if !self.is_of_schema() {
            return "drop the source, its table and its foreign table, and create them again"
                .into();
        }
        let alter = format!("ALTER SOURCE {}", ddl::name(&self.object.name));
        let remote = format!("{}.{}", ddl::name(&table.schema), ddl::name(&table.table));
        format!(
            "to copy the table again, run: {alter} DROP TABLE {local}; DROP TABLE {local}; {alter} \
             ADD TABLE {remote}"
        )
    }
}
