//! Carries `BETWEEN SYMMETRIC` through a parser that does not know it.
//!
//! `BETWEEN SYMMETRIC a AND b` is parsed as `BETWEEN symmetric(a) AND b`, which the dialect
//! recognizes. `ASYMMETRIC` is the default, and is dropped.

use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};

/// The function that marks the lower bound. It is a reserved word in PostgreSQL.
pub const SYMMETRIC: &str = "symmetric";

/// Rewrites a token list, which must not include whitespace.
pub(super) fn mark_symmetric(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let mut marked: Vec<TokenWithSpan> = Vec::with_capacity(tokens.len());
    let mut depth = 0_isize;
    // The depth of each lower bound that has not ended yet.
    let mut open = Vec::new();
    for token in tokens {
        let follows_between = marked.last().is_some_and(|last| keyword(last) == Keyword::BETWEEN);
        let span = token.span;
        match (&token.token, keyword(&token)) {
            (_, Keyword::ASYMMETRIC) if follows_between => continue,
            (_, Keyword::SYMMETRIC) if follows_between => {
                marked.extend([token, TokenWithSpan::new(Token::LParen, span)]);
                open.push(depth);
                continue;
            }
            (Token::LParen | Token::LBracket, _) | (_, Keyword::CASE) => depth += 1,
            (Token::RParen | Token::RBracket, _) | (_, Keyword::END) => depth -= 1,
            (_, Keyword::AND) if open.pop_if(|start| *start == depth).is_some() => {
                marked.push(TokenWithSpan::new(Token::RParen, span));
            }
            _ => {}
        }
        marked.push(token);
    }
    marked
}

fn keyword(token: &TokenWithSpan) -> Keyword {
    if let Token::Word(word) = &token.token { word.keyword } else { Keyword::NoKeyword }
}
