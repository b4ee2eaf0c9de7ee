//! Finds the [`Derivation`] of an expression from one of its columns.
//!
//! A copy finds erased keys by the spellings that the statement has hashed, so all nodes must
//! classify an expression alike.

use std::sync::Arc;

use alluvium_views::fold::{Derivation, Evaluate, Fallbacks};
use arrow::array::AsArray;
use arrow::datatypes::DataType;
use datafusion::common::ScalarValue;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{
    BinaryExpr, CaseExpr, CastExpr, Column, IsNotNullExpr, IsNullExpr, Literal, lit,
};
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};

use super::components::{is_one_specifier, results_of};

type Expr = Arc<dyn PhysicalExpr>;

/// The functions whose result identifies the same thing as their only argument that is no constant.
const SPELLINGS: &[&str] = &[
    "btrim",
    "concat",
    "digest",
    "encode",
    "initcap",
    "lower",
    "ltrim",
    "md5",
    "replace",
    "reverse",
    "rtrim",
    "sha224",
    "sha256",
    "sha384",
    "sha512",
    "text_as_varchar",
    "upper",
    "uuid_to_text",
];

/// Those of them that give no two keys the same result.
const INJECTIVE: &[&str] = &[
    "concat",
    "digest",
    "encode",
    "md5",
    "reverse",
    "sha224",
    "sha256",
    "sha384",
    "sha512",
    "uuid_to_text",
];

/// The functions that return a part of a text.
const PARTS: &[&str] = &["left", "right", "split_part", "substr"];

/// The length from which a prefix or a suffix is taken to identify a key, as it holds most names.
const IDENTIFYING_LENGTH_MIN: i64 = 16;

/// The functions that return one of their arguments.
const CHOICES: &[&str] = &["coalesce", "greatest", "least", "nullif", "nvl"];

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

/// See [`Evaluate::is_injective`].
pub(crate) fn is_injective(spelling: &Expr) -> bool {
    let function = spelling.downcast_ref::<ScalarFunctionExpr>();
    let target = spelling.downcast_ref::<CastExpr>().map(CastExpr::cast_type);
    !spelling.is::<CaseExpr>()
        && function.is_none_or(|function| INJECTIVE.contains(&function.name()))
        && target.is_none_or(|target| target.is_string() || target.is_binary())
        && spelling.children().into_iter().all(is_injective)
}

/// See [`Evaluate::is_text_cast`].
pub(crate) fn is_text_cast(spelling: &Expr) -> bool {
    match spelling.downcast_ref::<CastExpr>() {
        Some(cast) => cast.cast_type().is_string() && is_text_cast(cast.expr()),
        None => spelling.is::<Column>(),
    }
}

/// See [`Evaluate::is_integer_cast`].
pub(crate) fn is_integer_cast(spelling: &Expr) -> bool {
    let cast = spelling.downcast_ref::<CastExpr>();
    cast.is_some_and(|cast| cast.cast_type().is_integer() && cast.expr().is::<Column>())
}

/// See [`Evaluate::unmasked`].
pub(crate) fn unmasked(expr: &Expr) -> Option<Expr> {
    let mut results = results_of(expr.downcast_ref::<CaseExpr>()?);
    results.retain(|it| it.downcast_ref::<Literal>().is_none_or(|own| !own.value().is_null()));
    let [result] = results[..] else { return None };
    Some(Arc::clone(result))
}

/// See [`Evaluate::mask`].
pub(crate) fn mask(expr: &Expr) -> Option<Expr> {
    let case = expr.downcast_ref::<CaseExpr>().filter(|case| case.expr().is_none())?;
    let [(condition, result)] = case.when_then_expr() else { return None };
    Arc::ptr_eq(result, &unmasked(expr)?).then(|| Arc::clone(condition))
}

/// See [`Evaluate::choices`].
pub(crate) fn choices(expr: &Expr) -> Option<Vec<usize>> {
    let results = match expr.downcast_ref::<CaseExpr>() {
        Some(case) => results_of(case),
        None if expr.downcast_ref::<ScalarFunctionExpr>()?.name() == "coalesce" => expr.children(),
        None => return None,
    };
    results.iter().map(|it| it.downcast_ref::<Column>().map(Column::index)).collect()
}

/// See [`Evaluate::is_coalesce`]. The optimizer turns a `coalesce` into a `CASE`.
pub(crate) fn is_coalesce(expr: &Expr) -> bool {
    let Some(case) = expr.downcast_ref::<CaseExpr>() else {
        return expr.downcast_ref::<ScalarFunctionExpr>().is_some_and(|it| it.name() == "coalesce");
    };
    case.expr().is_none()
        && case.when_then_expr().iter().all(|(condition, result)| {
            condition.downcast_ref::<IsNotNullExpr>().is_some_and(|test| test.arg() == result)
        })
}

/// See [`Evaluate::fallbacks`].
pub(crate) fn fallbacks(expr: &Expr) -> Fallbacks {
    let mut found = Fallbacks { constants: Vec::new(), replace_only_nulls: true };
    let mut pending = vec![expr];
    while let Some(next) = pending.pop() {
        if let Some(case) = next.downcast_ref::<CaseExpr>() {
            found.constants.extend(results_of(case).into_iter().filter_map(literal_text));
            found.replace_only_nulls &= is_null_replacement(case);
        } else if let Some(function) = next.downcast_ref::<ScalarFunctionExpr>()
            && CHOICES.contains(&function.name())
        {
            found.constants.extend(function.args().iter().filter_map(literal_text));
            found.replace_only_nulls &= matches!(function.name(), "coalesce" | "nvl")
                && function.args().iter().skip(1).all(is_literal);
        }
        pending.extend(next.children());
    }
    found
}

