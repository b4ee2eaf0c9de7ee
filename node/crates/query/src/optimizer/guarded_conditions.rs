//! Lets one part of a condition protect another from an error, as in `b <> 0 AND a / b > 1`.
//!
//! DataFusion mostly evaluates both sides of `AND` and `OR` for every row, and it turns a boolean
//! `CASE` into these operators. If that fails, a [`Guarded`] condition evaluates the failing parts
//! again, for only the rows that the other parts leave undecided.

use std::fmt;
use std::sync::Arc;

use alluvium_sql::tree::Tree;
use arrow::array::{AsArray, BooleanArray, RecordBatch};
use arrow::compute::{and_kleene, or_kleene};
use arrow::datatypes::{DataType, Schema};
use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::logical_expr::{ColumnarValue, Operator};
use datafusion::physical_expr::expressions::{BinaryExpr, CastExpr};
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr, conjunction, split_conjunction};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::filter::{FilterExec, FilterExecBuilder};
use datafusion::physical_plan::joins::utils::JoinFilter;
use datafusion::physical_plan::joins::{HashJoinExec, NestedLoopJoinExec};
use datafusion::physical_plan::projection::ProjectionExec;

type Plan = Arc<dyn ExecutionPlan>;
type Expr = Arc<dyn PhysicalExpr>;

/// Guards the conditions in filters, projections and joins that have arithmetic or cast a text.
#[derive(Debug)]
pub(crate) struct GuardedConditions;

impl PhysicalOptimizerRule for GuardedConditions {
    fn name(&self) -> &str {
        "GuardedConditions"
    }

    fn schema_check(&self) -> bool {
        true
    }

    fn optimize(&self, plan: Plan, _config: &ConfigOptions) -> Result<Plan> {
        plan.transform_up(|plan| {
            let changed = if let Some(filter) = plan.downcast_ref() {
                in_filter(filter)?
            } else if let Some(projection) = plan.downcast_ref() {
                in_projection(projection)?
            } else {
                in_join(&plan)?
            };
            Ok(changed.map_or(Transformed::no(plan), Transformed::yes))
        })
        .data()
    }
}

/// The other parts get a filter of their own, so that the plan keeps what it infers from them.
fn in_filter(filter: &FilterExec) -> Result<Option<Plan>> {
    let input = &filter.input().schema();
    if !guard(filter.predicate(), input)?.transformed {
        return Ok(None);
    }
    let parts = split_conjunction(filter.predicate()).into_iter().cloned();
    let (failing, others): (Vec<_>, Vec<_>) = parts.partition(|part| can_fail(part, input));
    let mut last = FilterExecBuilder::from(filter);
    if !others.is_empty() {
        let first = FilterExec::try_new(conjunction(others), Arc::clone(filter.input()))?;
        last = last.with_input(Arc::new(first));
    }
    Ok(Some(Arc::new(last.with_predicate(guard(&conjunction(failing), input)?.data).build()?)))
}

fn in_projection(projection: &ProjectionExec) -> Result<Option<Plan>> {
    let (mut columns, mut is_changed) = (projection.expr().to_vec(), false);
    for column in &mut columns {
        let guarded = guard(&column.expr, &projection.input().schema())?;
        (column.expr, is_changed) = (guarded.data, is_changed || guarded.transformed);
    }
    if !is_changed {
        return Ok(None);
    }
    Ok(Some(Arc::new(ProjectionExec::try_new(columns, Arc::clone(projection.input()))?)))
}

fn in_join(plan: &Plan) -> Result<Option<Plan>> {
    let guarded = |filter: Option<&JoinFilter>| -> Result<Option<JoinFilter>> {
        let Some(filter) = filter else { return Ok(None) };
        let Transformed { data, transformed, .. } = guard(filter.expression(), filter.schema())?;
        let (columns, schema) = (filter.column_indices().to_vec(), Arc::clone(filter.schema()));
        Ok(transformed.then(|| JoinFilter::new(data, columns, schema)))
    };
    if let Some(join) = plan.downcast_ref::<HashJoinExec>()
        && let Some(filter) = guarded(join.filter())?
    {
        return join.builder().with_filter(Some(filter)).build_exec().map(Some);
    }
    if let Some(join) = plan.downcast_ref::<NestedLoopJoinExec>()
        && let Some(filter) = guarded(join.filter())?
    {
        let (left, right) = (Arc::clone(join.left()), Arc::clone(join.right()));
        let shown = join.projection().as_deref().map(<[usize]>::to_vec);
        let join = NestedLoopJoinExec::try_new(left, right, Some(filter), join.join_type(), shown)?;
        return Ok(Some(Arc::new(join)));
    }
    Ok(None)
}

