//! The parser for the `COPY` statement: target stream, columns and format options.

use alluvium_core::schema::{Column, Computed};
use alluvium_core::stream::{Stream, StreamCatalog};
use alluvium_formats::rows::DateOrder;
use alluvium_formats::suggest;
use datafusion::sql::sqlparser::tokenizer::Token;

use super::{CopyFormat, CopyIn, Layout};
use crate::error::SqlError;
use crate::parser::name::written_name;

impl CopyIn {
    /// Parses `COPY stream [(columns)] FROM STDIN …`. `find` returns the catalog name of the
    /// stream, and authorizes it before an error can reveal anything about it.
    pub fn parse(
        sql: &str,
        catalog: &StreamCatalog,
        find: &dyn Fn(&str) -> Result<String, SqlError>,
    ) -> Result<CopyIn, SqlError> {
        let mut words = Tokens::new(sql)?;
        words.expect("COPY")?;
        let mut parts = vec![words.name()?];
        while words.consume(&Token::Period) {
            parts.push(words.name()?);
        }
        let name = find(&written_name(&parts)?)?;
        let stream = catalog
            .get(&name)
            .ok_or_else(|| SqlError::unknown_stream(&name, catalog.keys().map(String::as_str)))?;
        let columns = words.columns(stream)?;
        words.expect("FROM")?;
        if !words.consume_word("STDIN") {
            return Err(SqlError::unsupported(
                "COPY supports only FROM STDIN (psql's \\copy sends a file)",
            ));
        }
        let layout = words.layout(None)?;
        Ok(CopyIn { stream: stream.clone(), columns, layout })
    }
}

impl Layout {
    fn check(&self) -> Result<(), SqlError> {
        if [b'\n', b'\r', b'\\', self.quote].contains(&self.delimiter) {
            return Err(SqlError::invalid(
                "COPY: the delimiter must not be a line break, a backslash or the quote character",
            ));
        }
        Ok(())
    }
}

/// The columns that the option `FORCE_QUOTE` names.
#[derive(Clone, Debug)]
pub(super) enum Quoted {
    All,
    Columns(Vec<String>),
}

/// Explicitly given options. The others default according to the format.
#[derive(Default)]
struct GivenOptions {
    format: Option<CopyFormat>,
    has_header: bool,
    delimiter: Option<u8>,
    quote: Option<u8>,
    escape: Option<u8>,
    null: Option<String>,
    date_order: Option<DateOrder>,
}

/// A cursor over the tokens of a statement.
pub(super) struct Tokens {
    tokens: Vec<Token>,
    at: usize,
}

impl Tokens {
    pub(super) fn new(sql: &str) -> Result<Tokens, SqlError> {
        Ok(Tokens { tokens: crate::parser::tokens(sql)?, at: 0 })
    }

    /// Parses the rest of a list of names in parentheses.
    pub(super) fn names(&mut self) -> Result<Vec<String>, SqlError> {
        let mut names = vec![self.name()?];
        while self.consume(&Token::Comma) {
            names.push(self.name()?);
        }
        if !self.consume(&Token::RParen) {
            return Err(SqlError::syntax(format!("COPY: , or ) was expected{}", self.here())));
        }
        Ok(names)
    }

    pub(super) fn consume(&mut self, token: &Token) -> bool {
        let is_present = self.tokens.get(self.at) == Some(token);
        self.at += usize::from(is_present);
        is_present
    }

    pub(super) fn consume_word(&mut self, word: &str) -> bool {
        let is_present = matches!(self.tokens.get(self.at), Some(Token::Word(there))
            if there.value.eq_ignore_ascii_case(word));
        self.at += usize::from(is_present);
        is_present
    }

    pub(super) fn expect(&mut self, word: &str) -> Result<(), SqlError> {
        if self.consume_word(word) {
            return Ok(());
        }
        Err(SqlError::syntax(format!("COPY: {word} was expected{}", self.here())))
    }

