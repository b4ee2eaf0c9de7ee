//! Reads JSON objects and typed records into a draft.

use alluvium_core::schema::{Column, ColumnType, UnknownFields};
use arrow::array::{RecordBatch, StringArray, new_null_array};

use super::draft::{Draft, nullable_batch};
use super::rejects::{Rejects, Row, Sent};
use super::{Intake, Omitted, is_generated};
use crate::columns::{log_schema, log_type};
use crate::rows::datum::{Datum, Quoted};
use crate::rows::json::parts::members;
use crate::rows::json::{Object, check_row_count};
use crate::rows::value_error::ValueError;
use crate::rows::{InvalidRows, Match, Names};

/// Decodes the fields that the stream has, and treats the others as its policy says.
pub(super) fn read<'a>(intake: &Intake<'_>, rows: Vec<Row<'a>>) -> Result<Draft<'a>, InvalidRows> {
    check_row_count(&log_schema(intake.schema), rows.len())?;
    let mut rejects = Rejects::new(Sent::Rows(rows.clone()), intake.keeps_going);
    let mut reader = Reader::new(intake);
    let (mut indices, mut object) = (Vec::with_capacity(rows.len()), reader.object(rows.len()));
    for (index, row) in rows.iter().enumerate() {
        match reader.read(&mut object, index, *row) {
            Ok(()) => indices.push(index),
            Err(error) => {
                rejects.add(index, error)?;
                object.clear();
            }
        }
    }
    // A failed row leaves part of its values behind, so the good rows are read once more.
    if indices.len() < rows.len() {
        reader.kept.clear();
        object.clear();
        indices.iter().try_for_each(|&index| reader.read(&mut object, index, rows[index]))?;
    }
    let omitted = object.omitted().map(|(column, rows)| Omitted { column, rows }).collect();
    let mut draft = Draft { batch: finish(intake, object)?, indices, omitted, rejects };
    if let Some(index) = intake.keep_column() {
        draft.keep(index, &StringArray::from(reader.kept))?;
    }
    Ok(draft)
}

/// Reads rows and their unknown fields.
struct Reader<'a> {
    intake: &'a Intake<'a>,
    names: Names,
    /// For each row read, the object of its unknown fields, if the stream keeps them.
    kept: Vec<Option<String>>,
}

impl<'a> Reader<'a> {
    fn new(intake: &'a Intake<'a>) -> Reader<'a> {
        Reader { intake, names: Names::of(intake.schema), kept: Vec::new() }
    }

    fn object(&self, capacity: usize) -> Object {
        // The value of a generated column is discarded, so it may be anything.
        let columns =
            self.intake.lenient_columns().into_iter().map(|column| match is_generated(&column) {
                true => Column { column_type: ColumnType::Json, ..column },
                false => column,
            });
        let schema = self.intake.schema;
        let skips_unknown = schema.input().unknown_fields != UnknownFields::Refuse;
        Object::new(&columns.collect::<Vec<_>>(), capacity)
            .of_stream(schema.dropped_names(), skips_unknown)
    }

    fn read(&mut self, object: &mut Object, index: usize, row: Row<'_>) -> Result<(), InvalidRows> {
        let in_row = |error: Box<ValueError>| error.at_row(index).into_invalid(true);
        let rendered;
        let (has_unknown, text) = match row {
            Row::Text(text) => {
                let text = std::str::from_utf8(text);
                let text = text.map_err(|_| in_row(ValueError::syntax("the text is not UTF-8")))?;
                (object.read_row(text).map_err(in_row)?, text)
            }
            Row::Typed(record @ Datum::Record(fields)) => {
                let is_ignored = self.intake.schema.input().unknown_fields == UnknownFields::Ignore;
                let has_unknown = object.push(fields).map_err(in_row)? && !is_ignored;
                rendered = if has_unknown { record.to_string() } else { String::new() };
                (has_unknown, rendered.as_str())
            }
            Row::Typed(_) => return Err(in_row(ValueError::syntax("the value is not a record"))),
        };
        let unknown = || {
            let members = has_unknown.then(|| members(text)).flatten().into_iter().flatten();
            members.filter(|(name, _)| self.names.find(name) == Match::Unknown)
        };
        if matches!(self.intake.schema.input().unknown_fields, UnknownFields::Keep { .. }) {
            let texts = unknown().map(|(name, value)| format!("{}:{value}", Quoted(&name)));
            let texts: Vec<String> = texts.collect();
            self.kept.push((!texts.is_empty()).then(|| format!("{{{}}}", texts.join(","))));
        } else if self.intake.rejects_unknown()
            // A null has no type to give a new column, and nothing is lost without one.
            && let Some((name, _)) = unknown().find(|(_, value)| *value != "null")
        {
            return Err(self.intake.unknown(index, &name));
        }
        Ok(())
    }
}

fn finish(intake: &Intake<'_>, mut object: Object) -> Result<RecordBatch, InvalidRows> {
    let (columns, mut arrays) = (intake.schema.columns(), object.finish());
    for (column, array) in columns.iter().zip(&mut arrays).filter(|(it, _)| is_generated(it)) {
        *array = new_null_array(&log_type(&column.column_type), object.len());
    }
    nullable_batch(columns, arrays)
}
