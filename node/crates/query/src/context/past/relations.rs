//! Provides the streams, tables and views of a query as they were at a time.
//!
//! A stream is cut, a table is replayed from its log, and a view is computed by its query from
//! those. A view that cannot be computed again is read from its change log, if it has one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use alluvium_core::stream::Stream;
use alluvium_core::time::Time;
use alluvium_core::view::{ChangeLog, View};
use alluvium_dataflow::plan::DataflowPlan;
use alluvium_dialect::planned_table::PlannedTable;
use alluvium_formats::columns::query_schema;
use alluvium_formats::sql::ddl::retention_text;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{Changes, nullable};
use alluvium_views::fold::Selection;
use arrow::datatypes::SchemaRef;
use datafusion::catalog::TableProvider;
use datafusion::logical_expr::LogicalPlan;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};

use super::change_log::PinnedLog;
use super::cut::Cut;
use super::table_replay;
use crate::change_records::RowCodec;
use crate::context::stored::ReadStored;
use crate::context::{Context, Pinned};
use crate::host::Freshness;
use crate::integers::to_usize;
use crate::scan::deferred::DeferredTable;
use crate::scan::snapshot::ReadSnapshot;
use crate::scan::table::{HiddenColumns, StreamTable, visible};
use crate::views::CompiledView;
use crate::views::dataflow::reference::{self, Reference};
use crate::views::expand;
use crate::views::fold::ties;

/// The relations of one query at one time.
pub(super) struct Relations<'a> {
    context: &'a Context,
    pinned: &'a Pinned,
    time: Time,
    now: Time,
    /// All streams and tables below the query, by name.
    pub cuts: BTreeMap<String, Cut>,
    /// The plans of the views so far.
    plans: BTreeMap<String, LogicalPlan>,
    /// The streams and tables from whose events rows are computed that are otherwise stored.
    pub replayed: BTreeSet<String>,
    /// True if a view changes without an event.
    pub reads_time: bool,
    /// A notice for each view that is read from its change log.
    pub logged: Vec<String>,
}

/// Returns some relations and all that they read.
pub(super) fn below<'a>(pinned: &'a Pinned, names: &'a [String]) -> BTreeSet<&'a String> {
    let mut found = BTreeSet::new();
    let mut open = Vec::from_iter(names);
    while let Some(name) = open.pop() {
        if found.insert(name) {
            open.extend(pinned.views.get(name).iter().flat_map(|it| &it.current.definition.reads));
        }
    }
    found
}

