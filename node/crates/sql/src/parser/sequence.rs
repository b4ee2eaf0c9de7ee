//! The parser for statements about sequences.
//!
//! ```text
//! CREATE SEQUENCE [IF NOT EXISTS] name clause …
//! ALTER SEQUENCE [IF EXISTS] name {clause … | RENAME TO name | SET SCHEMA name | OWNER TO role}
//! DROP SEQUENCE [IF EXISTS] name, … [CASCADE | RESTRICT]
//! clause: AS type | INCREMENT [BY] n | MINVALUE n | NO MINVALUE | MAXVALUE n | NO MAXVALUE
//!       | START [WITH] n | RESTART [[WITH] n] | CACHE n | [NO] CYCLE
//!       | OWNED BY {table.column | NONE}
//! ```

use alluvium_core::schema::ColumnType;
use alluvium_core::sequence::SequenceOptions;
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::Token;

use super::catalog::NewName;
use super::column_type::column_type;
use super::name::{column_name, relation_name, simple_name, stream_name};
use super::stream::set_once;
use super::words::{identifier, list, words};
use crate::error::{SqlError, SqlState};

/// A statement about sequences.
#[derive(Debug)]
pub struct SequenceStatement {
    /// The written names. Only `DROP` has several.
    pub names: Vec<String>,
    /// True after `IF EXISTS` or `IF NOT EXISTS`.
    pub is_conditional: bool,
    /// The action on each.
    pub action: SequenceAction,
}

/// What a statement does to a sequence.
#[derive(Debug)]
#[expect(missing_docs, reason = "the parts are named after their clauses")]
pub enum SequenceAction {
    Create(SequenceClauses),
    Alter(SequenceClauses),
    Rename(NewName),
    SetOwner(String),
    Drop { cascade: bool },
}

/// The clauses that were given. An inner `None` asks for the default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "the parts are named after their clauses")]
pub struct SequenceClauses {
    pub data_type: Option<ColumnType>,
    pub increment: Option<i64>,
    pub min: Option<Option<i64>>,
    pub max: Option<Option<i64>>,
    pub start: Option<i64>,
    pub restart: Option<Option<i64>>,
    pub cache: Option<i64>,
    pub cycles: Option<bool>,
    /// The written name of a table, and a column.
    pub owned_by: Option<Option<(String, String)>>,
    /// `SEQUENCE NAME`, in an identity column.
    pub name: Option<String>,
}

/// Parses a statement, or returns `None` if it is not about sequences.
pub(super) fn parse(parser: &mut Parser) -> Result<Option<SequenceStatement>, SqlError> {
    let mut verbs = ["CREATE", "ALTER", "DROP"].into_iter();
    let Some(verb) = verbs.find(|verb| words(parser, &[verb, "SEQUENCE"])) else { return Ok(None) };
    let condition: &[&str] =
        if verb == "CREATE" { &["IF", "NOT", "EXISTS"] } else { &["IF", "EXISTS"] };
    let is_conditional = words(parser, condition);
    let names =
        if verb == "DROP" { list(parser, stream_name)? } else { vec![stream_name(parser)?] };
    let action = if verb == "CREATE" {
        SequenceAction::Create(SequenceClauses::parse(parser)?)
    } else if verb == "DROP" {
        SequenceAction::Drop {
            cascade: !words(parser, &["RESTRICT"]) && words(parser, &["CASCADE"]),
        }
    } else if words(parser, &["RENAME", "TO"]) {
        SequenceAction::Rename(NewName::Name(relation_name(parser)?))
    } else if words(parser, &["SET", "SCHEMA"]) {
        SequenceAction::Rename(NewName::Schema(simple_name(parser)?))
    } else if words(parser, &["OWNER", "TO"]) {
        SequenceAction::SetOwner(identifier(parser)?)
    } else {
        SequenceAction::Alter(SequenceClauses::parse(parser)?)
    };
    Ok(Some(SequenceStatement { names, is_conditional, action }))
}

impl SequenceClauses {
    /// Parses any number of clauses.
    pub(super) fn parse(parser: &mut Parser) -> Result<SequenceClauses, SqlError> {
        let mut clauses = SequenceClauses::default();
        while clauses.parse_one(parser)? {}
        Ok(clauses)
    }

