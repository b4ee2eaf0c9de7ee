//! The tail: a partition's unsealed events, held in memory as Arrow batches.
//!
//! A [`Tail`] is immutable, and the [`TailBuilder`] produces the next version. An append takes
//! roughly constant time, because settled batches, which are no longer concatenated, are grouped
//! into chunks that all later versions share. Small batches are concatenated sixteen at a time, so
//! a row is copied about three times before it reaches a batch large enough for efficient scans.
//! Appending 20,000 single events per second costs a few percent of a core.

use std::fmt;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use alluvium_core::ids::{Offset, PartitionNumber};
use alluvium_core::time::Time;
use alluvium_formats::columns::{offsets, with_hidden};
use alluvium_formats::layout::{Layout, LayoutError, version_of};
use arrow::array::{Array, ArrayRef, AsArray, BinaryViewArray, RecordBatch, StringViewArray};
use arrow::compute::concat_batches;
use arrow::datatypes::{DataType, TimestampMicrosecondType};

use crate::segment::EncodedRows;

/// A batch with this many rows is settled. This is the batch size of scans.
const SETTLED_ROWS: usize = 4_096;

/// A batch of this size is settled, regardless of its row count.
const SETTLED_BYTES: u64 = 1 << 20;

/// The number of batches of one size class that are concatenated into one of the next class.
const FAN_IN: usize = 16;

/// Batches with at least this many rows accumulate until their concatenation is settled. Sixteen of
/// them would fall just short and need another copy.
const LAST_CLASS_ROWS: usize = 64;

/// Batches per shared chunk. Publishing a tail copies fewer pointers than this, plus one per chunk
/// whenever a chunk fills up.
const CHUNK_BATCHES: usize = 16;

/// The events of a range of offsets, in the segment schema of one version of their stream.
pub struct TailBatch {
    /// The first offset of the range. In a mirror, some offsets have no row.
    pub first: Offset,
    end: Offset,
    /// The append time of the oldest row.
    pub appended_at: Time,
    /// The rows. If they were logged as row groups, the first reader decodes them.
    rows: OnceLock<RecordBatch>,
    encoded: Option<EncodedRows>,
    /// The same rows in the scan schema of the first reader that needs them, with its version.
    scan: OnceLock<(u32, RecordBatch)>,
    /// Memory used by the rows, or reserved for decoding them.
    pub bytes: u64,
    /// Individual columns converted to their scan types, computed on demand and indexed by column.
    scan_columns: OnceLock<Box<[OnceLock<ArrayRef>]>>,
}

/// An immutable list of contiguous batches in offset order.
#[derive(Clone, Default)]
pub struct Tail {
    chunks: Arc<Vec<Chunk>>,
    open: Arc<[Arc<TailBatch>]>,
}

/// The size class of a batch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    Tiny,
    Small,
    Last,
    Settled,
}

type Chunk = Arc<[Arc<TailBatch>]>;

/// Builds successive versions of a tail. Owned by the appender.
#[derive(Default)]
pub(crate) struct TailBuilder {
    chunks: Arc<Vec<Chunk>>,
    /// Batches that are not in a chunk yet. The first `settled` of them are final.
    open: Vec<Arc<TailBatch>>,
    settled: usize,
    bytes: u64,
}

impl TailBatch {
    /// Wraps rows that are in the segment schema.
    #[must_use]
    pub fn new(first: Offset, appended_at: Time, rows: RecordBatch) -> TailBatch {
        TailBatch::covering(first..first.advance(rows.num_rows() as u64), appended_at, rows)
    }

    /// Like [`TailBatch::new`], for rows that may leave gaps in a range.
    pub(crate) fn covering(
        range: Range<Offset>,
        appended_at: Time,
        rows: RecordBatch,
    ) -> TailBatch {
        let Range { start: first, end } = range;
        let bytes = rows_bytes(&rows);
        let (scan, scan_columns) = (OnceLock::new(), OnceLock::new());
        let (rows, encoded) = (rows.into(), None);
        TailBatch { first, end, appended_at, rows, encoded, scan, bytes, scan_columns }
    }

    /// Wraps rows that were logged as row groups.
    pub(crate) fn of_encoded(first: Offset, appended_at: Time, rows: EncodedRows) -> TailBatch {
        let end = first.advance(rows.row_count());
        let bytes = rows.memory_bytes() + rows.row_count() * 2 * size_of::<i64>() as u64;
        let (encoded, (rows, scan, scan_columns)) = (Some(rows), Default::default());
        TailBatch { first, end, appended_at, rows, encoded, scan, bytes, scan_columns }
    }

    /// Returns the rows.
    #[must_use]
    pub fn rows(&self) -> &RecordBatch {
        self.rows.get_or_init(|| {
            let encoded = self.encoded.as_ref().expect("a batch has rows in one of two forms");
            with_hidden(&encoded.decode(), self.first, self.appended_at)
        })
    }

