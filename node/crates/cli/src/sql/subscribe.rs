//! `SUBSCRIBE TO view [WHERE condition] [FROM SNAPSHOT | FROM frontier]`: prints a view's changes
//! until cancelled.
//!
//! A subscription has no end, so each batch is printed as its own table or JSON array. CSV and
//! NDJSON form one continuous stream. In table format, the frontier to resume from goes to standard
//! error.

use std::convert::Infallible;
use std::io::Write;

use alluvium_client::{Begin, Change, Client, Frontier};
use alluvium_core::meta::table_name;
use alluvium_formats::print::{Format, Printer, to_text};
use arrow::datatypes::SchemaRef;
use arrow::record_batch::RecordBatch;

use crate::error::{CliError, say};

/// A parsed `SUBSCRIBE` statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscribe {
    /// The view's name.
    pub view: String,
    /// A predicate over the view's columns, or empty.
    pub condition: String,
    /// The starting point.
    pub from: Begin,
}

const SYNTAX: &str = "SUBSCRIBE TO view [WHERE condition] [FROM SNAPSHOT | FROM stream=0:5,1:7]";

impl Subscribe {
    /// Parses a statement. Returns `None` if it is not a `SUBSCRIBE`.
    ///
    /// # Errors
    /// Returns a description of the syntax error.
    pub fn parse(sql: &str) -> Option<Result<Subscribe, String>> {
        let text = without_comments(sql).trim().trim_end_matches(';').trim_end();
        let rest = word(text, "SUBSCRIBE")?;
        Some(Self::parse_rest(rest))
    }

    fn parse_rest(text: &str) -> Result<Subscribe, String> {
        let rest = word(text, "TO").ok_or_else(|| format!("expected {SYNTAX}"))?;
        let (view, rest) = name(rest)?;
        let (rest, from) = begin(rest)?;
        let condition = match (rest.trim(), word(rest, "WHERE")) {
            ("", _) => "",
            (_, Some(condition)) if !condition.trim().is_empty() => condition.trim(),
            (other, _) => return Err(format!("syntax error at \"{other}\"; expected {SYNTAX}")),
        };
        Ok(Subscribe { view, condition: condition.into(), from })
    }
}

/// Strips the comments that precede a statement in a script.
fn without_comments(sql: &str) -> &str {
    let mut rest = sql.trim_start();
    while rest.starts_with("--") {
        rest = rest.split_once('\n').map_or("", |(_, rest)| rest).trim_start();
    }
    rest
}

/// Strips a leading keyword, ignoring case.
fn word<'a>(text: &'a str, expected: &str) -> Option<&'a str> {
    let text = text.trim_start();
    let (first, rest) = text.split_at_checked(expected.len())?;
    let is_complete = rest.chars().next().is_none_or(|c| !c.is_alphanumeric() && c != '_');
    (first.eq_ignore_ascii_case(expected) && is_complete).then_some(rest)
}

/// Splits off the leading name of a view, which may have a schema, and returns its catalog name.
fn name(text: &str) -> Result<(String, &str), String> {
    let (first, rest) = identifier(text)?;
    let Some(rest) = rest.strip_prefix('.') else { return Ok((first, rest)) };
    let (view, rest) = identifier(rest)?;
    Ok((table_name(&first, &view), rest))
}

/// Splits off a leading identifier, which may be quoted.
fn identifier(text: &str) -> Result<(String, &str), String> {
    let text = text.trim_start();
    if let Some(quoted) = text.strip_prefix('"') {
        let (name, rest) = quoted.split_once('"').ok_or("unterminated quoted identifier")?;
        return Ok((name.to_owned(), rest));
    }
    let end = text.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(text.len());
    match &text[..end] {
        "" => Err(format!("missing view name; expected {SYNTAX}")),
        name => Ok((name.to_lowercase(), &text[end..])),
    }
}

/// Splits off a trailing `FROM …` clause. A condition may also contain the keyword, as in
/// `extract(year FROM t)`, so it counts only before `SNAPSHOT` or a frontier.
fn begin(text: &str) -> Result<(&str, Begin), String> {
    let text = text.trim_end();
    let Some((before, last)) = text.rsplit_once(char::is_whitespace) else {
        return Ok((text, Begin::Now));
    };
    let before = before.trim_end();
    let keyword = before.len().checked_sub("FROM".len()).filter(|&at| before.is_char_boundary(at));
    let Some(at) = keyword.filter(|&at| {
        let stands_alone = before[..at].chars().next_back().is_none_or(char::is_whitespace);
        before[at..].eq_ignore_ascii_case("FROM") && stands_alone
    }) else {
        return Ok((text, Begin::Now));
    };
    if last.eq_ignore_ascii_case("SNAPSHOT") {
        return Ok((&before[..at], Begin::Snapshot));
    }
    if last.contains('=') || before[..at].trim().is_empty() {
        let frontier = last.parse::<Frontier>().map_err(|error| error.to_string())?;
        return Ok((&before[..at], Begin::After(frontier)));
    }
    Ok((text, Begin::Now))
}

