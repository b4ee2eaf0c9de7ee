//! Finds out which events of a stream a sink's file holds.
//!
//! Offsets do not tell, because a restored cluster gives the offsets of lost events to new ones. A
//! file therefore lists its appends: the time and the last offset of each. As with Raft's logs, two
//! histories that have an append in common are equal up to it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use alluvium_connectors::files::{FileEntry, FileWriter, Footer, Store};
use alluvium_core::ids::{Offset, PartitionNumber};
use alluvium_core::time::Time;
use alluvium_formats::sql::ddl;
use alluvium_query::SqlError;
use alluvium_query::host::Freshness;
use arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch};
use arrow::datatypes::{Int64Type, TimestampMicrosecondType};
use futures::TryStreamExt;

use crate::connector::task::{Result, Task, TaskError};

/// The key in a file's metadata for the offset after its last event.
const END: &str = "alluvium.end";

/// The name of the attachment that lists a file's appends, and its columns.
const APPENDS: &str = "alluvium.appends.v1";
const APPENDED_AT: &str = "appended_at";
const LAST_OFFSET: &str = "last_offset";

/// The amount by which the clock of a store may be behind that of a partition's owner.
const CLOCK_SKEW_MAX: Duration = Duration::from_millis(250);

/// By the time of each append, the offsets from its first remaining event to its last.
type Appends = BTreeMap<Time, Range<Offset>>;

/// Returns the offsets that each partition of the sink's stream has at present.
pub(super) async fn kept_offsets(task: &Task) -> Result<BTreeMap<PartitionNumber, Range<Offset>>> {
    let host = task.node.statements.engine(&task.caller).host().clone();
    let stream = task.stream()?;
    let pins = host.pin(&stream, &Freshness::Linearizable).await.map_err(SqlError::from)?;
    Ok(pins.into_iter().map(|pin| (pin.partition, pin.start..pin.end)).collect())
}

/// Returns the query for some columns of a range of events.
pub(super) fn select(
    task: &Task,
    columns: &str,
    partition: PartitionNumber,
    offsets: &Range<Offset>,
) -> String {
    format!(
        "SELECT {columns} FROM {} WHERE _partition = {} AND _offset >= {} AND _offset < {}",
        ddl::qualified(&task.link.local),
        partition.0,
        offsets.start,
        offsets.end
    )
}

/// Records in a file that it holds these events.
pub(super) async fn record(
    task: &Task,
    file: &mut FileWriter,
    partition: PartitionNumber,
    offsets: &Range<Offset>,
) -> Result<()> {
    let appends = appends_in_stream(task, partition, offsets).await?;
    let times = Int64Array::from_iter_values(appends.keys().map(|time| time.0));
    let lasts = appends.values().map(|offsets| offsets.end.0.cast_signed() - 1);
    let columns: [(&str, ArrayRef); 2] = [
        (APPENDED_AT, Arc::new(times)),
        (LAST_OFFSET, Arc::new(Int64Array::from_iter_values(lasts))),
    ];
    file.annotate(END, offsets.end.to_string());
    Ok(file.attach(APPENDS, &RecordBatch::try_from_iter(columns)?)?)
}

/// The part of the stream that needs no other file than a given one.
pub(super) struct Coverage {
    /// The offset up to which each event is in the file or has been deleted.
    pub(super) end: Offset,
    /// True if the file has an event that the stream still has. Otherwise it may be of another
    /// history, and `end` may lie within a file of this one.
    pub(super) shares_events: bool,
}

/// Returns the coverage of a file that starts at `first`.
pub(super) async fn of_file(
    task: &Task,
    store: &Store,
    file: &FileEntry,
    partition: PartitionNumber,
    first: Offset,
) -> Result<Coverage> {
    let foreign =
        || TaskError::Other(format!("{} was not written by this sink", store.url(&file.path)));
    let footer = store.footer(file).await?.ok_or_else(foreign)?;
    let end = footer.annotation(END).and_then(|end| end.parse().ok()).ok_or_else(foreign)?;

    // The stream is read after the file was found, so it has all that a former leader has written.
    let kept = kept_offsets(task).await?.remove(&partition).unwrap_or(first..first);
    let offsets = first..Offset(end).min(kept.end);
    let own = appends_in_stream(task, partition, &offsets).await?;

    let shared_end = match appends_in_file(store, file, &footer).await? {
        Some(listed) => shared_end(&own, &listed),
        // Earlier releases list no appends. Such a file has nothing that was appended after it.
        None => own.range(..=file.written_by.after(CLOCK_SKEW_MAX)).map(|(_, at)| at.end).max(),
    };
    let end = first_event_from(&own, shared_end.unwrap_or(first)).unwrap_or(offsets.end);
    Ok(Coverage { end, shares_events: shared_end.is_some() })
}

