//! The result of a dataflow, which is stored in sort order so that a read costs what it returns.

use std::ops::ControlFlow;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;

use super::changes::Changes;
use super::codec::{KeyCodec, RowCodec, SortKey};
use super::context::StepError;
use super::state::{Copies, PREFIX_BYTES, Space, StorageError, Stored, after, prefix_of};

/// The node under which the result is stored. A graph has fewer nodes than this.
pub(super) const OUTPUT_NODE: u16 = u16::MAX;
pub(super) const ROWS_PART: u16 = 0;
pub(super) const QUARANTINE_PART: u16 = 1;

/// The rows in the first batch of a read. It is small, because many reads want only a few.
const FIRST_BATCH_ROWS: usize = 32;
const BATCH_ROWS_MAX: usize = 8_192;
const BATCH_BYTES_MAX: usize = 4 << 20;

/// The stored form of a result.
#[derive(Debug)]
pub struct Output {
    rows: RowCodec,
}

/// A range of the stored rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRange {
    start: Vec<u8>,
    end: Option<Vec<u8>>,
}

impl Output {
    /// Stores rows sorted by `order`, and then by their other columns.
    ///
    /// # Errors
    /// Fails if a column has a type that cannot be stored.
    pub fn new(schema: &SchemaRef, order: &[SortKey]) -> Result<Output, ArrowError> {
        Ok(Output { rows: RowCodec::new(schema, order)? })
    }

    /// Returns the columns of the result.
    #[must_use]
    pub fn schema(&self) -> &SchemaRef {
        &self.rows.schema
    }

    /// Returns all columns, in the order by which the rows are sorted.
    #[must_use]
    pub fn order(&self) -> &[SortKey] {
        &self.rows.all.keys
    }

    /// Returns the rows from `first` up to and including `last`. Both have one value for each of
    /// some leading columns of [`Output::order`].
    ///
    /// # Errors
    /// Fails if a value does not have the type of its column.
    pub fn range(&self, first: &[ArrayRef], last: &[ArrayRef]) -> Result<KeyRange, ArrowError> {
        let key = |values: &[ArrayRef]| {
            let codec = KeyCodec::new(self.schema(), self.order()[..values.len()].to_vec())?;
            let encoded = codec.encode_columns(values)?;
            Ok::<_, ArrowError>([&prefix_of(OUTPUT_NODE, ROWS_PART), encoded.get(0)].concat())
        };
        Ok(KeyRange { start: key(first)?, end: after(&key(last)?) })
    }

    /// Passes the rows of a range to `emit` in order, until that breaks. The rows are those of the
    /// moment before the first call.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn read(
        &self,
        stored: &dyn Stored,
        range: &KeyRange,
        emit: &mut dyn FnMut(RecordBatch) -> ControlFlow<()>,
    ) -> Result<(), StepError> {
        let (mut rows, mut rows_max, mut bytes) = (Vec::new(), FIRST_BATCH_ROWS, 0);
        let mut flush = |rows: Vec<Vec<u8>>| match self.rows.decode(rows.iter().map(Vec::as_slice))
        {
            Ok(batch) => emit(batch).map_break(Ok),
            Err(error) => ControlFlow::Break(Err(error)),
        };
        let mut flow = ControlFlow::Continue(());
        stored.scan(&range.start, range.end.as_deref(), &mut |key, value| {
            flow = (0..Copies::decode(value).count).try_for_each(|_| {
                rows.push(key[PREFIX_BYTES..].to_vec());
                bytes += key.len();
                if rows.len() < rows_max && bytes < BATCH_BYTES_MAX {
                    return ControlFlow::Continue(());
                }
                (rows_max, bytes) = ((4 * rows_max).min(BATCH_ROWS_MAX), 0);
                flush(std::mem::take(&mut rows))
            });
            if flow.is_break() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        if flow.is_continue() && !rows.is_empty() {
            flow = flush(rows);
        }
        Ok(flow.break_value().unwrap_or(Ok(()))?)
    }

    pub(super) fn apply(&self, changes: &Changes, space: &mut Space<'_>) -> Result<(), StepError> {
        let sorted = self.rows.consolidate(changes)?;
        let entries = sorted.changes.weights.iter().enumerate();
        let entries = entries
            .map(|(row, count)| (sorted.bytes(row).into(), Copies { count: *count, note: 0 }));
        space.add(entries.collect())?;
        Ok(())
    }
}

/// Returns up to `limit` reasons for which rows are quarantined, each with its number of rows.
///
/// # Errors
/// Fails if the state cannot be read.
pub fn quarantine(stored: &dyn Stored, limit: usize) -> Result<Vec<(String, i64)>, StorageError> {
    let mut reasons = Vec::new();
    Space::new(stored, OUTPUT_NODE, QUARANTINE_PART).scan(&[], &mut |reason, value| {
        reasons.push((String::from_utf8_lossy(reason).into_owned(), Copies::decode(value).count));
        if reasons.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    Ok(reasons)
}
