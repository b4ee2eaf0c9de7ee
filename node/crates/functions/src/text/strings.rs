//! Functions on text and bytes that DataFusion lacks or computes differently.

use std::borrow::Cow;

use alluvium_sql::error::SqlError;

use crate::declaration::{Declaration, Subject};
use crate::scalar::call::Row;
use crate::scalar::definition::Definition;
use crate::scalar::kernel::{Kernel, Outcome, Texts};
use crate::scalar::parameters::Kind;
use crate::scalar::parameters::Kind::{Any, Bytes, Integer, Text};

/// The length of a line of base64, as in MIME.
const BASE64_LINE: usize = 76;

/// The cast to `VARCHAR(n)`.
pub const VARCHAR: Definition = Definition::new(
    Declaration::internal("text_as_varchar"),
    &[Text, Integer],
    Kernel::Text(|row| Ok(Some(cut(row.text(0), row).into()))),
)
.hidden();
/// The cast to `CHAR(n)`. Spaces at the end have no meaning in that type, so they are removed.
pub const CHAR: Definition = Definition::new(
    Declaration::internal("text_as_char"),
    &[Text, Integer],
    Kernel::Text(|row| Ok(Some(cut(row.text(0), row).trim_end_matches(' ').into()))),
)
.hidden();
/// The cast to an array of `VARCHAR(n)`.
pub const VARCHARS: Definition = Definition::new(
    Declaration::internal("texts_as_varchar"),
    &[Kind::Texts, Integer],
    Kernel::Texts(cut_all),
)
.hidden();
/// `split_part`, which finds the delimiters from the left even for a negative position.
pub const SPLIT_PART: Definition = Definition::new(
    Declaration::internal("split_part_from_left"),
    &[Text, Text, Integer],
    Kernel::Text(split_part),
);
/// Breaks base64 into lines.
pub const BASE64_LINES: Definition =
    Definition::new(Declaration::internal("base64_lines"), &[Text], Kernel::Text(base64_lines));
/// Joins the lines of base64.
pub const BASE64_JOINED: Definition = Definition::new(
    Declaration::internal("base64_joined"),
    &[Text],
    Kernel::Text(|row| Ok(Some(row.text(0).split_ascii_whitespace().collect()))),
);
/// The length of a `BYTEA`.
pub const BYTE_COUNT: Definition = Definition::new(
    Declaration::internal("byte_count"),
    &[Bytes],
    Kernel::Integer(|row| Ok(i32::try_from(row.bytes(0).len()).ok())),
);
/// The operator `^@`.
pub const HAS_PREFIX: Definition = Definition::new(
    Declaration::internal("has_prefix"),
    &[Text, Text],
    Kernel::Boolean(|row| Ok(Some(row.text(0).starts_with(row.text(1))))),
);

/// The functions of this module.
pub(crate) const FUNCTIONS: &[Definition] = &[
    VARCHAR,
    VARCHARS,
    CHAR,
    SPLIT_PART,
    BASE64_LINES,
    BASE64_JOINED,
    BYTE_COUNT,
    HAS_PREFIX,
    Definition::new(
        Declaration::public(
            Subject::TEXT,
            "string_to_table_list",
            "(text, delimiter [, null_text]) → setof text",
            "One row for each piece between the delimiters.",
        ),
        &[Text, Text],
        Kernel::Texts(string_to_table),
    )
    .optional(&[Text])
    .with_nulls()
    .shown_as("string_to_table"),
    Definition::new(
        Declaration::public(
            Subject::BYTES,
            "convert_from",
            "(bytes, 'UTF8') → text",
            "The text that the bytes encode.",
        ),
        &[Bytes, Text],
        Kernel::Text(convert_from),
    ),
    Definition::new(
        Declaration::public(
            Subject::BYTES,
            "convert_to",
            "(text, 'UTF8') → bytea",
            "The bytes of the text.",
        ),
        &[Text, Text],
        Kernel::Bytes(convert_to),
    ),
    Definition::new(
        Declaration::public(
            Subject::CONDITIONS,
            "num_nulls",
            "(value, …) → integer",
            "How many arguments are null.",
        ),
        &[Any],
        Kernel::Integer(|row| count(row, true)),
    )
    .repeated(Any)
    .with_nulls(),
    Definition::new(
        Declaration::public(
            Subject::CONDITIONS,
            "num_nonnulls",
            "(value, …) → integer",
            "How many arguments are not null.",
        ),
        &[Any],
        Kernel::Integer(|row| count(row, false)),
    )
    .repeated(Any)
    .with_nulls(),
];

