//! Measures logical plans and their expressions.
//!
//! A plan shares the subtrees of its CTEs and views, so it can be exponentially larger than the
//! memory that it takes. Every traversal here is iterative and ends at the first exceeded limit.

use arrow::datatypes::DataType;
use datafusion::common::HashMap;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::expr::{Exists, InSubquery, SetComparison};
use datafusion::logical_expr::{Distinct, Expr, Filter, LogicalPlan};

use super::{
    BYTES_MAX, EXPRESSION_DEPTH_MAX, Exceeded, OPERATOR_WORK, RELATIONS_MAX, WORK_MAX, count,
};
use crate::error::SqlError;
use crate::tree::Tree;

/// Maximum depth of a plan. A query takes two to six levels, and a thread's stack overflows at
/// about 2,000.
const PLAN_DEPTH_MAX: u64 = 1_400;

/// Maximum number of nodes in a plan.
const NODES_MAX: u64 = 5 * RELATIONS_MAX;

/// Maximum work of all expressions in a plan: what a statement may spell out, and its copies.
const PLAN_WORK_MAX: u64 = 4 * WORK_MAX;

/// Maximum number of fields in the type of one column, at any depth.
const TYPE_FIELDS_MAX: usize = 10_000;

/// Rejects a plan that is too deep or too large to optimize.
pub fn check_plan(plan: &LogicalPlan) -> Result<(), SqlError> {
    let mut size = Size::new(PLAN_WORK_MAX);
    let mut node_count = 0;
    // Each node comes with its depth and with the depth of the projections above it, into which
    // the optimizer may merge its expressions.
    let mut left = vec![(plan, 1, 0)];
    while let Some((node, depth, above)) = left.pop() {
        node_count += 1;
        if PLAN_DEPTH_MAX < depth {
            return Err(Exceeded::QueryDepth.into());
        }
        if NODES_MAX < node_count {
            return Err(Exceeded::Size.into());
        }
        size.depth = 0;
        size.add_node(node)?;
        if EXPRESSION_DEPTH_MAX < above + size.depth {
            return Err(Exceeded::ExpressionDepth.into());
        }
        let is_projection = matches!(node, LogicalPlan::Projection(_));
        if is_projection {
            node.schema().fields().iter().try_for_each(|field| check_type(field.data_type()))?;
        }
        let above = if is_projection { above + size.depth } else { above };
        // Each `UNION` of a chain is a `Distinct` over a `Union`, which count as one level.
        let is_union = matches!(node, LogicalPlan::Distinct(Distinct::All(input))
            if matches!(**input, LogicalPlan::Union(_)));
        let depth = depth + u64::from(!is_union);
        let below = node.inputs().into_iter().chain(size.subqueries.drain(..));
        left.extend(below.map(|input| (input, depth, above)));
    }
    Ok(())
}

/// Rejects a node whose expressions have grown too large or too deep.
pub(super) fn check_node(node: &LogicalPlan) -> Result<(), SqlError> {
    // Rows of `VALUES` may be as large as the statement, and the optimizer does not grow them.
    if matches!(node, LogicalPlan::Values(_)) {
        return Ok(());
    }
    Size::new(WORK_MAX).add_node(node)
}

/// Rejects a filter that would be too large with the expressions of the projection below it in
/// place of its columns.
pub(super) fn check_pushdown(filter: &Filter) -> Result<(), SqlError> {
    let LogicalPlan::Projection(projection) = filter.input.as_ref() else { return Ok(()) };
    let mut uses = HashMap::new();
    filter.predicate.add_column_ref_counts(&mut uses);
    let mut size = Size::new(WORK_MAX);
    for (column, use_count) in uses {
        let index = projection.schema.maybe_index_of_column(column);
        if let Some(expr) = index.and_then(|index| projection.expr.get(index)) {
            size.add(expr, count(use_count))?;
        }
    }
    Ok(())
}

