//! Translates `JOIN … FOR SYSTEM_TIME AS OF`.
//!
//! The dialect plans an ordinary join whose condition has a marker. The optimizer would move parts
//! of the query across that join, so it is first replaced by a node that it does not know.

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use alluvium_core::stream::Stream;
use alluvium_dataflow::plan::Note;
use alluvium_dialect::relations::system_time::marked_time;
use alluvium_formats::columns::{APPENDED_AT, query_schema};
use alluvium_sql::error::SqlError;
use alluvium_sql::tree::{PlanTree, Tree};
use alluvium_views::dataflow::{Operator, TemporalJoin, nullable};
use arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{DFSchema, DFSchemaRef, Result};
use datafusion::logical_expr::utils::{conjunction, split_conjunction};
use datafusion::logical_expr::{
    self as logical, BinaryExpr, Expr, ExprSchemable, Extension, Join, JoinType, LogicalPlan,
    UserDefinedLogicalNodeCore, build_join_schema, try_cast,
};

use super::builder::{Builder, Edge, column_of, unstorable};
use super::clock::ViewClock;
use super::tables::event_columns;
use crate::views::placeholder::stream_of;

/// A temporal join in a logical plan.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct TemporalNode {
    pub events: LogicalPlan,
    pub table: LogicalPlan,
    pub join_type: JoinType,
    pub time: Expr,
    pub condition: Expr,
    pub schema: DFSchemaRef,
}

/// Returns true if a query has the marker of a temporal join anywhere.
pub(crate) fn is_in(query: &LogicalPlan) -> Result<bool> {
    let mut is_found = false;
    query.visit_all(|node| {
        node.visit_expressions(|expr| {
            is_found |= expr.exists(|part| Ok(marked_time(part).is_some()))?;
            Ok(TreeNodeRecursion::Continue)
        })
    })?;
    Ok(is_found)
}

/// Replaces each marked join by a [`TemporalNode`].
pub(super) fn isolate(query: LogicalPlan) -> Result<LogicalPlan, SqlError> {
    let isolated = query.rewrite_all_up(|node| {
        let LogicalPlan::Join(join) = &node else { return Ok(Transformed::no(node)) };
        Ok(match TemporalNode::of_marked(join) {
            Some(join) => {
                Transformed::yes(LogicalPlan::Extension(Extension { node: Arc::new(join) }))
            }
            None => Transformed::no(node),
        })
    })?;
    if is_in(&isolated.data)? {
        return Err(SqlError::invalid(
            "FOR SYSTEM_TIME AS OF needs an inner or left join whose condition has = for each \
             column of the table's primary key; add other conditions with AND, and subqueries in \
             WHERE",
        ));
    }
    Ok(isolated.data)
}

impl TemporalNode {
    /// Returns the temporal join that a node of an isolated plan is.
    pub fn of(plan: &LogicalPlan) -> Option<&TemporalNode> {
        let LogicalPlan::Extension(extension) = plan else { return None };
        extension.node.as_any().downcast_ref()
    }

    fn of_marked(join: &Join) -> Option<TemporalNode> {
        if !matches!(join.join_type, JoinType::Inner | JoinType::Left) || !join.on.is_empty() {
            return None;
        }
        let terms = split_conjunction(join.filter.as_ref()?);
        let time = terms.iter().copied().find_map(marked_time)?.clone();
        let others = terms.into_iter().filter(|term| marked_time(term).is_none());
        Some(TemporalNode {
            events: LogicalPlan::clone(&join.left),
            table: LogicalPlan::clone(&join.right),
            join_type: join.join_type,
            time,
            condition: conjunction(others.cloned())?,
            schema: Arc::clone(&join.schema),
        })
    }

