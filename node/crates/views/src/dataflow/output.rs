//! The result of a dataflow, stored in sort order so that a read visits only the rows it returns.

use std::collections::BinaryHeap;
use std::ops::{Bound, ControlFlow};

use arrow::array::{ArrayRef, RecordBatch, new_null_array};
use arrow::compute::SortOptions;
use arrow::datatypes::{DataType, SchemaRef};
use arrow::error::ArrowError;

use super::changes::Changes;
use super::codec::{KeyCodec, RowCodec, SortKey};
use super::context::StepError;
use super::state::{Copies, Space, StorageError, Stored, after, prefix_of};

/// The node under which the result is stored. A graph has fewer nodes than this.
pub(super) const OUTPUT_NODE: u16 = u16::MAX;
pub(super) const ROWS_PART: u16 = 0;
pub(super) const QUARANTINE_PART: u16 = 1;
pub(super) const INDEX_PART: u16 = 2;
pub(super) const LOG_PART: u16 = 16;

/// The rows in the first batch of a read. It is small, because many reads want only a few.
const FIRST_BATCH_ROWS: usize = 32;
const BATCH_ROWS_MAX: usize = 8_192;
const BATCH_BYTES_MAX: usize = 4 << 20;

/// The rows of a result in one order.
#[derive(Debug)]
pub struct Output {
    pub(super) codec: RowCodec,
    /// The part of each key before the row.
    pub(super) prefix: Vec<u8>,
    /// True if rows are only added and have no order, so some may be in a [log](super::ResultLog).
    pub may_log: bool,
}

/// A range of the stored rows.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyRange {
    /// The first key.
    pub start: Vec<u8>,
    /// The key after the last.
    pub end: Vec<u8>,
    /// The number of leading rows that do not belong to the range.
    pub skipped: i64,
}

impl KeyRange {
    /// Returns true if a key lies in one of some sorted ranges.
    pub(super) fn any_has(ranges: &[KeyRange], key: &[u8]) -> bool {
        let index = ranges.partition_point(|range| *range.end <= *key);
        ranges.get(index).is_some_and(|range| *range.start <= *key)
    }
}

impl Output {
    /// Stores rows sorted by `order`, and then by their other columns.
    ///
    /// # Errors
    /// Fails if a column has a type that cannot be stored.
    pub fn new(schema: &SchemaRef, order: &[SortKey]) -> Result<Output, ArrowError> {
        Output::below(prefix_of(OUTPUT_NODE, ROWS_PART), schema, order)
    }

    /// Stores the rows of the [mirror](super::Operator::Mirror) at a node.
    ///
    /// # Errors
    /// See [`Output::new`].
    pub fn of_mirror(node: u16, schema: &SchemaRef) -> Result<Output, ArrowError> {
        Output::below(prefix_of(node, 0), schema, &[])
    }

    pub(super) fn below(
        prefix: Vec<u8>,
        schema: &SchemaRef,
        order: &[SortKey],
    ) -> Result<Output, ArrowError> {
        Ok(Output { codec: RowCodec::new(schema, order)?, prefix, may_log: false })
    }

    /// Returns the columns of the result.
    #[must_use]
    pub fn schema(&self) -> &SchemaRef {
        &self.codec.schema
    }

    /// Returns the columns by which the rows are sorted: all but the added ones of a table.
    #[must_use]
    pub fn order(&self) -> &[SortKey] {
        let KeyCodec { keys, tail, .. } = &self.codec.all;
        &keys[..keys.len() - tail.width()]
    }

    /// Returns the codec of the first `width` columns of the order.
    pub(super) fn leading(&self, width: usize) -> Result<KeyCodec, ArrowError> {
        KeyCodec::new(self.schema(), self.order()[..width].to_vec())
    }

    pub(super) fn key(&self, row: &[u8]) -> Vec<u8> {
        [&self.prefix[..], row].concat()
    }

    /// Returns the index, the type and the order of each column, as they are encoded.
    pub fn encoded_columns(&self) -> impl Iterator<Item = (usize, &DataType, SortOptions)> {
        self.codec.columns()
    }

    /// Returns the range of the rows whose leading columns have this encoding.
    #[must_use]
    pub fn starting_with(&self, columns: &[u8]) -> KeyRange {
        let start = self.key(columns);
        let end = after(&start).expect("the prefix has a byte below 0xff");
        KeyRange { start, end, skipped: 0 }
    }

    /// Returns the range of all rows.
    #[must_use]
    pub fn all(&self) -> KeyRange {
        self.starting_with(&[])
    }

    /// Returns the range of each distinct key, in order. `keys` has one array for each of some
    /// leading columns of [`Output::order`].
    ///
    /// # Errors
    /// Fails if a value does not have the type of its column.
    pub fn ranges_of(&self, keys: &[ArrayRef]) -> Result<Vec<KeyRange>, ArrowError> {
        let encoded = self.leading(keys.len())?.encode_columns(keys)?;
        let rows = 0..keys.first().map_or(1, |values| values.len());
        let mut ranges: Vec<_> = rows.map(|row| self.starting_with(encoded.get(row))).collect();
        ranges.sort_unstable();
        ranges.dedup();
        Ok(ranges)
    }

