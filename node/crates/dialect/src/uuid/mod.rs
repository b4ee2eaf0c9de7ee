//! The `UUID` type in queries.
//!
//! A UUID is canonical text whose field carries a mark, so DataFusion compares, sorts, groups and
//! prunes it as text. These rules keep one invariant: a marked value is canonical. [`casts`] become
//! calls of [`alluvium_functions::uuid`], and [`coercion`] converts whatever meets a UUID.

mod casts;
mod coercion;

use std::collections::HashMap;

use alluvium_functions::text::json::build;
use alluvium_functions::uuid;
use alluvium_functions::uuid::Conversion;
use arrow::datatypes::Field;
use datafusion::logical_expr::Expr;

use super::Rules;

pub use alluvium_sql::uuid_mark::{is_marked, type_of};

pub(super) const RULES: Rules = Rules {
    register: uuid::register,
    syntax: casts::spell,
    before_coercion: coercion::coerce,
    ..Rules::NONE
};

/// Returns the metadata that marks the field as a UUID or JSON, which is empty for other types.
pub fn mark_of(field: &Field) -> HashMap<String, String> {
    if is_marked(field) || build::is_marked(field) {
        field.metadata().clone()
    } else {
        HashMap::new()
    }
}

/// Restores the mark of `wanted` on `value`, whose own field is `found`.
pub fn marked_like(wanted: &Field, found: &Field, value: Expr) -> Expr {
    if is_marked(wanted) && !is_marked(found) { Conversion::Parse.call(value) } else { value }
}
