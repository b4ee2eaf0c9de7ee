//! Converts the errors of the lower crates.

use alluvium_connectors::ConnectorError;
use alluvium_core::codec::Malformed;
use alluvium_core::meta::access::decide::Refused;
use alluvium_core::schema::{InvalidChange, InvalidSchema};
use alluvium_formats::rows::InvalidRows;
use alluvium_formats::sql::script::TokenizeError;

use super::{ErrorKind, SqlError, SqlState};

impl From<TokenizeError> for SqlError {
    fn from(error: TokenizeError) -> SqlError {
        SqlError::syntax(error.to_string()).classified()
    }
}

impl From<InvalidSchema> for SqlError {
    fn from(error: InvalidSchema) -> SqlError {
        let invalid = SqlError::invalid(error.to_string());
        match error {
            InvalidSchema::Key { .. } => invalid.with_state(SqlState::NotNullViolation),
            _ => invalid,
        }
    }
}

impl From<InvalidChange> for SqlError {
    fn from(error: InvalidChange) -> SqlError {
        match error {
            InvalidChange::Schema(error) => error.into(),
            InvalidChange::NoMissingValue { .. } => {
                SqlError::invalid(error.to_string()).with_state(SqlState::NotNullViolation)
            }
            InvalidChange::NotWider { .. } => SqlError::invalid(error.to_string()),
        }
    }
}

impl From<InvalidRows> for SqlError {
    fn from(error: InvalidRows) -> SqlError {
        let invalid = SqlError::invalid(error.to_string());
        match error {
            InvalidRows::Null { .. } | InvalidRows::MissingColumn { .. } => {
                invalid.with_state(SqlState::NotNullViolation)
            }
            InvalidRows::UnknownColumn { .. } => invalid.with_state(SqlState::InvalidText),
            // The reason for a bad value is a string, which may be Arrow's.
            _ => invalid.classified(),
        }
    }
}

impl From<Malformed> for SqlError {
    fn from(error: Malformed) -> SqlError {
        SqlError::internal(format!("decode a message from another node: {error}"))
    }
}

impl From<ConnectorError> for SqlError {
    fn from(error: ConnectorError) -> SqlError {
        match error {
            ConnectorError::Invalid(reason) => {
                SqlError::new(ErrorKind::InvalidArgument, reason).classified()
            }
            ConnectorError::Denied(reason) => SqlError::denied(reason),
            ConnectorError::NotFound(reason) => SqlError::not_found(reason),
            ConnectorError::Exists(reason) => SqlError::already_exists(reason),
            ConnectorError::Unavailable(reason) => SqlError::unavailable(reason),
        }
    }
}

impl From<Refused> for SqlError {
    fn from(refused: Refused) -> SqlError {
        SqlError::denied(refused.to_string())
    }
}
