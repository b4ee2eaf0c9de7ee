//! Functions that read a part of a JSON text without building the whole document.
//!
//! A path that leads nowhere gives null, as does text that is not JSON. Of members with equal
//! keys, the first is found.

use std::borrow::Cow;

use alluvium_sql::error::SqlError;
use bigdecimal::RoundingMode;
use jiter::{Jiter, JiterError, Peek};

use super::value::{Json, malformed};
use crate::declaration::{Declaration, Subject};
use crate::scalar::call::Row;
use crate::scalar::definition::Definition;
use crate::scalar::kernel::{Kernel, Outcome, Texts};
use crate::scalar::parameters::Kind;
use crate::scalar::parameters::Kind::{Text, TextOrInteger};

/// The operator `->`, with one argument for each step of a chain.
pub const FIELD: Definition = Definition::new(
    Declaration::internal("json_field"),
    &[Text],
    Kernel::JsonText(|row| Ok(field(row).map(Cow::from))),
)
.repeated(TextOrInteger);
/// The operator `->>` at the end of such a chain.
pub const FIELD_TEXT: Definition = Definition::new(
    Declaration::internal("json_field_text"),
    &[Text],
    Kernel::Text(|row| Ok(field(row).and_then(text))),
)
.repeated(TextOrInteger);
/// The operator `#>`.
pub const PATH: Definition = Definition::new(
    Declaration::internal("json_at_path"),
    PATHED,
    Kernel::JsonText(|row| Ok(path(row).map(Cow::from))),
);
/// The operator `#>>`.
pub const PATH_TEXT: Definition = Definition::new(
    Declaration::internal("json_text_at_path"),
    PATHED,
    Kernel::Text(|row| Ok(path(row).and_then(text))),
);
/// `jsonb_extract_path`, which also computes subscripts.
pub const LISTED_PATH: Definition = Definition::new(
    Declaration::public(
        Subject::JSON,
        "jsonb_extract_path",
        "(json, key, …) → json",
        "The part at a path.",
    ),
    &[Text, Text],
    EXTRACT,
)
.repeated(Text);
/// Returns the text from which a JSON value is cast to another type.
pub const SCALAR: Definition = Definition::new(
    Declaration::internal("json_scalar_text"),
    &[Text],
    Kernel::Text(|row| Ok(text(row.text(0)))),
)
.hidden();
/// Like [`SCALAR`], but rounds a number.
pub const INTEGER: Definition =
    Definition::new(Declaration::internal("json_integer_text"), &[Text], Kernel::Text(integer))
        .hidden();

const PATHED: &[Kind] = &[Text, Kind::Texts];
const EXTRACT: Kernel = Kernel::Json(|row| Ok(listed_path(row).map(Cow::from)));
const EXTRACT_TEXT: Kernel = Kernel::Text(|row| Ok(listed_path(row).and_then(text)));
const ELEMENTS: Kernel = Kernel::Jsons(|row| elements(row, |json| Some(json.into())));
const ELEMENTS_TEXT: Kernel = Kernel::Texts(|row| elements(row, text));

