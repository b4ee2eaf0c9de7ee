//! The parser for statements about named consumers.
//!
//! ```text
//! ADVANCE CONSUMER name TO 'frontier'
//! DROP CONSUMER [IF EXISTS] name
//! ```

use alluvium_formats::sql::dialect::Sql;
use datafusion::sql::sqlparser::ast::{Expr, Value};
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};

use super::stream::StreamStatement;
use super::words::{end, expect, identifier, words};
use crate::error::SqlError;

/// Parses a statement. The tokens must not include whitespace.
pub(super) fn parse(tokens: Vec<TokenWithSpan>) -> Result<StreamStatement, SqlError> {
    let parser = &mut Parser::new(&Sql).with_tokens_with_locations(tokens);
    let is_drop = words(parser, &["DROP", "CONSUMER"]) || !words(parser, &["ADVANCE", "CONSUMER"]);
    let if_exists = is_drop && words(parser, &["IF", "EXISTS"]);
    let name = match parser.peek_token().token {
        Token::SingleQuotedString(_) => parser.parse_literal_string()?,
        _ => identifier(parser)?,
    };
    let statement = if is_drop {
        StreamStatement::DropConsumer { name, if_exists }
    } else {
        expect(parser, "TO")?;
        StreamStatement::AdvanceConsumer { name, frontier: frontier(parser.parse_prefix()?)? }
    };
    end(parser, "the end of the statement (put a name with punctuation in quotes)")?;
    Ok(statement)
}

/// Returns the text of a literal, or of a parameter that has been substituted.
fn frontier(expression: Expr) -> Result<String, SqlError> {
    let expected = || SqlError::syntax("expected a frontier in quotes, such as 'rides=0:412,1:7'");
    match expression {
        Expr::Nested(inner) | Expr::Cast { expr: inner, .. } => frontier(*inner),
        Expr::Value(value) => match value.value {
            Value::SingleQuotedString(text) | Value::Placeholder(text) => Ok(text),
            // A prepared statement is described with nulls. Running it refuses the empty text.
            Value::Null => Ok(String::new()),
            _ => Err(expected()),
        },
        _ => Err(expected()),
    }
}
