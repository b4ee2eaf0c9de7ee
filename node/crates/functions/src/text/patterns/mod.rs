//! The functions and operators that take a regular expression or a `SIMILAR TO` pattern.

pub mod matcher;
pub mod similar;
pub mod translate;

use std::borrow::Cow;
use std::ops::Range;
use std::rc::Rc;

use alluvium_sql::error::{SqlError, SqlState};

use self::matcher::{Match, Matcher};
use crate::declaration::{Declaration, Subject};
use crate::scalar::call::Row;
use crate::scalar::definition::Definition;
use crate::scalar::kernel::{Kernel, Outcome, Texts, bytes_of};
use crate::scalar::parameters::Kind;
use crate::scalar::parameters::Kind::{Integer, Printable, Text, TextOrInteger};

/// A text and a pattern.
const SEARCH: &[Kind] = &[Printable, Text];

/// `regexp_like`, which also computes `~` and `SIMILAR TO`.
pub const IS_MATCH: Definition = Definition::new(
    Declaration::public(
        Subject::PATTERNS,
        "postgres_regexp_like",
        "(text, pattern [, flags]) → boolean",
        "Whether the pattern matches anywhere.",
    ),
    SEARCH,
    Kernel::Boolean(is_match),
)
.optional(&[Text]);
/// `substring`, with a regular expression, a `SIMILAR TO` pattern and its escape, or positions.
pub const SUBSTRING: Definition = Definition::new(
    Declaration::internal("substring_of"),
    &[Text, TextOrInteger],
    Kernel::Text(substring),
)
.optional(&[TextOrInteger])
.shown_as("substr");
/// Translates a `SIMILAR TO` pattern, given its escape character.
pub const SIMILAR: Definition =
    Definition::new(Declaration::internal("similar_to_escape"), &[Text], Kernel::Text(similar))
        .optional(&[Text])
        .hidden();

/// The functions of this module.
pub(crate) const FUNCTIONS: &[Definition] = &[
    IS_MATCH,
    SUBSTRING,
    SIMILAR,
    Definition::new(
        Declaration::public(
            Subject::PATTERNS,
            "postgres_regexp_match",
            "(text, pattern [, flags]) → text[]",
            "The groups of the first match.",
        ),
        SEARCH,
        Kernel::Texts(first_groups),
    )
    .optional(&[Text]),
    Definition::new(
        Declaration::public(
            Subject::PATTERNS,
            "regexp_matches_list",
            "(text, pattern [, flags]) → setof text[]",
            "A row of groups for the first match, or with the flag `g` for each.",
        ),
        SEARCH,
        Kernel::TextRows(all_groups),
    )
    .optional(&[Text])
    .shown_as("regexp_matches"),
    Definition::new(
        Declaration::public(
            Subject::PATTERNS,
            "postgres_regexp_replace",
            "(text, pattern, replacement [, start [, n]] [, flags]) → text",
            "Replaces the first or nth match, or with the flag `g` all.",
        ),
        &[Printable, Text, Printable],
        Kernel::Text(replace),
    )
    .optional(&[TextOrInteger, Integer, Text]),
    Definition::new(
        Declaration::public(
            Subject::PATTERNS,
            "postgres_regexp_count",
            "(text, pattern [, start [, flags]]) → bigint",
            "The number of matches.",
        ),
        SEARCH,
        Kernel::BigInt(count),
    )
    .optional(&[Integer, Text]),
    Definition::new(
        Declaration::public(
            Subject::PATTERNS,
            "postgres_regexp_instr",
            "(text, pattern [, start [, n [, end [, flags [, group]]]]]) → bigint",
            "The position of the nth match, or after it if `end` is 1; 0 without one.",
        ),
        SEARCH,
        Kernel::BigInt(position),
    )
    .optional(&[Integer, Integer, TextOrInteger, TextOrInteger, Integer]),
    Definition::new(
        Declaration::public(
            Subject::PATTERNS,
            "regexp_substr",
            "(text, pattern [, start [, n [, flags [, group]]]]) → text",
            "The text of the nth match.",
        ),
        SEARCH,
        Kernel::Text(nth_text),
    )
    .optional(&[Integer, Integer, Text, Integer]),
    Definition::new(
        Declaration::public(
            Subject::PATTERNS,
            "regexp_split_to_array",
            "(text, pattern [, flags]) → text[]",
            "The pieces between the matches.",
        ),
        SEARCH,
        Kernel::Texts(split),
    )
    .optional(&[Text]),
    Definition::new(
        Declaration::public(
            Subject::PATTERNS,
            "regexp_split_to_table_list",
            "(text, pattern [, flags]) → setof text",
            "One row for each piece between the matches.",
        ),
        SEARCH,
        Kernel::Texts(split),
    )
    .optional(&[Text])
    .shown_as("regexp_split_to_table"),
];

