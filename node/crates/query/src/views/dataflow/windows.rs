//! Translates window functions and `LIMIT`, and recognizes top-N queries.
//!
//! `reach` finds the functions that read only the rows near their own, and `frames` compiles them.
//! `running` compiles those that can go on from a subtotal, and `mixed` keeps the two kinds apart.
//! `accumulators` chooses the state of an aggregate.
//! `streams` evaluates any function on rows that are not in memory.

mod accumulators;
mod frames;
mod mixed;
mod moving_sum;
mod reach;
mod running;
mod running_ranks;
mod streams;

use std::sync::Arc;

use alluvium_dataflow::plan::Note;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{
    self, Bound, Functions, Operator, Rank, SortKey, ValueStream, Window, nullable,
};
use alluvium_views::fold::{Derivation, Evaluate, EvaluateError};
use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::{DataType, SchemaRef};
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::logical_expr::expr::WindowFunction;
use datafusion::logical_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{
    self as logical, BinaryExpr, Expr, FetchType, Filter, Limit, LogicalPlan, SkipType, SortExpr,
};
use datafusion::physical_plan::WindowExpr;
use datafusion::physical_planner::create_window_expr;

use self::accumulators::{in_filtered_shard, is_exact_total, is_revised, keeps_values};
use self::frames::FramedInput;
use self::streams::FrameLimit;
use super::builder::{Builder, Edge, column_of, listed, unstorable};
use super::lower::{options_of, sorted_columns};
use super::sorted_windows::{Reads, SortedWindow};
use crate::views::evaluate_error;
use crate::views::fold::maintained_part::Physical;

pub(super) use self::accumulators::replacement;
pub(super) use self::mixed::divide;
pub(super) use self::reach::reach_of;

const BOUNDED: &str = "its input is stored in order, and a change reads only the leading rows";
const NEARBY: &str = "its input is stored in order, and a change reads only the rows near it";
const ONWARDS: &str = "its input is stored in order, and a change reads the rows from near it on";

/// The functions that return the first argument of one of the rows that they read.
const CHOOSING: &[&str] =
    &["arg_max", "arg_min", "first_value", "lag", "last_value", "lead", "max", "min", "nth_value"];

/// A window function that is evaluated on consecutive rows of one partition, in order.
#[derive(Debug)]
struct OverPartition {
    function: Arc<dyn WindowExpr>,
    call: WindowFunction,
    arguments: Vec<Physical>,
    filter: Option<Physical>,
    /// True if the value is a constant, or the first argument of some row.
    chooses: bool,
    /// True if its accumulator grows with the frame.
    keeps_values: bool,
    /// The limit of those values.
    limit: Option<FrameLimit>,
    is_revised: bool,
    /// For an exact total with `DISTINCT`, the function without that.
    without_distinct: Option<Arc<dyn WindowExpr>>,
}

impl Evaluate for OverPartition {
    fn evaluate(&self, rows: &RecordBatch) -> Result<ArrayRef, EvaluateError> {
        self.check_size(rows)?;
        self.function.evaluate(rows).map_err(|error| evaluate_error::from_sql(error.into()))
    }

    fn reads(&self, column: usize) -> bool {
        self.arguments.iter().any(|argument| argument.reads(column))
    }

    fn derivation(&self, column: usize) -> Derivation {
        let chosen = self.arguments.first().filter(|first| self.chooses && first.reads(column));
        chosen.map_or(Derivation::Unknown, |first| first.derivation(column))
    }

    fn field_derivation(&self, column: usize, path: &[String]) -> Option<Derivation> {
        let mut found = Derivation::Part;
        for (index, argument) in self.arguments.iter().enumerate() {
            match argument.field_derivation(column, path)? {
                Derivation::Part => {}
                own if self.chooses && index == 0 => found = own,
                _ => found = Derivation::Unknown,
            }
        }
        Some(found)
    }
}

impl dataflow::WindowFunction for OverPartition {
    fn stream(&self) -> Result<Box<dyn ValueStream>, EvaluateError> {
        self.stream_from(None)
    }

    fn arguments(&self) -> Vec<&dyn Evaluate> {
        self.arguments.iter().map(|argument| argument as &dyn Evaluate).collect()
    }

