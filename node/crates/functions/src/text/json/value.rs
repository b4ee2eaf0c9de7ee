//! Parsed JSON documents, in the normal form of `jsonb`.

use std::cmp::Ordering;
use std::fmt;

use alluvium_sql::error::{SqlError, SqlState};
use bigdecimal::BigDecimal;
use jiter::{Jiter, JiterError, JiterErrorType, JsonErrorType, Peek};

/// Maximum nesting depth, which is that of the parser when it skips a value.
const DEPTH_MAX: usize = 200;
/// Maximum length of a number, and of its exponent's value. `1e999999999` is written in full.
pub(super) const DIGITS_MAX: usize = 1_000;

/// A JSON value. The members of an object have distinct keys and are in [`key_order`].
#[derive(Clone, Debug, PartialEq)]
pub enum Json {
    /// `null`.
    Null,
    /// `true` or `false`.
    Boolean(bool),
    /// An exact number.
    Number(BigDecimal),
    /// A string, without its escapes.
    String(String),
    /// The elements of an array.
    Array(Vec<Json>),
    /// The keys and values of an object.
    Object(Vec<(String, Json)>),
}

/// Orders keys as `jsonb` does: the shorter first.
fn key_order(left: &str, right: &str) -> Ordering {
    (left.len(), left).cmp(&(right.len(), right))
}

/// Returns the error for text that is not JSON.
pub(super) fn malformed(error: JiterError) -> SqlError {
    let JiterError { error_type, index } = error;
    let state = match error_type {
        JiterErrorType::JsonError(JsonErrorType::NumberOutOfRange) => SqlState::NumericOutOfRange,
        _ => SqlState::InvalidText,
    };
    SqlError::invalid(format!("invalid input syntax for type json: {error_type} at byte {index}"))
        .with_state(state)
}

impl Json {
    /// Parses a document.
    pub fn parse(text: &str) -> Result<Json, SqlError> {
        let mut parser = Jiter::new(text.as_bytes());
        let first = parser.peek().map_err(malformed)?;
        let value = Json::read(&mut parser, first, 0)?;
        parser.finish().map_err(malformed)?;
        Ok(value)
    }

    fn read(parser: &mut Jiter<'_>, first: Peek, depth: usize) -> Result<Json, SqlError> {
        if DEPTH_MAX < depth {
            return Err(SqlError::invalid(format!("JSON is nested more than {DEPTH_MAX} deep")));
        }
        Ok(match first {
            Peek::Null => parser.known_null().map(|()| Json::Null).map_err(malformed)?,
            Peek::True | Peek::False => Json::Boolean(parser.known_bool(first).map_err(malformed)?),
            Peek::String => Json::String(parser.known_str().map_err(malformed)?.into()),
            Peek::Array => {
                let mut elements = Vec::new();
                let mut next = parser.known_array().map_err(malformed)?;
                while let Some(first) = next {
                    elements.push(Json::read(parser, first, depth + 1)?);
                    next = parser.array_step().map_err(malformed)?;
                }
                Json::Array(elements)
            }
            Peek::Object => {
                let mut members = Vec::new();
                let mut next = parser.known_object().map_err(malformed)?.map(String::from);
                while let Some(key) = next {
                    let first = parser.peek().map_err(malformed)?;
                    members.push((key, Json::read(parser, first, depth + 1)?));
                    next = parser.next_key().map_err(malformed)?.map(String::from);
                }
                Json::object(members)
            }
            _ => Json::Number(number(parser.known_number_bytes(first).map_err(malformed)?)?),
        })
    }

    /// Makes an object. Of members with equal keys, the last one stays.
    pub(super) fn object(mut members: Vec<(String, Json)>) -> Json {
        members.reverse();
        members.sort_by(|left, right| key_order(&left.0, &right.0));
        members.dedup_by(|later, earlier| later.0 == earlier.0);
        Json::Object(members)
    }

    /// Returns the value of an object's member.
    pub(super) fn member(&self, key: &str) -> Option<&Json> {
        let Json::Object(members) = self else { return None };
        let index = members.binary_search_by(|(other, _)| key_order(other, key)).ok()?;
        Some(&members[index].1)
    }
}

fn number(digits: &[u8]) -> Result<BigDecimal, SqlError> {
    let number =
        (digits.len() <= DIGITS_MAX).then(|| BigDecimal::parse_bytes(digits, 10)).flatten();
    let is_small = |number: &BigDecimal| {
        usize::try_from(number.fractional_digit_count().unsigned_abs())
            .is_ok_and(|scale| scale <= DIGITS_MAX)
    };
    number.filter(is_small).ok_or_else(|| {
        SqlError::invalid(format!("a JSON number with over {DIGITS_MAX} digits is out of range"))
            .with_state(SqlState::NumericOutOfRange)
    })
}

/// Returns a text as a JSON string.
pub(super) fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

impl fmt::Display for Json {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = |index: usize| if index == 0 { "" } else { ", " };
        match self {
            Json::Null => f.write_str("null"),
            Json::Boolean(value) => write!(f, "{value}"),
            Json::Number(value) => {
                value.with_scale(value.fractional_digit_count().max(0)).write_plain_string(f)
            }
            Json::String(text) => f.write_str(&quoted(text)),
            Json::Array(elements) => {
                f.write_str("[")?;
                for (index, element) in elements.iter().enumerate() {
                    write!(f, "{}{element}", separator(index))?;
                }
                f.write_str("]")
            }
            Json::Object(members) => {
                f.write_str("{")?;
                for (index, (key, value)) in members.iter().enumerate() {
                    write!(f, "{}{}: {value}", separator(index), quoted(key))?;
                }
                f.write_str("}")
            }
        }
    }
}
