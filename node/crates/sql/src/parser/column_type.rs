//! The parser for column types, which accepts PostgreSQL's names and common aliases.
//!
//! The length of `VARCHAR(n)` and the precision of time types are accepted but ignored: text is
//! unlimited and times have microsecond precision. A bare `NUMERIC` is `NUMERIC(38, 10)`.

use alluvium_core::schema::{Column, ColumnType, DeclaredType};
use alluvium_formats::suggest;
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::Token;

use super::stream::nullable;
use super::words::{identifier, is_word, words};
use crate::error::{SqlError, SqlState};

/// Maximum nesting depth of types.
const NESTING_MAX: u32 = 16;

const NAMES: [&str; 25] = [
    "BOOLEAN",
    "SMALLINT",
    "INTEGER",
    "BIGINT",
    "REAL",
    "DOUBLE",
    "FLOAT",
    "NUMERIC",
    "DECIMAL",
    "TEXT",
    "VARCHAR",
    "CHAR",
    "STRING",
    "BYTEA",
    "BLOB",
    "DATE",
    "TIME",
    "TIMESTAMP",
    "TIMESTAMPTZ",
    "INTERVAL",
    "JSON",
    "JSONB",
    "UUID",
    "ARRAY",
    "STRUCT",
];

/// Parses one type.
pub fn column_type(parser: &mut Parser) -> Result<ColumnType, SqlError> {
    let mut types = Types { closing: 0, depth: 0 };
    let column_type = types.read(parser)?;
    if types.closing != 0 {
        return Err(SqlError::syntax("unmatched > after a type"));
    }
    Ok(column_type)
}

/// Parses one type, and also returns its spelling if that says more.
pub(super) fn declared_type(
    parser: &mut Parser,
) -> Result<(ColumnType, Option<DeclaredType>), SqlError> {
    let first = parser.peek_token().token;
    let is_varying = is_word(&parser.peek_nth_token_ref(1).token, "VARYING");
    let after = |place: usize| parser.peek_nth_token(place + usize::from(is_varying)).token;
    let number = match (after(1), after(2)) {
        (Token::LParen, Token::Number(digits, _)) => digits.parse::<u32>().ok(),
        _ => None,
    };
    let length = number.filter(|length| *length != 0);
    let column_type = column_type(parser)?;
    let declared = match column_type {
        ColumnType::Text if is_varying || is_word(&first, "VARCHAR") => {
            Some(DeclaredType::Varchar(length))
        }
        ColumnType::Text if is_word(&first, "CHAR") || is_word(&first, "CHARACTER") => {
            Some(DeclaredType::Char(length.unwrap_or(1)))
        }
        ColumnType::Time | ColumnType::Timestamp | ColumnType::TimestampTz => {
            number.map(DeclaredType::Precision)
        }
        ColumnType::Numeric { .. } if number.is_none() => Some(DeclaredType::Numeric),
        _ => None,
    };
    Ok((column_type, declared))
}

struct Types {
    /// Number of `>` characters that were read as part of `>>` and are not consumed yet.
    closing: usize,
    depth: u32,
}

impl Types {
    fn read(&mut self, parser: &mut Parser) -> Result<ColumnType, SqlError> {
        self.depth += 1;
        if NESTING_MAX < self.depth {
            return Err(SqlError::invalid(format!(
                "types are nested more than {NESTING_MAX} deep"
            )));
        }
        let mut column_type = self.read_plain(parser)?;
        loop {
            if self.closing == 0 && parser.consume_token(&Token::LBracket) {
                if matches!(parser.peek_token_ref().token, Token::Number(..)) {
                    parser.next_token();
                }
                parser.expect_token(&Token::RBracket)?;
            } else if self.closing != 0 || !words(parser, &["ARRAY"]) {
                break;
            }
            column_type = ColumnType::List(Box::new(column_type));
        }
        self.depth -= 1;
        Ok(column_type)
    }

