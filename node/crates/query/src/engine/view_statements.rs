//! Execution of view statements, and resolution of the views that a query references.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use alluvium_core::index::IndexColumn;
use alluvium_core::stream::{Stream, StreamCatalog};
use alluvium_core::view::{Dialect, OnError, View, ViewCatalog, ViewDefinition};
use alluvium_dialect::planned_table::PlannedTable;
use alluvium_formats::sql::ddl::retention_text;
use alluvium_formats::suggest;
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::tag::CommandTag;
use alluvium_sql::parser::view::{HistoryLoss, ViewStatement};
use alluvium_sql::settings::UTC;
use alluvium_views::plan::ViewPlan;
use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::SchemaRef;
use datafusion::catalog::TableProvider;
use datafusion::common::tree_node::TreeNode;
use datafusion::logical_expr::LogicalPlan;

use super::view_history::Succession;
use super::{EngineInner, Pinned, QueryResult};
use crate::catalog::Tables;
use crate::catalog::describe::describe_columns;
use crate::catalog::system::{Rows, flag, maybe_text, text, time};
use crate::dataflow::table::RowsTable;
use crate::host::{HostError, ViewChange, outdated_notice};
use crate::rights::Rights;
use crate::scan::snapshot::ReadSnapshot;
use crate::scan::table::{HiddenColumns, StreamTable};
use crate::views::compile::CompiledView;
use crate::views::expand::{self, ReferencedView};
use crate::views::groups::GroupsTable;
use crate::views::{ExplainRow, query_text, validation};

/// The tables of a statement's folds, and those of its dataflows.
type StateTables = (Vec<Arc<GroupsTable>>, Vec<Arc<RowsTable>>);

