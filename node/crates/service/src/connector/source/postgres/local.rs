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
use alluvium_query::{BatchStream, Engine, ErrorKind, QueryResult, SqlError};
use alluvium_runtime::error::AppendError;
use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use futures::TryStreamExt;

use super::PostgresSource;
use super::digest::hashes;
use crate::connector::task::Result;
use crate::view::partitions::{self, ViewPartitionError};

/// The most bytes of rows without a key that are held for one set of changes. It fits two of the
/// largest rows.
const EQUAL_BYTES_MAX: usize = 64 << 20;

/// The most such rows that are read beyond the needed ones, to save a lookup for each identity.
const SURPLUS_ROWS_MAX: usize = 10_000;

/// The size that a row in [`Versions`] counts beyond its values.
const VERSION_BYTES: usize = 64;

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
        self.lookup_first(keys, (usize::MAX, bytes_max)).await
    }

    /// Like [`LocalTable::lookup`], with limits in rows and in bytes.
    async fn lookup_first(
        &self,
        keys: &RecordBatch,
        limits: (usize, usize),
    ) -> std::result::Result<RecordBatch, SqlError> {
        let stored = self.engine.stored(self.name())?;
        let stored = stored.ok_or_else(|| SqlError::not_found("the table was dropped"))?;
        let mut leading = Vec::new();
        for at in &stored.key {
            leading.extend(keys.column_by_name(stored.schema.field(*at).name()).cloned());
        }
        Ok(self.engine.lookup(&stored, (0, leading), limits, &Freshness::Linearizable).await?.rows)
    }

    /// Returns the rows with some identities, after the hidden events and then the staged ones.
    ///
    /// Of equal rows it returns at least the wanted number, if there are that many. It returns
    /// `None` if finding them takes too much memory.
    pub async fn known_rows(
        &self,
        wanted: BTreeMap<Row, usize>,
        mut hidden: Option<BatchStream>,
        staged: &[RecordBatch],
    ) -> Result<Option<KnownRows>> {
        let (wanted, counts): (Vec<Row>, Vec<usize>) = wanted.into_iter().unzip();
        let keys = self.columns.identities(&wanted)?;
        let identities = hashes(&self.columns, &keys, &self.columns.identity)?;
        let mut versions: Versions =
            identities.iter().map(|hash| (*hash, BTreeMap::new())).collect();
        let is_keyless = self.columns.is_keyless();
        let mut bytes = 0;
        if let Some(hidden) = &mut hidden {
            while let Some(events) = hidden.try_next().await? {
                bytes += self.overlay(&mut versions, &events, None)?;
                if is_keyless && EQUAL_BYTES_MAX < bytes {
                    return Ok(None);
                }
            }
        }
        for events in staged {
            self.overlay(&mut versions, events, Some(i64::MAX))?;
        }

        if is_keyless {
            // Each of those events may have deleted a visible row.
            let mut needed = Vec::new();
            for (hash, count) in identities.iter().zip(counts) {
                needed.push(count + versions[hash].len());
            }
            if !Box::pin(self.add_equal_rows(&mut versions, &keys, &needed)).await? {
                return Ok(None);
            }
        } else {
            let visible = self.lookup(&keys, usize::MAX).await?;
            self.overlay(&mut versions, &visible, Some(-1))?;
        }
        let rows = identities
            .iter()
            .map(|hash| Vec::from_iter(versions[hash].values().filter_map(|(_, row)| row.clone())));
        Ok(Some(wanted.into_iter().zip(rows).collect()))
    }

    /// Adds the needed number of visible rows for each identity, or returns false if too large.
    async fn add_equal_rows(
        &self,
        versions: &mut Versions,
        keys: &RecordBatch,
        needed: &[usize],
    ) -> Result<bool> {
        let rows_max = needed.iter().sum::<usize>() + SURPLUS_ROWS_MAX;
        let all = self.equal_rows(keys, rows_max).await?;
        if let Some(rows) = all.filter(|rows| rows.num_rows() < rows_max) {
            self.overlay(versions, &rows, Some(-1))?;
            return Ok(true);
        }
        let mut bytes = 0;
        for (at, count) in needed.iter().enumerate() {
            let key = keys.slice(at, 1);
            let Some(rows) = self.equal_rows(&key, *count).await? else { return Ok(false) };
            bytes += self.overlay(versions, &rows, Some(-1))?;
            if EQUAL_BYTES_MAX < bytes {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns the first visible rows with some identities, or `None` if they are too large.
    async fn equal_rows(&self, keys: &RecordBatch, rows_max: usize) -> Result<Option<RecordBatch>> {
        match self.lookup_first(keys, (rows_max, EQUAL_BYTES_MAX)).await {
            Err(error) if error.kind() == ErrorKind::ResourceExhausted => Ok(None),
            rows => Ok(Some(rows?)),
        }
    }

    /// Applies the wanted ones of some rows or events, and returns their size. Without `version`,
    /// their offsets count.
    fn overlay(
        &self,
        versions: &mut Versions,
        rows: &RecordBatch,
        version: Option<i64>,
    ) -> Result<usize> {
        let mut bytes = 0;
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
            bytes += VERSION_BYTES + size_of_val(&row[..]);
            bytes += row.iter().flatten().map(String::len).sum::<usize>();
            own.insert(keys[at], (version, is_live.then_some(row)));
        }
        Ok(bytes)
    }
}