/// Returns as many characters of a text as the second argument specifies.
fn cut<'a>(text: &'a str, row: Row<'_>) -> &'a str {
    let length = row.integer(1).and_then(|length| usize::try_from(length).ok()).unwrap_or(0);
    text.char_indices().nth(length).map_or(text, |(end, _)| &text[..end])
}

fn cut_all(row: Row<'_>) -> Outcome<Texts> {
    Ok(Some(row.texts(0).map(|text| Some(cut(text?, row).into())).collect()))
}

fn split_part(row: Row<'_>) -> Outcome<Cow<'_, str>> {
    let (text, delimiter, position) = (row.text(0), row.text(1), row.integer(2).unwrap_or(0));
    let Some(skipped) = position.unsigned_abs().checked_sub(1) else {
        return Err(SqlError::invalid("field position must not be zero"));
    };
    let mut parts = if delimiter.is_empty() { vec![text] } else { text.split(delimiter).collect() };
    if position < 0 {
        parts.reverse();
    }
    let part = usize::try_from(skipped).ok().and_then(|index| parts.get(index).copied());
    Ok(Some(part.unwrap_or_default().into()))
}

fn string_to_table(row: Row<'_>) -> Outcome<Texts> {
    let Some(text) = row.optional_text(0) else { return Ok(None) };
    let parts: Vec<&str> = match row.optional_text(1) {
        _ if text.is_empty() => Vec::new(),
        None => text.split_inclusive(|_| true).collect(),
        Some("") => vec![text],
        Some(delimiter) => text.split(delimiter).collect(),
    };
    let null = row.optional_text(2);
    Ok(Some(parts.into_iter().map(|part| (Some(part) != null).then(|| part.into())).collect()))
}

fn base64_lines(row: Row<'_>) -> Outcome<Cow<'_, str>> {
    let mut lines = String::new();
    for (index, digit) in row.text(0).chars().enumerate() {
        lines.push(digit);
        if (index + 1).is_multiple_of(BASE64_LINE) && digit != '=' {
            lines.push('\n');
        }
    }
    Ok(Some(lines.into()))
}

fn check_encoding(name: &str) -> Result<(), SqlError> {
    if ["utf8", "utf-8", "unicode"].iter().any(|known| known.eq_ignore_ascii_case(name)) {
        return Ok(());
    }
    Err(SqlError::unsupported(format!("encoding \"{name}\" is not supported; use UTF8")))
}

fn convert_from(row: Row<'_>) -> Outcome<Cow<'_, str>> {
    check_encoding(row.text(1))?;
    match std::str::from_utf8(row.bytes(0)) {
        Ok(text) => Ok(Some(text.into())),
        Err(error) => Err(SqlError::invalid(format!(
            "invalid byte sequence for encoding \"UTF8\" after {} bytes",
            error.valid_up_to()
        ))),
    }
}

fn convert_to(row: Row<'_>) -> Outcome<Vec<u8>> {
    check_encoding(row.text(1))?;
    Ok(Some(row.text(0).into()))
}

fn count(row: Row<'_>, is_null: bool) -> Outcome<i32> {
    Ok(i32::try_from((0..row.len()).filter(|index| row.is_null(*index) == is_null).count()).ok())
}
