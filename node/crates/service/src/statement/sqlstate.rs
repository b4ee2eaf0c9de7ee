//! Maps errors to SQLSTATE codes and to positions in the statement's text.

use alluvium_query::{ErrorKind, SqlError};

use super::StatementError;

/// The codes of invalid arguments, each with the phrases that select it. The first match counts.
const INVALID_ARGUMENTS: [(&str, &[&str]); 15] = [
    ("23505", &["duplicate key value"]),
    ("22012", &["division by zero", "divide by zero"]),
    ("2201B", &["invalid regular expression"]),
    (OUT_OF_RANGE, &["overflow", "out of range"]),
    ("22007", &["syntax for type time", "syntax for type date", "syntax for type interval"]),
    ("22P02", &["cannot cast", "invalid input syntax", "is no "]),
    // Unknown names and privileges have had this code since the first release.
    ("22P02", &["is not a type", "is not a quota", "is not an option of a"]),
    ("22P02", &["is not a stream: INSERT", "does not apply to"]),
    ("42702", &["is in more than one table"]),
    ("23502", &["NOT NULL"]),
    ("42883", &["operator does not exist"]),
    ("42804", &["cannot be matched", "must be of type", "cannot subscript"]),
    ("42803", &["in the GROUP BY clause", "aggregate functions are not", "cannot be nested"]),
    ("42P20", &["window functions are not allowed"]),
    ("21000", &["more than one row"]),
];

const OUT_OF_RANGE: &str = "22003";

/// The words that make a value that is out of range a time.
const TIME_WORDS: [&str; 8] =
    ["timestamp", "timestamptz", "date", "time", "interval", "year", "month", "day"];

/// Returns the SQLSTATE code of an error.
pub fn sql_state(error: &StatementError) -> &'static str {
    match error {
        StatementError::Sql(error) => of_sql(error),
        StatementError::Deadline { .. } | StatementError::Cancelled => "57014",
        StatementError::Full | StatementError::OverQuota { .. } => "53400",
    }
}

/// Derives the code from the error's kind, refined by phrases in its message: only those two reach
/// another node. Quoted names and values do not count. Rewording a phrase changes the code.
fn of_sql(error: &SqlError) -> &'static str {
    let outline = error.outline();
    let is_function = outline.starts_with("function ") || outline.starts_with("table function ");
    match error.kind() {
        _ if outline.contains("read-only transaction") => "25006",
        ErrorKind::Syntax => "42601",
        ErrorKind::NotFound if outline.starts_with("column ") => "42703",
        ErrorKind::NotFound if is_function => "42883",
        ErrorKind::NotFound if outline.starts_with("schema ") => "3F000",
        ErrorKind::NotFound => "42P01",
        ErrorKind::AlreadyExists if outline.starts_with("schema ") => "42P06",
        ErrorKind::AlreadyExists => "42P07",
        ErrorKind::Unsupported => "0A000",
        ErrorKind::InvalidArgument if is_function && outline.contains("does not exist") => "42883",
        ErrorKind::InvalidArgument => of_invalid_argument(&outline),
        ErrorKind::ResourceExhausted => "53200",
        ErrorKind::Unavailable => "57P03",
        ErrorKind::OutOfRange => "22023",
        ErrorKind::Cancelled => "57014",
        ErrorKind::Denied => "42501",
        // PostgreSQL's `statement_completion_unknown`.
        ErrorKind::InDoubt => "40003",
        // PostgreSQL's `data_corrupted`.
        ErrorKind::Internal if outline.starts_with("tiered storage has lost") => "XX001",
        ErrorKind::Internal => "XX000",
    }
}

fn of_invalid_argument(outline: &str) -> &'static str {
    let says = |phrases: &[&str]| phrases.iter().any(|phrase| outline.contains(phrase));
    let is_time = |word: &str| TIME_WORDS.iter().any(|time| time.eq_ignore_ascii_case(word));
    let mut words = outline.split(|letter: char| !letter.is_alphabetic());
    match INVALID_ARGUMENTS.iter().find(|(_, phrases)| says(phrases)) {
        Some(&(OUT_OF_RANGE, _)) if words.any(is_time) => "22008",
        Some((code, _)) => code,
        None => "22023",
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

    #[test]
    fn codes_follow_the_message_but_not_its_quoted_text() {
        for (reason, code) in [
            ("division by zero", "22012"),
            ("cannot cast string 'division by zero' to DATE", "22P02"),
            ("cannot cast string 'it's an overflow' to INTEGER", "22P02"),
            ("value \"99999\" is out of range for type SMALLINT", "22003"),
            ("column \"date\": numeric field overflow", "22003"),
            ("timestamp out of range", "22008"),
            ("function lower(INTEGER, TEXT) does not exist", "42883"),
            ("operator does not exist: DATE + BOOLEAN", "42883"),
            ("cannot execute INSERT in a read-only transaction", "25006"),
            ("step cannot be zero", "22023"),
        ] {
            assert_eq!(
                of_sql(&SqlError::InvalidArgument { reason: reason.into() }),
                code,
                "{reason}"
            );
        }
        let reason = "stream \"function\" does not exist".into();
        assert_eq!(of_sql(&SqlError::NotFound { reason }), "42P01");
    }
}
