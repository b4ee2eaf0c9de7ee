//! Parsed JSON documents, in the normal form of `jsonb`.

use std::cmp::Ordering;
use std::fmt;

use bigdecimal::BigDecimal;
use jiter::{Jiter, JiterError, Peek};

/// Maximum nesting depth, which is that of the parser when it skips a value.
const DEPTH_MAX: usize = 200;
/// Maximum length of a number, and of its exponent's value. `1e999999999` is written in full.
pub const DIGITS_MAX: usize = 1_000;
/// The most zeros that [`normalize`] adds for each byte of a document.
const GROWTH_MAX: usize = 4;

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

/// Text that is not a document.
#[derive(Debug, thiserror::Error)]
pub enum InvalidJson {
    /// The text is not JSON.
    #[error("invalid input syntax for type json: {} at byte {}", .0.error_type, .0.index)]
    Syntax(JiterError),
    /// The document has too many levels.
    #[error("JSON is nested more than {DEPTH_MAX} deep")]
    Depth,
    /// A number has too many digits.
    #[error("a JSON number with over {DIGITS_MAX} digits is out of range")]
    Digits,
}

impl From<JiterError> for InvalidJson {
    fn from(error: JiterError) -> InvalidJson {
        InvalidJson::Syntax(error)
    }
}

/// Returns the text that a `JSONB` column stores for a document. Exponents stay if writing them out
/// would multiply its size, because the limits on a batch apply to its input.
pub fn normalize(text: &str) -> Result<String, InvalidJson> {
    let json = Json::parse(text)?;
    Ok(if json.zeros() <= GROWTH_MAX * text.len() { json.to_string() } else { format!("{json:#}") })
}

impl Json {
    /// Parses a document.
    pub fn parse(text: &str) -> Result<Json, InvalidJson> {
        let mut parser = Jiter::new(text.as_bytes());
        let first = parser.peek()?;
        let value = Json::read(&mut parser, first, 0)?;
        parser.finish()?;
        Ok(value)
    }

    fn read(parser: &mut Jiter<'_>, first: Peek, depth: usize) -> Result<Json, InvalidJson> {
        if DEPTH_MAX < depth {
            return Err(InvalidJson::Depth);
        }
        Ok(match first {
            Peek::Null => parser.known_null().map(|()| Json::Null)?,
            Peek::True | Peek::False => Json::Boolean(parser.known_bool(first)?),
            Peek::String => Json::String(parser.known_str()?.into()),
            Peek::Array => {
                let mut elements = Vec::new();
                let mut next = parser.known_array()?;
                while let Some(first) = next {
                    elements.push(Json::read(parser, first, depth + 1)?);
                    next = parser.array_step()?;
                }
                Json::Array(elements)
            }
            Peek::Object => {
                let mut members = Vec::new();
                let mut next = parser.known_object()?.map(String::from);
                while let Some(key) = next {
                    let first = parser.peek()?;
                    members.push((key, Json::read(parser, first, depth + 1)?));
                    next = parser.next_key()?.map(String::from);
                }
                Json::object(members)
            }
            _ => Json::Number(number(parser.known_number_bytes(first)?)?),
        })
    }

    /// Returns a bound on the zeros that the exponents of the numbers stand for.
    fn zeros(&self) -> usize {
        match self {
            Json::Null | Json::Boolean(_) | Json::String(_) => 0,
            Json::Number(number) => number.fractional_digit_count().unsigned_abs() as usize,
            Json::Array(elements) => elements.iter().map(Json::zeros).sum(),
            Json::Object(members) => members.iter().map(|(_, value)| value.zeros()).sum(),
        }
    }

    /// Makes an object. Of members with equal keys, the last one stays.
    pub fn object(mut members: Vec<(String, Json)>) -> Json {
        members.reverse();
        members.sort_by(|left, right| key_order(&left.0, &right.0));
        members.dedup_by(|later, earlier| later.0 == earlier.0);
        Json::Object(members)
    }

    /// Returns the value of an object's member.
    pub fn member(&self, key: &str) -> Option<&Json> {
        let Json::Object(members) = self else { return None };
        let index = members.binary_search_by(|(other, _)| key_order(other, key)).ok()?;
        Some(&members[index].1)
    }
}

fn number(digits: &[u8]) -> Result<BigDecimal, InvalidJson> {
    let number =
        (digits.len() <= DIGITS_MAX).then(|| BigDecimal::parse_bytes(digits, 10)).flatten();
    let is_small = |number: &BigDecimal| {
        usize::try_from(number.fractional_digit_count().unsigned_abs())
            .is_ok_and(|scale| scale <= DIGITS_MAX)
    };
    number.filter(is_small).ok_or(InvalidJson::Digits)
}

/// Returns a text as a JSON string.
pub fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// The alternate form keeps large exponents.
impl fmt::Display for Json {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = |index: usize| if index == 0 { "" } else { ", " };
        match self {
            Json::Null => f.write_str("null"),
            Json::Boolean(value) => write!(f, "{value}"),
            Json::Number(value) if f.alternate() => write!(f, "{value}"),
            Json::Number(value) => {
                value.with_scale(value.fractional_digit_count().max(0)).write_plain_string(f)
            }
            Json::String(text) => f.write_str(&quoted(text)),
            Json::Array(elements) => {
                f.write_str("[")?;
                for (index, element) in elements.iter().enumerate() {
                    f.write_str(separator(index))?;
                    fmt::Display::fmt(element, f)?;
                }
                f.write_str("]")
            }
            Json::Object(members) => {
                f.write_str("{")?;
                for (index, (key, value)) in members.iter().enumerate() {
                    write!(f, "{}{}: ", separator(index), quoted(key))?;
                    fmt::Display::fmt(value, f)?;
                }
                f.write_str("}")
            }
        }
    }
}
