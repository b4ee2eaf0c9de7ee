//! Removes passwords and other values from statements before they are displayed or logged.

use std::borrow::Cow;

use sqlparser::tokenizer::Token;

use super::script;

const WORDS: [&str; 2] = ["password", "secret"];

/// Truncates a statement after the first occurrence of the word PASSWORD or SECRET. All code that
/// displays or logs a statement must use this. It also truncates a query with a column of such a
/// name, which is better than leaking a password.
#[must_use]
pub fn redacted(sql: &str) -> Cow<'_, str> {
    let end_of = |word: &str| {
        let mut parts = sql.as_bytes().windows(word.len());
        Some(parts.position(|part| part.eq_ignore_ascii_case(word.as_bytes()))? + word.len())
    };
    match WORDS.into_iter().filter_map(end_of).min() {
        None => Cow::Borrowed(sql),
        // The words are ASCII, so they end on a character boundary.
        Some(end) => Cow::Owned(format!("{} '…'", &sql[..end])),
    }
}

/// Returns the first two words of a statement. It leaves out comments, and ends before a literal.
#[must_use]
pub fn kind(sql: &str) -> String {
    let tokens = script::tokenize(sql).unwrap_or_default();
    let tokens = tokens.iter().map(|it| &it.token);
    let words = tokens.filter(|it| !matches!(it, Token::Whitespace(_) | Token::LParen));
    let words = words.take(2).map_while(|token| match token {
        Token::Word(word) if word.quote_style.is_none() => {
            Some(word.value.to_uppercase().chars().take(20).collect())
        }
        Token::Mul => Some("*".to_owned()),
        _ => None,
    });
    words.collect::<Vec<String>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_after_the_keyword_is_removed() {
        let shown = redacted("ALTER USER bob PassWord 'hunter2'; SELECT 1");
        assert_eq!(shown, "ALTER USER bob PassWord '…'");
        assert_eq!(redacted("CREATE SECRET password AS 'hunter2'"), "CREATE SECRET '…'");
        assert_eq!(redacted("SELECT é"), "SELECT é");
        assert!(!redacted("é CREATE USER x PASSWORD/**/'hunter2").contains("hunter2"));
    }

    #[test]
    fn the_kind_of_a_statement_has_no_value_or_comment() {
        for (sql, expected) in [
            ("password'secret' x", "PASSWORD"),
            ("select 'ann@example.com' FROM s", "SELECT"),
            ("SELECT 4111111111 FROM s", "SELECT"),
            ("SELECT lower('Ann') FROM s", "SELECT LOWER"),
            ("(SELECT $$Ann$$ FROM s)", "SELECT"),
            ("VALUES('Ann')", "VALUES"),
            ("/* for Ann */ DELETE -- of Ann\n FROM s", "DELETE FROM"),
            ("SELECT * FROM s", "SELECT *"),
        ] {
            assert_eq!(kind(sql), expected, "{sql}");
        }
    }
}