impl EngineInner {
    /// Adds a view and its source views to `named`, each once. Adds the streams that they scan at
    /// query time to `streams`.
    pub(crate) fn name_view(
        &self,
        name: &str,
        catalog: &StreamCatalog,
        views: &ViewCatalog,
        named: &mut Vec<ReferencedView>,
        streams: &mut BTreeSet<String>,
    ) -> Result<(), SqlError> {
        let Some(entry) = views.get(name) else {
            return Err(unknown(name, views));
        };
        if named.iter().any(|known| known.view.definition.name == name) {
            return Ok(());
        }
        let view = Arc::clone(&entry.current);
        let compiled = self.compiler.compiled(&view, catalog, views)?;
        let sources = compiled.dataflow.iter().flat_map(|dataflow| &dataflow.streams);
        streams.extend(sources.map(|stream| stream.definition.name.clone()));
        // A dataflow contains the views that it reads.
        for below in compiled.reads.iter().filter(|_| compiled.dataflow.is_none()) {
            if views.contains_key(below) {
                self.name_view(below, catalog, views, named, streams)?;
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
            if let Some(rows) = tables.iter().find(|rows| rows.view.definition.name == name) {
                return Ok(Arc::new(rows.showing(hidden)) as Arc<dyn TableProvider>);
            }
            let table = StreamTable::new(stream, hidden, ReadSnapshot::of(pins), self.footers());
            Ok(Arc::new(table))
        };
        // A stream that is only read through a view must not be accessible by name.
        for name in pinned.direct.iter().filter(|name| pinned.catalog.contains_key(*name)) {
            public.insert(name.clone(), provider(name, &|_| hidden)?);
        }
        let stream = |name: &str, schema: &SchemaRef| {
            provider(name, &|stream| {
                let is_own = stream.definition.schema.own_columns().len() == schema.fields().len();
                if is_own { HiddenColumns::Excluded } else { HiddenColumns::Included }
            })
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
                compiled.dataflow.clone().map(|it| Arc::new(RowsTable::new(view.clone(), it)));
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

    pub(crate) async fn run_view_statement(
        &self,
        statement: ViewStatement,
    ) -> Result<QueryResult, SqlError> {
        match statement {
            ViewStatement::Create {
                mut definition,
                dialect,
                columns,
                if_not_exists,
                or_replace,
                loss,
            } => {
                definition.dialect = dialect.unwrap_or_else(|| self.default_dialect());
                self.create_view(*definition, columns, if_not_exists, or_replace, loss).await
            }

            ViewStatement::Show => {
                let (views, rights) = (self.host.views(), self.rights());
                Ok(QueryResult::of(show(&views, &rights)?, CommandTag::Show("VIEWS")))
            }
            ViewStatement::Explain { name } => {
                self.check_read(&name)?;
                let mut rows = self.compiled_view(&name)?.explanation.clone();
                self.add_state_sizes(&name, &mut rows);
                Ok(QueryResult::of(explain(&rows)?, CommandTag::ExplainView))
            }
            ViewStatement::Audit { name } => {
                self.check_owned(&name)?;
                self.audit(&name).await
            }
            ViewStatement::Change { name, change, loss } => self.change(&name, change, loss).await,
        }
    }

    pub(super) async fn create_view(
        &self,
        mut definition: ViewDefinition,
        columns: Vec<String>,
        if_not_exists: bool,
        or_replace: bool,
        loss: HistoryLoss,
    ) -> Result<QueryResult, SqlError> {
        let (catalog, views) = self.host.catalogs();
        let tag =
            CommandTag::Create(if definition.materialized { "MATERIALIZED VIEW" } else { "VIEW" });
        let name = definition.name.clone();
        self.check_create(&name, or_replace)?;
        if catalog.contains_key(&name) {
            return Err(HostError::NameTaken { name, what: "stream" }.into());
        }
        let there = views.get(&name);
        if there.is_some() && !or_replace {
            let taken = HostError::NameTaken { name, what: "view" };
            return if if_not_exists { Ok(QueryResult::done(tag)) } else { Err(taken.into()) };
        }
        if let Some(entry) = there.filter(|_| definition.materialized) {
            inherit_indexes(&mut definition, entry.next.as_ref().unwrap_or(&entry.current));
        }
        self.check_view_reads(&definition.query)?;
        if !columns.is_empty() {
            self.name_columns(&mut definition, columns)?;
        }
        let compiled = self.compiler.compile(&definition, &catalog, &views)?;
        self.check_view_rows(&compiled.reads)?;
        if definition.materialized {
            check_new(&compiled)?;
        }
        let has_column = |column: &IndexColumn| compiled.schema.index_of(&column.name).is_ok();
        definition.options.indexes.retain(|index| index.columns.iter().all(has_column));
        definition.reads = compiled.reads.clone();
        definition.folds = compiled.maintained.as_ref().map(|part| part.stream.id);
        let mut done = QueryResult::done(tag);
        definition.options.dataflow = compiled.dataflow.is_some();
        done.notices.extend(cost_notice(&definition, &compiled)?);
        if compiled.is_outdated {
            done.notices.push(outdated_notice(&name));
        }
        if let Some(entry) = there {
            let known = self.compiler.compiled(&entry.current, &catalog, &views)?;
            let is_materialized = entry.current.definition.materialized;
            check_replaced(&definition, &compiled, &known, is_materialized, &views)?;
            if views.values().any(|entry| entry.current.definition.options.dataflow) {
                // A dataflow contains the views that it reads, and cannot maintain every query.
                let definition = definition.clone();
                self.check_dependants(View { definition, ..View::clone(&entry.current) }, &views)?;
            }
            match self
                .check_replacement(&entry.current, &known, &definition, &compiled, loss)
                .await?
            {
                Succession::Build { notice } => done.notices.extend(notice),
                Succession::Keep => {
                    // A build in progress would replace the definition that was just asked for.
                    if entry.next.is_some() {
                        self.host.change_view(&name, ViewChange::Cancel).await?;
                    }
                    return Ok(done);
                }
            }
        }
        let owner = self.caller.owner();
        self.host.create_view(definition, if_not_exists, or_replace, owner).await?;
        Ok(done)
    }

    /// Returns the dialect of a view whose statement names none.
    fn default_dialect(&self) -> Dialect {
        let time_zone = self.settings.time_zone.clone();
        // During a rolling upgrade, older nodes must be able to maintain the view.
        if time_zone == UTC && !self.host.has_postgres_dialect() {
            return Dialect::Original;
        }
        Dialect::Postgres { time_zone }
    }

    /// Applies the column list of `CREATE VIEW` to the query. Further columns keep their names.
    fn name_columns(
        &self,
        definition: &mut ViewDefinition,
        mut columns: Vec<String>,
    ) -> Result<(), SqlError> {
        // Without the list, the query may be refused for having two columns of one name.
        let plain = ViewDefinition { materialized: false, ..definition.clone() };
        if let Ok(compiled) =
            self.compiler.compile(&plain, &self.host.catalog(), &self.host.views())
        {
            let Some(further) = compiled.schema.fields().get(columns.len()..) else {
                return Err(SqlError::syntax("CREATE VIEW lists more columns than its query has"));
            };
            columns.extend(further.iter().map(|field| field.name().clone()));
        }
        definition.query = query_text::with_columns(definition, &columns)?;
        Ok(())
    }

    async fn change(
        &self,
        name: &str,
        change: ViewChange,
        loss: HistoryLoss,
    ) -> Result<QueryResult, SqlError> {
        self.check_owned(name)?;
        let views = self.host.views();
        let Some(entry) = views.get(name) else {
            return Err(unknown(name, &views));
        };
        if !entry.current.definition.has_state() {
            return Err(SqlError::invalid(format!(
                "\"{name}\" has no state of its own: it is computed at read time"
            )));
        }
        let (tag, notice) = match change {
            ViewChange::Rebuild => {
                let known = self.compiled_view(name)?;
                (CommandTag::RebuildView, self.check_rebuild(&entry.current, &known, loss).await?)
            }
            ViewChange::Resume => (CommandTag::Resume("VIEW"), None),
            ViewChange::Cancel => (CommandTag::CancelView, None),
        };
        self.host.change_view(name, change).await?;
        Ok(QueryResult { notices: Vec::from_iter(notice), ..QueryResult::done(tag) })
    }

    /// Appends the size of its state to each operator of a dataflow that has some.
    fn add_state_sizes(&self, name: &str, rows: &mut [ExplainRow]) {
        let Some((entry, dataflows)) =
            self.host.views().get(name).cloned().zip(self.host.dataflows())
        else {
            return;
        };
        let copies = dataflows.statuses(entry.current.id);
        let steps = copies.iter().map(|(_, copy)| copy.progress.usage.len()).max().unwrap_or(0);
        for (node, row) in rows.iter_mut().enumerate().take(steps) {
            let usage = copies.iter().filter_map(|(_, copy)| copy.progress.usage.get(node));
            let (entries, bytes) =
                usage.fold((0, 0), |sum, it| (sum.0 + it.entries, sum.1 + it.bytes));
            let rates = copies
                .iter()
                .filter_map(|(_, copy)| copy.rates.per_second(dataflows.now()).nth(node));
            if entries != 0 {
                row.why += &format!(" (state: {entries} entries, {bytes} bytes)");
            }
            let rate: f64 = rates.sum();
            if 0.05 <= rate {
                row.why += &format!(" (output: {rate:.1} changes/s)");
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

    /// Describes the columns of a view, one per row.
    pub(crate) fn describe_view(&self, name: &str) -> Result<RecordBatch, SqlError> {
        let (catalog, views) = self.host.catalogs();
        if !views.contains_key(name) {
            let known = catalog.keys().chain(views.keys()).map(String::as_str);
            return Err(SqlError::unknown_stream(name, known));
        }
        let compiled = self.compiled_view(name)?;
        let shows = compiled.key_columns();
        let window = compiled.maintained.as_ref().and_then(|part| part.definition.window);
        let role = |index: usize| {
            let group = shows.get(index).copied().flatten()?;
            let is_window = window.is_some_and(|window| window.group == group);
            Some(if is_window { "window start".into() } else { "group key".into() })
        };
        let roles: Vec<Option<String>> = (0..compiled.schema.fields().len()).map(role).collect();
        describe_columns(&compiled.schema, roles)
    }
}

/// Gives the replacement of a view the indexes of the view.
fn inherit_indexes(definition: &mut ViewDefinition, replaced: &View) {
    let options = &mut definition.options;
    options.indexes.extend_from_slice(&replaced.definition.options.indexes);
    options.dataflow |= !options.indexes.is_empty();
}

/// Returns the warning for a materialized view that gets slower as it grows.
fn cost_notice(view: &ViewDefinition, compiled: &CompiledView) -> Result<Option<String>, SqlError> {
    if let Some(dataflow) = &compiled.dataflow {
        return Ok(dataflow.cost_notice(&view.name));
    }
    let needs_all_rows = |node: &LogicalPlan| {
        use LogicalPlan::{Aggregate, Distinct, Join, Limit, Window};
        Ok(matches!(node, Aggregate(_) | Distinct(_) | Join(_) | Limit(_) | Window(_)))
    };
    Ok((view.materialized && compiled.plan.logical().exists(needs_all_rows)?).then(|| {
        format!(
            "part of view \"{}\" is computed from all its groups at each read (see EXPLAIN VIEW); \
             WITH (dataflow = true) maintains that part too",
            view.name
        )
    }))
}

/// Runs the checks that apply only to new materialized views. The compiler omits them so that
/// existing views keep working.
pub(super) fn check_new(compiled: &CompiledView) -> Result<(), SqlError> {
    let part = compiled.maintained.as_ref();
    let one_group = part.is_some_and(|part| part.definition.groups.is_empty());
    validation::ordered_limits(compiled.plan.logical(), one_group)?;
    validation::ordered_windows(compiled.plan.logical(), one_group)?;
    part.map_or(Ok(()), |part| validation::final_windows(&part.definition))
}

/// Rejects a replacement that changes the kind of view, creates a cycle or changes columns that
/// other views read.
fn check_replaced(
    definition: &ViewDefinition,
    compiled: &CompiledView,
    known: &CompiledView,
    is_materialized: bool,
    views: &ViewCatalog,
) -> Result<(), SqlError> {
    let name = &definition.name;
    if is_materialized != definition.materialized {
        return Err(SqlError::invalid(format!(
            "\"{name}\" is {}: drop it first",
            if is_materialized { "a materialized view" } else { "a plain view" }
        )));
    }
    let mut below: Vec<&String> = compiled.reads.iter().collect();
    while let Some(read) = below.pop() {
        if read == name {
            return Err(SqlError::invalid(format!("view \"{name}\" would read itself")));
        }
        below.extend(views.get(read).into_iter().flat_map(|entry| &entry.current.definition.reads));
    }
    let columns = |view: &CompiledView| -> Vec<_> {
        let fields = view.schema.fields().iter();
        fields.map(|field| (field.name().clone(), field.data_type().clone())).collect()
    };
    if columns(compiled) == columns(known) {
        return Ok(());
    }
    let dependants: Vec<String> = views
        .values()
        .filter(|entry| entry.current.definition.reads.contains(name))
        .map(|entry| entry.current.definition.name.clone())
        .collect();
    if dependants.is_empty() {
        return Ok(());
    }
    Err(SqlError::invalid(format!(
        "the columns of \"{name}\" would change, and {} reads them; drop or replace the views that \
         read it first",
        dependants.join(", ")
    )))
}

fn unknown(name: &str, views: &ViewCatalog) -> SqlError {
    let hint = suggest::hint(name, views.keys().map(String::as_str));
    SqlError::not_found(format!("view \"{name}\" does not exist{hint}"))
}

fn explain(rows: &[ExplainRow]) -> Result<RecordBatch, SqlError> {
    Rows::default()
        .add("operator", text(rows.iter().map(|row| row.operator.clone())))
        .add("how", text(rows.iter().map(|row| row.how.text().into())))
        .add("why", text(rows.iter().map(|row| row.why.clone())))
        .build()
}

fn show(views: &ViewCatalog, rights: &Rights) -> Result<RecordBatch, SqlError> {
    let seen = || views.iter().filter(move |(name, _)| rights.sees(name)).map(|(_, entry)| entry);
    let definitions = || seen().map(|entry| &entry.current.definition);
    let column =
        |value: &dyn Fn(&ViewDefinition) -> String| -> ArrayRef { text(definitions().map(value)) };
    let maybe = |value: &dyn Fn(&ViewDefinition) -> Option<String>| -> ArrayRef {
        maybe_text(definitions().map(value))
    };
    Rows::default()
        .add("name", column(&|definition| definition.name.clone()))
        .add("materialized", flag(definitions().map(|definition| definition.materialized)))
        .add("reads", column(&|definition| definition.reads.join(", ")))
        .add(
            "retention",
            maybe(&|definition| {
                definition.folds.map(|_| retention_text(definition.options.retention))
            }),
        )
        .add(
            "lateness",
            maybe(&|definition| {
                let lateness = definition.options.lateness;
                (!lateness.is_zero()).then(|| retention_text(Some(lateness)))
            }),
        )
        .add(
            "emit_final_after",
            maybe(&|definition| {
                definition.options.emit_final_after.map(|length| retention_text(Some(length)))
            }),
        )
        .add(
            "on_error",
            maybe(&|definition| {
                definition.folds.map(|_| match definition.options.on_error {
                    OnError::Quarantine => "quarantine".into(),
                    OnError::Park => "park".into(),
                })
            }),
        )
        .add("replacing", flag(seen().map(|entry| entry.next.is_some())))
        .add("created_at", time(seen().map(|entry| Some(entry.current.created_at))))
        .add("query", column(&|definition| definition.query.clone()))
        .build()
}
