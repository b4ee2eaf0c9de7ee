//! The uncommitted writes of a transaction to one stream or table.
//!
//! Writes are only ever added at the end, so a savepoint is a few lengths. In the events of a
//! table, `_replaces` is the version that the transaction has read, or null if it has read none.
//!
//! The events of one-row statements stay plain values until a batch of them is needed.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use alluvium_core::ids::Offset;
use alluvium_core::stream::Stream;
use alluvium_core::time::Time;
use alluvium_formats::columns::with_hidden;
use alluvium_formats::layout::Layout;
use alluvium_formats::rows::own_bytes;
use alluvium_formats::value::{Value, batch_of, row_bytes, row_format, row_of};
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::conform;
use arrow::array::{AsArray, BooleanArray, RecordBatch, new_null_array};
use arrow::compute::{concat_batches, filter_record_batch, interleave_record_batch};
use arrow::datatypes::{DataType, Int32Type, Int64Type};

use crate::events::{Keys, log_schema};
use crate::host::HostError;
use crate::views::dataflow::tables::event_columns;

/// The `_partition` of an uncommitted event of a stream. Its `_offset` is its number in the buffer.
pub(crate) const UNCOMMITTED: i32 = -1;

/// The memory of a row beyond its values, if it is locked, indexed or joined by its key.
pub(crate) const KEY_BYTES: usize = 96;

/// This many batches are merged if each has fewer rows than this. A batch of one row takes many
/// times the memory of its values.
const SMALL_BATCHES: usize = 64;

/// The writes to one stream or table.
#[derive(Debug)]
pub(crate) struct Buffer {
    /// The definition whose log schema the events have.
    stream: Arc<Stream>,
    events: Batches,
    /// The events after those, of which there are at most [`SMALL_BATCHES`].
    recent: Vec<Vec<Value>>,
    /// The rows of a table that `FOR UPDATE` has locked before any write, as events.
    locked: Batches,
    /// The `_partition` and `_offset` of the events that were deleted from a stream.
    deleted: Batches,
    /// The last event of each key of a table, among the first `indexed` events.
    last_events: HashMap<Box<[u8]>, usize>,
    indexed: usize,
    /// The claims to the values of each unique key, by its name.
    claims: HashMap<String, Claims>,
}

/// For each of some events, the encoded value of a unique key, unless the event claims none.
pub(crate) type UniqueValues = Vec<Option<Box<[u8]>>>;

/// The events that have each value of a unique key, among the first `indexed` events.
#[derive(Debug, Default)]
struct Claims {
    events: HashMap<Box<[u8]>, Vec<usize>>,
    indexed: usize,
}

/// The lengths of a buffer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Mark {
    events: usize,
    locked: usize,
    deleted: usize,
}

/// Numbered rows.
#[derive(Clone, Debug, Default)]
struct Batches {
    /// Each batch with the number of its first row.
    batches: Vec<(usize, RecordBatch)>,
    row_count: usize,
    bytes: usize,
}

impl Buffer {
    pub fn new(stream: &Arc<Stream>) -> Buffer {
        Buffer {
            stream: Arc::clone(stream),
            events: Batches::default(),
            recent: Vec::new(),
            locked: Batches::default(),
            deleted: Batches::default(),
            last_events: HashMap::new(),
            indexed: 0,
            claims: HashMap::new(),
        }
    }

    pub fn stream(&self) -> &Arc<Stream> {
        &self.stream
    }

    fn is_table(&self) -> bool {
        self.stream.definition.schema.is_table()
    }

    pub fn has_writes(&self) -> bool {
        self.row_count() != 0
    }

    /// Returns the number of writes.
    pub fn row_count(&self) -> usize {
        self.event_count() + self.deleted.row_count
    }

    fn event_count(&self) -> usize {
        self.events.row_count + self.recent.len()
    }

    /// Returns the size that counts against the transaction's limit.
    pub fn bytes(&self) -> usize {
        let keyed_events = if self.is_table() { self.event_count() } else { 0 };
        let keys = keyed_events + self.locked.row_count + self.deleted.row_count;
        let recent_bytes: usize = self.recent.iter().map(|event| row_bytes(event)).sum();
        self.events.bytes + recent_bytes + self.locked.bytes + KEY_BYTES * keys
    }

