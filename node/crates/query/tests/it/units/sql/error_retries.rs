//! Which errors may be retried.

use std::time::Duration;

use alluvium_sql::error::{ErrorKind, SqlError};

#[test]
fn errors_after_appended_rows_are_in_doubt() {
    let busy = SqlError::exhausted("it is full; try again in 50 ms")
        .with_retry_after(Some(Duration::from_millis(50)));
    let invalid = SqlError::invalid("row 7 is wrong");
    assert_eq!(busy.clone().after_rows(0).retry_after(), busy.retry_after());
    let cases = [
        (busy, ErrorKind::InDoubt, "append them again: it is full"),
        (SqlError::unavailable("gone"), ErrorKind::InDoubt, "again: gone"),
        (invalid, ErrorKind::InDoubt, "wrong (3 earlier rows were already appended)"),
    ];
    for (error, kind, end) in cases {
        let error = error.after_rows(3);
        assert_eq!((error.kind(), error.retry_after()), (kind, None));
        assert!(error.to_string().ends_with(end), "{error}");
    }
}
