//! Rewrites the clauses that name columns of the select list where the planner cannot.

use std::ops::ControlFlow;

use alluvium_sql::error::SqlError;
use alluvium_sql::names::folded;
use alluvium_sql::walk::Edit;
use datafusion::common::{DataFusionError, Result};
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, Distinct, Expr, GroupByExpr, LimitClause, OrderByKind, Query, Select,
    SelectItem, SetExpr, Statement, Value, VisitorMut, WindowSpec, WindowType,
};

use super::syntax::{Copies, Flow, binary, call, flow, refuse, take, walk};

/// Rewrites those clauses in a statement.
pub(super) fn rewrite(statement: &mut Statement) -> Result<()> {
    walk(statement, &mut ResultColumns(Copies::new()))
}

struct ResultColumns(Copies);

impl VisitorMut for ResultColumns {
    type Break = DataFusionError;

    fn pre_visit_query(&mut self, query: &mut Query) -> Flow {
        if let SetExpr::Select(select) = query.body.as_ref() {
            distinguish(&mut query.order_by, &namesake_keys(select));
        }
        flow(self.with_ties(query))
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> Flow {
        let namesakes = namesake_keys(select);
        distinguish(&mut select.projection, &namesakes);
        distinguish(&mut select.group_by, &namesakes);
        distinguish(&mut select.having, &namesakes);
        flow(self.positions(select))
    }
}

impl ResultColumns {
    /// Replaces the positions in `DISTINCT ON` and in grouping sets by their columns.
    fn positions(&mut self, select: &mut Select) -> Result<()> {
        let mut keys: Vec<&mut Expr> = Vec::new();
        if let Some(Distinct::On(on)) = &mut select.distinct {
            keys.extend(on);
        }
        if let GroupByExpr::Expressions(groups, _) = &mut select.group_by {
            for group in groups {
                if let Expr::Rollup(sets) | Expr::Cube(sets) | Expr::GroupingSets(sets) = group {
                    keys.extend(sets.iter_mut().flatten());
                }
            }
        }
        for key in keys.into_iter().filter(|key| position(key).is_some()) {
            *key = self.0.of(resolved(key, &select.projection)?)?;
        }
        Ok(())
    }

    /// Turns `FETCH … WITH TIES` into a condition on the rank.
    fn with_ties(&mut self, query: &mut Query) -> Result<()> {
        let offset = match &query.limit_clause {
            None => None,
            Some(LimitClause::LimitOffset { limit: None, offset, .. }) => offset.as_ref(),
            Some(_) => return Ok(()),
        };
        let Some(fetch) = query.fetch.take_if(|it| it.with_ties && !it.percent) else {
            return Ok(());
        };
        let Some(OrderByKind::Expressions(keys)) = query.order_by.as_ref().map(|it| &it.kind)
        else {
            return Err(SqlError::syntax("WITH TIES needs ORDER BY").into());
        };
        let select = match query.body.as_mut() {
            SetExpr::Select(it) if it.distinct.is_none() && it.qualify.is_none() => it,
            _ => {
                let clause = "WITH TIES after DISTINCT, QUALIFY or a set operation";
                return refuse(&[(true, clause, "put that into a subquery in FROM")]);
            }
        };

        let mut order_by = self.0.of(keys)?;
        for key in &mut order_by {
            key.expr = self.0.of(resolved(&key.expr, &select.projection)?)?;
        }
        let mut rank = call("rank", Vec::new());
        if let Expr::Function(function) = &mut rank {
            let window = WindowSpec {
                window_name: None,
                partition_by: Vec::new(),
                order_by,
                window_frame: None,
            };
            function.over = Some(WindowType::WindowSpec(window));
        }
        let mut last = fetch.quantity.unwrap_or(Expr::value(Value::Number("1".into(), false)));
        if let Some(offset) = offset.filter(|_| position(&last) != Some(0)) {
            last = binary(last, BinaryOperator::Plus, self.0.of(&offset.value)?);
        }
        select.qualify = Some(binary(rank, BinaryOperator::LtEq, last));
        Ok(())
    }
}

fn position(key: &Expr) -> Option<usize> {
    let Expr::Value(value) = key else { return None };
    if let Value::Number(digits, _) = &value.value { digits.parse().ok() } else { None }
}

/// Returns the column that a key names by its position or alias, or else the key itself.
pub(super) fn resolved<'a>(key: &'a Expr, items: &'a [SelectItem]) -> Result<&'a Expr> {
    let Some(position) = position(key) else {
        let found = items.iter().find_map(|item| match (item, key) {
            (SelectItem::ExprWithAlias { expr, alias }, Expr::Identifier(name)) => {
                (folded(alias) == folded(name)).then_some(expr)
            }
            _ => None,
        });
        return Ok(found.unwrap_or(key));
    };
    let mut listed = items.iter().map_while(|item| match item {
        SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => Some(expr),
        _ => None,
    });
    position.checked_sub(1).and_then(|index| listed.nth(index)).ok_or_else(|| {
        let reason =
            format!("position {position} is not in the select list before any *: name the column");
        SqlError::invalid(reason).into()
    })
}

/// Returns the keys of `GROUP BY` that differ from another only by casts, which the planner leaves
/// out of the names of columns.
fn namesake_keys(select: &Select) -> Vec<Expr> {
    let GroupByExpr::Expressions(keys, _) = &select.group_by else { return Vec::new() };
    let keys = Vec::from_iter(keys.iter().filter_map(|key| resolved(key, &select.projection).ok()));
    let mut casts: Vec<Expr> = Vec::new();
    for key in keys.iter().copied().filter(|key| matches!(key, Expr::Cast { .. })) {
        let is_namesake = |other: &&Expr| *other != key && operand(other) == operand(key);
        if keys.iter().any(is_namesake) && !casts.contains(key) {
            casts.push(key.clone());
        }
    }
    casts
}

fn operand(mut expr: &Expr) -> &Expr {
    while let Expr::Cast { expr: inner, .. } | Expr::Nested(inner) = expr {
        expr = inner;
    }
    expr
}

/// Gives each of `keys` a name of its own, by a `coalesce` with some nulls.
fn distinguish(clause: &mut impl Edit, keys: &[Expr]) {
    if keys.is_empty() {
        return;
    }
    let _: ControlFlow<()> = clause.edit_exprs(|expr| {
        if let Some(index) = keys.iter().position(|key| key == expr) {
            let nulls = std::iter::repeat_n(Expr::value(Value::Null), index);
            *expr = call("coalesce", [take(expr)].into_iter().chain(nulls).collect());
        }
        ControlFlow::Continue(())
    });
}
