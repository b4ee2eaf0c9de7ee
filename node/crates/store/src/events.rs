//! Reads a partition's events in offset order, as input for views.
//!
//! Backfill and live reads use the same call: the reader reads segments while it is behind, and the
//! tail once it has caught up. Seals and merges may run concurrently. The reader finishes an open
//! file, then looks up the next offset in the current segment list.
//!
//! Invariants: the ranges of batches are contiguous, regardless of seals and merges between calls;
//! every block of a file is verified as it is read.

use std::fmt;
use std::sync::Arc;

use alluvium_core::ids::Offset;
use alluvium_core::schema::HIDDEN_COLUMNS;
use alluvium_formats::columns::offsets;
use alluvium_formats::layout::{Layout, LayoutError};
use arrow::array::{ArrayRef, Int32Array, Int64Array, RecordBatch, RecordBatchOptions};
use arrow::compute::concat_batches;
use arrow::datatypes::{Field, FieldRef, Schema, SchemaRef};
use parquet::arrow::ProjectionMask;
use parquet::arrow::arrow_reader::{
    ArrowReaderMetadata, ArrowReaderOptions, ParquetRecordBatchReader,
    ParquetRecordBatchReaderBuilder,
};
use parquet::errors::ParquetError;
use parquet::file::metadata::ParquetMetaData;
use parquet::file::statistics::Statistics;

use crate::error::StoreError;
use crate::partition_log::{PartitionLog, PartitionView};
use crate::segment::encode::OFFSET;
use crate::segment::{Segment, schema};
use crate::tail::{TailBatch, scan_type};

const PARTITION: &str = HIDDEN_COLUMNS[0];

/// Rows read from a file at a time, chosen so that a fold's intermediate columns fit into the CPU
/// caches.
const BATCH_ROWS: usize = 8_192;

/// Tail batches are concatenated until they reach this many rows. A fold's fixed cost per batch
/// equals that of a few hundred events.
const GATHERED_ROWS: usize = 1_024;

/// The events of a range of offsets in one partition.
#[derive(Clone, Debug)]
pub struct EventBatch {
    /// The first offset of the range.
    pub first: Offset,
    /// The offset after the range.
    pub end: Offset,
    /// The requested columns.
    pub rows: RecordBatch,
    /// The offset of each row, if the range may have gaps.
    offsets: Option<Int64Array>,
}

impl EventBatch {
    /// Wraps events with consecutive offsets.
    #[must_use]
    pub fn new(first: Offset, rows: RecordBatch) -> EventBatch {
        EventBatch { first, end: first.advance(rows.num_rows() as u64), rows, offsets: None }
    }

    /// Returns the runs of consecutive events, each with its first offset. The last one ends with
    /// the range, and may be empty.
    #[must_use]
    pub fn runs(&self) -> Vec<(Offset, RecordBatch)> {
        let Some(offsets) = &self.offsets else { return vec![(self.first, self.rows.clone())] };
        let mut runs = Vec::new();
        let mut row = 0;
        for run in offsets.values().chunk_by(|one, next| one + 1 == *next) {
            runs.push((Offset(run[0].cast_unsigned()), self.rows.slice(row, run.len())));
            row += run.len();
        }
        runs.push((self.end, self.rows.slice(0, 0)));
        runs
    }
}

/// A cursor that reads selected columns of a partition from segments and then from the tail.
pub struct EventReader {
    log: Arc<PartitionLog>,
    layout: Arc<Layout>,
    columns: SchemaRef,
    sources: Vec<Source>,

    next: Offset,
    open: Option<OpenSegment>,
}

/// The source of an output column.
#[derive(Clone, Copy, Debug)]
enum Source {
    /// The partition number.
    Partition,
    /// The event's offset, which is read only where there are gaps.
    Offset,
    /// The column at this index of the segment schema.
    Stored(usize),
}

