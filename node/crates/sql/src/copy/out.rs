//! `COPY table [(columns)] | (query) TO STDOUT`: the statement, and the framing of its rows.

use alluvium_formats::sql::script::{byte_finder, tokenize};
use alluvium_formats::sql::subscribe::Subscribe;
use arrow::datatypes::Schema;
use datafusion::sql::sqlparser::tokenizer::Token;

use super::binary::SIGNATURE;
use super::options::{Quoted, Tokens};
use super::{CopyFormat, Layout};
use crate::error::SqlError;
use crate::parser;

/// A parsed `COPY … TO STDOUT` statement.
#[derive(Clone, Debug)]
pub struct CopyOut {
    /// The query whose rows are copied.
    pub query: String,
    /// The byte offset of the query in the statement, unless the statement names a table.
    pub query_start: Option<usize>,
    layout: Layout,
    quoted: Quoted,
    /// For each column, true if its CSV values are always quoted.
    is_quoted: Vec<bool>,
}

impl CopyOut {
    /// Parses a `COPY` statement. Returns `None` if it does not copy to somewhere.
    pub fn parse(sql: &str) -> Result<Option<CopyOut>, SqlError> {
        let mut words = Tokens::new(sql)?;
        words.expect("COPY")?;
        let (query, query_start) = if words.consume(&Token::LParen) {
            let (start, end) = query_bounds(sql)?;
            words = Tokens::new(&sql[end + 1..])?;
            words.expect("TO")?;
            (sql[start..end].to_owned(), Some(start))
        } else {
            let query = table_query(&mut words)?;
            if !words.consume_word("TO") {
                return Ok(None);
            }
            (query, None)
        };
        if !words.consume_word("STDOUT") {
            return Err(SqlError::unsupported(
                "COPY supports only TO STDOUT (psql's \\copy writes a file)",
            ));
        }
        let mut quoted = Quoted::Columns(Vec::new());
        let layout = words.layout(Some(&mut quoted))?;
        Ok(Some(CopyOut { query, query_start, layout, quoted, is_quoted: Vec::new() }))
    }

    /// Returns true if values are in the binary format.
    pub fn is_binary(&self) -> bool {
        self.layout.format == CopyFormat::Binary
    }

    /// Prepares for rows of `schema` and returns what precedes the first row.
    pub fn begin(&mut self, schema: &Schema) -> Result<Vec<u8>, SqlError> {
        let names = || schema.fields().iter().map(|field| field.name());
        let mut header = Vec::new();
        if self.is_binary() {
            header.extend(SIGNATURE);
            // No flags and no extension.
            header.extend([0; 8]);
        } else if self.layout.has_header {
            let values: Vec<_> = names().map(|name| Some(name.as_bytes())).collect();
            self.put_row(&values, &mut header);
        }
        self.is_quoted = match &self.quoted {
            Quoted::All => names().map(|_| true).collect(),
            Quoted::Columns(quoted) => {
                if let Some(name) = quoted.iter().find(|it| schema.index_of(it).is_err()) {
                    let reason = format!("column \"{name}\" of FORCE_QUOTE is not copied");
                    return Err(SqlError::unknown_column(reason));
                }
                names().map(|name| quoted.contains(name)).collect()
            }
        };
        if self.layout.format != CopyFormat::Csv && self.is_quoted.contains(&true) {
            return Err(SqlError::unsupported("COPY: FORCE_QUOTE needs FORMAT csv"));
        }
        Ok(header)
    }

    /// Writes a row of values that are already in PostgreSQL's text or binary format.
    pub fn put_row(&self, values: &[Option<impl AsRef<[u8]>>], out: &mut Vec<u8>) {
        let values = values.iter().map(|value| value.as_ref().map(AsRef::as_ref));
        let count = values.len();
        if self.is_binary() {
            out.extend(i16::try_from(count).unwrap_or(i16::MAX).to_be_bytes());
            for value in values {
                let length = value.map_or(-1, |it| i32::try_from(it.len()).unwrap_or(i32::MAX));
                out.extend(length.to_be_bytes());
                out.extend(value.unwrap_or_default());
            }
            return;
        }
        for (index, value) in values.enumerate() {
            if index != 0 {
                out.push(self.layout.delimiter);
            }
            match value {
                None => out.extend(self.layout.null.as_bytes()),
                Some(value) if self.layout.format == CopyFormat::Text => self.put_text(value, out),
                Some(value) => {
                    // Alone on its line, `\.` would end the data.
                    let is_end_mark = count == 1 && value == b"\\.";
                    self.put_csv(
                        value,
                        is_end_mark || self.is_quoted.get(index) == Some(&true),
                        out,
                    );
                }
            }
        }
        out.push(b'\n');
    }

    /// Returns what follows the last row.
    pub fn trailer(&self) -> &'static [u8] {
        if self.is_binary() { &[0xff, 0xff] } else { &[] }
    }

    fn put_text(&self, value: &[u8], out: &mut Vec<u8>) {
        for &byte in value {
            let escaped = match byte {
                8 => b'b',
                b'\t' => b't',
                b'\n' => b'n',
                11 => b'v',
                12 => b'f',
                b'\r' => b'r',
                _ if byte == b'\\' || byte == self.layout.delimiter => byte,
                _ => {
                    out.push(byte);
                    continue;
                }
            };
            out.extend([b'\\', escaped]);
        }
    }

    fn put_csv(&self, value: &[u8], is_forced: bool, out: &mut Vec<u8>) {
        let Layout { delimiter, quote, escape, .. } = self.layout;
        let is_special = |byte: &u8| [delimiter, quote, b'\n', b'\r'].contains(byte);
        if !is_forced && value != self.layout.null.as_bytes() && !value.iter().any(is_special) {
            return out.extend(value);
        }
        out.push(quote);
        for &byte in value {
            if byte == quote || byte == escape {
                out.push(escape);
            }
            out.push(byte);
        }
        out.push(quote);
    }
}

/// Returns the byte range inside the first parentheses, which must hold a query.
fn query_bounds(sql: &str) -> Result<(usize, usize), SqlError> {
    let byte_of = byte_finder(sql);
    let (mut start, mut depth) = (None, 0_usize);
    for token in tokenize(sql)? {
        match (&token.token, depth) {
            (Token::LParen, _) => {
                start.get_or_insert_with(|| byte_of(token.span.end));
                depth += 1;
            }
            (Token::RParen, 1) => {
                let (start, end) = (start.unwrap_or_default(), byte_of(token.span.start));
                let query = &sql[start..end];
                if !parser::starts_query(query) && Subscribe::parse(query).is_none() {
                    return Err(SqlError::unsupported(
                        "COPY takes a query: SELECT, WITH, VALUES or SUBSCRIBE",
                    ));
                }
                return Ok((start, end));
            }
            (Token::RParen, _) => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    Err(SqlError::syntax("COPY: the parenthesis before the query is not closed"))
}

/// Parses `table [(columns)]` and returns the query that reads them.
fn table_query(words: &mut Tokens) -> Result<String, SqlError> {
    let joined = |names: Vec<String>, separator: &str| {
        let names = names.into_iter().map(|name| format!("\"{}\"", name.replace('"', "\"\"")));
        names.collect::<Vec<_>>().join(separator)
    };
    let mut table = vec![words.name()?];
    while words.consume(&Token::Period) {
        table.push(words.name()?);
    }
    let has_columns = words.consume(&Token::LParen);
    let columns = if has_columns { joined(words.names()?, ", ") } else { "*".into() };
    Ok(format!("SELECT {columns} FROM {}", joined(table, ".")))
}