    /// Returns the rows that have the values `equal` in their leading columns, and in the next one
    /// a value within the bounds, which excludes null. Each array has one value.
    ///
    /// # Errors
    /// Fails if a value does not have the type of its column.
    pub fn between(
        &self,
        equal: &[ArrayRef],
        lower: Bound<ArrayRef>,
        upper: Bound<ArrayRef>,
    ) -> Result<KeyRange, ArrowError> {
        // The rows that begin with `equal`, and then with the value if there is one.
        let range_of = |value: Option<ArrayRef>| {
            let key = [equal, value.as_slice()].concat();
            Ok::<_, ArrowError>(self.ranges_of(&key)?.swap_remove(0))
        };
        let (column, options) = self.order()[equal.len()];
        let nulls = range_of(Some(new_null_array(self.schema().field(column).data_type(), 1)))?;

        // A descending column stores the upper bound first. An open end stops short of the nulls.
        let (first, last) = if options.descending { (upper, lower) } else { (lower, upper) };
        let start = match first {
            Bound::Included(value) => range_of(Some(value))?.start,
            Bound::Excluded(value) => range_of(Some(value))?.end,
            Bound::Unbounded if options.nulls_first => nulls.end,
            Bound::Unbounded => range_of(None)?.start,
        };
        let end = match last {
            Bound::Included(value) => range_of(Some(value))?.end,
            Bound::Excluded(value) => range_of(Some(value))?.start,
            Bound::Unbounded if options.nulls_first => range_of(None)?.end,
            Bound::Unbounded => nulls.start,
        };
        Ok(KeyRange { start, end, skipped: 0 })
    }