struct OpenSegment {
    segment: Arc<Segment>,
    reader: ParquetRecordBatchReader,
    /// The columns that `reader` returns, and the file's version.
    found: SchemaRef,
    /// Rows that were decoded but not yet returned, starting at the reader's next offset.
    rest: Option<RecordBatch>,
}

impl EventReader {
    /// Creates a reader that starts at `next`. `columns` is a subset of the scan schema, in any
    /// order. Fields that are [bound](Layout::bind) may have been renamed since.
    ///
    /// # Errors
    /// [`StoreError::Rows`] if the partition lacks one of the columns.
    pub fn new(
        log: Arc<PartitionLog>,
        columns: SchemaRef,
        next: Offset,
    ) -> Result<EventReader, StoreError> {
        let layout = log.layout();
        let mut sources = Vec::with_capacity(columns.fields().len());
        for field in columns.fields() {
            let name = field.name();
            sources.push(match layout.index_of(field) {
                _ if name == PARTITION => Source::Partition,
                _ if name == OFFSET => Source::Offset,
                Some(index) => Source::Stored(index),
                None => {
                    let reason = format!("there is no column \"{name}\"");
                    let group = log.group();
                    return Err(StoreError::Rows { group, action: "read the events", reason });
                }
            });
        }
        Ok(EventReader { log, layout, columns, sources, next, open: None })
    }

    /// Returns the offset of the next event.
    #[must_use]
    pub fn offset(&self) -> Offset {
        self.next
    }

    /// Returns up to `rows_max` events, or `None` if the reader has caught up. Blocks on
    /// file I/O.
    ///
    /// # Errors
    /// [`StoreError::Gone`] if retention has deleted the next event, [`StoreError::Corrupt`] if a
    /// file is corrupt. The call can be retried.
    pub fn next(&mut self, rows_max: usize) -> Result<Option<EventBatch>, StoreError> {
        self.next_before(Offset(u64::MAX), rows_max)
    }

    /// Like [`EventReader::next`], but stops at `limit`.
    ///
    /// # Errors
    /// As for [`EventReader::next`].
    pub fn next_before(
        &mut self,
        limit: Offset,
        rows_max: usize,
    ) -> Result<Option<EventBatch>, StoreError> {
        let view = self.log.view();
        if self.next < view.start {
            return Err(StoreError::Gone { group: self.log.group(), start: view.start });
        }
        if view.end.min(limit) <= self.next {
            return Ok(None);
        }
        let rows_max =
            rows_max.clamp(1, usize::try_from(limit.since(self.next)).unwrap_or(usize::MAX));

        // Take the segment reader out, so that it is not reused after an error.
        let mut open = self.open.take().filter(|open| self.next < open.segment.end);
        if open.is_none() && self.next < view.sealed_end {
            open = Some(self.open_segment(&view)?);
        }
        let events = match open {
            Some(open) if open.segment.gap_count != 0 => self.sparse_rows(open, limit, rows_max)?,
            Some(open) => EventBatch::new(self.next, self.sealed_rows(open, rows_max)?),
            None => self.tail_rows(&view, limit, rows_max)?,
        };
        self.next = events.end;
        Ok(Some(events))
    }

    /// Reads from a segment that has gaps.
    fn sparse_rows(
        &mut self,
        mut open: OpenSegment,
        limit: Offset,
        rows_max: usize,
    ) -> Result<EventBatch, StoreError> {
        let limit = limit.min(open.segment.end);
        let rows = loop {
            let Some(rows) = open.rest.take().map(Ok).or_else(|| open.reader.next()) else {
                let none = RecordBatch::new_empty(Arc::clone(&self.columns));
                let offsets = Some(Int64Array::new_null(0));
                return Ok(EventBatch { first: self.next, end: limit, rows: none, offsets });
            };
            let rows = rows.map_err(|error| open.segment.corrupt(&error.to_string()))?;
            let rows = offsets::within(&rows, self.next..open.segment.end);
            if rows.num_rows() != 0 {
                break rows;
            }
        };
        let last = offsets::of(&rows).value(rows.num_rows() - 1).cast_unsigned();
        let events = self.leading(&open.found, &rows, limit.min(Offset(last + 1)), rows_max)?;
        open.rest = Some(rows);
        self.open = (events.end < open.segment.end).then_some(open);
        Ok(events)
    }

