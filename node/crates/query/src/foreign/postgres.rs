//! The table over a query that PostgreSQL runs.

use std::collections::{BTreeMap, HashSet};
use std::sync::{Arc, OnceLock};

use alluvium_connectors::postgres::{RemoteTable, TextColumn};
use alluvium_connectors::{ConnectorError, Connectors, Settings};
use alluvium_core::schema::{Column, ColumnType};
use alluvium_sql::error::SqlError;
use arrow::datatypes::SchemaRef;
use async_trait::async_trait;
use datafusion::catalog::Session;
use datafusion::datasource::source::DataSourceExec;
use datafusion::datasource::{TableProvider, TableType};
use datafusion::error::Result;
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown, ident};
use datafusion::physical_plan::ExecutionPlan;

use super::postgres_scan::PostgresScan;
use super::remote_sql::{self, Sql};
use super::scan_schema;
use crate::host::Host;

#[derive(Clone, Debug)]
pub(super) struct PostgresTable {
    host: Arc<dyn Host>,
    /// The names of the server, the schema and the table.
    names: [String; 3],
    /// The columns of the foreign table.
    declared: Vec<Column>,
    /// The columns of this table, each with its expression over the declared ones.
    pub(super) outputs: Vec<(Column, Expr)>,
    pub(super) schema: SchemaRef,
    /// The aggregation that gives the outputs, if there is one.
    pub(super) grouping: Option<Grouping>,
    /// The server's answer about the table, which a statement asks for once.
    described: Arc<OnceLock<std::result::Result<RemoteTable, ConnectorError>>>,
}

#[derive(Clone, Debug)]
pub(super) struct Grouping {
    pub(super) filters: Vec<Expr>,
    pub(super) keys: Vec<Expr>,
}

impl PostgresTable {
    pub(super) fn new(
        host: Arc<dyn Host>,
        names: [String; 3],
        declared: Vec<Column>,
    ) -> Result<PostgresTable, SqlError> {
        let outputs = declared.iter().map(|column| (column.clone(), ident(&column.name))).collect();
        Ok(PostgresTable {
            host,
            names,
            schema: scan_schema(&declared)?,
            declared,
            outputs,
            grouping: None,
            described: Arc::default(),
        })
    }

    /// Asks the server which columns are a [`TextColumn`], and returns true if any is. A failure is
    /// left for the scan to report, since the optimizer may remove that.
    pub(super) async fn find_text_columns(&self) -> bool {
        self.declared.iter().any(|column| column.column_type == ColumnType::Text)
            && self.describe().await.is_ok()
            && self.declared.iter().any(|column| self.text_column(&column.name).is_some())
    }

    /// Returns one of the columns that [`Self::find_text_columns`] has found.
    pub(super) fn text_column(&self, name: &str) -> Option<Arc<TextColumn>> {
        let declared = self.declared.iter().find(|column| column.name == name)?;
        let table = self.described.get()?.as_ref().ok()?;
        table.text_column(name).filter(|_| declared.column_type == ColumnType::Text).map(Arc::new)
    }

    fn server(&self) -> Result<(Arc<Connectors>, Settings), SqlError> {
        let connectors = self.host.connectors()?;
        let settings = connectors.settings(&self.host.foreign(), &self.names[0])?;
        Ok((connectors, settings))
    }

    async fn describe(&self) -> Result<RemoteTable, SqlError> {
        if let Some(described) = self.described.get() {
            return Ok(described.clone()?);
        }
        let (connectors, settings) = self.server()?;
        let [_, schema, table] = &self.names;
        let described = Box::pin(async {
            let pooled = connectors.pooled(&settings).await?;
            let table = pooled.connection.describe(schema, table).await?;
            pooled.release();
            Ok(table)
        });
        let described = described.await;
        Ok(self.described.get_or_init(|| described).clone()?)
    }

    /// Returns true if the server can compute and compare the values of an expression.
    pub(super) fn can_push(&self, expr: &Expr) -> bool {
        let column = |name: &str| {
            let column = self.declared.iter().find(|column| column.name == name)?;
            Some(Sql { text: String::new(), of: column.column_type.clone() })
        };
        self.grouping.is_none() && remote_sql::comparable(expr, &column).is_some()
    }

    /// Checks the columns that a scan uses against the remote table as it is now, and writes its
    /// query.
    async fn plan(&self, projection: &[usize], filters: &[Expr]) -> Result<PostgresScan, SqlError> {
        let (connectors, settings) = self.server()?;
        let table = self.describe().await?;

        let (filters, keys) =
            self.grouping.as_ref().map_or((filters, &[][..]), |it| (&it.filters, &it.keys));
        let (columns, outputs): (Vec<_>, Vec<_>) =
            projection.iter().map(|at| self.outputs[*at].clone()).unzip();
        let expressions = outputs.iter().chain(filters).chain(keys);
        let names: HashSet<&str> =
            expressions.flat_map(Expr::column_refs).map(|it| it.name()).collect();
        let used: Vec<Column> =
            self.declared.iter().filter(|it| names.contains(&*it.name)).cloned().collect();
        let remote = table.matching(&used)?.into_iter().zip(&used).map(|(remote, column)| {
            let of = column.column_type.clone();
            (column.name.as_str(), Sql { text: remote.read_as(&of), of })
        });
        let remote: BTreeMap<&str, Sql> = remote.collect();
        let write = |expressions: &[Expr]| {
            let all = expressions
                .iter()
                .map(|it| remote_sql::write(it, &|name| remote.get(name).cloned()));
            all.collect::<Option<Vec<_>>>()
                .ok_or_else(|| SqlError::internal("a pushed expression has no SQL"))
        };
        let row_count = match &self.grouping {
            Some(_) if keys.is_empty() => Some(1),
            // DataFusion assumes the same of a filter that it knows nothing about.
            _ => table.row_count.map(|count| if filters.is_empty() { count } else { count / 5 }),
        };
        Ok(PostgresScan {
            outputs: write(&outputs)?,
            conditions: write(filters)?,
            keys: self.grouping.is_some().then(|| write(keys)).transpose()?,
            schema: Arc::new(self.schema.project(projection)?),
            server: self.names[0].clone(),
            connectors,
            settings,
            table,
            columns,
            row_count,
            limit: None,
            join_filters: Vec::new(),
        })
    }
}

#[async_trait]
impl TableProvider for PostgresTable {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn supports_filters_pushdown(
        &self,
        filters: &[&Expr],
    ) -> Result<Vec<TableProviderFilterPushDown>> {
        use TableProviderFilterPushDown::{Exact, Unsupported};
        Ok(filters.iter().map(|it| if self.can_push(it) { Exact } else { Unsupported }).collect())
    }

    async fn scan(
        &self,
        _state: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let projection = projection.cloned().unwrap_or_else(|| (0..self.outputs.len()).collect());
        let scan = self.plan(&projection, filters).await?;
        Ok(DataSourceExec::from_data_source(PostgresScan { limit, ..scan }))
    }
}
