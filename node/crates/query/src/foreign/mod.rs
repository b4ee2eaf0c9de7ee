//! Tables whose rows live elsewhere.
//!
//! `calls` turns `read_parquet('…')` and its like into names of tables. `files` scans files, those
//! in Parquet by `parquet`. `postgres` scans a PostgreSQL table, and leaves to the server the
//! conditions that `remote_sql` can express and the aggregates that `aggregates` finds.
//! `text_types` keeps the order of the remote types that are read as text, with the help of
//! `origins` and `order_functions`.
//!
//! Foreign rows have no frontier: each scan sees them as they are when it starts.

pub(crate) mod aggregates;
pub(crate) mod calls;
pub(crate) mod files;
mod order_functions;
mod origins;
pub(crate) mod padding;
mod parquet;
mod postgres;
mod postgres_scan;
mod remote_sql;
pub(crate) mod text_types;

use std::sync::Arc;

use alluvium_connectors::files::FileOptions;
use alluvium_core::foreign::{Definition, ForeignCatalog, ForeignTable, Remote};
use alluvium_core::schema::{Column, StreamSchema};
use alluvium_formats::columns::query_schema;
use alluvium_sql::error::SqlError;
use alluvium_sql::names::FILES;
use arrow::datatypes::SchemaRef;
use datafusion::datasource::TableProvider;
use datafusion::error::DataFusionError;

use self::files::{FileSet, FilesTable};
use self::postgres::PostgresTable;
use crate::catalog::Tables;
use crate::host::Host;
use crate::rights::Rights;
use crate::scan::table::visible;

/// Returns the foreign table that has a name.
pub(crate) fn table<'a>(catalog: &'a ForeignCatalog, name: &str) -> Option<&'a ForeignTable> {
    match &catalog.get(name)?.definition {
        Definition::Table(table) => Some(table),
        _ => None,
    }
}

/// Returns all foreign tables with their names.
pub(crate) fn tables(catalog: &ForeignCatalog) -> impl Iterator<Item = (&String, &ForeignTable)> {
    catalog.keys().filter_map(|name| Some((name, table(catalog, name)?)))
}

/// Returns the provider of a foreign table. It contacts nothing until it is scanned.
pub(crate) fn provider(
    host: &Arc<dyn Host>,
    table: &ForeignTable,
) -> Result<Arc<dyn TableProvider>, SqlError> {
    let (host, columns) = (Arc::clone(host), table.columns.clone());
    Ok(match table.remote.clone() {
        Remote::Table { server, schema, table } => {
            Arc::new(PostgresTable::new(host, [server, schema, table], columns)?)
        }
        Remote::Schema { .. } => return Err(SqlError::unsupported("a schema cannot be queried")),
        Remote::Topic { .. } => return Err(SqlError::unsupported("a topic cannot be queried")),
        Remote::Files { server, url } => {
            let (files, options) =
                (FileSet::Unlisted { host, server, url }, FileOptions::parse(&table.options)?);
            Arc::new(FilesTable::new(files, columns, options)?)
        }
    })
}

/// Returns the notices about the files that a planned statement reads. A notice may quote a value,
/// so there are none for a table of which a policy hides rows.
pub(crate) fn file_notices(tables: &Tables, rights: &Rights) -> Vec<String> {
    let is_call = |name: &str| name.split_once('.').is_some_and(|(schema, _)| schema == FILES);
    let shown = tables.iter().filter(|(name, _)| is_call(name) || rights.sees_all(name));
    let files = shown.filter_map(|(_, table)| table.downcast_ref::<FilesTable>());
    files.flat_map(FilesTable::notices).collect()
}

/// Returns the schema in which a scan yields these columns.
pub(crate) fn scan_schema(columns: &[Column]) -> Result<SchemaRef, SqlError> {
    Ok(visible(&query_schema(&stream_schema(columns)?)))
}

fn stream_schema(columns: &[Column]) -> Result<StreamSchema, SqlError> {
    StreamSchema::new(columns.to_vec()).map_err(SqlError::from)
}

/// Carries an error through DataFusion.
fn external(error: impl Into<SqlError>) -> DataFusionError {
    error.into().into()
}