    /// Returns the row groups, if the rows were logged as such.
    pub(crate) fn encoded(&self) -> Option<&EncodedRows> {
        self.encoded.as_ref()
    }

    pub(crate) fn row_count(&self) -> usize {
        self.encoded().map_or_else(|| self.rows().num_rows(), |rows| rows.row_count() as usize)
    }

    fn version(&self) -> u32 {
        self.encoded().map_or_else(|| version_of(self.rows().schema_ref()), EncodedRows::version)
    }

    /// Returns the highest value of a timestamp column.
    pub(crate) fn newest(&self, column: &str) -> Option<Time> {
        let times = match self.encoded() {
            Some(encoded) => encoded.statistics(column)?.max.as_ref()?,
            None => self.rows().column_by_name(column)?,
        };
        arrow::compute::max(times.as_primitive_opt::<TimestampMicrosecondType>()?).map(Time)
    }

    /// Returns the offset after the range.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.end
    }

    /// Returns true if some offset of the range has no row.
    pub(crate) fn has_gaps(&self) -> bool {
        self.end.since(self.first) != self.row_count() as u64
    }

    /// Returns the rows in the scan schema of `layout`. The conversion is usually cached.
    pub fn to_scan(
        &self,
        layout: &Layout,
        partition: PartitionNumber,
    ) -> Result<RecordBatch, LayoutError> {
        if let Some((_, rows)) = self.scan.get().filter(|(version, _)| *version == layout.version())
        {
            return Ok(rows.clone());
        }
        let rows = layout.to_scan(self.rows(), partition)?;
        self.scan.get_or_init(|| (layout.version(), rows.clone()));
        Ok(rows)
    }

    /// Returns the rows in `[start, end)` without copying them.
    pub(crate) fn slice(&self, start: Offset, end: Offset) -> Option<RecordBatch> {
        let (start, end) = (self.first.max(start), self.end().min(end));
        if end <= start {
            return None;
        }
        if self.has_gaps() {
            return Some(offsets::within(self.rows(), start..end));
        }
        let skipped = usize::try_from(start.since(self.first)).expect("inside the batch");
        let kept = usize::try_from(end.since(start)).expect("inside the batch");
        Some(self.rows().slice(skipped, kept))
    }

    /// Returns a slice of the column at `index` in its scan type. The conversion is usually cached
    /// for all readers.
    pub(crate) fn scan_column(&self, index: usize, skipped: usize, row_count: usize) -> ArrayRef {
        let column = self.rows().column(index);
        if scan_type(column.data_type()) == *column.data_type() {
            return column.slice(skipped, row_count);
        }
        // A frequent reader needs only a few new rows at the end of a concatenated batch, so
        // convert just those.
        if row_count < self.row_count() / 2 {
            return to_view(&column.slice(skipped, row_count));
        }
        let columns = self
            .scan_columns
            .get_or_init(|| (0..self.rows().num_columns()).map(|_| OnceLock::new()).collect());
        columns[index].get_or_init(|| to_view(column)).slice(skipped, row_count)
    }

    fn is_settled(&self) -> bool {
        self.encoded.is_some() || settles(self.row_count(), self.bytes)
    }

    /// Returns the size class.
    fn class(&self) -> Class {
        if self.is_settled() {
            return Class::Settled;
        }
        match self.row_count() {
            ..FAN_IN => Class::Tiny,
            FAN_IN..LAST_CLASS_ROWS => Class::Small,
            LAST_CLASS_ROWS.. => Class::Last,
        }
    }
}

impl Tail {
    /// Iterates over the batches in offset order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Arc<TailBatch>> + Clone {
        self.chunks.iter().flat_map(|chunk| chunk.iter()).chain(self.open.iter())
    }

    /// Returns the number of batches.
    #[must_use]
    pub fn len(&self) -> usize {
        self.chunks.len() * CHUNK_BATCHES + self.open.len()
    }

    /// True if the tail has no batches.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty() && self.open.is_empty()
    }
}

impl TailBuilder {
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn push(&mut self, batch: TailBatch) {
        self.bytes += batch.bytes;
        self.settle_before(&batch);
        let class = batch.class();
        // First concatenate any trailing smaller batches. Once a larger batch follows them, their
        // own run cannot grow.
        let buried = self.run(|before| before.class() < class);
        self.concat_last(buried);
        self.open.push(Arc::new(batch));
        self.compact();
        self.settle();
    }

    pub(crate) fn tail(&self) -> Tail {
        Tail { chunks: Arc::clone(&self.chunks), open: self.open.as_slice().into() }
    }

