//! The options of a stream that say what happens to unknown fields and bad rows.

use alluvium_core::meta::{PUBLIC, check_table_name, table_name};
use alluvium_core::schema::{COLUMNS_MAX, InputPolicy, UnknownFields};
use alluvium_formats::sql::ddl::unknown_fields_text;

use crate::error::SqlError;

/// The names of the options.
pub const INPUT_OPTIONS: [&str; 4] =
    ["unknown_fields", "unknown_fields_column", "columns_max", "dead_letters"];

const KEEP_COLUMN_DEFAULT: &str = "extra";
const COLUMNS_MAX_DEFAULT: u32 = 200;

/// Returns `current` with the input options among `options` applied.
pub fn input_policy(
    current: &InputPolicy,
    options: &[(String, String)],
) -> Result<InputPolicy, SqlError> {
    let given = |key: &str| options.iter().find(|(name, _)| name == key).map(|it| it.1.as_str());
    let mut unknown_fields = match given("unknown_fields") {
        Some(name) if name != unknown_fields_text(&current.unknown_fields) => policy_named(name)?,
        Some(_) | None => current.unknown_fields.clone(),
    };
    let needs = |key: &str, policy: &str| {
        SqlError::invalid(format!("{key} applies only with unknown_fields = '{policy}'"))
    };
    if let Some(name) = given("unknown_fields_column") {
        let UnknownFields::Keep { column } = &mut unknown_fields else {
            return Err(needs("unknown_fields_column", "keep"));
        };
        name.clone_into(column);
    }
    if let Some(count) = given("columns_max") {
        let UnknownFields::Add { columns_max } = &mut unknown_fields else {
            return Err(needs("columns_max", "add"));
        };
        *columns_max = whole("columns_max", count, COLUMNS_MAX as u32)?;
    }
    let dead_letters = match given("dead_letters") {
        None => current.dead_letters.clone(),
        Some("" | "none") => None,
        Some(written) => Some(dead_letter_table(written)?),
    };
    Ok(InputPolicy { unknown_fields, dead_letters })
}

/// Parses the value of the option `key`, a whole number from 1 to `max`.
pub(crate) fn whole(key: &str, value: &str, max: u32) -> Result<u32, SqlError> {
    value.parse::<u32>().ok().filter(|number| (1..=max).contains(number)).ok_or_else(|| {
        SqlError::invalid(format!("{key} must be a whole number from 1 to {max}, not '{value}'"))
    })
}

fn policy_named(name: &str) -> Result<UnknownFields, SqlError> {
    match name {
        "refuse" => Ok(UnknownFields::Refuse),
        "ignore" => Ok(UnknownFields::Ignore),
        "keep" => Ok(UnknownFields::Keep { column: KEEP_COLUMN_DEFAULT.into() }),
        "add" => Ok(UnknownFields::Add { columns_max: COLUMNS_MAX_DEFAULT }),
        _ => Err(SqlError::invalid(format!(
            "unknown_fields must be 'refuse', 'ignore', 'keep' or 'add', not '{name}'"
        ))),
    }
}

/// Returns the catalog name. A name without a schema is in `public`, whatever the search path.
fn dead_letter_table(written: &str) -> Result<String, SqlError> {
    let (schema, name) = written.split_once('.').unwrap_or((PUBLIC, written));
    let name = table_name(schema, name);
    check_table_name(&name).map_err(|error| SqlError::invalid(format!("dead_letters: {error}")))?;
    Ok(name)
}
