//! Resolves the views that a query references.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use alluvium_core::stream::{Stream, StreamCatalog};
use alluvium_core::view::ViewCatalog;
use alluvium_dialect::planned_table::PlannedTable;
use alluvium_formats::suggest;
use alluvium_sql::error::SqlError;
use arrow::datatypes::SchemaRef;
use datafusion::catalog::TableProvider;

use super::Pinned;
use crate::catalog::Tables;
use crate::context::Context;
use crate::scan::snapshot::ReadSnapshot;
use crate::scan::table::{HiddenColumns, StreamTable};
use crate::transaction::overlay;
use crate::views::compile::{CompiledView, ReferencedView};
use crate::views::dataflow::read::table::RowsTable;
use crate::views::expand;
use crate::views::fold::groups::GroupsTable;

impl Context {
    /// Adds a view and its source views to `named`, each once. Adds the streams that they scan at
    /// query time to `streams`.
    pub(crate) fn name_view(
        &self,
        name: &str,
        catalog: &StreamCatalog,
        views: &ViewCatalog,
        reads_companions: bool,
        named: &mut Vec<ReferencedView>,
        streams: &mut BTreeSet<String>,
    ) -> Result<(), SqlError> {
        let Some(entry) = views.get(name) else {
            return Err(unknown(name, views));
        };
        if named.iter().any(|known| known.view.definition.name == name) {
            return Ok(());
        }
        let own = self.compiler.referenced(&entry.current, catalog, views)?;
        let companion = reads_companions.then(|| self.built_companion(&own, catalog, views));
        let ReferencedView { view, compiled } = companion.flatten().unwrap_or(own);
        let sources = compiled.dataflow.iter().flat_map(|dataflow| &dataflow.streams);
        streams.extend(sources.map(|stream| stream.definition.name.clone()));
        // A dataflow brings the views that it reads along.
        for below in compiled.reads.iter().filter(|_| compiled.dataflow.is_none()) {
            if views.contains_key(below) {
                self.name_view(below, catalog, views, reads_companions, named, streams)?;
            } else if compiled.maintained.is_none() {
                streams.insert(below.clone());
            }
        }
        named.push(ReferencedView { view, compiled });
        Ok(())
    }

    /// Adds the referenced streams and views to a statement's tables, and returns the tables of
    /// their state.
    pub(crate) fn add_referenced(
        &self,
        pinned: &Pinned,
        hidden: HiddenColumns,
        public: &mut Tables,
    ) -> Result<StateTables, SqlError> {
        let tables = pinned.pins.iter().filter(|(stream, _)| stream.definition.schema.is_table());
        let tables = tables.map(|(table, _)| self.rows_table(table).map(Arc::new));
        let tables = tables.collect::<Result<Vec<_>, _>>()?;
        let provider = |name: &str, hidden: &dyn Fn(&Stream) -> HiddenColumns| {
            let found = pinned.pins.iter().find(|(stream, _)| stream.definition.name == name);
            let Some((stream, pins)) = found else {
                return Err(SqlError::internal(format!("stream \"{name}\" was not pinned")));
            };
            let hidden = hidden(stream);
            let committed = |hidden| -> Arc<dyn TableProvider> {
                if let Some(rows) = tables.iter().find(|rows| rows.view.definition.name == name) {
                    return Arc::new(rows.showing(hidden));
                }
                Arc::new(StreamTable::new(stream, hidden, ReadSnapshot::of(pins), self.footers()))
            };
            let Some(transaction) = &self.transaction else { return Ok(committed(hidden)) };
            let overlaid = transaction.read(stream, |buffer| {
                let mut earlier =
                    self.statement_start.as_ref().map(|start| buffer.before(start.mark(stream.id)));
                overlay::table(
                    earlier.as_mut().unwrap_or(buffer),
                    committed(HiddenColumns::Included),
                    hidden,
                )
            })?;
            Ok(overlaid.unwrap_or_else(|| committed(hidden)))
        };
        // A stream that is only read through a view must not be accessible by name.
        for name in pinned.direct.iter().filter(|name| pinned.catalog.contains_key(*name)) {
            public.insert(name.clone(), provider(name, &|_| hidden)?);
        }
        let stream = |name: &str, schema: &SchemaRef| {
            provider(name, &|stream| HiddenColumns::of(stream, schema))
        };
        let mut plans = BTreeMap::new();
        let (mut all_groups, mut dataflows) = (Vec::new(), tables.clone());
        for ReferencedView { view, compiled } in &pinned.named {
            let groups = compiled.maintained.as_ref().map(|maintained| {
                let host = Arc::clone(&self.host);
                let (view, freshness) = (Arc::clone(view), pinned.freshness.clone());
                Arc::new(GroupsTable::new(host, view, maintained.clone(), freshness))
            });
            let rows =
                compiled.dataflow.clone().map(|it| Arc::new(RowsTable::named(view.clone(), it)));
            let stored = groups.clone().map(|table| table as Arc<dyn TableProvider>);
            let stored = stored.or_else(|| rows.clone().map(|table| table as _));
            let tables = expand::Tables { stream: &stream, plans: &plans, stored };
            let plan = expand::expand(compiled.plan.logical(), &tables)?;
            alluvium_sql::limits::check_plan(&plan)?;
            let name = &view.definition.name;
            if pinned.direct.contains(name) {
                let bound = self.session_functions().bind_plan(plan.clone())?;
                let table = PlannedTable::new(bound, Some(&view.definition.query));
                public.insert(name.clone(), Arc::new(table));
            }
            plans.insert(name.clone(), plan);
            all_groups.extend(groups);
            dataflows.extend(rows);
        }
        Ok((all_groups, dataflows))
    }

    /// Adds all visible views as tables that can be listed but not scanned.
    pub(crate) fn list_views(&self, pinned: &Pinned, public: &mut Tables) {
        for (name, entry) in pinned.views.iter().filter(|(name, _)| pinned.rights.sees(name)) {
            let view = &entry.current;
            // Omit views that no longer compile, since they cannot be read.
            if let Ok(compiled) = self.compiler.compiled(view, &pinned.catalog, &pinned.views) {
                let table = PlannedTable::new(
                    compiled.plan.logical().clone(),
                    Some(&view.definition.query),
                );
                public.insert(name.clone(), Arc::new(table));
            }
        }
    }

    /// Looks up a view by name and compiles it.
    pub(crate) fn compiled_view(&self, name: &str) -> Result<Arc<CompiledView>, SqlError> {
        let (catalog, views) = self.host.catalogs();
        match views.get(name) {
            Some(entry) => self.compiler.compiled(&entry.current, &catalog, &views),
            None => Err(unknown(name, &views)),
        }
    }
}

/// The tables of a statement's folds, and those of its dataflows.
type StateTables = (Vec<Arc<GroupsTable>>, Vec<Arc<RowsTable>>);

pub(crate) fn unknown(name: &str, views: &ViewCatalog) -> SqlError {
    let hint = suggest::hint(name, views.keys().map(String::as_str));
    SqlError::not_found(format!("view \"{name}\" does not exist{hint}"))
}
