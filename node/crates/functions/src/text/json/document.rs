//! Functions that test or change a whole JSON document, with the meaning of `jsonb`.

use std::borrow::Cow;

use alluvium_sql::error::SqlError;

use super::value::{Json, parse};
use crate::declaration::{Declaration, Subject};
use crate::scalar::call::Row;
use crate::scalar::definition::Definition;
use crate::scalar::kernel::{Kernel, Outcome};
use crate::scalar::parameters::Kind::{Text, TextOrInteger, Texts};

/// The cast to `JSON`, which keeps the text.
pub const AS_JSON: Definition =
    Definition::new(Declaration::internal("text_as_json"), &[Text], Kernel::Json(validate))
        .hidden();
/// The cast to `JSONB`, which normalizes the text.
pub const AS_JSONB: Definition = Definition::new(
    Declaration::internal("text_as_jsonb"),
    &[Text],
    Kernel::Jsonb(|row| change(row, |_| Ok(()))),
)
.hidden();
/// Like [`AS_JSONB`], for a value that stands for one of a stored column.
pub const AS_JSONB_COLUMN: Definition = Definition::new(
    Declaration::internal("text_as_jsonb_column"),
    &[Text],
    Kernel::JsonbColumn(|row| change(row, |_| Ok(()))),
)
.hidden();
/// Returns the JSON array of the documents in an SQL array.
pub const OF_ELEMENTS: Definition =
    Definition::new(Declaration::internal("json_of_elements"), &[Texts], Kernel::Json(of_elements))
        .hidden();
/// The cast to `JSON[]`.
pub const AS_JSONS: Definition = Definition::new(
    Declaration::internal("texts_as_json"),
    &[Texts],
    Kernel::JsonArray(|row| each(row, |text, _| text.into())),
)
.hidden();
/// The cast to `JSONB[]`.
pub const AS_JSONBS: Definition = Definition::new(
    Declaration::internal("texts_as_jsonb"),
    &[Texts],
    Kernel::JsonbArray(|row| each(row, |_, json| json.to_string())),
)
.hidden();
/// The operator `@>`.
pub const CONTAINS: Definition = Definition::new(
    Declaration::internal("jsonb_contains"),
    &[Text, Text],
    Kernel::Boolean(contains),
);
/// The operator `?`.
pub const EXISTS: Definition = Definition::new(
    Declaration::public(
        Subject::JSON,
        "jsonb_exists",
        "(json, key) → boolean",
        "Whether the key is at the top level, like `?`.",
    ),
    &[Text, Text],
    Kernel::Boolean(exists),
);
/// The operator `?|`.
pub const EXISTS_ANY: Definition = Definition::new(
    Declaration::public(
        Subject::JSON,
        "jsonb_exists_any",
        "(json, keys) → boolean",
        "Whether one of the keys is at the top level.",
    ),
    &[Text, Texts],
    Kernel::Boolean(exists_any),
);
/// The operator `?&`.
pub const EXISTS_ALL: Definition = Definition::new(
    Declaration::public(
        Subject::JSON,
        "jsonb_exists_all",
        "(json, keys) → boolean",
        "Whether all of the keys are at the top level.",
    ),
    &[Text, Texts],
    Kernel::Boolean(exists_all),
);
/// The operator `||`.
pub const CONCAT: Definition =
    Definition::new(Declaration::internal("jsonb_concat"), &[Text, Text], Kernel::Jsonb(concat));
/// The operator `-` with a key or an index.
pub const DELETE: Definition = Definition::new(
    Declaration::internal("jsonb_delete"),
    &[Text, TextOrInteger],
    Kernel::Jsonb(delete),
);
/// The operator `-` with an array of keys.
pub const DELETE_KEYS: Definition = Definition::new(
    Declaration::internal("jsonb_delete_keys"),
    &[Text, Texts],
    Kernel::Jsonb(delete),
);
/// The operator `#-`.
pub const DELETE_PATH: Definition = Definition::new(
    Declaration::internal("jsonb_delete_path"),
    &[Text, Texts],
    Kernel::Jsonb(delete_path),
);

/// The functions of this module.
pub(crate) const FUNCTIONS: &[Definition] = &[
    AS_JSON,
    AS_JSONB,
    AS_JSONS,
    AS_JSONBS,
    AS_JSONB_COLUMN,
    OF_ELEMENTS,
    CONTAINS,
    EXISTS,
    EXISTS_ANY,
    EXISTS_ALL,
    CONCAT,
    DELETE,
    DELETE_KEYS,
    DELETE_PATH,
    Definition::new(
        Declaration::public(
            Subject::JSON,
            "jsonb_strip_nulls",
            "(json) → json",
            "The document without its null fields, at any depth.",
        ),
        &[Text],
        Kernel::Jsonb(strip_nulls),
    ),
];

fn validate(row: Row<'_>) -> Outcome<Cow<'_, str>> {
    parse(row.text(0)).map(|_| Some(row.text(0).into()))
}

fn of_elements(row: Row<'_>) -> Outcome<Cow<'_, str>> {
    let elements = Vec::from_iter(row.texts(0).map(|element| element.unwrap_or("null")));
    Ok(Some(format!("[{}]", elements.join(",")).into()))
}

/// Parses the elements of an array, and returns the text that `write` gives each.
fn each(row: Row<'_>, write: fn(&str, &Json) -> String) -> Outcome<Vec<Option<String>>> {
    let convert = |text| parse(text).map(|json| write(text, &json));
    row.texts(0).map(|text| text.map(convert).transpose()).collect::<Result<_, _>>().map(Some)
}

/// Returns the text of the first argument after a change.
fn change<'a>(
    row: Row<'a>,
    change: impl FnOnce(&mut Json) -> Result<(), SqlError>,
) -> Outcome<Cow<'a, str>> {
    let mut json = parse(row.text(0))?;
    change(&mut json)?;
    Ok(Some(json.to_string().into()))
}

