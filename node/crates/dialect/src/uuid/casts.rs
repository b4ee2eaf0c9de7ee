//! Replaces casts to `UUID` and `UUID[]`, which DataFusion does not know, with calls.

use std::ops::ControlFlow;

use alluvium_functions::uuid::{Conversion, RANDOM};
use alluvium_sql::parser::pg_calls::{arguments, call};
use alluvium_sql::walk::Edit;
use datafusion::common::Result;
use datafusion::execution::SessionState;
use datafusion::sql::sqlparser::ast::{
    ArrayElemTypeDef, CastKind, DataType, Expr, Query, Select, SelectItem, SetExpr, Statement,
    Value, VisitorMut,
};

/// Rewrites the casts of a statement.
pub(super) fn spell(statement: &mut Statement, _: &SessionState) -> Result<()> {
    let ControlFlow::Continue(()) = statement.edit(&mut Casts);
    Ok(())
}

struct Casts;

impl VisitorMut for Casts {
    type Break = !;

    /// A column keeps its name when it is cast.
    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<!> {
        for item in &mut select.projection {
            let SelectItem::UnnamedExpr(cast) = item else { continue };
            let Expr::Cast { expr, data_type: DataType::Uuid, .. } = cast else { continue };
            let name = match expr.as_ref() {
                Expr::Identifier(name) => Some(name),
                Expr::CompoundIdentifier(names) => names.last(),
                _ => None,
            };
            if let Some(alias) = name.cloned() {
                *item = SelectItem::ExprWithAlias { expr: taken(cast), alias };
            }
        }
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<!> {
        if let Some(spelled) = spelled(expr) {
            *expr = spelled;
        }
        ControlFlow::Continue(())
    }

    /// DataFusion requires the same mark on all values in a column of `VALUES`.
    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<!> {
        let SetExpr::Values(values) = query.body.as_mut() else { return ControlFlow::Continue(()) };
        let is_uuid = |value: &Expr| {
            let makers = [Conversion::Parse.name(), Conversion::TryParse.name(), RANDOM];
            makers.into_iter().any(|name| arguments(value, name).is_some())
        };
        for column in 0..values.rows.first().map_or(0, |row| row.len()) {
            if values.rows.iter().filter_map(|row| row.get(column)).any(is_uuid) {
                let cells = values.rows.iter_mut().filter_map(|row| row.get_mut(column));
                for value in cells.filter(|value| !is_uuid(value)) {
                    *value = call(Conversion::Parse.name(), taken(value));
                }
            }
        }
        ControlFlow::Continue(())
    }
}

fn taken(expr: &mut Expr) -> Expr {
    std::mem::replace(expr, Expr::value(Value::Null))
}

fn spelled(expr: &mut Expr) -> Option<Expr> {
    if let Expr::TypedString(typed) = expr
        && typed.data_type == DataType::Uuid
    {
        return Some(call(Conversion::Parse.name(), Expr::Value(typed.value.clone())));
    }
    let Expr::Cast { kind, expr: value, data_type, .. } = expr else { return None };
    let conversion = match kind {
        CastKind::Cast | CastKind::DoubleColon => Conversion::Parse,
        CastKind::TryCast | CastKind::SafeCast => Conversion::TryParse,
    };
    match data_type {
        DataType::Uuid => Some(call(conversion.name(), taken(value))),
        DataType::Array(
            ArrayElemTypeDef::SquareBracket(item, _) | ArrayElemTypeDef::AngleBracket(item),
        ) if **item == DataType::Uuid => {
            **item = DataType::Text;
            Some(call(conversion.name(), taken(expr)))
        }
        _ => None,
    }
}
