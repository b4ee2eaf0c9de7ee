//! Spells out what PostgreSQL understands and the planner has refused:
//!
//! - the name of a table as a value, which is its whole row;
//! - a column beside a `GROUP BY` of its table's primary key;
//! - an alias with the name of a column, beside `unnest`;
//! - a sort key that is not selected, beside `unnest`.
//!
//! A statement that the planner accepts is never changed, so stored views keep their plans.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use alluvium_core::stream::StreamCatalog;
use alluvium_sql::names::{folded, table_named};
use alluvium_sql::walk::Walk;
use datafusion::execution::SessionState;
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, ExceptSelectItem, Expr, GroupByExpr, ObjectName, OrderBy, OrderByExpr,
    OrderByKind, Query, Select, SelectItem, SetExpr, Statement, TableAlias, TableFactor,
    TableWithJoins, Value, Visitor, WildcardAdditionalOptions, WindowSpec, WindowType,
};

use super::Resolver;
use super::scope::{Scope, Table};
use crate::relations::result_columns::resolved;
use crate::relations::syntax::{
    self, arguments_of, balanced, bare, binary, call, case, last_name, quoted, take,
};

/// The most whole rows in a statement. Each is a copy of the names of all its columns.
const COMPLETIONS_MAX: usize = 100;

/// The tables whose keys a statement may rely on, as an extension of its session's configuration.
#[derive(Debug)]
pub struct PrimaryKeys(pub StreamCatalog);

/// Completes a statement. Returns true if it has changed.
pub(crate) fn complete(statement: &mut Statement, state: &SessionState) -> bool {
    let mut resolver = Resolver::new(state, Some(0));
    resolver.exprs(statement).is_ok() && (resolver.completions != Some(0) || resolver.has_qualified)
}

impl Resolver<'_> {
    pub(super) fn primary_key(&self, name: &ObjectName, alias: Option<&TableAlias>) -> Vec<String> {
        let is_cte = name.0.len() == 1 && self.ctes.iter().any(|(cte, _)| *cte == last_name(name));
        let tables = self.state.config().get_extension::<PrimaryKeys>().filter(|_| !is_cte);
        let table = tables.and_then(|tables| tables.0.get(&table_named(name)?).cloned());
        let Some(table) = table.filter(|table| table.definition.schema.is_table()) else {
            return Vec::new();
        };
        let name_of = |index: &usize| match alias.and_then(|alias| alias.columns.get(*index)) {
            Some(column) => folded(&column.name),
            None => table.definition.schema.columns()[*index].name.clone(),
        };
        table.definition.partition_by.iter().map(name_of).collect()
    }

    /// Replaces a name that no column has by the row of the table that has it.
    pub(super) fn complete_row(&mut self, expr: &mut Expr, name: &str) {
        let Some(count) = self.completions.as_mut().filter(|count| **count < COMPLETIONS_MAX)
        else {
            return;
        };
        let table =
            self.scopes.iter().rev().flat_map(Scope::tables).find(|table| table.is_named(name));
        let Some(table) = table.filter(|table| !table.names.contains(&None)) else { return };
        let fields = table.shown().flat_map(|name| {
            [Expr::value(Value::SingleQuotedString(name.clone())), table.column(name)]
        });
        *expr = call("named_struct", fields.collect());
        *count += 1;

        let tests = table.shown().map(|name| Expr::IsNotNull(Box::new(table.column(name))));
        let exists =
            balanced(tests.collect(), |left, right| binary(left, BinaryOperator::Or, right));
        if let Some(exists) = exists.filter(|_| table.is_optional) {
            *expr = case(vec![(exists, take(expr))]);
        }
    }

    pub(super) fn complete_select(
        &mut self,
        select: &mut Select,
        order: Option<&OrderBy>,
        scope: &Scope,
    ) {
        let Some(count) = &mut self.completions else { return };
        for table in scope.tables().filter(|table| !table.key.is_empty()) {
            *count += usize::from(add_dependent_keys(select, order, table));
        }
        *count += usize::from(compute_after_unnest(&mut select.projection, scope));
    }
}

/// Returns the column of a table that an expression may be.
fn column_of(expr: &Expr, table: &Table) -> Option<String> {
    match bare(expr) {
        Expr::Identifier(name) => Some(folded(name)),
        Expr::CompoundIdentifier(path) => {
            let [qualifier, name] = path.last_chunk()?;
            table.is_named(&folded(qualifier)).then(|| folded(name))
        }
        _ => None,
    }
}

