//! The statement `SUBSCRIBE`.
//!
//! ```text
//! SUBSCRIBE TO name [WHERE condition] [FROM start] [AS CONSUMER name]
//! start: NOW | SNAPSHOT | START | TIME 'time' | [FRONTIER] 'frontier' | frontier
//! ```

use alluvium_core::meta::table_name;

/// The starting point of a subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// The next change.
    Now,
    /// All current rows of a view, or all events of a stream.
    Snapshot,
    /// The changes after a frontier, which has not been checked.
    After(String),
    /// The events of a stream from a time on, which has not been checked.
    Time(String),
}

/// A parsed `SUBSCRIBE` statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscribe {
    /// The name of the view, table or stream.
    pub view: String,
    /// True if the name was written with its schema.
    pub has_schema: bool,
    /// A predicate over the view's columns, or empty.
    pub condition: String,
    /// The starting point.
    pub from: Start,
    /// The named consumer of a stream.
    pub consumer: Option<String>,
}

const SYNTAX: &str = "SUBSCRIBE TO view [WHERE condition] [FROM SNAPSHOT | FROM stream=0:5,1:7], \
                      or TO stream [WHERE condition] [FROM START | TIME '…' | FRONTIER '…'] \
                      [AS CONSUMER name]";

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
        let (view, has_schema, rest) = name(rest)?;
        let (rest, consumer) = consumer(rest).map_or((rest, None), |(rest, it)| (rest, Some(it)));
        let (rest, from) = begin(rest).unwrap_or((rest, Start::Now));
        let condition = match (rest.trim(), word(rest, "WHERE")) {
            ("", _) => "",
            (_, Some(condition)) if !condition.trim().is_empty() => condition.trim(),
            (other, _) => return Err(format!("syntax error at \"{other}\"; expected {SYNTAX}")),
        };
        Ok(Subscribe { view, has_schema, condition: condition.into(), from, consumer })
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

/// Splits off the leading name of a view, and returns its catalog name. The flag is true if the
/// name has a schema.
fn name(text: &str) -> Result<(String, bool, &str), String> {
    let (first, rest) = identifier(text)?;
    let Some(rest) = rest.strip_prefix('.') else { return Ok((first, false, rest)) };
    let (view, rest) = identifier(rest)?;
    Ok((table_name(&first, &view), true, rest))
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

/// Splits off the last word, or the last text in quotes. The flag is true for the second.
fn last_token(text: &str) -> Option<(&str, String, bool)> {
    let text = text.trim_end();
    let Some(quote) = text.chars().next_back().filter(|last| ['\'', '"'].contains(last)) else {
        let (before, last) = text.rsplit_once(char::is_whitespace)?;
        return Some((before, last.to_owned(), false));
    };
    let (mut before, mut pieces) = (text, Vec::new());
    // A doubled quote stands for one.
    while let Some(open) = before.strip_suffix(quote) {
        let (rest, piece) = open.rsplit_once(quote)?;
        pieces.push(piece);
        before = rest;
    }
    pieces.reverse();
    Some((before, pieces.join(&quote.to_string()), true))
}

/// Strips a trailing keyword, ignoring case.
fn before_word<'a>(text: &'a str, expected: &str) -> Option<&'a str> {
    let (before, last) = text.trim_end().rsplit_once(char::is_whitespace)?;
    last.eq_ignore_ascii_case(expected).then_some(before)
}

/// Splits off a trailing `AS CONSUMER name`.
fn consumer(text: &str) -> Option<(&str, String)> {
    let (before, name, is_quoted) = last_token(text)?;
    let before = before_word(before_word(before, "CONSUMER")?, "AS")?;
    Some((before, if is_quoted { name } else { name.to_lowercase() }))
}

