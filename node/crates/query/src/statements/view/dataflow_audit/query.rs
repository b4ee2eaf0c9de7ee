//! Compares the rows of a dataflow with those of its query.
//!
//! One plan reads both, so they stand at one frontier like the tables of any statement. It sorts
//! them together, spilling if necessary, and [`Matcher`] pairs them as they pass.

use std::sync::Arc;

use alluvium_core::view::View;
use alluvium_dataflow::plan::{DataflowPlan, Input};
use alluvium_sql::error::{ErrorKind, SqlError};
use alluvium_sql::parser::tag::CommandTag;
use arrow::datatypes::SchemaRef;
use datafusion::catalog::TableProvider;
use datafusion::datasource::empty::EmptyTable;
use datafusion::datasource::provider_as_source;
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, LogicalPlanBuilder, ident, lit};
use futures::TryStreamExt;

use super::matcher::{Difference, Matcher};
use crate::context::{Context, Pinned, Planning};
use crate::host::Freshness;
use crate::scan::snapshot::ReadSnapshot;
use crate::scan::table::{HiddenColumns, StreamTable};
use crate::views::dataflow::clock::SharedTime;
use crate::views::dataflow::read::table::RowsTable;
use crate::views::dataflow::reference::{Certainty, Reference, has_floats};
use crate::views::expand;

/// The last column of the sorted rows: 1 for a stored row, and -1 for a row of the query.
const WEIGHT: &str = "weight";

/// The outcome of the comparison.
pub(super) enum Outcome {
    /// The rows are equal, apart from the named columns, which have no single right value.
    Equal {
        open_columns: Vec<String>,
    },
    Differs(Difference),
    /// The query cannot tell, for this reason.
    NotCompared(String),
}

/// The audit of one view.
pub(super) struct QueryAudit<'a> {
    context: Context,
    view: &'a Arc<View>,
    dataflow: &'a Arc<DataflowPlan>,
}

