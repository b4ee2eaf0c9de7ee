//! The syntax of `SET`, of the names of settings, and of transaction modes.

use alluvium_query::settings::{ISOLATION_LEVELS, SettingChange};
use sqlparser::tokenizer::Token;

use super::words::{Words, folded};
use crate::pgwire::message::Fault;

/// The settings that SQL names by keywords.
const KEYWORD_NAMES: [(&str, &str); 5] = [
    ("TIME ZONE", "timezone"),
    ("TRANSACTION ISOLATION LEVEL", "transaction_isolation"),
    ("SESSION AUTHORIZATION", "session_authorization"),
    ("NAMES", "client_encoding"),
    ("SCHEMA", "search_path"),
];

/// The modes of a transaction, as far as a statement names them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Modes {
    pub is_read_only: Option<bool>,
    /// One of [`ISOLATION_LEVELS`].
    pub isolation: Option<&'static str>,
}

/// Parses what follows `SET`.
pub(super) fn change(words: &mut Words) -> Result<SettingChange, Fault> {
    let is_local = words.take("LOCAL");
    let name = if words.take("SESSION AUTHORIZATION") {
        "session_authorization".into()
    } else {
        words.take("SESSION");
        name(words)?
    };
    if !words.take_token(&Token::Eq) {
        words.take("TO");
    }
    let value = match name.as_str() {
        _ if words.take("DEFAULT") => None,
        "timezone" if words.take("LOCAL") => None,
        "timezone" if words.take("INTERVAL") => Some(interval_zone(words)?),
        "search_path" => Some(list(words, schema_name)?),
        _ => Some(list(words, value)?),
    };
    Ok(SettingChange { name, value, is_local })
}

/// Parses the name of a setting into lower case.
pub(super) fn name(words: &mut Words) -> Result<String, Fault> {
    if let Some((_, name)) = KEYWORD_NAMES.iter().find(|(phrase, _)| words.take(phrase)) {
        return Ok((*name).into());
    }
    let mut parts = vec![words.name()?];
    while words.take_token(&Token::Period) {
        parts.push(words.name()?);
    }
    Ok(parts.join(".").to_lowercase())
}

/// Parses transaction modes.
pub(super) fn transaction_modes(words: &mut Words) -> Result<Modes, Fault> {
    let mut modes = Modes::default();
    while words.peek().is_some() {
        if words.take("READ ONLY") {
            modes.is_read_only = Some(true);
        } else if words.take("READ WRITE") {
            modes.is_read_only = Some(false);
        } else if words.take("ISOLATION LEVEL") {
            let level = ISOLATION_LEVELS.iter().copied().find(|level| words.take(level));
            modes.isolation = Some(level.ok_or_else(|| words.expected("an isolation level"))?);
        } else if !words.take_any(&["DEFERRABLE", "NOT DEFERRABLE"]) {
            return Err(words.expected("READ ONLY, READ WRITE or an ISOLATION LEVEL"));
        }
        words.take_token(&Token::Comma);
    }
    Ok(modes)
}

fn list(words: &mut Words, item: fn(&mut Words) -> Result<String, Fault>) -> Result<String, Fault> {
    let mut items = vec![item(words)?];
    while words.take_token(&Token::Comma) {
        items.push(item(words)?);
    }
    Ok(items.join(", "))
}

/// Parses a string, a word, or a number with its sign and unit.
fn value(words: &mut Words) -> Result<String, Fault> {
    let mut parts = Vec::new();
    while let Some(token) = words.peek().filter(|token| **token != Token::Comma) {
        parts.push(match token {
            Token::Word(word) => folded(word),
            Token::SingleQuotedString(text) | Token::EscapedStringLiteral(text) => text.clone(),
            Token::DollarQuotedString(text) => text.value.clone(),
            Token::Number(..) | Token::Minus | Token::Plus => token.to_string(),
            _ => return Err(words.expected("a value")),
        });
        words.next();
    }
    if parts.is_empty() { Err(words.expected("a value")) } else { Ok(parts.concat()) }
}

/// Parses an element of `search_path` and quotes it if necessary. A string with commas is taken
/// for a list.
fn schema_name(words: &mut Words) -> Result<String, Fault> {
    let is_string = matches!(words.peek(), Some(Token::SingleQuotedString(_)));
    let name = value(words)?;
    let is_plain = |letter: char| matches!(letter, 'a'..='z' | '0'..='9' | '_');
    if (is_string && name.contains(',')) || (!name.is_empty() && name.chars().all(is_plain)) {
        return Ok(name);
    }
    Ok(format!("\"{}\"", name.replace('"', "\"\"")))
}

/// Parses the rest of `INTERVAL '+02:00' HOUR TO MINUTE` into the value of `TimeZone`.
fn interval_zone(words: &mut Words) -> Result<String, Fault> {
    let Some(Token::SingleQuotedString(text)) = words.peek().cloned() else {
        return Err(words.expected("an offset in quotes"));
    };
    words.next();
    words.take_any(&["HOUR TO MINUTE", "HOUR"]);
    let offset = text.trim().trim_end_matches("hours").trim_end_matches("hour").trim();
    // The setting counts plain hours eastward, but hours and minutes westward.
    Ok(match offset.strip_prefix('-') {
        _ if !offset.contains(':') => offset.into(),
        Some(west) => format!("+{west}"),
        None => format!("-{}", offset.trim_start_matches('+')),
    })
}
