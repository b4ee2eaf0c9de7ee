//! The parser for constraints. That of a column has no list of columns and no `FOREIGN KEY`.
//!
//! ```text
//! [CONSTRAINT name] rule [[NOT] DEFERRABLE] [INITIALLY …] [NOT VALID] [[NOT] ENFORCED]
//! rule: PRIMARY KEY (column, …)
//!     | UNIQUE [NULLS [NOT] DISTINCT] (column, …)
//!     | CHECK (condition)
//!     | FOREIGN KEY (column, …) REFERENCES table [(column, …)] [MATCH SIMPLE]
//!           [ON DELETE action] [ON UPDATE action]
//! ```

use alluvium_core::schema::constraint::{
    Constraint, ConstraintKind, ForeignKey, ReferentialAction, Unique,
};
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::Token;

use super::columns::{Elements, parenthesized};
use super::name::stream_name;
use super::stream::set_once;
use super::words::{expect, identifier, is_word, names, words};
use crate::error::SqlError;

/// Parses a constraint of `column`, or else of the table. Returns false if none is next.
pub(super) fn parse(
    parser: &mut Parser,
    column: Option<&String>,
    elements: &mut Elements,
) -> Result<bool, SqlError> {
    let name = words(parser, &["CONSTRAINT"]).then(|| identifier(parser)).transpose()?;
    let listed =
        |parser: &mut Parser| column.map_or_else(|| names(parser), |name| Ok(vec![name.clone()]));
    // A stream may have a column that is named "unique" or "check".
    let second = parser.peek_nth_token(1).token;
    let is_rule = column.is_some() || second == Token::LParen || is_word(&second, "NULLS");

    let (columns, kind) = if words(parser, &["PRIMARY", "KEY"]) {
        set_once(&mut elements.key, listed(parser)?, "PRIMARY KEY")?;
        elements.declarations.key_name = name;
        attributes(parser, None)?;
        return Ok(true);
    } else if is_rule && words(parser, &["UNIQUE"]) {
        let unique =
            Unique { is_index: false, nulls_distinct: nulls_distinct(parser), predicate: None };
        (listed(parser)?, ConstraintKind::Unique(unique))
    } else if is_rule && words(parser, &["CHECK"]) {
        (Vec::new(), ConstraintKind::Check(parenthesized(parser)?))
    } else if words(parser, &["FOREIGN", "KEY"])
        || column.is_some() && is_word(&parser.peek_token_ref().token, "REFERENCES")
    {
        (listed(parser)?, ConstraintKind::ForeignKey(reference(parser)?))
    } else if is_word(&parser.peek_token_ref().token, "EXCLUDE") && is_word(&second, "USING") {
        return Err(SqlError::unsupported("EXCLUDE is not supported: use UNIQUE or CHECK"));
    } else {
        return Ok(false);
    };
    let mut constraint =
        Constraint { name: name.unwrap_or_default(), columns, is_validated: true, kind };
    attributes(parser, Some(&mut constraint))?;
    elements.declarations.constraints.push(constraint);
    Ok(true)
}

/// Parses the optional `NULLS [NOT] DISTINCT`.
pub(super) fn nulls_distinct(parser: &mut Parser) -> bool {
    words(parser, &["NULLS", "DISTINCT"]) || !words(parser, &["NULLS", "NOT", "DISTINCT"])
}

fn reference(parser: &mut Parser) -> Result<ForeignKey, SqlError> {
    expect(parser, "REFERENCES")?;
    let table = stream_name(parser)?;
    let mut key = ForeignKey { table, asks_enforcement: true, ..ForeignKey::default() };
    if parser.peek_token_ref().token == Token::LParen {
        key.columns = names(parser)?;
    }
    words(parser, &["MATCH", "SIMPLE"]);
    loop {
        let action = if words(parser, &["ON", "DELETE"]) {
            &mut key.on_delete
        } else if words(parser, &["ON", "UPDATE"]) {
            &mut key.on_update
        } else {
            return Ok(key);
        };
        let is_next = |action: &ReferentialAction| {
            words(parser, &Vec::from_iter(action.keywords().split(' ')))
        };
        *action = ReferentialAction::ALL.into_iter().find(is_next).ok_or_else(|| {
            SqlError::syntax("expected NO ACTION, RESTRICT, CASCADE, SET NULL or SET DEFAULT")
        })?;
    }
}

/// Parses the clauses after a rule. `constraint` is `None` for a primary key.
fn attributes(
    parser: &mut Parser,
    mut constraint: Option<&mut Constraint>,
) -> Result<(), SqlError> {
    const DEFAULTS: [&str; 3] = ["NOT DEFERRABLE", "INITIALLY IMMEDIATE", "ENFORCED"];
    const OTHERS: [&str; 4] = ["DEFERRABLE", "INITIALLY DEFERRED", "NOT ENFORCED", "NOT VALID"];
    loop {
        let is_next = |clause: &&str| words(parser, &Vec::from_iter(clause.split(' ')));
        let Some(clause) = DEFAULTS.into_iter().chain(OTHERS).find(is_next) else { return Ok(()) };
        match constraint.as_deref_mut() {
            _ if DEFAULTS.contains(&clause) => {}
            Some(constraint) if clause == "NOT VALID" && constraint.unique().is_none() => {
                constraint.is_validated = false;
            }
            Some(Constraint { kind: ConstraintKind::ForeignKey(key), .. }) => {
                key.asks_enforcement &= clause != "NOT ENFORCED";
                key.is_deferrable |= clause != "NOT ENFORCED";
                key.is_deferred |= clause == "INITIALLY DEFERRED";
            }
            Some(_) | None => {
                return Err(SqlError::unsupported(format!(
                    "this constraint cannot be {clause}, because it is checked at the end of each \
                     statement: leave the clause out"
                )));
            }
        }
    }
}
