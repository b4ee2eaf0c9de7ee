//! Turns the literals of a statement into parameters, so that statements share their templates.
//!
//! The scan knows only the few tokens that a template can have, and gives up at any other.

use alluvium_core::schema::ColumnType;
use alluvium_sql::parser::parameters::Parameter;

/// The longest text that is scanned. Longer statements seldom recur.
const TEXT_BYTES_MAX: usize = 2 << 10;

/// Any number with this many digits is a BIGINT.
const DIGITS_MAX: usize = 18;

/// The types that may stand before a string, as in `DATE '2026-01-31'`.
const NAMED_TYPES: [(&str, ColumnType); 3] = [
    ("DATE '", ColumnType::Date),
    ("TIMESTAMP '", ColumnType::Timestamp),
    ("TIMESTAMPTZ '", ColumnType::TimestampTz),
];

/// Returns true if the text begins with `INSERT`, `UPDATE` or `DELETE`.
pub(crate) fn starts_write(sql: &str) -> bool {
    ["INSERT", "UPDATE", "DELETE"].iter().any(|verb| starts_with(sql, verb))
}

fn starts_with(sql: &str, verb: &str) -> bool {
    sql.trim_start().get(..verb.len()).is_some_and(|start| start.eq_ignore_ascii_case(verb))
}

/// Returns the text with a placeholder for each integer, string and time, and their values.
#[must_use]
pub fn parameterize(sql: &str) -> Option<(String, Vec<Parameter>)> {
    let has_verb = starts_write(sql) || starts_with(sql, "SELECT");
    if !has_verb || TEXT_BYTES_MAX < sql.len() || sql.contains('\\') {
        return None;
    }
    let mut text = String::with_capacity(sql.len());
    let mut parameters = Vec::new();
    let mut rest = sql;
    while !rest.is_empty() {
        let (length, column_type) = next_token(&text, rest)?;
        let token = &rest[..length];
        rest = &rest[length..];
        let Some(column_type) = column_type else {
            text.push_str(token);
            continue;
        };
        // Without delimiters it would be part of another token, as in `1.5`, `x'0f'` or `'a''b'`.
        if !text.ends_with(is_delimiter) || rest.starts_with(|next| !is_delimiter(next)) {
            return None;
        }
        let value = token.split('\'').nth(1).unwrap_or(token);
        parameters.push(Parameter { column_type, text: Some(value.into()) });
        text.push('$');
        text.push_str(&parameters.len().to_string());
    }
    Some((text, parameters))
}

/// Returns the length of the token with which `rest` begins, and its type if it is a literal.
fn next_token(before: &str, rest: &str) -> Option<(usize, Option<ColumnType>)> {
    let integer = |sign: usize| {
        let digits = rest.bytes().skip(sign).take_while(u8::is_ascii_digit).count();
        (digits <= DIGITS_MAX).then_some((sign + digits, Some(ColumnType::BigInt)))
    };
    if let Some((start, column_type)) = named_type(rest) {
        return Some((start + rest[start..].find('\'')? + 1, Some(column_type)));
    }
    match rest.as_bytes() {
        [b'0'..=b'9', ..] => integer(0),
        [b'-', b'0'..=b'9', ..] if expects_operand(before) => integer(1),
        [b'-', b'-', ..] => None,
        [b'\'', ..] => Some((rest[1..].find('\'')? + 2, Some(ColumnType::Text))),
        [b'"', ..] => Some((rest[1..].find('"')? + 2, None)),
        [b'a'..=b'z' | b'A'..=b'Z' | b'_', ..] => {
            let word = rest.bytes().take_while(|it| it.is_ascii_alphanumeric() || *it == b'_');
            Some((word.count(), None))
        }
        [b'.' | b'*', ..] => Some((1, None)),
        _ => rest.starts_with(is_delimiter).then_some((1, None)),
    }
}

/// Returns the start of the value and the type, if `rest` begins with one of the [`NAMED_TYPES`].
fn named_type(rest: &str) -> Option<(usize, ColumnType)> {
    let has = |opening: &str| {
        rest.get(..opening.len()).is_some_and(|start| start.eq_ignore_ascii_case(opening))
    };
    let (opening, column_type) = NAMED_TYPES.into_iter().find(|(opening, _)| has(opening))?;
    Some((opening.len(), column_type))
}

/// Returns true if a minus after this text is a sign, and not an operator or a part of one.
fn expects_operand(text: &str) -> bool {
    let operators = ['=', '+', '-'];
    let trimmed = text.trim_end();
    trimmed.ends_with(['(', ',']) || (trimmed.ends_with(operators) && !text.ends_with(operators))
}

fn is_delimiter(character: char) -> bool {
    matches!(character, ' ' | '\t' | '\r' | '\n' | '(' | ')' | ',' | ';' | '=' | '+' | '-')
}
