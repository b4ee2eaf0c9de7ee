//! Maps errors to SQLSTATE codes and to positions in the statement's text.

use alluvium_query::{ErrorKind, SqlError};

use super::StatementError;

/// Phrases of the errors about unknown names and privileges that have the released SQLSTATE 22P02.
const UNKNOWN_NAME_PHRASES: [&str; 5] = [
    "is not a type",
    "is not a quota",
    "is not an option of a",
    "is not a stream: INSERT",
    "does not apply to",
];

/// Returns the SQLSTATE code of an error.
pub fn sql_state(error: &StatementError) -> &'static str {
    match error {
        StatementError::Sql(error) => of_sql(error),
        StatementError::Deadline { .. } | StatementError::Cancelled => "57014",
        StatementError::Full | StatementError::OverQuota { .. } => "53400",
    }
}

/// Derives the code from the error's kind, refined by phrases in its message. Rewording a message
/// that contains one of these phrases changes its code.
fn of_sql(error: &SqlError) -> &'static str {
    let message = error.to_string();
    let says = |part: &str| message.contains(part);
    match error.kind() {
        ErrorKind::Syntax => "42601",
        ErrorKind::NotFound if message.starts_with("column ") => "42703",
        ErrorKind::NotFound if says("function") => "42883",
        ErrorKind::NotFound => "42P01",
        ErrorKind::AlreadyExists => "42P07",
        ErrorKind::Unsupported => "0A000",
        ErrorKind::InvalidArgument if says("in a read-only transaction") => "25006",
        ErrorKind::InvalidArgument if says("divide by zero") => "22012",
        ErrorKind::InvalidArgument if says("cannot cast") || says("is no ") => "22P02",
        ErrorKind::InvalidArgument if UNKNOWN_NAME_PHRASES.into_iter().any(says) => "22P02",
        ErrorKind::InvalidArgument if says("overflow") || says("out of range") => "22003",
        ErrorKind::InvalidArgument if says("is in more than one table") => "42702",
        ErrorKind::InvalidArgument if says("null") && says("NOT NULL") => "23502",
        ErrorKind::InvalidArgument => "22023",
        ErrorKind::ResourceExhausted => "53200",
        ErrorKind::Unavailable => "57P03",
        ErrorKind::OutOfRange => "22023",
        ErrorKind::Cancelled => "57014",
        ErrorKind::Denied => "42501",
        // PostgreSQL's `statement_completion_unknown`.
        ErrorKind::InDoubt => "40003",
        ErrorKind::Internal => "XX000",
    }
}

/// Returns the 1-based character position of an error in `sql`. Uses the line and column in the
/// message if present, and otherwise the first name that the message quotes.
pub fn error_position(sql: &str, message: &str) -> Option<usize> {
    reported_position(sql, message).or_else(|| quoted_name(sql, message))
}

fn reported_position(sql: &str, message: &str) -> Option<usize> {
    let (_, rest) = message.rsplit_once("Line: ")?;
    let (line, rest) = rest.split_once(", Column: ")?;
    let digits = rest.find(|letter: char| !letter.is_ascii_digit()).unwrap_or(rest.len());
    let (line, column) = (line.parse::<usize>().ok()?, rest[..digits].parse::<usize>().ok()?);
    let before = sql.split_inclusive('\n').take(line.checked_sub(1)?);
    let before: usize = before.map(|line| line.chars().count()).sum();
    let position = before + column;
    (1..=sql.chars().count() + 1).contains(&position).then_some(position)
}

/// Returns the position at which the quoted name first occurs as a whole word.
fn quoted_name(sql: &str, message: &str) -> Option<usize> {
    let (_, rest) = message.split_once('"')?;
    let (name, _) = rest.split_once('"')?;
    let name = name.rsplit('.').next().filter(|name| !name.is_empty())?;
    let (lower, name) = (sql.to_lowercase(), name.to_lowercase());
    if lower.len() != sql.len() {
        return None;
    }
    let is_part = |letter: char| letter.is_alphanumeric() || letter == '_';
    let found = lower.match_indices(&name).find(|(at, _)| {
        let is_begun = lower[..*at].chars().next_back().is_some_and(is_part);
        let goes_on = lower[at + name.len()..].chars().next().is_some_and(is_part);
        !is_begun && !goes_on
    });
    found.map(|(at, _)| sql[..at].chars().count() + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_follows_the_message() {
        let sql = "SELECT é,\n  FRM t";
        assert_eq!(error_position(sql, "expected: x at Line: 2, Column: 3"), Some(13));
        assert_eq!(error_position(sql, "column \"t\" does not exist"), Some(17));
        assert_eq!(error_position("SELECT at, t", "column \"a.t\" does not exist"), Some(12));
        assert_eq!(error_position("SELECT 1", "out of memory"), None);
    }
}
