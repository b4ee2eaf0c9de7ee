//! Passes the order of a subquery in `FROM` to the query that reads it.
//!
//! In PostgreSQL, rows keep their order on the way to a `LIMIT`, a `DISTINCT ON`, an aggregate such
//! as `array_agg`, a window without an order, or the client. DataFusion keeps no order that is not
//! asked for, so each of these gets the subquery's sort keys. Sorts that nothing needs are removed.

use std::sync::Arc;

use alluvium_sql::tree::{PlanTree, Tree};
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Column, Result};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{
    Distinct, Expr, LogicalPlan, LogicalPlanBuilder, Projection, Sort, SortExpr, WindowFrameUnits,
    WindowFunctionDefinition,
};

/// The aggregates whose result depends on the order of their input.
const ORDERED: [&str; 6] =
    ["array_agg", "string_agg", "first_value", "last_value", "json_agg", "jsonb_agg"];

/// Rewrites the readers of ordered subqueries.
pub(super) fn rewrite(plan: LogicalPlan) -> Result<LogicalPlan> {
    let mut keys = Keys(0);
    let plan = match plan {
        LogicalPlan::Explain(_) | LogicalPlan::Analyze(_) | LogicalPlan::Dml(_) => {
            plan.map_children(|query| keys.sorted(query))?.data
        }
        query => keys.sorted(query)?.data,
    };
    let rewritten = plan.rewrite_all_down(|node| match node {
        LogicalPlan::Limit(_) => node.map_children(|input| keys.sorted(input)),
        LogicalPlan::SubqueryAlias(_) => node.map_children(unsorted),
        node if reads_order(&node)? => keys.pass_to(node),
        node => Ok(Transformed::no(node)),
    })?;
    Ok(rewritten.data)
}

/// Removes the `ORDER BY` of a query without `LIMIT`.
fn unsorted(query: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    query.transform_down(|node| match node {
        LogicalPlan::Sort(Sort { input, fetch: None, .. }) => {
            Ok(Transformed::new(Arc::unwrap_or_clone(input), true, TreeNodeRecursion::Jump))
        }
        LogicalPlan::Projection(_) => Ok(Transformed::no(node)),
        _ => Ok(Transformed::new(node, false, TreeNodeRecursion::Jump)),
    })
}

fn reads_order(node: &LogicalPlan) -> Result<bool> {
    let calls = match node {
        LogicalPlan::Distinct(Distinct::On(distinct)) => return Ok(distinct.sort_expr.is_none()),
        LogicalPlan::Aggregate(aggregate) => &aggregate.aggr_expr,
        LogicalPlan::Window(window) => &window.window_expr,
        _ => return Ok(false),
    };
    calls.iter().try_fold(false, |is_found, call| {
        Ok(is_found || call.exists(|part| Ok(lacks_order(part)))?)
    })
}

/// Returns true for a call that has no order, and that an order would not give other peers.
fn lacks_order(expr: &Expr) -> bool {
    match expr {
        Expr::AggregateFunction(call) => {
            let params = &call.params;
            params.order_by.is_empty() && !params.distinct && ORDERED.contains(&call.func.name())
        }
        Expr::WindowFunction(call) => {
            let frame = &call.params.window_frame;
            let name = call.fun.name();
            let is_positional = match call.fun {
                WindowFunctionDefinition::WindowUDF(_) => {
                    !name.ends_with("rank") && name != "cume_dist"
                }
                WindowFunctionDefinition::AggregateUDF(_) => {
                    ORDERED.contains(&name)
                        || !(frame.start_bound.is_unbounded() && frame.end_bound.is_unbounded())
                }
            };
            call.params.order_by.is_empty()
                && frame.units == WindowFrameUnits::Rows
                && is_positional
        }
        _ => false,
    }
}

/// A counter for the names of the columns that carry sort keys.
struct Keys(usize);

impl Keys {
    /// Sorts a query that has no `ORDER BY` like the subquery that it reads.
    fn sorted(&mut self, query: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
        let Some((input, order)) = self.carry(&query, true)? else {
            return Ok(Transformed::no(query));
        };
        let sort = LogicalPlan::Sort(Sort { expr: order, input: Arc::new(input), fetch: None });
        select(sort, query.schema().columns()).map(Transformed::yes)
    }

