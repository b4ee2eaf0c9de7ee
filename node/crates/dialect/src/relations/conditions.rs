//! Spells rows, `ANY`, `ALL`, `ARRAY(…)` and `BETWEEN SYMMETRIC` in ways that DataFusion accepts.

use std::ops::ControlFlow;

use alluvium_functions::any_or_null::ANY_OR_NULL;
use alluvium_sql::parser::between::SYMMETRIC;
use alluvium_sql::parser::parameters::array_items;
use alluvium_sql::walk::Walk;
use datafusion::common::{DataFusionError, Result};
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, Expr, Function, FunctionArguments, Query, SelectItem, Statement,
    TableWithJoins, UnaryOperator, Value, ValueWithSpan, VisitorMut,
};

use super::syntax::{self, Copies, Flow, balanced, bare, binary, call, flow, quoted, take, walk};

/// Rewrites the conditions of a statement.
pub(super) fn rewrite(statement: &mut Statement) -> Result<()> {
    walk(statement, &mut Conditions { copies: Copies::new(), depth: 0 })
}

struct Conditions {
    copies: Copies,
    /// The number of enclosing queries.
    depth: usize,
}

impl VisitorMut for Conditions {
    type Break = DataFusionError;

    fn pre_visit_query(&mut self, _: &mut Query) -> Flow {
        self.depth += 1;
        Flow::Continue(())
    }

    fn post_visit_query(&mut self, _: &mut Query) -> Flow {
        self.depth -= 1;
        Flow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> Flow {
        flow(self.rewrite(expr))
    }
}

impl Conditions {
    fn rewrite(&mut self, expr: &mut Expr) -> Result<()> {
        match expr {
            Expr::Tuple(fields) if !fields.is_empty() => {
                *expr = call("struct", std::mem::take(fields))
            }
            // The planner resolves the elements of a literal without the outer queries.
            Expr::Array(array) if 1 < self.depth && has_names(&array.elem) => {
                *expr = call("make_array", std::mem::take(&mut array.elem));
            }
            Expr::InSubquery { expr: row, subquery, .. } => as_one_column(row, subquery),
            Expr::AnyOp { left, right, .. } | Expr::AllOp { left, right, .. } => {
                while let Expr::Nested(inner) = &mut **right {
                    **right = take(inner);
                }
                match &mut **right {
                    Expr::Subquery(subquery) => as_one_column(left, subquery),
                    _ => self.over_array(expr)?,
                }
            }
            Expr::Like { .. } | Expr::ILike { .. } => self.like(expr)?,
            Expr::Function(Function { name, args: FunctionArguments::Subquery(query), .. })
                if syntax::last_name(name) == "array" =>
            {
                *expr = collected(std::mem::replace(query, syntax::select(Vec::new(), None)));
            }
            Expr::Between { .. } => self.between(expr)?,
            _ => {}
        }
        Ok(())
    }

    /// Rewrites `ANY` or `ALL` over an array.
    fn over_array(&mut self, expr: &mut Expr) -> Result<()> {
        use BinaryOperator::{And, Eq, Gt, GtEq, Lt, LtEq, NotEq, Or};
        let combine = if matches!(expr, Expr::AnyOp { .. }) { Or } else { And };
        let (left, compare_op, right) = match &*expr {
            Expr::AnyOp { left, compare_op, right, .. }
            | Expr::AllOp { left, compare_op, right } => (left, compare_op, right),
            _ => return Ok(()),
        };
        let is_text = is_text(right);
        if is_text
            && [(Eq, Or), (NotEq, And)].contains(&(compare_op.clone(), combine.clone()))
            && let Some(list) = elements(right)?.filter(|list| !list.is_empty())
        {
            *expr = Expr::InList { expr: left.clone(), list, negated: combine == And };
        } else if is_text
            || ![Eq, NotEq, Lt, LtEq, Gt, GtEq].contains(compare_op)
            || row_width(left).is_some()
        {
            let term = |left, element| binary(left, compare_op.clone(), element);
            if let Some(terms) = self.for_elements(left, right, &combine, term)? {
                *expr = terms;
            }
        } else if combine == Or {
            let is_null = Expr::IsNull(self.copies.of(left)?);
            let array = self.copies.of(&**right)?;
            *expr = call(ANY_OR_NULL, vec![take(expr), is_null, array]);
        }
        Ok(())
    }

    /// Rewrites `LIKE ANY` and `LIKE ALL`, of which the parser takes the second for a function.
    fn like(&mut self, expr: &mut Expr) -> Result<()> {
        let ignores_case = matches!(expr, Expr::ILike { .. });
        let (Expr::Like { negated, expr: text, pattern, escape_char, any }
        | Expr::ILike { negated, expr: text, pattern, escape_char, any }) = &*expr
        else {
            return Ok(());
        };
        let (patterns, combine) = match syntax::arguments_of(pattern, "all").as_deref() {
            Some(&[patterns]) => (patterns, BinaryOperator::And),
            _ if *any => (&**pattern, BinaryOperator::Or),
            _ => return Ok(()),
        };
        let term = |text, pattern| {
            let (expr, pattern) = (Box::new(text), Box::new(pattern));
            let (negated, any, escape_char) = (*negated, false, escape_char.clone());
            if ignores_case {
                Expr::ILike { negated, any, expr, pattern, escape_char }
            } else {
                Expr::Like { negated, any, expr, pattern, escape_char }
            }
        };
        if let Some(terms) = self.for_elements(text, patterns, &combine, term)? {
            *expr = terms;
        }
        Ok(())
    }