impl<'a> Relations<'a> {
    pub async fn new(
        context: &'a Context,
        pinned: &'a Pinned,
        streams: &[Arc<Stream>],
        time: Time,
    ) -> Result<Relations<'a>, SqlError> {
        let cuts = Cut::of_all(context, streams, time).await?.into_iter();
        Ok(Relations {
            context,
            pinned,
            time,
            now: context.cluster_time().await?,
            cuts: cuts.map(|cut| (cut.stream.definition.name.clone(), cut)).collect(),
            plans: BTreeMap::new(),
            replayed: BTreeSet::new(),
            reads_time: false,
            logged: Vec::new(),
        })
    }

    /// Returns a relation that the query names. The error is of the kind `OutOfRange` if its rows
    /// of that time are no longer known.
    pub async fn table(
        &mut self,
        name: &str,
        hidden: HiddenColumns,
    ) -> Result<Arc<dyn TableProvider>, SqlError> {
        self.add(name).await?;
        let Some(plan) = self.plans.get(name) else { return Ok(self.events_or_rows(name, hidden)) };
        let bound = self.context.session_functions().bind_plan(plan.clone())?;
        Ok(Arc::new(PlannedTable::new(bound, None)))
    }

    /// Checks that a relation can be read, and plans it if it is a view.
    async fn add(&mut self, name: &str) -> Result<(), SqlError> {
        if let Some(cut) = self.cuts.get(name) {
            if cut.stream.definition.schema.is_table() {
                self.replayed.insert(name.to_owned());
            }
            return self.too_early(cut).map_or(Ok(()), |why| Err(SqlError::out_of_range(why)));
        }
        if self.plans.contains_key(name) {
            return Ok(());
        }
        let view = &self.pinned.views[name].current;
        let mut compiled = self.compiled(view)?;
        let mut plan = compiled.plan.logical().clone();
        let mut stored = None;

        let has_past =
            view.definition.has_state() || view.definition.options.declared_log().is_some();
        let mut obstacle = if has_past { self.obstacle(view)? } else { None };
        if obstacle.is_none() && compiled.maintained.is_some() {
            let no_groups = Selection::none();
            let read =
                self.context.host.read_view(view, &Freshness::Linearizable, &no_groups).await?;
            obstacle = (read.quarantined != 0).then(|| "its query fails on some events".into());
        }
        if obstacle.is_some()
            && let Some(rows) =
                self.context.with_rows(view, &self.pinned.catalog, &self.pinned.views)?
        {
            compiled = rows.compiled;
            plan = compiled.plan.logical().clone();
        }
        match (obstacle, &compiled.dataflow, view.definition.options.declared_log()) {
            (Some(_), Some(dataflow), Some(log)) => {
                stored = Some(self.logged_rows(name, &compiled, dataflow, log).await?);
            }
            (Some(obstacle), ..) => {
                return Err(SqlError::out_of_range(format!(
                    "view \"{name}\" cannot be computed for an earlier time, because {obstacle}; \
                     such a view has earlier rows only from when it has the option history"
                )));
            }
            (None, Some(dataflow), _) => stored = Some(self.computed_rows(view, dataflow).await?),
            (None, None, _) => {
                for read in &compiled.reads {
                    Box::pin(self.add(read)).await?;
                }
                if let Some(fold) = &compiled.maintained {
                    self.replayed.insert(fold.stream.definition.name.clone());
                    plan = ties::settle(reference::as_statement(compiled.plan.query())?)?;
                }
            }
        }
        let plan = self.bind(&plan, stored)?;
        alluvium_sql::limits::check_plan(&plan)?;
        self.plans.insert(name.to_owned(), plan);
        Ok(())
    }

    fn compiled(&self, view: &View) -> Result<Arc<CompiledView>, SqlError> {
        self.context.compiler.compiled(view, &self.pinned.catalog, &self.pinned.views)
    }

    /// Returns the reason why a stream or table cannot be read at the time, if there is one.
    fn too_early(&self, cut: &Cut) -> Option<String> {
        let definition = &cut.stream.definition;
        let name = &definition.name;
        let holds = self.context.host.view_holds().unwrap_or_default();
        if holds.compactions(cut.stream.id).any(|cleanup| self.time < cleanup.at) {
            return Some(format!("\"{name}\" has been compacted since that time"));
        }
        let (option, length) = match definition.schema.table() {
            Some(table) => ("history", table.history),
            None => ("retention", definition.retention?),
        };
        if self.time < self.now.before(length) {
            let length = retention_text(Some(length));
            return Some(format!("that time is beyond the {option} of \"{name}\", {length}"));
        }
        let is_compacted = definition.schema.is_table() && cut.is_overtaken();
        is_compacted.then(|| format!("\"{name}\" has been compacted since that time"))
    }

    /// Returns the reason why the query of a view may not give the rows that the view had.
    fn obstacle(&self, view: &View) -> Result<Option<String>, SqlError> {
        for name in below(self.pinned, std::slice::from_ref(&view.definition.name)) {
            if let Some(cut) = self.cuts.get(name) {
                if cut.stream.definition.schema.is_table() {
                    if let Some(reason) = self.too_early(cut) {
                        return Ok(Some(reason));
                    }
                } else if self.context.is_compacted_since(cut.stream.id, view.id) {
                    return Ok(Some(format!("\"{name}\" has been compacted")));
                } else if cut.is_trimmed() {
                    return Ok(Some(format!("retention has deleted events of \"{name}\"")));
                }
                continue;
            }
            let inner = &self.pinned.views[name].current;
            let options = &inner.definition.options;
            if options.retention.is_some() || options.dataflow && options.horizon_delay().is_some()
            {
                return Ok(Some(format!("events expire in \"{name}\"")));
            }
            let dataflow = self.compiled(inner)?.dataflow.clone();
            if dataflow.is_some_and(|plan| !plan.temporal_joins().is_empty()) {
                return Ok(Some(format!("\"{name}\" has a temporal join")));
            }
        }
        Ok(None)
    }

    /// Replaces the placeholders of a view's plan.
    fn bind(
        &self,
        plan: &LogicalPlan,
        stored: Option<Arc<dyn TableProvider>>,
    ) -> Result<LogicalPlan, SqlError> {
        let stream = |name: &str, shown: &SchemaRef| {
            Ok(self.events_or_rows(name, HiddenColumns::of(&self.cuts[name].stream, shown)))
        };
        expand::expand(plan, &expand::Tables { stream: &stream, plans: &self.plans, stored })
    }

    fn events_or_rows(&self, name: &str, hidden: HiddenColumns) -> Arc<dyn TableProvider> {
        let cut = &self.cuts[name];
        if !cut.stream.definition.schema.is_table() {
            let events = ReadSnapshot::of(&cut.earlier());
            let table =
                StreamTable::new(&cut.stream, hidden, events.clone(), self.context.footers());
            // A row policy reads the present, and must not move this scan along.
            table.repin(events);
            return Arc::new(table);
        }

        let all = nullable(query_schema(&cut.stream.definition.schema).fields());
        let schema = if hidden == HiddenColumns::Included { all } else { visible(&all) };
        let keys = table_replay::key_names(&cut.stream).collect();
        let rows_max = to_usize(cut.event_count());
        let context = self.context.clone();
        let cut = cut.clone();
        let replay = move |filters| {
            let context = context.clone();
            let cut = cut.clone();
            async move {
                let rows = table_replay::rows(&context, &cut, filters).await?;
                Ok(rows.map_ok(|changes| changes.rows).boxed())
            }
            .boxed()
        };
        let table = DeferredTable::new(schema, Arc::new(replay));
        Arc::new(table.with_keys(keys).with_rows_max(rows_max))
    }

    /// Returns the rows of a dataflow by the plan of its audits, which orders ties as it does and
    /// leaves out the same rows.
    async fn computed_rows(
        &mut self,
        view: &View,
        dataflow: &DataflowPlan,
    ) -> Result<Arc<dyn TableProvider>, SqlError> {
        self.replayed.extend(dataflow.streams.iter().map(|stream| stream.definition.name.clone()));
        self.reads_time |= dataflow.graph.reads_time();

        let context = Context { settings: Arc::default(), ..self.context.clone() };
        let Pinned { catalog, views, .. } = self.pinned;
        let reference = Reference::of(view, &context.compiler, catalog, views)?;
        *reference.time.lock() = Some(self.time);
        let planning = context.empty_planning().await?;
        let plan = self.bind(&reference.settled(&planning.state, view)?.plan, None)?;
        let prepared = Arc::new((context, planning.without_rewrites(), plan));
        let run = move |_| {
            let prepared = Arc::clone(&prepared);
            async move {
                let (context, planning, plan) = &*prepared;
                context.run_planned(planning, plan).await
            }
            .boxed()
        };
        Ok(Arc::new(DeferredTable::new(Arc::clone(dataflow.graph.output.schema()), Arc::new(run))))
    }

    /// Returns the rows of a dataflow at the last step that was logged by the time.
    async fn logged_rows(
        &mut self,
        name: &str,
        compiled: &CompiledView,
        dataflow: &DataflowPlan,
        log: ChangeLog,
    ) -> Result<Arc<dyn TableProvider>, SqlError> {
        let unknown = || {
            SqlError::out_of_range(format!(
                "the history of view \"{name}\" does not reach that time: it covers {}, and begins \
                 anew when the view's columns change or a DELETE erases events",
                retention_text(Some(log.history))
            ))
        };
        let stream = self.pinned.catalog.get(&log.stream_name());
        let stream = stream.filter(|_| self.now.before(log.history) <= self.time);
        let records =
            PinnedLog::new(self.context, stream.ok_or_else(unknown)?, Some(self.time)).await?;
        let codec = Arc::new(RowCodec::new(&nullable(compiled.schema.fields()))?);
        let deletions = self.context.deletions_below(self.pinned.views[name].current.id, dataflow);
        let step = records.last_step().await?.filter(|step| {
            step.mark.generation.is_some()
                && !deletions.exceeds(&step.mark.deletions)
                && step.layout == codec.layout()
                && records.has_rows_of(step)
        });
        let step = step.ok_or_else(unknown)?;
        self.logged.push(format!(
            "view \"{name}\" is read from its change log, at a step from {} ms before that time",
            self.time.since(step.logged_at).as_millis()
        ));

        let view = self.context.stored(name)?.ok_or_else(unknown)?;
        let source = Arc::new((records, step, view));
        let read = move |_| {
            let source = Arc::clone(&source);
            let codec = Arc::clone(&codec);
            async move {
                let (records, step, view) = &*source;
                let rows = records.rows(step.clone(), view, None).await?;
                let changes = rows.map(move |rows| codec.decode(&rows?));
                let copies =
                    |changes: Changes| stream::iter(changes.copies(1)).map_err(SqlError::from);
                Ok(changes.map_ok(copies).try_flatten().boxed())
            }
            .boxed()
        };
        Ok(Arc::new(DeferredTable::new(Arc::clone(dataflow.graph.output.schema()), Arc::new(read))))
    }
}
