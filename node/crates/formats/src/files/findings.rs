//! Counts the good and the bad rows of files without storing them.

use super::{Chunks, FileError};
use crate::rows::BadRow;

/// The number of bad rows that are listed.
const LISTED_MAX: usize = 20;

/// The result of reading files without storing them.
#[derive(Debug, Default)]
pub struct Findings {
    /// The number of rows that fit the stream.
    pub good_count: u64,
    /// The number of bad rows.
    pub bad_count: u64,
    /// The first bad rows, each with a message that names its file, position and reason.
    pub first_bad: Vec<(BadRow, String)>,
    /// What the readers guessed or left out.
    pub notices: Vec<String>,
}

impl Findings {
    /// Reads a file to its end and counts its rows.
    pub fn add(&mut self, mut chunks: Chunks) -> Result<(), FileError> {
        while let Some(chunk) = chunks.next() {
            let chunk = chunk?;
            self.count(&chunks, chunk.positions.len(), chunk.bad_rows);
        }
        self.notices.extend(chunks.take_notices());
        Ok(())
    }

    /// Counts the rows of one chunk of `chunks`.
    pub fn count(&mut self, chunks: &Chunks, good_count: usize, bad_rows: Vec<BadRow>) {
        self.good_count += good_count as u64;
        self.bad_count += bad_rows.len() as u64;
        for bad in bad_rows.into_iter().take(LISTED_MAX - self.first_bad.len()) {
            let place = format!("{}: {} {}", chunks.name(), chunks.position_unit(), bad.position);
            let column = bad.column.as_ref().map(|name| format!(", column \"{name}\""));
            let message = format!("{place}{}: {}", column.unwrap_or_default(), bad.reason);
            self.first_bad.push((bad, message));
        }
    }
}
