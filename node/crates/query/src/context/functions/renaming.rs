//! Gives every table and column in a body a name that no argument can have.
//!
//! Without that, the argument of `f(id)` would mean the body's own `id` here:
//!
//! ```text
//! SELECT name FROM users WHERE id = wanted
//! SELECT "name#0" FROM (SELECT id AS "id#0", name AS "name#0" FROM public.users) AS "users#0"
//!     WHERE "id#0" = $1
//! ```
//!
//! All names change alike, so each still refers to what it did. As in PostgreSQL, a column hides a
//! parameter of its name.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use alluvium_core::meta::split_table_name;
use alluvium_core::schema::HIDDEN_COLUMNS;
use alluvium_formats::sql::dialect::Sql;
use alluvium_sql::error::SqlError;
use alluvium_sql::names::{folded, folded_parts};
use alluvium_sql::parser::function::{Function, Returns};
use alluvium_sql::parser::name::written_name;
use alluvium_sql::walk::{Edit, Walk};
use datafusion::sql::sqlparser::ast::{
    Expr, Ident, JoinConstraint, JoinOperator, ObjectName, Query, Select, SelectItem,
    SelectItemQualifiedWildcardKind, TableAlias, TableAliasColumnDef, TableFactor, TableWithJoins,
    Value, Visitor, VisitorMut,
};
use datafusion::sql::sqlparser::parser::Parser;

use crate::catalog::table_names::{for_each_table, ident};
use crate::context::Context;
use crate::foreign;

/// Renames the body of a function, and writes its parameters as `$1`, `$2`, ….
pub(super) fn rename(
    context: &Context,
    body: &mut Query,
    function: &Function,
    depth: usize,
) -> Result<(), SqlError> {
    let path = context.search_path();
    let mut names = Names::default();
    for_each_table(body, &mut |mut used| {
        let table = path.find(&written_name(&folded_parts(used.name))?)?;
        names.columns.extend(columns_of(context, &table)?);
        used.refer_to(&table);
        Ok(())
    })?;
    let _ = body.walk(&mut names);
    let mut renaming =
        Renaming { context, function, names, depth, words: function.body.to_lowercase() };
    body.edit(&mut renaming).break_value().map_or(Ok(()), Err)
}

/// Returns the names of the columns of a stream, view or foreign table.
pub(super) fn columns_of(context: &Context, table: &str) -> Result<Vec<String>, SqlError> {
    if let Some(stream) = context.readable(table)? {
        return Ok(stream
            .definition
            .schema
            .own_columns()
            .iter()
            .map(|column| column.name.clone())
            .collect());
    }
    if let Some(table) = foreign::table(&context.host.foreign(), table) {
        return Ok(table.columns.iter().map(|column| column.name.clone()).collect());
    }
    if !context.is_present(table) {
        return Err(SqlError::unknown_stream(table, std::iter::empty()));
    }
    Ok(context
        .compiled_view(table)?
        .schema
        .fields()
        .iter()
        .map(|field| field.name().clone())
        .collect())
}

/// The names that the `FROM` clauses of a body define.
#[derive(Default)]
struct Names {
    tables: BTreeSet<String>,
    columns: BTreeSet<String>,
    has_wildcard: bool,
    /// True if the body names a column `value`, as the elements of a JSON array are called.
    has_value: bool,
}

impl Names {
    fn add(&mut self, alias: Option<&TableAlias>, query: Option<&Query>) {
        self.tables.extend(alias.map(|alias| folded(&alias.name)));
        self.columns.extend(
            alias.iter().flat_map(|alias| &alias.columns).map(|column| folded(&column.name)),
        );
        for item in query
            .and_then(|query| query.body.as_select())
            .iter()
            .flat_map(|select| &select.projection)
        {
            if let SelectItem::ExprWithAlias { alias, .. } = item {
                self.columns.insert(folded(alias));
            }
        }
    }
}

