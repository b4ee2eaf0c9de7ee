//! Keeps the order and equality of PostgreSQL's types that are read as text, such as enums.
//!
//! Sorts and comparisons are rewritten to follow the remote type, if its order is known. Wherever
//! such values are still compared by their text, the statement gets a notice. This precedes the
//! optimizer, which would combine conditions by the order of text.

use std::collections::BTreeSet;
use std::sync::Arc;

use alluvium_connectors::postgres::{Comparison, TextColumn};
use alluvium_sql::tree::{PlanTree, Tree};
use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::logical_expr::expr::{Between, InList, Sort};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::disjunction;
use datafusion::logical_expr::{BinaryExpr, Distinct, Expr, LogicalPlan, Operator, binary_expr};

use super::postgres::PostgresTable;
use super::{order_functions, origins};
use crate::catalog::Tables;

/// The longest `IN` list that is rewritten. Each item nests the condition one level deeper.
const LIST_ITEMS_MAX: usize = 32;

/// The functions that choose among their arguments by order.
const ORDERING_FUNCTIONS: [&str; 4] = ["greatest", "least", "max", "min"];

/// What an operation needs of the values that it compares.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Need {
    /// Their order.
    Order,
    /// Their equality with texts from elsewhere, which may spell a value in another way.
    Equality,
    /// Their equality among themselves.
    Grouping,
}

/// Returns the rewritten plan and its notices, or `None` if no table has a column of such a type.
pub(crate) async fn rewrite(
    plan: &LogicalPlan,
    tables: &Tables,
) -> Result<Option<(LogicalPlan, Vec<String>)>> {
    let mut has_text_types = false;
    for table in tables.values().filter_map(|table| table.downcast_ref::<PostgresTable>()) {
        has_text_types |= table.find_text_columns().await;
    }
    if !has_text_types {
        return Ok(None);
    }
    let mut notices = BTreeSet::new();
    let plan = plan.clone().rewrite_all_up(|node| {
        let node = rewrite_node(node)?;
        notices.extend(compared_as_text(&node.data)?.iter().map(|column| notice(column)));
        Ok(node)
    })?;
    Ok(Some((plan.data, Vec::from_iter(notices))))
}

fn notice(column: &TextColumn) -> String {
    let TextColumn { name, table, shown_type, .. } = column;
    format!(
        "column \"{name}\" of {table} is {shown_type}, but this statement compares its text, so \
         order or equality may differ from PostgreSQL's; cast it, or compare it in a view there"
    )
}

fn rewrite_node(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    match &node {
        LogicalPlan::Sort(_) => node.clone().rewrite_expressions(|expr| {
            Ok(match keyed(&node, &expr) {
                Some(column) => Transformed::yes(order_functions::key(&column, expr)),
                None => rewrite_expr(&node, expr)?,
            })
        }),
        LogicalPlan::Filter(_) | LogicalPlan::Join(_) | LogicalPlan::Projection(_) => {
            let names = NamePreserver::new(&node);
            node.clone().rewrite_expressions(|expr| {
                let name = names.save(&expr);
                Ok(rewrite_expr(&node, expr)?.update_data(|expr| name.restore(expr)))
            })
        }
        _ => Ok(Transformed::no(node)),
    }
}

fn rewrite_expr(node: &LogicalPlan, expr: Expr) -> Result<Transformed<Expr>> {
    expr.transform_up(|part| {
        Ok(condition(node, &part).map_or(Transformed::no(part), Transformed::yes))
    })
}

/// Returns a condition in a form that follows the remote type, if it needs one and has one.
fn condition(node: &LogicalPlan, expr: &Expr) -> Option<Expr> {
    let negate = |is_negated: bool, expr: Expr| if is_negated { !expr } else { expr };
    match expr {
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => comparison(node, left, *op, right),
        Expr::Between(Between { expr, negated, low, high }) => {
            let low = comparison(node, expr, Operator::GtEq, low)?;
            Some(negate(*negated, low.and(comparison(node, expr, Operator::LtEq, high)?)))
        }
        Expr::InList(InList { expr, list, negated }) if list.len() <= LIST_ITEMS_MAX => {
            let items = list.iter().map(|item| comparison(node, expr, Operator::Eq, item));
            Some(negate(*negated, disjunction(items.collect::<Option<Vec<_>>>()?)?))
        }
        _ => None,
    }
}

fn comparison(node: &LogicalPlan, left: &Expr, operator: Operator, right: &Expr) -> Option<Expr> {
    let need = need_of(operator)?;
    if constant(left).is_some() && constant(right).is_none() {
        return comparison(node, right, operator.swap()?, left);
    }
    let column = keyed(node, left)?;
    if let Some(constant) = constant(right) {
        let is_needed = differs(&column, need) && column.comparison.key(constant).is_some();
        return is_needed
            .then(|| order_functions::compared(&column, left.clone(), operator, constant));
    }
    let is_needed = keyed(node, right)?.comparison == column.comparison
        && (need == Need::Order || column.comparison.equates_texts());
    let key = |value: &Expr| order_functions::key(&column, value.clone());
    is_needed.then(|| binary_expr(key(left), operator, key(right)))
}

/// Returns the origin of an expression, if the order of its type is known.
fn keyed(node: &LogicalPlan, expr: &Expr) -> Option<Arc<TextColumn>> {
    origins::of_expr(node, expr).filter(|column| column.comparison.has_keys())
}

fn constant(expr: &Expr) -> Option<&str> {
    match expr {
        Expr::Cast(cast) if cast.field.data_type().is_string() => constant(&cast.expr),
        _ => expr.as_literal()?.try_as_str()?,
    }
}

