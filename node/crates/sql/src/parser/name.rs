//! The names of streams, views and schemas, as statements write them.
//!
//! A *written name* is `name` or `schema.name`. `alluvium-query` turns it into a catalog name.

use alluvium_core::meta::{PUBLIC, check_name, check_relation_name, check_table_name};
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::Token;

use super::words::identifier;
use crate::error::SqlError;
use crate::names::CATALOG;

/// Joins the parts of a name, without the database. No name contains a dot, so a quoted catalog
/// name such as `"shop.orders"` means `shop.orders`.
pub fn written_name(parts: &[String]) -> Result<String, SqlError> {
    let joined = parts.join(".");
    match joined.split('.').collect::<Vec<_>>().as_slice() {
        [] | [_] | [_, _] => Ok(joined),
        [CATALOG, schema, name] => Ok(format!("{schema}.{name}")),
        [database, _, _] => Err(SqlError::not_found(format!(
            "database \"{database}\" does not exist; there is only \"{CATALOG}\""
        ))),
        _ => Err(SqlError::syntax(format!(
            "name \"{joined}\" has too many parts; write at most database.schema.name"
        ))),
    }
}

/// Parses identifiers that are separated by dots.
pub(super) fn name_parts(parser: &mut Parser) -> Result<Vec<String>, SqlError> {
    let mut parts = vec![identifier(parser)?];
    while parser.consume_token(&Token::Period) {
        parts.push(identifier(parser)?);
    }
    Ok(parts)
}

/// Parses the written name of a stream or view.
pub(super) fn stream_name(parser: &mut Parser) -> Result<String, SqlError> {
    let written = written_name(&name_parts(parser)?)?;
    let checked = match written.split_once('.') {
        Some((PUBLIC, name)) => check_relation_name(name),
        Some(_) | None => check_table_name(&written),
    };
    checked.map_err(|error| SqlError::invalid(error.to_string()))?;
    Ok(written)
}

/// Parses a name that has no qualifier, such as that of a schema.
pub(super) fn simple_name(parser: &mut Parser) -> Result<String, SqlError> {
    let name = identifier(parser)?;
    check_name(&name).map_err(|error| SqlError::invalid(error.to_string()))?;
    Ok(name)
}

/// Parses the name of a stream, view or sequence within its schema.
pub(super) fn relation_name(parser: &mut Parser) -> Result<String, SqlError> {
    let name = identifier(parser)?;
    check_relation_name(&name).map_err(|error| SqlError::invalid(error.to_string()))?;
    Ok(name)
}

/// Parses `table.column`, and returns the written name of the table with the column.
pub(super) fn column_name(parser: &mut Parser) -> Result<(String, String), SqlError> {
    match name_parts(parser)?.as_slice() {
        [table @ .., column] if !table.is_empty() => Ok((written_name(table)?, column.clone())),
        _ => Err(SqlError::syntax("name the column with its table, as in orders.id")),
    }
}

/// Returns the written name in a text such as `'shop."Orders"'`, as a cast to `regclass` reads it.
pub fn name_in_text(text: &str) -> Result<String, SqlError> {
    let parts = text.split('.').map(str::trim).map(|part| {
        if part.starts_with('"') { part.trim_matches('"').to_owned() } else { part.to_lowercase() }
    });
    written_name(&Vec::from_iter(parts))
}