/// Prints changes until the future is dropped.
///
/// # Errors
/// Fails if the node ends the subscription or the output is closed.
pub async fn run(
    client: &Client,
    subscribe: &Subscribe,
    format: Format,
    out: &mut dyn Write,
) -> Result<Infallible, CliError> {
    let Subscribe { view, condition, from } = subscribe;
    let mut changes = client.subscribe(view, condition, from).await?;
    let mut printing = None;
    loop {
        match changes.next().await? {
            Change::Schema(schema) => printing = Some(ChangePrinter::new(format, schema)),
            Change::Rows { rows, frontier } => {
                let (Some(printing), Some(rows)) = (&mut printing, rows) else { continue };
                printing.print(&rows, out)?;
                out.flush()?;
                if let Some(at) = frontier.filter(|_| format == Format::Table) {
                    say(&format!("as of {at}"));
                }
            }
        }
    }
}

/// The printer of an unbounded sequence of batches.
enum ChangePrinter {
    /// Prints each batch as a complete document.
    PerBatch(Format, SchemaRef),
    /// Prints all batches as one stream.
    Streaming(Printer),
}

impl ChangePrinter {
    fn new(format: Format, schema: SchemaRef) -> ChangePrinter {
        match format {
            Format::Table | Format::Json => ChangePrinter::PerBatch(format, schema),
            Format::Csv | Format::Spreadsheet | Format::NdJson => {
                ChangePrinter::Streaming(Printer::new(format, schema))
            }
        }
    }

    fn print(&mut self, rows: &RecordBatch, out: &mut dyn Write) -> std::io::Result<()> {
        match self {
            ChangePrinter::PerBatch(format, schema) => {
                out.write_all(to_text(*format, schema, std::slice::from_ref(rows))?.as_bytes())
            }
            ChangePrinter::Streaming(printer) => printer.batch(rows, out),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(sql: &str) -> (String, String, Begin) {
        let Subscribe { view, condition, from } = Subscribe::parse(sql).unwrap().unwrap();
        (view, condition, from)
    }

    #[test]
    fn statements_are_parsed() {
        let is = |view: &str, condition: &str, from| (view.into(), condition.into(), from);
        let at = || Begin::After("s=0:5,1:7".parse().unwrap());
        assert_eq!(read("SUBSCRIBE TO v"), is("v", "", Begin::Now));
        assert_eq!(read("subscribe to \"v\" from snapshot;"), is("v", "", Begin::Snapshot));
        assert_eq!(read("SUBSCRIBE TO Totals FROM s=0:5,1:7"), is("totals", "", at()));
        assert_eq!(read("-- live\nsubscribe to v where n > 1"), is("v", "n > 1", Begin::Now));
        let year = "extract(year FROM t) = 2026";
        let sql = format!("SUBSCRIBE TO v WHERE {year} FROM SNAPSHOT");
        assert_eq!(read(&sql), is("v", year, Begin::Snapshot));
        assert_eq!(read(&format!("SUBSCRIBE TO v WHERE {year}")), is("v", year, Begin::Now));
        assert_eq!(
            read("SUBSCRIBE TO v\nWHERE a = 'x'\n  FROM s=0:5,1:7"),
            is("v", "a = 'x'", at())
        );
    }

    #[test]
    fn other_statements_are_left_alone() {
        for sql in ["SELECT 1", "", "SUBSCRIBED TO x", "-- SUBSCRIBE TO v"] {
            assert!(Subscribe::parse(sql).is_none(), "{sql}");
        }
    }

    #[test]
    fn syntax_errors_are_described() {
        let cases = [
            ("SUBSCRIBE v", "expected SUBSCRIBE TO view"),
            ("SUBSCRIBE TO", "missing view name"),
            ("SUBSCRIBE TO v WHERE", "syntax error"),
            ("SUBSCRIBE TO v LIMIT 3", "syntax error at \"LIMIT 3\""),
            ("SUBSCRIBE TO v FROM yesterday", "a frontier is STREAM="),
            ("SUBSCRIBE TO v FROM s=x", "is not PARTITION:OFFSET"),
            ("SUBSCRIBE TO \"v", "unterminated quoted identifier"),
        ];
        for (sql, expected) in cases {
            let error = Subscribe::parse(sql).unwrap().unwrap_err();
            assert!(error.contains(expected), "{sql}: {error}");
        }
    }
}
