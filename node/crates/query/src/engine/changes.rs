//! The methods that read the earlier changes of tables and views. They check no privilege.

use std::sync::Arc;

use alluvium_core::change_log::Deletions;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_core::time::Time;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::Graph;
use futures::future::BoxFuture;

use super::Engine;
use crate::context::past::change_log::PinnedLog;
use crate::context::past::table_replay::{self, ChangeStream};
use crate::context::stored::StoredRows;

impl StoredRows {
    /// Returns the dataflow that computes the rows.
    #[must_use]
    pub fn graph(&self) -> &Graph {
        &self.rows.plan.graph
    }
}

impl Engine {
    /// Returns the net changes of a table between two frontiers, or `None` if its log does not have
    /// the first. The rows need [`StoredRows::shown`].
    pub fn table_changes<'a>(
        &'a self,
        table: &'a Arc<Stream>,
        since: &'a Frontier,
        until: &'a Frontier,
    ) -> BoxFuture<'a, Result<Option<ChangeStream>, SqlError>> {
        Box::pin(table_replay::changes(self.inner.context(), table, since, until))
    }

    /// Pins the records of a change log up to an append time, or all that are acknowledged.
    pub fn pin_log<'a>(
        &'a self,
        stream: &'a Arc<Stream>,
        time: Option<Time>,
    ) -> BoxFuture<'a, Result<PinnedLog, SqlError>> {
        Box::pin(PinnedLog::new(self.inner.context(), stream, time))
    }

    /// Returns the deletions that have reached a view.
    #[must_use]
    pub fn deletions_below(&self, stored: &StoredRows) -> Deletions {
        self.inner.context().deletions_below(stored.id(), &stored.rows.plan)
    }
}
