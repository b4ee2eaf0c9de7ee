//! The parser for statements that manage schemas, or that apply to several kinds of object.
//!
//! ```text
//! CREATE SCHEMA [IF NOT EXISTS] {name [AUTHORIZATION role] | AUTHORIZATION role}
//! CREATE INDEX …, DROP INDEX …                        (see `index`)
//! DROP kind [IF EXISTS] name, … [CASCADE | RESTRICT] [PURGE]
//! ALTER kind [IF EXISTS] name {RENAME TO name | SET SCHEMA schema}
//! ALTER kind name OWNER TO role
//! ALTER {STREAM | TABLE} [IF EXISTS] name action, …   (see `alter`)
//! ALTER MATERIALIZED VIEW [IF EXISTS] name {SET (history = '…') | RESET (history)}
//! REFRESH MATERIALIZED VIEW [CONCURRENTLY] name [WITH DATA]
//! kind: SCHEMA | STREAM | TABLE | VIEW | MATERIALIZED VIEW
//! ```

use std::time::Duration;

use alluvium_formats::sql::dialect::Sql;
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};

use super::alter::{self, Action, Alter};
use super::comment::{self, CommentTarget};
use super::function::FunctionStatement;
use super::index::{self, CreateIndex, DropIndexes};
use super::name::{name_parts, relation_name, simple_name, stream_name, written_name};
use super::sequence::{self, SequenceStatement};
use super::view::{AlteredOptions, ShardChange, altered_options};
use super::words::{end, expect, identifier, is_word, list, words};
use crate::error::SqlError;
use crate::parser::tag::CommandTag;

/// A statement about schemas, or about any kind of object.
#[derive(Debug)]
#[expect(missing_docs, reason = "the parts are named after their clauses")]
pub enum CatalogStatement {
    CreateSchema { name: String, if_not_exists: bool, owner: Option<String> },
    CreateIndex(CreateIndex),
    DropIndexes(DropIndexes),
    RenameIndex { name: String, if_exists: bool, to: String },
    Sequence(Box<SequenceStatement>),
    Comment { target: CommentTarget, text: String },
    Drop(DropObjects),
    Function(FunctionStatement),
    Rename(Rename),
    Alter(Alter),
    SetOwner { kind: ObjectKind, name: String, owner: String },
    SetHistory { name: String, if_exists: bool, history: Option<Duration> },
    SetShards { name: String, if_exists: bool, change: ShardChange },
    Refresh { name: String },
}

/// A `DROP` statement.
#[derive(Debug)]
#[expect(missing_docs, reason = "the parts are named after their clauses")]
pub struct DropObjects {
    pub kind: ObjectKind,
    pub names: Vec<String>,
    pub if_exists: bool,
    /// True to also drop what is in the schemas, and every view that reads a dropped table.
    pub cascade: bool,
    /// True to delete the events of streams at once.
    pub purge: bool,
}

/// An `ALTER` statement that changes the name or the schema of a stream or view.
#[derive(Debug)]
#[expect(missing_docs, reason = "the parts are named after their clauses")]
pub struct Rename {
    pub kind: ObjectKind,
    pub name: String,
    pub if_exists: bool,
    pub to: NewName,
}

/// The part of a qualified name that changes.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "the parts are named after their clauses")]
pub enum NewName {
    Name(String),
    Schema(String),
}

/// The kind of object that a statement names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the parts are named after their clauses")]
pub enum ObjectKind {
    Schema,
    Stream,
    /// A stream or, in `ALTER`, also a view.
    Table,
    View,
    MaterializedView,
}

impl ObjectKind {
    const ALL: [ObjectKind; 5] = [
        ObjectKind::Schema,
        ObjectKind::Stream,
        ObjectKind::Table,
        ObjectKind::View,
        ObjectKind::MaterializedView,
    ];

    /// Returns the words for this kind in a statement or a command tag.
    pub fn keywords(self) -> &'static str {
        match self {
            ObjectKind::Schema => "SCHEMA",
            ObjectKind::Stream => "STREAM",
            ObjectKind::Table => "TABLE",
            ObjectKind::View => "VIEW",
            ObjectKind::MaterializedView => "MATERIALIZED VIEW",
        }
    }

    fn parse(parser: &mut Parser) -> Result<ObjectKind, SqlError> {
        let is_next =
            |kind: &ObjectKind| words(parser, &Vec::from_iter(kind.keywords().split(' ')));
        match ObjectKind::ALL.into_iter().find(is_next) {
            Some(kind) => Ok(kind),
            None => Ok(parser.expected("MATERIALIZED VIEW", parser.peek_token())?),
        }
    }

    fn name_parser(self) -> fn(&mut Parser) -> Result<String, SqlError> {
        if self == ObjectKind::Schema { simple_name } else { stream_name }
    }
}

/// Returns true if these leading words start a statement of this module.
pub(super) fn is_catalog_statement(words: &[&str]) -> bool {
    matches!(
        words,
        ["CREATE", "SCHEMA", ..]
            | ["CREATE" | "ALTER" | "DROP", "INDEX" | "SEQUENCE", ..]
            | ["CREATE", "UNIQUE", "INDEX", ..]
            | ["COMMENT", "ON", ..]
            | ["DROP" | "ALTER", "SCHEMA" | "STREAM" | "TABLE" | "VIEW" | "MATERIALIZED", ..]
            | ["REFRESH", "MATERIALIZED", "VIEW", ..]
    )
}

