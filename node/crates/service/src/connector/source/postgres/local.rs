//! Reads a source's local table: its visible rows, and the events that its gate hides.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use alluvium_connectors::postgres::replication::{CopyColumns, KnownRows};
use alluvium_connectors::postgres::{Row, texts};
use alluvium_core::schema::table::DELETED;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_formats::columns::OFFSET;
use alluvium_formats::sql::ddl;
use alluvium_query::host::Freshness;
use alluvium_query::{BatchStream, Engine, QueryResult, SqlError};
use alluvium_runtime::error::AppendError;
use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use futures::TryStreamExt;

use super::PostgresSource;
use super::digest::hashes;
use crate::connector::task::Result;
use crate::view::partitions::{self, ViewPartitionError};

#[derive(Clone)]
pub(super) struct LocalTable {
    pub stream: Arc<Stream>,
    pub columns: CopyColumns,
    engine: Engine,
}

/// By the hashes of identity and key, the last version of a row, and its values unless deleted.
type Versions = HashMap<u64, BTreeMap<u64, (i64, Option<Row>)>>;

impl PostgresSource {
    pub(super) fn local(&self, name: &str) -> Result<LocalTable> {
        let stream = self.engine.host().catalog().get(name).cloned();
        let stream = stream.ok_or_else(|| AppendError::UnknownStream { name: name.to_owned() })?;
        let columns = CopyColumns::new(stream.definition.schema.input_columns().cloned().collect());
        Ok(LocalTable { stream, columns, engine: self.engine.clone() })
    }

    /// Returns the ends of a table's log, whatever its gate hides.
    pub(super) async fn ends(&self, name: &str) -> Result<Frontier> {
        let served = self.appends.stream(name).await?;
        let ends = Box::pin(partitions::ends(&served, &Freshness::Linearizable)).await;
        let ends = ends.map_err(ViewPartitionError::into_host)?;
        Ok(Frontier(served.partitions.iter().map(|handle| handle.number).zip(ends).collect()))
    }
}

impl LocalTable {
    pub fn name(&self) -> &str {
        &self.stream.definition.name
    }

    pub fn all(&self) -> Vec<usize> {
        (0..self.columns.all.len()).collect()
    }

    /// Returns some columns of the visible rows. Later writes do not affect the result.
    pub async fn scan(&self, columns: &[usize]) -> Result<QueryResult> {
        let names = Vec::from_iter(self.columns.names(columns).iter().map(|name| ddl::name(name)));
        let sql = format!("SELECT {} FROM {}", names.join(", "), ddl::qualified(self.name()));
        Ok(self.engine.run(&sql, Freshness::Linearizable).await?)
    }

    /// Returns some columns of the events between two frontiers, in any order.
    pub async fn log(
        &self,
        columns: &[usize],
        from: &Frontier,
        to: Frontier,
    ) -> Result<BatchStream> {
        Ok(self.engine.table_events(&self.stream, self.columns.names(columns), from, to).await?)
    }

    /// Returns the visible rows whose keys begin with the columns of a batch.
    pub async fn lookup(
        &self,
        keys: &RecordBatch,
        bytes_max: usize,
    ) -> std::result::Result<RecordBatch, SqlError> {
        let stored = self.engine.stored(self.name())?;
        let stored = stored.ok_or_else(|| SqlError::not_found("the table was dropped"))?;
        let mut leading = Vec::new();
        for at in &stored.key {
            leading.extend(keys.column_by_name(stored.schema.field(*at).name()).cloned());
        }
        let limits = (usize::MAX, bytes_max);
        Ok(self.engine.lookup(&stored, (0, leading), limits, &Freshness::Linearizable).await?.rows)
    }

    /// Returns the rows with some identities, after the hidden events and then the staged ones.
    pub async fn known_rows(
        &self,
        wanted: Vec<Row>,
        mut hidden: Option<BatchStream>,
        staged: &[RecordBatch],
    ) -> Result<KnownRows> {
        let keys = self.columns.identities(&wanted)?;
        let identities = hashes(&self.columns, &keys, &self.columns.identity)?;
        let mut versions: Versions =
            identities.iter().map(|hash| (*hash, BTreeMap::new())).collect();
        let visible = self.lookup(&keys, usize::MAX).await?;
        self.overlay(&mut versions, &visible, Some(-1))?;
        if let Some(hidden) = &mut hidden {
            while let Some(events) = hidden.try_next().await? {
                self.overlay(&mut versions, &events, None)?;
            }
        }
        for events in staged {
            self.overlay(&mut versions, events, Some(i64::MAX))?;
        }
        let rows = identities
            .iter()
            .map(|hash| Vec::from_iter(versions[hash].values().filter_map(|(_, row)| row.clone())));
        Ok(wanted.into_iter().zip(rows).collect())
    }

    /// Applies the wanted ones of some rows or events. Without `version`, their offsets count.
    fn overlay(
        &self,
        versions: &mut Versions,
        rows: &RecordBatch,
        version: Option<i64>,
    ) -> Result<()> {
        let columns = &self.columns;
        let keys = hashes(columns, rows, &columns.key)?;
        let values = columns.events(rows, false)?;
        let deleted = rows.column_by_name(DELETED).map(|flags| flags.as_boolean());
        for (at, identity) in hashes(columns, rows, &columns.identity)?.iter().enumerate() {
            let Some(own) = versions.get_mut(identity) else { continue };
            let version =
                version.unwrap_or_else(|| rows[OFFSET].as_primitive::<Int64Type>().value(at));
            if own.get(&keys[at]).is_some_and(|(newer, _)| version < *newer) {
                continue;
            }
            let mut row = Row::new();
            for array in &values.columns()[..columns.all.len()] {
                row.extend(texts(&array.slice(at, 1))?);
            }
            let is_live = deleted.is_none_or(|flags| flags.slice(at, 1).true_count() == 0);
            own.insert(keys[at], (version, is_live.then_some(row)));
        }
        Ok(())
    }
}
