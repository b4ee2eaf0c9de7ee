//! The names of streams, views and schemas, as statements write them.
//!
//! A *written name* is `name` or `schema.name`. `alluvium-query` turns it into a catalog name.

use alluvium_core::meta::{PUBLIC, check_name, check_table_name};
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
        Some((PUBLIC, name)) => check_name(name),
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
