//! Parsing of `PREPARE name [(type, …)] AS statement` and `EXECUTE name [(constant, …)]`.

use alluvium_formats::postgres::types;
use sqlparser::tokenizer::Token;

use super::words::Words;
use crate::pgwire::message::Fault;

/// A `PREPARE` statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prepare {
    pub name: String,
    /// The OIDs of the types of the first parameters.
    pub types: Vec<u32>,
    /// The byte offset of the prepared statement.
    pub query_start: usize,
}

/// An `EXECUTE` statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Execute {
    pub name: String,
    /// The text of each parameter, or `None` for null.
    pub values: Vec<Option<String>>,
}

pub(super) fn prepare(words: &mut Words, sql: &str) -> Result<Prepare, Fault> {
    let name = words.name()?;
    let types = list(words, type_oid)?;
    words.expect("AS")?;
    let query_start = words.offset_in(sql);
    if !words.take_any(&["SELECT", "WITH", "VALUES", "INSERT", "UPDATE", "DELETE", "MERGE"]) {
        return Err(words.expected("a query or a write of rows"));
    }
    Ok(Prepare { name, types, query_start })
}

pub(super) fn execute(words: &mut Words) -> Result<Execute, Fault> {
    Ok(Execute { name: words.name()?, values: list(words, constant)? })
}

/// Parses a list in parentheses, if there is one.
fn list<T>(words: &mut Words, item: fn(&mut Words) -> Result<T, Fault>) -> Result<Vec<T>, Fault> {
    if !words.take_token(&Token::LParen) {
        return Ok(Vec::new());
    }
    let mut items = vec![item(words)?];
    while words.take_token(&Token::Comma) {
        items.push(item(words)?);
    }
    if words.take_token(&Token::RParen) { Ok(items) } else { Err(words.expected("\",\" or \")\"")) }
}

fn type_oid(words: &mut Words) -> Result<u32, Fault> {
    let mut name = words.name()?;
    if name == "pg_catalog" && words.take_token(&Token::Period) {
        name = words.name()?;
    }
    while matches!(words.peek(), Some(Token::Word(_))) {
        name = format!("{name} {}", words.name()?);
    }
    // A length or precision does not apply to a parameter.
    list(words, constant)?;
    if words.take_token(&Token::LBracket) && words.take_token(&Token::RBracket) {
        name += "[]";
    }
    types::by_name(&name).ok_or_else(|| Fault::error("42704", format!("\"{name}\" is not a type")))
}

fn constant(words: &mut Words) -> Result<Option<String>, Fault> {
    if words.take("NULL") {
        return Ok(None);
    }
    if let Some(flag) = ["true", "false"].into_iter().find(|flag| words.take(flag)) {
        return Ok(Some(flag.into()));
    }
    let sign = if words.take_token(&Token::Minus) { "-" } else { "" };
    let text = match words.peek() {
        Some(
            Token::Number(text, _)
            | Token::SingleQuotedString(text)
            | Token::EscapedStringLiteral(text),
        ) => format!("{sign}{text}"),
        _ => return Err(words.expected("a constant")),
    };
    words.next();
    Ok(Some(text))
}
