//! A cursor over the tokens of a session command.

use std::collections::VecDeque;

use alluvium_formats::sql::script::{byte_finder, tokenize};
use sqlparser::tokenizer::{Token, TokenWithSpan, Word};

use crate::pgwire::message::Fault;

/// The maximum length of the name of a cursor, a savepoint or a setting.
const NAME_BYTES_MAX: usize = 1 << 10;

/// The tokens that are not consumed yet, without whitespace, comments and semicolons.
pub(super) struct Words(VecDeque<TokenWithSpan>);

impl Words {
    pub(super) fn new(sql: &str) -> Result<Words, Fault> {
        let tokens = tokenize(sql).map_err(|error| Fault::error("42601", error.to_string()))?;
        let is_filler = |token: &Token| matches!(token, Token::Whitespace(_) | Token::SemiColon);
        Ok(Words(tokens.into_iter().filter(|token| !is_filler(&token.token)).collect()))
    }

    pub(super) fn peek(&self) -> Option<&Token> {
        self.0.front().map(|token| &token.token)
    }

    pub(super) fn next(&mut self) -> Option<Token> {
        self.0.pop_front().map(|token| token.token)
    }

    /// Returns the number of remaining tokens.
    pub(super) fn remaining(&self) -> usize {
        self.0.len()
    }

    /// Returns the byte offset of the next token in the statement.
    pub(super) fn offset_in(&self, sql: &str) -> usize {
        self.0.front().map_or(sql.len(), |token| byte_finder(sql)(token.span.start))
    }

    /// Consumes a token and returns it in upper case if it is an unquoted word, or else nothing.
    pub(super) fn keyword(&mut self) -> String {
        match self.next() {
            Some(Token::Word(word)) if word.quote_style.is_none() => word.value.to_uppercase(),
            _ => String::new(),
        }
    }

    /// Consumes the keywords of `phrase` if all of them come next.
    pub(super) fn take(&mut self, phrase: &str) -> bool {
        let is_next = phrase.split(' ').enumerate().all(|(index, keyword)| {
            matches!(self.0.get(index).map(|token| &token.token), Some(Token::Word(word))
                if word.quote_style.is_none() && word.value.eq_ignore_ascii_case(keyword))
        });
        if is_next {
            self.0.drain(..phrase.split(' ').count());
        }
        is_next
    }

    /// Consumes the first of `phrases` that comes next.
    pub(super) fn take_any(&mut self, phrases: &[&str]) -> bool {
        phrases.iter().any(|phrase| self.take(phrase))
    }

    pub(super) fn take_token(&mut self, token: &Token) -> bool {
        self.peek() == Some(token) && self.next().is_some()
    }

    pub(super) fn expect(&mut self, phrase: &str) -> Result<(), Fault> {
        if self.take(phrase) { Ok(()) } else { Err(self.expected(phrase)) }
    }

    /// Consumes an identifier.
    pub(super) fn name(&mut self) -> Result<String, Fault> {
        let Some(Token::Word(word)) = self.peek() else { return Err(self.expected("a name")) };
        let name = folded(word);
        if NAME_BYTES_MAX < name.len() {
            let message = format!("a name may have at most {NAME_BYTES_MAX} bytes");
            return Err(Fault::error("42622", message));
        }
        self.next();
        Ok(name)
    }

    /// Consumes `ALL` and returns `None`, or else a name.
    pub(super) fn all_or(
        &mut self,
        name: fn(&mut Words) -> Result<String, Fault>,
    ) -> Result<Option<String>, Fault> {
        if self.take("ALL") { Ok(None) } else { name(self).map(Some) }
    }

    /// Fails if any token remains.
    pub(super) fn end(&self) -> Result<(), Fault> {
        if self.0.is_empty() { Ok(()) } else { Err(self.expected("the end of the statement")) }
    }

    pub(super) fn expected(&self, wanted: &str) -> Fault {
        let found = self.peek().map_or("nothing".into(), |token| format!("\"{token}\""));
        Fault::error("42601", format!("expected {wanted}, found {found}"))
    }
}

/// Returns an identifier in lower case, unless it is quoted.
pub(super) fn folded(word: &Word) -> String {
    if word.quote_style.is_some() { word.value.clone() } else { word.value.to_lowercase() }
}
