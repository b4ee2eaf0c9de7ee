//! Removes passwords from statements before they are displayed or logged.

use std::borrow::Cow;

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
}
