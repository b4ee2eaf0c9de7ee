//! Ignores the padding of literals that are compared with a remote `char(n)` column.
//!
//! The column is read without its own padding, so the two then compare as they do on the server.

use alluvium_connectors::postgres::Comparison;
use alluvium_sql::tree::{PlanTree, Tree};
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Result, ScalarValue};
use datafusion::datasource::source_as_provider;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{BinaryExpr, Expr, LogicalPlan, Operator};

use super::origins;
use super::postgres::PostgresTable;

/// Trims such literals in a plan whose types are not yet coerced. Coercion adds casts to literals,
/// which could not be told from those that the user wrote.
pub(crate) async fn rewrite(plan: LogicalPlan) -> Result<LogicalPlan> {
    let mut tables = Vec::new();
    plan.visit_all(|node| {
        if let LogicalPlan::TableScan(scan) = node {
            tables.extend(source_as_provider(&scan.source).ok());
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    let mut has_text_types = false;
    for table in &tables {
        if let Some(table) = table.downcast_ref::<PostgresTable>() {
            has_text_types |= table.find_text_columns().await;
        }
    }
    if !has_text_types {
        return Ok(plan);
    }
    Ok(plan.rewrite_all_up(|node| trim_literals(&node))?.data)
}

/// Trims such literals in the expressions of one node.
fn trim_literals(node: &LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let names = NamePreserver::new(node);
    node.clone().rewrite_expressions(|expr| {
        // A grouping set cannot take the alias that would keep its name.
        if matches!(expr, Expr::GroupingSet(_)) {
            return Ok(Transformed::no(expr));
        }
        let name = names.save(&expr);
        let trimmed = expr.transform_up(|part| Ok(trim_operands(node, part)))?;
        Ok(trimmed.update_data(|expr| name.restore(expr)))
    })
}

fn trim_operands(node: &LogicalPlan, mut expr: Expr) -> Transformed<Expr> {
    let operands = operands(&mut expr);
    let has_padded_column = operands
        .iter()
        .filter_map(|operand| origins::of_expr(node, operand))
        .any(|column| column.comparison == Comparison::Padded);
    if !has_padded_column {
        return Transformed::no(expr);
    }
    // A literal that is cast to text keeps its spaces, as in PostgreSQL.
    for operand in operands {
        if let Expr::Literal(value, _) = operand
            && let ScalarValue::Utf8(Some(text)) | ScalarValue::Utf8View(Some(text)) = value
        {
            text.truncate(text.trim_end_matches(' ').len());
        }
    }
    Transformed::yes(expr)
}

/// Returns the values that an expression compares with each other.
fn operands(expr: &mut Expr) -> Vec<&mut Expr> {
    use Operator::{Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq};
    match expr {
        Expr::BinaryExpr(BinaryExpr {
            left,
            op: Eq | NotEq | Lt | LtEq | Gt | GtEq | IsDistinctFrom | IsNotDistinctFrom,
            right,
        }) => vec![&mut **left, &mut **right],
        Expr::Between(test) => vec![&mut *test.expr, &mut *test.low, &mut *test.high],
        Expr::InList(test) => test.list.iter_mut().chain([&mut *test.expr]).collect(),
        Expr::Case(case) => {
            let tested = case.when_then_expr.iter_mut().map(|(when, _)| &mut **when);
            tested.chain(case.expr.as_deref_mut()).collect()
        }
        Expr::ScalarFunction(call) if call.name() == "nullif" => call.args.iter_mut().collect(),
        _ => Vec::new(),
    }
}
