//! Rewrites a plan from its leaves up, keeping its names and updating its types.

use std::collections::HashMap;
use std::sync::Arc;

use alluvium_sql::tree::{PlanTree, Tree};
use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DFSchema, Result};
use datafusion::logical_expr::expr::{Exists, InSubquery, SetComparison};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Expr, LogicalPlan, Subquery};

/// Rewrites a node whose inputs and expressions are already rewritten.
type NodeRule<'a> = &'a dyn Fn(LogicalPlan) -> Result<Transformed<LogicalPlan>>;

/// Rewrites an expression whose operands are already rewritten.
type ExprRule<'a> = &'a dyn Fn(Expr, &DFSchema) -> Result<Transformed<Expr>>;

/// Applies the rules to all nodes and expressions, including those of subqueries.
pub(super) fn rewrite(
    plan: LogicalPlan,
    node_rule: NodeRule<'_>,
    expr_rule: ExprRule<'_>,
) -> Result<LogicalPlan> {
    Traversal { node_rule, expr_rule, retyped: HashMap::new(), is_changed: false }.plan(plan)
}

struct Traversal<'a> {
    node_rule: NodeRule<'a>,
    expr_rule: ExprRule<'a>,
    /// The new types of columns, by name and former type. A reference from a subquery to a column
    /// of an outer query carries a copy of the type.
    retyped: HashMap<(Column, DataType), DataType>,
    /// False as long as all schemas are certain to be up to date.
    is_changed: bool,
}

impl Traversal<'_> {
    fn plan(&mut self, plan: LogicalPlan) -> Result<LogicalPlan> {
        Ok(plan.transform_up(|node| self.node(node).map(Transformed::yes))?.data)
    }

    fn node(&mut self, node: LogicalPlan) -> Result<LogicalPlan> {
        let before = Arc::clone(node.schema());
        let mut node = self.expressions(node)?.transform_data(self.node_rule)?;
        if let LogicalPlan::Subquery(lateral) = &mut node.data {
            lateral.outer_ref_columns.iter_mut().for_each(|column| self.retype(column));
        }
        self.is_changed |= node.transformed;
        if !self.is_changed {
            return Ok(node.data);
        }
        let node = node.data.recompute_schema()?;
        for (old, new) in before.iter().zip(node.schema().fields()) {
            if old.1.data_type() != new.data_type() {
                let key = (Column::from(old), old.1.data_type().clone());
                self.retyped.insert(key, new.data_type().clone());
            }
        }
        Ok(node)
    }

    fn expressions(&mut self, node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
        // The expressions of these nodes must remain plain columns.
        if matches!(node, LogicalPlan::Unnest(_) | LogicalPlan::TableScan(_)) {
            return Ok(Transformed::no(node));
        }
        let schema = merge_schema(&node.inputs());
        let has_names = !matches!(node, LogicalPlan::Values(_));
        let names = has_names.then(|| NamePreserver::new(&node));
        let mut named = |expr: Expr| {
            let name = names.as_ref().map(|names| names.save(&expr));
            let expr = expr.transform_up(|expr| self.expression(expr, &schema))?;
            Ok(match name {
                Some(name) if expr.transformed => expr.update_data(|expr| name.restore(expr)),
                Some(_) | None => expr,
            })
        };
        node.rewrite_expressions(|expr| match expr {
            Expr::GroupingSet(_) => expr.map_children(&mut named),
            expr => named(expr),
        })
    }

    fn expression(&mut self, mut expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
        self.retype(&mut expr);
        if let Expr::ScalarSubquery(subquery)
        | Expr::Exists(Exists { subquery, .. })
        | Expr::InSubquery(InSubquery { subquery, .. })
        | Expr::SetComparison(SetComparison { subquery, .. }) = &mut expr
        {
            self.subquery(subquery)?;
        }
        (self.expr_rule)(expr, schema)
    }

    fn subquery(&mut self, subquery: &mut Subquery) -> Result<()> {
        let plan = Arc::unwrap_or_clone(std::mem::take(&mut subquery.subquery));
        subquery.subquery = Arc::new(self.plan(plan)?);
        subquery.outer_ref_columns.iter_mut().for_each(|column| self.retype(column));
        Ok(())
    }

    fn retype(&self, expr: &mut Expr) {
        if let Expr::OuterReferenceColumn(field, column) = expr
            && let Some(new) = self.retyped.get(&(column.clone(), field.data_type().clone()))
        {
            Arc::make_mut(field).set_data_type(new.clone());
        }
    }
}