/// Returns true for `CASE WHEN x IS NOT NULL THEN x ELSE constant END` and its mirror.
fn is_null_replacement(case: &CaseExpr) -> bool {
    let (None, Some((condition, _))) = (case.expr(), case.when_then_expr().first()) else {
        return false;
    };
    let results = results_of(case);
    if let Some(test) = condition.downcast_ref::<IsNotNullExpr>() {
        return without_casts(test.arg()) == without_casts(results[0])
            && results.into_iter().skip(1).all(is_literal);
    }
    match (condition.downcast_ref::<IsNullExpr>(), case.when_then_expr(), case.else_expr()) {
        (Some(test), [(_, constant)], Some(value)) => {
            is_literal(constant) && without_casts(test.arg()) == without_casts(value)
        }
        _ => false,
    }
}

fn without_casts(expr: &Expr) -> &Expr {
    expr.downcast_ref::<CastExpr>().map_or(expr, |cast| without_casts(cast.expr()))
}

fn is_literal(expr: &Expr) -> bool {
    without_casts(expr).is::<Literal>()
}

/// Returns the text of a literal, unless it is null.
fn literal_text(expr: &Expr) -> Option<String> {
    let value = without_casts(expr).downcast_ref::<Literal>()?.value().to_array().ok()?;
    let text = arrow::compute::cast(&value, &DataType::Utf8).ok()?;
    text.as_string::<i32>().iter().next()?.map(str::to_owned)
}

/// See [`Evaluate::json_column`].
pub(crate) fn json_column(expr: &Expr) -> Option<usize> {
    let function = expr.downcast_ref::<ScalarFunctionExpr>().map(ScalarFunctionExpr::name);
    let is_text_cast = expr.downcast_ref::<CastExpr>().is_some_and(|it| it.cast_type().is_string());
    let mut operands = expr.downcast_ref::<CaseExpr>().map_or_else(|| expr.children(), results_of);
    operands.retain(|operand| !collect_columns(operand).is_empty());
    let [operand] = operands[..] else { return None };
    match function {
        Some("to_json" | "to_jsonb") => operand.downcast_ref::<Column>().map(Column::index),
        Some("coalesce" | "text_as_json" | "text_as_jsonb") => json_column(operand),
        None if is_text_cast || expr.is::<CaseExpr>() => json_column(operand),
        _ => None,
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
    if function.is_some_and(|name| PARTS.contains(&name)) && !keeps_most(expr) {
        return Relation::Part;
    }

    // The conditions of a `CASE` only choose among its results.
    let case = expr.downcast_ref::<CaseExpr>();
    let is_choice = case.is_some() || function.is_some_and(|name| CHOICES.contains(&name));
    let operands = case.map_or_else(|| expr.children(), results_of);
    let mut variable = operands.iter().enumerate().filter(|it| !collect_columns(it.1).is_empty());
    let (Some((place, operand)), None) = (variable.next(), variable.next()) else {
        let relations = operands.iter().map(|it| relation(it, column));
        let revealing = Vec::from_iter(relations.filter(|it| !matches!(it, Relation::Part)));
        if revealing.is_empty() {
            return Relation::Part;
        }
        return chosen(&revealing).filter(|_| is_choice).unwrap_or(Relation::Unknown);
    };

    // One operand is no constant, so the expression is a function of that.
    match relation(operand, column) {
        Relation::Identity { spelling, .. } if is_choice => {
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

/// Returns the relation of a choice between other columns and these, if they spell the key alike.
///
/// Another column can supply the same value. The result is therefore a spelling that is not
/// injective, although it changes nothing.
fn chosen(relations: &[Relation]) -> Option<Relation> {
    let mut spellings = relations.iter().map(|relation| match relation {
        Relation::Identity { spelling, .. } => Some(spelling),
        Relation::Part | Relation::Unknown => None,
    });
    let first = spellings.next()??;
    let spelling =
        Arc::new(CaseExpr::try_new(None, vec![(lit(true), Arc::clone(first))], None).ok()?);
    spellings
        .all(|other| other == Some(first))
        .then_some(Relation::Identity { spelling, is_total: false })
}

fn is_spelling(expr: &Expr) -> bool {
    let is_for_keys = |it: &DataType| it.is_string() || it.is_binary() || it.is_integer();
    if let Some(function) = expr.downcast_ref::<ScalarFunctionExpr>() {
        let is_cast = function.name() == "cast_as" && is_for_keys(function.return_type());
        return is_cast
            || keeps_most(expr)
            || is_one_specifier(expr)
            || SPELLINGS.contains(&function.name());
    }
    expr.downcast_ref::<CastExpr>().is_some_and(|cast| is_for_keys(cast.cast_type()))
        || expr.downcast_ref::<BinaryExpr>().is_some_and(|it| *it.op() == Operator::StringConcat)
}

/// Returns true for a part of a text that has room for a whole name.
fn keeps_most(expr: &Expr) -> bool {
    let Some(function) = expr.downcast_ref::<ScalarFunctionExpr>() else { return false };
    let number = |argument: &Expr| match argument.downcast_ref::<Literal>()?.value() {
        ScalarValue::Int64(number) => *number,
        _ => None,
    };
    match (function.name(), &Vec::from_iter(function.args().iter().skip(1).map(number))[..]) {
        ("left" | "right", [Some(length)]) | ("substr", [Some(1), Some(length)]) => {
            IDENTIFYING_LENGTH_MIN <= *length
        }
        _ => false,
    }
}
