//! Tokenizes SQL text and splits a script into statements.

use sqlparser::tokenizer::{Location, Token, TokenWithSpan, Tokenizer};

use super::dialect::Sql;

/// Text that cannot be split into SQL tokens. The message includes the position.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct TokenizeError(String);

/// Splits a script at semicolons outside quotes and comments. Empty statements are dropped, and
/// comments stay with their statement.
pub fn split_statements(sql: &str) -> Result<Vec<String>, TokenizeError> {
    match plain_statement(sql) {
        Some(statement) => Ok(vec![statement.to_owned()]),
        None => split_by_tokens(sql),
    }
}

/// Returns the only statement of a script, if its quotes are closed and need no tokenizer.
fn plain_statement(sql: &str) -> Option<&str> {
    let sql = sql.trim_ascii();
    let statement = sql.strip_suffix(';').unwrap_or(sql).trim_ascii_end();
    let mut quote = None;
    let mut previous = b' ';
    for byte in statement.bytes() {
        match byte {
            b'\\' => return None,
            _ if quote == Some(byte) => quote = None,
            b'\'' | b'"' if quote.is_none() => quote = Some(byte),
            _ if quote.is_some() || byte.is_ascii_alphanumeric() || byte.is_ascii_whitespace() => {}
            b',' | b'.' | b'(' | b')' | b'=' | b'<' | b'>' | b'+' | b'*' | b':' => {}
            b'-' if previous != b'-' => {}
            // The tokenizer rejects some underscores in numbers.
            b'_' if previous.is_ascii_alphabetic() => {}
            _ => return None,
        }
        previous = byte;
    }
    (quote.is_none() && !statement.is_empty()).then_some(statement)
}

fn split_by_tokens(sql: &str) -> Result<Vec<String>, TokenizeError> {
    let tokens = tokenize(sql)?;
    let byte_of = byte_finder(sql);
    let mut statements = Vec::new();
    let mut start = 0;
    let mut is_empty = true;
    for token in &tokens {
        match &token.token {
            Token::SemiColon => {
                let end = byte_of(token.span.start);
                if !is_empty {
                    statements.push(sql[start..end].trim().to_string());
                }
                start = end + 1;
                is_empty = true;
            }
            Token::Whitespace(_) | Token::EOF => {}
            _ => is_empty = false,
        }
    }
    if !is_empty {
        statements.push(sql[start..].trim().to_string());
    }
    Ok(statements)
}

/// Returns a function that maps a token's line and column to its byte offset in `sql`.
pub fn byte_finder(sql: &str) -> impl Fn(Location) -> usize {
    let line_starts: Vec<usize> =
        std::iter::once(0).chain(sql.match_indices('\n').map(|(at, _)| at + 1)).collect();
    move |at: Location| {
        let line = usize::try_from(at.line).unwrap_or(1).saturating_sub(1);
        let column = usize::try_from(at.column).unwrap_or(1).saturating_sub(1);
        let start = line_starts.get(line).copied().unwrap_or(sql.len());
        let rest = &sql[start..];
        start + rest.char_indices().nth(column).map_or(rest.len(), |(byte, _)| byte)
    }
}

/// Returns true if `sql` ends inside a string, a quoted identifier or a comment, so that a shell
/// should prompt for another line.
pub fn is_unfinished(sql: &str) -> bool {
    match tokenize(sql) {
        Ok(_) => false,
        Err(error) => {
            let text = error.to_string();
            text.contains("unterminated") || text.contains("EOF") || text.contains("close")
        }
    }
}

/// Splits text into tokens with their positions, keeping whitespace.
pub fn tokenize(sql: &str) -> Result<Vec<TokenWithSpan>, TokenizeError> {
    Tokenizer::new(&Sql, sql).tokenize_with_location().map_err(|error| {
        let message = error.message.replace("Unterminated", "unterminated");
        TokenizeError(format!("{message}{}", error.location))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_statements_agree_with_the_tokenizer() {
        assert_eq!(plain_statement(" SELECT a_b + -1, ';' ;\n"), Some("SELECT a_b + -1, ';'"));
        let alphabet = Vec::from_iter("ex1_.'\"\\;-/*<>=+$ \né".chars());
        let base = alphabet.len();
        for number in 0..base.pow(4) {
            let sql = String::from_iter((0..4).map(|at| alphabet[number / base.pow(at) % base]));
            if let Some(statement) = plain_statement(&sql) {
                assert_eq!(split_by_tokens(&sql).expect(&sql), [statement]);
            }
        }
    }
}
