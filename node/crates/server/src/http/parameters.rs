//! The query parameter `parameters`, which has the values of a subscription's condition.

use alluvium_query::Literal;
use axum::http::StatusCode;
use serde_json::value::RawValue;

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
    let values: Vec<&RawValue> = serde_json::from_str(text).map_err(|_| invalid())?;
    values.into_iter().map(|value| literal(value.get()).ok_or_else(invalid)).collect()
}

/// Converts a valid JSON value, unless it is an array or an object.
fn literal(json: &str) -> Option<Literal> {
    match json {
        "null" => Some(Literal::Null),
        "true" => Some(Literal::Boolean(true)),
        "false" => Some(Literal::Boolean(false)),
        // A number keeps its digits, which a floating-point value would round.
        _ if json.starts_with(|first: char| first == '-' || first.is_ascii_digit()) => {
            Some(Literal::Number(json.to_owned()))
        }
        _ => serde_json::from_str(json).ok().map(Literal::Text),
    }
}
