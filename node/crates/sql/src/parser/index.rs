//! The parser for statements about indexes.
//!
//! ```text
//! CREATE [UNIQUE] INDEX [CONCURRENTLY] [[IF NOT EXISTS] name] ON table [USING method]
//!     (column [ASC | DESC] [NULLS FIRST | NULLS LAST], …) [NULLS [NOT] DISTINCT] [WHERE condition]
//! ALTER INDEX [IF EXISTS] name RENAME TO name
//! DROP INDEX [CONCURRENTLY] [IF EXISTS] name, … [CASCADE | RESTRICT]
//! ```

use alluvium_core::index::IndexColumn;
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::Token;

use super::columns::whole_expression;
use super::constraint::nulls_distinct;
use super::name::{name_parts, stream_name, written_name};
use super::words::{expect, identifier, is_word, list, names, words};
use crate::error::SqlError;

/// A `CREATE INDEX` statement.
#[derive(Debug)]
#[expect(missing_docs, reason = "the parts are named after their clauses")]
pub struct CreateIndex {
    pub name: Option<String>,
    pub if_not_exists: bool,
    pub table: String,
    pub columns: Vec<IndexColumn>,
    pub is_unique: bool,
    pub nulls_distinct: bool,
    pub predicate: Option<String>,
}

/// A `DROP INDEX` statement.
#[derive(Debug)]
#[expect(missing_docs, reason = "the parts are named after their clauses")]
pub struct DropIndexes {
    /// The written names, each with or without a schema.
    pub names: Vec<String>,
    pub if_exists: bool,
}

/// Parses what follows `CREATE INDEX`.
pub(super) fn create(parser: &mut Parser) -> Result<CreateIndex, SqlError> {
    words(parser, &["CONCURRENTLY"]);
    let if_not_exists = words(parser, &["IF", "NOT", "EXISTS"]);
    let has_name = !is_word(&parser.peek_token_ref().token, "ON");
    let name = has_name.then(|| identifier(parser)).transpose()?;
    expect(parser, "ON")?;
    let table = stream_name(parser)?;
    if words(parser, &["USING"]) {
        identifier(parser)?;
    }
    parser.expect_token(&Token::LParen)?;
    let columns = list(parser, column)?;
    parser.expect_token(&Token::RParen)?;
    // An index holds all columns anyway.
    if words(parser, &["INCLUDE"]) {
        names(parser)?;
    }
    let nulls_distinct = nulls_distinct(parser);
    let predicate = words(parser, &["WHERE"]).then(|| whole_expression(parser)).transpose()?;
    Ok(CreateIndex {
        name,
        if_not_exists,
        table,
        columns,
        is_unique: false,
        nulls_distinct,
        predicate,
    })
}

fn column(parser: &mut Parser) -> Result<IndexColumn, SqlError> {
    if [0, 1].iter().any(|ahead| parser.peek_nth_token_ref(*ahead).token == Token::LParen) {
        return Err(SqlError::unsupported(
            "an index on an expression is not supported: add the expression as a column",
        ));
    }
    let name = identifier(parser)?;
    // Text is ordered by its bytes, so an operator class changes nothing.
    if matches!(&parser.peek_token_ref().token, Token::Word(word) if word.value.ends_with("_ops")) {
        parser.next_token();
    }
    let descending = !words(parser, &["ASC"]) && words(parser, &["DESC"]);
    let nulls_first =
        words(parser, &["NULLS", "FIRST"]) || !words(parser, &["NULLS", "LAST"]) && descending;
    Ok(IndexColumn { name, descending, nulls_first })
}

/// Parses what follows `DROP INDEX`.
pub(super) fn drop(parser: &mut Parser) -> Result<DropIndexes, SqlError> {
    words(parser, &["CONCURRENTLY"]);
    let if_exists = words(parser, &["IF", "EXISTS"]);
    let names = list(parser, |parser| written_name(&name_parts(parser)?))?;
    let _nothing_depends = words(parser, &["RESTRICT"]) || words(parser, &["CASCADE"]);
    Ok(DropIndexes { names, if_exists })
}
