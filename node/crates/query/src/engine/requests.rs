//! The methods that serve requests other than running a statement.

use std::ops::Range;
use std::sync::Arc;

use alluvium_core::ids::{Offset, PartitionNumber};
use alluvium_core::meta::access::RowsVisible;
use alluvium_core::schema::ColumnType;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_dataflow::routing::Key;
use alluvium_sql::error::SqlError;
use arrow::array::ArrayRef;
use arrow::array::RecordBatch;
use futures::future::BoxFuture;

use super::Engine;
use crate::context::fragment::Response;
use crate::context::result::StatementDescription;
use crate::context::row_policy::filter::RowFilter;
use crate::context::stored::{Followed, Found, StoredRows};
use crate::distributed::FragmentInput;
use crate::host::Freshness;
use crate::output::BatchStream;
use crate::statements::table::guard::CheckedEvents;
use crate::statements::table::log;

impl Engine {
    /// Checks events in the log schema. `skipped` are partitions of a table that have appended
    /// their share already, which is not checked and can have no effect.
    ///
    /// # Errors
    /// Fails with `ErrorKind::Denied` if the caller may not append one of the events.
    pub fn check_events<'a>(
        &'a self,
        stream: &'a Arc<Stream>,
        events: RecordBatch,
        skipped: &'a [PartitionNumber],
    ) -> BoxFuture<'a, Result<CheckedEvents, SqlError>> {
        self.inner.check_events(stream, events, skipped)
    }

    /// Writes those checked events of a table again that had no effect. `appended` has the offsets
    /// of each partition's share. Returns the frontier after those writes.
    ///
    /// # Errors
    /// Fails if another writer has stored a row that the caller may not change, or the outcome
    /// cannot be read. Other events may have taken effect.
    pub fn settle_events<'a>(
        &'a self,
        table: &'a Arc<Stream>,
        checked: CheckedEvents,
        appended: &'a [(PartitionNumber, Range<Offset>)],
    ) -> BoxFuture<'a, Result<Frontier, SqlError>> {
        self.inner.settle_events(table, checked, appended)
    }

    /// Describes a statement. `known` holds the parameter types that the client specified.
    pub fn describe<'a>(
        &'a self,
        sql: &'a str,
        known: &'a [Option<ColumnType>],
    ) -> BoxFuture<'a, Result<StatementDescription, SqlError>> {
        self.inner.describe(sql, known)
    }

    /// Returns the cached description of a statement, unless the catalog has changed since.
    pub fn described(
        &self,
        sql: &str,
        known: &[Option<ColumnType>],
    ) -> Option<StatementDescription> {
        self.inner.described(sql, known)
    }

    /// Executes a fragment for another node. Rows are computed as the stream is polled.
    pub fn execute_fragment<'a>(&'a self, fragment: &'a [u8], over: FragmentInput) -> Response<'a> {
        self.inner.execute_fragment(fragment, over)
    }

    /// Serves a request that another node has sent with [`Workers::call`].
    pub fn serve_task<'a>(&'a self, request: &'a [u8]) -> Response<'a> {
        self.inner.serve_task(request)
    }

    /// Returns the filter for the rows of a table or view that [`crate::rights::Rights`] allows to
    /// the caller, or `None` if it allows all.
    ///
    /// # Errors
    /// Fails if the table is gone, or a condition cannot be planned.
    pub fn row_filter<'a>(
        &'a self,
        table: &'a str,
        allowed: &'a RowsVisible,
    ) -> BoxFuture<'a, Result<Option<RowFilter>, SqlError>> {
        self.inner.row_filter(table, allowed)
    }

    /// Returns the rows of the table or dataflow with this name, or `None` if it is neither.
    ///
    /// # Errors
    /// Fails if the view cannot be planned.
    pub fn stored(&self, name: &str) -> Result<Option<StoredRows>, SqlError> {
        self.inner.stored(name)
    }

    /// Returns the rows with some keys. `keys` has the number of one of [`StoredRows::orders`] and
    /// an array for each of its leading columns. `limits` are in rows and in bytes.
    ///
    /// # Errors
    /// Fails if the copy cannot reach the frontier, or the rows have too many bytes.
    pub fn lookup<'a>(
        &'a self,
        stored: &'a StoredRows,
        keys: (usize, Vec<ArrayRef>),
        limits: (usize, usize),
        freshness: &'a Freshness,
    ) -> BoxFuture<'a, Result<Found, SqlError>> {
        self.inner.lookup(stored, keys, limits, freshness)
    }

    /// Returns the changes of a table between two frontiers, in any order and whatever its gate
    /// hides. They have the named columns, `_deleted` and `_offset`. No privilege is checked.
    pub fn table_events<'a>(
        &'a self,
        table: &'a Arc<Stream>,
        columns: Vec<String>,
        from: &'a Frontier,
        to: Frontier,
    ) -> BoxFuture<'a, Result<BatchStream, SqlError>> {
        Box::pin(log::between(self.inner.context(), table, columns, from, to))
    }

    /// Subscribes to the rows at a frontier that includes all acknowledged events.
    ///
    /// # Errors
    /// Fails if the copy cannot reach that frontier.
    pub fn follow<'a>(
        &'a self,
        stored: &'a StoredRows,
    ) -> BoxFuture<'a, Result<Followed, SqlError>> {
        self.follow_key(stored, None)
    }

    /// Like [`Engine::follow`], for the rows with a key if there is one.
    ///
    /// # Errors
    /// See [`Engine::follow`].
    pub fn follow_key<'a>(
        &'a self,
        stored: &'a StoredRows,
        key: Option<&'a Key>,
    ) -> BoxFuture<'a, Result<Followed, SqlError>> {
        self.inner.follow(stored, key)
    }
}
