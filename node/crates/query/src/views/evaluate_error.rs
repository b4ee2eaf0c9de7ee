//! Carries the error of an expression through the view engines, which do not know [`SqlError`].

use alluvium_sql::error::{ErrorKind, SqlError};
use alluvium_views::fold::EvaluateError;

/// Keeps the message, and the SQLSTATE of an invalid argument.
pub(super) fn from_sql(error: SqlError) -> EvaluateError {
    let code = (error.kind() == ErrorKind::InvalidArgument).then_some(error.state().code());
    EvaluateError { reason: error.to_string(), code }
}

/// Reports a failed expression as an invalid argument.
pub(super) fn to_sql(error: EvaluateError) -> SqlError {
    SqlError::invalid(error.reason).with_code(error.code)
}

#[cfg(test)]
mod tests {
    use alluvium_sql::error::SqlState;

    use super::*;

    #[test]
    fn the_code_does_not_depend_on_the_message() {
        let raised = SqlError::invalid("overflow").with_state(SqlState::DivisionByZero);
        assert_eq!(to_sql(from_sql(raised)).state(), SqlState::DivisionByZero);
        let unsupported = SqlError::unsupported("not here");
        assert_eq!(to_sql(from_sql(unsupported)).state(), SqlState::InvalidParameterValue);
    }
}