/// Splits off a trailing `FROM …` clause. A condition may also contain the keyword, as in
/// `extract(year FROM t)` and `IS DISTINCT FROM start`.
fn begin(text: &str) -> Option<(&str, Start)> {
    let (before, last, is_quoted) = last_token(text)?;
    let named =
        ["TIME", "FRONTIER"].into_iter().find_map(|it| Some((it, before_word(before, it)?)));
    let (kind, before) = named.unwrap_or(("", before));
    let before = before_word(before, "FROM").filter(|it| before_word(it, "DISTINCT").is_none())?;
    let start = match (kind, last.to_ascii_uppercase().as_str()) {
        ("TIME", _) => Start::Time(last),
        ("", "NOW") if !is_quoted => Start::Now,
        ("", "SNAPSHOT" | "START") if !is_quoted => Start::Snapshot,
        ("", _) if is_quoted && !last.contains('=') => Start::Time(last),
        ("", _) if !last.contains('=') && !before.trim().is_empty() => return None,
        _ => Start::After(last),
    };
    Some((before, start))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(sql: &str) -> (String, String, Start) {
        let Subscribe { view, condition, from, .. } = Subscribe::parse(sql).unwrap().unwrap();
        (view, condition, from)
    }

    #[test]
    fn statements_are_parsed() {
        let is = |view: &str, condition: &str, from| (view.into(), condition.into(), from);
        let at = || Start::After("s=0:5,1:7".into());
        assert_eq!(read("SUBSCRIBE TO v"), is("v", "", Start::Now));
        assert_eq!(read("subscribe to \"v\" from snapshot;"), is("v", "", Start::Snapshot));
        assert_eq!(read("SUBSCRIBE TO Totals FROM s=0:5,1:7"), is("totals", "", at()));
        assert_eq!(read("-- live\nsubscribe to v where n > 1"), is("v", "n > 1", Start::Now));
        let year = "extract(year FROM t) = 2026";
        let sql = format!("SUBSCRIBE TO v WHERE {year} FROM SNAPSHOT");
        assert_eq!(read(&sql), is("v", year, Start::Snapshot));
        assert_eq!(read(&format!("SUBSCRIBE TO v WHERE {year}")), is("v", year, Start::Now));
        assert_eq!(
            read("SUBSCRIBE TO v\nWHERE a = 'x'\n  FROM s=0:5,1:7"),
            is("v", "a = 'x'", at())
        );
    }

    #[test]
    fn a_stream_has_more_starting_points_and_consumers() {
        let time = || Start::Time("2026-01-02 03:04".into());
        let cases = [
            ("FROM START", "", Start::Snapshot, None),
            ("from time '2026-01-02 03:04' as consumer Mail", "", time(), Some("mail")),
            ("WHERE a = 'b' FROM '2026-01-02 03:04'", "a = 'b'", time(), None),
            (
                "FROM FRONTIER 's=0:5' AS CONSUMER 'It''s'",
                "",
                Start::After("s=0:5".into()),
                Some("It's"),
            ),
            ("WHERE a IS DISTINCT FROM start", "a IS DISTINCT FROM start", Start::Now, None),
            ("WHERE a = ' AS CONSUMER b'", "a = ' AS CONSUMER b'", Start::Now, None),
            ("WHERE a = ' FROM TIME ''b'''", "a = ' FROM TIME ''b'''", Start::Now, None),
        ];
        for (clauses, condition, from, consumer) in cases {
            let it = Subscribe::parse(&format!("SUBSCRIBE TO s {clauses}")).unwrap().unwrap();
            assert_eq!(
                (&*it.condition, it.from, it.consumer.as_deref()),
                (condition, from, consumer)
            );
        }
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
            ("SUBSCRIBE TO \"v", "unterminated quoted identifier"),
        ];
        for (sql, expected) in cases {
            let error = Subscribe::parse(sql).unwrap().unwrap_err();
            assert!(error.contains(expected), "{sql}: {error}");
        }
    }
}

#[cfg(test)]
mod fuzz {
    use super::Subscribe;

    #[test]
    fn subscribe() {
        let seeds = [
            "-- a remark\nSUBSCRIBE TO shop.\"é v\" WHERE a = 'FROM x' FROM SNAPSHOT;",
            "subscribe to v from rides=0:5,1:7@3",
            "subscribe to s from time '2026-01-02' as consumer 'a''b'",
        ];
        let seeds = seeds.map(|sql| sql.as_bytes().to_vec()).to_vec();
        cluster_fuzz::Target::new("subscribe", env!("CARGO_MANIFEST_DIR")).run(seeds, |input| {
            let sql = String::from_utf8_lossy(input);
            if let Some(Ok(parsed)) = Subscribe::parse(&sql) {
                assert!(sql.contains(&parsed.condition));
            }
        });
    }
}