    fn read_plain(&mut self, parser: &mut Parser) -> Result<ColumnType, SqlError> {
        let token = parser.next_token();
        let Token::Word(word) = &token.token else {
            return parser.expected("a type", token).map_err(SqlError::from);
        };
        let name = word.value.to_uppercase();
        let column_type = match name.as_str() {
            "BOOL" | "BOOLEAN" => ColumnType::Boolean,
            "INT2" | "SMALLINT" => ColumnType::SmallInt,
            "INT" | "INT4" | "INTEGER" => ColumnType::Integer,
            "INT8" | "BIGINT" => ColumnType::BigInt,
            "FLOAT4" | "REAL" => ColumnType::Real,
            "FLOAT8" => ColumnType::Double,
            "DOUBLE" => {
                words(parser, &["PRECISION"]);
                ColumnType::Double
            }
            "FLOAT" => match self.numbers(parser)?.first() {
                Some(bits) if *bits <= 24 => ColumnType::Real,
                Some(_) | None => ColumnType::Double,
            },
            "NUMERIC" | "DECIMAL" | "DEC" => self.numeric(parser)?,
            "TEXT" | "STRING" => ColumnType::Text,
            "VARCHAR" | "CHAR" | "CHARACTER" | "BPCHAR" => {
                words(parser, &["VARYING"]);
                self.numbers(parser)?;
                ColumnType::Text
            }
            "BYTEA" | "BLOB" | "BYTES" => ColumnType::Bytes,
            "BINARY" | "VARBINARY" => {
                self.numbers(parser)?;
                ColumnType::Bytes
            }
            "DATE" => ColumnType::Date,
            "TIME" | "TIMESTAMP" | "DATETIME" | "TIMESTAMPTZ" => self.read_time(parser, &name)?,
            "INTERVAL" => ColumnType::Interval,
            "JSON" => ColumnType::Json,
            "JSONB" => ColumnType::Jsonb,
            "ARRAY" | "LIST" => {
                parser.expect_token(&Token::Lt)?;
                let item = self.read(parser)?;
                self.close(parser)?;
                ColumnType::List(Box::new(item))
            }
            "STRUCT" | "ROW" => self.fields(parser)?,
            "UUID" => ColumnType::Uuid,
            _ => {
                let hint = suggest::hint(&name, NAMES.into_iter());
                return Err(SqlError::invalid(format!(
                    "\"{}\" is not a type{hint}; types are those of PostgreSQL: {}",
                    word.value,
                    NAMES.join(", ")
                ))
                .with_state(SqlState::InvalidText));
            }
        };
        Ok(column_type)
    }

    fn read_time(&mut self, parser: &mut Parser, name: &str) -> Result<ColumnType, SqlError> {
        self.numbers(parser)?;
        if name == "TIMESTAMPTZ" {
            return Ok(ColumnType::TimestampTz);
        }
        let has_zone = words(parser, &["WITH", "TIME", "ZONE"]);
        if !has_zone {
            words(parser, &["WITHOUT", "TIME", "ZONE"]);
        }
        match (name, has_zone) {
            ("TIME", true) => {
                Err(SqlError::unsupported("TIME WITH TIME ZONE is not supported; use TIMESTAMPTZ"))
            }
            ("TIME", false) => Ok(ColumnType::Time),
            (_, true) => Ok(ColumnType::TimestampTz),
            (_, false) => Ok(ColumnType::Timestamp),
        }
    }

    fn numeric(&mut self, parser: &mut Parser) -> Result<ColumnType, SqlError> {
        let numbers = self.numbers(parser)?;
        let small = |number: u64| {
            u8::try_from(number).map_err(|_| {
                SqlError::invalid(format!("NUMERIC has at most 38 digits, not {number}"))
            })
        };
        match numbers.as_slice() {
            [] => Ok(ColumnType::Numeric { precision: 38, scale: 10 }),
            [precision] => Ok(ColumnType::Numeric { precision: small(*precision)?, scale: 0 }),
            [precision, scale] => {
                Ok(ColumnType::Numeric { precision: small(*precision)?, scale: small(*scale)? })
            }
            _ => Err(SqlError::syntax("NUMERIC takes a precision and a scale")),
        }
    }

    /// Parses an optional list of numbers such as `(1, 2)`.
    fn numbers(&self, parser: &mut Parser) -> Result<Vec<u64>, SqlError> {
        let mut numbers = Vec::new();
        if self.closing != 0 || !parser.consume_token(&Token::LParen) {
            return Ok(numbers);
        }
        loop {
            numbers.push(parser.parse_literal_uint()?);
            if !parser.consume_token(&Token::Comma) {
                break;
            }
        }
        parser.expect_token(&Token::RParen)?;
        Ok(numbers)
    }

    /// Parses struct fields: `<a T, b U>` or `(a T, b U)`.
    fn fields(&mut self, parser: &mut Parser) -> Result<ColumnType, SqlError> {
        let in_angles = parser.consume_token(&Token::Lt);
        if !in_angles {
            parser.expect_token(&Token::LParen)?;
        }
        let mut fields = Vec::new();
        loop {
            let name = identifier(parser)?;
            let _ = parser.consume_token(&Token::Colon);
            let column_type = self.read(parser)?;
            let nullable = if self.closing == 0 { nullable(parser, &name)? } else { true };
            fields.push(Column::new(name, column_type, nullable));
            if self.closing != 0 || !parser.consume_token(&Token::Comma) {
                break;
            }
        }
        if in_angles {
            self.close(parser)?;
        } else {
            parser.expect_token(&Token::RParen)?;
        }
        Ok(ColumnType::Struct(fields))
    }

    /// Consumes one `>`, which may be the first character of a longer operator.
    fn close(&mut self, parser: &mut Parser) -> Result<(), SqlError> {
        if self.closing != 0 {
            self.closing -= 1;
            return Ok(());
        }
        let token = parser.next_token();
        match &token.token {
            Token::Gt => Ok(()),
            Token::ShiftRight => {
                self.closing = 1;
                Ok(())
            }
            Token::CustomBinaryOperator(text) if text.chars().all(|letter| letter == '>') => {
                self.closing = text.len() - 1;
                Ok(())
            }
            _ => parser.expected(">", token).map_err(SqlError::from),
        }
    }
}
