//! The clause that reads a query's streams, tables and views as they were at a time.
//!
//! ```text
//! query AS OF [SYSTEM TIME] expression
//! ```

use datafusion::sql::sqlparser::keywords::{RESERVED_FOR_COLUMN_ALIAS, RESERVED_FOR_TABLE_ALIAS};
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};

use super::words::is_word;
use crate::error::SqlError;

/// Removes the clause from a query, whose tokens must not include whitespace. Returns the tokens of
/// a query that computes the time.
pub(super) fn take(
    tokens: &mut Vec<TokenWithSpan>,
) -> Result<Option<Vec<TokenWithSpan>>, SqlError> {
    let Some(start) = (1..tokens.len()).find(|at| starts_clause(&tokens[at - 1..])) else {
        return Ok(None);
    };
    let clause = tokens.split_off(start);
    let count = |wanted: Token| tokens.iter().filter(|token| token.token == wanted).count();
    if count(Token::LParen) != count(Token::RParen) {
        return Err(misplaced());
    }
    let expression = match &clause[2..] {
        [system, time, rest @ ..]
            if is_word(&system.token, "SYSTEM") && is_word(&time.token, "TIME") =>
        {
            rest
        }
        all => all,
    };

    let word = Token::make_keyword;
    let placed = |token| TokenWithSpan::new(token, clause[0].span);
    let mut query = Vec::from([word("SELECT"), word("CAST"), Token::LParen].map(placed));
    query.extend_from_slice(expression);
    query.extend([word("AS"), word("TIMESTAMPTZ"), Token::RParen].map(placed));
    Ok(Some(query))
}

/// Returns the error for a clause that is not the last of a query of its own.
pub(super) fn misplaced() -> SqlError {
    SqlError::syntax(
        "AS OF takes one time, and stands at the end of a whole query without FOR UPDATE: SELECT … \
         FROM … WHERE … AS OF now() - INTERVAL '5 minutes'",
    )
}

/// Returns true if the clause begins at the second token. `of` may also be an alias.
fn starts_clause(tokens: &[TokenWithSpan]) -> bool {
    let [previous, first, second, next, rest @ ..] = tokens else { return false };
    if !is_word(&first.token, "AS")
        || !is_word(&second.token, "OF")
        || is_word(&previous.token, "SYSTEM_TIME")
    {
        return false;
    }
    match &next.token {
        Token::SingleQuotedString(_) | Token::EscapedStringLiteral(_) | Token::Placeholder(_) => {
            true
        }
        Token::Word(word) => {
            !RESERVED_FOR_TABLE_ALIAS.contains(&word.keyword)
                && !RESERVED_FOR_COLUMN_ALIAS.contains(&word.keyword)
                && !is_word(&next.token, "AS")
        }
        // After an alias, the parentheses have only the names of columns.
        Token::LParen => {
            let mut inside = rest.iter().take_while(|token| token.token != Token::RParen);
            inside.any(|token| !matches!(token.token, Token::Word(_) | Token::Comma))
        }
        _ => false,
    }
}
