//! The `UUID` type in queries.
//!
//! A UUID is canonical text whose field carries a mark, so DataFusion compares, sorts, groups and
//! prunes it as text. These rules keep one invariant: a marked value is canonical. [`casts`] become
//! calls of [`functions`], and [`coercion`] converts whatever meets a UUID.

mod casts;
mod coercion;
mod functions;

use std::collections::HashMap;

use alluvium_core::schema::ColumnType;
use alluvium_formats::columns::{TYPE_KEY, TYPE_UUID, column_type_of, column_type_of_field};
use arrow::datatypes::Field;

use datafusion::logical_expr::Expr;

use self::functions::Conversion;
use super::Rules;

pub(super) const RULES: Rules = Rules {
    register: functions::register,
    syntax: casts::spell,
    before_coercion: coercion::coerce,
    ..Rules::NONE
};

/// Returns true if the field holds UUIDs or lists of them.
pub(crate) fn is_marked(field: &Field) -> bool {
    field.metadata().get(TYPE_KEY).is_some_and(|mark| mark == TYPE_UUID)
}

/// Returns the column type of a field. Unlike the mark of JSON, that of a UUID counts.
pub(crate) fn type_of(field: &Field) -> Option<ColumnType> {
    if is_marked(field) { column_type_of_field(field) } else { column_type_of(field.data_type()) }
}

/// Returns the metadata that marks the field as a UUID, which is empty for other types.
pub(crate) fn mark_of(field: &Field) -> HashMap<String, String> {
    if is_marked(field) { field.metadata().clone() } else { HashMap::new() }
}

/// Restores the mark of `wanted` on `value`, whose own field is `found`.
pub(crate) fn marked_like(wanted: &Field, found: &Field, value: Expr) -> Expr {
    if is_marked(wanted) && !is_marked(found) { Conversion::Parse.call(value) } else { value }
}
