//! Names, values and types in PostgreSQL's notation.

use alluvium_core::schema::ColumnType;
use arrow::array::{Array, AsArray};
use arrow::datatypes::DataType;
use arrow::util::display::{ArrayFormatter, FormatOptions};

use crate::{ConnectorError, Result};

/// Quotes a name.
#[must_use]
pub fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Quotes a text. The result means the same whether or not `standard_conforming_strings` is on.
#[must_use]
pub fn literal(text: &str) -> String {
    let prefix = if text.contains('\\') { "E" } else { "" };
    format!("{prefix}'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}

/// Returns PostgreSQL's name for a type. A struct is JSON there.
#[must_use]
pub fn type_name(column_type: &ColumnType) -> String {
    let name = match column_type {
        ColumnType::Boolean => "boolean",
        ColumnType::SmallInt => "smallint",
        ColumnType::Integer => "integer",
        ColumnType::BigInt => "bigint",
        ColumnType::Real => "real",
        ColumnType::Double => "double precision",
        ColumnType::Numeric { precision, scale } => return format!("numeric({precision},{scale})"),
        ColumnType::Text => "text",
        ColumnType::Json | ColumnType::Struct(_) => "json",
        ColumnType::Jsonb => "jsonb",
        ColumnType::Uuid => "uuid",
        ColumnType::Bytes => "bytea",
        ColumnType::Date => "date",
        ColumnType::Time => "time",
        ColumnType::Timestamp => "timestamp",
        ColumnType::TimestampTz => "timestamptz",
        ColumnType::Interval => "interval",
        ColumnType::List(item) => return format!("{}[]", type_name(item)),
    };
    name.to_owned()
}

/// Returns each value as a text that PostgreSQL reads back exactly.
pub fn texts(values: &dyn Array) -> Result<Vec<Option<String>>> {
    let (plain, nulls) =
        (ArrayFormatter::try_new(values, &FormatOptions::new())?, values.logical_nulls());
    let text = |row: usize| match values.data_type() {
        DataType::Binary | DataType::BinaryView => Ok(format!("\\x{}", plain.value(row))),
        DataType::List(item) => {
            let items =
                texts(&values.as_list::<i32>().value(row))?.into_iter().map(|it| match it {
                    None => "NULL".to_owned(),
                    Some(inner) if item.data_type().is_nested() => inner,
                    Some(text) => {
                        format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
                    }
                });
            Ok(format!("{{{}}}", items.collect::<Vec<_>>().join(",")))
        }
        nested if nested.is_nested() => Err(ConnectorError::Invalid(
            "PostgreSQL has no type for a struct; select its fields, or convert it with to_json"
                .into(),
        )),
        _ => Ok(plain.value(row).try_to_string()?),
    };
    let is_valid = |row: usize| nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row));
    (0..values.len()).map(|row| is_valid(row).then(|| text(row)).transpose()).collect()
}
