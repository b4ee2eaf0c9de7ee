//! The error of an expression keeps its SQLSTATE on its way through a view.

use alluvium_query::testing::internals::{from_sql, to_sql};
use alluvium_sql::error::{SqlError, SqlState};

#[test]
fn the_code_does_not_depend_on_the_message() {
    let raised = SqlError::invalid("overflow").with_state(SqlState::DivisionByZero);
    assert_eq!(to_sql(from_sql(raised)).state(), SqlState::DivisionByZero);
    let unsupported = SqlError::unsupported("not here");
    assert_eq!(to_sql(from_sql(unsupported)).state(), SqlState::InvalidParameterValue);
}