/// If a query is grouped by the key of a table, groups it by the table's other columns that it
/// names, which leaves the groups as they are. Returns true if there are any.
fn add_dependent_keys(select: &mut Select, order: Option<&OrderBy>, table: &Table) -> bool {
    let GroupByExpr::Expressions(keys, _) = &mut select.group_by else { return false };
    let own =
        |key: &Expr| column_of(key, table).filter(|name| table.shown().any(|own| own == name));
    let grouped = keys
        .iter()
        .filter_map(|key| own(key).or_else(|| own(resolved(key, &select.projection).ok()?)));
    let grouped = BTreeSet::from_iter(grouped);
    if !table.key.iter().all(|name| grouped.contains(name)) {
        return false;
    }

    let mut named = BTreeSet::new();
    let mut note = |expr: &Expr| {
        named.extend(column_of(expr, table));
        ControlFlow::<()>::Continue(())
    };
    let _ = select.projection.walk_exprs(&mut note);
    let _ = select.having.walk_exprs(&mut note);
    let _ = order.map(|order| order.walk_exprs(&mut note));
    let names_all = select
        .projection
        .iter()
        .any(|item| matches!(item, SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..)));

    let count = keys.len();
    let missing = table
        .shown()
        .filter(|name| !grouped.contains(*name) && (names_all || named.contains(*name)));
    keys.extend(missing.map(|name| table.column(name)));
    count != keys.len()
}

/// The planner computes the items without `unnest` first, beside the columns that they read, whose
/// names may clash with theirs. A branch that is never taken makes it compute them afterwards.
fn compute_after_unnest(items: &mut [SelectItem], scope: &Scope) -> bool {
    let unnest_in = |item: &SelectItem| item.walk(&mut FindUnnest { depth: 0 }).break_value();
    let Some(unnest) = items.iter().find_map(unnest_in) else { return false };
    let mut is_changed = false;
    for item in items.iter_mut().filter(|item| unnest_in(item).is_none()) {
        if let SelectItem::ExprWithAlias { expr, alias } = item
            && matches!(scope.find(&folded(alias)), Ok(Some(_)))
        {
            let never = (Expr::IsNull(unnest.clone()), Expr::value(Value::Null));
            *expr = case(vec![(Expr::value(Value::Boolean(true)), take(expr)), never]);
            is_changed = true;
        }
    }
    is_changed
}

/// The planner cannot carry a sort key through `unnest`, so a subquery selects the keys too. A last
/// key keeps the elements of an array in order. Returns true if the query has changed.
pub(super) fn sort_after_unnest(query: &mut Query) -> bool {
    let SetExpr::Select(select) = query.body.as_mut() else { return false };
    let Some(OrderBy { kind: OrderByKind::Expressions(keys), .. }) = &mut query.order_by else {
        return false;
    };
    if select.distinct.is_some()
        || select.projection.walk(&mut FindUnnest { depth: 0 }).is_continue()
    {
        return false;
    }
    let mut added = Vec::new();
    for OrderByExpr { expr: key, .. } in keys.iter_mut() {
        let is_selected = select.projection.iter().any(|item| match (item, &*key) {
            (SelectItem::ExprWithAlias { alias, .. }, Expr::Identifier(name)) => {
                folded(alias) == folded(name)
            }
            (
                SelectItem::UnnamedExpr(column),
                Expr::Identifier(_) | Expr::CompoundIdentifier(_),
            ) => column == &*key,
            _ => false,
        });
        if !is_selected && !matches!(key, Expr::Value(_)) {
            let alias = quoted(&format!("sort#{}", added.len()));
            let expr = std::mem::replace(key, Expr::Identifier(alias.clone()));
            added.push(alias.clone());
            select.projection.push(SelectItem::ExprWithAlias { expr, alias });
        }
    }
    if added.is_empty() {
        return false;
    }

    let alias = quoted("sort#element");
    keys.push(OrderByExpr::from(alias.clone()));
    let except = ExceptSelectItem { first_element: alias.clone(), additional_elements: added };
    let mut expr = call("row_number", Vec::new());
    if let Expr::Function(function) = &mut expr {
        let window = WindowSpec {
            window_name: None,
            partition_by: Vec::new(),
            order_by: Vec::new(),
            window_frame: None,
        };
        function.over = Some(WindowType::WindowSpec(window));
    }
    let mut options = WildcardAdditionalOptions::default();
    select_from(
        &mut query.body,
        vec![SelectItem::Wildcard(options.clone()), SelectItem::ExprWithAlias { expr, alias }],
    );
    options.opt_except = Some(except);
    select_from(&mut query.body, vec![SelectItem::Wildcard(options)]);
    true
}

/// Replaces `body` with `SELECT items FROM (body)`.
fn select_from(body: &mut SetExpr, items: Vec<SelectItem>) {
    let mut subquery = Box::new(syntax::select(Vec::new(), None));
    std::mem::swap(subquery.body.as_mut(), body);
    let relation = TableFactor::Derived { lateral: false, subquery, alias: None, sample: None };
    *body = *syntax::select(items, Some(TableWithJoins { relation, joins: Vec::new() })).body;
}

/// Stops at the first `unnest` outside subqueries.
struct FindUnnest {
    depth: usize,
}

impl Visitor for FindUnnest {
    type Break = Box<Expr>;

    fn pre_visit_query(&mut self, _: &Query) -> ControlFlow<Box<Expr>> {
        self.depth += 1;
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &Query) -> ControlFlow<Box<Expr>> {
        self.depth -= 1;
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<Box<Expr>> {
        if self.depth == 0 && arguments_of(expr, "unnest").is_some() {
            return ControlFlow::Break(Box::new(expr.clone()));
        }
        ControlFlow::Continue(())
    }
}
