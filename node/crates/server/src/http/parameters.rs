//! The query parameter `parameters`, which has the values of a subscription's condition.

use alluvium_query::Literal;
use axum::http::StatusCode;
use serde_json::Value;

use super::failure::Failure;

/// Parses a JSON array of values. An empty text has none.
pub(super) fn parse(text: &str) -> Result<Vec<Literal>, Failure> {
    if text.is_empty() {
        return Ok(Vec::new());
    }
    let invalid = || {
        let text = "parameters must be a JSON array of strings, numbers, booleans and nulls, such \
                    as [\"acme\", 7]";
        Failure::new(StatusCode::BAD_REQUEST, "22023", text.to_owned())
    };
    let values: Vec<Value> = serde_json::from_str(text).map_err(|_| invalid())?;
    let literals = values.into_iter().map(|value| match value {
        Value::Null => Ok(Literal::Null),
        Value::Bool(value) => Ok(Literal::Boolean(value)),
        Value::Number(number) => Ok(Literal::Number(number.to_string())),
        Value::String(text) => Ok(Literal::Text(text)),
        Value::Array(_) | Value::Object(_) => Err(invalid()),
    });
    literals.collect()
}
