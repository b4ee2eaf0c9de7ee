//! Lets the `VALUES` lists inside an `INSERT` keep their own types.
//!
//! DataFusion casts every list in the statement to the columns of the target, also one in `FROM` or
//! in a subquery. That is right only for a list whose cells are themselves the inserted values.
//! Every other list is wrapped in a marked subquery, which [`NestedValues`] plans as a query would.

use std::ops::ControlFlow;

use alluvium_sql::walk::Edit;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::LogicalPlanBuilder;
use datafusion::logical_expr::planner::{
    PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning,
};
use datafusion::sql::sqlparser::ast::{
    Expr, Query, SelectItem, SetExpr, SetOperator, SetQuantifier, Statement, TableFactor,
    TableWithJoins, VisitorMut, WildcardAdditionalOptions,
};

use super::syntax;

/// The alias that marks a wrapped list.
const MARK: &str = "values#";

/// The planner of the wrapped lists.
#[derive(Debug)]
pub(super) struct NestedValues;

/// Wraps every list that it visits.
struct Wrapper;

/// Wraps the nested lists of an `INSERT`.
pub(super) fn rewrite(statement: &mut Statement) {
    if let Statement::Insert(insert) = statement
        && let Some(source) = &mut insert.source
    {
        rewrite_source(source);
    }
}

/// Rewrites a query whose rows are inserted.
fn rewrite_source(query: &mut Query) {
    // A sort must compare the values as they are written.
    if query.order_by.is_some() {
        let ControlFlow::Continue(()) = query.edit(&mut Wrapper);
        return;
    }
    let ControlFlow::Continue(()) = query.with.edit(&mut Wrapper);
    let ControlFlow::Continue(()) = query.limit_clause.edit(&mut Wrapper);

    // Only parentheses and UNION ALL pass rows on without looking at them.
    let mut bodies = vec![query.body.as_mut()];
    while let Some(body) = bodies.pop() {
        match body {
            SetExpr::Values(values) => {
                let ControlFlow::Continue(()) = values.edit(&mut Wrapper);
                // DataFusion moves the cast of a bare subquery into it, where the rules for
                // inserted values would not find it.
                for cell in values.rows.iter_mut().flat_map(|row| row.content.iter_mut()) {
                    if matches!(syntax::bare(cell), Expr::Subquery(_)) {
                        *cell = syntax::call("coalesce", vec![syntax::take(cell)]);
                    }
                }
            }
            SetExpr::Query(inner) => rewrite_source(inner),
            SetExpr::SetOperation {
                op: SetOperator::Union,
                set_quantifier: SetQuantifier::All,
                left,
                right,
            } => bodies.extend([left.as_mut(), right.as_mut()]),
            other => {
                let ControlFlow::Continue(()) = other.edit(&mut Wrapper);
                wrap_lists(other);
            }
        }
    }
}

impl VisitorMut for Wrapper {
    type Break = !;

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<!> {
        wrap_lists(&mut query.body);
        ControlFlow::Continue(())
    }
}

/// Replaces each list among the operands of `body` with `SELECT * FROM (list) AS "values#"`.
fn wrap_lists(body: &mut SetExpr) {
    let mut bodies = vec![body];
    while let Some(body) = bodies.pop() {
        match body {
            SetExpr::SetOperation { left, right, .. } => {
                bodies.extend([left.as_mut(), right.as_mut()]);
            }
            list @ SetExpr::Values(_) => {
                let mut subquery = syntax::select(Vec::new(), None);
                std::mem::swap(subquery.body.as_mut(), list);
                let alias = syntax::alias(syntax::quoted(MARK), Vec::new());
                let relation = syntax::derived(subquery, alias, false);
                let all = SelectItem::Wildcard(WildcardAdditionalOptions::default());
                let from = TableWithJoins { relation, joins: Vec::new() };
                *list = *syntax::select(vec![all], Some(from)).body;
            }
            _ => {}
        }
    }
}

impl RelationPlanner for NestedValues {
    fn plan_relation(
        &self,
        relation: TableFactor,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<RelationPlanning> {
        if let TableFactor::Derived { subquery, alias: Some(alias), .. } = &relation
            && alias.name.value == MARK
            && let SetExpr::Values(values) = subquery.body.as_ref()
        {
            let no_columns = DFSchema::empty();
            let mut rows = Vec::with_capacity(values.rows.len());
            for row in &values.rows {
                let cells = row.iter().map(|cell| context.sql_to_expr(cell.clone(), &no_columns));
                rows.push(cells.collect::<Result<Vec<_>>>()?);
            }
            let plan = LogicalPlanBuilder::values(rows)?.build()?;
            return Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, None))));
        }
        Ok(RelationPlanning::Original(Box::new(relation)))
    }
}