impl Visitor for Names {
    type Break = ();

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<()> {
        for cte in query.with.iter().flat_map(|with| &with.cte_tables) {
            self.add(Some(&cte.alias), Some(&cte.query));
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<()> {
        self.has_wildcard |= select.projection.iter().any(|item| {
            matches!(item, SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..))
        });
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        self.has_value |= match expr {
            Expr::Identifier(name) => folded(name) == "value",
            Expr::CompoundIdentifier(path) => {
                path.last().is_some_and(|name| folded(name) == "value")
            }
            _ => false,
        };
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &TableFactor) -> ControlFlow<()> {
        // The only column of a function has the name of its table.
        if let TableFactor::Table { alias: Some(alias), args: Some(_), .. }
        | TableFactor::Function { alias: Some(alias), .. }
        | TableFactor::UNNEST { alias: Some(alias), .. } = factor
            && alias.columns.is_empty()
        {
            self.columns.insert(folded(&alias.name));
        }
        match factor {
            TableFactor::Table { name, alias: None, .. } => {
                self.tables.extend(folded_parts(name).pop())
            }
            TableFactor::Derived { alias, subquery, .. } => {
                self.add(alias.as_ref(), Some(subquery))
            }
            TableFactor::Table { alias, .. }
            | TableFactor::Function { alias, .. }
            | TableFactor::UNNEST { alias, .. }
            | TableFactor::NestedJoin { alias, .. } => self.add(alias.as_ref(), None),
            _ => {}
        }
        ControlFlow::Continue(())
    }
}

struct Renaming<'a> {
    context: &'a Context,
    function: &'a Function,
    names: Names,
    depth: usize,
    /// The text of the body in lower case.
    words: String,
}

impl Renaming<'_> {
    fn own(&self, name: &str) -> Ident {
        Ident::with_quote('"', format!("{name}#{}", self.depth))
    }

    fn rename(&self, name: &mut Ident) {
        *name = self.own(&folded(name));
    }

    fn rename_last(&self, name: &mut ObjectName) {
        *name = vec![self.own(&folded_parts(name).pop().unwrap_or_default())].into();
    }

    fn rename_alias(&self, alias: &mut TableAlias) {
        self.rename(&mut alias.name);
        alias.columns.iter_mut().for_each(|column| self.rename(&mut column.name));
    }

    fn mentions(&self, name: &str) -> bool {
        self.words.contains(&name.to_lowercase())
    }

    fn parameter(&self, name: &str) -> Option<Expr> {
        let index = self
            .function
            .parameters
            .iter()
            .position(|parameter| parameter.name.as_deref() == Some(name))?;
        Some(Expr::Nested(Box::new(Expr::value(Value::Placeholder(format!("${}", index + 1))))))
    }

    /// Returns the replacement of a name in an expression.
    fn reference(&self, path: &[Ident]) -> Result<Expr, SqlError> {
        let first = folded(&path[0]);
        let is_table = self.names.tables.contains(&first);
        let parameter = match path {
            [_] if !self.names.columns.contains(&first) => self.parameter(&first),
            [_, name] if !is_table && first == split_table_name(&self.function.name).1 => {
                self.parameter(&folded(name))
            }
            _ => None,
        };
        if let Some(parameter) = parameter {
            return Ok(parameter);
        }
        if let [name] = path {
            // The fields of a whole row would show their new names.
            if is_table && !self.names.columns.contains(&first) {
                return Err(SqlError::unsupported(format!(
                    "a function cannot use the whole row \"{first}\": use json_build_object"
                )));
            }
            let is_keyword =
                name.quote_style.is_none() && ["current_role", "current_schema"].contains(&&*first);
            return Ok(Expr::Identifier(if is_keyword { name.clone() } else { self.own(&first) }));
        }
        // Any further parts are fields of a struct.
        let mut path = path.to_vec();
        path.iter_mut().take(if is_table { 2 } else { 1 }).for_each(|name| self.rename(name));
        Ok(Expr::CompoundIdentifier(path))
    }

    fn rename_using(&self, table: &mut TableWithJoins) {
        use JoinOperator::{FullOuter, Inner, Join, Left, LeftOuter, Right, RightOuter};
        for join in &mut table.joins {
            if let Join(on) | Inner(on) | Left(on) | LeftOuter(on) | Right(on) | RightOuter(on)
            | FullOuter(on) = &mut join.join_operator
                && let JoinConstraint::Using(names) = on
            {
                names.iter_mut().for_each(|name| self.rename_last(name));
            }
        }
    }

    /// Returns the query that renames the columns of a table. It omits those that the body cannot
    /// read, so that a view does not depend on them.
    fn renamed_table(&self, name: &ObjectName, alias: &TableAlias) -> Result<Box<Query>, SqlError> {
        let mut columns = columns_of(
            self.context,
            &self.context.search_path().find(&written_name(&folded_parts(name))?)?,
        )?;
        let reads_all =
            self.names.has_wildcard || self.mentions("natural") || !alias.columns.is_empty();
        if !reads_all && columns.iter().any(|column| self.mentions(column)) {
            columns.retain(|column| self.mentions(column));
        }
        let words = Vec::from_iter(
            self.words.split(|letter: char| !letter.is_alphanumeric() && letter != '_'),
        );
        columns.extend(
            HIDDEN_COLUMNS.into_iter().filter(|hidden| words.contains(hidden)).map(String::from),
        );
        let items = Vec::from_iter(
            columns.iter().map(|column| format!("{} AS {}", ident(column), self.own(column))),
        );
        Ok(Parser::new(&Sql)
            .try_with_sql(&format!("SELECT {} FROM {name}", items.join(", ")))?
            .parse_query()?)
    }

    /// Names the columns of a function in `FROM`, which would otherwise keep their own names.
    fn name_results(&self, function: &str, alias: &mut TableAlias) -> Result<(), SqlError> {
        let path = self.context.search_path();
        let names = match self
            .context
            .functions(&path.function(function))?
            .pop()
            .map(|called| called.returns)
        {
            Some(Returns::Table(columns)) => columns.into_iter().map(|(name, _)| name).collect(),
            Some(Returns::RowsOf(table)) => columns_of(self.context, &path.find(&table)?)?,
            None if function.contains("array_elements") && self.names.has_value => {
                vec!["value".into()]
            }
            _ => vec![folded(&alias.name)],
        };
        let unnamed = names.iter().skip(alias.columns.len());
        alias
            .columns
            .extend(unnamed.map(|name| TableAliasColumnDef { name: ident(name), data_type: None }));
        Ok(())
    }

    fn table(&self, factor: &mut TableFactor) -> Result<(), SqlError> {
        let named = |name: &str| TableAlias {
            explicit: true,
            name: ident(split_table_name(name).1),
            columns: Vec::new(),
            at: None,
        };
        let alias = match factor {
            TableFactor::Table { name, alias, args: None, sample, .. } if 1 < name.0.len() => {
                let mut alias =
                    alias.take().unwrap_or_else(|| named(&folded_parts(name).join(".")));
                let subquery = self.renamed_table(name, &alias)?;
                self.rename_alias(&mut alias);
                *factor = TableFactor::Derived {
                    lateral: false,
                    subquery,
                    alias: Some(alias),
                    sample: sample.take(),
                };
                return Ok(());
            }
            TableFactor::Table { name, alias, args: None, .. } => {
                self.rename_last(name);
                alias
            }
            TableFactor::Table { name, alias, .. } | TableFactor::Function { name, alias, .. } => {
                let name = folded_parts(name).join(".");
                self.name_results(&name, alias.get_or_insert_with(|| named(&name)))?;
                alias
            }
            TableFactor::UNNEST { alias, .. } => {
                self.name_results("unnest", alias.get_or_insert_with(|| named("unnest")))?;
                alias
            }
            TableFactor::NestedJoin { table_with_joins, alias } => {
                self.rename_using(table_with_joins);
                alias
            }
            TableFactor::Derived { alias, .. } => alias,
            _ => return Ok(()),
        };
        if let Some(alias) = alias {
            self.rename_alias(alias);
        }
        Ok(())
    }
}

