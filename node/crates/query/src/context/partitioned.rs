//! Queries that can be split by partition.
//!
//! If each result row derives from one event of one stream, the results for disjoint sets of
//! partitions add up to the whole result. The split keeps the query text and adds a condition on
//! `_partition`.

use alluvium_core::ids::PartitionNumber;
use alluvium_sql::names::table_named;
use alluvium_sql::parser;
use alluvium_sql::parser::parameters::{Parameter, Placeholders};
use alluvium_sql::tree::Tree;
use datafusion::logical_expr::{Expr, LogicalPlan, Volatility};
use datafusion::sql::parser::Statement as Parsed;
use datafusion::sql::sqlparser::ast;
use datafusion::sql::sqlparser::tokenizer::Token;

/// A query that can be run separately for groups of partitions.
#[derive(Clone, Debug)]
pub struct PartitionedQuery {
    /// The text before the `WHERE` clause, or all of it if there is none.
    head: String,
    condition: Option<String>,
}

impl PartitionedQuery {
    /// Maximum number of partitions in a group. The planner does not prune with a longer `IN` list,
    /// so all partitions would be read.
    pub const PARTITIONS_MAX: usize = 20;

    /// Splits a query for which [`rows_of`](crate::Described::rows_of) is set. Returns `None` if no
    /// condition can be appended to its text.
    pub fn of(sql: &str, parameters: &[Parameter]) -> Option<PartitionedQuery> {
        let tokens = alluvium_formats::sql::script::tokenize(sql).ok()?;
        let first = tokens.iter().find(|token| !parser::is_separator(&token.token))?;
        if !is_word(&first.token, "SELECT") {
            return None;
        }
        let byte_of = alluvium_formats::sql::script::byte_finder(sql);
        let (mut depth, mut condition, mut end) = (0_usize, None, sql.len());
        for token in &tokens {
            match &token.token {
                Token::LParen => depth += 1,
                Token::RParen => depth = depth.checked_sub(1)?,
                Token::SemiColon => {
                    end = byte_of(token.span.start);
                    break;
                }
                word if depth == 0 && is_word(word, "WHERE") => {
                    condition = Some(byte_of(token.span.start));
                }
                _ => {}
            }
        }
        let head = sql[..condition.unwrap_or(end)].to_owned();
        let condition = condition.map(|at| sql[at + "WHERE".len()..end].to_owned());
        let apart = PartitionedQuery { head, condition };
        let is_read = parser::parse(&apart.only("TRUE"), Placeholders::Values(parameters));
        is_read.is_ok().then_some(apart)
    }

    /// Returns one query per group of partitions. No group may be empty. The last query also covers
    /// all higher partition numbers, in case the stream was recreated with more partitions.
    pub fn queries(&self, groups: &[Vec<PartitionNumber>]) -> Vec<String> {
        let behind = groups.iter().flatten().map(|number| number.0 + 1).max().unwrap_or(0);
        let queries = groups.iter().enumerate().map(|(index, group)| {
            let numbers: Vec<String> = group.iter().map(|number| number.0.to_string()).collect();
            let those = format!("_partition IN ({})", numbers.join(", "));
            match index + 1 == groups.len() {
                true => self.only(&format!("({those} OR _partition >= {behind})")),
                false => self.only(&those),
            }
        });
        queries.collect()
    }

    /// Returns the query with an additional condition. The original text may end in a line comment.
    fn only(&self, those: &str) -> String {
        let PartitionedQuery { head, condition } = self;
        match condition {
            Some(condition) => format!("{head}WHERE ({condition}\n) AND {those}"),
            None => format!("{head}\nWHERE {those}"),
        }
    }
}

fn is_word(token: &Token, expected: &str) -> bool {
    match token {
        Token::Word(word) => {
            word.quote_style.is_none() && word.value.eq_ignore_ascii_case(expected)
        }
        _ => false,
    }
}

/// Returns the table name if the query's `FROM` clause consists of a single table.
pub(crate) fn named(statement: &Parsed) -> Option<String> {
    let Parsed::Statement(statement) = statement else { return None };
    let ast::Statement::Query(query) = statement.as_ref() else { return None };
    let ast::SetExpr::Select(select) = query.body.as_ref() else { return None };
    let [from] = select.from.as_slice() else { return None };
    let ast::TableFactor::Table { name, .. } = &from.relation else { return None };
    if query.with.is_some() || !from.joins.is_empty() {
        return None;
    }
    table_named(name)
}

/// Returns true if each output row is a function of one scanned row.
pub(crate) fn is_row_wise(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Projection(node) => {
            node.expr.iter().all(is_of_one_row) && is_row_wise(&node.input)
        }
        LogicalPlan::Filter(node) => is_of_one_row(&node.predicate) && is_row_wise(&node.input),
        LogicalPlan::SubqueryAlias(node) => is_row_wise(&node.input),
        LogicalPlan::TableScan(scan) => scan.fetch.is_none(),
        _ => false,
    }
}

fn is_of_one_row(expr: &Expr) -> bool {
    matches!(expr.exists(|part| Ok(!is_function_of_rows(part))), Ok(false))
}

/// Returns true if the expression, ignoring its children, is a deterministic function of its row.
pub(crate) fn is_function_of_rows(expr: &Expr) -> bool {
    match expr {
        Expr::ScalarFunction(function) => {
            function.func.signature().volatility == Volatility::Immutable
        }
        Expr::ScalarVariable(..)
        | Expr::Placeholder(_)
        | Expr::Exists(_)
        | Expr::InSubquery(_)
        | Expr::ScalarSubquery(_)
        | Expr::SetComparison(_)
        | Expr::OuterReferenceColumn(..) => false,
        _ => true,
    }
}
