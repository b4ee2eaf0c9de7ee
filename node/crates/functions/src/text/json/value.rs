//! Parsed JSON documents, with the errors of SQL.

use alluvium_formats::jsonb::InvalidJson;
use alluvium_sql::error::{SqlError, SqlState};
use jiter::{JiterError, JiterErrorType, JsonErrorType};

pub use alluvium_formats::jsonb::Json;
pub(super) use alluvium_formats::jsonb::{DIGITS_MAX, quoted};

/// Parses a document.
pub(super) fn parse(text: &str) -> Result<Json, SqlError> {
    Json::parse(text).map_err(|error| to_sql(&error))
}

/// Returns the error for text that is not JSON.
pub(super) fn malformed(error: JiterError) -> SqlError {
    to_sql(&error.into())
}

fn to_sql(error: &InvalidJson) -> SqlError {
    SqlError::invalid(error.to_string()).with_state(match error {
        InvalidJson::Digits
        | InvalidJson::Syntax(JiterError {
            error_type: JiterErrorType::JsonError(JsonErrorType::NumberOutOfRange),
            ..
        }) => SqlState::NumericOutOfRange,
        InvalidJson::Syntax(_) => SqlState::InvalidText,
        InvalidJson::Depth => SqlState::InvalidParameterValue,
    })
}
