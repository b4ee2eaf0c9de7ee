//! `USING` and `NATURAL` joins.
//!
//! Such a join has one column for each pair of keys. It comes first in `*`, and holds the key of
//! whichever side is present. DataFusion picks either side's column instead. This module writes the
//! join with `ON`, and spells out `*` and each unqualified use of a merged column.

mod completion;
mod outer_columns;
mod scope;
mod select_list;

use std::ops::ControlFlow;

use alluvium_core::schema::HIDDEN_COLUMNS;
use alluvium_sql::names::folded;
use alluvium_sql::walk::Edit;
use datafusion::common::{DataFusionError, Result};
use datafusion::execution::SessionState;
use datafusion::sql::planner::object_name_to_table_reference;
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, Distinct, Expr, Ident, Join, JoinConstraint, JoinOperator, ObjectName, OrderBy,
    OrderByKind, Query, Select, SelectItem, SetExpr, Statement, TableAlias, TableFactor,
    TableWithJoins, Value, VisitorMut,
};
use futures::FutureExt;

use self::scope::{Names, Scope, Table, first_of};
use super::syntax::{self, Flow, binary, flow, last_name, quoted, refuse, walk};
use super::system_time;

pub use self::completion::PrimaryKeys;
pub(crate) use self::completion::complete;
pub(crate) use self::outer_columns::qualify_outer_columns;

/// Rewrites the `USING` and `NATURAL` joins of a statement.
pub(super) fn rewrite(statement: &mut Statement, state: &SessionState) -> Result<()> {
    if statement.edit(&mut FindUsing).is_continue() {
        return Ok(());
    }
    Resolver::new(state, None).exprs(statement)
}

/// Stops at the first join that merges columns.
struct FindUsing;

impl VisitorMut for FindUsing {
    type Break = ();

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        if select.from.iter_mut().any(merges) {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }
}

/// Returns true if a table has a join with `USING` or a `NATURAL` one.
pub(crate) fn merges(table: &mut TableWithJoins) -> bool {
    let is_nested = |factor: &mut TableFactor| match factor {
        TableFactor::NestedJoin { table_with_joins, .. } => merges(table_with_joins),
        _ => false,
    };
    is_nested(&mut table.relation)
        || table.joins.iter_mut().any(|join| {
            let constraint = syntax::constraint(&mut join.join_operator);
            matches!(constraint, Some(JoinConstraint::Using(_) | JoinConstraint::Natural))
                || is_nested(&mut join.relation)
        })
}

/// Follows the names of columns through a statement. As a visitor, it handles the expressions of
/// one query and descends into their subqueries by itself.
struct Resolver<'a> {
    state: &'a SessionState,
    ctes: Vec<(String, Names)>,
    /// The tables that an expression can see, the nearest last.
    scopes: Vec<Scope>,
    /// The number of queries that the visitor has entered, which are already resolved.
    depth: usize,
    /// The number of tables that were given a name.
    unnamed: usize,
    /// The number of [completions](completion) so far, or `None` if there are to be none.
    completions: Option<usize>,
    /// True if an [outer column](outer_columns) has got a schema.
    has_qualified: bool,
}

impl VisitorMut for Resolver<'_> {
    type Break = DataFusionError;

    fn pre_visit_query(&mut self, query: &mut Query) -> Flow {
        if self.depth == 0 {
            flow(self.query(query).map(drop))?;
        }
        self.depth += 1;
        Flow::Continue(())
    }

    fn post_visit_query(&mut self, _: &mut Query) -> Flow {
        self.depth -= 1;
        Flow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> Flow {
        if let (0, Expr::CompoundIdentifier(path)) = (self.depth, &mut *expr) {
            self.qualify(path);
        }
        let (0, Expr::Identifier(name)) = (self.depth, &*expr) else { return Flow::Continue(()) };
        let name = folded(name);
        match self.scopes.iter().rev().find_map(|scope| scope.find(&name).transpose()) {
            Some(Ok(Some(value))) => *expr = value,
            Some(Err(error)) => return Flow::Break(error),
            Some(Ok(None)) => {}
            None => self.complete_row(expr, &name),
        }
        Flow::Continue(())
    }
}