    /// Returns the value of an event that the condition equates with the column `key` of `table`,
    /// in the type of that column. `columns` has the table's column for each of the right input.
    fn key_value(&self, table: &Stream, columns: &[usize], key: usize) -> Result<Expr, SqlError> {
        let (left, right) = (self.events.schema(), self.table.schema());
        let field = query_schema(&table.definition.schema).field(key).clone();
        for term in split_conjunction(&self.condition) {
            let Expr::BinaryExpr(BinaryExpr { left: one, op, right: other }) = term else {
                continue;
            };
            if *op != logical::Operator::Eq {
                continue;
            }
            for (value, column) in [(one, other), (other, one)] {
                let is_key = widened_column(column, right).is_some_and(|at| columns[at] == key);
                if !is_key || !value.column_refs().iter().all(|column| left.has_column(column)) {
                    continue;
                }
                // The condition rejects the row of a value that this conversion has rounded.
                let value = Expr::clone(value);
                let has_type = value.get_type(left.as_ref())? == *field.data_type();
                return Ok(if has_type {
                    value
                } else {
                    try_cast(value, field.data_type().clone())
                });
            }
        }
        Err(SqlError::invalid(format!(
            "FOR SYSTEM_TIME AS OF finds a row of \"{}\" by its primary key: add a condition that \
             compares \"{}\" with a value of the event by =",
            table.definition.name,
            field.name()
        )))
    }
}

impl PartialOrd for TemporalNode {
    /// The schema has no order, and follows from the other fields.
    fn partial_cmp(&self, other: &TemporalNode) -> Option<Ordering> {
        let own = (&self.events, &self.table, self.join_type, &self.time, &self.condition);
        let others = (&other.events, &other.table, other.join_type, &other.time, &other.condition);
        own.partial_cmp(&others).filter(|order| order.is_ne() || self == other)
    }
}

impl UserDefinedLogicalNodeCore for TemporalNode {
    fn name(&self) -> &str {
        "TemporalJoin"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.events, &self.table]
    }

    fn schema(&self) -> &DFSchemaRef {
        &self.schema
    }

    fn expressions(&self) -> Vec<Expr> {
        vec![self.time.clone(), self.condition.clone()]
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} Join as of {}: {}", self.join_type, self.time, self.condition)
    }

    fn with_exprs_and_inputs(
        &self,
        mut exprs: Vec<Expr>,
        mut inputs: Vec<LogicalPlan>,
    ) -> Result<TemporalNode> {
        let table = inputs.swap_remove(1);
        let events = inputs.swap_remove(0);
        let condition = exprs.swap_remove(1).unalias();
        let time = exprs.swap_remove(0).unalias();
        let join_type = self.join_type;
        let schema = Arc::new(build_join_schema(events.schema(), table.schema(), &join_type)?);
        Ok(TemporalNode { events, table, join_type, time, condition, schema })
    }

    fn necessary_children_exprs(&self, columns: &[usize]) -> Option<Vec<Vec<usize>>> {
        let width = self.events.schema().fields().len();
        let of_events = columns.iter().copied().filter(|column| *column < width);
        let of_table = columns.iter().filter_map(|column| column.checked_sub(width));
        Some(vec![of_events.collect(), of_table.collect()])
    }
}

