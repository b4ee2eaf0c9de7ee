//! Removes subqueries that cannot return rows because they join an empty `pg_catalog` table.
//!
//! Such queries name many columns and functions of features that do not exist here, so this works
//! on the syntax tree. An emptied `SELECT` keeps its columns, each replaced by null.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    BinaryOperator, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, GroupByExpr, Ident,
    Join, JoinOperator, ObjectName, Query, Select, SelectItem, SetExpr, TableFactor,
    TableWithJoins, Value, VisitorMut,
};

use super::pg_calls::arguments;
use crate::names::PG_CATALOG;
use crate::pg_tables;
use crate::walk::Edit;

/// Simplifies a query of the catalog.
pub(super) fn simplify(query: &mut Query) {
    let _: ControlFlow<()> = query.edit(&mut RemoveEmpty);
}

/// Returns true if a query references a `pg_catalog` table.
pub(super) fn reads_catalog(query: &mut Query) -> bool {
    query.edit(&mut FindPgCatalog).is_break()
}

/// A visitor that detects references to `pg_catalog` tables.
struct FindPgCatalog;

impl VisitorMut for FindPgCatalog {
    type Break = ();

    fn pre_visit_relation(&mut self, relation: &mut ObjectName) -> ControlFlow<()> {
        if table_of(relation).is_some_and(|name| pg_tables::is_table(&name)) {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    }
}

/// Returns the table name if it is unqualified or in `pg_catalog`.
fn table_of(name: &ObjectName) -> Option<String> {
    let parts: Option<Vec<&Ident>> = name.0.iter().map(|part| part.as_ident()).collect();
    match parts?.as_slice() {
        [table] => Some(table.value.to_lowercase()),
        [.., schema, table] if schema.value.eq_ignore_ascii_case(PG_CATALOG) => {
            Some(table.value.to_lowercase())
        }
        _ => None,
    }
}

/// A visitor that removes empty subqueries, bottom-up.
struct RemoveEmpty;

impl VisitorMut for RemoveEmpty {
    type Break = ();

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        let empty_names: Vec<String> = query
            .with
            .iter()
            .flat_map(|with| &with.cte_tables)
            .filter(|cte| is_emptied(&cte.query))
            .map(|cte| cte.alias.name.value.to_lowercase())
            .collect();
        empty_body(&mut query.body, &empty_names);
        if is_emptied(query) {
            // The sort keys may refer to tables that were removed.
            query.order_by = None;
        } else if let SetExpr::Select(select) = query.body.as_mut() {
            name_nulls(select);
        }
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if let Some(value) = value_of(expr) {
            *expr = value;
        }
        ControlFlow::Continue(())
    }
}

fn empty_body(body: &mut SetExpr, empty_names: &[String]) {
    match body {
        SetExpr::Select(select) if holds_nothing(select, empty_names) => empty_select(select),
        SetExpr::SetOperation { left, right, .. } => {
            empty_body(left, empty_names);
            empty_body(right, empty_names);
        }
        _ => {}
    }
}

/// Gives unique aliases to the substituted nulls, because DataFusion rejects duplicate column
/// names.
fn name_nulls(select: &mut Select) {
    for (index, item) in select.projection.iter_mut().enumerate() {
        if let SelectItem::UnnamedExpr(expr) = item
            && matches!(expr, Expr::Value(value) if value.value == Value::Null)
        {
            let alias = Ident::with_quote('"', name_of(expr, index));
            *item = SelectItem::ExprWithAlias { expr: null(), alias };
        }
    }
}

fn holds_nothing(select: &Select, empty_names: &[String]) -> bool {
    let has_empty = select.from.iter().any(|table| is_empty_join(table, empty_names));
    let is_listed = select
        .projection
        .iter()
        .all(|item| matches!(item, SelectItem::UnnamedExpr(_) | SelectItem::ExprWithAlias { .. }));
    let has_empty = has_empty || select.selection.as_ref().is_some_and(is_never_true);
    has_empty && is_listed && !is_one_group(select)
}

/// Returns true if the condition requires a value in a column that is always null.
fn is_never_true(mut condition: &Expr) -> bool {
    let needs_value = |test: &Expr| matches!(test, Expr::IsNotNull(value) if is_always_null(value));
    while let Expr::BinaryOp { left, op: BinaryOperator::And, right } = condition {
        if needs_value(right) {
            return true;
        }
        condition = left;
    }
    needs_value(condition)
}

/// Returns true for the catalog columns with options and privileges that psql expands.
fn is_always_null(expr: &Expr) -> bool {
    matches!(expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_))
        && ["attacl", "attfdwoptions"].contains(&name_of(expr, 0).as_str())
}

/// Returns true if the `SELECT` returns one row even for empty input.
fn is_one_group(select: &Select) -> bool {
    let is_grouped = match &select.group_by {
        GroupByExpr::All(_) => true,
        GroupByExpr::Expressions(exprs, _) => !exprs.is_empty(),
    };
    !is_grouped
        && select.projection.iter().any(|item| match item {
            SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => {
                is_aggregate(expr)
            }
            _ => false,
        })
}

