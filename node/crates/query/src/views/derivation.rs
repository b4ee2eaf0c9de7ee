//! Finds the [`Derivation`] of an expression from one of its columns.
//!
//! A copy finds erased keys by the spellings that the statement has hashed, so all nodes must
//! classify an expression alike.

use std::sync::Arc;

use alluvium_views::fold::{Derivation, Evaluate};
use arrow::datatypes::DataType;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{BinaryExpr, CaseExpr, CastExpr, Column};
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};

type Expr = Arc<dyn PhysicalExpr>;

/// The functions whose result identifies the same thing as their only argument that is no constant.
const SPELLINGS: &[&str] = &[
    "btrim", "concat", "digest", "encode", "initcap", "lower", "ltrim", "md5", "reverse", "rtrim",
    "sha224", "sha256", "sha384", "sha512", "upper",
];

/// The functions that return a part of a text.
const PARTS: &[&str] = &["left", "right", "split_part", "substr"];

/// A [`Derivation`] whose spelling is not compiled yet.
enum Relation {
    Identity { spelling: Expr, is_total: bool },
    Part,
    Unknown,
}

/// Returns what an expression keeps of the column with this index.
pub(crate) fn derivation(
    expr: &Expr,
    column: usize,
    compile: fn(Expr) -> Arc<dyn Evaluate>,
) -> Derivation {
    match relation(expr, column) {
        Relation::Identity { spelling, is_total } => {
            let spelling = (!spelling.is::<Column>()).then(|| compile(spelling));
            Derivation::Identity { spelling, is_total }
        }
        Relation::Part => Derivation::Part,
        Relation::Unknown => Derivation::Unknown,
    }
}

fn relation(expr: &Expr, column: usize) -> Relation {
    if collect_columns(expr).iter().all(|read| read.index() != column) {
        return Relation::Part;
    }
    if expr.is::<Column>() {
        return Relation::Identity { spelling: Arc::new(Column::new("key", 0)), is_total: true };
    }
    let function = expr.downcast_ref::<ScalarFunctionExpr>().map(ScalarFunctionExpr::name);
    if function.is_some_and(|name| PARTS.contains(&name)) {
        return Relation::Part;
    }

    // The conditions of a `CASE` only choose among its results.
    let case = expr.downcast_ref::<CaseExpr>();
    let operands = match case {
        Some(case) => {
            case.when_then_expr().iter().map(|it| &it.1).chain(case.else_expr()).collect()
        }
        None => expr.children(),
    };
    let mut variable = operands.iter().enumerate().filter(|it| !collect_columns(it.1).is_empty());
    let (Some((place, operand)), None) = (variable.next(), variable.next()) else {
        let is_part = operands.iter().all(|it| matches!(relation(it, column), Relation::Part));
        return if is_part { Relation::Part } else { Relation::Unknown };
    };

    // One operand is no constant, so the expression is a function of that.
    match relation(operand, column) {
        Relation::Identity { spelling, .. } if case.is_some() || function == Some("nullif") => {
            Relation::Identity { spelling, is_total: false }
        }
        Relation::Identity { spelling, is_total } if is_spelling(expr) => {
            let mut children = Vec::from_iter(operands.iter().copied().cloned());
            children[place] = spelling;
            let spelling = Arc::clone(expr).with_new_children(children);
            spelling.map_or(Relation::Unknown, |spelling| Relation::Identity { spelling, is_total })
        }
        Relation::Part => Relation::Part,
        Relation::Identity { .. } | Relation::Unknown => Relation::Unknown,
    }
}

fn is_spelling(expr: &Expr) -> bool {
    let is_for_keys = |it: &DataType| it.is_string() || it.is_binary() || it.is_integer();
    if let Some(function) = expr.downcast_ref::<ScalarFunctionExpr>() {
        let is_cast = function.name() == "cast_as" && is_for_keys(function.return_type());
        return is_cast || SPELLINGS.contains(&function.name());
    }
    expr.downcast_ref::<CastExpr>().is_some_and(|cast| is_for_keys(cast.cast_type()))
        || expr.downcast_ref::<BinaryExpr>().is_some_and(|it| *it.op() == Operator::StringConcat)
}