/// Returns true if DataFusion's `~` gives PostgreSQL's result for a pattern. Its optimizer turns
/// the simplest of them into comparisons.
pub fn is_portable(pattern: &str) -> bool {
    translate::translate(pattern, "").is_ok_and(|it| it.regex == pattern)
        && Matcher::of(pattern, "").is_ok()
}

/// Returns the pattern of a function that has no use for the flag `g`.
fn matcher(row: Row<'_>, flags: usize) -> Result<Rc<Matcher>, SqlError> {
    if row.text(flags).contains('g') {
        return Err(SqlError::invalid(
            "only regexp_matches and regexp_replace take the \"global\" option",
        ));
    }
    Matcher::of(row.text(1), row.text(flags))
}

/// Returns an optional integer argument, whose default is also its least value.
fn at_least(row: Row<'_>, index: usize, least: i64, name: &str) -> Result<usize, SqlError> {
    let value = row.integer(index).unwrap_or(least);
    if value < least {
        return Err(SqlError::invalid(format!("invalid value for parameter \"{name}\": {value}")));
    }
    Ok(usize::try_from(value).unwrap_or(usize::MAX))
}

/// Returns the matches from the character that an optional argument specifies.
fn matches_from<'a>(
    matcher: &'a Matcher,
    row: Row<'a>,
    start: usize,
) -> Result<impl Iterator<Item = Match> + 'a, SqlError> {
    let text = row.text(0);
    let mut starts = text.char_indices().map(|(at, _)| at).chain([text.len()]);
    let start = starts.nth(at_least(row, start, 1, "start")? - 1);
    Ok(start.into_iter().flat_map(move |start| matcher.matches(text, start)))
}

fn is_match(row: Row<'_>) -> Outcome<bool> {
    Ok(Some(matcher(row, 2)?.is_match(row.text(0))))
}

