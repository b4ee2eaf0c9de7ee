//! The functions that read files.
//!
//! DataFusion plans a table function without waiting for anything, but the columns of files are
//! known only after reading them. A call therefore becomes the name of a table in the schema
//! [`FILES`], which the engine looks up beside the statement's other tables. That name is the
//! call's URL and options as JSON. Columns that its alias declares become the option [`COLUMNS`].

use std::ops::ControlFlow;

use alluvium_core::foreign::Options;
use alluvium_sql::error::SqlError;
use alluvium_sql::names::{FILES, folded, folded_parts};
use alluvium_sql::walk::Edit;
use datafusion::common::TableReference;
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, Expr, FunctionArg, FunctionArgExpr, Ident, ObjectName, TableAlias, TableFactor,
    Value, VisitorMut,
};

use crate::catalog::table_names::TableUse;

/// The option that declares the columns, so that they are not inferred.
pub(crate) const COLUMNS: &str = "columns";

/// The functions, each with the format that it implies.
const FUNCTIONS: [(&str, &str); 3] =
    [("read_parquet", "parquet"), ("read_csv", "csv"), ("read_json", "json")];

/// Returns true for the name of a function that reads files.
pub(crate) fn is_function(name: &str) -> bool {
    FUNCTIONS.iter().any(|(function, _)| function.eq_ignore_ascii_case(name))
}

/// Replaces each call with the name of its table.
pub(crate) fn rewrite(tree: &mut impl Edit) -> Result<(), SqlError> {
    tree.edit(&mut Calls).break_value().map_or(Ok(()), Err)
}

/// Returns the URL and the options of the call that a name stands for.
pub(crate) fn decode(reference: &TableReference) -> Option<(String, Options)> {
    serde_json::from_str(reference.table()).ok().filter(|_| reference.schema() == Some(FILES))
}

struct Calls;

impl VisitorMut for Calls {
    type Break = SqlError;

    fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<SqlError> {
        let TableFactor::Table { name, alias, args, .. } = factor else {
            return ControlFlow::Continue(());
        };
        let called =
            FUNCTIONS.into_iter().find(|(it, _)| args.is_some() && folded_parts(name) == [*it]);
        let Some((function, format)) = called else { return ControlFlow::Continue(()) };
        let columns = match alias.as_mut().map_or(Ok(None), take_columns) {
            Ok(columns) => columns,
            Err(error) => return ControlFlow::Break(error),
        };
        let Some(call) = args.take().and_then(|args| encode(&args.args, format, columns)) else {
            return ControlFlow::Break(SqlError::syntax(format!(
                "{function} takes a URL and named options, all of them constants: \
                 {function}('data/*.{format}', filename => true)"
            )));
        };
        *name = ObjectName::from(vec![Ident::new(FILES), Ident::with_quote('"', call)]);
        TableUse { name, alias }.keep_known_as(function);
        ControlFlow::Continue(())
    }
}

/// Removes the columns of an alias such as `t (a INT, b TEXT)`, and returns their text.
fn take_columns(alias: &mut TableAlias) -> Result<Option<String>, SqlError> {
    if alias.columns.iter().all(|column| column.data_type.is_none()) {
        return Ok(None);
    }
    let columns = alias.columns.drain(..).map(|column| match &column.data_type {
        Some(data_type) => Ok(format!("{} {data_type}", column.name)),
        None => Err(SqlError::syntax(format!(
            "column {} needs a type, since the other columns have one",
            column.name
        ))),
    });
    Ok(Some(columns.collect::<Result<Vec<_>, _>>()?.join(", ")))
}

fn encode(arguments: &[FunctionArg], format: &str, columns: Option<String>) -> Option<String> {
    let (FunctionArg::Unnamed(FunctionArgExpr::Expr(url)), named) = arguments.split_first()? else {
        return None;
    };
    let mut options = named.iter().map(option).collect::<Option<Options>>()?;
    options.extend(columns.map(|columns| (COLUMNS.into(), columns)));
    options.entry("format".into()).or_insert_with(|| format.into());
    serde_json::to_string(&(constant(url)?, options)).ok()
}

/// Reads `name => value` or `name = value`.
fn option(argument: &FunctionArg) -> Option<(String, String)> {
    match argument {
        FunctionArg::Named { name, arg: FunctionArgExpr::Expr(value), .. }
        | FunctionArg::ExprNamed {
            name: Expr::Identifier(name),
            arg: FunctionArgExpr::Expr(value),
            ..
        } => Some((folded(name), constant(value)?)),
        FunctionArg::Unnamed(FunctionArgExpr::Expr(Expr::BinaryOp {
            left,
            op: BinaryOperator::Eq,
            right,
        })) => {
            let Expr::Identifier(name) = left.as_ref() else { return None };
            Some((folded(name), constant(right)?))
        }
        _ => None,
    }
}

fn constant(expr: &Expr) -> Option<String> {
    match expr {
        Expr::Value(value) if matches!(value.value, Value::Number(..) | Value::Boolean(_)) => {
            Some(value.to_string())
        }
        Expr::Value(value) => value.value.clone().into_string(),
        _ => None,
    }
}
