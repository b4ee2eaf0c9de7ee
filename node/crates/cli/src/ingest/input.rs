//! Reads the input files as one sequence of rows, and sets their bad rows aside.

use alluvium_core::schema::StreamSchema;
use alluvium_formats::files::{Chunk, ChunkRows, Chunks};
use alluvium_formats::rows::{self, BadRow};
use arrow::record_batch::RecordBatch;

use super::files::Files;
use super::json_rows;
use crate::error::CliError;

/// The length at which the text of a bad row is cut, so that its dead letter fits a request.
const BAD_ROW_BYTES_MAX: usize = 3 << 20;

/// A source of record batches of arbitrary sizes.
pub trait RowSource {
    /// Returns the next rows, or `None` at the end.
    fn next(&mut self) -> Result<Option<RecordBatch>, CliError>;

    /// Returns the columns of `batch` by which a rerun recognizes its input. They have log types.
    fn compared(&self, batch: &RecordBatch) -> RecordBatch {
        batch.clone()
    }
}

/// Bad rows of one file.
#[derive(Debug)]
pub struct BadRows {
    /// The name of the file.
    pub file: String,
    /// The rows, in the file's order.
    pub rows: Vec<BadRow>,
}

/// The concatenated good rows of the input files.
#[derive(Debug)]
pub struct Input {
    files: Files,
    schema: StreamSchema,
    /// The names of the files opened so far, with the number of rows before each.
    opened: Vec<(u64, String)>,
    current: Option<Chunks>,
    rows: u64,
    /// Total size of the files that have been read completely.
    done_bytes: u64,
    bad_rows: Vec<BadRows>,
    notices: Vec<String>,
}

impl Input {
    /// Returns an input that reads `files` in order.
    pub fn new(files: Files, schema: StreamSchema) -> Input {
        Input {
            files,
            schema,
            opened: Vec::new(),
            current: None,
            rows: 0,
            done_bytes: 0,
            bad_rows: Vec::new(),
            notices: Vec::new(),
        }
    }

    /// Returns the total size of the files, or `None` if one of them is a pipe.
    pub fn bytes_total(&self) -> Option<u64> {
        self.files.bytes_total()
    }

    /// Returns the number of file bytes read so far, before decompression.
    pub fn bytes_read(&self) -> u64 {
        let current = self.current.as_ref().map_or(0, |chunks| chunks.progress().read_bytes());
        let read = self.done_bytes + current;
        // Random-access formats read some bytes twice.
        self.bytes_total().map_or(read, |total| read.min(total))
    }

    /// Returns the bad rows that were read since the last call.
    pub fn take_bad_rows(&mut self) -> Vec<BadRows> {
        std::mem::take(&mut self.bad_rows)
    }

    /// Returns what the readers have guessed or left out since the last call.
    pub fn take_notices(&mut self) -> Vec<String> {
        std::mem::take(&mut self.notices)
    }

    /// Describes the input rows `[first, end)` by file name and 1-based row number.
    pub fn describe_rows(&self, first: u64, end: u64) -> String {
        let (file, before) = self.file_of(first);
        let (last_file, last_before) = self.file_of(end.saturating_sub(1).max(first));
        if before == last_before {
            return format!("{file}, rows {} to {}", first - before + 1, end - before);
        }
        format!("{file}, row {}, to {last_file}, row {}", first - before + 1, end - last_before)
    }

    /// Returns the file that holds `row`, and the number of rows before that file.
    fn file_of(&self, row: u64) -> (&str, u64) {
        let holding = self.opened.iter().rev().find(|(before, _)| *before <= row);
        holding.map_or(("the input", 0), |(before, name)| (name, *before))
    }

    fn open_next(&mut self) -> Result<bool, CliError> {
        if self.opened.len() == self.files.count() {
            return Ok(false);
        }
        let chunks = self.files.open(self.opened.len(), &self.schema)?;
        self.opened.push((self.rows, chunks.name().to_owned()));
        self.current = Some(chunks);
        Ok(true)
    }

    fn close(&mut self) {
        let Some(chunks) = self.current.take() else { return };
        let progress = chunks.progress();
        self.done_bytes += progress.total_bytes().unwrap_or(progress.read_bytes());
    }

