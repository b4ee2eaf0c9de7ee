//! Rewrites the calls of `pg_catalog` functions that a scalar function alone cannot serve.
//!
//! - `version()` in the select list is named `version`, because clients read it by that name.
//! - A function of the session in `FROM` becomes a subquery.
//! - `generate_subscripts` and `_pg_expandarray` become calls of `unnest`.

use std::ops::ControlFlow;

use alluvium_formats::sql::dialect::Sql;
use datafusion::sql::parser::Statement as Parsed;
use datafusion::sql::sqlparser::ast::{
    Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentList, FunctionArguments, Ident,
    ObjectName, SelectItem, SetExpr, Statement, TableAlias, TableFactor, Value, VisitorMut,
};
use datafusion::sql::sqlparser::parser::Parser;

use super::{pg_columns, pg_empty_tables, pg_oid_casts};
use crate::names::{folded, folded_parts};
use crate::walk::Edit;

/// The functions without arguments that can stand for a table of one row.
const ROW_FUNCTIONS: [&str; 5] =
    ["current_database", "current_schema", "now", "pg_backend_pid", "version"];

/// Applies all rewrites of syntax trees that concern `pg_catalog` to a query.
pub(super) fn rewrite(statement: &mut Parsed) {
    if let Parsed::Explain(explain) = statement {
        return rewrite(&mut explain.statement);
    }
    let Parsed::Statement(statement) = statement else { return };
    let Statement::Query(query) = statement.as_mut() else { return };
    if let SetExpr::Select(select) = query.body.as_mut() {
        for name in ["version", "pg_get_viewdef"] {
            name_first_call(&mut select.projection, name);
        }
        name_lock_call(&mut select.projection);
    }
    if pg_empty_tables::reads_catalog(query) {
        pg_empty_tables::simplify(query);
        pg_columns::rewrite(query);
    }
    pg_oid_casts::rewrite(query);
    let _: ControlFlow<()> = query.edit(&mut Calls);
}

/// Returns true for a function that changes a sequence, a lock or a setting.
#[must_use]
pub fn has_side_effect(function: &str) -> bool {
    ["nextval", "setval", "set_config"].contains(&function) || is_lock_function(function)
}

/// Returns true for a function that takes or frees advisory locks.
#[must_use]
pub fn is_lock_function(function: &str) -> bool {
    ["pg_advisory_", "pg_try_advisory_"].iter().any(|start| function.starts_with(start))
}

struct Calls;

impl VisitorMut for Calls {
    type Break = ();

    fn post_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<()> {
        if let TableFactor::Table { name, alias, args: Some(call), .. } = factor
            && let [function] = folded_parts(name).as_slice()
            && (ROW_FUNCTIONS.contains(&function.as_str()) && call.args.is_empty()
                || has_side_effect(function))
            && let Expr::Subquery(mut subquery) = template("(SELECT f())", &[])
        {
            let name = Ident::with_quote('"', function);
            let own = TableAlias { explicit: true, name, columns: Vec::new(), at: None };
            let alias = alias.take().unwrap_or(own);
            if let SetExpr::Select(select) = subquery.body.as_mut() {
                if let SelectItem::UnnamedExpr(Expr::Function(selected)) = &mut select.projection[0]
                    && let FunctionArguments::List(list) = &mut selected.args
                {
                    selected.name = vec![Ident::new(function)].into();
                    list.args.clone_from(&call.args);
                }
                name_item(&mut select.projection[0], alias.name.clone());
            }
            *factor =
                TableFactor::Derived { lateral: false, subquery, alias: Some(alias), sample: None };
        }
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if let Some(given) = arguments(expr, "generate_subscripts").filter(|given| given.len() == 2)
        {
            *expr = template(&subscripts("$2"), &given);
        } else if let Expr::Function(function) = expr
            && folded_parts(&function.name) == ["information_schema", "_pg_expandarray"]
            && let FunctionArguments::List(list) = &function.args
            && let [FunctionArg::Unnamed(FunctionArgExpr::Expr(array))] = &list.args[..]
            && column_name(array).is_some()
        {
            let pair = format!("named_struct('x', unnest($1), 'n', {})", subscripts("1"));
            *expr = template(&pair, &[array]);
        }
        ControlFlow::Continue(())
    }
}

fn subscripts(dimension: &str) -> String {
    format!("unnest(generate_series(1, array_length($1, {dimension})::BIGINT))::INTEGER")
}

/// Returns an expression of ours, in which `$1`, `$2` and so on stand for `parts`.
pub(super) fn template(sql: &str, parts: &[&Expr]) -> Expr {
    let parsed = Parser::new(&Sql).try_with_sql(sql).and_then(|mut parser| parser.parse_expr());
    let mut expr = parsed.expect("a template has no text of a client");
    let _: ControlFlow<()> = expr.edit_exprs(|node| {
        if let Expr::Value(value) = node
            && let Value::Placeholder(name) = &value.value
            && let Ok(number) = name[1..].parse::<usize>()
        {
            *node = parts[number - 1].clone();
        }
        ControlFlow::Continue(())
    });
    expr
}

/// Returns the name of the column that an expression consists of.
pub(super) fn column_name(expr: &Expr) -> Option<String> {
    match expr {
        Expr::Identifier(name) => Some(folded(name)),
        Expr::CompoundIdentifier(names) => names.last().map(folded),
        _ => None,
    }
}

/// Gives a column an alias, unless it has one.
pub(super) fn name_item(item: &mut SelectItem, alias: Ident) {
    if let SelectItem::UnnamedExpr(expr) = item {
        *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias };
    }
}

/// Returns a call with one argument.
pub fn call(name: &str, argument: Expr) -> Expr {
    let args = vec![FunctionArg::Unnamed(FunctionArgExpr::Expr(argument))];
    let list = FunctionArgumentList { duplicate_treatment: None, args, clauses: Vec::new() };
    Expr::Function(Function {
        name: ObjectName::from(vec![Ident::new(name)]),
        uses_odbc_syntax: false,
        parameters: FunctionArguments::None,
        args: FunctionArguments::List(list),
        filter: None,
        null_treatment: None,
        over: None,
        within_group: Vec::new(),
    })
}

/// Returns the arguments if `expr` calls the function with this name.
pub fn arguments<'a>(expr: &'a Expr, name: &str) -> Option<Vec<&'a Expr>> {
    let Expr::Function(Function { name: called, args: FunctionArguments::List(list), .. }) = expr
    else {
        return None;
    };
    if !matches!(&called.0[..], [part] if part.as_ident().is_some_and(|it| folded(it) == name)) {
        return None;
    }
    let plain = |argument: &'a FunctionArg| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(argument)) => Some(argument),
        _ => None,
    };
    list.args.iter().map(plain).collect()
}

fn name_first_call(items: &mut [SelectItem], name: &str) {
    for item in items {
        if let SelectItem::UnnamedExpr(expr) = item
            && arguments(expr, name).is_some()
        {
            *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias: Ident::new(name) };
            return;
        }
    }
}

/// Names the outcome of a request for an advisory lock after its function.
fn name_lock_call(items: &mut [SelectItem]) {
    if let [SelectItem::UnnamedExpr(Expr::Function(function))] = items
        && let [name] = folded_parts(&function.name).as_slice()
        && is_lock_function(name)
    {
        name_item(&mut items[0], Ident::new(name));
    }
}