impl<'a> QueryAudit<'a> {
    pub(super) fn new(
        context: &Context,
        view: &'a Arc<View>,
        dataflow: &'a Arc<DataflowPlan>,
    ) -> QueryAudit<'a> {
        // The plans have functions that other nodes do not know, so this node runs all of them.
        let settings = Arc::default();
        let context = Context { pulled_events_max: u64::MAX, settings, ..context.clone() };
        QueryAudit { context, view, dataflow }
    }

    /// Compares with the query as it is written, and if that proves nothing with the settled one.
    pub(super) async fn run(&self, omits_rows: bool) -> Result<Outcome, SqlError> {
        if !self.dataflow.temporal_joins().is_empty() {
            return Ok(Outcome::NotCompared("a query cannot read earlier rows of a table".into()));
        }
        let (streams, views) = self.context.host.catalogs();
        let compiled = self.context.compiled_generation(self.view)?;
        let reference = match compiled.plan.part().filter(|_| self.dataflow.is_layered()) {
            Some(over_inputs) => Reference::new(over_inputs.clone())?,
            None => Reference::of(self.view, &self.context.compiler, &streams, &views)?,
        };
        let fields = self.dataflow.graph.output.schema().fields();

        // The query as written would fail on the rows that the dataflow omits.
        let mut difference = None;
        if !omits_rows {
            let exact = vec![Certainty::Exact; fields.len()];
            let planning = self.context.empty_planning().await?;
            match self.compare(planning, &reference.as_written()?, &reference.time, &exact).await {
                Ok(None) => return Ok(Outcome::Equal { open_columns: Vec::new() }),
                Ok(found) => difference = found,
                // A cause that is not in the query recurs below.
                Err(_) => {}
            }
        }

        let planning = self.context.empty_planning().await?;
        let settled = reference.settled(&planning.state, self.view)?;
        if let Some(difference) = difference.filter(|_| !settled.has_choices) {
            return Ok(Outcome::Differs(difference));
        }
        let Some(columns) = settled.columns else {
            return Ok(Outcome::NotCompared("its rows depend on the order of the events".into()));
        };
        let planning = planning.without_rewrites();
        match self.compare(planning, &settled.plan, &reference.time, &columns).await {
            Ok(None) => {
                let names = reference.column_names().zip(columns);
                let open = names.filter(|(_, certainty)| *certainty == Certainty::Open);
                Ok(Outcome::Equal { open_columns: open.map(|(name, _)| name).collect() })
            }
            Ok(Some(difference)) => Ok(Outcome::Differs(difference)),
            Err(error) if is_transient(&error) => Err(error),
            Err(error) => Ok(Outcome::NotCompared(format!("it fails: {error}"))),
        }
    }

    /// Compares the stored rows with those of `query`, a plan over placeholders. It runs at the
    /// time of those rows, which it gets through `time`.
    async fn compare(
        &self,
        mut planning: Planning,
        query: &LogicalPlan,
        time: &SharedTime,
        columns: &[Certainty],
    ) -> Result<Option<Difference>, SqlError> {
        let context = &self.context;
        let pins = context.pin_sources(self.dataflow, &Freshness::Linearizable).await?;
        let pinned = Pinned {
            pins: pins.into_values().collect(),
            freshness: Freshness::Linearizable,
            ..context.listed()
        };
        for (stream, _) in &pinned.pins {
            if stream.definition.schema.is_table() {
                planning.dataflows.push(Arc::new(context.rows_table(stream)?));
            }
        }
        for Input { source, .. } in &self.dataflow.layers.inputs {
            let rows = RowsTable::new(Arc::clone(&source.view), Arc::clone(&source.plan));
            planning.dataflows.push(Arc::new(rows));
        }
        let computed = self.bind(query, &pinned, &planning.dataflows)?;
        let mut stored = RowsTable::new(Arc::clone(self.view), Arc::clone(self.dataflow));
        stored.time = Some(Arc::clone(time));
        let stored = Arc::new(stored);
        planning.dataflows.push(Arc::clone(&stored));
        let stored =
            LogicalPlanBuilder::scan("stored", provider_as_source(stored), None)?.build()?;

        // The floats sort last, so that rows which differ only by rounding are neighbours.
        let schema = self.dataflow.graph.output.schema();
        let mut compared = Vec::from_iter(0..columns.len());
        compared.retain(|column| columns[*column] != Certainty::Open);
        let mut keys = compared.clone();
        keys.sort_by_key(|column| has_floats(schema.field(*column).data_type()));
        let keys = keys.into_iter().map(column_name).chain([WEIGHT.to_owned()]);
        let both = LogicalPlanBuilder::from(weighted(stored, 1, schema, &compared)?)
            .union(weighted(computed, -1, schema, &compared)?)?
            .sort(keys.map(|name| ident(name).sort(true, false)))?
            .build()?;

        let mut rows =
            context.execute(None, &pinned, &planning, &both, CommandTag::AuditView).await?;
        let certainties = compared.iter().map(|column| columns[*column]);
        let mut matcher = Matcher::new(&rows.schema, certainties.collect())?;
        while let Some(batch) = rows.batches.try_next().await? {
            matcher.add(batch)?;
        }
        matcher.finish()
    }

    /// Replaces the placeholders of a plan with the pinned streams and the rows of the tables.
    fn bind(
        &self,
        query: &LogicalPlan,
        pinned: &Pinned,
        tables: &[Arc<RowsTable>],
    ) -> Result<LogicalPlan, SqlError> {
        let provide = |name: &str, shown: &SchemaRef| {
            let found = pinned.pins.iter().find(|(stream, _)| stream.definition.name == name);
            let Some((stream, pins)) = found else {
                if let Some(input) = tables.iter().find(|rows| rows.view.definition.name == name) {
                    return Ok(Arc::clone(input) as Arc<dyn TableProvider>);
                }
                // The optimizer has found that the result does not depend on this stream.
                let table = EmptyTable::new(Arc::clone(shown));
                return Ok(Arc::new(table) as Arc<dyn TableProvider>);
            };
            let hidden = HiddenColumns::of(stream, shown);
            if let Some(rows) = tables.iter().find(|rows| rows.view.definition.name == name) {
                return Ok(Arc::new(rows.showing(hidden)));
            }
            let snapshot = ReadSnapshot::of(pins);
            Ok(Arc::new(StreamTable::new(stream, hidden, snapshot, self.context.footers())))
        };
        let tables = expand::Tables { stream: &provide, plans: &Default::default(), stored: None };
        expand::expand(query, &tables)
    }
}

/// Selects some columns of a plan in the types of `schema`, and a weight.
fn weighted(
    plan: LogicalPlan,
    weight: i64,
    schema: &SchemaRef,
    columns: &[usize],
) -> Result<LogicalPlan, SqlError> {
    let mut exprs = Vec::new();
    for &index in columns {
        let column = Expr::from(plan.schema().qualified_field(index));
        let column = column.cast_to(schema.field(index).data_type(), plan.schema())?;
        exprs.push(column.alias(column_name(index)));
    }
    exprs.push(lit(weight).alias(WEIGHT));
    Ok(LogicalPlanBuilder::from(plan).project(exprs)?.build()?)
}

fn column_name(index: usize) -> String {
    format!("column#{index}")
}

/// Returns true for an error that says nothing about the query, and may not recur.
fn is_transient(error: &SqlError) -> bool {
    matches!(error.kind(), ErrorKind::Cancelled | ErrorKind::NotFound | ErrorKind::Unavailable)
}
