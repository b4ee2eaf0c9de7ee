//! Tokenizes a statement, and corrects the tokens where the tokenizer departs from PostgreSQL.
//!
//! - A sign does not belong to the operator before it: `j->>-1` is `j ->> -1`.
//! - After an operand, `?`, `?|` and `?&` are operators and not parameters.
//! - `trim(LEADING FROM x)` trims spaces.

use alluvium_formats::sql::dialect::Sql;
use alluvium_formats::sql::script::{self, TokenizeError};
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan, Tokenizer};

/// Splits text into tokens with their positions, keeping whitespace.
pub(super) fn tokenize(sql: &str) -> Result<Vec<TokenWithSpan>, TokenizeError> {
    let written = script::tokenize(sql)?;
    let mut tokens = Vec::with_capacity(written.len());
    let mut written = written.into_iter().peekable();
    while let Some(TokenWithSpan { token, span }) = written.next() {
        let corrected = match &token {
            Token::CustomBinaryOperator(text) => without_signs(text),
            Token::Placeholder(text)
                if text == "?" && previous(&tokens).next().is_some_and(ends_operand) =>
            {
                let suffix =
                    written.next_if(|it| matches!(it.token, Token::Pipe | Token::Ampersand));
                Some(vec![match suffix.map(|suffix| suffix.token) {
                    Some(Token::Pipe) => Token::QuestionPipe,
                    Some(_) => Token::QuestionAnd,
                    None => Token::Question,
                }])
            }
            _ if keyword(&token) == Keyword::FROM && lacks_characters(&tokens) => {
                Some(vec![Token::SingleQuotedString(" ".into()), token.clone()])
            }
            _ => None,
        };
        match corrected {
            Some(parts) => tokens.extend(parts.into_iter().map(|it| TokenWithSpan::new(it, span))),
            None => tokens.push(TokenWithSpan { token, span }),
        }
    }
    Ok(tokens)
}

/// Returns the tokens so far without whitespace, the last one first.
fn previous(tokens: &[TokenWithSpan]) -> impl Iterator<Item = &Token> {
    tokens.iter().rev().map(|it| &it.token).filter(|it| !matches!(it, Token::Whitespace(_)))
}

fn keyword(token: &Token) -> Keyword {
    if let Token::Word(word) = token { word.keyword } else { Keyword::NoKeyword }
}

/// Splits the signs off the end of an operator, unless it has a character that SQL's own lack.
fn without_signs(text: &str) -> Option<Vec<Token>> {
    let operator = text.trim_end_matches(['+', '-']);
    if operator.len() == text.len()
        || text.contains(|it| "~!@#%^&|`?".contains(it))
        || text.contains("--")
    {
        return None;
    }
    let mut tokens = Tokenizer::new(&Sql, operator).tokenize().ok()?;
    let signs = text[operator.len()..].chars();
    tokens.extend(signs.map(|sign| if sign == '+' { Token::Plus } else { Token::Minus }));
    Some(tokens)
}

fn ends_operand(token: &Token) -> bool {
    use Keyword::{
        AND, BETWEEN, BY, ELSE, ILIKE, LIKE, LIMIT, NOT, OFFSET, OR, SELECT, THEN, WHEN, WHERE,
    };
    match token {
        Token::Word(word) => !matches!(
            word.keyword,
            AND | BETWEEN
                | BY
                | ELSE
                | ILIKE
                | LIKE
                | LIMIT
                | NOT
                | OFFSET
                | OR
                | SELECT
                | THEN
                | WHEN
                | WHERE
        ),
        Token::RParen | Token::RBracket | Token::Number(..) | Token::Placeholder(_) => true,
        Token::SingleQuotedString(_) | Token::EscapedStringLiteral(_) => true,
        _ => false,
    }
}

/// Returns true if the tokens end in `trim(` and at most the side to trim.
fn lacks_characters(tokens: &[TokenWithSpan]) -> bool {
    let mut before = previous(tokens).peekable();
    before
        .next_if(|it| matches!(keyword(it), Keyword::BOTH | Keyword::LEADING | Keyword::TRAILING));
    before.next() == Some(&Token::LParen) && before.next().map(keyword) == Some(Keyword::TRIM)
}