    pub fn mark(&self) -> Mark {
        Mark {
            events: self.event_count(),
            locked: self.locked.row_count,
            deleted: self.deleted.row_count,
        }
    }

    /// Discards what was added since a mark.
    pub fn truncate(&mut self, mark: Mark) {
        self.recent.truncate(mark.events.saturating_sub(self.events.row_count));
        self.events.truncate(mark.events);
        self.locked.truncate(mark.locked);
        self.deleted.truncate(mark.deleted);
        if mark.events < self.indexed {
            self.clear_index();
        }
    }

    /// Returns a copy of the writes before a mark.
    pub fn before(&self, mark: Mark) -> Buffer {
        let mut copy = Buffer {
            events: self.events.clone(),
            recent: self.recent.clone(),
            deleted: self.deleted.clone(),
            ..Buffer::new(&self.stream)
        };
        copy.truncate(mark);
        copy
    }

    /// Marks the keys of a table that have no event after a mark.
    pub fn unwritten_since(&mut self, mark: Mark, keys: &Keys) -> Result<BooleanArray, SqlError> {
        self.update_index()?;
        Ok(keys
            .iter()
            .map(|key| Some(self.last_events.get(key).is_none_or(|last| *last < mark.events)))
            .collect())
    }

    fn clear_index(&mut self) {
        self.last_events.clear();
        self.claims.clear();
        self.indexed = 0;
    }

    /// Adds events in the log schema.
    pub fn add_events(&mut self, events: &RecordBatch) -> Result<(), SqlError> {
        self.batch_recent()?;
        self.events.push(events.clone())
    }

    /// Adds one event. That of a table ends with `_replaces`.
    pub fn add_event(&mut self, event: Vec<Value>) -> Result<(), SqlError> {
        if self.recent.len() == SMALL_BATCHES {
            self.batch_recent()?;
        }
        self.recent.push(event);
        Ok(())
    }

    /// Moves the recent events into a batch.
    fn batch_recent(&mut self) -> Result<(), SqlError> {
        if self.recent.is_empty() {
            return Ok(());
        }
        let events = Vec::from_iter(self.recent.iter().map(Vec::as_slice));
        let events = batch_of(&log_schema(&self.stream), &events)?;
        self.recent.clear();
        self.events.push(events)
    }

    /// Adds locked rows of a table, as events that have only a key and a version.
    pub fn add_locked(&mut self, rows: &RecordBatch) -> Result<(), SqlError> {
        // The first event of a key has its version already.
        let (is_written, _) = self.last_events_of(&Keys::of(&self.stream, rows)?)?;
        self.locked.push(filter_record_batch(rows, &arrow::compute::not(&is_written)?)?)
    }

    /// Adds the `_partition` and `_offset` of deleted events of a stream.
    pub fn add_deleted(&mut self, positions: &RecordBatch) -> Result<(), SqlError> {
        self.deleted.push(positions.clone())
    }

    pub fn deleted(&self) -> Vec<RecordBatch> {
        self.deleted.iter().cloned().collect()
    }

    /// Converts the events to a later definition, as a reader of the log would.
    pub fn convert_to(&mut self, stream: &Arc<Stream>) -> Result<(), SqlError> {
        if self.stream.definition.schema.version() != stream.definition.schema.version() {
            if self.has_writes() {
                check_enforced(&self.stream, stream)?;
            }
            self.batch_recent()?;
            let convert_all = |old: &Batches| {
                let mut new = Batches::default();
                old.iter()
                    .try_for_each(|events| new.push(convert(events, &self.stream, stream)?))?;
                Ok::<_, SqlError>(new)
            };
            (self.events, self.locked) = (convert_all(&self.events)?, convert_all(&self.locked)?);
            // A wider key has other bytes.
            self.clear_index();
        }
        self.stream = Arc::clone(stream);
        Ok(())
    }

    /// Returns the last events of the rows that have had a value of `wanted` in a unique key.
    pub fn last_claims(
        &mut self,
        key_name: &str,
        values_of: &dyn Fn(&RecordBatch) -> Result<UniqueValues, SqlError>,
        wanted: &RecordBatch,
    ) -> Result<RecordBatch, SqlError> {
        self.update_index()?;
        let mut claims = self.claims.remove(key_name).unwrap_or_default();
        let added = self.take_events((claims.indexed..self.indexed).collect())?;
        for (value, number) in values_of(&added)?.into_iter().zip(claims.indexed..) {
            if let Some(value) = value {
                claims.events.entry(value).or_default().push(number);
            }
        }
        claims.indexed = self.indexed;

        let wanted = values_of(wanted)?.into_iter().flatten();
        let numbers = wanted.filter_map(|value| claims.events.get(&value)).flatten().copied();
        let events = self.take_events(numbers.collect())?;
        self.claims.insert(key_name.to_owned(), claims);
        Ok(self.last_events_of(&Keys::of(&self.stream, &events)?)?.1)
    }

