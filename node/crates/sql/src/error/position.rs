//! The place in a statement's text that an error refers to.

/// A place in a statement's text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Location {
    /// The line, counted from 1.
    pub line: u32,
    /// The character in the line, counted from 1.
    pub column: u32,
}

impl Location {
    /// Reads the location from a message of sqlparser, whose errors have no field for it.
    pub(super) fn in_message(message: &str) -> Option<Location> {
        let (_, rest) = message.rsplit_once("Line: ")?;
        let (line, rest) = rest.split_once(", Column: ")?;
        let digits = rest.find(|letter: char| !letter.is_ascii_digit()).unwrap_or(rest.len());
        Some(Location { line: line.parse().ok()?, column: rest[..digits].parse().ok()? })
    }

    /// Returns the 1-based character position, unless the location is outside `sql`.
    pub(super) fn position(self, sql: &str) -> Option<usize> {
        let before = sql.split_inclusive('\n').take(self.line.checked_sub(1)? as usize);
        let before: usize = before.map(|line| line.chars().count()).sum();
        let position = before + self.column as usize;
        (1..=sql.chars().count() + 1).contains(&position).then_some(position)
    }
}

/// Returns the position at which the quoted name first occurs as a whole word.
pub(super) fn quoted_name(sql: &str, message: &str) -> Option<usize> {
    let (_, rest) = message.split_once('"')?;
    let (name, _) = rest.split_once('"')?;
    let name = name.rsplit('.').next().filter(|name| !name.is_empty())?;
    let (lower, name) = (sql.to_lowercase(), name.to_lowercase());
    if lower.len() != sql.len() {
        return None;
    }
    let is_part = |letter: char| letter.is_alphanumeric() || letter == '_';
    let found = lower.match_indices(&name).find(|(at, _)| {
        let is_begun = lower[..*at].chars().next_back().is_some_and(is_part);
        let goes_on = lower[at + name.len()..].chars().next().is_some_and(is_part);
        !is_begun && !goes_on
    });
    found.map(|(at, _)| sql[..at].chars().count() + 1)
}
