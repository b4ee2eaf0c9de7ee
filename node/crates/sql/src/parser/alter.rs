//! The parser for the actions of `ALTER STREAM`.
//!
//! ```text
//! ADD [COLUMN] [IF NOT EXISTS] column definition
//! DROP [COLUMN] [IF EXISTS] column [RESTRICT]
//! RENAME [COLUMN] column TO name
//! ALTER [COLUMN] column [SET DATA] TYPE type
//! ALTER [COLUMN] column {DROP NOT NULL | SET DEFAULT expression | DROP DEFAULT | DROP EXPRESSION}
//! ALTER [COLUMN] column {SET EPOCH unit | DROP EPOCH}
//! SET (option = value, …)
//! ```

use alluvium_core::index::IndexChange;
use alluvium_core::schema::{Column, ColumnType, EpochUnit};
use datafusion::sql::sqlparser::parser::Parser;

use super::column_type::column_type;
use super::columns::{column_definition, default_expression};
use super::stream::pairs;
use super::words::{expect, identifier, is_word, words};
use crate::error::SqlError;
use crate::parser::tag::CommandTag;

/// An `ALTER STREAM` statement that changes columns or options.
#[derive(Debug)]
#[expect(missing_docs, reason = "the parts are named after their clauses")]
pub struct Alter {
    pub tag: CommandTag,
    pub name: String,
    pub if_exists: bool,
    pub actions: Vec<Action>,
}

/// One action of an [`Alter`].
#[derive(Debug)]
#[expect(missing_docs, reason = "the parts are named after their clauses")]
pub enum Action {
    Add {
        column: Column,
        if_not_exists: bool,
    },
    Drop {
        column: String,
        if_exists: bool,
    },
    Change {
        column: String,
        change: ColumnChange,
    },
    Set(Vec<(String, String)>),
    /// The work of `CREATE INDEX` and `DROP INDEX` on a table.
    Index(IndexChange),
}

/// A change to a column that stays.
#[derive(Debug)]
#[expect(missing_docs, reason = "the parts are named after their clauses")]
pub enum ColumnChange {
    Rename(String),
    Type(ColumnType),
    DropNotNull,
    Default(Option<String>),
    DropExpression,
    Epoch(Option<EpochUnit>),
}

pub(super) fn action(parser: &mut Parser) -> Result<Action, SqlError> {
    if words(parser, &["ADD"]) {
        refuse_constraint(parser)?;
        words(parser, &["COLUMN"]);
        let if_not_exists = words(parser, &["IF", "NOT", "EXISTS"]);
        let column = column_definition(parser)?;
        if column.options.is_key {
            return Err(SqlError::unsupported("a primary key cannot be added: create a new table"));
        }
        Ok(Action::Add { column, if_not_exists })
    } else if words(parser, &["DROP"]) {
        refuse_constraint(parser)?;
        words(parser, &["COLUMN"]);
        let (if_exists, column) = (words(parser, &["IF", "EXISTS"]), identifier(parser)?);
        if !words(parser, &["RESTRICT"]) && words(parser, &["CASCADE"]) {
            return Err(SqlError::unsupported(
                "DROP COLUMN … CASCADE is not supported: drop the views that read the column first",
            ));
        }
        Ok(Action::Drop { column, if_exists })
    } else if words(parser, &["RENAME"]) {
        words(parser, &["COLUMN"]);
        let column = identifier(parser)?;
        expect(parser, "TO")?;
        Ok(Action::Change { column, change: ColumnChange::Rename(identifier(parser)?) })
    } else if words(parser, &["ALTER"]) {
        words(parser, &["COLUMN"]);
        Ok(Action::Change { column: identifier(parser)?, change: column_change(parser)? })
    } else if words(parser, &["SET"]) {
        Ok(Action::Set(pairs(parser)?))
    } else {
        Ok(parser.expected("ADD, DROP, RENAME, ALTER, SET or OWNER TO", parser.peek_token())?)
    }
}

fn refuse_constraint(parser: &Parser) -> Result<(), SqlError> {
    // These words are reserved in PostgreSQL, so none of them is the name of a column.
    let reserved = ["CONSTRAINT", "PRIMARY", "UNIQUE", "FOREIGN", "CHECK"];
    if reserved.iter().any(|word| is_word(&parser.peek_token_ref().token, word)) {
        return Err(SqlError::unsupported("the only constraint of a stream is NOT NULL"));
    }
    Ok(())
}

fn column_change(parser: &mut Parser) -> Result<ColumnChange, SqlError> {
    if words(parser, &["TYPE"]) || words(parser, &["SET", "DATA", "TYPE"]) {
        let column_type = column_type(parser)?;
        if words(parser, &["USING"]) {
            return Err(SqlError::unsupported(
                "USING is not supported: stored events are not rewritten; add a generated column, \
                 or convert the values in a view",
            ));
        }
        Ok(ColumnChange::Type(column_type))
    } else if words(parser, &["DROP", "NOT", "NULL"]) {
        Ok(ColumnChange::DropNotNull)
    } else if words(parser, &["SET", "NOT", "NULL"]) {
        Err(SqlError::unsupported(
            "SET NOT NULL is not supported: stored events may have nulls; filter them in a view",
        ))
    } else if words(parser, &["SET", "DEFAULT"]) {
        Ok(ColumnChange::Default(Some(default_expression(parser)?)))
    } else if words(parser, &["DROP", "DEFAULT"]) {
        Ok(ColumnChange::Default(None))
    } else if words(parser, &["DROP", "EXPRESSION"]) {
        Ok(ColumnChange::DropExpression)
    } else if words(parser, &["SET", "EPOCH"]) {
        let unit = EpochUnit::from_name(&identifier(parser)?);
        let expected = "EPOCH takes SECONDS, MILLISECONDS, MICROSECONDS or NANOSECONDS";
        Ok(ColumnChange::Epoch(Some(unit.ok_or_else(|| SqlError::syntax(expected))?)))
    } else if words(parser, &["DROP", "EPOCH"]) {
        Ok(ColumnChange::Epoch(None))
    } else {
        let expected = "TYPE, DROP NOT NULL, SET DEFAULT, DROP DEFAULT, DROP EXPRESSION, SET EPOCH or DROP EPOCH";
        Ok(parser.expected(expected, parser.peek_token())?)
    }
}
