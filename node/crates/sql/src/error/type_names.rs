//! Replaces Arrow's names of types in a message by those of SQL.

use super::{literals, quotes};

/// Maximum nesting depth of the types that are named in full.
const DEPTH_MAX: usize = 16;

/// Returns the message with SQL's names for types, and with `Int64(1)` as `1`.
pub fn in_sql(message: &str) -> String {
    replace(&literals::in_sql(message), 0)
}

fn replace(message: &str, depth: usize) -> String {
    let mut out = String::with_capacity(message.len());
    let mut rest = message;
    while let Some(first) = rest.chars().next() {
        let is_word = |letter: char| letter.is_alphanumeric() || letter == '_';
        let word = rest.split(|letter| !is_word(letter)).next().unwrap_or_default();
        let mut length = word.len().max(first.len_utf8());
        if matches!(first, '\'' | '"') && !out.ends_with(char::is_alphanumeric) {
            length = quotes::parts(rest).next().map_or(length, |(_, quoted)| quoted.len());
        } else if first.is_ascii_uppercase()
            && !out.ends_with('.')
            && name(word, Some(""), DEPTH_MAX).is_some()
        {
            let inner = parenthesized(&rest[length..]);
            if let Some(name) = name(word, inner, depth) {
                out.push_str(&name);
                rest = &rest[length + inner.map_or(0, |inner| inner.len() + 2)..];
                continue;
            }
        }
        out.push_str(&rest[..length]);
        rest = &rest[length..];
    }
    out
}

/// Returns what is between the parentheses at the start of a text.
fn parenthesized(text: &str) -> Option<&str> {
    let text = text.strip_prefix('(')?;
    let (mut depth, mut start) = (1_usize, 0);
    for (plain, quoted) in quotes::parts(text) {
        for (at, parenthesis) in plain.match_indices(['(', ')']) {
            depth = if parenthesis == "(" { depth + 1 } else { depth - 1 };
            if depth == 0 {
                return Some(&text[..start + at]);
            }
        }
        start += plain.len() + quoted.len();
    }
    None
}

/// Returns the SQL for a word and for what follows it in parentheses, if that is a type or a value.
fn name(word: &str, inner: Option<&str>, depth: usize) -> Option<String> {
    let nested =
        |text: &str| if depth < DEPTH_MAX { replace(text, depth + 1) } else { "…".into() };
    let simple = match (word, inner) {
        ("Null", _) => "NULL",
        ("Boolean", _) => "BOOLEAN",
        ("Int8" | "Int16" | "UInt8", _) => "SMALLINT",
        ("Int32" | "UInt16", _) => "INTEGER",
        ("Int64" | "UInt32" | "UInt64", _) => "BIGINT",
        ("Float16" | "Float32", _) => "REAL",
        ("Float64", _) => "DOUBLE PRECISION",
        ("Utf8" | "Utf8View" | "LargeUtf8", _) => "TEXT",
        ("Binary" | "BinaryView" | "LargeBinary", _) => "BYTEA",
        ("Date32" | "Date64", _) => "DATE",
        ("Decimal32" | "Decimal64" | "Decimal128" | "Decimal256", _) => {
            let is_type = |inner: &&str| inner.starts_with(|first: char| first.is_ascii_digit());
            return Some(
                inner.filter(is_type).map_or("NUMERIC".into(), |it| format!("NUMERIC({it})")),
            );
        }
        ("List" | "LargeList" | "ListView" | "LargeListView" | "FixedSizeList", Some(inner)) => {
            let element = inner.split_once(" x ").map_or(inner, |(_, element)| element);
            let element = nested(element.trim_start_matches("non-null "));
            let element = element.split(", field: ").next()?.split(", metadata: ").next()?;
            return Some(format!("{element}[]"));
        }
        ("Dictionary", Some(inner)) => {
            return Some(nested(inner.split_once(", ").map_or(inner, |it| it.1)));
        }
        _ => return parameterized(word, inner).map(String::from),
    };
    // After a type without parameters, parentheses hold a literal.
    Some(
        match inner
            .map(|value| (value, value.strip_prefix('"').and_then(|it| it.strip_suffix('"'))))
        {
            Some((_, Some(text))) => format!("'{text}'"),
            Some((value, None)) => value.into(),
            None => simple.into(),
        },
    )
}

fn parameterized(word: &str, inner: Option<&str>) -> Option<&'static str> {
    Some(match (word, inner) {
        ("Timestamp", Some(inner)) if inner.contains('"') => "TIMESTAMPTZ",
        ("Timestamp", Some(_)) => "TIMESTAMP",
        ("Time32" | "Time64", _) => "TIME",
        ("Interval" | "Duration", Some(_)) => "INTERVAL",
        ("FixedSizeBinary", _) => "BYTEA",
        ("Struct", Some(_)) => "STRUCT",
        ("Map", Some(_)) => "MAP",
        ("Union", Some(_)) => "JSON",
        _ => return None,
    })
}