    fn here(&self) -> String {
        match self.tokens.get(self.at) {
            Some(Token::EOF) | None => ", but the statement ends".into(),
            Some(token) => format!(", not {token}"),
        }
    }

    pub(super) fn name(&mut self) -> Result<String, SqlError> {
        let Some(Token::Word(word)) = self.tokens.get(self.at) else {
            return Err(SqlError::syntax(format!("COPY: a name was expected{}", self.here())));
        };
        self.at += 1;
        let is_quoted = word.quote_style.is_some();
        Ok(if is_quoted { word.value.clone() } else { word.value.to_lowercase() })
    }

    /// Parses the list of columns, which defaults to all that are not generated.
    fn columns(&mut self, stream: &Stream) -> Result<Vec<usize>, SqlError> {
        let columns = stream.definition.schema.columns();
        if !self.consume(&Token::LParen) {
            return Ok((0..stream.definition.schema.own_columns().len())
                .filter(|index| !is_generated(&columns[*index]))
                .collect());
        }
        let mut indexes = Vec::new();
        for name in self.names()? {
            let index = columns.iter().position(|column| column.name == name);
            let index = index.ok_or_else(|| {
                let hint = suggest::hint(&name, columns.iter().map(|column| column.name.as_str()));
                SqlError::unknown_column(format!("column \"{name}\" does not exist{hint}"))
            })?;
            if is_generated(&columns[index]) {
                return Err(SqlError::invalid(format!(
                    "COPY: column \"{name}\" is generated; leave it out of the list and the rows"
                )));
            }
            if indexes.contains(&index) {
                return Err(SqlError::invalid(format!("COPY: column \"{name}\" is named twice")));
            }
            indexes.push(index);
        }
        Ok(indexes)
    }

    /// Parses the options that end a statement. `FORCE_QUOTE` is accepted only if there is a
    /// `quoted` to receive it.
    pub(super) fn layout(&mut self, mut quoted: Option<&mut Quoted>) -> Result<Layout, SqlError> {
        self.consume_word("WITH");
        let in_parentheses = self.consume(&Token::LParen);
        let mut given = GivenOptions::default();
        while if in_parentheses { !self.consume(&Token::RParen) } else { !self.is_at_end() } {
            if let Some(quoted) = &mut quoted
                && self.consume_word("FORCE_QUOTE")
            {
                **quoted = self.quoted()?;
            } else {
                self.option(&mut given)?;
            }
            if in_parentheses {
                self.consume(&Token::Comma);
            }
        }
        if !self.is_at_end() {
            return Err(SqlError::unsupported(
                "COPY takes nothing after its options, not even WHERE",
            ));
        }
        let format = given.format.unwrap_or(CopyFormat::Text);
        let (delimiter, null) = match format {
            CopyFormat::Csv => (b',', ""),
            CopyFormat::Text | CopyFormat::Binary => (b'\t', "\\N"),
        };
        let quote = given.quote.unwrap_or(b'"');
        let layout = Layout {
            format,
            delimiter: given.delimiter.unwrap_or(delimiter),
            quote,
            escape: given.escape.unwrap_or(quote),
            null: given.null.unwrap_or_else(|| null.into()),
            has_header: given.has_header,
            date_order: given.date_order,
        };
        layout.check()?;
        Ok(layout)
    }

    fn is_at_end(&self) -> bool {
        self.tokens.len() <= self.at
    }

    fn quoted(&mut self) -> Result<Quoted, SqlError> {
        if self.consume(&Token::Mul) {
            return Ok(Quoted::All);
        }
        if !self.consume(&Token::LParen) {
            return Err(SqlError::syntax(format!("COPY: * or ( was expected{}", self.here())));
        }
        Ok(Quoted::Columns(self.names()?))
    }

