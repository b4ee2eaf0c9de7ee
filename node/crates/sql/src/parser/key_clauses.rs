//! Takes the clauses about sequences and unique keys out of a statement, if sqlparser or the
//! planner would not accept them.

use datafusion::sql::sqlparser::ast::{Insert, MysqlInsertPriority};
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};

use super::words::is_word;
use crate::names::PG_CATALOG;

/// The functions whose first argument names a sequence.
const FUNCTIONS: [&str; 3] = ["nextval", "currval", "setval"];

/// Stands for `OVERRIDING SYSTEM VALUE`, for which the syntax tree has no field.
const OVERRIDES: MysqlInsertPriority = MysqlInsertPriority::HighPriority;

/// Rewrites `pg_catalog.nextval('name'::regclass)` and the like to `nextval('name')`.
pub(super) fn plain_sequence_calls(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let is_function = |token: &Token| FUNCTIONS.iter().any(|name| is_word(token, name));
    let mut plain: Vec<TokenWithSpan> = Vec::with_capacity(tokens.len());
    for next in tokens {
        if let [.., function, _, _, cast] = plain.as_slice()
            && cast.token == Token::DoubleColon
            && is_function(&function.token)
            && is_word(&next.token, "regclass")
        {
            plain.pop();
            continue;
        }
        if let [.., schema, dot] = plain.as_slice()
            && dot.token == Token::Period
            && is_word(&schema.token, PG_CATALOG)
            && is_function(&next.token)
        {
            plain.truncate(plain.len() - 2);
        }
        plain.push(next);
    }
    plain
}

/// Removes `OVERRIDING SYSTEM VALUE`, and returns the mark that stands for it.
pub(super) fn take_overriding(tokens: &mut Vec<TokenWithSpan>) -> Option<MysqlInsertPriority> {
    let start = find(tokens, &["OVERRIDING", "SYSTEM", "VALUE"])?;
    tokens.drain(start..start + 3);
    Some(OVERRIDES)
}

/// Returns true if an `INSERT` was written with `OVERRIDING SYSTEM VALUE`.
pub fn overrides_identity(insert: &Insert) -> bool {
    insert.priority == Some(OVERRIDES)
}

/// Removes the condition of `ON CONFLICT (columns) WHERE …`. The columns alone select the index.
pub(super) fn drop_index_predicate(tokens: &mut Vec<TokenWithSpan>) {
    let Some(start) = find(tokens, &["ON", "CONFLICT"]) else { return };
    let clause = &tokens[start..];
    if let Some(end) = find(clause, &["DO"])
        && let Some(predicate) = find(&clause[..end], &["WHERE"])
    {
        tokens.drain(start + predicate..start + end);
    }
}

fn find(tokens: &[TokenWithSpan], words: &[&str]) -> Option<usize> {
    let mut runs = tokens.windows(words.len());
    runs.position(|run| run.iter().zip(words).all(|(token, word)| is_word(&token.token, word)))
}