impl VisitorMut for Renaming<'_> {
    type Break = SqlError;

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<SqlError> {
        query
            .with
            .iter_mut()
            .flat_map(|with| &mut with.cte_tables)
            .for_each(|cte| self.rename_alias(&mut cte.alias));
        ControlFlow::Continue(())
    }

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<SqlError> {
        for item in &mut select.projection {
            match item {
                SelectItem::ExprWithAlias { alias, .. } => self.rename(alias),
                SelectItem::QualifiedWildcard(
                    SelectItemQualifiedWildcardKind::ObjectName(name),
                    _,
                ) => self.rename_last(name),
                _ => {}
            }
        }
        select.from.iter_mut().for_each(|table| self.rename_using(table));
        ControlFlow::Continue(())
    }

    fn post_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<SqlError> {
        self.table(factor).map_or_else(ControlFlow::Break, ControlFlow::Continue)
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<SqlError> {
        let replacement = match &*expr {
            // This is a marker of the parser.
            Expr::Identifier(name) if name.value.contains('#') => return ControlFlow::Continue(()),
            Expr::Identifier(name) => self.reference(std::slice::from_ref(name)),
            Expr::CompoundIdentifier(path) => self.reference(path),
            _ => return ControlFlow::Continue(()),
        };
        replacement
            .map(|replacement| *expr = replacement)
            .map_or_else(ControlFlow::Break, ControlFlow::Continue)
    }
}