    fn option(&mut self, given: &mut GivenOptions) -> Result<(), SqlError> {
        match self.name()?.as_str() {
            "format" => {
                let name = self.word_or_text()?;
                given.format = Some(format(&name.to_lowercase())?);
            }
            "csv" => given.format = Some(CopyFormat::Csv),
            "binary" => given.format = Some(CopyFormat::Binary),
            "header" => given.has_header = self.flag()?,
            "delimiter" => given.delimiter = Some(self.letter()?),
            "null" => given.null = Some(self.text()?),
            "quote" => given.quote = Some(self.letter()?),
            "escape" => given.escape = Some(self.letter()?),
            "encoding" => {
                let name = self.text()?;
                if !name.replace('-', "").eq_ignore_ascii_case("utf8") {
                    return Err(SqlError::unsupported("COPY supports only the UTF-8 encoding"));
                }
            }
            "date_order" => given.date_order = Some(date_order(&self.word_or_text()?)?),
            "freeze" => {
                self.flag()?;
            }
            other => {
                return Err(SqlError::unsupported(format!(
                    "COPY has no option {other}; the options are FORMAT, HEADER, DELIMITER, NULL, \
                     QUOTE, ESCAPE, ENCODING, DATE_ORDER and, for TO, FORCE_QUOTE"
                )));
            }
        }
        Ok(())
    }

    fn flag(&mut self) -> Result<bool, SqlError> {
        match self.tokens.get(self.at) {
            Some(Token::Word(_) | Token::Number(..) | Token::SingleQuotedString(_)) => {}
            _ => return Ok(true),
        }
        match self.word_or_text()?.to_lowercase().as_str() {
            "true" | "on" | "1" => Ok(true),
            "false" | "off" | "0" => Ok(false),
            "match" => Err(SqlError::unsupported(
                "COPY: HEADER must be true or false; MATCH is not supported",
            )),
            // This word is the next option: without parentheses, options have no separator.
            _ => {
                self.at -= 1;
                Ok(true)
            }
        }
    }

    fn word_or_text(&mut self) -> Result<String, SqlError> {
        let text = match self.tokens.get(self.at) {
            Some(Token::Word(word)) => word.value.clone(),
            Some(Token::SingleQuotedString(text) | Token::Number(text, _)) => text.clone(),
            _ => return Err(SqlError::syntax(format!("COPY: a word was expected{}", self.here()))),
        };
        self.at += 1;
        Ok(text)
    }

    fn text(&mut self) -> Result<String, SqlError> {
        self.consume_word("AS");
        let (Some(Token::SingleQuotedString(text)) | Some(Token::EscapedStringLiteral(text))) =
            self.tokens.get(self.at)
        else {
            return Err(SqlError::syntax(format!("COPY: a string was expected{}", self.here())));
        };
        self.at += 1;
        Ok(text.clone())
    }

    fn letter(&mut self) -> Result<u8, SqlError> {
        let text = self.text()?;
        match text.as_bytes() {
            [letter] => Ok(*letter),
            _ => {
                Err(SqlError::invalid(format!("COPY: '{text}' is not a single one-byte character")))
            }
        }
    }
}

fn format(name: &str) -> Result<CopyFormat, SqlError> {
    match name {
        "text" => Ok(CopyFormat::Text),
        "csv" => Ok(CopyFormat::Csv),
        "binary" => Ok(CopyFormat::Binary),
        other => Err(SqlError::unsupported(format!(
            "COPY supports the formats text, csv and binary, not {other}"
        ))),
    }
}

fn date_order(name: &str) -> Result<DateOrder, SqlError> {
    match name.to_lowercase().as_str() {
        "dmy" => Ok(DateOrder::DayFirst),
        "mdy" => Ok(DateOrder::MonthFirst),
        other => Err(SqlError::invalid(format!("COPY: DATE_ORDER is dmy or mdy, not {other}"))),
    }
}

fn is_generated(column: &Column) -> bool {
    matches!(column.options.computed, Some(Computed::Generated(_)))
}
