//! Compares rows such as `(a, b)` field by field, so that a null field makes the result unknown.
//!
//! DataFusion compares them as structs, in which a null equals a null and precedes all values.

use alluvium_sql::error::SqlError;
use alluvium_sql::tree::{PlanTree, Tree};
use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{Expr, LogicalPlan, Operator, binary_expr, not};

use super::syntax::{Copies, balanced};

/// Maximum number of fields in rows that are compared by order. Each nests the result deeper.
const ORDERED_FIELDS_MAX: usize = 100;

/// Rewrites the tests of rows in a plan.
pub(super) fn rewrite(plan: LogicalPlan) -> Result<LogicalPlan> {
    let mut copies = Copies::new();
    let rewritten = plan.rewrite_all_up(|node| {
        let preserver = NamePreserver::new(&node);
        node.rewrite_expressions(|expr| {
            if !expr.exists(|part| Ok(fields(part).is_some()))? {
                return Ok(Transformed::no(expr));
            }
            let name = (!matches!(expr, Expr::GroupingSet(_))).then(|| preserver.save(&expr));
            let expr = expr.transform_up(|part| match by_fields(&part, &mut copies)? {
                Some(test) => Ok(Transformed::yes(test)),
                None => Ok(Transformed::no(part)),
            })?;
            Ok(expr.update_data(|expr| name.into_iter().fold(expr, |it, name| name.restore(it))))
        })
    })?;
    Ok(rewritten.data)
}

/// Returns the fields of a row constructor.
pub(super) fn fields(expr: &Expr) -> Option<&[Expr]> {
    match expr {
        Expr::Alias(alias) => fields(&alias.expr),
        Expr::ScalarFunction(call) if call.name() == "struct" => Some(&call.args),
        _ => None,
    }
}

/// Compares two rows. Rows of one field may be compared with any operator.
pub(super) fn compare(left: &[Expr], op: Operator, right: &[Expr]) -> Result<Expr> {
    let unequal = || SqlError::invalid("the compared rows have different numbers of fields");
    if left.len() != right.len() {
        return Err(unequal().into());
    }
    let pairs = left.iter().cloned().zip(right.iter().cloned());
    let test = |(left, right)| binary_expr(left, op, right);
    let strictly = match op {
        Operator::Lt | Operator::LtEq => Operator::Lt,
        Operator::Gt | Operator::GtEq => Operator::Gt,
        Operator::NotEq | Operator::IsDistinctFrom => {
            return Ok(balanced(pairs.map(test).collect(), Expr::or).ok_or_else(unequal)?);
        }
        _ => return Ok(balanced(pairs.map(test).collect(), Expr::and).ok_or_else(unequal)?),
    };
    if ORDERED_FIELDS_MAX < left.len() {
        let reason = format!("rows of more than {ORDERED_FIELDS_MAX} fields cannot be ordered");
        return Err(SqlError::unsupported(reason).into());
    }
    let mut pairs = pairs.rev();
    let last = pairs.next().map(test).ok_or_else(unequal)?;
    Ok(pairs.fold(last, |rest, (left, right)| {
        binary_expr(left.clone(), strictly, right.clone()).or(left.eq(right).and(rest))
    }))
}

fn by_fields(expr: &Expr, copies: &mut Copies) -> Result<Option<Expr>> {
    let mut compared = |left: &Expr, op, right: &Expr| {
        let (Some(left), Some(right)) = (fields(left), fields(right)) else { return Ok(None) };
        let test = compare(left, op, right)?;
        test.apply(|_| copies.spend(1).map(|()| TreeNodeRecursion::Continue))?;
        Ok(Some(test))
    };
    let all = |row: &Expr, test: fn(Expr) -> Expr| {
        balanced(fields(row)?.iter().cloned().map(test).collect(), Expr::and)
    };
    let negated = |test: Expr, is_negated: bool| if is_negated { not(test) } else { test };
    match expr {
        Expr::BinaryExpr(binary) if COMPARISONS.contains(&binary.op) => {
            compared(&binary.left, binary.op, &binary.right)
        }
        Expr::Between(between) => {
            let low = compared(&between.expr, Operator::GtEq, &between.low)?;
            let high = compared(&between.expr, Operator::LtEq, &between.high)?;
            Ok(low.zip(high).map(|(low, high)| negated(low.and(high), between.negated)))
        }
        Expr::InList(list) if fields(&list.expr).is_some() => {
            let tests = list.list.iter().map(|item| compared(&list.expr, Operator::Eq, item));
            let tests = tests.collect::<Result<Option<Vec<_>>>>()?;
            Ok(tests.and_then(|it| balanced(it, Expr::or)).map(|any| negated(any, list.negated)))
        }
        Expr::IsNull(row) => Ok(all(row, Expr::is_null)),
        Expr::IsNotNull(row) => Ok(all(row, Expr::is_not_null)),
        _ => Ok(None),
    }
}

const COMPARISONS: [Operator; 8] = [
    Operator::Eq,
    Operator::NotEq,
    Operator::Lt,
    Operator::LtEq,
    Operator::Gt,
    Operator::GtEq,
    Operator::IsDistinctFrom,
    Operator::IsNotDistinctFrom,
];