    /// Parses one clause. Returns false if none is next.
    pub(super) fn parse_one(&mut self, parser: &mut Parser) -> Result<bool, SqlError> {
        if words(parser, &["AS"]) {
            set_once(&mut self.data_type, column_type(parser)?, "AS")?;
        } else if words(parser, &["INCREMENT", "BY"]) || words(parser, &["INCREMENT"]) {
            set_once(&mut self.increment, integer(parser)?, "INCREMENT")?;
        } else if let Some(min) = bound(parser, "MINVALUE")? {
            set_once(&mut self.min, min, "MINVALUE")?;
        } else if let Some(max) = bound(parser, "MAXVALUE")? {
            set_once(&mut self.max, max, "MAXVALUE")?;
        } else if words(parser, &["START", "WITH"]) || words(parser, &["START"]) {
            set_once(&mut self.start, integer(parser)?, "START")?;
        } else if words(parser, &["RESTART"]) {
            let has_value = words(parser, &["WITH"])
                || matches!(parser.peek_token_ref().token, Token::Number(..) | Token::Minus);
            set_once(
                &mut self.restart,
                has_value.then(|| integer(parser)).transpose()?,
                "RESTART",
            )?;
        } else if words(parser, &["CACHE"]) {
            set_once(&mut self.cache, integer(parser)?, "CACHE")?;
        } else if words(parser, &["CYCLE"]) {
            set_once(&mut self.cycles, true, "CYCLE")?;
        } else if words(parser, &["NO", "CYCLE"]) {
            set_once(&mut self.cycles, false, "CYCLE")?;
        } else if words(parser, &["OWNED", "BY"]) {
            let column = (!words(parser, &["NONE"])).then(|| column_name(parser)).transpose()?;
            set_once(&mut self.owned_by, column, "OWNED BY")?;
        } else if words(parser, &["SEQUENCE", "NAME"]) {
            set_once(&mut self.name, stream_name(parser)?, "SEQUENCE NAME")?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Returns the options of a new sequence, or those that replace `old`.
    pub fn options(&self, old: Option<&SequenceOptions>) -> Result<SequenceOptions, SqlError> {
        let former_type = old.map_or(&ColumnType::BigInt, |old| &old.data_type);
        let data_type = self.data_type.as_ref().unwrap_or(former_type).clone();
        let range = |of| SequenceOptions::range_of(of).map_err(SqlError::invalid);
        let (least, greatest) = range(&data_type)?;
        let (former_least, former_greatest) = range(former_type)?;
        let increment = self.increment.or(old.map(|old| old.increment)).unwrap_or(1);
        let ascends = 0 < increment;

        // A bound that was the limit of the former type becomes the limit of the new one.
        let min = old.map(|old| if old.min == former_least { least } else { old.min });
        let max = old.map(|old| if old.max == former_greatest { greatest } else { old.max });
        let min = self.min.unwrap_or(min).unwrap_or(if ascends { 1 } else { least });
        let max = self.max.unwrap_or(max).unwrap_or(if ascends { greatest } else { -1 });

        let start =
            self.start.or(old.map(|old| old.start)).unwrap_or(if ascends { min } else { max });
        let cache = self.cache.or(old.map(|old| old.cache)).unwrap_or(1);
        let cycles = self.cycles.unwrap_or(old.is_some_and(|old| old.cycles));
        let options = SequenceOptions { data_type, start, increment, min, max, cache, cycles };
        options.check().map_err(SqlError::invalid)?;
        options.check_value(self.restart.flatten().unwrap_or(start)).map_err(SqlError::invalid)?;
        Ok(options)
    }
}

fn bound(parser: &mut Parser, word: &str) -> Result<Option<Option<i64>>, SqlError> {
    if words(parser, &[word]) {
        return Ok(Some(Some(integer(parser)?)));
    }
    Ok(words(parser, &["NO", word]).then_some(None))
}

fn integer(parser: &mut Parser) -> Result<i64, SqlError> {
    let sign = if parser.consume_token(&Token::Minus) { "-" } else { "" };
    let token = parser.next_token();
    let Token::Number(digits, _) = &token.token else {
        return Ok(parser.expected("an integer", token)?);
    };
    format!("{sign}{digits}").parse().map_err(|_| {
        SqlError::invalid(format!("{sign}{digits} is not an integer in the range of BIGINT"))
            .with_state(SqlState::NumericOutOfRange)
    })
}
