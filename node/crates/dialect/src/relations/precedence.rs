//! Makes `IS DISTINCT FROM` bind more tightly than `AND` and `OR`.
//!
//! The parser takes everything after it as its right operand, so that `a IS DISTINCT FROM b AND c`
//! arrives as `a IS DISTINCT FROM (b AND c)`. Parentheses that were written are still in the tree.

use datafusion::common::{DataFusionError, Result};
use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr, Statement, UnaryOperator, VisitorMut};

use super::syntax::{Flow, take, walk};

/// Regroups the conditions of a statement.
pub(super) fn rewrite(statement: &mut Statement) -> Result<()> {
    walk(statement, &mut Regroup { is_last_regrouped: false })
}

struct Regroup {
    /// True if the expression before, which is the current one's last operand, was regrouped.
    is_last_regrouped: bool,
}

impl VisitorMut for Regroup {
    type Break = DataFusionError;

    fn post_visit_expr(&mut self, expr: &mut Expr) -> Flow {
        let is_suspect = matches!(expr, Expr::IsDistinctFrom(..) | Expr::IsNotDistinctFrom(..));
        self.is_last_regrouped = (is_suspect || self.is_last_regrouped) && regroup(expr);
        Flow::Continue(())
    }
}

/// Applies an operator only to the first term of its last operand, if that binds more loosely.
fn regroup(expr: &mut Expr) -> bool {
    let is_and = matches!(expr, Expr::BinaryOp { op: BinaryOperator::And, .. });
    let is_looser = |operand: &Expr| match operand {
        Expr::BinaryOp { op: BinaryOperator::Or, .. } => true,
        Expr::BinaryOp { op: BinaryOperator::And, .. } => !is_and,
        _ => false,
    };
    let Some(mut rest) = last_operand(expr).filter(|it| is_looser(it)).map(take) else {
        return false;
    };
    let mut first = &mut rest;
    while is_looser(first) {
        let Expr::BinaryOp { left, .. } = first else { return false };
        first = left;
    }
    if let Some(operand) = last_operand(expr) {
        *operand = take(first);
    }
    *first = take(expr);
    *expr = rest;
    true
}

fn last_operand(expr: &mut Expr) -> Option<&mut Expr> {
    match expr {
        Expr::IsDistinctFrom(_, operand)
        | Expr::IsNotDistinctFrom(_, operand)
        | Expr::BinaryOp { op: BinaryOperator::And, right: operand, .. }
        | Expr::UnaryOp { op: UnaryOperator::Not, expr: operand } => Some(operand),
        _ => None,
    }
}