impl Resolver<'_> {
    fn new(state: &SessionState, completions: Option<usize>) -> Resolver<'_> {
        Resolver {
            state,
            ctes: Vec::new(),
            scopes: Vec::new(),
            depth: 0,
            unnamed: 0,
            completions,
            has_qualified: false,
        }
    }

    fn exprs(&mut self, tree: &mut impl Edit) -> Result<()> {
        walk(tree, self)
    }

    /// Runs a step that can see the columns of `scope`.
    fn within<T>(&mut self, scope: &mut Scope, step: impl FnOnce(&mut Self) -> T) -> T {
        self.scopes.push(std::mem::take(scope));
        let result = step(self);
        *scope = self.scopes.pop().unwrap_or_default();
        result
    }

    fn query(&mut self, query: &mut Query) -> Result<Names> {
        let outer_ctes = self.ctes.len();
        let is_recursive = query.with.as_ref().is_some_and(|with| with.recursive);
        for cte in query.with.iter_mut().flat_map(|with| &mut with.cte_tables) {
            let (name, index) = (folded(&cte.alias.name), self.ctes.len());
            if is_recursive {
                let first = first_select(&cte.query.body).map(|select| &select.projection[..]);
                let names = select_list::names(first.unwrap_or_default(), &Scope::default());
                self.ctes.push((name.clone(), renamed(names, Some(&cte.alias))));
            }
            let names = self.query(&mut cte.query)?;
            self.ctes.truncate(index);
            self.ctes.push((name, renamed(names, Some(&cte.alias))));
        }
        let names = self.body(&mut query.body, query.order_by.as_mut())?;
        self.exprs(&mut query.limit_clause)?;
        if let Some(count) = &mut self.completions {
            *count += usize::from(completion::sort_after_unnest(query));
        }
        self.ctes.truncate(outer_ctes);
        Ok(names)
    }

    fn body(&mut self, body: &mut SetExpr, order: Option<&mut OrderBy>) -> Result<Names> {
        match body {
            SetExpr::Select(select) => self.select(select, order),
            SetExpr::Query(query) => self.query(query),
            SetExpr::SetOperation { .. } => {
                // A chain of operations is as deep as it is long.
                let mut first = body;
                while let SetExpr::SetOperation { left, right, .. } = first {
                    self.body(right, None)?;
                    first = left;
                }
                self.body(first, None)
            }
            SetExpr::Values(values) => {
                self.exprs(values)?;
                let width = values.rows.first().map_or(0, |row| row.len());
                Ok((1..=width).map(|number| Some(format!("column{number}"))).collect())
            }
            _ => Ok(vec![None]),
        }
    }

    fn select(&mut self, select: &mut Select, mut order: Option<&mut OrderBy>) -> Result<Names> {
        let needs_names = select.from.iter_mut().any(merges);
        let mut scope = Scope::default();
        for table in &mut select.from {
            let joined = self.joined(table, &mut scope, needs_names)?;
            scope.append(joined);
        }
        if scope.has_using {
            select_list::expand(&mut select.projection, &scope)?;
        }
        self.within(&mut scope, |this| {
            this.exprs(&mut select.projection)?;
            this.exprs(&mut select.selection)?;
            this.exprs(&mut select.group_by)?;
            this.exprs(&mut select.having)?;
            this.exprs(&mut select.qualify)?;
            if let Some(Distinct::On(keys)) = &mut select.distinct {
                keys.iter_mut().try_for_each(|key| this.sort_key(key, &select.projection))?;
            }
            if let Some(OrderBy { kind: OrderByKind::Expressions(keys), .. }) = &mut order {
                keys.iter_mut()
                    .try_for_each(|key| this.sort_key(&mut key.expr, &select.projection))?;
            }
            Ok::<_, DataFusionError>(())
        })?;
        self.complete_select(select, order.as_deref(), &scope);
        Ok(select_list::names(&select.projection, &scope))
    }

    /// Resolves a key of `ORDER BY` or `DISTINCT ON`, where a name means a result column first.
    fn sort_key(&mut self, key: &mut Expr, items: &[SelectItem]) -> Result<()> {
        if let Expr::Identifier(name) = &*key {
            let name = Some(folded(name));
            match items.iter().find(|item| select_list::name(item) == name) {
                Some(SelectItem::UnnamedExpr(column)) => *key = column.clone(),
                Some(_) => return Ok(()),
                None => {}
            }
        }
        self.exprs(key)
    }

    /// Resolves a table and its joins. `before` has the tables that a lateral one can see too.
    fn joined(
        &mut self,
        table: &mut TableWithJoins,
        before: &mut Scope,
        needs_names: bool,
    ) -> Result<Scope> {
        let mut left = self.factor(&mut table.relation, before, needs_names)?;
        for join in &mut table.joins {
            let mut visible = before.clone();
            visible.append(left.clone());
            let right = self.factor(&mut join.relation, &mut visible, needs_names)?;
            left = self.join(left, right, join)?;
        }
        Ok(left)
    }

    fn join(&mut self, mut left: Scope, mut right: Scope, join: &mut Join) -> Result<Scope> {
        use JoinOperator::{
            FullOuter, LeftAnti, LeftSemi, Right, RightAnti, RightOuter, RightSemi,
        };
        let operator = &mut join.join_operator;
        let shows_left = !matches!(operator, RightSemi(_) | RightAnti(_));
        let shows_right = !matches!(operator, LeftSemi(_) | LeftAnti(_));
        let prefers_right = !shows_left || matches!(operator, Right(_) | RightOuter(_));
        let is_full = matches!(operator, FullOuter(_));
        if is_full || prefers_right {
            left.set_optional();
        }
        if is_full || matches!(operator, JoinOperator::Left(_) | JoinOperator::LeftOuter(_)) {
            right.set_optional();
        }
        let mut joined = Scope::default();
        if let Some(constraint) = syntax::constraint(operator) {
            let marker = system_time::take_marker(constraint);
            if let JoinConstraint::On(condition) = constraint {
                let mut both = left.clone();
                both.append(right.clone());
                self.within(&mut both, |this| this.exprs(condition))?;
            } else if let Some(keys) = keys(constraint, &left, &right)? {
                let mut terms = Vec::from_iter(marker);
                for key in keys {
                    let (lefts, rights) = (left.take(&key, "left")?, right.take(&key, "right")?);
                    terms.push(binary(
                        first_of(lefts.clone()),
                        BinaryOperator::Eq,
                        first_of(rights.clone()),
                    ));
                    let values = match (is_full, prefers_right) {
                        (true, _) => [lefts, rights].concat(),
                        (false, true) => rights,
                        (false, false) => lefts,
                    };
                    joined.merge(key, values);
                }
                let all = syntax::balanced(terms, |a, b| binary(a, BinaryOperator::And, b));
                *constraint = JoinConstraint::On(all.unwrap_or(Expr::value(Value::Boolean(true))));
                joined.has_using = true;
            }
        }
        for (side, is_shown) in [(left, shows_left), (right, shows_right)] {
            if is_shown {
                joined.append(side);
            }
        }
        Ok(joined)
    }

    fn factor(
        &mut self,
        factor: &mut TableFactor,
        before: &mut Scope,
        needs_names: bool,
    ) -> Result<Scope> {
        let mut is_stream = false;
        let (names, alias, name) = match factor {
            TableFactor::NestedJoin { table_with_joins, alias: None } => {
                return self.joined(table_with_joins, before, needs_names);
            }
            TableFactor::NestedJoin { table_with_joins, alias: Some(alias) } => {
                let all = vec![SelectItem::Wildcard(Default::default())];
                let query = syntax::select(all, Some(TableWithJoins::clone(table_with_joins)));
                *factor = syntax::derived(query, alias.clone(), false);
                return self.factor(factor, before, needs_names);
            }
            TableFactor::Derived { lateral: true, subquery, alias, .. } => {
                (self.within(before, |this| this.query(subquery))?, alias, None)
            }
            TableFactor::Derived { subquery, alias, .. } => (self.query(subquery)?, alias, None),
            TableFactor::Table { name, alias, args: None, .. } => {
                let names;
                (names, is_stream) = self.table(name).unwrap_or((vec![None], false));
                (names, alias, Some(name))
            }
            TableFactor::Table { alias, .. } | TableFactor::Function { alias, .. } => {
                (vec![Some("value".to_owned())], alias, None)
            }
            TableFactor::UNNEST { alias, .. } => (vec![None], alias, None),
            _ => return Ok(Scope::default()),
        };
        if needs_names && alias.is_none() && name.is_none() {
            self.unnamed += 1;
            *alias = Some(syntax::alias(quoted(&format!("table#{}", self.unnamed)), Vec::new()));
        }
        let key =
            name.as_deref().map(|name| self.primary_key(name, alias.as_ref())).unwrap_or_default();
        let qualifier: Vec<Ident> = match (&*alias, name) {
            (Some(alias), _) => vec![alias.name.clone()],
            (None, Some(name)) => {
                name.0.iter().filter_map(|part| part.as_ident()).cloned().collect()
            }
            (None, None) => Vec::new(),
        };
        let names = renamed(names, alias.as_ref());
        Ok(Scope::of(Table {
            qualifier,
            names,
            is_stream,
            merged: Vec::new(),
            key,
            is_optional: false,
        }))
    }

    /// Returns the columns of a CTE or a table, and whether they include a stream's hidden ones.
    fn table(&self, name: &ObjectName) -> Option<(Names, bool)> {
        let last = last_name(name);
        if let Some((_, names)) =
            self.ctes.iter().rfind(|(cte, _)| name.0.len() == 1 && *cte == last)
        {
            return Some((names.clone(), false));
        }
        let reference = object_name_to_table_reference(name.clone(), true).ok()?;
        let tables = self.state.schema_for_ref(reference.clone()).ok()?;
        // The tables of a statement are in memory.
        let table = tables.table(reference.table()).now_or_never()?.ok()??;
        let schema = table.schema();
        let is_stream = table.get_table_definition().is_none()
            && HIDDEN_COLUMNS.iter().all(|hidden| schema.index_of(hidden).is_ok());
        Some((schema.fields().iter().map(|field| Some(field.name().clone())).collect(), is_stream))
    }
}

