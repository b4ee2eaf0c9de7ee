//! Checks a locking query, and makes it return the key and version of each row to lock.

use std::sync::Arc;

use alluvium_core::meta::access::{Privilege, RowCommand};
use alluvium_core::stream::Stream;
use alluvium_dialect::original::hidden_columns::{self, last_ident};
use alluvium_formats::columns::OFFSET;
use alluvium_sql::error::{SqlError, SqlState};
use alluvium_sql::names::{TARGET, folded, folded_parts, table_named};
use datafusion::sql::sqlparser::ast::{
    Distinct, Expr, GroupByExpr, Ident, JoinOperator, LimitClause, LockClause, NonBlock,
    ObjectName, Query, Select, SelectItem, SetExpr, TableFactor, TableWithJoins, Value,
};

use crate::catalog::table_names::TableUse;
use crate::context::Context;
use crate::context::row_policy::writes::CHANGEABLE;
use crate::statements::table::returning::is_row_wise;

/// A locking query that is ready to run.
pub(super) struct LockingSelect {
    /// The context in which the query sees only rows that the caller may update.
    pub context: Context,
    /// The query without its limits. Its columns end with the key and version of each target.
    pub query: Box<Query>,
    pub targets: Vec<Target>,
    pub limit: Option<Expr>,
    pub offset: Option<Expr>,
}

/// A table in `FROM` whose rows are locked.
pub(super) struct Target {
    pub table: Arc<Stream>,
    /// `None` if the query waits for locks.
    pub nonblock: Option<NonBlock>,
    /// The name by which the query knows the table.
    known_as: String,
    /// True if the query reads the table as [`CHANGEABLE`].
    is_restricted: bool,
    /// The columns of the key, and then the version.
    pub columns: Vec<Expr>,
}

impl LockingSelect {
    pub fn new(context: &Context, mut query: Box<Query>) -> Result<LockingSelect, SqlError> {
        let clauses = std::mem::take(&mut query.locks);
        let (limit, offset) = take_limits(&mut query)?;
        let ctes = query.with.iter().flat_map(|with| &with.cte_tables);
        let ctes = ctes.map(|cte| folded(&cte.alias.name)).collect();
        let SetExpr::Select(select) = query.body.as_mut() else {
            return Err(not_allowed("UNION, INTERSECT, EXCEPT, VALUES or a query in parentheses"));
        };
        check_row_wise(context, select)?;

        let mut search = Search { context: context.clone(), clauses, ctes, targets: Vec::new() };
        select.from.iter_mut().try_for_each(|from| search.visit_joins(from, false))?;
        search.check_complete()?;
        let Search { context, targets, .. } = search;

        for (index, column) in targets.iter().flat_map(|target| &target.columns).enumerate() {
            let alias = Ident::with_quote('"', format!("lock#{index}"));
            select.projection.push(SelectItem::ExprWithAlias { expr: column.clone(), alias });
        }
        hidden_columns::rewrite_query(&mut query, &|name| *name == changeable())?;
        Ok(LockingSelect { context, query, targets, limit, offset })
    }

    /// Fails if a policy has changed, so that the query sees rows that the caller may not update.
    pub fn check_policies(&self) -> Result<(), SqlError> {
        let rights = self.context.rights();
        for target in self.targets.iter().filter(|target| !target.is_restricted) {
            let table = &target.table.definition.name;
            if rights.existing_rows(table, RowCommand::Update) != rights.rows(table) {
                let reason = format!(
                    "the policies of table \"{table}\" changed during the statement; try again"
                );
                return Err(
                    SqlError::unavailable(reason).with_state(SqlState::SerializationFailure)
                );
            }
        }
        Ok(())
    }
}

/// The search for the targets in a `FROM` clause.
struct Search {
    context: Context,
    clauses: Vec<LockClause>,
    ctes: Vec<String>,
    targets: Vec<Target>,
}

