//! The dead-letter table: a stream with fixed columns and one partition that holds bad rows.

use std::sync::Arc;

use alluvium_core::ids::{ProducerId, Sequence, StreamId};
use alluvium_core::schema::{Column, ColumnType, StreamSchema};
use alluvium_core::stream::StreamDefinition;
use alluvium_core::time::Time;
use arrow::array::{ArrayRef, Int64Array, RecordBatch, StringArray, TimestampMicrosecondArray};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::BadRow;
use crate::columns::{UTC, log_schema};
use crate::sql::ddl;

/// The size at which a batch of dead letters is full, well below the limit of a gRPC message.
const BATCH_BYTES: usize = 2 << 20;

/// The size of a row's time, position and offsets.
const FIXED_BYTES: usize = 40;

/// Returns the table's columns.
#[must_use]
pub fn schema() -> StreamSchema {
    let columns = [
        ("time", ColumnType::TimestampTz),
        ("stream", ColumnType::Text),
        ("source", ColumnType::Text),
        ("position", ColumnType::BigInt),
        ("column", ColumnType::Text),
        ("reason", ColumnType::Text),
        ("row", ColumnType::Text),
    ];
    let columns = columns.map(|(name, column_type)| Column::new(name, column_type, true));
    StreamSchema::new(columns.into()).expect("the names are distinct")
}

/// Renders the statement that creates the table `name` unless it exists.
#[must_use]
pub fn create(name: &str) -> String {
    let columns: Vec<String> = schema().columns().iter().map(ddl::column).collect();
    let (name, columns) = (ddl::table_name(name), columns.join(", "));
    format!("CREATE STREAM IF NOT EXISTS {name} ({columns}) WITH (event_time = 'time')")
}

/// Returns true if these are the columns of a dead-letter table.
#[must_use]
pub fn fits(columns: &[Column]) -> bool {
    let is_same = |(found, wanted): (&Column, &Column)| {
        found.name == wanted.name && found.column_type == wanted.column_type && found.nullable
    };
    let wanted = schema();
    columns.len() == wanted.columns().len() && columns.iter().zip(wanted.columns()).all(is_same)
}

/// Checks that a stream can serve as a dead-letter table, and otherwise says why not.
pub fn check(table: &StreamDefinition) -> Result<(), String> {
    if fits(table.schema.columns()) && table.partitions == 1 {
        return Ok(());
    }
    Err(format!(
        "stream \"{}\" cannot hold dead letters: it needs one partition and exactly the columns \
         of {}",
        table.name,
        create(&table.name)
    ))
}

/// Converts the bad rows of `source` that were meant for `stream` to batches of the table's log
/// schema.
#[must_use]
pub fn batches(stream: &str, source: &str, time: Time, rows: &[BadRow]) -> Vec<RecordBatch> {
    chunks(stream, source, rows).map(|rows| batch(stream, source, time, rows)).collect()
}

/// Cuts bad rows into the runs that fit one batch each.
pub fn chunks<'a>(
    stream: &str,
    source: &str,
    mut rows: &'a [BadRow],
) -> impl Iterator<Item = &'a [BadRow]> + use<'a> {
    let shared_bytes = stream.len() + source.len() + FIXED_BYTES;
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fitting = rows.iter().take_while(|row| {
            bytes += shared_bytes + row.byte_count();
            bytes <= BATCH_BYTES
        });
        let count = fitting.count().max(1);
        rows.split_off(..count)
    })
}

/// Like [`batches`], for one of the [`chunks`].
#[must_use]
pub fn batch(stream: &str, source: &str, time: Time, rows: &[BadRow]) -> RecordBatch {
    let positions = rows.iter().map(|row| i64::try_from(row.position).unwrap_or(i64::MAX));
    let columns: Vec<ArrayRef> = vec![
        Arc::new(TimestampMicrosecondArray::from_value(time.0, rows.len()).with_timezone(UTC)),
        Arc::new(StringArray::new_repeated(stream, rows.len())),
        Arc::new(StringArray::new_repeated(source, rows.len())),
        Arc::new(Int64Array::from_iter_values(positions)),
        Arc::new(StringArray::from_iter(rows.iter().map(|row| row.column.as_deref()))),
        Arc::new(StringArray::from_iter_values(rows.iter().map(|row| &row.reason))),
        Arc::new(StringArray::from_iter_values(rows.iter().map(|row| &row.row))),
    ];
    RecordBatch::try_new(log_schema(&schema()), columns).expect("the columns match the schema")
}

/// Returns the id under which nodes write chunk number `chunk` of each batch of a stream's
/// producer. The id lies between those that the catalog issues and those of nodes.
#[must_use]
pub fn writer(stream: StreamId, producer: ProducerId, chunk: u64) -> ProducerId {
    let words = [stream.0, producer.0, chunk].map(u64::to_le_bytes);
    ProducerId(1 << 62 | xxh3_64(words.as_flattened()) >> 2)
}

/// Returns a number that is the same for every retry of these rows in the batch `sequence`.
#[must_use]
pub fn fingerprint(sequence: Sequence, rows: &[BadRow]) -> u64 {
    let mut hasher = Xxh3::with_seed(sequence.0);
    for row in rows {
        hasher.update(&row.position.to_le_bytes());
        hasher.update(row.row.as_bytes());
    }
    hasher.digest()
}

/// Returns the warning for a client whose bad rows went to `table`. The text is the same for all
/// batches, so that it can be shown once.
#[must_use]
pub fn notice(table: &str) -> String {
    format!("bad rows were not appended; they are in the dead-letter table \"{table}\"")
}