    /// Brings all events into batches and into the index.
    fn update_index(&mut self) -> Result<(), SqlError> {
        self.batch_recent()?;
        self.index_batches()
    }

    fn index_batches(&mut self) -> Result<(), SqlError> {
        while self.indexed < self.events.row_count {
            let (batch, row) = self.events.locate(self.indexed);
            let (_, events) = &self.events.batches[batch];
            let events = events.slice(row, events.num_rows() - row);
            let keys = Keys::of(&self.stream, &events)?;
            self.last_events.extend(keys.iter().map(Box::from).zip(self.indexed..));
            self.indexed += events.num_rows();
        }
        Ok(())
    }

    /// Returns the last event of a plain key of a table, up to `_replaces`.
    pub fn last_event(&mut self, key: &[Value]) -> Result<Option<Vec<Value>>, SqlError> {
        let key_columns = &self.stream.definition.partition_by;
        let has_key = |event: &&Vec<Value>| key_columns.iter().map(|at| &event[*at]).eq(key);
        if let Some(event) = self.recent.iter().rfind(has_key) {
            return Ok(Some(event.clone()));
        }

        self.index_batches()?;
        let key = row_format::encode_key(key);
        let key = key.ok_or_else(|| SqlError::internal("the key of a row is not plain"))?;
        Ok(self.last_events.get(key.as_slice()).map(|number| {
            let (batch, row) = self.events.locate(*number);
            row_of(&self.events.batches[batch].1, row, event_columns(&self.stream).replaces + 1)
        }))
    }

    /// Marks the keys of a table that have an event, and returns the last event of each such key.
    pub fn last_events_of(&mut self, keys: &Keys) -> Result<(BooleanArray, RecordBatch), SqlError> {
        self.update_index()?;
        let found = Vec::from_iter(keys.iter().map(|key| self.last_events.get(key).copied()));
        let is_written = found.iter().map(|event| Some(event.is_some())).collect();
        Ok((is_written, self.take_events(found.into_iter().flatten().collect())?))
    }

    /// Returns all events of a stream, or the last one of each key of a table.
    pub fn current_events(&mut self) -> Result<RecordBatch, SqlError> {
        if !self.is_table() {
            self.batch_recent()?;
            return Ok(concat_batches(&log_schema(&self.stream), self.events.iter())?);
        }
        self.update_index()?;
        self.take_events(self.last_events.values().copied().collect())
    }

    /// Returns the events with these numbers in their order, each once.
    fn take_events(&self, mut numbers: Vec<usize>) -> Result<RecordBatch, SqlError> {
        numbers.sort_unstable();
        numbers.dedup();
        // Pass only the batches that have one of the events, because there may be thousands.
        let mut batches = Vec::new();
        let mut places = Vec::with_capacity(numbers.len());
        let mut previous = None;
        for number in numbers {
            let (batch, row) = self.events.locate(number);
            if previous.replace(batch) != Some(batch) {
                batches.push(&self.events.batches[batch].1);
            }
            places.push((batches.len() - 1, row));
        }
        if batches.is_empty() {
            return Ok(RecordBatch::new_empty(log_schema(&self.stream)));
        }
        Ok(interleave_record_batch(&batches, &places)?)
    }

    /// Returns an event for each locked key of a table, with the version that was read first.
    pub fn first_reads(&mut self) -> Result<RecordBatch, SqlError> {
        self.batch_recent()?;
        let all = self.locked.iter().chain(self.events.iter());
        let all = concat_batches(&log_schema(&self.stream), all)?;
        Ok(filter_record_batch(&all, &Keys::of(&self.stream, &all)?.firsts())?)
    }