/// The functions of this module.
pub(crate) const FUNCTIONS: &[Definition] = &[
    FIELD,
    FIELD_TEXT,
    PATH,
    PATH_TEXT,
    SCALAR,
    INTEGER,
    Definition::new(
        Declaration::public(
            Subject::JSON,
            "json_extract_path",
            "(json, key, …) → json",
            "The part at a path.",
        ),
        &[Text, Text],
        EXTRACT,
    )
    .repeated(Text),
    LISTED_PATH,
    Definition::new(
        Declaration::public(
            Subject::JSON,
            "json_extract_path_text",
            "(json, key, …) → text",
            "The part at a path, as text.",
        ),
        &[Text, Text],
        EXTRACT_TEXT,
    )
    .repeated(Text),
    Definition::new(
        Declaration::public(
            Subject::JSON,
            "jsonb_extract_path_text",
            "(json, key, …) → text",
            "The part at a path, as text.",
        ),
        &[Text, Text],
        EXTRACT_TEXT,
    )
    .repeated(Text),
    Definition::new(
        Declaration::public(
            Subject::JSON,
            "json_typeof",
            "(json) → text",
            "The kind of the value, such as `object` or `number`.",
        ),
        &[Text],
        Kernel::Text(type_of),
    ),
    Definition::new(
        Declaration::public(
            Subject::JSON,
            "jsonb_typeof",
            "(json) → text",
            "The kind of the value, such as `object` or `number`.",
        ),
        &[Text],
        Kernel::Text(type_of),
    ),
    Definition::new(
        Declaration::public(
            Subject::JSON,
            "json_array_length",
            "(json) → integer",
            "The number of elements.",
        ),
        &[Text],
        Kernel::Integer(array_length),
    ),
    Definition::new(
        Declaration::public(
            Subject::JSON,
            "jsonb_array_length",
            "(json) → integer",
            "The number of elements.",
        ),
        &[Text],
        Kernel::Integer(array_length),
    ),
    Definition::new(
        Declaration::public(
            Subject::JSON,
            "json_array_elements_list",
            "(json) → setof json",
            "One row for each element.",
        ),
        &[Text],
        ELEMENTS,
    )
    .shown_as("json_array_elements"),
    Definition::new(
        Declaration::public(
            Subject::JSON,
            "jsonb_array_elements_list",
            "(json) → setof json",
            "One row for each element.",
        ),
        &[Text],
        ELEMENTS,
    )
    .shown_as("jsonb_array_elements"),
    Definition::new(
        Declaration::public(
            Subject::JSON,
            "json_array_elements_text_list",
            "(json) → setof text",
            "One row for each element, as text.",
        ),
        &[Text],
        ELEMENTS_TEXT,
    )
    .shown_as("json_array_elements_text"),
    Definition::new(
        Declaration::public(
            Subject::JSON,
            "jsonb_array_elements_text_list",
            "(json) → setof text",
            "One row for each element, as text.",
        ),
        &[Text],
        ELEMENTS_TEXT,
    )
    .shown_as("jsonb_array_elements_text"),
    Definition::new(
        Declaration::public(
            Subject::JSON,
            "json_object_keys_list",
            "(json) → setof text",
            "One row for each key.",
        ),
        &[Text],
        Kernel::Texts(|row| keys(row).map(Some)),
    )
    .shown_as("json_object_keys"),
    Definition::new(
        Declaration::public(
            Subject::JSON,
            "jsonb_object_keys_list",
            "(json) → setof text",
            "One row for each key.",
        ),
        &[Text],
        Kernel::Texts(sorted_keys),
    )
    .shown_as("jsonb_object_keys"),
];

/// One step of a path: the key that it takes in an object, and the index in an array.
#[derive(Clone, Copy)]
struct Step<'a> {
    key: Option<&'a str>,
    index: Option<i64>,
}