/// Returns the offset after the last event that the stream and a file have in common.
fn shared_end(own: &Appends, listed: &BTreeMap<Time, Offset>) -> Option<Offset> {
    let ends = own.iter().filter_map(|(time, offsets)| {
        let end = listed.get(time).filter(|end| offsets.start < **end)?;
        Some(offsets.end.min(*end))
    });
    ends.max()
}

/// Returns the first offset from `from` on that may have an event. Deleted events need no file.
fn first_event_from(own: &Appends, from: Offset) -> Option<Offset> {
    own.values().filter(|offsets| from < offsets.end).map(|offsets| offsets.start.max(from)).min()
}

async fn appends_in_stream(
    task: &Task,
    partition: PartitionNumber,
    offsets: &Range<Offset>,
) -> Result<Appends> {
    let mut appends = Appends::new();
    if offsets.is_empty() {
        return Ok(appends);
    }
    let sql = select(task, "_appended_at, _offset", partition, offsets);
    let mut batches = task.query(&sql).await?.batches;
    while let Some(rows) = batches.try_next().await? {
        let times = rows.column(0).as_primitive::<TimestampMicrosecondType>().values();
        let offsets = rows.column(1).as_primitive::<Int64Type>().values();
        for (time, offset) in times.iter().zip(offsets) {
            let offset = Offset(offset.cast_unsigned());
            let known = appends.entry(Time(*time)).or_insert(offset..offset);
            *known = known.start.min(offset)..known.end.max(offset.advance(1));
        }
    }
    Ok(appends)
}

/// Returns the offset after each append that a file lists, or `None` if it has no list.
async fn appends_in_file(
    store: &Store,
    file: &FileEntry,
    footer: &Footer,
) -> Result<Option<BTreeMap<Time, Offset>>> {
    let Some(rows) = store.attachment(file, footer, APPENDS).await? else { return Ok(None) };
    let column = |name: &str| {
        let values = rows.column_by_name(name).and_then(|values| values.as_primitive_opt());
        let damaged = || TaskError::Other(format!("{} is damaged", store.url(&file.path)));
        values.map(Int64Array::values).ok_or_else(damaged)
    };
    let appends = column(APPENDED_AT)?.iter().zip(column(LAST_OFFSET)?);
    let appends = appends.map(|(time, last)| (Time(*time), Offset(last.unsigned_abs() + 1)));
    Ok(Some(appends.collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the first event that a file lacks. An append is its time and its offsets.
    fn first_missing(own: &[(i64, u64, u64)], listed: &[(i64, u64)]) -> Option<u64> {
        let own = own.iter().map(|&(time, start, end)| (Time(time), Offset(start)..Offset(end)));
        let own: Appends = own.collect();
        let listed = listed.iter().map(|&(time, end)| (Time(time), Offset(end))).collect();
        let from = shared_end(&own, &listed).unwrap_or(Offset::ZERO);
        first_event_from(&own, from).map(|offset| offset.0)
    }

    #[test]
    fn a_file_covers_the_events_up_to_the_last_common_append() {
        let listed = [(1, 10), (2, 20), (3, 30)];
        assert_eq!(first_missing(&[(1, 0, 10), (2, 10, 20), (3, 20, 30)], &listed), None);
        assert_eq!(first_missing(&[(1, 0, 10), (9, 10, 30)], &listed), Some(10));
        assert_eq!(first_missing(&[(9, 0, 30)], &listed), Some(0));
        // The clock of the restored cluster is behind, so its events get the last time again.
        assert_eq!(first_missing(&[(1, 0, 25)], &listed), Some(10));
        // Events were deleted here, or before the file was written.
        assert_eq!(first_missing(&[(2, 12, 15)], &listed), None);
        assert_eq!(first_missing(&[(1, 0, 10), (2, 10, 20)], &[(2, 20)]), None);
    }
}