    /// Returns the events that a commit appends.
    pub fn final_events(&mut self) -> Result<RecordBatch, SqlError> {
        self.batch_recent()?;
        let events = match self.events.batches.as_slice() {
            [(_, only)] if only.num_rows() == 1 => only.clone(),
            _ => self.current_events()?,
        };
        if self.is_table() {
            return unconditional(&self.stream, &events);
        }
        let deleted = self.deleted.iter().flat_map(positions);
        let deleted = deleted.filter(|(partition, _)| *partition == UNCOMMITTED);
        let deleted: HashSet<i64> = deleted.map(|(_, number)| number).collect();
        if deleted.is_empty() {
            return Ok(events);
        }
        let is_kept = (0..).take(events.num_rows()).map(|number| Some(!deleted.contains(&number)));
        Ok(filter_record_batch(&events, &is_kept.collect())?)
    }
}

impl Batches {
    fn iter(&self) -> impl Iterator<Item = &RecordBatch> {
        self.batches.iter().map(|(_, batch)| batch)
    }

    fn push(&mut self, batch: RecordBatch) -> Result<(), SqlError> {
        if batch.num_rows() == 0 {
            return Ok(());
        }
        self.push_unmerged(batch);
        if let Some(last) = self.batches.last_chunk::<SMALL_BATCHES>()
            && last.iter().all(|(_, batch)| batch.num_rows() < SMALL_BATCHES)
        {
            let (first_row, first) = &last[0];
            let merged = concat_batches(first.schema_ref(), last.iter().map(|(_, batch)| batch))?;
            self.truncate(*first_row);
            self.push_unmerged(merged);
        }
        Ok(())
    }

    fn push_unmerged(&mut self, batch: RecordBatch) {
        let first_row = self.row_count;
        self.row_count += batch.num_rows();
        self.bytes += own_bytes(&batch);
        self.batches.push((first_row, batch));
    }

    fn truncate(&mut self, row_count: usize) {
        while row_count < self.row_count
            && let Some((first_row, batch)) = self.batches.pop()
        {
            self.row_count = first_row;
            self.bytes -= own_bytes(&batch);
            if first_row < row_count {
                self.push_unmerged(batch.slice(0, row_count - first_row));
            }
        }
    }

    /// Returns the index of a row's batch, and the row's index in it.
    fn locate(&self, row: usize) -> (usize, usize) {
        let batch = self.batches.partition_point(|(first_row, _)| *first_row <= row) - 1;
        (batch, row - self.batches[batch].0)
    }
}

/// Returns the events of a table without the versions that they replace. Locks guard the rows.
pub(crate) fn unconditional(table: &Stream, events: &RecordBatch) -> Result<RecordBatch, SqlError> {
    let mut columns = events.columns().to_vec();
    columns[event_columns(table).replaces] = new_null_array(&DataType::Int64, events.num_rows());
    Ok(RecordBatch::try_new(events.schema(), columns)?)
}

/// Fails if a later definition has a constraint against which earlier writes were not checked.
pub(crate) fn check_enforced(checked: &Stream, later: &Stream) -> Result<(), SqlError> {
    if later.definition.schema.declarations().enforced_from <= checked.definition.schema.version() {
        return Ok(());
    }
    Err(SqlError::conflict(format!(
        "\"{}\" has gained a constraint since these rows were checked; write them again",
        checked.definition.name
    )))
}

/// Returns the values of a batch of `_partition` and `_offset`.
pub(crate) fn positions(batch: &RecordBatch) -> impl Iterator<Item = (i32, i64)> {
    let partitions = batch.column(0).as_primitive::<Int32Type>().values();
    let offsets = batch.column(1).as_primitive::<Int64Type>().values();
    partitions.iter().copied().zip(offsets.iter().copied())
}

/// Converts events from the log schema of one definition to that of a later one.
pub(crate) fn convert(
    events: &RecordBatch,
    from: &Stream,
    to: &Stream,
) -> Result<RecordBatch, SqlError> {
    if from.definition.schema.version() == to.definition.schema.version() {
        return Ok(events.clone());
    }
    let stored = Layout::new(&from.definition.schema).to_stored(events.clone());
    let stored = with_hidden(&stored, Offset::ZERO, Time::default());
    let converted = Layout::new(&to.definition.schema)
        .to_segment(&stored)
        .map_err(|_| HostError::StreamChanged { name: to.definition.name.clone() })?;
    let schema = log_schema(to);
    let columns = converted.columns()[..schema.fields().len()].to_vec();
    Ok(conform(&schema, columns, events.num_rows())?)
}
