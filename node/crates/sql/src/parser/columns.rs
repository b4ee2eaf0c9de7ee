//! The parser for the definitions of columns.
//!
//! ```text
//! name {TYPE | SMALLSERIAL | SERIAL | BIGSERIAL} [NOT NULL] [constraint …]
//!     [DEFAULT expression | GENERATED ALWAYS AS (expression) [STORED]
//!         | GENERATED {ALWAYS | BY DEFAULT} AS IDENTITY [(clause …)]]
//!     [EPOCH SECONDS | MILLISECONDS | MICROSECONDS | NANOSECONDS]
//! ```
//!
//! An expression is kept as text, without comments. The query engine parses and checks it.

use alluvium_core::schema::constraint::Declarations;
use alluvium_core::schema::{Column, ColumnType, Computed, EpochUnit, Identity};
use alluvium_core::sequence::NewSequence;
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};

use super::column_type::declared_type;
use super::constraint;
use super::sequence::SequenceClauses;
use super::stream::set_once;
use super::words::{expect, identifier, is_word, words};
use crate::error::SqlError;

/// The words that start the next clause of a column.
const CLAUSES: [&str; 8] =
    ["EPOCH", "GENERATED", "DEFAULT", "PRIMARY", "UNIQUE", "CHECK", "REFERENCES", "CONSTRAINT"];

const SERIAL_TYPES: [(&str, ColumnType); 6] = [
    ("SMALLSERIAL", ColumnType::SmallInt),
    ("SERIAL2", ColumnType::SmallInt),
    ("SERIAL", ColumnType::Integer),
    ("SERIAL4", ColumnType::Integer),
    ("BIGSERIAL", ColumnType::BigInt),
    ("SERIAL8", ColumnType::BigInt),
];

/// The columns and constraints of `CREATE TABLE`, or of one `ADD`.
#[derive(Debug, Default)]
pub struct Elements {
    /// The columns. One with a new sequence has no default yet.
    pub columns: Vec<Column>,
    /// The columns of the primary key.
    pub key: Option<Vec<String>>,
    /// The constraints and sequences, with the names that were written.
    pub declarations: Declarations,
}

/// Parses the columns and constraints of a stream or table.
pub(super) fn column_list(parser: &mut Parser) -> Result<Elements, SqlError> {
    let mut elements = Elements::default();
    parser.expect_token(&Token::LParen)?;
    loop {
        if !constraint::parse(parser, None, &mut elements)? {
            column_definition(parser, &mut elements)?;
        }
        if !parser.consume_token(&Token::Comma) {
            break;
        }
    }
    parser.expect_token(&Token::RParen)?;
    for column in &mut elements.columns {
        column.options.is_key = elements.key.iter().flatten().any(|name| *name == column.name);
    }
    Ok(elements)
}

/// Parses one column. Its clauses may come in any order.
pub(super) fn column_definition(
    parser: &mut Parser,
    elements: &mut Elements,
) -> Result<(), SqlError> {
    let name = identifier(parser)?;
    let serial = SERIAL_TYPES.into_iter().find(|(word, _)| words(parser, &[word]));
    let mut sequence = serial.is_some().then(SequenceClauses::default);
    let (column_type, declared) = match serial {
        Some((_, column_type)) => (column_type, None),
        None => declared_type(parser)?,
    };
    let mut column = Column::new(name, column_type, true);
    let options = &mut column.options;
    options.declared = declared;
    let mut nullable = None;
    while let Token::Word(word) = parser.peek_token().token {
        if constraint::parse(parser, Some(&column.name), elements)? {
            continue;
        }
        if words(parser, &["NOT", "NULL"]) {
            set_once(&mut nullable, false, "NULL or NOT NULL")?;
        } else if words(parser, &["NULL"]) {
            set_once(&mut nullable, true, "NULL or NOT NULL")?;
        } else if words(parser, &["DEFAULT"]) {
            let default = Computed::Default(default_expression(parser)?);
            set_once(&mut options.computed, default, "DEFAULT or GENERATED")?;
        } else if let Some((kind, clauses)) = identity(parser)? {
            options.identity = Some(kind);
            set_once(&mut sequence, clauses, "SERIAL or IDENTITY")?;
        } else if words(parser, &["GENERATED", "ALWAYS", "AS"]) {
            let generated = Computed::Generated(generation_expression(parser)?);
            set_once(&mut options.computed, generated, "DEFAULT or GENERATED")?;
        } else if words(parser, &["EPOCH"]) {
            let unit = epoch_unit(parser, &column.name, &column.column_type)?;
            set_once(&mut options.epoch_unit, unit, "EPOCH")?;
        } else {
            return Err(SqlError::unsupported(format!(
                "column \"{}\": {} is not supported; a column takes NOT NULL, PRIMARY KEY, UNIQUE, \
                 CHECK, REFERENCES, DEFAULT, GENERATED and EPOCH",
                column.name,
                word.value.to_uppercase()
            )));
        }
    }
    column.nullable = nullable.unwrap_or(sequence.is_none());
    if let Some(clauses) = sequence {
        elements.declarations.new_sequences.push(new_sequence(&column, clauses)?);
    }
    elements.columns.push(column);
    Ok(())
}

