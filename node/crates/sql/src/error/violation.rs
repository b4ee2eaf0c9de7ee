//! The messages for violated constraints, and the fields that drivers take from them.
//!
//! A violation crosses row decoders and nodes as text, so this module both writes and reads it.

use alluvium_core::meta::split_table_name;

use super::{ErrorKind, SqlError, SqlState};

/// The parts of a message that PostgreSQL sends as separate fields.
#[derive(Debug, PartialEq, Eq)]
pub struct Violation<'a> {
    /// The name of the constraint.
    pub constraint: &'a str,
    /// The name of the table within its schema.
    pub table: &'a str,
    /// The sentence that has the duplicate key.
    pub detail: Option<String>,
}

impl SqlError {
    /// Creates the error for a duplicate. `key` has the form `(a, b)=(1, 2)`.
    pub fn unique_violation(table: &str, constraint: &str, key: &str) -> SqlError {
        let (_, table) = split_table_name(table);
        let reason = format!(
            "duplicate key value violates unique constraint \"{constraint}\" of relation \
             \"{table}\": {key} exists already"
        );
        SqlError::new(ErrorKind::InvalidArgument, reason).with_state(SqlState::UniqueViolation)
    }

    /// Creates the error for a row that makes a condition false.
    pub fn check_violation(table: &str, constraint: &str) -> SqlError {
        let (_, table) = split_table_name(table);
        let reason =
            format!("new row for relation \"{table}\" violates check constraint \"{constraint}\"");
        SqlError::new(ErrorKind::InvalidArgument, reason).with_state(SqlState::CheckViolation)
    }
}

impl<'a> Violation<'a> {
    /// Reads the message of an error with this SQLSTATE.
    pub fn of(code: &str, message: &'a str) -> Option<Violation<'a>> {
        if code != SqlState::UniqueViolation.code() && code != SqlState::CheckViolation.code() {
            return None;
        }
        let (constraint, _) = message.split_once("constraint \"")?.1.split_once('"')?;
        let (table, rest) = message.split_once("relation \"")?.1.split_once('"')?;
        let key = rest.strip_prefix(": ").and_then(|rest| rest.rsplit_once(" exists already"));
        let detail = key.map(|(key, _)| format!("Key {key} already exists."));
        Some(Violation { constraint, table, detail })
    }
}