    /// Returns the next events among `stored`, which has all those before `limit`.
    fn leading(
        &self,
        found: &Schema,
        stored: &RecordBatch,
        limit: Offset,
        rows_max: usize,
    ) -> Result<EventBatch, StoreError> {
        let stored = offsets::within(stored, self.next..limit);
        let count = stored.num_rows().min(rows_max);
        let all = offsets::of(&stored);
        let end = all.values().get(count).map_or(limit, |next| Offset(next.cast_unsigned()));
        let offsets = all.slice(0, count);
        let column = |index| stored.column(index).slice(0, count);
        let rows = self.shape(found, column, || offsets.clone(), count);
        let rows = rows.map_err(|error| self.log.rows_error(error.to_string()))?;
        Ok(EventBatch { first: self.next, end, rows, offsets: Some(offsets) })
    }

    fn sealed_rows(
        &mut self,
        mut open: OpenSegment,
        rows_max: usize,
    ) -> Result<RecordBatch, StoreError> {
        let rows = match open.rest.take() {
            Some(rest) => rest,
            None => open.read()?,
        };
        let left = usize::try_from(open.segment.end.since(self.next)).unwrap_or(usize::MAX);
        if left < rows.num_rows() {
            return Err(open.segment.corrupt("it has more rows than the manifest records"));
        }
        let taken = rows.num_rows().min(rows_max);
        if taken < rows.num_rows() {
            open.rest = Some(rows.slice(taken, rows.num_rows() - taken));
        }
        let shaped = self.shape(
            &open.found,
            |index| rows.column(index).slice(0, taken),
            || consecutive(self.next, taken),
            taken,
        );
        let shaped = shaped.map_err(|error| match error {
            LayoutError::Arrow(error) => open.segment.corrupt(&error.to_string()),
            outdated => self.log.rows_error(outdated.to_string()),
        })?;
        // An idle reader must not keep a file that has been replaced.
        self.open = (taken < left).then_some(open);
        Ok(shaped)
    }

    fn open_segment(&self, view: &PartitionView) -> Result<OpenSegment, StoreError> {
        let index = view.segments.partition_point(|segment| segment.end <= self.next);
        let found = view.segments.get(index).filter(|segment| segment.first <= self.next);
        let segment = Arc::clone(found.ok_or_else(|| {
            let reason = format!("no segment holds offset {}", self.next);
            StoreError::Rows { group: self.log.group(), action: "read the events", reason }
        })?);

        let mut file = segment.open()?;
        let skipped = usize::try_from(self.next.since(segment.first)).unwrap_or(usize::MAX);
        let footer = segment.metadata(&mut file)?;
        let all = schema::of_file(&footer, &self.layout)
            .map_err(|error| segment.corrupt(&error.to_string()))?;
        let has_gaps = segment.gap_count != 0;
        let is_read = |name: &str| self.reads(name) || has_gaps && name == OFFSET;
        let roots: Vec<usize> =
            (0..all.fields().len()).filter(|&root| is_read(all.field(root).name())).collect();
        let found = Arc::new(all.project(&roots).expect("the roots are columns of the file"));
        let options = ArrowReaderOptions::new().with_schema(self.read_schema(&all));
        let reader = ArrowReaderMetadata::try_new(footer, options)
            .map_err(|error| error.to_string())
            .and_then(|metadata| {
                let parquet = metadata.metadata();
                let (groups, skipped) = if has_gaps {
                    (row_groups_from(parquet, &segment, self.next)?, 0)
                } else {
                    check_offsets(parquet, &segment)?;
                    row_groups(parquet, skipped)
                };

                let mask = ProjectionMask::roots(metadata.parquet_schema(), roots);
                ParquetRecordBatchReaderBuilder::new_with_metadata(file, metadata)
                    .with_projection(mask)
                    .with_row_groups(groups)
                    .with_offset(skipped)
                    .with_batch_size(BATCH_ROWS)
                    .build()
                    .map_err(|error: ParquetError| error.to_string())
            })
            .map_err(|reason| segment.corrupt(&reason))?;
        Ok(OpenSegment { segment, reader, found, rest: None })
    }