/// The running total of some expressions.
struct Size<'a> {
    work_left: u64,
    bytes_left: u64,
    /// The depth of the deepest expression.
    depth: u64,
    subqueries: Vec<&'a LogicalPlan>,
}

impl<'a> Size<'a> {
    fn new(work_max: u64) -> Size<'a> {
        Size { work_left: work_max, bytes_left: BYTES_MAX, depth: 0, subqueries: Vec::new() }
    }

    fn add_node(&mut self, node: &'a LogicalPlan) -> Result<(), SqlError> {
        expressions(node).into_iter().try_for_each(|expr| self.add(expr, 1))
    }

    fn add(&mut self, expr: &'a Expr, copies: u64) -> Result<(), SqlError> {
        let mut left = vec![(expr, 0)];
        while let Some((expr, depth)) = left.pop() {
            if EXPRESSION_DEPTH_MAX < depth {
                return Err(Exceeded::ExpressionDepth.into());
            }
            self.depth = self.depth.max(depth);
            // The planner adds aliases and casts to what the statement spells out.
            let is_added = matches!(expr, Expr::Alias(_) | Expr::Cast(_));
            let below = depth + u64::from(!matches!(expr, Expr::Alias(_)));
            let before = left.len();
            expr.apply_children(|child| {
                left.push((child, below));
                Ok(TreeNodeRecursion::Continue)
            })?;
            let work = if is_added || left.len() == before { 1 } else { OPERATOR_WORK };
            self.work_left = self.work_left.checked_sub(work * copies).ok_or(Exceeded::Work)?;
            if let Expr::Literal(value, _) = expr {
                let bytes = count(value.size()).saturating_mul(copies);
                self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or(Exceeded::Bytes)?;
            }
            self.subqueries.extend(subquery(expr));
        }
        Ok(())
    }
}

/// Returns the expressions of a node, without those that can only be columns or constants.
fn expressions(node: &LogicalPlan) -> Vec<&Expr> {
    if let LogicalPlan::Projection(node) = node {
        node.expr.iter().collect()
    } else if let LogicalPlan::Filter(node) = node {
        vec![&node.predicate]
    } else if let LogicalPlan::Aggregate(node) = node {
        node.group_expr.iter().chain(&node.aggr_expr).collect()
    } else if let LogicalPlan::Window(node) = node {
        node.window_expr.iter().collect()
    } else if let LogicalPlan::Join(node) = node {
        node.on.iter().flat_map(|(left, right)| [left, right]).chain(&node.filter).collect()
    } else if let LogicalPlan::Sort(node) = node {
        node.expr.iter().map(|sort| &sort.expr).collect()
    } else if let LogicalPlan::Distinct(Distinct::On(node)) = node {
        node.on_expr.iter().chain(&node.select_expr).collect()
    } else if let LogicalPlan::Values(node) = node {
        node.values.iter().flatten().collect()
    } else {
        Vec::new()
    }
}

fn subquery(expr: &Expr) -> Option<&LogicalPlan> {
    if let Expr::ScalarSubquery(subquery)
    | Expr::Exists(Exists { subquery, .. })
    | Expr::InSubquery(InSubquery { subquery, .. })
    | Expr::SetComparison(SetComparison { subquery, .. }) = expr
    {
        Some(&subquery.subquery)
    } else {
        None
    }
}

/// Rejects a type that has too many fields. Each `struct(x, x)` doubles them.
fn check_type(data_type: &DataType) -> Result<(), SqlError> {
    if !data_type.is_nested() {
        return Ok(());
    }
    let mut left = vec![data_type];
    for _ in 0..TYPE_FIELDS_MAX {
        let Some(data_type) = left.pop() else { return Ok(()) };
        if let DataType::Struct(fields) = data_type {
            left.extend(fields.iter().map(|field| field.data_type()));
        } else if let DataType::List(field)
        | DataType::LargeList(field)
        | DataType::FixedSizeList(field, _)
        | DataType::Map(field, _) = data_type
        {
            left.push(field.data_type());
        }
    }
    Err(Exceeded::Fields.into())
}
