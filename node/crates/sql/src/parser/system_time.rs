//! Carries `FOR SYSTEM_TIME AS OF` through a parser that does not know it.
//!
//! The clause moves from the table into the condition of its join, where the dialect recognizes it:
//!
//! ```text
//! JOIN t FOR SYSTEM_TIME AS OF e.at p ON …       JOIN t p ON system_time_as_of(e.at) AND …
//! JOIN t FOR SYSTEM_TIME AS OF e.at USING (…)    JOIN t USING (system_time_as_of.e.at, …)
//! ```
//!
//! `PROCTIME()` names no column. It becomes `NULL` after `ON`, and is left out after `USING`.
//! sqlparser's own support of the clause would make keywords of aliases such as `at` and `before`.

use alluvium_formats::columns::APPENDED_AT;
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::error::SqlError;

/// The function that marks the condition of a temporal join. Its argument is the time.
pub const MARKER: &str = "system_time_as_of";

const CLAUSE: [Keyword; 4] = [Keyword::FOR, Keyword::SYSTEM_TIME, Keyword::AS, Keyword::OF];

/// Returns true if a token list has the clause.
pub(super) fn has_clause(tokens: &[TokenWithSpan]) -> bool {
    tokens.windows(CLAUSE.len()).any(starts_clause)
}

/// Rewrites a token list, which must not include whitespace.
pub fn mark(tokens: Vec<TokenWithSpan>) -> Result<Vec<TokenWithSpan>, SqlError> {
    if !has_clause(&tokens) {
        return Ok(tokens);
    }
    let mut marked = Vec::with_capacity(tokens.len());
    let mut rest = tokens.as_slice();
    while let Some(first) = rest.first() {
        if !starts_clause(rest) {
            marked.push(first.clone());
            rest = &rest[1..];
            continue;
        }
        let (column, after_time) = split_time(&rest[CLAUSE.len()..]).ok_or_else(usage)?;

        // Keep the alias, which has at most two words, and the keyword of the condition.
        let is_condition =
            |token: &TokenWithSpan| matches!(keyword(token), Keyword::ON | Keyword::USING);
        let alias_length = after_time.iter().take(3).position(is_condition).ok_or_else(usage)?;
        let is_using = keyword(&after_time[alias_length]) == Keyword::USING;
        let kept_length = alias_length + if is_using { 2 } else { 1 };
        let (kept, condition) = after_time.split_at_checked(kept_length).ok_or_else(usage)?;
        marked.extend_from_slice(kept);

        let marker = marker(column, is_using).into_iter();
        marked.extend(marker.map(|token| TokenWithSpan::new(token, first.span)));
        rest = condition;
    }
    Ok(marked)
}

/// Splits tokens into the name of the time's column and what follows the time. The name is empty if
/// the time is that of the join's events, whatever those are called.
fn split_time(tokens: &[TokenWithSpan]) -> Option<(&[TokenWithSpan], &[TokenWithSpan])> {
    let token = |at: usize| tokens.get(at).map(|token| &token.token);
    let Some(Token::Word(first)) = token(0) else { return None };
    if token(1) == Some(&Token::LParen) {
        let is_proctime =
            first.value.eq_ignore_ascii_case("proctime") && token(2) == Some(&Token::RParen);
        return is_proctime.then(|| (&tokens[..0], &tokens[3..]));
    }

    let mut length = 1;
    while let (Some(Token::Period), Some(Token::Word(_))) = (token(length), token(length + 1)) {
        length += 2;
    }
    let (name, rest) = tokens.split_at(length);
    // The table has a hidden column of this name too, which cannot be meant.
    let is_implied = length == 1 && first.value.eq_ignore_ascii_case(APPENDED_AT);
    Some((if is_implied { &name[..0] } else { name }, rest))
}

/// Returns the tokens that go before the condition, or before the columns of `USING`.
fn marker(column: &[TokenWithSpan], is_using: bool) -> Vec<Token> {
    let mut tokens = vec![Token::make_word(MARKER, None)];
    let name = column.iter().map(|token| token.token.clone());
    if is_using {
        tokens.extend((!column.is_empty()).then_some(Token::Period));
        tokens.extend(name);
        tokens.push(Token::Comma);
    } else {
        tokens.push(Token::LParen);
        tokens.extend(column.is_empty().then(|| Token::make_keyword("NULL")));
        tokens.extend(name);
        tokens.extend([Token::RParen, Token::make_keyword("AND")]);
    }
    tokens
}

fn starts_clause(tokens: &[TokenWithSpan]) -> bool {
    tokens.iter().take(CLAUSE.len()).map(keyword).eq(CLAUSE)
}

fn keyword(token: &TokenWithSpan) -> Keyword {
    if let Token::Word(word) = &token.token { word.keyword } else { Keyword::NoKeyword }
}

fn usage() -> SqlError {
    SqlError::syntax(
        "FOR SYSTEM_TIME AS OF cannot read a table as of a chosen time, only as of each event of a \
         stream: in a materialized view, write events e JOIN t FOR SYSTEM_TIME AS OF \
         e._appended_at ON …; for a chosen time, end the query with AS OF '…'",
    )
}