    /// Combines one term for each element of an array, if its elements are written out.
    fn for_elements(
        &mut self,
        left: &Expr,
        array: &Expr,
        combine: &BinaryOperator,
        term: impl Fn(Expr, Expr) -> Expr,
    ) -> Result<Option<Expr>> {
        let Some(elements) = elements(array)? else { return Ok(None) };
        let mut terms = Vec::new();
        for element in elements {
            terms.push(term(self.copies.of(left)?, element));
        }
        let all = balanced(terms, |left, right| binary(left, combine.clone(), right));
        Ok(Some(all.unwrap_or(Expr::value(Value::Boolean(*combine == BinaryOperator::And)))))
    }

    fn between(&mut self, expr: &mut Expr) -> Result<()> {
        let Expr::Between { expr: value, negated, low, high } = &*expr else { return Ok(()) };
        let Some(&[low]) = syntax::arguments_of(low, SYMMETRIC).as_deref() else { return Ok(()) };
        let mut between = |low: &Expr, high: &Expr| -> Result<Expr> {
            let (low, high) = (Box::new(self.copies.of(low)?), Box::new(self.copies.of(high)?));
            Ok(Expr::Between { expr: self.copies.of(value)?, negated: false, low, high })
        };
        let either = binary(between(low, high)?, BinaryOperator::Or, between(high, low)?);
        let either = Expr::Nested(Box::new(either));
        *expr = if *negated {
            Expr::UnaryOp { op: UnaryOperator::Not, expr: Box::new(either) }
        } else {
            either
        };
        Ok(())
    }
}

/// Returns true if the expressions name a column or a table.
fn has_names(exprs: &Vec<Expr>) -> bool {
    let found = exprs.walk_exprs(|expr| match expr {
        Expr::Identifier(_) | Expr::CompoundIdentifier(_) | Expr::Subquery(_) => {
            ControlFlow::Break(())
        }
        _ => ControlFlow::Continue(()),
    });
    found.is_break()
}

/// Returns the elements of an array that is written out, as `ARRAY[…]` or as text.
fn elements(array: &Expr) -> Result<Option<Vec<Expr>>> {
    Ok(match bare(array) {
        Expr::Array(array) => Some(array.elem.clone()),
        Expr::Value(ValueWithSpan { value: Value::SingleQuotedString(text), .. }) => {
            let items = array_items(text)?.into_iter();
            Some(
                items
                    .map(|item| Expr::value(item.map_or(Value::Null, Value::SingleQuotedString)))
                    .collect(),
            )
        }
        other => {
            syntax::arguments_of(other, "make_array").map(|it| it.into_iter().cloned().collect())
        }
    })
}

/// Returns `ARRAY(query)` as a scalar subquery.
fn collected(query: Query) -> Expr {
    let all = call("array_agg", vec![Expr::Identifier(quoted("element"))]);
    let expr = call("coalesce", vec![all, call("make_array", Vec::new())]);
    let relation =
        syntax::derived(query, syntax::alias(quoted("array"), vec![quoted("element")]), false);
    let item = SelectItem::ExprWithAlias { expr, alias: quoted("array") };
    let from = TableWithJoins { relation, joins: Vec::new() };
    Expr::Subquery(Box::new(syntax::select(vec![item], Some(from))))
}

fn row_width(expr: &Expr) -> Option<usize> {
    let fields = ["struct", "row"].into_iter().find_map(|it| syntax::arguments_of(bare(expr), it));
    fields.map(|fields| fields.len())
}

/// Makes a subquery that is compared with a row return its columns as one row value.
fn as_one_column(row: &Expr, query: &mut Query) {
    let Some(width) = row_width(row) else { return };
    let is_one_value = query.body.as_select().is_some_and(|select| {
        matches!(
            select.projection.as_slice(),
            [SelectItem::UnnamedExpr(_) | SelectItem::ExprWithAlias { .. }]
        )
    });
    if is_one_value && 1 < width {
        return;
    }
    let names: Vec<_> = (1..=width).map(|number| quoted(&format!("column{number}"))).collect();
    let row = call("struct", names.iter().cloned().map(Expr::Identifier).collect());
    let rows = std::mem::replace(query, syntax::select(Vec::new(), None));
    let relation = syntax::derived(rows, syntax::alias(quoted("row"), names), false);
    let from = TableWithJoins { relation, joins: Vec::new() };
    *query = syntax::select(vec![SelectItem::UnnamedExpr(row)], Some(from));
}

fn is_text(expr: &Expr) -> bool {
    matches!(expr, Expr::Value(it) if matches!(it.value, Value::SingleQuotedString(_)))
}
