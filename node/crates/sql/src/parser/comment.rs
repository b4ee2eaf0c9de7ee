//! The parser for `COMMENT ON`.
//!
//! ```text
//! COMMENT ON object IS {'text' | NULL}
//! object: {TABLE | STREAM | [MATERIALIZED] VIEW | SEQUENCE | INDEX | SCHEMA} name
//!       | COLUMN table.column | CONSTRAINT name ON table
//! ```

use alluvium_core::comment::Part;
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::Token;

use super::name::{column_name, name_parts, simple_name, stream_name, written_name};
use super::words::{expect, identifier, words};
use crate::error::SqlError;

/// The object of `COMMENT ON`, by its written name.
#[derive(Debug)]
#[expect(missing_docs, reason = "the parts are named after their clauses")]
pub enum CommentTarget {
    Relation(String, Part),
    Sequence(String),
    Index(String),
    Schema(String),
}

/// Parses what follows `COMMENT ON`. The text is empty for `NULL`.
pub(super) fn parse(parser: &mut Parser) -> Result<(CommentTarget, String), SqlError> {
    words(parser, &["MATERIALIZED"]);
    let target = match identifier(parser)?.as_str() {
        "table" | "stream" | "view" => CommentTarget::Relation(stream_name(parser)?, Part::Whole),
        "column" => {
            let (table, column) = column_name(parser)?;
            CommentTarget::Relation(table, Part::Column(column))
        }
        "constraint" => {
            let name = identifier(parser)?;
            expect(parser, "ON")?;
            CommentTarget::Relation(stream_name(parser)?, Part::Constraint(name))
        }
        "sequence" => CommentTarget::Sequence(stream_name(parser)?),
        "index" => CommentTarget::Index(written_name(&name_parts(parser)?)?),
        "schema" => CommentTarget::Schema(simple_name(parser)?),
        _ => {
            return Err(SqlError::unsupported(
                "COMMENT ON takes a TABLE, STREAM, VIEW, MATERIALIZED VIEW, COLUMN, CONSTRAINT, \
                 SEQUENCE, INDEX or SCHEMA",
            ));
        }
    };
    expect(parser, "IS")?;
    if words(parser, &["NULL"]) {
        return Ok((target, String::new()));
    }
    let token = parser.next_token();
    match token.token {
        Token::SingleQuotedString(text) | Token::EscapedStringLiteral(text) => Ok((target, text)),
        Token::DollarQuotedString(text) => Ok((target, text.value)),
        _ => Ok(parser.expected("a text in quotes or NULL", token)?),
    }
}