    /// Returns the good rows of a chunk, and keeps its bad rows.
    fn split(&mut self, file: String, mut chunk: Chunk) -> RecordBatch {
        self.rows += chunk.positions.len() as u64;
        let batch = match chunk.rows {
            ChunkRows::Json(lines) => json_rows::to_batch(&lines),
            // The node finds bad rows too, where a generated column fails.
            ChunkRows::Batch(batch) if self.schema.input().dead_letters.is_some() => {
                rows::with_positions(batch, &file, chunk.positions)
            }
            ChunkRows::Batch(batch) => batch,
        };
        for bad in &mut chunk.bad_rows {
            bad.row.truncate(bad.row.floor_char_boundary(BAD_ROW_BYTES_MAX));
        }
        if !chunk.bad_rows.is_empty() {
            self.bad_rows.push(BadRows { file, rows: chunk.bad_rows });
        }
        batch
    }
}

impl RowSource for Input {
    fn next(&mut self) -> Result<Option<RecordBatch>, CliError> {
        loop {
            if let Some(chunks) = &mut self.current {
                let chunk = chunks.next();
                self.notices.extend(chunks.take_notices());
                if let Some(chunk) = chunk {
                    let file = chunks.name().to_owned();
                    return Ok(Some(self.split(file, chunk?)));
                }
                self.close();
            }
            if !self.open_next()? {
                return Ok(None);
            }
        }
    }

    /// Leaves out the positions and the columns that the stream lacks.
    fn compared(&self, batch: &RecordBatch) -> RecordBatch {
        if json_rows::is_json(batch) {
            return batch.clone();
        }
        let columns = self.schema.columns().iter();
        let known = columns.filter_map(|column| batch.schema_ref().column_with_name(&column.name));
        let indices: Vec<usize> = known.map(|(index, _)| index).collect();
        batch.project(&indices).expect("the indices are those of the batch")
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use alluvium_core::schema::{Column, ColumnType};
    use alluvium_formats::files::ReadOptions;
    use arrow::array::AsArray;
    use arrow::datatypes::Int64Type;

    use super::*;

    fn schema() -> StreamSchema {
        let column = |name: &str, column_type| Column::new(name, column_type, true);
        StreamSchema::new(vec![column("n", ColumnType::BigInt), column("t", ColumnType::Text)])
            .unwrap()
    }

    fn input(paths: &[PathBuf]) -> Input {
        Input::new(Files::new(paths, ReadOptions::default()).unwrap(), schema())
    }

    fn numbers(input: &mut Input) -> Result<Vec<i64>, CliError> {
        let mut numbers = Vec::new();
        while let Some(batch) = input.next()? {
            numbers.extend_from_slice(batch.column(0).as_primitive::<Int64Type>().values());
        }
        Ok(numbers)
    }

    #[test]
    fn files_of_different_formats_are_concatenated() {
        let dir = tempfile::tempdir().unwrap();
        let (first, second) = (dir.path().join("a.ndjson"), dir.path().join("b.csv"));
        std::fs::write(&first, "{\"n\":1,\"t\":\"x\"}\n{\"t\":\"y\",\"n\":2}\n").unwrap();
        std::fs::write(&second, "t,n\nz,3\n").unwrap();
        let mut input = input(&[first.clone(), second.clone()]);
        assert_eq!(input.bytes_total(), Some(32 + 8));
        assert_eq!(numbers(&mut input).unwrap(), [1, 2, 3]);
        assert_eq!(input.bytes_read(), 40);
        assert_eq!(input.describe_rows(0, 2), format!("{}, rows 1 to 2", first.display()));
        assert_eq!(input.describe_rows(2, 3), format!("{}, rows 1 to 1", second.display()));
        let across = format!("{}, row 2, to {}, row 1", first.display(), second.display());
        assert_eq!(input.describe_rows(1, 3), across);
    }

    #[test]
    fn a_bad_row_is_named_with_its_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.ndjson");
        std::fs::write(&path, "{\"n\":1}\n{\"n\":\"many\"}\n").unwrap();
        let mut input = input(std::slice::from_ref(&path));
        let message = numbers(&mut input).unwrap_err().to_string();
        assert!(message.starts_with(&path.display().to_string()), "{message}");
        assert!(message.contains("row ") && message.contains("column \"n\""), "{message}");
    }
}
