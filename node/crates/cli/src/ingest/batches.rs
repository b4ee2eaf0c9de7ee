//! Splits the input into batches deterministically.

use std::collections::VecDeque;

use alluvium_client::Rows;
use alluvium_client::appender::WINDOW_BATCHES;
use alluvium_formats::rows::{self, Checksum};
use arrow::record_batch::RecordBatch;
use bytes::Bytes;

use super::input::{Input, RowSource};
use super::json_rows;
use crate::error::CliError;

// With more batches in flight, a partition could no longer deduplicate all retries.
const _: () = assert!(WINDOW_BATCHES <= alluvium_core::partition::RECENT_BATCHES_MAX);

/// Reading stops when the buffered rows have the size of this many batches.
const BUFFERED_BATCHES_MAX: usize = 8;

/// An encoded batch.
#[derive(Debug)]
pub struct EncodedBatch {
    /// An Arrow IPC stream, or JSON objects.
    pub rows: Bytes,
    /// Number of events.
    pub event_count: u64,
    is_json: bool,
}

impl EncodedBatch {
    /// Returns the rows for an append.
    pub fn into_rows(self) -> Rows {
        if self.is_json { Rows::Json(self.rows) } else { Rows::ArrowIpc(self.rows) }
    }
}

/// Splits the rows of a source into batches. A batch also ends where the columns change.
#[derive(Debug)]
pub struct Batches<S = Input> {
    source: S,
    batch_rows: u64,
    batch_bytes_max: usize,
    /// Rows that have been read but not yet batched.
    read: VecDeque<RecordBatch>,
    /// Number of rows before the next batch.
    position: u64,
    /// Checksum of the rows before `position`, if a later run may compare it.
    checksum: Option<Checksum>,
    /// The required end of the next batch, if some partitions already hold that batch.
    next_end: Option<u64>,
    /// The batch size of an earlier run, and the number of further batches that must use it.
    earlier: Option<(u64, usize)>,
}

impl<S: RowSource> Batches<S> {
    /// Creates batches of `batch_rows` rows, or fewer if the rows are large or the input ends.
    /// The checksum takes a third of the time, so it is optional.
    pub fn new(source: S, batch_rows: u64, has_checksum: bool) -> Batches<S> {
        Batches {
            source,
            batch_rows,
            batch_bytes_max: alluvium_client::producer::BATCH_BYTES_MAX,
            read: VecDeque::new(),
            position: 0,
            checksum: has_checksum.then(Checksum::default),
            next_end: None,
            earlier: None,
        }
    }

    /// Returns the row source.
    pub fn input(&self) -> &S {
        &self.source
    }

    /// Returns the row source, to take what it has set aside.
    pub fn input_mut(&mut self) -> &mut S {
        &mut self.source
    }

    /// Returns the number of rows up to the end of the last batch.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Returns the checksum of the rows up to the end of the last batch.
    pub fn checksum(&self) -> Option<u64> {
        self.checksum.as_ref().map(Checksum::value)
    }

    /// Skips `rows` rows and returns the number skipped, which is smaller only if the input ends.
    pub fn skip(&mut self, rows: u64) -> Result<u64, CliError> {
        let begin = self.position;
        while self.skip_towards(begin + rows)? {}
        Ok(self.position - begin)
    }

    /// Skips rows before `position`, with at most one read from the source. Returns false if there
    /// is nothing more to skip.
    pub fn skip_towards(&mut self, position: u64) -> Result<bool, CliError> {
        if self.position == position || self.read.is_empty() && !self.read_towards(1)? {
            return Ok(false);
        }
        let count = self.available().min(position - self.position);
        if count != 0 {
            let passed = self.take(count);
            self.pass(&passed);
        }
        Ok(self.position < position)
    }

    /// Reads from the source once, if the next batch needs more rows. Returns true if it has read.
    pub fn read_ahead(&mut self) -> Result<bool, CliError> {
        self.read_towards(self.batch_rows)
    }

    /// Makes the next batch end at `position`, because some partitions hold that batch from an
    /// earlier run. If this run would end it at another row, the earlier run used a different
    /// `--batch-rows`, and its size is used for all batches that it may have had in flight.
    pub fn end_next_at(&mut self, position: u64) {
        if self.position < position {
            self.next_end = Some(position);
        }
    }

    /// Returns the next batch, or `None` at the end of the input.
    pub fn next_batch(&mut self) -> Result<Option<EncodedBatch>, CliError> {
        if let Some(end) = self.next_end.take() {
            return self.next_ending_at(end).map(Some);
        }
        let wanted = match self.earlier.take() {
            Some((rows, left)) => {
                self.earlier = (1 < left).then_some((rows, left - 1));
                rows
            }
            None => self.batch_rows,
        };
        if !self.read_up_to(wanted)? {
            return Ok(None);
        }
        let (batch, rows) = self.take_fitting(wanted);
        Ok(Some(self.advance(&batch, rows)))
    }

