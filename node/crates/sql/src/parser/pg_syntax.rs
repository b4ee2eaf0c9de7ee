//! Rewrites PostgreSQL-specific syntax into standard SQL.
//!
//! | Input | Output |
//! |---|---|
//! | `pg_catalog.f(…)` | `f(…)` |
//! | `OPERATOR(pg_catalog.~)` | `~` |
//! | `COLLATE …` | removed, since there is only one collation |
//! | `current_schema` | `current_schema()` |
//! | `EXISTS (SELECT FROM` | `EXISTS (SELECT 1 FROM` |
//! | `::name`, `::"char"`, `::regproc`, … | `::TEXT` |
//! | `'pg_catalog.f'::regproc` | `'f'` |
//! | `pg_get_keywords()` | the table of that name |
//! | Grafana's `IN (SELECT …)` that splits `search_path` | `IN (current_schema())` |
//! | `::oid`, `::xid` | `::INTEGER` |
//! | `typreceive != 0` | `typreceive != '-'`, since functions are named, not numbered |
//!
//! The rewrite works on tokens, so that source locations are preserved.

use alluvium_formats::sql::dialect::Sql;
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::{Span, Token, TokenWithSpan, Tokenizer, Word};

use crate::names::PG_CATALOG;

/// Rewrites a token list, which must not include whitespace.
pub fn rewrite(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let tokens = fill_select_lists(tokens);
    let mut plain = Vec::with_capacity(tokens.len());
    // For each open parenthesis, true if it belongs to a `CAST`.
    let mut casts = Vec::new();
    let mut at = 0;
    while at < tokens.len() {
        match &tokens[at].token {
            Token::LParen => {
                casts.push(at.checked_sub(1).is_some_and(|at| is_word(&tokens[at].token, "cast")));
            }
            Token::RParen => {
                casts.pop();
            }
            _ => {}
        }
        at += step(&tokens[at..], casts.last() == Some(&true), &mut plain);
    }
    plain
}

/// Gives each `EXISTS (SELECT FROM` a column. This rewrite also applies to writes.
pub(super) fn fill_select_lists(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let mut filled: Vec<TokenWithSpan> = Vec::with_capacity(tokens.len());
    for token in tokens {
        if let [.., exists, _, select] = &filled[..]
            && is_word(&token.token, "from")
            && is_word(&select.token, "select")
            && is_word(&exists.token, "exists")
        {
            filled.extend(spelled("1", select.span));
        }
        filled.push(token);
    }
    filled
}

/// Rewrites the construct at the start of `rest` and returns the number of tokens consumed.
fn step(rest: &[TokenWithSpan], in_cast: bool, plain: &mut Vec<TokenWithSpan>) -> usize {
    let token = |index: usize| rest.get(index).map(|token| &token.token);
    let is = |index: usize, word: &str| token(index).is_some_and(|token| is_word(token, word));
    let dot = |index: usize| token(index) == Some(&Token::Period);
    let after_dot = plain.last().is_some_and(|last| last.token == Token::Period);
    if is(0, PG_CATALOG) && dot(1) && token(3) == Some(&Token::LParen) && !after_dot {
        return 2;
    }
    if is(0, "operator") && token(1) == Some(&Token::LParen) && is(2, PG_CATALOG) && dot(3) {
        plain.extend(rest.get(4).cloned());
        return 6;
    }
    if is(0, "collate") && !after_dot {
        return if dot(2) { 4 } else { 2 };
    }
    let is_bare_function = is(0, "current_schema") || is(0, "current_role");
    if is_bare_function && token(1) != Some(&Token::LParen) && !after_dot && !dot(1) {
        plain.push(rest[0].clone());
        for part in [Token::LParen, Token::RParen] {
            plain.push(TokenWithSpan::new(part, rest[0].span));
        }
        return 1;
    }
    if is(0, "pg_get_keywords")
        && token(1) == Some(&Token::LParen)
        && token(2) == Some(&Token::RParen)
    {
        plain.push(rest[0].clone());
        return 3;
    }
    if is(0, "in")
        && let Some(length) = search_path(&rest[1..])
    {
        plain.extend(spelled("IN (current_schema())", rest[0].span));
        return 1 + length;
    }
    if ["typinput", "typoutput", "typreceive", "typsend"].into_iter().any(|name| is(0, name))
        && matches!(token(1), Some(Token::Eq | Token::Neq))
        && matches!(token(2), Some(Token::Number(digits, _)) if digits == "0")
    {
        plain.extend(rest[..2].iter().cloned().chain(spelled("'-'", rest[2].span)));
        return 3;
    }
    if token(0) == Some(&Token::DoubleColon) {
        return cast(rest, plain, 1);
    }
    // The end of `CAST(… AS type)`.
    if in_cast && is(0, "as") {
        let length = if is(1, PG_CATALOG) && dot(2) { 4 } else { 2 };
        let is_type = token(length) == Some(&Token::RParen)
            && (length == 4 || token(length - 1).and_then(plain_type).is_some());
        if is_type {
            return cast(rest, plain, 1);
        }
    }
    plain.push(rest[0].clone());
    1
}

