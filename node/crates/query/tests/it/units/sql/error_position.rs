//! The position of an error in its statement.

use alluvium_sql::error::SqlError;

fn error_position(sql: &str, message: &str) -> Option<usize> {
    SqlError::syntax(message).classified().position(sql)
}

#[test]
fn position_follows_the_message() {
    let sql = "SELECT é,\n  FRM t";
    assert_eq!(error_position(sql, "expected: x at Line: 2, Column: 3"), Some(13));
    assert_eq!(error_position(sql, "column \"t\" does not exist"), Some(17));
    assert_eq!(error_position("SELECT at, t", "column \"a.t\" does not exist"), Some(12));
    assert_eq!(error_position("SELECT 1", "out of memory"), None);
}