impl<'a> Step<'a> {
    /// Returns the step for an element of a path, which fits objects and arrays.
    fn of(text: Option<&'a str>) -> Step<'a> {
        Step { key: text, index: text.and_then(|text| text.trim_start().parse().ok()) }
    }
}

fn field(row: Row<'_>) -> Option<&str> {
    let step = |index| Step { key: row.optional_text(index), index: row.integer(index) };
    follow(row.text(0), (1..row.len()).map(step))
}

fn path(row: Row<'_>) -> Option<&str> {
    follow(row.text(0), row.texts(1).map(Step::of))
}

fn listed_path(row: Row<'_>) -> Option<&str> {
    follow(row.text(0), (1..row.len()).map(|index| Step::of(row.optional_text(index))))
}

fn follow<'a>(json: &'a str, steps: impl Iterator<Item = Step<'a>>) -> Option<&'a str> {
    let mut parser = Jiter::new(json.as_bytes());
    for step in steps {
        match parser.peek().ok()? {
            Peek::Object => {
                let wanted = step.key?;
                let mut key = parser.known_object().ok()??;
                while key != wanted {
                    parser.next_skip().ok()?;
                    key = parser.next_key().ok()??;
                }
            }
            Peek::Array => {
                let mut index = step.index?;
                if index < 0 {
                    let rest = json.get(parser.current_index()..)?;
                    index += i64::try_from(split_array(rest).ok()?.len()).ok()?;
                }
                parser.known_array().ok()??;
                for _ in 0..u64::try_from(index).ok()? {
                    parser.next_skip().ok()?;
                    parser.array_step().ok()??;
                }
            }
            _ => return None,
        }
    }
    next_value(&mut parser, json).ok()
}

/// Skips a value of `json`, and returns its text.
fn next_value<'a>(parser: &mut Jiter<'_>, json: &'a str) -> Result<&'a str, JiterError> {
    let first = parser.peek()?;
    let start = parser.current_index();
    parser.known_skip(first)?;
    Ok(json.get(start..parser.current_index()).unwrap_or_default())
}

/// Returns the elements of the array at the start of a text.
fn split_array(json: &str) -> Result<Vec<&str>, JiterError> {
    let mut parser = Jiter::new(json.as_bytes());
    let mut elements = Vec::new();
    let mut next = parser.next_array()?;
    while next.is_some() {
        elements.push(next_value(&mut parser, json)?);
        next = parser.array_step()?;
    }
    Ok(elements)
}

/// Returns a string without its quotes, nothing for `null`, and any other value as it is written.
fn text(json: &str) -> Option<Cow<'_, str>> {
    let json = json.trim();
    match json.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
        Some(plain) if !plain.contains('\\') => Some(plain.into()),
        Some(_) => Some(Jiter::new(json.as_bytes()).next_str().ok()?.to_owned().into()),
        None => (json != "null").then_some(json.into()),
    }
}

fn integer(row: Row<'_>) -> Outcome<Cow<'_, str>> {
    let json = row.text(0);
    if json.contains(['.', 'e', 'E'])
        && let Ok(Json::Number(number)) = Json::parse(json)
    {
        return Ok(Some(number.with_scale_round(0, RoundingMode::HalfUp).to_plain_string().into()));
    }
    Ok(text(json))
}

/// Returns the name of the type of a JSON value.
pub(super) fn type_name(json: &str) -> Result<&'static str, SqlError> {
    let mut parser = Jiter::new(json.as_bytes());
    Ok(match parser.peek().map_err(malformed)? {
        Peek::Object => "object",
        Peek::Array => "array",
        Peek::String => "string",
        scalar => {
            parser.known_skip(scalar).map_err(malformed)?;
            match scalar {
                Peek::Null => "null",
                Peek::True | Peek::False => "boolean",
                _ => "number",
            }
        }
    })
}

fn type_of(row: Row<'_>) -> Outcome<Cow<'_, str>> {
    Ok(Some(type_name(row.text(0))?.into()))
}

fn expect_type<'a>(row: Row<'a>, wanted: &str) -> Result<&'a str, SqlError> {
    let found = type_name(row.text(0))?;
    if found != wanted {
        return Err(SqlError::invalid(format!(
            "expected a JSON {wanted}, but the value's type is {found}; test it with jsonb_typeof"
        )));
    }
    Ok(row.text(0))
}

fn array_length(row: Row<'_>) -> Outcome<i32> {
    Ok(i32::try_from(split_array(expect_type(row, "array")?).map_err(malformed)?.len()).ok())
}

fn elements(row: Row<'_>, convert: fn(&str) -> Option<Cow<'_, str>>) -> Outcome<Texts> {
    let elements = split_array(expect_type(row, "array")?).map_err(malformed)?;
    Ok(Some(elements.into_iter().map(|json| convert(json).map(Cow::into_owned)).collect()))
}

fn keys(row: Row<'_>) -> Result<Texts, SqlError> {
    let mut parser = Jiter::new(expect_type(row, "object")?.as_bytes());
    let mut keys = Vec::new();
    let mut next = parser.next_object().map_err(malformed)?;
    while let Some(key) = next {
        keys.push(Some(key.to_owned()));
        parser.next_skip().map_err(malformed)?;
        next = parser.next_key().map_err(malformed)?;
    }
    Ok(keys)
}

fn sorted_keys(row: Row<'_>) -> Outcome<Texts> {
    let mut keys = keys(row)?;
    keys.sort();
    keys.dedup();
    keys.sort_by_key(|key| key.as_ref().map(String::len));
    Ok(Some(keys))
}
