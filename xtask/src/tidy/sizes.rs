//! Limits the length of functions and lines, and requires a module doc in every file.
//!
//! A function is measured in statements, so comments, blank lines and wrapping cost nothing.

use super::Finding;
use super::source::Source;

/// The maximum number of statements of a function, as [`Source::statements`] counts them.
const FUNCTION_STATEMENTS_MAX: usize = 60;
/// The maximum width of a line, as in `rustfmt.toml`.
pub const LINE_COLUMNS_MAX: usize = 100;

/// Reports overlong functions and lines, and a missing module doc.
pub fn check(source: &Source) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (name, first, last) in source.functions() {
        let count = source.statements(first, last);
        if FUNCTION_STATEMENTS_MAX < count {
            let message = format!(
                "`{name}` has {count} statements and match arms, more than \
                 {FUNCTION_STATEMENTS_MAX} (move a step into a function of its own)"
            );
            findings.push(Finding::new(&source.path, first + 1, message));
        }
    }
    for (number, line) in source.lines.iter().enumerate() {
        let columns = line.chars().count();
        let exempt = is_table(line) || is_one_string(source, number);
        if LINE_COLUMNS_MAX < columns && !exempt {
            let message = format!(
                "the line has {columns} columns, more than {LINE_COLUMNS_MAX} \
                 (`cargo xtask tidy --fix` wraps comments)"
            );
            findings.push(Finding::new(&source.path, number + 1, message));
        }
    }
    let first = source.lines.iter().find(|line| !line.trim().is_empty());
    if !first.is_some_and(|line| line.starts_with("//!")) {
        let message = "the file must begin with a module doc (`//!`)".to_string();
        findings.push(Finding::new(&source.path, 1, message));
    }
    findings
}

/// Returns true for a row of a table in a comment, which cannot be wrapped.
fn is_table(line: &str) -> bool {
    let inner = line.trim_start();
    inner.starts_with("//") && inner.trim_start_matches(['/', '!', ' ']).starts_with('|')
}

/// Returns true if a line is too long only because of a string literal. Splitting data such as an
/// expected result would make it harder to read.
fn is_one_string(source: &Source, number: usize) -> bool {
    let inside: usize = source
        .strings
        .iter()
        .filter(|(line, text)| (*line..=*line + text.matches('\n').count()).contains(&number))
        .map(|(line, text)| {
            text.split('\n').nth(number - line).map_or(0, |part| part.chars().count())
        })
        .sum();
    0 < inside && source.lines[number].chars().count() <= LINE_COLUMNS_MAX + inside
}
