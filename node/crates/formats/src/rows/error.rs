//! Errors for rejected rows.

use super::{BATCH_BYTES_MAX, BATCH_EVENTS_MAX, UNPACKED_BYTES_MAX};

/// The reason a whole batch was rejected. Retrying the same batch fails again. Row numbers are
/// 0-based.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRows {
    /// The input is malformed in a way that is not specific to a row.
    #[error("{reason}")]
    Malformed {
        /// A description of the problem.
        reason: String,
    },
    /// A row cannot be parsed.
    #[error("row {row}: {reason}")]
    Row {
        /// The row number.
        row: u64,
        /// A description of the problem.
        reason: String,
    },
    /// A value does not fit its column.
    #[error("row {row}, column \"{column}\": {reason}")]
    Value {
        /// The row number.
        row: u64,
        /// The column name.
        column: String,
        /// A description of the problem.
        reason: String,
    },
    /// A NOT NULL column has a null or missing value.
    #[error("row {row}, column \"{column}\": null in a column that is NOT NULL")]
    Null {
        /// The row number.
        row: u64,
        /// The column name.
        column: String,
    },
    /// A NOT NULL column is missing from the batch.
    #[error("column \"{column}\" is NOT NULL and is missing")]
    MissingColumn {
        /// The column name.
        column: String,
    },
    /// The input has a column that the stream does not.
    #[error("{}there is no column \"{column}\"{}", at(.row), did_you_mean(.nearest))]
    UnknownColumn {
        /// The row number, if each row names its own columns (JSON).
        row: Option<u64>,
        /// The column name as sent.
        column: String,
        /// The most similar column name, if any.
        nearest: Option<String>,
    },
    /// Two input columns match the same column of the stream.
    #[error("{}column \"{column}\" is given twice", at(.row))]
    Twice {
        /// The row number, if each row names its own columns (JSON).
        row: Option<u64>,
        /// The column name.
        column: String,
    },
    /// The input type cannot be converted to the column's type.
    #[error("column \"{column}\" is {expected} and cannot take {found}")]
    Type {
        /// The column name.
        column: String,
        /// The input type.
        found: String,
        /// The type of the column.
        expected: String,
    },
    /// The batch has too many events.
    #[error("the batch has {count} events, more than the limit of {BATCH_EVENTS_MAX}")]
    TooManyEvents {
        /// The number of events, or a lower bound on it.
        count: usize,
    },
    /// The encoded batch is too large.
    #[error("the batch has {bytes} bytes, more than the limit of {BATCH_BYTES_MAX}")]
    TooManyBytes {
        /// The size in bytes.
        bytes: usize,
    },
    /// The batch would be too large after decompression and decoding.
    #[error("the batch unpacks to {bytes} bytes, more than the limit of {UNPACKED_BYTES_MAX}")]
    TooManyUnpackedBytes {
        /// The decoded size in bytes.
        bytes: u64,
    },
}

impl InvalidRows {
    /// Returns the 0-based number of the offending row, if there is one.
    #[must_use]
    pub fn row(&self) -> Option<u64> {
        match self {
            InvalidRows::Row { row, .. }
            | InvalidRows::Value { row, .. }
            | InvalidRows::Null { row, .. } => Some(*row),
            InvalidRows::UnknownColumn { row, .. } | InvalidRows::Twice { row, .. } => *row,
            InvalidRows::Malformed { .. }
            | InvalidRows::MissingColumn { .. }
            | InvalidRows::Type { .. }
            | InvalidRows::TooManyEvents { .. }
            | InvalidRows::TooManyBytes { .. }
            | InvalidRows::TooManyUnpackedBytes { .. } => None,
        }
    }

    /// Returns the name of the offending column, if there is one.
    #[must_use]
    pub fn column(&self) -> Option<&str> {
        match self {
            InvalidRows::Value { column, .. }
            | InvalidRows::Null { column, .. }
            | InvalidRows::MissingColumn { column }
            | InvalidRows::UnknownColumn { column, .. }
            | InvalidRows::Twice { column, .. }
            | InvalidRows::Type { column, .. } => Some(column),
            InvalidRows::Malformed { .. }
            | InvalidRows::Row { .. }
            | InvalidRows::TooManyEvents { .. }
            | InvalidRows::TooManyBytes { .. }
            | InvalidRows::TooManyUnpackedBytes { .. } => None,
        }
    }

    /// Returns the message without the row number, for a row that is identified otherwise.
    #[must_use]
    pub fn reason(&self) -> String {
        match self {
            InvalidRows::Row { reason, .. } | InvalidRows::Value { reason, .. } => reason.clone(),
            InvalidRows::Null { .. } => "null in a column that is NOT NULL".to_owned(),
            other => {
                let message = other.to_string();
                message.strip_prefix(&at(&other.row())).unwrap_or(&message).to_owned()
            }
        }
    }

    /// Returns the advice that follows the message if the rows were meant for a stream, or "".
    #[must_use]
    pub fn remedy(&self) -> &'static str {
        match self {
            // A field inside a struct is not subject to the stream's policy.
            InvalidRows::UnknownColumn { column, .. } if !column.contains('.') => {
                " (add the column with ALTER STREAM, or set the stream's option unknown_fields to \
                 'ignore', 'keep' or 'add')"
            }
            _ => "",
        }
    }

    /// Adds `count` to the row number, for a batch that is preceded by `count` rows.
    #[must_use]
    pub fn with_row_offset(mut self, count: u64) -> InvalidRows {
        match &mut self {
            InvalidRows::Row { row, .. }
            | InvalidRows::Value { row, .. }
            | InvalidRows::Null { row, .. } => *row += count,
            InvalidRows::UnknownColumn { row, .. } | InvalidRows::Twice { row, .. } => {
                *row = row.map(|row| row + count);
            }
            InvalidRows::Malformed { .. }
            | InvalidRows::MissingColumn { .. }
            | InvalidRows::Type { .. }
            | InvalidRows::TooManyEvents { .. }
            | InvalidRows::TooManyBytes { .. }
            | InvalidRows::TooManyUnpackedBytes { .. } => {}
        }
        self
    }

    pub(super) fn malformed(reason: impl Into<String>) -> InvalidRows {
        InvalidRows::Malformed { reason: reason.into() }
    }
}

/// Returns the name in `known` that is most similar to `name`, if any is similar enough.
pub(super) fn nearest<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> Option<String> {
    // The minimum fraction of the longer name that must match.
    const LIKENESS_MIN: f64 = 0.6;
    let lower = name.to_lowercase();
    let mut best: Option<(f64, &str)> = None;
    for candidate in known {
        let likeness = strsim::normalized_damerau_levenshtein(&lower, &candidate.to_lowercase());
        let is_better = best.is_none_or(|(best, _)| best < likeness);
        if LIKENESS_MIN <= likeness && is_better {
            best = Some((likeness, candidate));
        }
    }
    best.map(|(_, candidate)| candidate.to_owned())
}

fn at(row: &Option<u64>) -> String {
    row.map_or_else(String::new, |row| format!("row {row}: "))
}

fn did_you_mean(nearest: &Option<String>) -> String {
    match nearest {
        Some(nearest) => format!("; did you mean \"{nearest}\"?"),
        None => String::new(),
    }
}
