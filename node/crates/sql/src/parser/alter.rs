//! The parser for the actions of `ALTER STREAM`.
//!
//! ```text
//! ADD [COLUMN] [IF NOT EXISTS] column definition
//! ADD constraint | VALIDATE CONSTRAINT name
//! DROP [COLUMN | CONSTRAINT] [IF EXISTS] name [RESTRICT | CASCADE]
//! RENAME [COLUMN | CONSTRAINT] name TO name
//! ALTER [COLUMN] column {[SET DATA] TYPE type [USING expression] | SET NOT NULL}
//! ALTER [COLUMN] column {ADD GENERATED … AS IDENTITY … | DROP IDENTITY [IF EXISTS]}
//! ALTER [COLUMN] column {SET GENERATED {ALWAYS | BY DEFAULT} | SET clause | RESTART …} …
//! ALTER [COLUMN] column {DROP NOT NULL | SET DEFAULT expression | DROP DEFAULT | DROP EXPRESSION}
//! ALTER [COLUMN] column {SET EPOCH unit | DROP EPOCH}
//! SET (option = value, …)
//! ```

use alluvium_core::index::IndexChange;
use alluvium_core::schema::{ColumnType, DeclaredType, EpochUnit, Identity};
use datafusion::sql::sqlparser::parser::Parser;

use super::column_type::declared_type;
use super::columns::{Elements, column_definition, default_expression, identity, whole_expression};
use super::constraint;
use super::sequence::SequenceClauses;
use super::stream::pairs;
use super::words::{expect, identifier, words};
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
        elements: Box<Elements>,
        if_not_exists: bool,
        /// True after `ALTER TABLE ONLY`, with which `pg_dump` may add `UNIQUE` before the key.
        may_precede_key: bool,
    },
    DropConstraint {
        name: String,
        if_exists: bool,
    },
    /// Renames a constraint, an index, or both if they belong together.
    RenameConstraint {
        name: String,
        to: String,
    },
    Validate(String),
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
    Type { to: ColumnType, declared: Option<DeclaredType>, using: Option<String> },
    AddIdentity(Identity, Box<SequenceClauses>),
    SetIdentity(Option<Identity>, Box<SequenceClauses>),
    DropIdentity { if_exists: bool },
    SetNotNull,
    DropNotNull,
    Default(Option<String>),
    DropExpression,
    Epoch(Option<EpochUnit>),
}

pub(super) fn action(parser: &mut Parser) -> Result<Action, SqlError> {
    if words(parser, &["ADD"]) {
        let mut elements = Box::<Elements>::default();
        let mut if_not_exists = false;
        if words(parser, &["COLUMN"]) || !constraint::parse(parser, None, &mut elements)? {
            if_not_exists = words(parser, &["IF", "NOT", "EXISTS"]);
            column_definition(parser, &mut elements)?;
        }
        Ok(Action::Add { elements, if_not_exists, may_precede_key: false })
    } else if words(parser, &["DROP"]) {
        let is_constraint = !words(parser, &["COLUMN"]) && words(parser, &["CONSTRAINT"]);
        let if_exists = words(parser, &["IF", "EXISTS"]);
        let name = identifier(parser)?;
        // A view may have the only copy of its history, so even `CASCADE` drops none.
        let _ = words(parser, &["RESTRICT"]) || words(parser, &["CASCADE"]);
        Ok(if is_constraint {
            Action::DropConstraint { name, if_exists }
        } else {
            Action::Drop { column: name, if_exists }
        })
    } else if words(parser, &["VALIDATE", "CONSTRAINT"]) {
        Ok(Action::Validate(identifier(parser)?))
    } else if words(parser, &["RENAME", "CONSTRAINT"]) {
        let name = identifier(parser)?;
        expect(parser, "TO")?;
        Ok(Action::RenameConstraint { name, to: identifier(parser)? })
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

fn column_change(parser: &mut Parser) -> Result<ColumnChange, SqlError> {
    if words(parser, &["TYPE"]) || words(parser, &["SET", "DATA", "TYPE"]) {
        let (to, declared) = declared_type(parser)?;
        let using = words(parser, &["USING"]).then(|| whole_expression(parser)).transpose()?;
        Ok(ColumnChange::Type { to, declared, using })
    } else if words(parser, &["DROP", "NOT", "NULL"]) {
        Ok(ColumnChange::DropNotNull)
    } else if words(parser, &["SET", "NOT", "NULL"]) {
        Ok(ColumnChange::SetNotNull)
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
        identity_change(parser)
    }
}

fn identity_change(parser: &mut Parser) -> Result<ColumnChange, SqlError> {
    if words(parser, &["DROP", "IDENTITY"]) {
        return Ok(ColumnChange::DropIdentity { if_exists: words(parser, &["IF", "EXISTS"]) });
    }
    if words(parser, &["ADD"]) {
        return match identity(parser)? {
            Some((kind, clauses)) => Ok(ColumnChange::AddIdentity(kind, Box::new(clauses))),
            None => Ok(parser.expected("GENERATED … AS IDENTITY", parser.peek_token())?),
        };
    }
    let mut kind = None;
    let mut clauses = SequenceClauses::default();
    loop {
        words(parser, &["SET"]);
        if words(parser, &["GENERATED", "ALWAYS"]) {
            kind = Some(Identity::Always);
        } else if words(parser, &["GENERATED", "BY", "DEFAULT"]) {
            kind = Some(Identity::ByDefault);
        } else if !clauses.parse_one(parser)? {
            break;
        }
    }
    if kind.is_none() && clauses == SequenceClauses::default() {
        let expected = "TYPE, or SET or DROP with NOT NULL, DEFAULT, EXPRESSION, IDENTITY or EPOCH";
        return Ok(parser.expected(expected, parser.peek_token())?);
    }
    Ok(ColumnChange::SetIdentity(kind, Box::new(clauses)))
}
