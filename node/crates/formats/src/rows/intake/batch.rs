//! Reads Arrow columns into a draft.

use alluvium_core::schema::UnknownFields;
use arrow::array::{BooleanArray, RecordBatch, StringArray};
use arrow::buffer::BooleanBuffer;
use arrow::json::LineDelimitedWriter;

use super::draft::{Draft, nullable_batch};
use super::rejects::{Rejects, Sent};
use super::{Intake, Omitted, has_default, is_generated};
use crate::columns::log_schema;
use crate::rows::conform::{Matched, cast_matched, check_size};
use crate::rows::{InvalidRows, Names};

/// Converts the columns that the stream has, and treats the others as its policy says.
pub(super) fn read(
    intake: &Intake<'_>,
    sent: RecordBatch,
    mut omitted: Vec<Omitted>,
) -> Result<Draft<'static>, InvalidRows> {
    let (columns, row_count) = (intake.lenient_columns(), sent.num_rows());
    check_size(&log_schema(intake.schema), row_count)?;
    let fields = sent.schema_ref().fields().clone();
    let matched = Matched::new(&Names::of(intake.schema), &columns, &fields);
    let mut matched = matched.map_err(|error| error.into_invalid(false))?;
    let policy = &intake.schema.input().unknown_fields;
    if *policy == UnknownFields::Refuse && !intake.keeps_going {
        matched.refuse_unknown(&columns, &fields).map_err(|error| error.into_invalid(false))?;
    }
    for (index, column) in columns.iter().enumerate() {
        if is_generated(column) {
            matched.sources[index] = None;
        } else if has_default(column) && matched.sources[index].is_none() {
            let rows = BooleanArray::from(BooleanBuffer::new_set(row_count));
            omitted.push(Omitted { column: index, rows });
        }
    }
    let rejects = Rejects::new(Sent::Batch(sent.clone()), intake.keeps_going);
    let mut draft = Draft { batch: sent, indices: (0..row_count).collect(), omitted, rejects };
    if intake.rejects_unknown() {
        reject_unknown(intake, &mut draft, &matched.unknown)?;
    }
    let arrays = draft.apply(|rows| {
        cast_matched(&columns, &matched.sources, rows.columns(), rows.num_rows(), None)
            .map_err(|error| error.into_invalid(false))
    })?;
    let sent = std::mem::replace(&mut draft.batch, nullable_batch(&columns, arrays)?);
    if let Some(index) = intake.keep_column().filter(|_| !matched.unknown.is_empty()) {
        draft.keep(index, &objects(&sent, &matched.unknown)?)?;
    }
    Ok(draft)
}

/// Removes the rows that have a value in one of the `unknown` columns.
fn reject_unknown(
    intake: &Intake<'_>,
    draft: &mut Draft<'_>,
    unknown: &[usize],
) -> Result<(), InvalidRows> {
    if unknown.is_empty() {
        return Ok(());
    }
    let columns = unknown.iter().map(|&index| {
        let error = intake.unknown(0, draft.batch.schema_ref().field(index).name());
        (draft.batch.column(index).logical_nulls(), error)
    });
    let columns: Vec<_> = columns.collect();
    draft.retain(|row| {
        let mut columns = columns.iter();
        let given = columns.find(|(nulls, _)| nulls.as_ref().is_none_or(|it| it.is_valid(row)));
        given.map_or(Ok(()), |(_, error)| Err(error.clone().with_row_offset(row as u64)))
    })
}

/// Renders the values of some columns as one JSON object for each row that has any.
fn objects(rows: &RecordBatch, columns: &[usize]) -> Result<StringArray, InvalidRows> {
    let mut writer = LineDelimitedWriter::new(Vec::new());
    let written = rows.project(columns).and_then(|rows| writer.write(&rows));
    written.and_then(|()| writer.finish()).map_err(|error| {
        InvalidRows::malformed(format!("the unknown columns cannot be kept as JSON: {error}"))
    })?;
    let lines = writer.into_inner();
    let lines = String::from_utf8_lossy(&lines);
    Ok(lines.lines().map(|line| (line != "{}").then_some(line)).collect())
}