impl Search {
    fn visit_joins(
        &mut self,
        from: &mut TableWithJoins,
        is_nullable: bool,
    ) -> Result<(), SqlError> {
        use JoinOperator::{AsOf, FullOuter, Left, LeftOuter, Right, RightOuter};

        // A right join makes all tables before it nullable.
        let last_right = from.joins.iter().rposition(|join| {
            matches!(join.join_operator, Right(_) | RightOuter(_) | FullOuter(_))
        });
        self.visit_table(&mut from.relation, is_nullable || last_right.is_some())?;
        for (index, join) in from.joins.iter_mut().enumerate() {
            let is_left =
                matches!(join.join_operator, Left(_) | LeftOuter(_) | FullOuter(_) | AsOf { .. });
            let precedes_right = last_right.is_some_and(|last| index < last);
            self.visit_table(&mut join.relation, is_nullable || is_left || precedes_right)?;
        }
        Ok(())
    }

    fn visit_table(&mut self, factor: &mut TableFactor, is_nullable: bool) -> Result<(), SqlError> {
        let locks_all = self.clauses.iter().any(|clause| clause.of.is_none());
        match factor {
            TableFactor::Table { name, alias, args: None, .. } => {
                self.add(TableUse { name, alias }, is_nullable)
            }
            TableFactor::NestedJoin { table_with_joins, alias: None } => {
                self.visit_joins(table_with_joins, is_nullable)
            }
            TableFactor::Derived { subquery, .. }
                if matches!(*subquery.body, SetExpr::Values(_)) =>
            {
                Ok(())
            }
            TableFactor::Derived { .. } | TableFactor::NestedJoin { .. } if locks_all => {
                Err(SqlError::unsupported(
                    "FOR UPDATE does not reach into a subquery in FROM: write it in the subquery, \
                     or name the other tables with FOR UPDATE OF",
                ))
            }
            _ => Ok(()),
        }
    }

    /// Adds a target if the name is that of a table, and a clause applies to it.
    fn add(&mut self, mut used: TableUse<'_>, is_nullable: bool) -> Result<(), SqlError> {
        let alias = used.alias.as_ref().map(|alias| &alias.name);
        let known_as = alias.or(last_ident(used.name)).map(folded).unwrap_or_default();
        let clauses = self.clauses.iter().filter(|clause| {
            clause.of.as_ref().is_none_or(|names| folded_parts(names).contains(&known_as))
        });
        // As in PostgreSQL, NOWAIT prevails over SKIP LOCKED, and that over waiting.
        let modes = clauses.map(|clause| clause.nonblock);
        let mode = modes.max_by_key(|mode| (*mode == Some(NonBlock::Nowait), mode.is_some()));
        let Some(nonblock) = mode else { return Ok(()) };
        let Some(table) = self.table(used.name)? else { return Ok(()) };
        if is_nullable {
            return Err(SqlError::unsupported(
                "FOR UPDATE cannot be applied to the nullable side of an outer join: name the \
                 other tables with FOR UPDATE OF",
            ));
        }
        if used.alias.as_ref().is_some_and(|alias| !alias.columns.is_empty()) {
            return Err(not_allowed("a list of column names after a table"));
        }
        let is_restricted = self.restrict(&table.definition.name)?;
        if is_restricted {
            *used.name = changeable();
            used.keep_known_as(&known_as);
        }

        let qualifier =
            if used.alias.is_some() { vec![known_as.clone()] } else { folded_parts(used.name) };
        let all = table.definition.schema.columns();
        let key = table.definition.partition_by.iter().map(|key| all[*key].name.as_str());
        let columns = Vec::from_iter(key.chain([OFFSET]).map(|name| {
            let path = qualifier.iter().map(String::as_str).chain([name]);
            Expr::CompoundIdentifier(path.map(|part| Ident::with_quote('"', part)).collect())
        }));
        self.targets.push(Target { table, nonblock, known_as, is_restricted, columns });
        Ok(())
    }