    fn next_ending_at(&mut self, end: u64) -> Result<EncodedBatch, CliError> {
        let wanted = end - self.position;
        self.read_up_to(wanted.max(self.batch_rows))?;
        if self.available() < wanted {
            return Err(CliError::Failed(format!(
                "the input ends at row {}, but an earlier run of this producer sent rows up to \
                 {end}: the input differs from that of the earlier run",
                self.position + self.available()
            )));
        }
        let (own, rows) = self.take_fitting(self.batch_rows);
        if row_count(&own) == wanted {
            return Ok(self.advance(&own, rows));
        }
        self.put_back(own);
        self.earlier = Some((wanted, WINDOW_BATCHES - 1));
        let batch = self.take(wanted);
        let rows = encode(&batch);
        Ok(self.advance(&batch, rows))
    }

    fn advance(&mut self, batch: &RecordBatch, rows: Bytes) -> EncodedBatch {
        self.pass(batch);
        EncodedBatch { rows, event_count: row_count(batch), is_json: json_rows::is_json(batch) }
    }

    fn pass(&mut self, rows: &RecordBatch) {
        self.position += row_count(rows);
        if let Some(checksum) = &mut self.checksum {
            checksum.add(&self.source.compared(rows));
        }
    }

    /// Takes up to `wanted` buffered rows and halves the batch until it fits the size limit, so the
    /// boundary depends only on the data. A single oversized row is a batch of its own.
    fn take_fitting(&mut self, wanted: u64) -> (RecordBatch, Bytes) {
        let mut batch = self.take(wanted.min(self.available()));
        let mut encoded = encode(&batch);
        // Reading may have stopped at the buffer's limit, at a row that depends on the sizes of the
        // reads. Halving must not start from there.
        let is_large = self.batch_bytes_max * BUFFERED_BATCHES_MAX / 2 < encoded.len();
        let mut kept = if is_large { wanted } else { row_count(&batch) };
        while self.batch_bytes_max < encoded.len() && 1 < row_count(&batch) {
            kept = kept.div_ceil(2);
            if kept < row_count(&batch) {
                self.put_back(batch.slice(to_usize(kept), to_usize(row_count(&batch) - kept)));
                batch = batch.slice(0, to_usize(kept));
                encoded = encode(&batch);
            }
        }
        (batch, encoded)
    }

    /// Reads until a batch of `rows` rows can be cut. Returns false if no rows remain.
    fn read_up_to(&mut self, rows: u64) -> Result<bool, CliError> {
        while self.read_towards(rows)? {}
        Ok(!self.read.is_empty())
    }

    /// Reads once, unless the buffer holds `rows` rows, a change of columns or too many bytes, or
    /// the input has ended. Returns true if it has read.
    fn read_towards(&mut self, rows: u64) -> Result<bool, CliError> {
        let available = self.available();
        let bytes = || self.read.iter().map(rows::own_bytes).sum::<usize>();
        if rows <= available
            || available < self.read.iter().map(row_count).sum()
            || self.batch_bytes_max * BUFFERED_BATCHES_MAX < bytes()
        {
            return Ok(false);
        }
        let Some(batch) = self.source.next()? else { return Ok(false) };
        if batch.num_rows() != 0 {
            self.read.push_back(batch);
        }
        Ok(true)
    }

    /// Returns the number of buffered rows before the columns change.
    fn available(&self) -> u64 {
        let schema = self.read.front().map(RecordBatch::schema_ref);
        let alike = self.read.iter().take_while(|batch| Some(batch.schema_ref()) == schema);
        alike.map(row_count).sum()
    }

    /// Removes exactly `rows` rows from the buffer, which must hold that many.
    fn take(&mut self, rows: u64) -> RecordBatch {
        let mut taken = Vec::new();
        let mut left = rows;
        while left != 0 {
            let batch = self.read.pop_front().expect("the caller counted the rows");
            let count = row_count(&batch);
            if left < count {
                self.read.push_front(batch.slice(to_usize(left), to_usize(count - left)));
                taken.push(batch.slice(0, to_usize(left)));
                left = 0;
            } else {
                left -= count;
                taken.push(batch);
            }
        }
        let schema = taken.first().expect("at least one row is requested").schema();
        rows::concat(&schema, &taken)
    }

    fn put_back(&mut self, batch: RecordBatch) {
        self.read.push_front(batch);
    }
}

fn encode(batch: &RecordBatch) -> Bytes {
    if json_rows::is_json(batch) { json_rows::to_lines(batch) } else { rows::encode_payload(batch) }
}

fn row_count(batch: &RecordBatch) -> u64 {
    batch.num_rows() as u64
}

