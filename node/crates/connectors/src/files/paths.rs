//! The columns whose values are in the paths of files, as in Hive's `day=2024-03-04/`.

use alluvium_core::schema::{Column, ColumnType};
use alluvium_formats::names::column_name;
use alluvium_formats::rows::{ValueStyle, parse_texts};
use arrow::array::ArrayRef;
use percent_encoding::percent_decode_str;

use super::{FileEntry, FileOptions, Store};
use crate::{ConnectorError, Result};

/// The column with a file's URL, if the option of this name asks for it.
pub(super) const FILENAME: &str = "filename";

/// The option that refuses a directory whose value would not be given its column's type.
pub const EXACT_PATHS: &str = "exact_paths";

/// The values that writers put in a directory's name for null.
const NULLS: [&str; 2] = ["__HIVE_DEFAULT_PARTITION__", "NULL"];

/// Returns the columns for which every file's path has a value.
#[must_use]
pub fn path_columns(files: &[FileEntry], options: &FileOptions) -> Vec<Column> {
    let mut columns: Vec<Column> = Vec::new();
    let first = files.first().filter(|_| options.hive_partitioning);
    for (name, _) in first.into_iter().flat_map(|file| pairs(&file.path)) {
        let values: Option<Vec<_>> = files.iter().map(|file| value(&file.path, &name)).collect();
        let Some(values) = values.filter(|_| columns.iter().all(|it| it.name != name)) else {
            continue;
        };
        let all = |test: fn(&str) -> bool| values.iter().flatten().all(|value| test(value));
        let column_type = if all(is_integer) {
            ColumnType::BigInt
        } else if all(is_date) {
            ColumnType::Date
        } else {
            ColumnType::Text
        };
        columns.push(Column::new(name, column_type, true));
    }
    columns.extend(options.filename.then(|| Column::new(FILENAME, ColumnType::Text, true)));
    columns
}

/// Returns the value of one of the [`path_columns`] for each file, in the type of `column`.
pub fn path_values(
    store: &Store,
    files: &[FileEntry],
    column: &Column,
    options: &FileOptions,
) -> Result<ArrayRef> {
    let text = |file: &FileEntry| {
        value(&file.path, &column.name).unwrap_or_else(|| Some(store.url(&file.path)))
    };
    let texts: Vec<Option<String>> = files.iter().map(text).collect();
    for (file, text) in files.iter().zip(&texts) {
        if let Some(text) = text
            && options.exact_paths
            && !is_exact(text, &column.column_type)
        {
            return Err(ConnectorError::Invalid(format!(
                "{}: {} in the path: \"{text}\" cannot be kept as {}; create the source or foreign \
                 table with this column as TEXT, or with {EXACT_PATHS} 'false' to convert it",
                store.url(&file.path),
                column.name,
                column.column_type
            )));
        }
    }
    parse_texts(texts.iter().map(Option::as_deref), column, &ValueStyle::STANDARD).map_err(|bad| {
        let url = store.url(&files[bad.row].path);
        ConnectorError::Invalid(format!("{url}: {} in the path: {}", bad.column, bad.reason))
    })
}

fn pairs(path: &str) -> impl Iterator<Item = (String, &str)> {
    let directories = path.rsplit_once('/').map_or("", |(directories, _)| directories);
    let pairs = directories.split('/').filter_map(|directory| directory.split_once('='));
    pairs.filter(|(name, _)| !name.is_empty()).map(|(name, value)| (column_name(name), value))
}

/// Returns `None` if the path has no such column, and `Some(None)` for null.
fn value(path: &str, column: &str) -> Option<Option<String>> {
    let (_, value) = pairs(path).filter(|(name, _)| name == column).last()?;
    Some((!NULLS.contains(&value)).then(|| percent_decode_str(value).decode_utf8_lossy().into()))
}

/// Returns false if inference would not have chosen this type, had it seen the text.
fn is_exact(text: &str, column_type: &ColumnType) -> bool {
    match column_type {
        ColumnType::BigInt => is_integer(text),
        ColumnType::Date => is_date(text),
        _ => true,
    }
}

/// Returns true if a number would keep all of a text. It would lose the zero of `02134`.
fn is_integer(text: &str) -> bool {
    text.parse::<i64>().is_ok_and(|number| number.to_string() == text)
}

fn is_date(text: &str) -> bool {
    let column = Column::new("", ColumnType::Date, true);
    matches!(text.as_bytes(), [_, _, _, _, b'-', _, _, b'-', _, _])
        && parse_texts([Some(text)], &column, &ValueStyle::STANDARD).is_ok()
}
