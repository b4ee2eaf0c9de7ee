//! Rewrites the casts to `regclass`, `regtype` and `regnamespace`.
//!
//! A value of these types is an OID that is printed as a name. Here a cast gives the OID, and the
//! name is looked up where text is needed: in the result, in a cast to text, and beside `||`.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    Array, ArrayElemTypeDef, BinaryOperator, DataType, Expr, FunctionArg, FunctionArgExpr,
    FunctionArguments, Ident, Query, SelectItem, SetExpr, Value,
};

use super::pg_calls::{arguments, column_name, name_item, template};
use crate::names::{DISTINGUISHER, folded_parts};
use crate::walk::Edit;

/// The function that takes one of the types and a name or number, and returns the OID.
pub const OBJECT_OID: &str = "pg_object_oid";

/// The function that takes the same arguments, and returns the name.
pub const OBJECT_NAME: &str = "pg_object_name";

pub(super) fn rewrite(query: &mut Query) {
    let _: ControlFlow<()> = query.edit_exprs(|expr| {
        rewrite_one(expr);
        ControlFlow::Continue(())
    });
    let SetExpr::Select(select) = query.body.as_mut() else { return };
    for (index, item) in select.projection.iter_mut().enumerate() {
        let (SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. }) = item else {
            continue;
        };
        let Some(&[kind, object]) = arguments(expr, OBJECT_OID).as_deref() else { continue };
        let name =
            column_name(uncast(object)).unwrap_or_else(|| kind.to_string().replace('\'', ""));
        // `GROUP BY` may have the cast, so the call stays inside.
        *expr = template(&format!("{OBJECT_NAME}($1, $2)"), &[kind, &*expr]);
        name_item(item, Ident::with_quote('"', format!("{name}{DISTINGUISHER}{index}")));
    }
}

fn rewrite_one(expr: &mut Expr) {
    match expr {
        Expr::Cast { expr: operand, data_type: DataType::Text | DataType::Varchar(_), .. } => {
            as_name(operand);
        }
        Expr::Cast { expr: operand, data_type, .. } => {
            if let Some(oids) = cast(operand, data_type) {
                *expr = oids;
            }
        }
        Expr::BinaryOp { left, op: BinaryOperator::StringConcat, right } => {
            as_name(left);
            as_name(right);
        }
        Expr::Function(function) => {
            // The functions of sequences look up a name themselves.
            if let FunctionArguments::List(list) = &mut function.args
                && let Some(FunctionArg::Unnamed(FunctionArgExpr::Expr(first))) =
                    list.args.first_mut()
                && let Some(&[_, name]) = arguments(first, OBJECT_OID).as_deref()
                && let [called] = folded_parts(&function.name).as_slice()
                && ["nextval", "currval", "setval"].contains(&called.as_str())
            {
                *first = uncast(name).clone();
            }
        }
        _ => {}
    }
}

fn cast(operand: &Expr, data_type: &DataType) -> Option<Expr> {
    let kind = match data_type {
        DataType::Regclass => "regclass",
        DataType::Custom(name, _) => ["regclass", "regtype", "regnamespace"]
            .into_iter()
            .find(|kind| folded_parts(name) == [*kind])?,
        DataType::Array(ArrayElemTypeDef::SquareBracket(item, _)) => {
            let Expr::Value(literal) = operand else { return None };
            let Value::SingleQuotedString(text) = &literal.value else { return None };
            let names = text.trim_matches(['{', '}']).split(',');
            let oids =
                names.map(|name| cast(&Expr::value(Value::SingleQuotedString(name.into())), item));
            return Some(Expr::Array(Array { elem: oids.collect::<Option<_>>()?, named: true }));
        }
        _ => return None,
    };
    Some(template(&format!("{OBJECT_OID}('{kind}', CAST($1 AS TEXT))"), &[operand]))
}

fn as_name(expr: &mut Expr) {
    if let Expr::Nested(inner) = expr {
        as_name(inner);
    } else if let Some(given) = arguments(expr, OBJECT_OID).filter(|given| given.len() == 2) {
        *expr = template(&format!("{OBJECT_NAME}($1, $2)"), &given);
    }
}

fn uncast(expr: &Expr) -> &Expr {
    if let Expr::Cast { expr, .. } = expr { expr } else { expr }
}
