//! Carries the error of an expression through the view engines, which do not know [`SqlError`].

use alluvium_sql::error::{ErrorKind, SqlError};
use alluvium_views::fold::EvaluateError;

/// Keeps the message, and the SQLSTATE of an invalid argument.
pub fn from_sql(error: SqlError) -> EvaluateError {
    let code = (error.kind() == ErrorKind::InvalidArgument).then_some(error.state().code());
    EvaluateError { reason: error.to_string(), code }
}

/// Reports a failed expression as an invalid argument.
pub fn to_sql(error: EvaluateError) -> SqlError {
    SqlError::invalid(error.reason).with_code(error.code)
}