    /// Visits each copy of the rows in a range, encoded.
    fn visit<B>(
        &self,
        stored: &dyn Stored,
        range: &KeyRange,
        mut visit: impl FnMut(&[u8]) -> ControlFlow<B>,
    ) -> Result<ControlFlow<B>, StorageError> {
        let mut flow = ControlFlow::Continue(());
        stored.scan(&range.start, Some(&range.end), &mut |key, value| {
            // Only copies of the first row are skipped, and another shard may have that.
            let skipped = if key == range.start { range.skipped } else { 0 };
            let mut copies = skipped..Copies::decode(value).count;
            flow = copies.try_for_each(|_| visit(&key[self.prefix.len()..]));
            if flow.is_break() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(flow)
    }

    /// Passes the rows of a range to `emit` in order, and then any logged ones, until that breaks.
    /// The state must not change meanwhile.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn read(
        &self,
        stored: &dyn Stored,
        range: &KeyRange,
        emit: &mut dyn FnMut(RecordBatch) -> ControlFlow<()>,
    ) -> Result<(), StepError> {
        let mut rows = Vec::new();
        let mut rows_max = FIRST_BATCH_ROWS;
        let mut bytes = 0;
        let omitted_bytes = self.codec.all.tail.omitted_bytes_max();
        let mut flush = |rows: Vec<Vec<u8>>| match self.codec.decode(rows.iter().map(Vec::as_slice))
        {
            Ok(batch) => emit(batch).map_break(Ok),
            Err(error) => ControlFlow::Break(Err(error)),
        };
        let mut add = |row: &[u8]| {
            rows.push(row.to_vec());
            bytes += row.len() + omitted_bytes;
            if rows.len() < rows_max && bytes < BATCH_BYTES_MAX {
                return ControlFlow::Continue(());
            }
            // The batch is full. A reader that goes on gets a larger one next, up to the maximum.
            rows_max = (4 * rows_max).min(BATCH_ROWS_MAX);
            bytes = 0;
            flush(std::mem::take(&mut rows))
        };
        let mut flow = self.visit(stored, range, &mut add)?;
        if flow.is_continue() {
            flow = self.visit_logged(stored, std::slice::from_ref(range), add)?;
        }
        if flow.is_continue() && !rows.is_empty() {
            flow = flush(rows);
        }
        Ok(flow.break_value().unwrap_or(Ok(()))?)
    }

    /// Returns the first `limit` rows of some sorted ranges. The state must not change meanwhile.
    ///
    /// # Errors
    /// Fails if the state cannot be read, or with [`StepError::TooLarge`] beyond `bytes_max`.
    pub fn collect(
        &self,
        stored: &dyn Stored,
        ranges: &[KeyRange],
        limits: (usize, usize),
    ) -> Result<RecordBatch, StepError> {
        let rows = self.first_stored(stored, ranges, limits)?;
        Ok(self.codec.decode(rows.iter().map(Vec::as_slice))?)
    }

    /// Like [`Output::collect`], but leaves each row encoded, with all [`Output::encoded_columns`].
    ///
    /// # Errors
    /// See [`Output::collect`].
    pub fn collect_encoded(
        &self,
        stored: &dyn Stored,
        ranges: &[KeyRange],
        limits: (usize, usize),
    ) -> Result<Vec<Vec<u8>>, StepError> {
        let rows = self.first_stored(stored, ranges, limits)?;
        let tail = &self.codec.all.tail;
        if tail.width() == 0 {
            return Ok(rows);
        }
        Ok(rows.iter().map(|row| tail.complete(row)).collect::<Result<_, _>>()?)
    }

    fn first_stored(
        &self,
        stored: &dyn Stored,
        ranges: &[KeyRange],
        (limit, bytes_max): (usize, usize),
    ) -> Result<Vec<Vec<u8>>, StepError> {
        let mut rows = Vec::new();
        let mut bytes = 0;
        for range in ranges {
            let flow = self.visit(stored, range, |row| {
                if rows.len() == limit || bytes_max < bytes {
                    return ControlFlow::Break(());
                }
                rows.push(row.to_vec());
                bytes += row.len();
                ControlFlow::Continue(())
            })?;
            if flow.is_break() {
                break;
            }
        }

        // A logged row displaces the last one if it sorts before that.
        if self.may_log && bytes <= bytes_max {
            let mut first = BinaryHeap::from(rows);
            let _ended_early = self.visit_logged(stored, ranges, |row| {
                first.push(row.to_vec());
                bytes += row.len();
                if limit < first.len() {
                    bytes -= first.pop().map_or(0, |last| last.len());
                }
                if bytes_max < bytes { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })?;
            rows = first.into_sorted_vec();
        }
        if bytes_max < bytes {
            return Err(StepError::TooLarge);
        }
        Ok(rows)
    }

    /// Returns, in stored order, the first `limit` of those rows that lie in one of some sorted
    /// ranges.
    ///
    /// # Errors
    /// Fails if the rows have other columns than the result.
    pub fn within(
        &self,
        rows: &RecordBatch,
        ranges: &[KeyRange],
        limit: usize,
    ) -> Result<RecordBatch, ArrowError> {
        let encoded = self.codec.all.encode(rows)?;
        let mut found = Vec::from_iter((0..rows.num_rows()).map(|row| encoded.get(row)));
        found.retain(|row| KeyRange::any_has(ranges, &self.key(row)));
        found.sort_unstable();
        self.codec.decode(found.into_iter().take(limit))
    }

    /// Returns how many leading rows of two sorted batches do not sort after the last row of
    /// either. That includes all rows of one batch. Columns beyond those of the result are ignored.
    ///
    /// # Errors
    /// Fails if the rows do not begin with the columns of the result.
    pub fn overlap(&self, batches: [&RecordBatch; 2]) -> Result<[usize; 2], ArrowError> {
        let mut counts = batches.map(RecordBatch::num_rows);
        if counts.contains(&0) {
            return Ok(counts);
        }
        let keys = [self.codec.all.encode(batches[0])?, self.codec.all.encode(batches[1])?];
        let lasts = [0, 1].map(|side| keys[side].get(counts[side] - 1));
        let ahead = usize::from(lasts[0] < lasts[1]);
        let within = |row: &usize| keys[ahead].get(*row) <= lasts[1 - ahead];
        counts[ahead] = (0..counts[ahead]).take_while(within).count();
        Ok(counts)
    }

    /// Returns the sum of some changes, with each row once.
    ///
    /// # Errors
    /// Fails if the rows have other columns than the result.
    pub fn net(&self, parts: Vec<Changes>) -> Result<Changes, ArrowError> {
        Ok(self.codec.consolidate(&Changes::concat(self.schema(), parts)?)?.changes)
    }

    /// Stores changes, and returns them with each row once.
    pub(super) fn apply(
        &self,
        changes: &Changes,
        space: &mut Space<'_>,
    ) -> Result<Changes, StepError> {
        let sorted = self.codec.consolidate(changes)?;
        let entries = sorted.changes.weights.iter().enumerate();
        let entries = entries.map(|(row, count)| (sorted.bytes(row), Copies::of(*count)));
        space.add(entries.collect())?;
        Ok(sorted.changes)
    }
}

/// Returns up to `limit` reasons for which rows are quarantined, each with its number of rows.
///
/// # Errors
/// Fails if the state cannot be read.
pub fn quarantine(stored: &dyn Stored, limit: usize) -> Result<Vec<(String, i64)>, StorageError> {
    let mut reasons = Vec::new();
    Space::new(stored, OUTPUT_NODE, QUARANTINE_PART).scan(&[], &mut |reason, value| {
        // A negative count is of rows that an earlier release counted in other words.
        let count = Copies::decode(value).count;
        if 0 < count {
            reasons.push((String::from_utf8_lossy(reason).into_owned(), count));
        }
        if reasons.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    Ok(reasons)
}
