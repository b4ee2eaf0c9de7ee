//! Errors about a single value.
//!
//! The code that parses a value does not know its location. Callers add the list item, struct
//! field, column and row as the error propagates.

use super::InvalidRows;

/// An error in one value or field. It is passed boxed because it is large and rare.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ValueError {
    /// The row number, or the item index within the array being converted.
    pub row: usize,
    /// The path to the value, such as `address.city` or `tags[2]`. Empty for a whole row.
    pub path: String,
    /// The kind of error.
    pub kind: ValueErrorKind,
}

/// What is wrong. It is displayed without the location.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ValueErrorKind {
    #[error("null in a column that is NOT NULL")]
    Null,
    #[error("the column is NOT NULL and is missing")]
    Missing,
    #[error("the field is given twice")]
    Twice,
    #[error("there is no such field")]
    Unknown { nearest: Option<String> },
    #[error("{expected} cannot take {found}")]
    Type { found: String, expected: String },
    #[error("{0}")]
    Value(String),
    /// A date whose day and month could be in either order.
    #[error("{0}")]
    AmbiguousDate(String),
    /// A syntax error, which need not belong to a column.
    #[error("{0}")]
    Syntax(String),
}

impl ValueError {
    pub fn new(row: usize, kind: ValueErrorKind) -> Box<ValueError> {
        Box::new(ValueError { row, path: String::new(), kind })
    }

    pub fn value(row: usize, reason: impl Into<String>) -> Box<ValueError> {
        ValueError::new(row, ValueErrorKind::Value(reason.into()))
    }

    pub fn syntax(reason: impl Into<String>) -> Box<ValueError> {
        ValueError::new(0, ValueErrorKind::Syntax(reason.into()))
    }

    /// Prepends a field or column name to the path.
    pub fn inside(mut self: Box<ValueError>, name: &str) -> Box<ValueError> {
        self.path = match self.path.as_str() {
            "" => name.to_owned(),
            path if path.starts_with('[') => format!("{name}{path}"),
            path => format!("{name}.{path}"),
        };
        self
    }

    /// Prepends a list index to the path.
    pub fn item(mut self: Box<ValueError>, item: usize) -> Box<ValueError> {
        self.path = match self.path.as_str() {
            path if path.is_empty() || path.starts_with('[') => format!("[{item}]{path}"),
            path => format!("[{item}].{path}"),
        };
        self
    }

    /// Sets the row number.
    pub fn at_row(mut self: Box<ValueError>, row: usize) -> Box<ValueError> {
        self.row = row;
        self
    }

    /// Converts to the public error. `rows_have_columns` is true if each row names its own columns,
    /// so that errors about columns also carry a row number.
    pub fn into_invalid(self, rows_have_columns: bool) -> InvalidRows {
        let row = self.row as u64;
        let row_of_column = rows_have_columns.then_some(row);
        let column = self.path;
        match self.kind {
            ValueErrorKind::Null => InvalidRows::Null { row, column },
            ValueErrorKind::Missing if rows_have_columns => InvalidRows::Null { row, column },
            ValueErrorKind::Missing => InvalidRows::MissingColumn { column },
            ValueErrorKind::Twice => InvalidRows::Twice { row: row_of_column, column },
            ValueErrorKind::Unknown { nearest } => {
                InvalidRows::UnknownColumn { row: row_of_column, column, nearest }
            }
            ValueErrorKind::Type { found, expected } => {
                InvalidRows::Type { column, found, expected }
            }
            ValueErrorKind::Value(reason) | ValueErrorKind::AmbiguousDate(reason) => {
                InvalidRows::Value { row, column, reason }
            }
            ValueErrorKind::Syntax(reason) if column.is_empty() => InvalidRows::Row { row, reason },
            ValueErrorKind::Syntax(reason) => InvalidRows::Value { row, column, reason },
        }
    }
}