/// Returns the length in tokens of a leading subquery that lists the schemas of the search path.
/// DataFusion cannot plan it: it uses functions as tables, in a position that allows no subquery.
fn search_path(tokens: &[TokenWithSpan]) -> Option<usize> {
    /// Grafana's subquery has 71 tokens.
    const TOKENS_MAX: usize = 100;
    let tokens = || tokens.iter().map(|token| &token.token);
    let mut depth = 0;
    let end = tokens().take(TOKENS_MAX).position(|token| {
        depth += i32::from(*token == Token::LParen) - i32::from(*token == Token::RParen);
        depth <= 0
    })?;
    let has_word = |word| tokens().take(end).any(|token| is_word(token, word));
    let has_text = |text| {
        tokens().take(end).any(|token| matches!(token, Token::SingleQuotedString(it) if it == text))
    };
    let is_it = ["select", "generate_series", "current_setting"].into_iter().all(has_word)
        && ["search_path", "\"$user\""].into_iter().all(has_text);
    is_it.then_some(end + 1)
}

/// Tokenizes `text`, giving all tokens the same span.
fn spelled(text: &str, span: Span) -> impl Iterator<Item = TokenWithSpan> {
    let tokens = Tokenizer::new(&Sql, text).tokenize().unwrap_or_default();
    let tokens = tokens.into_iter().filter(|part| !matches!(part, Token::Whitespace(_)));
    tokens.map(move |part| TokenWithSpan::new(part, span))
}

/// Rewrites a cast whose type begins at `start`, and returns the number of tokens consumed.
fn cast(rest: &[TokenWithSpan], plain: &mut Vec<TokenWithSpan>, start: usize) -> usize {
    let named = |index: usize| rest.get(index).map(|token| &token.token);
    let has_schema = named(start).is_some_and(|token| is_word(token, PG_CATALOG))
        && named(start + 1) == Some(&Token::Period);
    let index = if has_schema { start + 2 } else { start };
    let Some(name) = rest.get(index) else {
        plain.push(rest[0].clone());
        return 1;
    };
    if is_word(&name.token, "regproc")
        && let Some(Token::SingleQuotedString(function)) = plain.last_mut().map(|it| &mut it.token)
    {
        *function = function.trim_start_matches("pg_catalog.").to_owned();
    }
    plain.push(rest[0].clone());
    let token = plain_type(&name.token).unwrap_or_else(|| name.token.clone());
    plain.push(TokenWithSpan::new(token, name.span));
    index + 1
}

/// Returns the standard equivalent of a PostgreSQL-specific type.
fn plain_type(token: &Token) -> Option<Token> {
    const TEXTS: [&str; 8] = [
        "name",
        "char",
        "regproc",
        "regprocedure",
        "regoper",
        "cstring",
        "yes_or_no",
        "sql_identifier",
    ];
    const NUMBERS: [&str; 4] = ["oid", "xid", "cid", "cardinal_number"];
    let Token::Word(word) = token else {
        return None;
    };
    let name = word.value.to_lowercase();
    // Unquoted `CHAR` is a standard type.
    if name == "char" && word.quote_style.is_none() {
        return None;
    }
    if TEXTS.contains(&name.as_str()) {
        return Some(keyword("TEXT", Keyword::TEXT));
    }
    NUMBERS.contains(&name.as_str()).then(|| keyword("INTEGER", Keyword::INTEGER))
}

fn keyword(value: &str, keyword: Keyword) -> Token {
    Token::Word(Word { value: value.into(), quote_style: None, keyword })
}

fn is_word(token: &Token, name: &str) -> bool {
    matches!(token, Token::Word(word) if word.quote_style.is_none()
        && word.value.eq_ignore_ascii_case(name))
}
