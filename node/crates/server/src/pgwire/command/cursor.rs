//! The syntax of `DECLARE`, `FETCH` and `MOVE`.

use alluvium_formats::sql::subscribe::Subscribe;
use sqlparser::tokenizer::Token;

use super::words::Words;
use crate::pgwire::message::Fault;

/// A `DECLARE` statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Declare {
    pub name: String,
    /// True if a simple `FETCH` returns values in the binary format.
    pub is_binary: bool,
    /// True if the cursor outlives its transaction.
    pub is_held: bool,
    /// The byte offset of the query in the statement.
    pub query_start: usize,
}

/// A `FETCH` or `MOVE` statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fetch {
    pub cursor: String,
    pub distance: Distance,
    /// False for `MOVE`.
    pub returns_rows: bool,
}

/// The rows that a `FETCH` selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Distance {
    /// Up to this many following rows.
    Forward(u64),
    /// The one row that is this far ahead.
    Relative(u64),
    /// The one row with this number, counted from 1.
    Absolute(u64),
    /// Rows that only a scrollable cursor could reach.
    Backward,
}

/// Parses what follows `DECLARE` in `sql`.
pub(super) fn declare(words: &mut Words, sql: &str) -> Result<Declare, Fault> {
    let name = words.name()?;
    let mut is_binary = false;
    loop {
        if words.take("BINARY") {
            is_binary = true;
        } else if words.take("SCROLL") {
            let message = "SCROLL is not supported: cursors move only forward";
            return Err(Fault::error("0A000", message));
        } else if !words.take_any(&["NO SCROLL", "INSENSITIVE", "ASENSITIVE"]) {
            break;
        }
    }
    words.expect("CURSOR")?;
    let is_held = !words.take("WITHOUT HOLD") && words.take("WITH HOLD");
    words.expect("FOR")?;
    let query_start = words.offset_in(sql);
    let query = &sql[query_start..];
    if !alluvium_query::starts_query(query) && Subscribe::parse(query).is_none() {
        return Err(words.expected("a query"));
    }
    Ok(Declare { name, is_binary, is_held, query_start })
}

/// Parses what follows `FETCH` or `MOVE`.
pub(super) fn fetch(words: &mut Words, returns_rows: bool) -> Result<Fetch, Fault> {
    // A single word is the cursor's name, even if it is also a direction.
    let distance = if words.remaining() == 1 { Distance::Forward(1) } else { distance(words)? };
    words.take_any(&["FROM", "IN"]);
    Ok(Fetch { cursor: words.name()?, distance, returns_rows })
}

fn distance(words: &mut Words) -> Result<Distance, Fault> {
    if words.take("FIRST") {
        Ok(Distance::Absolute(1))
    } else if words.take("ABSOLUTE") {
        count(words, Distance::Absolute)
    } else if words.take("RELATIVE") {
        count(words, Distance::Relative)
    } else if words.take_any(&["BACKWARD", "PRIOR", "LAST"]) {
        count(words, |_| Distance::Backward)
    } else {
        words.take_any(&["FORWARD", "NEXT"]);
        count(words, Distance::Forward)
    }
}

/// Parses `ALL`, a signed number, or nothing, which means 1.
fn count(words: &mut Words, distance: fn(u64) -> Distance) -> Result<Distance, Fault> {
    if words.take("ALL") {
        return Ok(distance(u64::MAX));
    }
    let is_negative = !words.take_token(&Token::Plus) && words.take_token(&Token::Minus);
    let mut count = 1;
    if let Some(Token::Number(digits, _)) = words.peek() {
        count = digits.parse().map_err(|_| words.expected("a number of rows"))?;
        words.next();
    }
    Ok(if is_negative { Distance::Backward } else { distance(count) })
}
