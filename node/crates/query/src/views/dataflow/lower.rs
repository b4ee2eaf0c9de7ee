//! Translates the nodes of an optimized plan into operators.

use std::sync::Arc;

use alluvium_core::stream::Stream;
use alluvium_dataflow::plan::{Note, Scan};
use alluvium_formats::columns::scan_schema;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{EmptyLists, Operator, SortKey, Unnest, conform, nullable};
use alluvium_views::fingerprint::{quoted, type_text};
use arrow::array::{ArrayRef, RecordBatch};
use arrow::compute::{SortOptions, concat_batches};
use datafusion::common::{DFSchema, NullHandling};
use datafusion::logical_expr::{
    self as logical, Expr, LogicalPlan, Projection, SortExpr, TableScan,
};

use super::builder::{Builder, EACH_ROW, Edge, column_of};
use super::inline::mirror_number;
use super::temporal::TemporalNode;
use crate::views::evaluate_error;
use crate::views::placeholder::{PlaceholderKind, stands_for, stream_of};

impl Builder<'_> {
    pub fn lower(&mut self, plan: &LogicalPlan) -> Result<Edge, SqlError> {
        if let Some(edge) = self.lowered.get(plan) {
            return Ok(edge.clone());
        }
        let edge = self.lower_node(plan)?;
        self.lowered.insert(plan.clone(), edge.clone());
        Ok(edge)
    }

    /// Like [`Builder::lower`], but shares the last operators with no other part of the query.
    pub fn lower_node(&mut self, plan: &LogicalPlan) -> Result<Edge, SqlError> {
        if let Some(join) = TemporalNode::of(plan) {
            return self.temporal_join(plan, join);
        }
        let schema = nullable(plan.schema().fields());
        match plan {
            LogicalPlan::TableScan(scan) => self.scan(scan),
            LogicalPlan::SubqueryAlias(alias) => self.lower(&alias.input),
            LogicalPlan::Projection(projection) => {
                let input = self.projected_input(projection)?;
                self.projection(projection, &input)
            }
            LogicalPlan::Filter(filter) => {
                let input = self.filtered_input(filter)?;
                let condition = self.compile(&filter.predicate, filter.input.schema())?;
                let note = Note::new(plan.display(), EACH_ROW);
                let edge = self.add(Operator::Filter(condition), &[&input], schema, note)?;
                self.bounds.filter(&edge, &input, filter);
                Ok(Edge { order: input.order, ..edge })
            }
            LogicalPlan::Sort(sort) if sort.fetch.is_none() => {
                let order = sorted_columns(&sort.expr, sort.input.schema());
                Ok(Edge { order, ..self.lower(&sort.input)? })
            }
            LogicalPlan::Union(union) => {
                let inputs = union.inputs.iter().map(|input| self.lower(input));
                let inputs = inputs.collect::<Result<Vec<_>, _>>()?;
                let note = Note::new("Union", "the changes of all inputs are passed on");
                self.add(Operator::Union, &Vec::from_iter(&inputs), schema, note)
            }
            LogicalPlan::Values(values) => self.constant(plan, &values.values),
            LogicalPlan::EmptyRelation(empty) if empty.produce_one_row => {
                let nulls = schema.fields().iter().map(|_| Expr::default()).collect();
                self.constant(plan, &[nulls])
            }
            LogicalPlan::EmptyRelation(_) => self.constant(plan, &[]),
            LogicalPlan::Unnest(unnest) => self.unnest(plan, unnest),
            LogicalPlan::Join(join) => self.join(plan, join),
            LogicalPlan::Aggregate(aggregate) => self.aggregate(plan, aggregate),
            LogicalPlan::Window(window) => self.window(window, None),
            LogicalPlan::Limit(limit) => self.limit(limit),
            LogicalPlan::RecursiveQuery(_) => Err(SqlError::unsupported(
                "a recursive query is not maintained: maintain its inputs, and run it in a plain \
                 view over them",
            )),
            other => Err(SqlError::unsupported(format!("{} is not maintained", other.display()))),
        }
    }

    fn scan(&mut self, scan: &TableScan) -> Result<Edge, SqlError> {
        let all = || (0..scan.projected_schema.fields().len()).collect();
        let columns: Vec<usize> = scan.projection.clone().unwrap_or_else(all);
        if let Some(number) = mirror_number(scan) {
            return self.mirror(number, columns, scan.projected_schema.inner());
        }
        match stands_for(scan).map(|(kind, _)| kind) {
            Some(PlaceholderKind::Input(source)) => {
                return self.input(source, columns, scan.projected_schema.fields());
            }
            Some(PlaceholderKind::Fold(fold)) => {
                return self.groups(&fold, &columns, scan.projected_schema.fields());
            }
            _ => {}
        }
        if let Some((PlaceholderKind::View(name), _)) = stands_for(scan) {
            let fields = scan.projected_schema.fields();
            return match self.part_rows(&name, &columns, fields)? {
                Some(rows) => Ok(rows),
                None => self.view_rows(&name, &columns, fields),
            };
        }
        let Some(stream) = stream_of(scan) else {
            return Err(SqlError::unsupported(
                "a table function in FROM is not maintained: list its rows with VALUES",
            ));
        };
        if stream.definition.schema.is_table() {
            return self.table(stream, &columns);
        }
        self.events(stream, columns)
    }

    /// Adds the events of a stream, with these columns of its scan schema.
    pub fn source(&mut self, stream: Arc<Stream>, columns: Vec<usize>) -> Result<Edge, SqlError> {
        let all = scan_schema(&stream.definition.schema);
        let schema = nullable(columns.iter().map(|column| &all.fields()[*column]));
        // The state belongs to the ids and types of the columns, whatever their names are. They
        // include the key of a table, which the query need not name.
        let stored = stream.definition.schema.stored_columns();
        for column in &columns {
            let field = all.field(*column);
            let id = quoted(stored.get(*column).map_or(field.name(), |stored| &stored.name));
            let data_type = type_text(field.data_type());
            self.description += &format!("{id} {data_type} {};", field.is_nullable());
        }
        let names: Vec<&str> = schema.fields().iter().map(|field| field.name().as_str()).collect();
        let operator = format!("events of {} ({})", stream.definition.name, names.join(", "));
        let known = self.streams.iter().position(|known| known.id == stream.id);
        self.scans.push(Scan { stream: known.unwrap_or(self.streams.len()), columns });
        self.streams.extend(known.is_none().then_some(stream));
        let note = Note::new(operator, "each event is applied once");
        self.add(Operator::Source(self.scans.len() - 1), &[], schema, note)
    }

    pub fn projection(&mut self, projection: &Projection, input: &Edge) -> Result<Edge, SqlError> {
        if let Some(edge) = self.timer(projection, input)? {
            return Ok(edge);
        }
        let Projection { expr, schema, .. } = projection;
        let columns = projection.input.schema();
        let operator = LogicalPlan::Projection(projection.clone()).display().to_string();
        let edge = self.project((input, columns), expr, (schema.fields(), &[]), operator)?;
        let kept = input.order.iter().map_while(|(column, options)| {
            let shows = |expr: &Expr| column_of(expr, columns) == Some(*column);
            Some((expr.iter().position(shows)?, *options))
        });
        Ok(Edge { order: kept.collect(), ..edge })
    }

    fn constant(&mut self, plan: &LogicalPlan, rows: &[Vec<Expr>]) -> Result<Edge, SqlError> {
        let (schema, nothing) = (nullable(plan.schema().fields()), DFSchema::empty());
        let broken =
            |error: arrow::error::ArrowError| SqlError::invalid(error.to_string()).classified();
        let one_row = conform(nothing.inner(), Vec::new(), 1).map_err(broken)?;
        let mut value = |expr: &Expr| -> Result<ArrayRef, SqlError> {
            let value = self.compile(expr, &nothing)?.evaluate(&one_row);
            value.map_err(evaluate_error::to_sql)
        };
        let mut batches: Vec<RecordBatch> = Vec::with_capacity(rows.len());
        for row in rows {
            let values = row.iter().map(&mut value).collect::<Result<_, _>>()?;
            batches.push(conform(&schema, values, 1).map_err(broken)?);
        }
        let rows = concat_batches(&schema, &batches).map_err(broken)?;
        let note = Note::new(plan.display(), "its rows never change");
        self.add(Operator::Constant(rows), &[], schema, note)
    }

    fn unnest(&mut self, plan: &LogicalPlan, unnest: &logical::Unnest) -> Result<Edge, SqlError> {
        let lists = &unnest.list_type_columns;
        if !unnest.struct_type_columns.is_empty() || lists.iter().any(|(_, list)| list.depth != 1) {
            return Err(SqlError::unsupported(
                "unnest of a struct or of several levels at once is not maintained: select the \
                 fields by name, and unnest each level in a subquery",
            ));
        }
        let is_expanded = |column: &usize| lists.iter().any(|(list, _)| list == column);
        let columns = unnest.dependency_indices.iter().map(|it| (*it, is_expanded(it))).collect();
        let empty = match unnest.options.null_handling {
            NullHandling::Drop => EmptyLists::Dropped,
            NullHandling::Preserve => EmptyLists::NullKept,
            NullHandling::PreserveAndExpandEmpty => EmptyLists::Kept,
        };
        let input = self.lower(&unnest.input)?;
        let (schema, note) =
            (nullable(unnest.schema.fields()), Note::new(plan.display(), EACH_ROW));
        self.add(Operator::Unnest(Unnest { columns, empty }), &[&input], Arc::clone(&schema), note)
    }
}

pub(crate) fn options_of(key: &SortExpr) -> SortOptions {
    SortOptions { descending: !key.asc, nulls_first: key.nulls_first }
}

/// Returns the leading sort keys that are columns.
pub(super) fn sorted_columns(keys: &[SortExpr], columns: &DFSchema) -> Vec<SortKey> {
    keys.iter().map_while(|key| Some((column_of(&key.expr, columns)?, options_of(key)))).collect()
}
