//! Collects the bad rows of one batch with their positions and texts.

use arrow::array::RecordBatch;

use crate::rows::bad_row::{is_positions, positions_of};
use crate::rows::{BadRow, Datum, InvalidRows, to_json};

/// The maximum size of the bad rows of one batch, with their reasons.
const BAD_BYTES_MAX: usize = 64 << 20;

/// The rows as they were sent.
pub(super) enum Sent<'a> {
    Rows(Vec<Row<'a>>),
    Batch(RecordBatch),
}

/// One row that names its own columns.
#[derive(Clone, Copy)]
pub(super) enum Row<'a> {
    /// The text of a JSON object.
    Text(&'a [u8]),
    Typed(&'a Datum),
}

/// The bad rows found so far.
pub(super) struct Rejects<'a> {
    sent: Sent<'a>,
    keeps_going: bool,
    rows: Vec<BadRow>,
    byte_count: usize,
}

impl<'a> Rejects<'a> {
    pub fn new(sent: Sent<'a>, keeps_going: bool) -> Rejects<'a> {
        Rejects { sent, keeps_going, rows: Vec::new(), byte_count: 0 }
    }

    /// Sets row number `index` of the input aside, or returns the error that refuses the batch.
    pub fn add(&mut self, index: usize, error: InvalidRows) -> Result<(), InvalidRows> {
        if !self.keeps_going {
            return Err(error);
        }
        let row = BadRow::new(self.position(index), &error, self.text(index));
        self.byte_count += row.byte_count();
        if BAD_BYTES_MAX < self.byte_count {
            return Err(InvalidRows::malformed(format!(
                "the bad rows of the batch and their reasons take more than {} MiB; send smaller \
                 batches or correct the rows ({error})",
                BAD_BYTES_MAX >> 20
            )));
        }
        self.rows.push(row);
        Ok(())
    }

    /// Returns the bad rows in the order of their positions, and the source if the input names one.
    pub fn finish(mut self) -> (Vec<BadRow>, Option<String>) {
        self.rows.sort_by_key(|row| row.position);
        let source = self.positions().map(|(source, _)| source.to_owned());
        (self.rows, source)
    }

    fn positions(&self) -> Option<(&str, &[u64])> {
        match &self.sent {
            Sent::Rows(_) => None,
            Sent::Batch(batch) => positions_of(batch),
        }
    }

    fn position(&self, index: usize) -> u64 {
        self.positions().map_or(index as u64 + 1, |(_, positions)| positions[index])
    }

    fn text(&self, index: usize) -> String {
        match &self.sent {
            Sent::Rows(rows) => match rows[index] {
                Row::Text(text) => String::from_utf8_lossy(text).into_owned(),
                Row::Typed(record) => record.to_string(),
            },
            Sent::Batch(batch) => {
                let mut row = batch.slice(index, 1);
                if let Some(at) = batch.schema_ref().fields().iter().position(|it| is_positions(it))
                {
                    row.remove_column(at);
                }
                String::from_utf8_lossy(&to_json(&row)).into_owned()
            }
        }
    }
}
