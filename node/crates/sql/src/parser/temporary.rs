//! Rewrites `CREATE TEMPORARY kind name` to `CREATE kind pg_temp.name`.

use alluvium_core::meta::sessions::OWN_SCHEMA;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};

use super::words::is_word;
use crate::error::SqlError;

const ON_COMMIT_DROP: [&str; 3] = ["ON", "COMMIT", "DROP"];

/// Rewrites a statement, and removes its `ON COMMIT`. The tokens must not include whitespace.
pub(super) fn rewrite(mut tokens: Vec<TokenWithSpan>) -> Result<Vec<TokenWithSpan>, SqlError> {
    if !has(&tokens, 0, &["CREATE"]) {
        return Ok(tokens);
    }
    let start = if has(&tokens, 1, &["OR", "REPLACE"]) { 3 } else { 1 };
    let is_any = |at: usize, words: &[&str]| words.iter().any(|word| has(&tokens, at, &[*word]));
    let last = start + usize::from(is_any(start, &["LOCAL", "GLOBAL"]));
    if !is_any(last, &["TEMP", "TEMPORARY"]) || !is_any(last + 1, &["TABLE", "VIEW"]) {
        return Ok(tokens);
    }
    tokens.drain(start..=last);

    let name = start + if has(&tokens, start + 1, &["IF", "NOT", "EXISTS"]) { 4 } else { 1 };
    if tokens.get(name + 1).is_none_or(|next| next.token != Token::Period) {
        let span = tokens[start].span;
        let schema = [Token::make_word(OWN_SCHEMA, None), Token::Period];
        tokens.splice(name..name, schema.map(|token| TokenWithSpan::new(token, span)));
    } else if !has(&tokens, name, &[OWN_SCHEMA]) {
        return Err(SqlError::invalid("a temporary table has its own schema; leave out this one"));
    }

    for clause in [ON_COMMIT_DROP.as_slice(), &["ON", "COMMIT", "PRESERVE", "ROWS"]] {
        if let Some(at) = (0..tokens.len()).find(|at| has(&tokens, *at, clause)) {
            tokens.drain(at..at + clause.len());
        }
    }
    if (0..tokens.len()).any(|at| has(&tokens, at, &["ON", "COMMIT", "DELETE"])) {
        return Err(SqlError::unsupported(
            "ON COMMIT DELETE ROWS is not supported: use ON COMMIT DROP, or TRUNCATE the table",
        ));
    }
    Ok(tokens)
}

/// Returns true if a statement that creates a temporary table has `ON COMMIT DROP`.
pub fn drops_on_commit(tokens: &[Token]) -> bool {
    let mut runs = tokens.windows(ON_COMMIT_DROP.len());
    runs.any(|run| run.iter().zip(ON_COMMIT_DROP).all(|(token, word)| is_word(token, word)))
}

fn has(tokens: &[TokenWithSpan], start: usize, words: &[&str]) -> bool {
    let run = tokens.get(start..start + words.len());
    run.is_some_and(|run| run.iter().zip(words).all(|(token, word)| is_word(&token.token, word)))
}