/// Returns the columns that a join merges, if it is of that kind.
fn keys(constraint: &JoinConstraint, left: &Scope, right: &Scope) -> Result<Option<Vec<String>>> {
    match constraint {
        JoinConstraint::Using(names) => Ok(Some(names.iter().map(last_name).collect())),
        JoinConstraint::Natural => {
            let (left, right) = (left.names(), right.names());
            refuse(&[(
                left.contains(&None) && right.contains(&None),
                "NATURAL JOIN of two tables with unnamed columns",
                "name them with AS",
            )])?;
            Ok(Some(left.into_iter().filter(|name| right.contains(name)).flatten().collect()))
        }
        JoinConstraint::On(_) | JoinConstraint::None => Ok(None),
    }
}

/// Applies the column names of an alias.
fn renamed(names: Names, alias: Option<&TableAlias>) -> Names {
    let given = alias.map_or(&[][..], |alias| &alias.columns);
    let rest = names.into_iter().skip(given.len());
    given.iter().map(|column| Some(folded(&column.name))).chain(rest).collect()
}

fn first_select(mut body: &SetExpr) -> Option<&Select> {
    loop {
        body = match body {
            SetExpr::SetOperation { left, .. } => left,
            SetExpr::Query(query) => &query.body,
            other => return other.as_select(),
        };
    }
}
