//! The parser for the definitions of columns.
//!
//! ```text
//! name TYPE [NOT NULL] [PRIMARY KEY]
//!     [DEFAULT expression | GENERATED ALWAYS AS (expression) [STORED]]
//!     [EPOCH SECONDS | MILLISECONDS | MICROSECONDS | NANOSECONDS]
//! ```
//!
//! An expression is kept as text, without comments. The query engine parses and checks it.

use alluvium_core::schema::{Column, ColumnType, Computed, EpochUnit};
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};

use super::column_type::column_type;
use super::stream::set_once;
use super::words::{expect, identifier, is_word, names, words};
use crate::error::SqlError;

/// The words that start the next clause of a column, or a constraint that it cannot have.
const CLAUSES: [&str; 8] =
    ["EPOCH", "GENERATED", "DEFAULT", "PRIMARY", "UNIQUE", "CHECK", "REFERENCES", "CONSTRAINT"];

/// Parses the columns of a stream or table, and returns them with the names of its primary key.
pub(super) fn column_list(parser: &mut Parser) -> Result<(Vec<Column>, Vec<String>), SqlError> {
    let (mut columns, mut key) = (Vec::<Column>::new(), None);
    parser.expect_token(&Token::LParen)?;
    loop {
        if words(parser, &["CONSTRAINT"]) {
            identifier(parser)?;
        }
        if words(parser, &["PRIMARY", "KEY"]) {
            set_once(&mut key, names(parser)?, "PRIMARY KEY")?;
        } else {
            let column = column_definition(parser)?;
            if column.options.is_key {
                set_once(&mut key, vec![column.name.clone()], "PRIMARY KEY")?;
            }
            columns.push(column);
        }
        if !parser.consume_token(&Token::Comma) {
            break;
        }
    }
    parser.expect_token(&Token::RParen)?;
    let key = key.unwrap_or_default();
    columns.iter_mut().for_each(|column| column.options.is_key = key.contains(&column.name));
    Ok((columns, key))
}

/// Parses one column. Its clauses may come in any order.
pub(crate) fn column_definition(parser: &mut Parser) -> Result<Column, SqlError> {
    let name = identifier(parser)?;
    let mut column = Column::new(name, column_type(parser)?, true);
    let (options, mut nullable) = (&mut column.options, None);
    while let Token::Word(word) = parser.peek_token().token {
        if words(parser, &["NOT", "NULL"]) {
            set_once(&mut nullable, false, "NULL or NOT NULL")?;
        } else if words(parser, &["NULL"]) {
            set_once(&mut nullable, true, "NULL or NOT NULL")?;
        } else if words(parser, &["PRIMARY", "KEY"]) {
            options.is_key = true;
        } else if words(parser, &["DEFAULT"]) {
            let default = Computed::Default(default_expression(parser)?);
            set_once(&mut options.computed, default, "DEFAULT or GENERATED")?;
        } else if words(parser, &["GENERATED", "ALWAYS", "AS"]) {
            let generated = Computed::Generated(generation_expression(parser)?);
            set_once(&mut options.computed, generated, "DEFAULT or GENERATED")?;
        } else if words(parser, &["EPOCH"]) {
            let unit = epoch_unit(parser, &column.name, &column.column_type)?;
            set_once(&mut options.epoch_unit, unit, "EPOCH")?;
        } else {
            return Err(SqlError::unsupported(format!(
                "column \"{}\": {} is not supported; a column takes NOT NULL, PRIMARY KEY, DEFAULT, \
                 GENERATED ALWAYS AS (expression) and EPOCH",
                column.name,
                word.value.to_uppercase()
            )));
        }
    }
    column.nullable = nullable.unwrap_or(true);
    Ok(column)
}

/// Parses the expression after `DEFAULT`, up to the next clause or the end of the column.
pub(crate) fn default_expression(parser: &mut Parser) -> Result<String, SqlError> {
    expression(parser, |parser, previous| {
        let next = &parser.peek_token_ref().token;
        let is_not_null = is_word(next, "NOT") && is_word(&parser.peek_nth_token(1).token, "NULL");
        // After a word or an operator, NULL is an operand.
        let is_null = is_word(next, "NULL")
            && matches!(previous, Token::RParen | Token::Number(..) | Token::SingleQuotedString(_));
        (is_not_null && !is_word(previous, "IS"))
            || is_null
            || CLAUSES.iter().any(|clause| is_word(next, clause))
    })
}

fn generation_expression(parser: &mut Parser) -> Result<String, SqlError> {
    if words(parser, &["IDENTITY"]) {
        return Err(SqlError::unsupported(
            "identity columns are not supported: _partition and _offset identify an event, and \
             DEFAULT gen_random_uuid() gives it a random id",
        ));
    }
    parser.expect_token(&Token::LParen)?;
    let text = expression(parser, |_, _| false)?;
    parser.expect_token(&Token::RParen)?;
    if is_word(&parser.peek_token_ref().token, "VIRTUAL") {
        expect(parser, "STORED")?;
    }
    words(parser, &["STORED"]);
    Ok(text)
}

fn epoch_unit(parser: &mut Parser, name: &str, of: &ColumnType) -> Result<EpochUnit, SqlError> {
    if !matches!(of, ColumnType::Timestamp | ColumnType::TimestampTz | ColumnType::Date) {
        return Err(SqlError::invalid(format!(
            "column \"{name}\" is {of}; EPOCH applies to TIMESTAMP, TIMESTAMPTZ and DATE"
        )));
    }
    EpochUnit::from_name(&parser.next_token().token.to_string()).ok_or_else(|| {
        SqlError::syntax("EPOCH takes SECONDS, MILLISECONDS, MICROSECONDS or NANOSECONDS")
    })
}

/// Returns the text up to a comma or closing parenthesis of the enclosing list, or to where
/// `ends_after` finds the end, given the previous token. Brackets in the text are balanced.
fn expression(
    parser: &mut Parser,
    ends_after: impl Fn(&Parser, &Token) -> bool,
) -> Result<String, SqlError> {
    let (mut text, mut depth) = (String::new(), 0_usize);
    let mut previous: Option<TokenWithSpan> = None;
    loop {
        let next = parser.peek_token();
        let is_end = match next.token {
            Token::EOF => true,
            Token::Comma | Token::RParen | Token::RBracket => depth == 0,
            _ => depth == 0 && previous.as_ref().is_some_and(|it| ends_after(parser, &it.token)),
        };
        if is_end && (depth != 0 || text.is_empty()) {
            let expected = if depth == 0 { "an expression" } else { "a closing parenthesis" };
            return parser.expected(expected, next).map_err(SqlError::from);
        }
        if is_end {
            return Ok(text);
        }
        match next.token {
            Token::LParen | Token::LBracket => depth += 1,
            Token::RParen | Token::RBracket => depth -= 1,
            _ => {}
        }
        if previous.is_some_and(|previous| previous.span.end != next.span.start) {
            text.push(' ');
        }
        text += &spelled(&next.token);
        previous = Some(parser.next_token());
    }
}

/// Returns text that reads back as this token. The `Display` of a token does not escape quotes.
fn spelled(token: &Token) -> String {
    match token {
        Token::SingleQuotedString(text)
        | Token::EscapedStringLiteral(text)
        | Token::NationalStringLiteral(text)
        | Token::UnicodeStringLiteral(text) => format!("'{}'", text.replace('\'', "''")),
        Token::Word(word) if word.quote_style.is_some() => {
            format!("\"{}\"", word.value.replace('"', "\"\""))
        }
        other => other.to_string(),
    }
}