fn similar(row: Row<'_>) -> Outcome<Cow<'_, str>> {
    Ok(Some(similar::to_regex(row.text(0), row.optional_text(1).unwrap_or("\\"))?.into()))
}

fn substring(row: Row<'_>) -> Outcome<Cow<'_, str>> {
    let text = row.text(0);
    let matcher = match (row.optional_text(1), row.optional_text(2)) {
        (Some(pattern), Some(escape)) => Matcher::of(&similar::to_regex(pattern, escape)?, "")?,
        (Some(pattern), None) if row.is_null(2) => Matcher::of(pattern, "")?,
        _ => return between_positions(row),
    };
    let found = matcher.matches(text, 0).next();
    Ok(found.and_then(|it| it.group(matcher.group_count().min(1))).map(|range| text[range].into()))
}

/// Computes `substring` with positions, of which one may be given as text.
fn between_positions(row: Row<'_>) -> Outcome<Cow<'_, str>> {
    let number = |index| match row.optional_text(index) {
        Some(text) => text.trim().parse().map(Some).map_err(|_| {
            SqlError::invalid(format!("invalid input syntax for type integer: \"{text}\""))
                .with_state(SqlState::InvalidText)
        }),
        None => Ok(row.integer(index)),
    };
    let (start, length) = (number(1)?.unwrap_or(1), number(2)?);
    if length.is_some_and(i64::is_negative) {
        return Err(SqlError::invalid("negative substring length not allowed"));
    }
    let end = length.map_or(i64::MAX, |length| start.saturating_add(length));
    let wanted = (1..end).zip(row.text(0).chars()).filter(|(position, _)| start <= *position);
    Ok(Some(wanted.map(|(_, letter)| letter).collect()))
}

/// Returns the texts of the groups, or the whole match if there are none.
fn groups(matcher: &Matcher, text: &str, found: &Match) -> Texts {
    let count = matcher.group_count();
    (count.min(1)..=count).map(|index| Some(text[found.group(index)?].into())).collect()
}

fn first_groups(row: Row<'_>) -> Outcome<Texts> {
    let (text, matcher) = (row.text(0), matcher(row, 2)?);
    let found = matcher.matches(text, 0).next();
    Ok(found.map(|found| groups(&matcher, text, &found)))
}

fn all_groups(row: Row<'_>) -> Outcome<Vec<Texts>> {
    let (text, flags) = (row.text(0), row.text(2));
    let matcher = Matcher::of(row.text(1), flags)?;
    let (mut rows, mut bytes) = (Vec::new(), 0);
    for found in matcher.matches(text, 0).take(if flags.contains('g') { usize::MAX } else { 1 }) {
        let groups = groups(&matcher, text, &found);
        bytes += bytes_of(&groups);
        row.check_size(bytes)?;
        rows.push(groups);
    }
    Ok(Some(rows))
}

fn replace(row: Row<'_>) -> Outcome<Cow<'_, str>> {
    let (text, flags) = (row.text(0), row.optional_text(3).unwrap_or(row.text(5)));
    let matcher = Matcher::of(row.text(1), flags)?;
    let (skipped, taken) = match at_least(row, 4, 0, "n")? {
        0 if row.is_null(4) && !flags.contains('g') => (0, 1),
        0 => (0, usize::MAX),
        nth => (nth - 1, 1),
    };
    let (mut out, mut copied) = (String::new(), 0);
    for found in matches_from(&matcher, row, 3)?.skip(skipped).take(taken) {
        out.push_str(&text[copied..found.range.start]);
        copied = found.range.end;
        let mut rest = row.text(2);
        while let Some((before, after)) = rest.split_once('\\') {
            out.push_str(before);
            let group = |index| found.group(index).map_or("", |range| &text[range]);
            let (part, length) = match after.bytes().next() {
                Some(digit @ b'1'..=b'9') => (group(usize::from(digit - b'0')), 1),
                Some(b'&') => (group(0), 1),
                Some(b'\\') => ("\\", 1),
                _ => ("\\", 0),
            };
            out.push_str(part);
            row.check_size(out.len())?;
            rest = &after[length..];
        }
        out.push_str(rest);
        row.check_size(out.len())?;
    }
    Ok(Some(if out.is_empty() { text[copied..].into() } else { (out + &text[copied..]).into() }))
}

fn count(row: Row<'_>) -> Outcome<i64> {
    let matcher = matcher(row, 3)?;
    Ok(i64::try_from(matches_from(&matcher, row, 2)?.count()).ok())
}

/// Finds a group of the nth match. The argument after the flags is the number of the group.
fn nth(row: Row<'_>, flags: usize) -> Outcome<Range<usize>> {
    let matcher = matcher(row, flags)?;
    let group = match at_least(row, flags + 1, 0, "subexpr")? {
        1 if matcher.group_count() == 0 => 0,
        group => group,
    };
    let found = matches_from(&matcher, row, 2)?.nth(at_least(row, 3, 1, "n")? - 1);
    Ok(found.and_then(|found| found.group(group)))
}

fn nth_text(row: Row<'_>) -> Outcome<Cow<'_, str>> {
    Ok(nth(row, 4)?.map(|range| row.text(0)[range].into()))
}

fn position(row: Row<'_>) -> Outcome<i64> {
    // The argument that asks for the end of the match may be left out before the flags.
    let flags = if row.optional_text(4).is_some() { 4 } else { 5 };
    let Some(range) = nth(row, flags)? else { return Ok(Some(0)) };
    let at = match row.integer(4).unwrap_or(0) {
        0 => range.start,
        1 => range.end,
        _ => return Err(SqlError::invalid("parameter \"endoption\" must be 0 or 1")),
    };
    Ok(i64::try_from(row.text(0)[..at].chars().count() + 1).ok())
}

fn split(row: Row<'_>) -> Outcome<Texts> {
    let (text, matcher) = (row.text(0), matcher(row, 2)?);
    let (mut parts, mut start) = (Vec::new(), 0);
    for Match { range, .. } in matcher.matches(text, 0) {
        // An empty match does not split at either end of the text, or right after another match.
        if range.start < text.len() && start < range.end {
            parts.push(Some(text[start..range.start].into()));
            start = range.end;
        }
    }
    parts.push(Some(text[start..].into()));
    Ok(Some(parts))
}
