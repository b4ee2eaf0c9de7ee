//! Rewrites the calls of `pg_catalog` functions that a scalar function alone cannot serve.
//!
//! - `version()` in the select list is named `version`, because clients read it by that name.
//! - `pg_get_viewdef` becomes a subquery, because a function cannot see the catalog.

use std::ops::ControlFlow;

use alluvium_formats::sql::dialect::Sql;
use datafusion::sql::parser::Statement as Parsed;
use datafusion::sql::sqlparser::ast::{
    Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentList, FunctionArguments, Ident,
    ObjectName, SelectItem, SetExpr, Statement, Value,
};
use datafusion::sql::sqlparser::parser::Parser;

use crate::names::folded;
use crate::walk::Edit;

const VIEW_DEFINITION: &str = "pg_get_viewdef";

/// Rewrites the calls in a query.
pub(super) fn rewrite(statement: &mut Parsed) {
    let Parsed::Statement(statement) = statement else { return };
    let Statement::Query(query) = statement.as_mut() else { return };
    if let SetExpr::Select(select) = query.body.as_mut() {
        for name in ["version", VIEW_DEFINITION] {
            name_first_call(&mut select.projection, name);
        }
    }
    let _: ControlFlow<()> = query.edit_exprs(|expr| {
        if let Some(subquery) = view_definition(expr) {
            *expr = subquery;
        }
        ControlFlow::Continue(())
    });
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

/// Returns the subquery for a call of `pg_get_viewdef`, which takes a view's OID or its name.
fn view_definition(expr: &Expr) -> Option<Expr> {
    let view = *arguments(expr, VIEW_DEFINITION)?.first()?;
    let is_name = matches!(view, Expr::Value(value)
        if matches!(&value.value, Value::SingleQuotedString(text) if text.parse::<i32>().is_err()));
    let condition = if is_name { "$1 IN (view_name, view_path)" } else { "view_oid = $1::INTEGER" };
    let sql = format!("(SELECT max(view_query) FROM pg_catalog.pg_view_queries WHERE {condition})");
    let mut subquery = Parser::new(&Sql).try_with_sql(&sql).ok()?.parse_expr().ok()?;
    let _ = subquery.edit_exprs(|part| {
        if matches!(part, Expr::Value(value) if matches!(value.value, Value::Placeholder(_))) {
            *part = view.clone();
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    });
    Some(subquery)
}