fn is_aggregate(expr: &Expr) -> bool {
    const AGGREGATES: [&str; 12] = [
        "array_agg",
        "avg",
        "bool_and",
        "bool_or",
        "count",
        "every",
        "json_agg",
        "max",
        "min",
        "string_agg",
        "sum",
        "jsonb_agg",
    ];
    match expr {
        Expr::Function(function) => {
            let name = function.name.to_string().to_lowercase();
            let name = name.rsplit('.').next().unwrap_or_default();
            AGGREGATES.contains(&name)
        }
        Expr::Cast { expr, .. } | Expr::Nested(expr) => is_aggregate(expr),
        _ => false,
    }
}

fn is_empty_join(table: &TableWithJoins, empty_names: &[String]) -> bool {
    let mut is_empty = is_empty_table(&table.relation, empty_names);
    for Join { relation, join_operator, .. } in &table.joins {
        let right = || is_empty_table(relation, empty_names);
        is_empty = match join_operator {
            JoinOperator::Join(_) | JoinOperator::Inner(_) | JoinOperator::CrossJoin(_) => {
                is_empty || right()
            }
            JoinOperator::Left(_) | JoinOperator::LeftOuter(_) => is_empty,
            JoinOperator::Right(_) | JoinOperator::RightOuter(_) => right(),
            _ => is_empty && right(),
        };
    }
    is_empty
}

fn is_empty_table(table: &TableFactor, empty_names: &[String]) -> bool {
    match table {
        TableFactor::Table { name, args: None, .. } => table_of(name)
            .is_some_and(|name| pg_tables::is_empty(&name) || empty_names.contains(&name)),
        TableFactor::Table { args: Some(call), .. } => matches!(&call.args[..],
            [FunctionArg::Unnamed(FunctionArgExpr::Expr(list))] if is_always_null(list)),
        TableFactor::Derived { subquery, .. } => is_emptied(subquery),
        TableFactor::UNNEST { array_exprs, .. } => array_exprs.iter().all(is_always_null),
        TableFactor::NestedJoin { table_with_joins, .. } => {
            is_empty_join(table_with_joins, empty_names)
        }
        _ => false,
    }
}

/// Replaces the `SELECT` with `SELECT NULL AS a, … WHERE FALSE`.
fn empty_select(select: &mut Select) {
    let mut names = BTreeSet::new();
    for (index, item) in select.projection.iter_mut().enumerate() {
        let mut alias = match item {
            SelectItem::ExprWithAlias { alias, .. } => alias.clone(),
            SelectItem::UnnamedExpr(expr) => Ident::with_quote('"', name_of(expr, index)),
            _ => continue,
        };
        if !names.insert(alias.value.clone()) {
            alias.value = unnamed(index);
        }
        *item = SelectItem::ExprWithAlias { expr: null(), alias };
    }
    select.distinct = None;
    select.from = Vec::new();
    select.selection = Some(Expr::Value(Value::Boolean(false).into()));
    select.group_by = GroupByExpr::Expressions(Vec::new(), Vec::new());
    select.having = None;
    select.sort_by = Vec::new();
}

fn is_emptied(query: &Query) -> bool {
    let SetExpr::Select(select) = query.body.as_ref() else {
        return false;
    };
    let is_false = matches!(
        &select.selection,
        Some(Expr::Value(value)) if value.value == Value::Boolean(false)
    );
    is_false && select.from.is_empty()
}

/// Returns the name that PostgreSQL would give the column.
fn name_of(expr: &Expr, index: usize) -> String {
    match expr {
        Expr::Identifier(name) => name.value.clone(),
        Expr::CompoundIdentifier(names) => {
            names.last().map_or_else(String::new, |name| name.value.clone())
        }
        Expr::Cast { expr, .. } | Expr::Nested(expr) => name_of(expr, index),
        Expr::Function(function) => {
            let name = function.name.to_string().to_lowercase();
            name.rsplit('.').next().unwrap_or_default().to_string()
        }
        _ => unnamed(index),
    }
}

/// Returns a unique name for a column that clients do not access by name.
fn unnamed(index: usize) -> String {
    format!("?column{index}?")
}

/// Simplifies a subquery expression. Returns its replacement, if it needs one.
fn value_of(expr: &mut Expr) -> Option<Expr> {
    match expr {
        Expr::Subquery(query) if is_emptied(query) => Some(null()),
        Expr::Exists { subquery, negated } if is_emptied(subquery) => {
            Some(Expr::Value(Value::Boolean(*negated).into()))
        }
        Expr::InSubquery { subquery, negated, .. } if is_emptied(subquery) => {
            Some(Expr::Value(Value::Boolean(*negated).into()))
        }
        Expr::Function(function) if function.name.to_string().eq_ignore_ascii_case("array") => {
            let FunctionArguments::Subquery(query) = &mut function.args else {
                return None;
            };
            is_emptied(query).then(null)
        }
        // An emptied `ARRAY(…)` is an untyped null, which the list functions do not accept.
        Expr::Function(_) => {
            let is_empty = **arguments(expr, "array_to_string")?.first()? == null();
            is_empty.then(|| Expr::value(Value::SingleQuotedString(String::new())))
        }
        _ => None,
    }
}

fn null() -> Expr {
    Expr::Value(Value::Null.into())
}