/// Parses a statement. The tokens must not include whitespace.
pub(super) fn parse(tokens: Vec<TokenWithSpan>) -> Result<CatalogStatement, SqlError> {
    let parser = &mut Parser::new(&Sql).with_tokens_with_locations(tokens);
    let statement = if words(parser, &["CREATE", "SCHEMA"]) {
        create_schema(parser)?
    } else if words(parser, &["CREATE", "INDEX"]) {
        CatalogStatement::CreateIndex(index::create(parser)?)
    } else if words(parser, &["CREATE", "UNIQUE", "INDEX"]) {
        CatalogStatement::CreateIndex(CreateIndex { is_unique: true, ..index::create(parser)? })
    } else if words(parser, &["ALTER", "INDEX"]) {
        let if_exists = words(parser, &["IF", "EXISTS"]);
        let name = written_name(&name_parts(parser)?)?;
        expect(parser, "RENAME")?;
        expect(parser, "TO")?;
        CatalogStatement::RenameIndex { name, if_exists, to: identifier(parser)? }
    } else if let Some(statement) = sequence::parse(parser)? {
        CatalogStatement::Sequence(Box::new(statement))
    } else if words(parser, &["COMMENT", "ON"]) {
        let (target, text) = comment::parse(parser)?;
        CatalogStatement::Comment { target, text }
    } else if words(parser, &["DROP", "INDEX"]) {
        CatalogStatement::DropIndexes(index::drop(parser)?)
    } else if words(parser, &["DROP"]) {
        CatalogStatement::Drop(drop_objects(parser)?)
    } else if words(parser, &["REFRESH", "MATERIALIZED", "VIEW"]) {
        words(parser, &["CONCURRENTLY"]);
        let name = stream_name(parser)?;
        if words(parser, &["WITH", "NO", "DATA"]) {
            return Err(without_data());
        }
        words(parser, &["WITH", "DATA"]);
        CatalogStatement::Refresh { name }
    } else {
        expect(parser, "ALTER")?;
        alter(parser)?
    };
    end(parser, "the end of the statement")?;
    Ok(statement)
}

/// Returns the error for `WITH NO DATA`.
fn without_data() -> SqlError {
    SqlError::unsupported(
        "WITH NO DATA is not supported: a materialized view is always current; leave it out",
    )
}

fn create_schema(parser: &mut Parser) -> Result<CatalogStatement, SqlError> {
    let if_not_exists = words(parser, &["IF", "NOT", "EXISTS"]);
    let is_named_after_owner = words(parser, &["AUTHORIZATION"]);
    let name = simple_name(parser)?;
    let owner = match words(parser, &["AUTHORIZATION"]) {
        true => Some(identifier(parser)?),
        false => is_named_after_owner.then(|| name.clone()),
    };
    Ok(CatalogStatement::CreateSchema { name, if_not_exists, owner })
}

fn drop_objects(parser: &mut Parser) -> Result<DropObjects, SqlError> {
    let kind = ObjectKind::parse(parser)?;
    let if_exists = words(parser, &["IF", "EXISTS"]);
    let names = list(parser, kind.name_parser())?;
    let cascade = !words(parser, &["RESTRICT"]) && words(parser, &["CASCADE"]);
    let purge = matches!(kind, ObjectKind::Stream | ObjectKind::Table) && words(parser, &["PURGE"]);
    Ok(DropObjects { kind, names, if_exists, cascade, purge })
}

fn alter(parser: &mut Parser) -> Result<CatalogStatement, SqlError> {
    let kind = ObjectKind::parse(parser)?;
    let if_exists = words(parser, &["IF", "EXISTS"]);
    // A table may itself be named "only".
    let second = parser.peek_nth_token(1).token;
    let is_action = ["ADD", "DROP", "RENAME", "ALTER", "SET", "OWNER"]
        .iter()
        .any(|word| is_word(&second, word));
    let is_only = matches!(second, Token::Word(_)) && !is_action && words(parser, &["ONLY"]);
    let name = kind.name_parser()(parser)?;
    if !if_exists && words(parser, &["OWNER", "TO"]) {
        return Ok(CatalogStatement::SetOwner { kind, name, owner: identifier(parser)? });
    }
    let is_table = kind != ObjectKind::Schema;
    let to = if is_table && words(parser, &["RENAME", "TO"]) {
        NewName::Name(relation_name(parser)?)
    } else if is_table && words(parser, &["SET", "SCHEMA"]) {
        NewName::Schema(simple_name(parser)?)
    } else if matches!(kind, ObjectKind::Stream | ObjectKind::Table) {
        let tag = CommandTag::Alter(kind.keywords());
        let mut actions = list(parser, alter::action)?;
        for action in &mut actions {
            if let Action::Add { may_precede_key, elements, .. } = action {
                if kind == ObjectKind::Stream && elements.key.is_some() {
                    return Err(SqlError::unsupported(
                        "a stream has no PRIMARY KEY: ALTER TABLE copies it into a table that has one",
                    ));
                }
                *may_precede_key = is_only;
            }
        }
        return Ok(CatalogStatement::Alter(Alter { tag, name, if_exists, actions }));
    } else if is_table {
        return Ok(match altered_options(parser)? {
            AlteredOptions::History(history) => {
                CatalogStatement::SetHistory { name, if_exists, history }
            }
            AlteredOptions::Shards(change) => {
                CatalogStatement::SetShards { name, if_exists, change }
            }
        });
    } else {
        return Err(SqlError::unsupported("ALTER SCHEMA supports only OWNER TO"));
    };
    Ok(CatalogStatement::Rename(Rename { kind, name, if_exists, to }))
}
