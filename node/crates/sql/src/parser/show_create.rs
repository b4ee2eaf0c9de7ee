//! The parser for `SHOW CREATE kind name` and `SHOW CREATE POLICY name ON table`.

use alluvium_core::foreign::ForeignKind;
use alluvium_formats::sql::dialect::Sql;
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::TokenWithSpan;

use super::Statement;
use super::name::{name_parts, stream_name, written_name};
use super::words::{end, expect, identifier, words};
use crate::error::SqlError;

/// The kind of object that `SHOW CREATE` names.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants are named after their keywords")]
pub enum ShownKind {
    /// A stream, table, view or foreign table.
    Relation,
    Index,
    Sequence,
    Schema,
    Role,
    /// The policy with this name on the named table.
    Policy(String),
    Foreign(ForeignKind),
}

pub(super) fn parse(tokens: Vec<TokenWithSpan>) -> Result<Statement, SqlError> {
    let parser = &mut Parser::new(&Sql).with_tokens_with_locations(tokens);
    words(parser, &["SHOW", "CREATE"]);
    let _is_longer = words(parser, &["MATERIALIZED"]) || words(parser, &["FOREIGN"]);
    let kind = match identifier(parser)?.as_str() {
        "stream" | "table" | "view" => ShownKind::Relation,
        "index" => ShownKind::Index,
        "sequence" => ShownKind::Sequence,
        "schema" => ShownKind::Schema,
        "user" | "role" => ShownKind::Role,
        "policy" => {
            let policy = identifier(parser)?;
            expect(parser, "ON")?;
            ShownKind::Policy(policy)
        }
        word => {
            let kind = ForeignKind::ALL.into_iter().find(|kind| kind.name() == word);
            ShownKind::Foreign(kind.ok_or_else(|| {
                SqlError::syntax(
                    "SHOW CREATE takes a kind and a name, as in SHOW CREATE VIEW totals",
                )
            })?)
        }
    };
    let name = match kind {
        ShownKind::Relation | ShownKind::Policy(_) => stream_name(parser)?,
        ShownKind::Role | ShownKind::Schema => identifier(parser)?,
        ShownKind::Index | ShownKind::Sequence | ShownKind::Foreign(_) => {
            written_name(&name_parts(parser)?)?
        }
    };
    end(parser, "the end of the statement")?;
    Ok(Statement::ShowCreate { kind, name })
}