    /// Returns a copy without the events before `start`.
    pub(crate) fn after(&self, start: Offset) -> TailBuilder {
        let mut kept = TailBuilder::default();
        for batch in self.tail().iter() {
            if batch.end() <= start {
                continue;
            }
            let batch = if batch.first < start {
                let rows = batch.slice(start, batch.end()).expect("it ends after the start");
                Arc::new(TailBatch::covering(start..batch.end, batch.appended_at, rows))
            } else {
                Arc::clone(batch)
            };
            kept.bytes += batch.bytes;
            kept.settle_before(&batch);
            kept.open.push(batch);
            kept.settle();
        }
        kept
    }

    /// Settles all batches if `next` has another schema version, since they cannot be concatenated
    /// with it.
    fn settle_before(&mut self, next: &TailBatch) {
        if self.open.last().is_some_and(|last| last.version() != next.version()) {
            self.settled = self.open.len();
        }
    }

    /// Counts the trailing unsettled batches that match a predicate.
    fn run(&self, matches: impl Fn(&TailBatch) -> bool) -> usize {
        self.open[self.settled..].iter().rev().take_while(|batch| matches(batch)).count()
    }

    /// Concatenates the trailing batches while there are enough for the class of the last one.
    /// Smaller batches between them count too, or appends of mixed sizes would never form a run.
    fn compact(&mut self) {
        while let Some(last) = self.open.last() {
            let class = last.class();
            let count = self.run(|before| before.class() <= class);
            let run = &self.open[self.open.len() - count..];
            let rows = run.iter().map(|batch| batch.row_count()).sum();
            let is_enough = settles(rows, run.iter().map(|batch| batch.bytes).sum());
            let is_due = match class {
                Class::Tiny | Class::Small => is_enough || FAN_IN <= count,
                Class::Last => is_enough,
                Class::Settled => false,
            };
            if !is_due || !self.concat_last(count) {
                return;
            }
        }
    }

    /// Concatenates the last `count` batches. Returns true if that reduced their number.
    fn concat_last(&mut self, count: usize) -> bool {
        if count < 2 {
            return false;
        }
        let at = self.open.len() - count;
        let parts = &self.open[at..];
        let schema = parts[0].rows().schema();
        // Concatenation fails only for columns over 2 GiB, and batches that large are settled. If
        // it fails anyway, the batches stay separate.
        let Ok(rows) = concat_batches(&schema, parts.iter().map(|part| part.rows())) else {
            return false;
        };
        let appended_at = parts.iter().map(|part| part.appended_at).min().unwrap_or_default();
        let merged = TailBatch::covering(parts[0].first..parts[count - 1].end, appended_at, rows);
        self.bytes = self.bytes - parts.iter().map(|part| part.bytes).sum::<u64>() + merged.bytes;
        self.open.truncate(at);
        self.open.push(Arc::new(merged));
        true
    }

    /// Settles all batches if the last one is settled, and moves full chunks to the shared list.
    fn settle(&mut self) {
        if self.open.last().is_some_and(|last| last.is_settled()) {
            self.settled = self.open.len();
        }
        while CHUNK_BATCHES <= self.settled {
            let chunk: Chunk = self.open.drain(..CHUNK_BATCHES).collect();
            Arc::make_mut(&mut self.chunks).push(chunk);
            self.settled -= CHUNK_BATCHES;
        }
    }
}

fn settles(rows: usize, bytes: u64) -> bool {
    SETTLED_ROWS <= rows || SETTLED_BYTES <= bytes
}

/// Returns the type that scans use for a segment column: view types for strings and binaries.
pub(crate) fn scan_type(data_type: &DataType) -> DataType {
    match data_type {
        DataType::Utf8 => DataType::Utf8View,
        DataType::Binary => DataType::BinaryView,
        other => other.clone(),
    }
}

fn to_view(column: &ArrayRef) -> ArrayRef {
    match column.data_type() {
        DataType::Utf8 => Arc::new(StringViewArray::from(column.as_string::<i32>())),
        DataType::Binary => Arc::new(BinaryViewArray::from(column.as_binary::<i32>())),
        _other => Arc::clone(column),
    }
}

/// Returns the memory used by the rows. A slice of a larger buffer counts only its own range.
fn rows_bytes(rows: &RecordBatch) -> u64 {
    rows.columns().iter().map(column_bytes).sum()
}

fn column_bytes(column: &ArrayRef) -> u64 {
    let rows = column.len();
    let nulls = if column.nulls().is_some() { rows.div_ceil(8) } else { 0 };
    // This runs on every append, so the common types have a fast path.
    let values = match column.data_type() {
        DataType::Utf8 => text_bytes(column.as_string::<i32>().value_offsets()),
        DataType::Binary => text_bytes(column.as_binary::<i32>().value_offsets()),
        other => match other.primitive_width() {
            Some(width) => width * rows,
            None => match column.to_data().get_slice_memory_size() {
                Ok(bytes) => return bytes as u64,
                Err(_) => column.get_array_memory_size(),
            },
        },
    };
    (values + nulls) as u64
}