    /// Returns the table with a name, or `None` for any other relation.
    fn table(&self, name: &ObjectName) -> Result<Option<Arc<Stream>>, SqlError> {
        let context = &self.context;
        let is_cte = matches!(folded_parts(name).as_slice(), [only] if self.ctes.contains(only));
        let Some(name) = table_named(name).filter(|_| !is_cte) else { return Ok(None) };
        if !context.is_present(&name) && context.is_built_in(&name) {
            return Ok(None);
        }
        if let Some(stream) = context.readable(&name)? {
            return Ok(stream.definition.schema.is_table().then_some(stream));
        }
        if context.host.views().contains_key(&name) || context.host.foreign().contains_key(&name) {
            return Ok(None);
        }
        let known = context.host.catalog();
        Err(SqlError::unknown_stream(&name, known.keys().map(String::as_str)))
    }

    /// Checks that the caller may update a table. Returns true if the query must read
    /// [`CHANGEABLE`] instead, because policies allow that for only some of the visible rows.
    fn restrict(&mut self, table: &str) -> Result<bool, SqlError> {
        let rights = self.context.rights();
        rights.on_table(Privilege::Update, table)?;
        if rights.existing_rows(table, RowCommand::Update) == rights.rows(table) {
            return Ok(false);
        }
        let other = self.context.changed.replace((table.to_owned(), RowCommand::Update));
        if other.is_some_and(|(other, _)| other != table) {
            return Err(SqlError::unsupported(
                "one query cannot lock two tables with separate policies for UPDATE: name one of \
                 them with FOR UPDATE OF",
            ));
        }
        Ok(true)
    }

    fn check_complete(&self) -> Result<(), SqlError> {
        let lists = self.clauses.iter().filter_map(|clause| clause.of.as_ref());
        for name in lists.flat_map(folded_parts) {
            if !self.targets.iter().any(|target| target.known_as == name) {
                let reason = format!(
                    "\"{name}\" in FOR UPDATE OF is not a table in FROM: name a table with a \
                     PRIMARY KEY, by its alias if it has one"
                );
                return Err(SqlError::invalid(reason).with_state(SqlState::UndefinedTable));
            }
        }
        if self.targets.is_empty() {
            return Err(SqlError::unsupported(
                "FOR UPDATE needs a table with a PRIMARY KEY in FROM: streams and views have no \
                 rows to lock",
            ));
        }
        Ok(())
    }
}

/// Removes and returns the limit and the offset of a query.
fn take_limits(query: &mut Query) -> Result<(Option<Expr>, Option<Expr>), SqlError> {
    let (mut limit, offset) = match query.limit_clause.take() {
        None => (None, None),
        Some(LimitClause::LimitOffset { limit, offset, limit_by }) if limit_by.is_empty() => {
            (limit, offset.map(|offset| offset.value))
        }
        Some(_) => return Err(not_allowed("this form of LIMIT")),
    };
    if let Some(fetch) = query.fetch.take() {
        if fetch.with_ties || fetch.percent || limit.is_some() {
            return Err(not_allowed("this form of FETCH"));
        }
        limit = fetch.quantity.or_else(|| Some(Expr::value(Value::Number("1".into(), false))));
    }
    Ok((limit, offset))
}

/// Checks that each row of the result comes from one row of each table.
fn check_row_wise(context: &Context, select: &Select) -> Result<(), SqlError> {
    if matches!(select.distinct, Some(Distinct::Distinct | Distinct::On(_))) {
        return Err(not_allowed("DISTINCT"));
    }
    let has_no_keys =
        matches!(&select.group_by, GroupByExpr::Expressions(keys, _) if keys.is_empty());
    if !has_no_keys || select.having.is_some() {
        return Err(not_allowed("GROUP BY or HAVING"));
    }
    if select.qualify.is_some() || !is_row_wise(&select.projection, &context.base) {
        return Err(not_allowed("aggregate or window functions"));
    }
    Ok(())
}

fn not_allowed(what: &str) -> SqlError {
    SqlError::unsupported(format!(
        "FOR UPDATE is not allowed with {what}: lock the rows in a subquery"
    ))
}

fn changeable() -> ObjectName {
    ObjectName::from(vec![Ident::new(TARGET), Ident::with_quote('"', CHANGEABLE)])
}
