//! What a `DELETE` does about state that cannot tell whose rows it has.
//!
//! - State with only a part of the key stays, with a notice. If the view's filter fixes the other
//!   parts, that part is the key.
//! - Any other such view refuses the statement, unless the session has chosen to skip it.

use std::collections::BTreeSet;

use alluvium_sql::error::SqlError;
use arrow::array::{ArrayRef, Scalar};
use arrow::compute::kernels::cmp::eq;
use arrow::compute::{cast, filter};

use super::erasure::refusal;
use super::named_keys::{KeyPart, NamedKeys};
use crate::context::Context;

/// Returns the notice for a view that the session skips, or else the refusal. `obstacle` completes
/// "the view …".
pub(super) fn skip(context: &Context, name: &str, obstacle: &str) -> Result<String, SqlError> {
    if context.settings.erasure_skips(name) {
        return Ok(format!(
            "view \"{name}\" is not erased, because alluvium.erasure_skips names it and it \
             {obstacle}; to erase it, copy the rows to keep into a table, and run REBUILD VIEW \
             {name} WITH (accept_history_loss = true)"
        ));
    }
    let cause = format!(
        "view \"{name}\" {obstacle}; to erase the stream and the other views now, and leave the \
         values in this one, list it in SET alluvium.erasure_skips = '{name}'"
    );
    Err(refusal(name, &cause))
}

/// Returns the keys that pass the filter of a view, in the `kept` parts alone. Returns `None`
/// unless the filter allows only one `fixed` value in each other column.
pub(super) fn narrowed(
    keys: &NamedKeys,
    kept: &BTreeSet<KeyPart>,
    fixed: impl Fn(&str) -> Option<ArrayRef>,
) -> Option<NamedKeys> {
    let mut narrowed = keys.clone();
    for part in keys.keys().filter(|part| !kept.contains(*part)) {
        let KeyPart::Column(name) = part else { return None };
        let values = narrowed.remove(part)?;
        let value = cast(&fixed(name).filter(|it| it.len() == 1)?, values.data_type()).ok()?;
        let passes = eq(&values, &Scalar::new(value)).ok()?;
        for others in narrowed.values_mut() {
            *others = filter(others, &passes).ok()?;
        }
    }
    (1..keys.len()).contains(&narrowed.len()).then_some(narrowed)
}

/// Returns the notice for a view that keeps these parts of the key, if there are any.
pub(super) fn parts_notice(name: &str, kept: &BTreeSet<KeyPart>) -> Option<String> {
    let columns = Vec::from_iter(kept.iter().map(ToString::to_string)).join(", ");
    (!kept.is_empty()).then(|| {
        format!(
            "view \"{name}\" keeps its values of {columns} where it stores them without the other \
             columns of the condition; a condition on such a column alone erases them, but deletes \
             the events of everyone who shares its value, such as a whole tenant"
        )
    })
}