fn to_usize(rows: u64) -> usize {
    usize::try_from(rows).expect("an in-memory row count fits usize")
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{Array, Int64Array, StringArray};
    use arrow::datatypes::{DataType, Field, Schema};

    use super::*;

    /// A source of rows numbered from 0, in chunks of the given sizes, with text of a fixed length.
    #[derive(Debug)]
    struct Pieces {
        sizes: VecDeque<i64>,
        first: i64,
        text_bytes: usize,
    }

    impl RowSource for Pieces {
        fn next(&mut self) -> Result<Option<RecordBatch>, CliError> {
            let Some(size) = self.sizes.pop_front() else { return Ok(None) };
            let numbers: Vec<i64> = (self.first..self.first + size).collect();
            let texts = vec!["x".repeat(self.text_bytes); numbers.len()];
            self.first += size;
            let fields = vec![
                Field::new("n", DataType::Int64, false),
                Field::new("t", DataType::Utf8, false),
            ];
            let columns: Vec<Arc<dyn Array>> =
                vec![Arc::new(Int64Array::from(numbers)), Arc::new(StringArray::from(texts))];
            Ok(Some(RecordBatch::try_new(Arc::new(Schema::new(fields)), columns).unwrap()))
        }
    }

    fn batches(sizes: &[i64], batch_rows: u64, text_bytes: usize) -> Batches<Pieces> {
        let pieces = Pieces { sizes: sizes.iter().copied().collect(), first: 0, text_bytes };
        let mut batches = Batches::new(pieces, batch_rows, true);
        batches.batch_bytes_max = 4_096;
        batches
    }

    /// Returns the end positions of the remaining batches, and checks their rows.
    fn ends(batches: &mut Batches<Pieces>) -> Vec<u64> {
        let mut ends = Vec::new();
        let mut first = batches.position();
        while let Some(cut) = batches.next_batch().unwrap() {
            let end = batches.position();
            assert_eq!(end - first, cut.event_count);
            assert_eq!(numbers(cut.rows), (first..end).collect::<Vec<_>>());
            ends.push(end);
            first = end;
        }
        ends
    }

    fn numbers(rows: Bytes) -> Vec<u64> {
        let reader = arrow::ipc::reader::StreamReader::try_new(rows.as_ref(), None).unwrap();
        let mut numbers = Vec::new();
        for batch in reader {
            let batch = batch.unwrap();
            let column = batch.column(0).as_any().downcast_ref::<Int64Array>().unwrap();
            numbers.extend(column.values().iter().map(|&number| number as u64));
        }
        numbers
    }

    #[test]
    fn boundaries_do_not_depend_on_read_sizes() {
        for sizes in [&[25][..], &[1, 0, 9, 10, 5], &[10, 10, 5], &[24, 1]] {
            assert_eq!(ends(&mut batches(sizes, 10, 1)), [10, 20, 25], "{sizes:?}");
        }
        assert_eq!(ends(&mut batches(&[], 10, 1)), [] as [u64; 0]);
    }

    #[test]
    fn boundaries_do_not_depend_on_the_resume_position() {
        // 100 rows of 1,000 bytes, so a batch of 10 exceeds 4,096 bytes.
        let mut all = batches(&[64, 36], 10, 1_000);
        let whole = ends(&mut all);
        assert!(whole.windows(2).all(|pair| pair[1] - pair[0] <= 3), "{whole:?}");
        for (index, &end) in whole.iter().enumerate() {
            let mut rest = batches(&[7; 15][..14], 10, 1_000);
            rest.source.sizes.push_back(2);
            assert_eq!(rest.skip(end).unwrap(), end);
            assert_eq!(ends(&mut rest), whole[index + 1..]);
            assert_eq!(rest.checksum().unwrap(), all.checksum().unwrap());
        }
    }

    #[test]
    fn large_rows_are_not_buffered_for_a_whole_batch() {
        let mut small_reads = batches(&[3; 100], 1_000, 1_000);
        small_reads.next_batch().unwrap();
        assert!(small_reads.available() < 40, "{}", small_reads.available());
        let whole = ends(&mut batches(&[300], 1_000, 1_000));
        assert_eq!(ends(&mut small_reads), whole[1..]);
    }

    #[test]
    fn a_partly_appended_batch_keeps_its_boundaries() {
        // The boundary matches this run's, so later batches are unaffected.
        let mut same = batches(&[40], 10, 1);
        same.end_next_at(10);
        assert_eq!(ends(&mut same), [10, 20, 30, 40]);
        // The earlier run used batches of 3, and up to 8 were in flight.
        let mut other = batches(&[64], 10, 1);
        assert_eq!(other.skip(3).unwrap(), 3);
        other.end_next_at(6);
        assert_eq!(ends(&mut other), [6, 9, 12, 15, 18, 21, 24, 27, 37, 47, 57, 64]);
        // The earlier batch exceeds this run's size limit.
        let mut large = batches(&[40], 10, 1_000);
        large.end_next_at(20);
        assert_eq!(large.next_batch().unwrap().unwrap().event_count, 20);
        let mut short = batches(&[10], 10, 1);
        short.end_next_at(12);
        assert!(short.next_batch().unwrap_err().to_string().contains("ends at row 10"));
    }

    #[test]
    fn an_input_that_is_shorter_than_before_is_noticed() {
        let mut batches = batches(&[3, 4], 10, 1);
        assert_eq!(batches.skip(9).unwrap(), 7);
        assert_eq!(ends(&mut batches), [] as [u64; 0]);
    }
}
