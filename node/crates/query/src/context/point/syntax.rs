//! Reads the few clauses and expressions that a point plan can have.

use alluvium_core::schema::ColumnType;
use alluvium_formats::value::Value;
use alluvium_sql::names::{folded, folded_parts, table_named};
use alluvium_sql::parser;
use alluvium_sql::parser::parameters::Parameter;
use alluvium_sql::settings::UTC;
use alluvium_views::dataflow::SortKey;
use arrow::compute::SortOptions;
use datafusion::sql::parser::Statement as Parsed;
use datafusion::sql::sqlparser::ast::{
    self, BinaryOperator, Expr, LimitClause, OrderByExpr, OrderByKind, SelectItem,
    SelectItemQualifiedWildcardKind, SetExpr, TableFactor, TableWithJoins,
};
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::Token;

use super::cell::Cell;

/// Words that stand for a value unless they are quoted, even if a column has their name.
const VALUE_WORDS: [&str; 7] = [
    "current_catalog",
    "current_role",
    "current_schema",
    "current_user",
    "default",
    "session_user",
    "user",
];

/// A query of one relation that has no clause but `WHERE`, `ORDER BY` and `LIMIT`.
pub(super) struct PlainQuery<'a> {
    pub items: &'a [SelectItem],
    pub relation: String,
    pub condition: Option<&'a Expr>,
    order: &'a [OrderByExpr],
    pub limit: Option<&'a Expr>,
}

/// The names of the columns of a statement's only relation.
pub(super) struct ColumnNames(pub Vec<String>);

/// The `LIMIT` of a query, which may have none.
#[derive(Debug)]
pub(crate) struct Limit(Option<Cell>);

impl<'a> PlainQuery<'a> {
    pub fn of(sql: &str, statement: &'a Parsed) -> Option<PlainQuery<'a>> {
        let Parsed::Statement(statement) = statement else { return None };
        let ast::Statement::Query(query) = statement.as_ref() else { return None };
        let SetExpr::Select(select) = query.body.as_ref() else { return None };
        let relation = only_relation(&select.from)?;
        let condition = select.selection.as_ref();
        let order = match query.order_by.as_ref().map(|order| &order.kind) {
            Some(OrderByKind::Expressions(keys)) => keys.as_slice(),
            _ => &[],
        };
        let limit = match &query.limit_clause {
            Some(LimitClause::LimitOffset { limit, .. }) => limit.as_ref(),
            _ => None,
        };

        // The query has no other clause if these parts give its whole text.
        let items = Vec::from_iter(select.projection.iter().map(ToString::to_string));
        let keys = Vec::from_iter(order.iter().map(|key| format!("{}{}", key.expr, key.options)));
        let mut clauses = vec![format!("SELECT {} FROM {}", items.join(", "), select.from[0])];
        clauses.extend(condition.map(|condition| format!("WHERE {condition}")));
        clauses.extend((!keys.is_empty()).then(|| format!("ORDER BY {}", keys.join(", "))));
        clauses.extend(limit.map(|limit| format!("LIMIT {limit}")));
        let is_plain = query.to_string() == clauses.join(" ") && !has_locking_clause(sql);
        is_plain.then_some(PlainQuery {
            items: &select.projection,
            relation,
            condition,
            order,
            limit,
        })
    }

    /// Returns the keys of `ORDER BY`, if all are columns of the relation.
    pub fn sort_keys(&self, names: &ColumnNames) -> Option<Vec<SortKey>> {
        let keys = self.order.iter().map(|key| {
            let column = names.column(&key.expr)?;

            // An alias in the select list hides the column of that name.
            let is_hidden = self.items.iter().any(|item| {
                matches!(item, SelectItem::ExprWithAlias { expr, alias }
                    if folded(alias) == names.0[column] && names.column(expr) != Some(column))
            });
            let descending = key.options.asc == Some(false);
            let nulls_first = key.options.nulls_first.unwrap_or(descending);
            (!is_hidden).then_some((column, SortOptions { descending, nulls_first }))
        });
        keys.collect()
    }
}

fn has_locking_clause(sql: &str) -> bool {
    let tokens = parser::tokens(sql).unwrap_or_default();
    tokens.iter().any(|token| matches!(token, Token::Word(word) if word.keyword == Keyword::FOR))
}

/// Returns the catalog name in a clause that has only a name and perhaps an alias.
pub(super) fn only_relation(from: &[TableWithJoins]) -> Option<String> {
    let [from] = from else { return None };
    let TableFactor::Table { name, alias, .. } = &from.relation else { return None };
    let plain = match alias {
        Some(alias) if alias.columns.is_empty() => format!("{name} {alias}"),
        Some(_) | None => name.to_string(),
    };
    table_named(name).filter(|_| from.to_string() == plain)
}

impl Limit {
    pub(super) fn of(query: &PlainQuery<'_>, parameters: &[Parameter]) -> Option<Limit> {
        let Some(count) = query.limit else { return Some(Limit(None)) };
        Some(Limit(Some(Cell::of(count, &ColumnType::BigInt, parameters, UTC)?)))
    }

