//! The SQLSTATE code of a failed statement, and the position in its text.

use alluvium_query::SqlState;

use super::StatementError;

/// Returns the SQLSTATE code of an error.
pub fn sql_state(error: &StatementError) -> &'static str {
    let state = match error {
        StatementError::Sql(error) => error.state(),
        StatementError::Deadline { .. } | StatementError::Cancelled => SqlState::QueryCancelled,
        StatementError::Full | StatementError::OverQuota { .. } => SqlState::LimitExceeded,
    };
    state.code()
}

/// Returns true for the states of a statement that has failed because of another transaction.
pub fn is_conflict(state: SqlState) -> bool {
    matches!(
        state,
        SqlState::SerializationFailure | SqlState::DeadlockDetected | SqlState::LockNotAvailable
    )
}

/// Returns the 1-based character position of an error in `sql`.
pub fn error_position(sql: &str, error: &StatementError) -> Option<usize> {
    let StatementError::Sql(error) = error else { return None };
    error.position(sql)
}
