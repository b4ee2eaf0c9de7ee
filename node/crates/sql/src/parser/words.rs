//! Small steps that the parsers of Alluvium's own statements share.

use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::Token;

use crate::error::SqlError;

/// Consumes the given unquoted words if all of them are next, and returns true in that case.
pub(crate) fn words(parser: &mut Parser, expected: &[&str]) -> bool {
    let mut each = expected.iter().enumerate();
    if !each.all(|(index, word)| is_word(&parser.peek_nth_token_ref(index).token, word)) {
        return false;
    }
    for _ in expected {
        parser.next_token();
    }
    true
}

/// Returns true if the token is this word, unquoted and in any case.
pub(crate) fn is_word(token: &Token, expected: &str) -> bool {
    matches!(token, Token::Word(word)
        if word.quote_style.is_none() && word.value.eq_ignore_ascii_case(expected))
}

/// Parses an identifier, lowercasing it unless it is quoted.
pub(crate) fn identifier(parser: &mut Parser) -> Result<String, SqlError> {
    let token = parser.next_token();
    match token.token {
        Token::Word(word) if word.quote_style.is_some() => Ok(word.value),
        Token::Word(word) => Ok(word.value.to_lowercase()),
        _ => parser.expected("a name", token).map_err(SqlError::from),
    }
}

/// Parses one or more items that are separated by commas.
pub(super) fn list<T>(
    parser: &mut Parser,
    item: fn(&mut Parser) -> Result<T, SqlError>,
) -> Result<Vec<T>, SqlError> {
    let mut items = vec![item(parser)?];
    while parser.consume_token(&Token::Comma) {
        items.push(item(parser)?);
    }
    Ok(items)
}

/// Parses `(a, b)` or a single `a`.
pub(super) fn names(parser: &mut Parser) -> Result<Vec<String>, SqlError> {
    if !parser.consume_token(&Token::LParen) {
        return Ok(vec![identifier(parser)?]);
    }
    let names = list(parser, identifier)?;
    parser.expect_token(&Token::RParen)?;
    Ok(names)
}

/// Consumes a word that must be next.
pub(super) fn expect(parser: &mut Parser, word: &str) -> Result<(), SqlError> {
    if words(parser, &[word]) {
        return Ok(());
    }
    let token = parser.next_token();
    parser.expected(word, token).map_err(SqlError::from)
}

/// Checks that no token is left. `expected` describes what could have followed.
pub(crate) fn end(parser: &mut Parser, expected: &str) -> Result<(), SqlError> {
    let token = parser.next_token();
    match token.token {
        Token::EOF => Ok(()),
        _ => parser.expected(expected, token).map_err(SqlError::from),
    }
}