fn text_bytes(offsets: &[i32]) -> usize {
    let text = offsets.last().zip(offsets.first()).map_or(0, |(last, first)| last - first);
    size_of_val(offsets) + usize::try_from(text).unwrap_or(0)
}

impl fmt::Debug for TailBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TailBatch[{}..{})", self.first, self.end())
    }
}

impl fmt::Debug for Tail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use arrow::array::Int64Array;
    use arrow::datatypes::{Field, Int64Type, Schema};
    use proptest::prelude::*;

    use super::*;

    fn batch(first: u64, rows: u64) -> TailBatch {
        let schema = Arc::new(Schema::new(vec![Field::new("n", DataType::Int64, false)]));
        let column = Int64Array::from_iter_values((first..first + rows).map(|n| n as i64));
        let rows = RecordBatch::try_new(schema, vec![Arc::new(column)]).unwrap();
        TailBatch::new(Offset(first), Time(first as i64), rows)
    }

    fn numbers(tail: &Tail) -> Vec<i64> {
        let column = |batch: &Arc<TailBatch>| {
            batch.rows().column(0).as_primitive::<Int64Type>().values().to_vec()
        };
        tail.iter().flat_map(column).collect()
    }

    #[test]
    fn single_events_end_in_large_batches() {
        let mut builder = TailBuilder::default();
        let mut most_open = 0;
        for n in 0..300_000 {
            builder.push(batch(n, 1));
            most_open = most_open.max(builder.open.len());
        }
        let tail = builder.tail();
        // Less than a chunk of settled batches, and fewer than sixteen of each smaller class.
        assert!(most_open < CHUNK_BATCHES + 3 * FAN_IN, "{most_open} open batches");
        // The unsettled batches are the base-16 digits of the unsettled row count: 992 is 3, 14, 0.
        assert_eq!(tail.len(), 300_000 / 4_096 + 3 + 14);
        assert!(numbers(&tail).into_iter().eq(0..300_000));
    }

    /// Groups of concurrent writes have such sizes. Each append and each read walks the batches.
    #[test]
    fn appends_of_mixed_sizes_end_in_large_batches() {
        let patterns: [&[u64]; 5] =
            [&[1, 16], &[1, 100], &[3, 3, 9, 1, 2, 7, 4], &[20, 70, 5], &[1, 1, 1, 16, 1, 64, 300]];
        for sizes in patterns {
            let mut builder = TailBuilder::default();
            let mut end = 0;
            for size in sizes.iter().cycle().take(20_000) {
                builder.push(batch(end, *size));
                end += size;
            }
            let tail = builder.tail();
            // Each batch of the last class may follow a smaller one.
            let unsettled_max = 2 * SETTLED_ROWS / LAST_CLASS_ROWS + 2 * FAN_IN;
            let count_max = end as usize / SETTLED_ROWS + unsettled_max;
            assert!(tail.len() <= count_max, "{} batches of {sizes:?}", tail.len());
            assert!(numbers(&tail).into_iter().eq(0..end as i64));
        }
    }

    /// Copies must be small, because appends to all partitions wait for them.
    #[test]
    fn concatenation_stops_at_the_settled_size() {
        for size in [15, 63, 166, 250, 2_500, 4_095] {
            let mut builder = TailBuilder::default();
            (0..100_000 / size).for_each(|index| builder.push(batch(index * size, size)));
            let most = builder.tail().iter().map(|batch| batch.row_count()).max().unwrap();
            assert!((SETTLED_ROWS..2 * SETTLED_ROWS).contains(&most), "{most} rows of {size}");
        }
    }

    proptest! {
        #[test]
        fn rows_stay_dense_and_bytes_add_up(
            sizes in prop::collection::vec(
                prop_oneof![1_u64..4, 1_u64..40, 1_u64..600, 4_000_u64..6_000], 1..200),
            start: prop::sample::Index,
        ) {
            let mut builder = TailBuilder::default();
            let mut end = 0;
            for size in sizes {
                builder.push(batch(end, size));
                end += size;
            }
            prop_assert!(numbers(&builder.tail()).into_iter().eq(0..end as i64));
            let start = start.index(end as usize + 1) as u64;
            let kept = builder.after(Offset(start));
            prop_assert!(numbers(&kept.tail()).into_iter().eq(start as i64..end as i64));
            for (builder, name) in [(&builder, "all"), (&kept, "kept")] {
                let bytes: u64 = builder.tail().iter().map(|batch| batch.bytes).sum();
                prop_assert_eq!(bytes, builder.bytes(), "{}", name);
                prop_assert_eq!(builder.tail().iter().count(), builder.tail().len());
            }
        }
    }
}
