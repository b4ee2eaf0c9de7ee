//! Groups the rows of a file into chunks of bounded size, whatever its format.

use arrow::array::RecordBatch;

use super::error::FileError;
use super::input::Progress;
use super::options::ReadOptions;
use crate::rows::BadRow;

/// The length of text from which a chunk takes no more rows.
pub(super) const CHUNK_BYTES: usize = 4 << 20;

/// The maximum number of values in a chunk, counting the nulls of omitted columns.
const CHUNK_VALUES_MAX: usize = 1 << 19;

/// Consecutive rows of a file.
#[derive(Debug)]
pub struct Chunk {
    /// The good rows. There may be none.
    pub rows: ChunkRows,
    /// The 1-based position of each good row: its line in CSV, NDJSON and plain text, and otherwise
    /// its number.
    pub positions: Vec<u64>,
    /// The bad rows in order. There are none without [`ReadOptions::keep_going`].
    pub bad_rows: Vec<BadRow>,
}

/// The good rows of a chunk.
#[derive(Debug)]
pub enum ChunkRows {
    /// Rows in the log schema if the stream [is direct](crate::rows::is_direct). Otherwise they
    /// have only the columns that the file has, followed by the unknown ones that the stream takes.
    Batch(RecordBatch),
    /// JSON objects for a stream that is not direct, one per line. They fit its columns.
    Json(Vec<u8>),
}

/// The format-independent part of the chunk that is being read.
#[derive(Default)]
pub(super) struct Draft {
    pub positions: Vec<u64>,
    pub bad_rows: Vec<BadRow>,
    /// The length of the rows' text.
    pub bytes: usize,
}

impl Draft {
    /// Records a row that the decoder holds.
    #[inline]
    pub fn accept(&mut self, position: u64, bytes: usize) {
        self.positions.push(position);
        self.bytes += bytes;
    }

    /// Records a row that is malformed as a whole.
    pub fn refuse(&mut self, position: u64, reason: String, row: String) {
        self.bytes += row.len();
        self.bad_rows.push(BadRow { position, column: None, reason, row });
    }

    /// Turns accepted rows into bad ones. Their positions are given as distinct, ascending 1-based
    /// indices among the accepted rows.
    pub fn retract(&mut self, bad_rows: Vec<BadRow>) {
        if bad_rows.is_empty() {
            return;
        }
        let mut bad_rows = bad_rows.into_iter().peekable();
        let mut number = 0;
        self.positions.retain(|&position| {
            number += 1;
            let Some(bad) = bad_rows.next_if(|bad| bad.position == number) else { return true };
            self.bad_rows.push(BadRow { position, ..bad });
            false
        });
    }

    pub fn row_count(&self) -> usize {
        self.positions.len() + self.bad_rows.len()
    }
}

/// The outcome of [`Decoder::gather`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The chunk may take more rows.
    More,
    /// The chunk takes no more rows.
    Full,
    /// The file has ended.
    End,
}

/// The part of reading that depends on the format.
pub(super) trait Decoder: Send {
    /// Adds the next row or rows to the chunk.
    fn gather(&mut self, draft: &mut Draft) -> Result<Step, FileError>;

    /// Converts the gathered rows, and retracts those that do not fit the stream.
    fn finish(&mut self, draft: &mut Draft) -> Result<ChunkRows, FileError>;

    /// Describes what has been guessed or left out so far.
    fn notices(&self) -> Vec<String>;

    /// Returns true if positions are lines, and false if they are the numbers of rows.
    fn counts_lines(&self) -> bool {
        true
    }
}

/// Returns the maximum number of rows in a chunk of `width` columns.
pub(super) fn rows_max(chunk_rows: usize, width: usize) -> usize {
    chunk_rows.min(CHUNK_VALUES_MAX / width.max(1)).max(1)
}

/// An iterator over the chunks of a file. It ends after an error.
pub struct Chunks {
    path: String,
    decoder: Box<dyn Decoder>,
    rows_max: usize,
    keep_going: bool,
    progress: Progress,
    /// The number of rows returned so far, good or bad.
    row_count: usize,
    is_over: bool,
    /// The error that follows the last chunk.
    failure: Option<FileError>,
    given_notices: Vec<String>,
}

impl std::fmt::Debug for Chunks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Chunks").field("path", &self.path).finish_non_exhaustive()
    }
}

impl Chunks {
    pub(super) fn new(
        path: String,
        decoder: Box<dyn Decoder>,
        rows_max: usize,
        options: &ReadOptions,
        progress: Progress,
    ) -> Chunks {
        Chunks {
            path,
            decoder,
            rows_max,
            keep_going: options.keep_going,
            progress,
            row_count: 0,
            is_over: false,
            failure: None,
            given_notices: Vec::new(),
        }
    }

    /// Returns the name by which messages refer to the file.
    pub fn name(&self) -> &str {
        &self.path
    }

    /// Returns a handle that tracks read progress.
    pub fn progress(&self) -> Progress {
        self.progress.clone()
    }

    /// Returns what the positions of rows count: `line` or `row`.
    pub fn position_unit(&self) -> &'static str {
        if self.decoder.counts_lines() { "line" } else { "row" }
    }

    /// Describes what the reader has guessed or left out since the last call.
    pub fn take_notices(&mut self) -> Vec<String> {
        let mut notices = self.decoder.notices();
        notices.retain(|notice| !self.given_notices.contains(notice));
        self.given_notices.extend_from_slice(&notices);
        notices.iter().map(|notice| format!("{}: {notice}", self.path)).collect()
    }

    fn gather(&mut self) -> Draft {
        let mut draft = Draft::default();
        let mut step = Step::More;
        while step == Step::More && draft.row_count() < self.rows_max && draft.bytes < CHUNK_BYTES {
            step = self.decoder.gather(&mut draft).unwrap_or_else(|failure| {
                self.failure = Some(failure);
                Step::End
            });
        }
        self.is_over = step == Step::End;
        draft
    }

    fn finish(&mut self, mut draft: Draft) -> Result<Chunk, FileError> {
        let rows = self.decoder.finish(&mut draft)?;
        draft.bad_rows.sort_by_key(|bad| bad.position);
        if !self.keep_going {
            if let Some(bad) = draft.bad_rows.first() {
                let before = draft.positions.partition_point(|&position| position < bad.position);
                return Err(self.refusal(bad, (self.row_count + before + 1) as u64));
            }
            if let Some(failure) = self.failure.take() {
                return Err(failure);
            }
        }
        self.row_count += draft.row_count();
        Ok(Chunk { rows, positions: draft.positions, bad_rows: draft.bad_rows })
    }

    fn refusal(&self, bad: &BadRow, row: u64) -> FileError {
        let column = bad.column.as_ref().map(|name| format!(", column \"{name}\""));
        let line = (bad.position != row).then(|| format!(" (line {})", bad.position));
        let (column, line) = (column.unwrap_or_default(), line.unwrap_or_default());
        FileError::invalid(&self.path, format!("row {row}{column}: {}{line}", bad.reason))
    }
}

impl Iterator for Chunks {
    type Item = Result<Chunk, FileError>;

    fn next(&mut self) -> Option<Self::Item> {
        let draft = if self.is_over { Draft::default() } else { self.gather() };
        if draft.row_count() == 0 {
            return self.failure.take().map(Err);
        }
        let chunk = self.finish(draft);
        if chunk.is_err() {
            (self.is_over, self.failure) = (true, None);
        }
        Some(chunk)
    }
}