    /// Returns the most rows of the result. Returns `None` unless that is a positive number.
    pub fn bind(&self, parameters: &[Parameter]) -> Option<usize> {
        let Some(cell) = &self.0 else { return Some(usize::MAX) };
        let Value::BigInt(count @ 1..) = cell.bind(&ColumnType::BigInt, parameters, 0)? else {
            return None;
        };
        usize::try_from(count).ok()
    }
}

impl ColumnNames {
    pub fn position(&self, name: &str) -> Option<usize> {
        self.0.iter().position(|column| column == name)
    }

    /// Returns the column that an expression names.
    pub fn column(&self, expr: &Expr) -> Option<usize> {
        match expr {
            Expr::Identifier(word) => {
                let name = folded(word);
                let is_value = word.quote_style.is_none() && VALUE_WORDS.contains(&name.as_str());
                self.position(&name).filter(|_| !is_value)
            }
            Expr::CompoundIdentifier(path) => {
                let path = Vec::from_iter(path.iter().map(folded));
                let (name, qualifier) = path.split_last()?;
                self.position(name).filter(|_| self.is_relation(qualifier))
            }
            _ => None,
        }
    }

    /// Returns false if a qualifier has the name of a column, which could be a struct.
    fn is_relation(&self, qualifier: &[String]) -> bool {
        qualifier.iter().all(|part| self.position(part).is_none())
    }

    /// Reads a conjunction of `column = value`.
    pub fn equalities<'a>(&self, condition: Option<&'a Expr>) -> Option<Vec<(usize, &'a Expr)>> {
        let mut equalities = Vec::new();
        let mut pending = Vec::from_iter(condition);
        while let Some(expr) = pending.pop() {
            match expr {
                Expr::Nested(inner) => pending.push(inner.as_ref()),
                Expr::BinaryOp { left, op: BinaryOperator::And, right } => {
                    pending.extend([left.as_ref(), right.as_ref()]);
                }
                Expr::BinaryOp { left, op: BinaryOperator::Eq, right } => {
                    equalities.push((self.column(left)?, right.as_ref()));
                }
                _ => return None,
            }
        }
        Some(equalities)
    }

    /// Reads a select list of plain columns.
    pub fn selected(&self, items: &[SelectItem]) -> Option<Vec<usize>> {
        let mut columns = Vec::new();
        for item in items {
            match item {
                SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => {
                    columns.push(self.column(expr)?);
                }
                SelectItem::QualifiedWildcard(
                    SelectItemQualifiedWildcardKind::ObjectName(name),
                    _,
                ) if item.to_string() == format!("{name}.*")
                    && self.is_relation(&folded_parts(name)) =>
                {
                    columns.extend(0..self.0.len());
                }
                _ if item.to_string() == "*" => columns.extend(0..self.0.len()),
                _ => return None,
            }
        }
        Some(columns)
    }
}
