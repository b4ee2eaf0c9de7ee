//! Finds the SQLSTATE of an error that arrives only as text.
//!
//! Such text comes from a library, a foreign server, a node of an earlier release, or a crate that
//! reports a reason as a string. Earlier releases send all of these phrases.

use super::{ErrorKind, SqlState};

/// The codes of invalid arguments, each with the phrases that select it. The first match counts.
const INVALID_ARGUMENTS: [(SqlState, &[&str]); 17] = [
    (SqlState::UniqueViolation, &["duplicate key value"]),
    (SqlState::CheckViolation, &["violates check constraint"]),
    (SqlState::SequenceExhausted, &["value of sequence"]),
    (SqlState::DivisionByZero, &["division by zero", "divide by zero"]),
    (SqlState::InvalidRegex, &["invalid regular expression"]),
    (SqlState::NumericOutOfRange, &["overflow", "out of range"]),
    (
        SqlState::InvalidDatetimeFormat,
        &["syntax for type time", "syntax for type date", "syntax for type interval"],
    ),
    (SqlState::InvalidText, &["cannot cast", "invalid input syntax", "is no "]),
    // Unknown names and privileges have had this code since the first release.
    (SqlState::InvalidText, &["is not a type", "is not a quota", "is not an option of a"]),
    (SqlState::InvalidText, &["is not a stream: INSERT", "does not apply to"]),
    (SqlState::AmbiguousColumn, &["is in more than one table"]),
    (SqlState::NotNullViolation, &["NOT NULL"]),
    (SqlState::UndefinedOperator, &["operator does not exist"]),
    (SqlState::DatatypeMismatch, &["cannot be matched", "must be of type", "cannot subscript"]),
    (
        SqlState::GroupingError,
        &["in the GROUP BY clause", "aggregate functions are not", "cannot be nested"],
    ),
    (SqlState::WindowingError, &["window functions are not allowed"]),
    (SqlState::CardinalityViolation, &["more than one row"]),
];

/// The words that make a value that is out of range a time.
const TIME_WORDS: [&str; 8] =
    ["timestamp", "timestamptz", "date", "time", "interval", "year", "month", "day"];

/// Returns the condition that a message names. `outline` is the message without its quoted text.
pub(super) fn state(kind: ErrorKind, outline: &str) -> SqlState {
    let is_function = outline.starts_with("function ") || outline.starts_with("table function ");
    match kind {
        ErrorKind::InvalidArgument | ErrorKind::Internal
            if outline.contains("read-only transaction") =>
        {
            SqlState::ReadOnlyTransaction
        }
        ErrorKind::InvalidArgument if is_function && outline.contains("does not exist") => {
            SqlState::UndefinedFunction
        }
        ErrorKind::InvalidArgument => of_invalid_argument(outline),
        ErrorKind::Internal if outline.starts_with("tiered storage has lost") => {
            SqlState::DataCorrupted
        }
        _ => SqlState::of_kind(kind),
    }
}

fn of_invalid_argument(outline: &str) -> SqlState {
    let says = |phrases: &[&str]| phrases.iter().any(|phrase| outline.contains(phrase));
    let is_time = |word: &str| TIME_WORDS.iter().any(|time| time.eq_ignore_ascii_case(word));
    let mut words = outline.split(|letter: char| !letter.is_alphabetic());
    match INVALID_ARGUMENTS.iter().find(|(_, phrases)| says(phrases)) {
        Some(&(SqlState::NumericOutOfRange, _)) if words.any(is_time) => SqlState::DatetimeOverflow,
        Some(&(state, _)) => state,
        None => SqlState::InvalidParameterValue,
    }
}
