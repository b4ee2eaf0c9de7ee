//! The groups of a view as a table of one statement.
//!
//! The groups are read during physical planning, because only then are the requested keys known.
//! They are read at most once, so a statement that references a view twice sees a single state. The
//! rows belong to the execution rather than the plan, so that the plan can be cached
//! ([`crate::context::plan_cache`]).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use alluvium_core::stream::Stream;
use alluvium_core::view::View;
use alluvium_sql::error::SqlError;
use alluvium_views::fold::{Definition, Groups, Selection};
use alluvium_views::plan::Maintained;
use arrow::datatypes::SchemaRef;
use async_trait::async_trait;
use datafusion::catalog::{Session, TableProvider};
use datafusion::datasource::TableType;
use datafusion::error::Result;
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown};
use datafusion::physical_plan::ExecutionPlan;
use tokio::sync::OnceCell;

use super::key_conditions;
use super::scan::{self, GroupsExec};
use crate::host::{Freshness, Host, ViewRead};

/// The table provider for the groups of one view.
#[derive(Debug)]
pub(crate) struct GroupsTable {
    host: Arc<dyn Host>,
    view: Arc<View>,
    maintained: Maintained,
    schema: SchemaRef,
    freshness: Freshness,
    /// Number of scans of this table in the statement's plan.
    mentions: AtomicUsize,
    read: OnceCell<(Selection, ViewRead)>,
}

impl GroupsTable {
    pub(crate) fn new(
        host: Arc<dyn Host>,
        view: Arc<View>,
        maintained: Maintained,
        freshness: Freshness,
    ) -> GroupsTable {
        GroupsTable {
            host,
            view,
            schema: maintained.definition.group_schema(),
            maintained,
            freshness,
            mentions: AtomicUsize::new(0),
            read: OnceCell::new(),
        }
    }

    /// Records another scan of this table in the plan.
    pub(crate) fn mention(&self) {
        self.mentions.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the result of the read, or `None` if the view was not read.
    pub(crate) fn result(&self) -> Option<&ViewRead> {
        self.read.get().map(|(_, read)| read)
    }

    /// Returns the groups and columns that a scan needs. All mentions must have been recorded.
    pub(crate) fn selection(
        &self,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
    ) -> Result<Selection, SqlError> {
        // The filters apply to only one scan, but the read is shared by all of them.
        if self.mentions.load(Ordering::Relaxed) != 1 {
            return Ok(Selection::all());
        }
        let definition = &self.maintained.definition;
        let selection =
            Selection::new(definition, &key_conditions::conditions(definition, filters));
        let selection = selection.map_err(|error| SqlError::internal(error.to_string()))?;
        Ok(selection.with_columns(key_conditions::indexes(definition, projection)))
    }

    /// Supplies the groups, which were read together with those of other views.
    pub(crate) fn supply(&self, selection: Selection, read: ViewRead) -> Result<(), SqlError> {
        self.read.set((selection, read)).map_err(|_| SqlError::internal("a view was read twice"))
    }

    pub(crate) fn source(&self) -> &Arc<Stream> {
        &self.maintained.stream
    }

    /// Returns the name of the source stream.
    pub(crate) fn stream(&self) -> &str {
        &self.maintained.stream.definition.name
    }

    pub(crate) fn view(&self) -> &Arc<View> {
        &self.view
    }

    pub(crate) fn definition(&self) -> &Arc<Definition> {
        &self.maintained.definition
    }

    /// Returns the selection that was read and its rows.
    pub(crate) fn found(&self) -> Option<(&Selection, &Groups)> {
        self.read.get().map(|(selection, read)| (selection, &read.groups))
    }

    async fn read(&self, selection: Selection) -> Result<&ViewRead, SqlError> {
        let read = self.read.get_or_try_init(|| async {
            let read = self.host.read_view(&self.view, &self.freshness, &selection).await?;
            Ok::<_, SqlError>((selection, read))
        });
        Ok(&read.await?.1)
    }
}

#[async_trait]
impl TableProvider for GroupsTable {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn table_type(&self) -> TableType {
        TableType::View
    }

    // Inexact: filters narrow the read, and a filter operator above checks each group.
    fn supports_filters_pushdown(
        &self,
        filters: &[&Expr],
    ) -> Result<Vec<TableProviderFilterPushDown>> {
        Ok(vec![TableProviderFilterPushDown::Inexact; filters.len()])
    }

    async fn scan(
        &self,
        _: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let selection = self.selection(projection, filters)?;
        let read = self.read(selection.clone()).await?;
        if self.found().is_none_or(|(found, _)| *found != selection) {
            return Err(
                SqlError::internal("a view was already read with a different selection").into()
            );
        }
        if self.mentions.load(Ordering::Relaxed) == 1 {
            let indexes = key_conditions::indexes(&self.maintained.definition, projection);
            let schema = Arc::new(self.schema.project(&indexes)?);
            return Ok(Arc::new(GroupsExec::new(self.view.id, schema, read.groups.row_estimate())));
        }
        scan::shared(&read.groups, &self.schema, projection, limit)
    }
}
