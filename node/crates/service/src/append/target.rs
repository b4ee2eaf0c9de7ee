//! Keeps a load to the stream and the columns that its names meant when it began.
//!
//! Appends find their stream and their columns by name, so that old producers outlast a rename. A
//! `COPY` or a Flight call is one statement, and must not go on in another object that has taken
//! one of its names meanwhile.

use alluvium_core::schema::StreamSchema;
use alluvium_core::stream::Stream;
use alluvium_formats::rows::{Match, Names};
use alluvium_runtime::error::AppendError;
use alluvium_runtime::ingest::ClientRows;

use super::intake::refusal;

/// Fails if `rows`, which were sent to `target`, would reach other columns in `present`.
pub(super) fn check(
    target: &Stream,
    present: &Stream,
    rows: &ClientRows,
) -> Result<(), AppendError> {
    if target.id != present.id {
        let name = &target.definition.name;
        return Err(refusal(format!(
            "\"{name}\" was dropped or renamed during the load, and the name now belongs to \
             another stream or table; start another load if that is meant"
        )));
    }
    let (before, now) = (&target.definition.schema, &present.definition.schema);
    let (ClientRows::Columns(batch) | ClientRows::Rows(batch)) = rows else { return Ok(()) };
    if before.version() == now.version() {
        return Ok(());
    }
    let (names_before, names_now) = (Names::of(before), Names::of(now));
    for field in batch.schema_ref().fields() {
        let name = field.name();
        let meant = stored_name(before, names_before.find(name));
        if meant.zip(stored_name(now, names_now.find(name))).is_some_and(|(a, b)| a != b) {
            return Err(refusal(format!(
                "column \"{name}\" was dropped or renamed during the load, and the name now \
                 belongs to another column; load the remaining rows under the present names"
            )));
        }
    }
    Ok(())
}

/// Returns the name that identifies a column through all renames.
fn stored_name(schema: &StreamSchema, found: Match) -> Option<&str> {
    let Match::Column(index) = found else { return None };
    Some(&schema.stored_columns()[index].name)
}
