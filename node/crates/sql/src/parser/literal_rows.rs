//! Reads the rows of `INSERT … VALUES` without tokens and without a syntax tree, which cost many
//! times as much as storing the rows.
//!
//! The scan knows only the cells that drivers and dumps write, and gives up at any other.

use std::borrow::Cow;

/// An `INSERT`, divided at its list of rows.
#[derive(Debug)]
pub struct LiteralRows<'a> {
    /// The text up to and including `VALUES`.
    pub head: &'a str,
    /// The cells of each column. All columns have the same length.
    pub columns: Vec<Vec<Cell<'a>>>,
    /// The text after the last row.
    pub tail: &'a str,
}

/// A value in a row.
#[derive(Debug)]
pub struct Cell<'a> {
    /// The value without its cast.
    pub value: CellValue<'a>,
    /// The words after `::`, if any. They need not be a type.
    pub cast: Option<&'a str>,
}

/// The forms of a value.
#[derive(Debug, PartialEq, Eq)]
pub enum CellValue<'a> {
    /// `NULL`
    Null,
    /// `DEFAULT`
    Default,
    /// `TRUE` or `FALSE`
    Boolean(bool),
    /// A number with its sign.
    Number(&'a str),
    /// The content of a string.
    Text(Cow<'a, str>),
    /// A parameter, counted from zero.
    Parameter(usize),
    /// A call without arguments, such as `now()`.
    Call(&'static str),
}

const CALLS: [&str; 4] = ["now()", "current_timestamp", "current_date", "gen_random_uuid()"];

/// Divides a statement. The caller must parse the head and the tail.
pub fn scan(sql: &str) -> Option<LiteralRows<'_>> {
    let mut rest = Rest(sql);
    rest.skip_head()?;
    let head = &sql[..sql.len() - rest.0.len()];
    let mut columns: Vec<Vec<Cell<'_>>> = Vec::new();
    loop {
        let is_first = columns.is_empty();
        let mut width = 0;
        while rest.take(if width == 0 { "(" } else { "," }) {
            columns.extend(is_first.then(Vec::new));
            columns.get_mut(width)?.push(rest.cell()?);
            width += 1;
        }
        if width == 0 || width != columns.len() || !rest.take(")") {
            return None;
        }
        if !rest.take(",") {
            return Some(LiteralRows { head, columns, tail: rest.0 });
        }
    }
}

/// The text that has not been read.
struct Rest<'a>(&'a str);

impl<'a> Rest<'a> {
    fn advance(&mut self, length: usize) -> &'a str {
        let (taken, rest) = self.0.split_at(length);
        self.0 = rest;
        taken
    }

    /// Consumes spaces, and then this text in any case if it is next.
    fn take(&mut self, text: &str) -> bool {
        self.0 = self.0.trim_ascii_start();
        let is_next = self.0.get(..text.len()).is_some_and(|next| next.eq_ignore_ascii_case(text));
        self.advance(if is_next { text.len() } else { 0 });
        is_next
    }

    /// Consumes the ASCII characters that pass a test.
    fn run(&mut self, test: impl Fn(&u8) -> bool) -> &'a str {
        self.advance(self.0.bytes().take_while(test).count())
    }

    fn skip_head(&mut self) -> Option<()> {
        self.take("INSERT").then_some(())?;
        loop {
            if self.take("\"") {
                self.advance(self.0.find('"')? + 1);
            } else if !["(", ")", ",", "."].iter().any(|mark| self.take(mark)) {
                match self.run(|byte| byte.is_ascii_alphanumeric() || *byte == b'_') {
                    "" => return None,
                    word if word.eq_ignore_ascii_case("VALUES") => return Some(()),
                    _ => {}
                }
            }
        }
    }

    fn cell(&mut self) -> Option<Cell<'a>> {
        let value = self.value()?;
        let cast = self
            .take("::")
            .then(|| self.run(|byte| byte.is_ascii_alphanumeric() || b" []".contains(byte)));
        Some(Cell { value, cast })
    }

    fn value(&mut self) -> Option<CellValue<'a>> {
        self.0 = self.0.trim_ascii_start();
        Some(match self.0.as_bytes() {
            [b'\'', ..] => CellValue::Text(self.string()?),
            [b'0'..=b'9', ..] | [b'-', b'0'..=b'9', ..] => {
                let number = self.run(|byte| byte.is_ascii_digit() || b".-+eE".contains(byte));
                number.parse::<f64>().ok()?;
                CellValue::Number(number)
            }
            [b'E' | b'e', b'\'', ..] => {
                self.advance(1);
                let text = self.string()?;
                let has_escape = text.split(r"\\").any(|part| part.contains('\\'));
                CellValue::Text((!has_escape).then(|| text.replace(r"\\", r"\"))?.into())
            }
            _ if self.take("$") => {
                let number: u16 = self.run(u8::is_ascii_digit).parse().ok()?;
                CellValue::Parameter(number.checked_sub(1)?.into())
            }
            _ if self.take("NULL") => CellValue::Null,
            _ if self.take("TRUE") => CellValue::Boolean(true),
            _ if self.take("FALSE") => CellValue::Boolean(false),
            _ if self.take("DEFAULT") => CellValue::Default,
            _ => CellValue::Call(CALLS.into_iter().find(|call| self.take(call))?),
        })
    }

    /// Consumes the string whose opening quote is next.
    fn string(&mut self) -> Option<Cow<'a, str>> {
        let mut length = 0;
        let mut part_count = 0;
        while let Some(part) = self.0[length..].strip_prefix('\'') {
            length += part.find('\'')? + 2;
            part_count += 1;
        }
        let text = &self.advance(length)[1..length - 1];
        Some(if part_count == 1 { text.into() } else { text.replace("''", "'").into() })
    }
}