impl Builder<'_> {
    /// Adds the operator of `join`, which is the node `plan`.
    pub fn temporal_join(
        &mut self,
        plan: &LogicalPlan,
        join: &TemporalNode,
    ) -> Result<Edge, SqlError> {
        let event_schema = join.events.schema();
        let time = column_of(&join.time, event_schema);
        let Some(time) = time.filter(|time| is_append_time(&join.events, *time)) else {
            return Err(SqlError::invalid(
                "the time of FOR SYSTEM_TIME AS OF must be _appended_at of a stream's events: put \
                 other joins, aggregates and now() after this join, or use ASOF JOIN for another \
                 time",
            ));
        };
        let Some((table, columns)) = table_columns(&join.table) else {
            return Err(SqlError::invalid(
                "FOR SYSTEM_TIME AS OF must follow a table with a primary key: move conditions on \
                 it into ON, or use ASOF JOIN for a stream",
            ));
        };

        // The events, with a column for each part of the primary key.
        let key = table.definition.partition_by.iter();
        let key = key.map(|key| join.key_value(&table, &columns, *key));
        let key = key.collect::<Result<Vec<Expr>, SqlError>>()?;
        let events = self.lower(&join.events)?;
        let (events, key) = self.with_keys((events, event_schema), &key)?;

        // The changes of the table, with their partitions and append times.
        let offset = event_columns(&table).offset;
        let (changes, rows, _) = self.table_events(table, &columns, &[offset - 1, offset + 1])?;

        let condition = self.compile(&join.condition, &join.schema)?;
        let is_left = join.join_type == JoinType::Left;
        let operator = TemporalJoin::new(&events.schema, key, time, rows, condition, is_left);
        let operator = Operator::TemporalJoin(Box::new(operator.map_err(unstorable)?));
        let why = "an event reads one row and is not stored; a replaced row is stored until all \
                   earlier events are joined";
        let note = Note::new(plan.display(), why);
        let joined =
            self.add(operator, &[&events, &changes], nullable(join.schema.fields()), note)?;
        self.bounds.temporal_join(&joined, &events, event_schema.fields().len());
        Ok(joined)
    }
}

/// Returns true if each row of a plan comes from one event of a stream, is never retracted, and has
/// the append time of that event in `column`.
fn is_append_time(plan: &LogicalPlan, column: usize) -> bool {
    match plan {
        LogicalPlan::TableScan(scan) => {
            stream_of(scan).is_some_and(|stream| !stream.definition.schema.is_table())
                && scan.projected_schema.field(column).name() == APPENDED_AT
        }
        LogicalPlan::SubqueryAlias(alias) => is_append_time(&alias.input, column),
        LogicalPlan::Filter(filter) => is_append_time(&filter.input, column),
        LogicalPlan::Projection(projection) => {
            let below = column_of(&projection.expr[column], projection.input.schema());
            !projection.expr.iter().any(ViewClock::is_in)
                && below.is_some_and(|below| is_append_time(&projection.input, below))
        }
        LogicalPlan::Union(union) => union.inputs.iter().all(|input| is_append_time(input, column)),
        LogicalPlan::Unnest(unnest) => {
            is_append_time(&unnest.input, unnest.dependency_indices[column])
        }
        other => TemporalNode::of(other).is_some_and(|join| {
            column < join.events.schema().fields().len() && is_append_time(&join.events, column)
        }),
    }
}

/// Returns the table of which a plan only selects and renames columns, and the index of each of
/// those in the table's query schema.
fn table_columns(plan: &LogicalPlan) -> Option<(Arc<Stream>, Vec<usize>)> {
    match plan {
        LogicalPlan::TableScan(scan) => {
            let table = stream_of(scan).filter(|table| table.definition.schema.is_table())?;
            let all = || (0..scan.projected_schema.fields().len()).collect();
            Some((table, scan.projection.clone().unwrap_or_else(all)))
        }
        LogicalPlan::SubqueryAlias(alias) => table_columns(&alias.input),
        LogicalPlan::Projection(projection) => {
            let (table, below) = table_columns(&projection.input)?;
            let columns = projection
                .expr
                .iter()
                .map(|expr| column_of(expr, projection.input.schema()).map(|column| below[column]));
            Some((table, columns.collect::<Option<Vec<usize>>>()?))
        }
        _ => None,
    }
}

/// Returns the column that an expression names, or converts so that its values stay distinct.
fn widened_column(expr: &Expr, columns: &DFSchema) -> Option<usize> {
    let Expr::Cast(cast) = expr else { return column_of(expr, columns) };
    let column = widened_column(&cast.expr, columns)?;
    let is_wider = match (&cast.expr.get_type(columns).ok()?, cast.field.data_type()) {
        (DataType::Decimal128(_, places), DataType::Decimal128(_, wider)) => places <= wider,
        (from, to) if from.is_integer() => to.is_integer() || to.is_decimal(),
        (from, to) => from.is_string() && to.is_string(),
    };
    is_wider.then_some(column)
}