    /// True if the column with this stored name is among the requested ones.
    fn reads(&self, stored_name: &str) -> bool {
        let is_it = |index: usize| self.layout.segment().field(index).name() == stored_name;
        self.sources.iter().any(|source| matches!(*source, Source::Stored(index) if is_it(index)))
    }

    /// Returns a file's schema with string and binary columns as view types, so that the reader
    /// references dictionary values instead of copying them. Intervals are stored as text, and stay
    /// so.
    fn read_schema(&self, file: &Schema) -> SchemaRef {
        let field = |stored: &FieldRef| match self.layout.segment().field_with_name(stored.name()) {
            Ok(field) if field.data_type() == stored.data_type() => {
                Arc::new(Field::clone(stored).with_data_type(scan_type(stored.data_type())))
            }
            _ => Arc::clone(stored),
        };
        let fields: Vec<FieldRef> = file.fields().iter().map(field).collect();
        Arc::new(Schema::new_with_metadata(fields, file.metadata().clone()))
    }

    fn tail_rows(
        &self,
        view: &PartitionView,
        limit: Offset,
        rows_max: usize,
    ) -> Result<EventBatch, StoreError> {
        // Search backwards, since a reader that has caught up is near the end.
        let behind = view.tail.iter().rev().take_while(|batch| self.next < batch.end()).count();
        let batches = view.tail.iter().skip(view.tail.len() - behind);
        let mut gathered = Vec::new();
        let mut row_count = 0;
        for batch in batches {
            if batch.has_gaps() && gathered.is_empty() {
                let limit = limit.min(batch.end());
                return self.leading(batch.rows().schema_ref(), batch.rows(), limit, rows_max);
            }
            if batch.has_gaps() || GATHERED_ROWS.min(rows_max) <= row_count {
                break;
            }
            let start = self.next.advance(row_count as u64);
            let rows = self
                .tail_batch(batch, start, rows_max - row_count)
                .map_err(|error| self.log.rows_error(error.to_string()))?;
            row_count += rows.num_rows();
            gathered.push(rows);
        }
        if gathered.len() == 1 {
            return Ok(EventBatch::new(self.next, gathered.remove(0)));
        }
        concat_batches(&self.columns, &gathered)
            .map(|rows| EventBatch::new(self.next, rows))
            .map_err(|error| self.log.rows_error(error.to_string()))
    }

    fn tail_batch(
        &self,
        batch: &TailBatch,
        start: Offset,
        rows_max: usize,
    ) -> Result<RecordBatch, LayoutError> {
        let skipped = usize::try_from(start.since(batch.first)).expect("it is inside the batch");
        let row_count = (batch.row_count() - skipped).min(rows_max);
        let column = |index| batch.scan_column(index, skipped, row_count);
        self.shape(batch.rows().schema_ref(), column, || consecutive(start, row_count), row_count)
    }

    /// Builds the requested columns. `stored` returns a column of events that have the schema
    /// `found`.
    fn shape(
        &self,
        found: &Schema,
        stored: impl Fn(usize) -> ArrayRef,
        offsets: impl Fn() -> Int64Array,
        row_count: usize,
    ) -> Result<RecordBatch, LayoutError> {
        let mut columns = Vec::with_capacity(self.sources.len());
        for (source, field) in self.sources.iter().zip(self.columns.fields()) {
            let column: ArrayRef = match *source {
                Source::Partition => {
                    let number = i32::try_from(self.log.number().0);
                    let number = number.expect("a stream has few partitions");
                    Arc::new(Int32Array::from_value(number, row_count))
                }
                Source::Offset => Arc::new(offsets()),
                Source::Stored(index) => {
                    let values = self.layout.locate(index, found)?.map(&stored);
                    self.layout.values(index, values.as_ref(), row_count, field.data_type())?
                }
            };
            columns.push(column);
        }
        let options = RecordBatchOptions::new().with_row_count(Some(row_count));
        Ok(RecordBatch::try_new_with_options(Arc::clone(&self.columns), columns, &options)?)
    }
}