/// Parses `GENERATED … AS IDENTITY [(clause …)]`, if that is next.
pub(super) fn identity(
    parser: &mut Parser,
) -> Result<Option<(Identity, SequenceClauses)>, SqlError> {
    let kind = if words(parser, &["GENERATED", "ALWAYS", "AS", "IDENTITY"]) {
        Identity::Always
    } else if words(parser, &["GENERATED", "BY", "DEFAULT", "AS", "IDENTITY"]) {
        Identity::ByDefault
    } else {
        return Ok(None);
    };
    let mut clauses = SequenceClauses::default();
    if parser.consume_token(&Token::LParen) {
        clauses = SequenceClauses::parse(parser)?;
        parser.expect_token(&Token::RParen)?;
    }
    Ok(Some((kind, clauses)))
}

/// Returns the sequence for a serial or identity column.
pub fn new_sequence(column: &Column, clauses: SequenceClauses) -> Result<NewSequence, SqlError> {
    if column.nullable || column.options.computed.is_some() {
        return Err(SqlError::syntax(format!(
            "column \"{}\" gets its values from a sequence, so it must be NOT NULL and have no \
             other default",
            column.name
        )));
    }
    let clauses = SequenceClauses { data_type: Some(column.column_type.clone()), ..clauses };
    let options = clauses.options(None)?;
    Ok(NewSequence { name: clauses.name.unwrap_or_default(), column: column.name.clone(), options })
}

/// Parses an expression in parentheses, and returns it without them.
pub(super) fn parenthesized(parser: &mut Parser) -> Result<String, SqlError> {
    parser.expect_token(&Token::LParen)?;
    let text = whole_expression(parser)?;
    parser.expect_token(&Token::RParen)?;
    Ok(text)
}

/// Parses an expression up to the end of its list item or statement.
pub(super) fn whole_expression(parser: &mut Parser) -> Result<String, SqlError> {
    expression(parser, |_, _| false)
}

/// Parses the expression after `DEFAULT`, up to the next clause or the end of the column.
pub(crate) fn default_expression(parser: &mut Parser) -> Result<String, SqlError> {
    expression(parser, |parser, previous| {
        let next = &parser.peek_token_ref().token;
        let is_not_null = is_word(next, "NOT") && is_word(&parser.peek_nth_token(1).token, "NULL");
        // After a word or an operator, NULL is an operand.
        let is_null = is_word(next, "NULL")
            && (matches!(
                previous,
                Token::RParen | Token::Number(..) | Token::SingleQuotedString(_)
            ) || is_word(previous, "TRUE")
                || is_word(previous, "FALSE")
                || parser.token_at(parser.index().saturating_sub(2)).token == Token::DoubleColon);
        (is_not_null && !is_word(previous, "IS"))
            || is_null
            || CLAUSES.iter().any(|clause| is_word(next, clause))
    })
}

fn generation_expression(parser: &mut Parser) -> Result<String, SqlError> {
    let text = parenthesized(parser)?;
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
