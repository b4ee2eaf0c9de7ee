//! Turns a column of text cells into a typed column, for CSV, `COPY` and Arrow strings.

use alluvium_core::schema::Column;
use arrow::array::ArrayRef;

use super::InvalidRows;
use super::json::ColumnReader;
use super::style::ValueStyle;
use super::value_error::{ValueError, ValueErrorKind};

/// A cell that is not a value of its column.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("column \"{column}\": {reason}")]
pub struct BadValue {
    /// The 0-based index of the cell.
    pub row: usize,
    /// The name of the column, or the path of a value in it, such as `tags[2]`.
    pub column: String,
    /// A description of the problem.
    pub reason: String,
    /// True if the cell is a date that needs [`ValueStyle::date_order`]. The caller knows the
    /// option that sets it.
    pub is_ambiguous_date: bool,
}

impl BadValue {
    pub(super) fn new(error: Box<ValueError>, column: &Column) -> BadValue {
        let error = error.inside(&column.name);
        let (row, column) = (error.row, error.path.clone());
        let is_ambiguous_date = matches!(error.kind, ValueErrorKind::AmbiguousDate(_));
        BadValue { row, column, reason: error.kind.to_string(), is_ambiguous_date }
    }
}

impl From<BadValue> for InvalidRows {
    fn from(BadValue { row, column, reason, .. }: BadValue) -> InvalidRows {
        InvalidRows::Value { row: row as u64, column, reason }
    }
}

/// Parses cells into the log type of `column`. `None` is null, even if the column is NOT NULL.
pub fn parse_texts<'a>(
    texts: impl IntoIterator<Item = Option<&'a str>>,
    column: &Column,
    style: &ValueStyle,
) -> Result<ArrayRef, BadValue> {
    let texts = texts.into_iter();
    let reader = ColumnReader::new(column, texts.size_hint().0);
    read_texts(reader, texts, style).map_err(|error| BadValue::new(error, column))
}

/// Like [`parse_texts`], but makes each bad cell null and reports it.
pub fn parse_texts_or_null<'a>(
    texts: impl IntoIterator<Item = Option<&'a str>>,
    column: &Column,
    style: &ValueStyle,
) -> (ArrayRef, Vec<BadValue>) {
    let mut texts: Vec<_> = texts.into_iter().collect();
    if let Ok(values) = parse_texts(texts.iter().copied(), column, style) {
        return (values, Vec::new());
    }
    let mut bad = Vec::new();
    let mut trial = ColumnReader::new(column, 0);
    for (row, cell) in texts.iter_mut().enumerate() {
        if let Some(Err(error)) = cell.map(|text| trial.read_text(text, style)) {
            bad.push(BadValue::new(in_row(error, row), column));
            *cell = None;
            // The reader may hold a part of the bad list or struct.
            trial = ColumnReader::new(column, 0);
        }
    }
    (parse_texts(texts, column, style).expect("the bad cells are null"), bad)
}

/// Reads each text as one value.
pub(super) fn read_texts<'a>(
    mut reader: ColumnReader,
    texts: impl IntoIterator<Item = Option<&'a str>>,
    style: &ValueStyle,
) -> Result<ArrayRef, Box<ValueError>> {
    for (row, text) in texts.into_iter().enumerate() {
        match text {
            None => reader.push_null(),
            Some(text) => reader.read_text(text, style).map_err(|error| in_row(error, row))?,
        }
    }
    Ok(reader.finish())
}

/// Sets the row of an error. Each text names its own fields, so a missing field is reported as a
/// null in that row.
fn in_row(mut error: Box<ValueError>, row: usize) -> Box<ValueError> {
    if error.kind == ValueErrorKind::Missing {
        error.kind = ValueErrorKind::Null;
    }
    error.at_row(row)
}
