//! Finds the fields of JSON documents that an expression reads, so that they can be erased keys.
//!
//! A *path* has the names of nested members. It ends before an index or a step that is computed.

use std::sync::Arc;

use alluvium_views::fold::{Evaluate, OverFields};
use arrow::array::AsArray;
use arrow::compute::cast;
use arrow::datatypes::DataType;
use datafusion::common::ScalarValue;
use datafusion::physical_expr::expressions::{
    CastExpr, Column, IsNotNullExpr, IsNullExpr, Literal,
};
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};

type Expr = Arc<dyn PhysicalExpr>;

/// The functions that return the text at a path, as `->>` does.
const TEXTS: &[&str] = &[
    "json_as_text",
    "json_extract_path_text",
    "json_field_text",
    "json_scalar_text",
    "json_text_at_path",
    "jsonb_extract_path_text",
];

/// The functions that return the JSON at a path, which may be empty. A cast to `JSONB` is none of
/// them, because it keeps the last of two members with one name, and `->>` finds the first.
const DOCUMENTS: &[&str] = &[
    "json_at_path",
    "json_extract_path",
    "json_field",
    "jsonb_extract_path",
    "text_as_json",
    "text_as_jsonb_column",
];

/// The start of the names of the functions that return a value of some other type at a path.
const TYPED_PREFIX: &str = "json_get";

/// An expression that reads nothing but the part of a document at a path.
#[derive(PartialEq, Eq)]
struct Access {
    column: usize,
    path: Vec<String>,
    result: AccessResult,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum AccessResult {
    Document,
    Text,
    Other,
}

/// Returns an expression that reads the text at a path as its column 0, and anything else as
/// column 1. Returns `None` if the expression may reveal that text in another way.
pub(crate) fn over_field(expr: &Expr, column: usize, path: &[String]) -> Option<Expr> {
    let other: Expr = Arc::new(Column::new("other", 1));
    let function = expr.downcast_ref::<ScalarFunctionExpr>();
    let is_test = function.is_some_and(|it| *it.return_type() == DataType::Boolean);
    if is_test || expr.is::<IsNullExpr>() || expr.is::<IsNotNullExpr>() {
        return Some(other);
    }
    if let Some(access) = access(expr) {
        if access.column != column || access.path.iter().zip(path).any(|(own, key)| own != key) {
            return Some(other);
        }
        if access.path != path || access.result != AccessResult::Text {
            return None;
        }
        // The keys have the type `Utf8`, and a spelling may insist on that of the function.
        let key: Expr = Arc::new(Column::new("key", 0));
        match function.map(ScalarFunctionExpr::return_type) {
            Some(DataType::Utf8) => return Some(key),
            Some(own) => return Some(Arc::new(CastExpr::new(key, own.clone(), None))),
            None => {}
        }
    }
    let children = expr.children().into_iter().map(|child| over_field(child, column, path));
    Arc::clone(expr).with_new_children(children.collect::<Option<_>>()?).ok()
}

/// See [`Evaluate::field_paths`].
pub(crate) fn field_paths(expr: &Expr) -> Vec<Vec<String>> {
    match access(expr).filter(|it| !it.path.is_empty()) {
        Some(access) => vec![access.path],
        None => expr.children().into_iter().flat_map(field_paths).collect(),
    }
}

/// See [`Evaluate::over_fields`].
pub(crate) fn over_fields(
    expr: &Expr,
    width: usize,
    compile: fn(Expr) -> Arc<dyn Evaluate>,
) -> Option<OverFields> {
    let mut found = Vec::new();
    let expr = replace_fields(expr, width, &mut found)?;
    let is_document = |read: &Column| found.iter().any(|field| field.column == read.index());
    if found.is_empty() || collect_columns(&expr).iter().any(is_document) {
        return None;
    }
    let fields =
        found.into_iter().enumerate().map(|(index, it)| (field_name(index), it.column, it.path));
    Some(OverFields { expression: compile(expr), fields: fields.collect() })
}

/// Replaces the text of each field by the column at `width` plus its index in `found`.
fn replace_fields(expr: &Expr, width: usize, found: &mut Vec<Access>) -> Option<Expr> {
    let field = access(expr).filter(|it| it.result == AccessResult::Text && !it.path.is_empty());
    if let Some(field) = field {
        let index = found.iter().position(|known| *known == field).unwrap_or(found.len());
        if index == found.len() {
            found.push(field);
        }
        return Some(Arc::new(Column::new(&field_name(index), width + index)));
    }
    let children = expr.children().into_iter().map(|child| replace_fields(child, width, found));
    Arc::clone(expr).with_new_children(children.collect::<Option<_>>()?).ok()
}

/// Returns a name that no column of a stream has.
fn field_name(index: usize) -> String {
    format!("\0field {index}")
}

fn access(expr: &Expr) -> Option<Access> {
    if let Some(column) = expr.downcast_ref::<Column>() {
        let result = AccessResult::Document;
        return Some(Access { column: column.index(), path: Vec::new(), result });
    }
    if let Some(conversion) = expr.downcast_ref::<CastExpr>() {
        return access(conversion.expr()).filter(|_| conversion.cast_type().is_string());
    }
    let function = expr.downcast_ref::<ScalarFunctionExpr>()?;
    let result = match function.name() {
        name if DOCUMENTS.contains(&name) => AccessResult::Document,
        name if TEXTS.contains(&name) => AccessResult::Text,
        name if name.starts_with(TYPED_PREFIX) => AccessResult::Other,
        _ => return None,
    };
    let (document, steps) = function.args().split_first()?;
    let mut access = access(document).filter(|it| it.result == AccessResult::Document)?;
    for step in steps.iter().flat_map(names) {
        // A name that looks like a number is also an index into an array.
        let Some(name) = step.filter(|name| name.trim().parse::<i64>().is_err()) else {
            return Some(Access { result: AccessResult::Other, ..access });
        };
        access.path.push(name);
    }
    Some(Access { result, ..access })
}

/// Returns the steps in an argument, with `None` for each that is no constant text.
fn names(argument: &Expr) -> Vec<Option<String>> {
    match argument.downcast_ref::<Literal>().map(Literal::value) {
        Some(ScalarValue::List(list)) => match cast(&list.value(0), &DataType::Utf8) {
            Ok(texts) => texts.as_string::<i32>().iter().map(|it| it.map(String::from)).collect(),
            Err(_) => vec![None],
        },
        constant => vec![constant.and_then(|it| it.try_as_str()?.map(String::from))],
    }
}
