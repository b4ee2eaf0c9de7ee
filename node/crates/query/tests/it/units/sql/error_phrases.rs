//! The SQLSTATE that a message implies.

use alluvium_sql::error::{ErrorKind, SqlError};

fn of_sql(error: SqlError) -> &'static str {
    error.classified().state().code()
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
        assert_eq!(of_sql(SqlError::new(ErrorKind::InvalidArgument, reason)), code, "{reason}");
    }
    let reason = "stream \"function\" does not exist";
    assert_eq!(of_sql(SqlError::not_found(reason)), "42P01");
}