    fn listed_argument(&self) -> Option<(&dyn Evaluate, bool)> {
        let name = self.call.fun.name();
        let listed = self.arguments.first().filter(|_| matches!(name, "array_agg" | "top_k"))?;
        Some((listed, name == "top_k"))
    }

    fn is_revised(&self) -> bool {
        self.is_revised
    }

    fn has_large_values(&self) -> bool {
        let is_small = |result: &DataType| result.is_primitive() || *result == DataType::Boolean;
        !self.chooses && self.function.field().is_ok_and(|field| !is_small(field.data_type()))
    }
}

/// The description of a [`Window`] operator.
struct Spec<'a> {
    partition: &'a [Expr],
    order: &'a [SortExpr],
    functions: Functions,
    bound: Bound,
    output: SchemaRef,
    note: Note,
}

impl Builder<'_> {
    /// Lowers the input of a filter. Rows whose rank the filter rejects are not computed.
    pub fn filtered_input(&mut self, filter: &Filter) -> Result<Edge, SqlError> {
        match (filter.input.as_ref(), window_below(filter)) {
            (LogicalPlan::Window(_), Some(window)) => {
                self.window(window, bound_of(&filter.predicate, window))
            }
            // Released views keep the operators to which their stored state belongs.
            (LogicalPlan::Projection(projection), Some(window))
                if self.is_new_view || self.bounds.delays.is_some() =>
            {
                let input = self.window(window, bound_of(&filter.predicate, window))?;
                self.projection(projection, &input)
            }
            (other, _) => self.lower(other),
        }
    }

    /// Adds one operator for each run of functions with the same partitions and order.
    pub fn window(
        &mut self,
        node: &logical::Window,
        bound: Option<Bound>,
    ) -> Result<Edge, SqlError> {
        let mut edge = self.lower(&node.input)?;
        let keys =
            |expr| function_of(expr).map(|it| (&it.params.partition_by, &it.params.order_by));
        for exprs in node.window_expr.chunk_by(same_window) {
            let Some((partition, order)) = keys(&exprs[0]) else {
                return Err(SqlError::internal(format!("{} is not a window function", exprs[0])));
            };
            let width = edge.schema.fields().len();
            let columns = node.schema.iter().take(width);
            let columns = columns.map(|(table, field)| (table.cloned(), Arc::clone(field)));
            let columns = DFSchema::new_with_metadata(columns.collect(), Default::default())?;
            let calls =
                Vec::from_iter(exprs.iter().map(|expr| self.over_partitions(expr, &columns)));
            let functions = self.window_functions(&calls, &columns)?;
            for expr in exprs {
                self.describe(expr, &columns)?;
            }
            let operator = format!("Window: {}", listed(exprs));
            let output = nullable(&node.schema.fields()[..width + exprs.len()]);

            // Functions with a reach read the rows near a change. A filter bounds only ranks.
            if let Some(framed) = self.frames(&edge, &columns, exprs)? {
                let FramedInput { frames, edge: input, columns } = framed;
                let functions = Functions::Frames(frames);
                let note = Note::new(operator, NEARBY);
                let spec = Spec { partition, order, functions, bound: Bound::ALL, output, note };
                edge = self.add_window((input, &columns), spec)?;
                continue;
            }

            // Running totals go on from a subtotal.
            if let Some(running) = self.running_totals(exprs, &columns)? {
                let functions = Functions::Running(running);
                let note = Note::new(operator, ONWARDS);
                let spec = Spec { partition, order, functions, bound: Bound::ALL, output, note };
                edge = self.add_window((edge, &columns), spec)?;
                continue;
            }

            // The others read their partition from its start.
            let ranks = exprs.iter().map(rank_of).collect::<Option<_>>();
            let functions = ranks.map_or(Functions::Others(functions), Functions::Ranks);
            let note = match bound {
                Some(_) => Note::new(operator, BOUNDED),
                None => Note::costly(operator, "each change reads all rows of its partition"),
            };
            let bound = bound.unwrap_or(Bound::ALL);
            let spec = Spec { partition, order, functions, bound, output, note };
            let input = edge;
            edge = self.add_window((input.clone(), &columns), spec)?;
            self.bound_sessions(&edge, &input, exprs, &columns)?;
        }
        Ok(edge)
    }

    pub fn limit(&mut self, limit: &Limit) -> Result<Edge, SqlError> {
        let (SkipType::Literal(skip), FetchType::Literal(fetch)) =
            (limit.get_skip_type()?, limit.get_fetch_type()?)
        else {
            return Err(SqlError::unsupported("LIMIT and OFFSET must be constants"));
        };
        let end = fetch.map_or(u64::MAX, |fetch| skip.saturating_add(fetch) as u64);
        self.limited(&limit.input, (skip as u64, end))
    }

    /// Adds the operator of a `LIMIT` at the place of its `ORDER BY`.
    fn limited(&mut self, plan: &LogicalPlan, (start, end): (u64, u64)) -> Result<Edge, SqlError> {
        let (input, order) = match plan {
            LogicalPlan::SubqueryAlias(alias) => return self.limited(&alias.input, (start, end)),
            LogicalPlan::Projection(projection) => {
                let input = self.limited(&projection.input, (start, end))?;
                return self.projection(projection, &input);
            }
            LogicalPlan::Sort(sort) => (sort.input.as_ref(), sort.expr.as_slice()),
            // The rows are unordered, unless an inner LIMIT has ordered them.
            other => (other, &[][..]),
        };
        let edge = self.lower(input)?;
        if order.is_empty() && !edge.order.is_empty() {
            return Err(SqlError::unsupported("this LIMIT needs an ORDER BY of its own"));
        }
        let keys: Vec<Expr> = order.iter().map(|key| key.expr.clone()).collect();
        let note = match end {
            u64::MAX => Note::costly(format!("Offset: {start}"), "each change reads all rows"),
            _ => Note::new(format!("Rows {} to {end} by {}", start + 1, listed(&keys)), BOUNDED),
        };
        let (output, bound) = (nullable(input.schema().fields()), Bound::Rows { start, end });
        let functions = Functions::Ranks(Vec::new());
        let spec = Spec { partition: &[], order, functions, bound, output, note };
        let edge = self.add_window((edge, input.schema()), spec)?;
        Ok(Edge { order: sorted_columns(order, input.schema()), ..edge })
    }

    /// Returns the call to evaluate on whole partitions.
    fn over_partitions(&self, expr: &Expr, columns: &DFSchema) -> Expr {
        let Some(call) = function_of(expr) else { return expr.clone() };

        let function = if self.has_shards {
            in_filtered_shard(call, columns)
        } else {
            replacement(call, columns, false)
        };
        function.map_or_else(|| expr.clone(), |fun| WindowFunction { fun, ..call.clone() }.into())
    }

    /// Compiles window functions over `columns`.
    fn window_functions(
        &self,
        exprs: &[Expr],
        columns: &DFSchema,
    ) -> Result<Vec<Arc<dyn dataflow::WindowFunction>>, SqlError> {
        exprs.iter().map(|expr| Ok(Arc::new(self.window_function(expr, columns)?) as _)).collect()
    }

    fn window_function(&self, expr: &Expr, columns: &DFSchema) -> Result<OverPartition, SqlError> {
        let Some(call) = function_of(expr) else {
            return Err(SqlError::internal(format!("{expr} is not a window function")));
        };
        let context = PhysicalPlanningContext::default();
        let compile =
            |expr: &Expr| create_window_expr(expr, columns, self.state.execution_props(), &context);
        let function = compile(expr)?;
        let mut plain = call.clone();
        let has_plain = std::mem::take(&mut plain.params.distinct) && is_exact_total(call, columns);
        let filter = call.params.filter.as_deref().cloned();
        Ok(OverPartition {
            arguments: function.expressions().into_iter().map(Physical).collect(),
            filter: filter.map(|it| Physical::new(self.state, it, columns)).transpose()?,
            chooses: CHOOSING.contains(&call.fun.name()),
            keeps_values: keeps_values(call, columns),
            limit: keeps_values(call, columns).then(|| FrameLimit::of(call, self.is_new_view)),
            is_revised: !self.has_shards && is_revised(call, columns),
            without_distinct: has_plain.then(|| compile(&plain.into())).transpose()?,
            call: call.clone(),
            function,
        })
    }

    fn add_window(&mut self, input: (Edge, &DFSchema), spec: Spec<'_>) -> Result<Edge, SqlError> {
        let Spec { partition, order, functions, bound, output, note } = spec;
        let shown = output.fields().len() - functions.count();
        let keys = partition.iter().chain(order.iter().map(|key| &key.expr));
        let columns = input.1;
        let (input, mut indexes) = self.with_keys(input, &keys.cloned().collect::<Vec<_>>())?;
        let sorted = indexes.split_off(partition.len()).into_iter();
        let order: Vec<SortKey> = sorted.zip(order.iter().map(options_of)).collect();
        let reads = Reads::of(&functions);
        let window = Window::new(
            &input.schema,
            input.is_append_only,
            indexes.clone(),
            &order,
            functions,
            bound,
            &output,
        );
        let operator = Operator::Window(Box::new(window.map_err(unstorable)?));
        let edge = self.add(operator, &[&input], output, note)?;
        self.bounds.window(&edge, &input, indexes.clone(), bound, shown)?;
        self.bounds.window_by_exprs(&edge, &input, &indexes, partition, columns, shown);
        if let Some(&time) = order.first() {
            let window = SortedWindow { partition: indexes, time, reads, shown };
            self.bounds.sorted_window(&edge, &input, window)?;
        }
        Ok(edge)
    }
}