fn need_of(operator: Operator) -> Option<Need> {
    use Operator::{Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq};
    match operator {
        Lt | LtEq | Gt | GtEq => Some(Need::Order),
        Eq | NotEq | IsDistinctFrom | IsNotDistinctFrom => Some(Need::Equality),
        _ => None,
    }
}

/// Returns true if the texts of a column may give another result than its values.
fn differs(column: &TextColumn, need: Need) -> bool {
    match need {
        _ if column.comparison == Comparison::Padded => false,
        Need::Order => true,
        Need::Equality => !matches!(column.comparison, Comparison::Enum(_)),
        Need::Grouping => column.comparison.equates_texts(),
    }
}

/// Returns the remote columns whose texts a node compares where their values would differ.
fn compared_as_text(node: &LogicalPlan) -> Result<Vec<Arc<TextColumn>>> {
    let mut found = Vec::new();
    let mut check = |need: Need, column: Option<Arc<TextColumn>>| {
        found.extend(column.filter(|column| differs(column, need)));
    };
    if let LogicalPlan::Distinct(Distinct::All(input)) = node {
        for index in 0..input.schema().fields().len() {
            check(Need::Grouping, origins::of_output(input, index));
        }
    }
    for (need, operand) in operands_of_node(node) {
        check(need, origins::of_expr(node, operand));
    }
    node.visit_expressions(|expr| {
        expr.apply(|part| {
            for (need, operand) in operands(node, part) {
                check(need, origins::of_expr(node, operand));
            }
            if let Expr::InSubquery(test) = part {
                check(Need::Equality, origins::of_output(&test.subquery.subquery, 0));
            }
            Ok(TreeNodeRecursion::Continue)
        })
    })?;
    Ok(found)
}

/// Returns the values that a node itself sorts, groups or joins by.
fn operands_of_node(node: &LogicalPlan) -> Vec<(Need, &Expr)> {
    match node {
        LogicalPlan::Sort(sort) => sorted(&sort.expr),
        LogicalPlan::Aggregate(aggregate) => needing(Need::Grouping, &aggregate.group_expr),
        LogicalPlan::Distinct(Distinct::On(distinct)) => {
            let order = distinct.sort_expr.as_deref().unwrap_or_default();
            [sorted(order), needing(Need::Grouping, &distinct.on_expr)].concat()
        }
        LogicalPlan::Join(join) => {
            join.on.iter().flat_map(|(left, right)| equated(node, left, right)).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns the values that an expression compares.
fn operands<'a>(node: &LogicalPlan, expr: &'a Expr) -> Vec<(Need, &'a Expr)> {
    let arguments = |function: &str, is_distinct: bool, arguments: &'a [Expr]| match function {
        _ if ORDERING_FUNCTIONS.contains(&function) => needing(Need::Order, arguments),
        "array_has" | "array_position" | "nullif" => needing(Need::Equality, arguments),
        // `citext` also ignores case in searches.
        "replace" | "split_part" | "strpos" | "translate" => needing(Need::Grouping, arguments),
        _ if is_distinct || function.contains("regexp_") => needing(Need::Grouping, arguments),
        _ => Vec::new(),
    };
    match expr {
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => match need_of(*op) {
            Some(Need::Order) => needing(Need::Order, [&**left, &**right]),
            Some(Need::Equality | Need::Grouping) => equated(node, left, right),
            None if matches!(op, Operator::RegexMatch | Operator::RegexNotMatch) => {
                needing(Need::Grouping, [&**left])
            }
            None => Vec::new(),
        },
        Expr::Between(test) => needing(Need::Order, [&*test.expr, &*test.low, &*test.high]),
        Expr::InList(test) => needing(Need::Equality, test.list.iter().chain([&*test.expr])),
        Expr::InSubquery(test) => needing(Need::Equality, [&*test.expr]),
        Expr::SetComparison(test) => needing(Need::Order, [&*test.expr]),
        Expr::Case(case) => needing(Need::Equality, case.expr.as_deref()),
        Expr::Like(test) | Expr::SimilarTo(test) if !test.case_insensitive => {
            needing(Need::Grouping, [&*test.expr])
        }
        Expr::GroupingSet(sets) => needing(Need::Grouping, sets.distinct_expr()),
        Expr::ScalarFunction(call) => arguments(call.name(), false, &call.args),
        Expr::AggregateFunction(call) => {
            let own = arguments(call.func.name(), call.params.distinct, &call.params.args);
            [own, sorted(&call.params.order_by)].concat()
        }
        Expr::WindowFunction(call) => {
            let own = arguments(call.fun.name(), call.params.distinct, &call.params.args);
            let partitions = needing(Need::Grouping, &call.params.partition_by);
            [own, partitions, sorted(&call.params.order_by)].concat()
        }
        _ => Vec::new(),
    }
}

/// The server writes the values of one type in one way, so those need no more than grouping does.
fn equated<'a>(node: &LogicalPlan, left: &'a Expr, right: &'a Expr) -> Vec<(Need, &'a Expr)> {
    let type_of = |side| origins::of_expr(node, side).map(|column| column.type_name.clone());
    let need = if type_of(left) == type_of(right) { Need::Grouping } else { Need::Equality };
    needing(need, [left, right])
}

fn sorted(order: &[Sort]) -> Vec<(Need, &Expr)> {
    needing(Need::Order, order.iter().map(|sort| &sort.expr))
}

fn needing<'a>(need: Need, values: impl IntoIterator<Item = &'a Expr>) -> Vec<(Need, &'a Expr)> {
    values.into_iter().map(|value| (need, value)).collect()
}