fn contains(row: Row<'_>) -> Outcome<bool> {
    let (whole, part) = (row.parsed(0, parse)?, row.parsed(1, parse)?);
    Ok(Some(match (&*whole, &*part) {
        (_, Json::Array(_) | Json::Object(_)) => includes(&whole, &part),
        // Only at the top does an array contain a bare scalar.
        (Json::Array(elements), scalar) => elements.contains(scalar),
        _ => whole == part,
    }))
}

fn includes(whole: &Json, part: &Json) -> bool {
    match (whole, part) {
        (Json::Object(_), Json::Object(members)) => members
            .iter()
            .all(|(key, part)| whole.member(key).is_some_and(|whole| includes(whole, part))),
        (Json::Array(held), Json::Array(wanted)) => {
            wanted.iter().all(|part| held.iter().any(|whole| includes(whole, part)))
        }
        _ => whole == part,
    }
}

fn is_string(json: &Json, wanted: &str) -> bool {
    matches!(json, Json::String(text) if text == wanted)
}

fn has_key(json: &Json, key: &str) -> bool {
    match json {
        Json::Array(elements) => elements.iter().any(|element| is_string(element, key)),
        _ => is_string(json, key) || json.member(key).is_some(),
    }
}

fn exists(row: Row<'_>) -> Outcome<bool> {
    Ok(Some(has_key(&*row.parsed(0, parse)?, row.text(1))))
}

fn exists_any(row: Row<'_>) -> Outcome<bool> {
    let json = row.parsed(0, parse)?;
    Ok(Some(row.texts(1).flatten().any(|key| has_key(&json, key))))
}

fn exists_all(row: Row<'_>) -> Outcome<bool> {
    let json = row.parsed(0, parse)?;
    Ok(Some(row.texts(1).flatten().all(|key| has_key(&json, key))))
}

fn concat(row: Row<'_>) -> Outcome<Cow<'_, str>> {
    let elements = |json| if let Json::Array(elements) = json { elements } else { vec![json] };
    let joined = match (parse(row.text(0))?, parse(row.text(1))?) {
        (Json::Object(left), Json::Object(right)) => Json::object([left, right].concat()),
        (left, right) => Json::Array([elements(left), elements(right)].concat()),
    };
    Ok(Some(joined.to_string().into()))
}

/// Returns the position that an index, which may count from the end, has in an array.
fn position(elements: &[Json], index: i64) -> Option<usize> {
    let distance = usize::try_from(index.unsigned_abs()).ok()?;
    let position = if index < 0 { elements.len().checked_sub(distance)? } else { distance };
    (position < elements.len()).then_some(position)
}

fn delete(row: Row<'_>) -> Outcome<Cow<'_, str>> {
    let keys = || row.texts(1).flatten().chain(row.optional_text(1));
    change(row, |json| {
        match (json, row.integer(1)) {
            (Json::Object(members), None) => members.retain(|it| keys().all(|key| key != it.0)),
            (Json::Array(all), None) => all.retain(|it| !keys().any(|key| is_string(it, key))),
            (Json::Array(all), Some(index)) => drop(position(all, index).map(|at| all.remove(at))),
            _ => {
                return Err(SqlError::invalid(
                    "- deletes a key from a JSON object, or a string or an index from a JSON array",
                ));
            }
        }
        Ok(())
    })
}

fn delete_path(row: Row<'_>) -> Outcome<Cow<'_, str>> {
    let path: Option<Vec<&str>> = row.texts(1).collect();
    let path = path.ok_or_else(|| SqlError::invalid("an element of the path is null"))?;
    change(row, |json| match json {
        Json::Array(_) | Json::Object(_) => remove(json, &path),
        _ => Err(SqlError::invalid("#- deletes only from a JSON object or array")),
    })
}

fn remove(json: &mut Json, path: &[&str]) -> Result<(), SqlError> {
    let Some((step, rest)) = path.split_first() else { return Ok(()) };
    match json {
        Json::Object(members) => match members.iter().position(|(key, _)| key == step) {
            Some(at) if rest.is_empty() => drop(members.remove(at)),
            Some(at) => remove(&mut members[at].1, rest)?,
            None => {}
        },
        Json::Array(elements) => {
            let not_index = |_| SqlError::invalid(format!("\"{step}\" is not an array index"));
            match position(elements, step.parse().map_err(not_index)?) {
                Some(at) if rest.is_empty() => drop(elements.remove(at)),
                Some(at) => remove(&mut elements[at], rest)?,
                None => {}
            }
        }
        Json::Null | Json::Boolean(_) | Json::Number(_) | Json::String(_) => {}
    }
    Ok(())
}

fn strip_nulls(row: Row<'_>) -> Outcome<Cow<'_, str>> {
    fn strip(json: &mut Json) {
        if let Json::Object(members) = json {
            members.retain(|(_, value)| *value != Json::Null);
            members.iter_mut().for_each(|(_, value)| strip(value));
        } else if let Json::Array(elements) = json {
            elements.iter_mut().for_each(strip);
        }
    }
    change(row, |json| {
        strip(json);
        Ok(())
    })
}