/// Returns the window whose rows a filter reads. The optimizer may have left out some columns in
/// between, such as a sort key that the query does not select.
pub(super) fn window_below(filter: &Filter) -> Option<&logical::Window> {
    let is_column = |expr: &Expr| matches!(expr, Expr::Column(_));
    let input = match filter.input.as_ref() {
        LogicalPlan::Projection(kept) if kept.expr.iter().all(is_column) => kept.input.as_ref(),
        other => other,
    };
    match input {
        LogicalPlan::Window(window) => Some(window),
        _ => None,
    }
}

/// Returns the window function that an expression calls.
pub(crate) fn function_of(expr: &Expr) -> Option<&WindowFunction> {
    match expr {
        Expr::Alias(alias) => function_of(&alias.expr),
        Expr::WindowFunction(function) => Some(function),
        _ => None,
    }
}

fn rank_of(expr: &Expr) -> Option<Rank> {
    match function_of(expr)?.fun.name() {
        "row_number" => Some(Rank::RowNumber),
        "rank" => Some(Rank::Sparse),
        "dense_rank" => Some(Rank::Dense),
        _ => None,
    }
}

pub(super) fn same_window(one: &Expr, other: &Expr) -> bool {
    function_of(one).zip(function_of(other)).is_some_and(|(one, other)| {
        one.params.partition_by == other.params.partition_by
            && one.params.order_by == other.params.order_by
    })
}