impl OpenSegment {
    fn read(&mut self) -> Result<RecordBatch, StoreError> {
        match self.reader.next() {
            Some(Ok(rows)) if 0 < rows.num_rows() => Ok(rows),
            Some(Err(error)) => Err(self.segment.corrupt(&error.to_string())),
            Some(Ok(_)) | None => {
                Err(self.segment.corrupt("it has fewer rows than the manifest records"))
            }
        }
    }
}

fn consecutive(first: Offset, count: usize) -> Int64Array {
    let first = i64::try_from(first.0).expect("no partition holds 2^63 events");
    Int64Array::from_iter_values((first..).take(count))
}

fn offset_leaf(parquet: &ParquetMetaData) -> Result<usize, &'static str> {
    let leaves = parquet.file_metadata().schema_descr().columns();
    leaves.iter().position(|leaf| leaf.path().parts() == [OFFSET]).ok_or("it has no offsets")
}

/// Returns the row groups of a segment with gaps that may have events from `next` on.
fn row_groups_from(
    parquet: &ParquetMetaData,
    segment: &Segment,
    next: Offset,
) -> Result<Vec<usize>, &'static str> {
    if parquet.file_metadata().num_rows().cast_unsigned() != segment.event_count() {
        return Err("its number of rows is not that in the manifest");
    }
    let leaf = offset_leaf(parquet)?;
    let is_earlier = |index: &usize| match parquet.row_group(*index).column(leaf).statistics() {
        Some(Statistics::Int64(found)) => {
            found.max_opt().is_some_and(|max| max.cast_unsigned() < next.0)
        }
        _ => false,
    };
    Ok((0..parquet.num_row_groups()).skip_while(is_earlier).collect())
}

/// Checks the footer against the manifest: there must be one row per event, and each row group must
/// have the expected first and last offset. Contiguity in between was checked when the file was
/// written, and the checksum shows that the file is unchanged.
fn check_offsets(parquet: &ParquetMetaData, segment: &Segment) -> Result<(), String> {
    let leaf = offset_leaf(parquet)?;
    let mut next = segment.first;
    for group in parquet.row_groups() {
        let row_count = u64::try_from(group.num_rows()).map_err(|error| error.to_string())?;
        let end = next.advance(row_count);
        if let Some(Statistics::Int64(found)) = group.column(leaf).statistics()
            && let (Some(&min), Some(&max)) = (found.min_opt(), found.max_opt())
        {
            let expected = (u64::try_from(min), u64::try_from(max).map(|max| max + 1));
            if expected != (Ok(next.0), Ok(end.0)) {
                return Err(format!("found offsets {min} to {max}, expected {next}..{end}"));
            }
        }
        next = end;
    }
    if next != segment.end {
        return Err(format!("it ends at {next}, not at {}", segment.end));
    }
    Ok(())
}

/// Returns the row groups that remain after skipping `skipped` rows, and the number of rows to skip
/// in the first of them.
fn row_groups(parquet: &ParquetMetaData, mut skipped: usize) -> (Vec<usize>, usize) {
    let mut first = 0;
    for group in parquet.row_groups() {
        let row_count = usize::try_from(group.num_rows()).unwrap_or(0);
        if skipped < row_count {
            break;
        }
        skipped -= row_count;
        first += 1;
    }
    ((first..parquet.num_row_groups()).collect(), skipped)
}

impl fmt::Debug for EventReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EventReader")
            .field("group", &self.log.group())
            .field("next", &self.next)
            .finish_non_exhaustive()
    }
}
