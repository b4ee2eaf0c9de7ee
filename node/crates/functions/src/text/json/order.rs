//! Sort keys for JSON values: texts that compare as `jsonb` values do.
//!
//! Comparisons, joins and sorts on JSON are planned on these keys. The order of types is null,
//! string, number, boolean, array, object. Arrays and objects compare by their length first.

use std::borrow::Cow;
use std::fmt::Write;

use bigdecimal::BigDecimal;
use bigdecimal::num_bigint::Sign;

use super::build;
use super::extract::type_name;
use super::value::{DIGITS_MAX, Json, parse};
use crate::declaration::Declaration;
use crate::scalar::call::Row;
use crate::scalar::definition::Definition;
use crate::scalar::kernel::{Kernel, Outcome};
use crate::scalar::parameters::Kind::{Any, Text};

/// Returns the key of a JSON text. Other text counts as a string.
///
/// If the name of a JSON type follows, values of other types have no key.
pub const KEY: Definition =
    Definition::new(Declaration::internal("json_sort_key"), &[Text], Kernel::Text(of_json))
        .optional(&[Text])
        .hidden();
/// Returns the key that a SQL value has as JSON.
pub const VALUE_KEY: Definition = Definition::new(
    Declaration::internal("json_sort_key_of_value"),
    &[Any],
    Kernel::Text(of_value),
)
.hidden();

/// The functions of this module.
pub(crate) const FUNCTIONS: &[Definition] = &[KEY, VALUE_KEY];

fn of_json(row: Row<'_>) -> Outcome<Cow<'_, str>> {
    let text = row.text(0);
    if row.optional_text(1).is_some_and(|wanted| type_name(text).ok() != Some(wanted)) {
        return Ok(None);
    }
    Ok(Some(key(&parse(text).unwrap_or_else(|_| Json::String(text.into()))).into()))
}

fn of_value(row: Row<'_>) -> Outcome<Cow<'_, str>> {
    Ok(Some(key(&parse(&build::argument(row, 0)?)?).into()))
}

fn key(json: &Json) -> String {
    let mut key = String::new();
    // As a whole document, the empty array precedes everything.
    if *json != Json::Array(Vec::new()) {
        write_key(json, &mut key);
    }
    key
}

fn write_key(json: &Json, key: &mut String) {
    // Writing to a string cannot fail.
    match json {
        Json::Null => key.push('a'),
        Json::String(text) => write_string(text, key),
        Json::Number(number) => write_number(number, key),
        Json::Boolean(value) => key.push(if *value { 'g' } else { 'f' }),
        Json::Array(elements) => {
            let _ = write!(key, "h{:08x}", elements.len());
            elements.iter().for_each(|element| write_key(element, key));
        }
        Json::Object(members) => {
            let _ = write!(key, "i{:08x}", members.len());
            for (name, value) in members {
                write_string(name, key);
                write_key(value, key);
            }
        }
    }
}

/// Writes a string that ends in two zeros. A zero within it is followed by a one.
fn write_string(text: &str, key: &mut String) {
    key.extend(["b", &text.replace('\0', "\0\x01"), "\0\0"]);
}

/// Writes the sign, the magnitude and the digits. A negative number has their complements.
fn write_number(number: &BigDecimal, key: &mut String) {
    let (integer, scale) = number.normalized().into_bigint_and_exponent();
    let digits = integer.magnitude().to_string();
    // The scale is at most the limit, so this is positive.
    let magnitude = (digits.len() + 2 * DIGITS_MAX) as i64 - scale;
    let text = format!("{magnitude:05}{digits}");
    match integer.sign() {
        Sign::Minus => {
            key.push('c');
            key.extend(text.bytes().map(|digit| char::from(b'9' - (digit - b'0'))));
            key.push('~');
        }
        Sign::NoSign => key.push('d'),
        Sign::Plus => key.extend(["e", &text, " "]),
    }
}