    /// Gives the calls of a node the order of its input.
    fn pass_to(&mut self, node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
        let [input] = node.inputs()[..] else { return Ok(Transformed::no(node)) };
        let Some((input, order)) = self.carry(input, false)? else {
            return Ok(Transformed::no(node));
        };
        let columns = node.schema().columns();
        let preserver = NamePreserver::new(&node);
        let mut node = node.map_children(|_| Ok(Transformed::yes(input.clone())))?.data;
        if let LogicalPlan::Distinct(Distinct::On(distinct)) = &mut node {
            let groups = distinct.on_expr.iter().map(|key| key.clone().sort(true, false));
            distinct.sort_expr = Some(groups.chain(order).collect());
            return Ok(Transformed::yes(node));
        }
        let node = node.rewrite_expressions(|expr| {
            let name = preserver.save(&expr);
            let ordered = expr.transform_up(|mut part| {
                let lacks_order = lacks_order(&part);
                match &mut part {
                    Expr::AggregateFunction(it) if lacks_order => {
                        it.params.order_by = order.clone()
                    }
                    Expr::WindowFunction(it) if lacks_order => it.params.order_by = order.clone(),
                    _ => {}
                }
                Ok(Transformed::new_transformed(part, lacks_order))
            })?;
            Ok(ordered.update_data(|expr| name.restore(expr)))
        })?;
        let node = node.data.recompute_schema()?;
        let is_window = matches!(node, LogicalPlan::Window(_));
        Ok(Transformed::yes(if is_window { select(node, columns)? } else { node }))
    }

    /// If the rows of a plan have an order, returns the plan with more columns, and the order in
    /// terms of these. With `only_inherited`, the order must be that of a subquery.
    fn carry(
        &mut self,
        plan: &LogicalPlan,
        only_inherited: bool,
    ) -> Result<Option<(LogicalPlan, Vec<SortExpr>)>> {
        let mut path = Vec::new();
        let mut node = plan;
        let sort = loop {
            let input = match node {
                LogicalPlan::Sort(sort) => break sort,
                LogicalPlan::Projection(projection) => &projection.input,
                LogicalPlan::Filter(filter) => &filter.input,
                LogicalPlan::SubqueryAlias(alias) => &alias.input,
                LogicalPlan::Limit(limit) if !only_inherited || has_alias(&path) => &limit.input,
                _ => return Ok(None),
            };
            path.push(node);
            node = input;
        };
        if (only_inherited && !has_alias(&path)) || sort.expr.iter().any(|it| it.expr.is_volatile())
        {
            return Ok(None);
        }
        let mut exprs: Vec<Expr> =
            sort.input.schema().columns().into_iter().map(Expr::Column).collect();
        let mut names = Vec::new();
        for key in &sort.expr {
            self.0 += 1;
            let name = format!("order#{}", self.0);
            exprs.push(key.expr.clone().alias(&name));
            names.push(name);
        }
        let keys = |plan: &LogicalPlan| -> Result<Vec<Expr>> {
            let key = |name: &String| plan.schema().qualified_field_with_unqualified_name(name);
            names.iter().map(|name| Ok(Expr::Column(Column::from(key(name)?)))).collect()
        };
        let order = |plan: &LogicalPlan| -> Result<Vec<SortExpr>> {
            Ok(sort.expr.iter().zip(keys(plan)?).map(|(sort, key)| sort.with_expr(key)).collect())
        };
        let mut plan =
            LogicalPlan::Projection(Projection::try_new(exprs, Arc::clone(&sort.input))?);
        for node in path.into_iter().rev() {
            let mut node = node.clone();
            match &mut node {
                LogicalPlan::Projection(projection) => projection.expr.extend(keys(&plan)?),
                LogicalPlan::Limit(_) => {
                    let order = order(&plan)?;
                    plan = LogicalPlanBuilder::from(plan).sort(order)?.build()?;
                }
                _ => {}
            }
            plan = node
                .map_children(|_| Ok(Transformed::yes(plan.clone())))?
                .data
                .recompute_schema()?;
        }
        let order = order(&plan)?;
        Ok(Some((plan, order)))
    }
}

fn has_alias(path: &[&LogicalPlan]) -> bool {
    path.iter().any(|node| matches!(node, LogicalPlan::SubqueryAlias(_)))
}

fn select(input: LogicalPlan, columns: Vec<Column>) -> Result<LogicalPlan> {
    let exprs = columns.into_iter().map(Expr::Column).collect();
    Projection::try_new(exprs, Arc::new(input)).map(LogicalPlan::Projection)
}
