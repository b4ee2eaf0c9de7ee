//! Carries PostgreSQL's locking clauses through a parser that knows only some of their forms.
//!
//! `NO KEY` and `KEY` are dropped, since all strengths take the same lock. `OF a, b` becomes
//! `OF a.b`, and clauses that stand before `LIMIT` move behind it.

use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};

/// Rewrites a token list, which must not include whitespace.
pub(super) fn normalize(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    if !(0..tokens.len()).any(|at| strength(&tokens, at).is_some()) {
        return tokens;
    }
    let mut normal = Vec::with_capacity(tokens.len());
    // The clauses that wait for the end of their query, each with its depth in parentheses.
    let mut moved: Vec<(isize, Vec<TokenWithSpan>)> = Vec::new();
    let mut depth = 0;
    let mut at = 0;
    loop {
        let clauses = read_clauses(&tokens, &mut at);
        let next = keyword(&tokens, at);
        if !clauses.is_empty() && matches!(next, Keyword::LIMIT | Keyword::OFFSET | Keyword::FETCH)
        {
            moved.push((depth, clauses));
        } else {
            normal.extend(clauses);
        }
        let Some(token) = tokens.get(at) else { break };
        if (token.token == Token::RParen || matches!(next, Keyword::ON | Keyword::RETURNING))
            && let Some((_, clauses)) = moved.pop_if(|(start, _)| *start == depth)
        {
            normal.extend(clauses);
        }
        match token.token {
            Token::LParen => depth += 1,
            Token::RParen => depth -= 1,
            _ => {}
        }
        normal.push(token.clone());
        at += 1;
    }
    normal.extend(moved.into_iter().flat_map(|(_, clauses)| clauses));
    normal
}

/// Moves `at` past the locking clauses that start there, and returns their normal form.
fn read_clauses(tokens: &[TokenWithSpan], at: &mut usize) -> Vec<TokenWithSpan> {
    let mut clauses = Vec::new();
    while let Some(last_word) = strength(tokens, *at) {
        clauses.extend([tokens[*at].clone(), tokens[last_word].clone()]);
        *at = last_word + 1;
        if keyword(tokens, *at) == Keyword::OF
            && let Some(first) = tokens.get(*at..*at + 2)
        {
            clauses.extend_from_slice(first);
            *at += 2;
            while let [comma, name, ..] = &tokens[*at..]
                && comma.token == Token::Comma
            {
                clauses.extend([TokenWithSpan::new(Token::Period, comma.span), name.clone()]);
                *at += 2;
            }
        }
        while matches!(keyword(tokens, *at), Keyword::NOWAIT | Keyword::SKIP | Keyword::LOCKED) {
            clauses.push(tokens[*at].clone());
            *at += 1;
        }
    }
    clauses
}

/// Returns the index of `UPDATE` or `SHARE`, if a locking clause starts at `at`.
fn strength(tokens: &[TokenWithSpan], at: usize) -> Option<usize> {
    if keyword(tokens, at) != Keyword::FOR {
        return None;
    }
    match [1, 2, 3].map(|ahead| keyword(tokens, at + ahead)) {
        [Keyword::UPDATE | Keyword::SHARE, ..] => Some(at + 1),
        [Keyword::KEY, Keyword::SHARE, _] => Some(at + 2),
        [Keyword::NO, Keyword::KEY, Keyword::UPDATE] => Some(at + 3),
        _ => None,
    }
}

fn keyword(tokens: &[TokenWithSpan], at: usize) -> Keyword {
    match tokens.get(at).map(|token| &token.token) {
        Some(Token::Word(word)) => word.keyword,
        _ => Keyword::NoKeyword,
    }
}
