//! Compares a table with the server's while the source goes on.
//!
//! The remote snapshot lies between two frontiers of the copy. A row that has no event between them
//! must be the same on both sides. The others have just been written from the server's log.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use alluvium_connectors::postgres::Connection;
use alluvium_connectors::postgres::replication::Binding;
use alluvium_core::foreign::replication::SourceTable;
use alluvium_core::meta::ForeignChange;
use alluvium_dataflow::maintainer::ends;
use alluvium_query::host::{Freshness, SourceAudit};
use alluvium_query::{QueryResult, SqlError};
use futures::TryStreamExt;

use super::PostgresSource;
use super::digest::{Digests, RANGES, hashes, row_hashes};
use crate::connector::task::{Result, TaskError};

/// The longest wait for the source while the remote table is locked against migrations.
const CATCH_UP_MAX: Duration = Duration::from_secs(60);

/// The most rows that may change between the two frontiers.
const CHANGED_MAX: usize = 3_000_000;

impl PostgresSource {
    /// Audits a table, and with `repairs` has the source mend what differs and compares again.
    pub(crate) async fn audit(
        &self,
        table: &SourceTable,
        repairs: bool,
    ) -> std::result::Result<SourceAudit, SqlError> {
        let mut audit = Box::pin(self.compare(table)).await?;
        if repairs && audit.differing != 0 {
            self.change(ForeignChange::Repair(table.local.clone())).await?;
            audit.remaining = Box::pin(self.compare(table)).await?.differing;
        }
        Ok(audit)
    }

    async fn compare(&self, table: &SourceTable) -> Result<SourceAudit> {
        self.wait_for(std::slice::from_ref(table), None).await?;
        let connection = self.connect().await?;
        let binding = self.bind_one(&connection, table).await?;
        let read = Box::pin(self.compare_on(&connection, &binding, table));
        self.giving_way(&connection, &binding, read).await
    }

    async fn compare_on(
        &self,
        connection: &Connection,
        binding: &Arc<Binding>,
        table: &SourceTable,
    ) -> Result<SourceAudit> {
        let tables = std::slice::from_ref(table);
        let busy =
            || TaskError::Other(format!("\"{}\" is changing too fast; try again", table.local));
        let local = self.local(&table.local)?;
        let columns = &local.columns;

        // Enclose the snapshot.
        let before = ends(&self.engine.host().pin(&local.stream, &Freshness::Linearizable).await?);
        connection.wait_for_writers(binding).await?;
        connection.begin_snapshot(binding).await?;
        let waited = tokio::time::timeout(CATCH_UP_MAX, self.wait_for(tables, None)).await;
        let position = waited.map_err(|_| busy())??.position;
        let QueryResult { mut batches, mut as_of, .. } = local.scan(&local.all()).await?;
        let (_, after) = as_of.pop().ok_or_else(busy)?;
        let mut changed = HashSet::new();
        let mut log = local.log(&columns.identity, &before, after).await?;
        while let Some(events) = log.try_next().await? {
            changed.extend(hashes(columns, &events, &columns.identity)?);
            if CHANGED_MAX < changed.len() {
                return Err(busy());
            }
        }

        // Digest the other rows, the server's first so that its lock ends early.
        let mut other = Digests::new();
        let mut rows = 0;
        let mut omitted = 0;
        let mut remote = connection.copy_out(binding).await?;
        while let Some(converted) = remote.try_next().await? {
            rows += converted.events.num_rows();
            omitted += converted.bad.len();
            other.add(row_hashes(columns, &converted.events)?, &changed);
        }
        connection.query("COMMIT").await?;
        let mut own = Digests::new();
        while let Some(batch) = batches.try_next().await? {
            own.add(row_hashes(columns, &batch)?, &changed);
        }
        let differing: usize = own.differing(&other, u64::MAX).iter().map(HashSet::len).sum();
        Ok(SourceAudit { position, rows, omitted, ranges: RANGES, differing, remaining: differing })
    }
}