/// Wraps the outermost conditions in an expression that have a part that can fail.
fn guard(expr: &Expr, input: &Schema) -> Result<Transformed<Expr>> {
    Arc::clone(expr).transform_down(|expr| {
        if connective(&expr).is_none() {
            return Ok(Transformed::no(expr));
        }
        let is_needed = can_fail(&expr, input);
        let expr = if is_needed { Arc::new(Guarded(expr)) } else { expr };
        Ok(Transformed::new(expr, is_needed, TreeNodeRecursion::Jump))
    })
}

fn can_fail(expr: &Expr, input: &Schema) -> bool {
    let fails = |part: &Expr| {
        if let Some(cast) = part.downcast_ref::<CastExpr>() {
            return Ok(cast.expr().data_type(input)?.is_string() && !cast.cast_type().is_string());
        }
        Ok(part
            .downcast_ref::<ScalarFunctionExpr>()
            .is_some_and(|it| alluvium_functions::numbers::can_fail(it.fun())))
    };
    expr.exists(fails).unwrap_or(true)
}

fn connective(expr: &Expr) -> Option<Operator> {
    Some(*expr.downcast_ref::<BinaryExpr>()?.op()).filter(Operator::is_logic_operator)
}

/// Evaluates a condition, ignoring errors in the rows that they cannot affect.
fn evaluate_parts(condition: &Expr, op: Operator, rows: &RecordBatch) -> Result<ColumnarValue> {
    let is_and = op == Operator::And;
    let combine = |result: &BooleanArray, part: ColumnarValue| -> Result<BooleanArray> {
        let part = part.into_array(rows.num_rows())?;
        Ok(if is_and { and_kleene } else { or_kleene }(result, part.as_boolean())?)
    };
    let mut result = BooleanArray::from(vec![is_and; rows.num_rows()]);
    let (mut left, mut failed) = (vec![condition], Vec::new());
    while let Some(part) = left.pop() {
        if connective(part) == Some(op) {
            left.extend(part.children().into_iter().rev());
        } else if let Ok(value) = part.evaluate(rows) {
            result = combine(&result, value)?;
        } else {
            failed.push(part);
        }
    }
    for part in failed {
        let undecided: BooleanArray = result.iter().map(|it| Some(it != Some(!is_and))).collect();
        result = combine(&result, Guarded(Arc::clone(part)).evaluate_selection(rows, &undecided)?)?;
    }
    Ok(ColumnarValue::Array(Arc::new(result)))
}

/// A condition that differs from the wrapped one only in that it fails less often.
#[derive(Debug, Eq)]
struct Guarded(Expr);

impl PartialEq for Guarded {
    fn eq(&self, other: &Guarded) -> bool {
        *self.0 == *other.0
    }
}

impl std::hash::Hash for Guarded {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        self.0.hash(state);
    }
}

impl PhysicalExpr for Guarded {
    fn data_type(&self, _input: &Schema) -> Result<DataType> {
        Ok(DataType::Boolean)
    }

    fn nullable(&self, input: &Schema) -> Result<bool> {
        self.0.nullable(input)
    }

    fn evaluate(&self, rows: &RecordBatch) -> Result<ColumnarValue> {
        self.0.evaluate(rows).or_else(|error| match connective(&self.0) {
            Some(op) => evaluate_parts(&self.0, op, rows),
            None => Err(error),
        })
    }

    fn children(&self) -> Vec<&Expr> {
        vec![&self.0]
    }

    fn with_new_children(self: Arc<Self>, mut children: Vec<Expr>) -> Result<Expr> {
        Ok(Arc::new(Guarded(children.swap_remove(0))))
    }

    fn fmt_sql(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt_sql(f)
    }
}

impl fmt::Display for Guarded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "({})", self.0)
    }
}