/// Returns the bound that a condition puts on the rows of a window whose functions are all ranks.
/// The rank of a row does not depend on later rows, so those can be left out.
fn bound_of(condition: &Expr, window: &logical::Window) -> Option<Bound> {
    let ranks = window.window_expr.iter().map(rank_of).collect::<Option<Vec<Rank>>>()?;
    if !window.window_expr.windows(2).all(|pair| same_window(&pair[0], &pair[1])) {
        return None;
    }
    split_conjunction(condition).into_iter().find_map(|term| {
        let (column, last) = upper_limit(term)?;
        let index = column_of(column, &window.schema)?;
        Some(match ranks[index.checked_sub(window.input.schema().fields().len())?] {
            Rank::Sparse => Bound::Rank(last),
            Rank::Dense => Bound::DenseRank(last),
            Rank::RowNumber => Bound::Rows { start: 0, end: last },
        })
    })
}

/// Returns the operand of a comparison with an integer, and the largest value that passes.
fn upper_limit(term: &Expr) -> Option<(&Expr, u64)> {
    let Expr::BinaryExpr(BinaryExpr { left, op, right }) = term else { return None };
    let limit = right.as_literal().filter(|limit| limit.data_type().is_integer())?;
    let ScalarValue::UInt64(Some(limit)) = limit.cast_to(&DataType::UInt64).ok()? else {
        return None;
    };
    match op {
        logical::Operator::Eq | logical::Operator::LtEq => Some((left, limit)),
        logical::Operator::Lt => Some((left, limit.saturating_sub(1))),
        _ => None,
    }
}
