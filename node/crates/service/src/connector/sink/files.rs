//! Writes a stream, a table or a view into Parquet files.
//!
//! The files of a stream form a chain for each partition. A file is named after its first offset,
//! records which events it holds, and is never replaced. Whoever writes the next file thus
//! continues exactly where the others have stopped. After a restore, a file with the next name may
//! hold other events. The chain then forks: the new file gets the name with the first free number.
//!
//! A table or view is one file, which is replaced.

use std::ops::Range;
use std::time::Duration;

use alluvium_base::clock;
use alluvium_connectors::ConnectorError;
use alluvium_connectors::files::{Existing, FileEntry, FileWriter, Store, WriteOptions};
use alluvium_core::ids::{Offset, PartitionNumber};
use alluvium_core::stream::Frontier;
use alluvium_formats::sql::ddl;
use alluvium_query::QueryResult;
use futures::TryStreamExt;

use super::coverage;
use crate::connector::task::{Result, Task};
use crate::view::Begin;

/// The most events and bytes in the file of a stream, which is uploaded from memory.
const FILE_EVENTS_MAX: u64 = 1 << 20;
const FILE_BYTES_MAX: u64 = 64 << 20;

pub(in crate::connector) async fn run(task: &Task, interval: Duration) -> Result<()> {
    let store = task.store()?;
    if task.stream().is_ok_and(|stream| !stream.definition.schema.is_table()) {
        export_events(task, &store, interval).await
    } else {
        export_rows(task, &store, interval).await
    }
}

async fn export_rows(task: &Task, store: &Store, interval: Duration) -> Result<()> {
    let mut written = None;
    loop {
        let rows =
            task.query(&format!("SELECT * FROM {}", ddl::qualified(&task.link.local))).await?;
        let as_of = rows.as_of.clone();
        if written.as_ref() != Some(&as_of)
            && let Some(file) = write(store, rows, u64::MAX).await?
        {
            // A former runner must not replace the file with older rows.
            task.check_in_charge().await?;
            file.finish(
                &store.path(Some(&format!("{}.parquet", task.link.local))),
                Existing::Replace,
            )
            .await?;
        }
        let frontiers = as_of.iter().map(|(stream, at)| format!("{stream}={}", frontier_text(at)));
        task.reached(frontiers.collect::<Vec<_>>().join(" "), None);
        written = Some(as_of);
        tokio::time::sleep(interval).await;
    }
}

async fn export_events(task: &Task, store: &Store, interval: Duration) -> Result<()> {
    let mut reached = start(task, store).await?;
    loop {
        let started_at = clock::now();
        for (partition, kept) in coverage::kept_offsets(task).await? {
            let mut next = *reached.0.entry(partition).or_default();
            while next < kept.end {
                next = export_file(task, store, partition, next, &kept).await?;
                reached.0.insert(partition, next);
                task.reached(frontier_text(&reached), Some(started_at));
            }
        }
        task.reached(frontier_text(&reached), None);
        tokio::time::sleep(interval).await;
    }
}

/// Returns the frontier from which the sink goes on.
async fn start(task: &Task, store: &Store) -> Result<Frontier> {
    // The reported position spares reading the whole chain, whose older files may be gone.
    let status = task.status();
    let Some(Begin::Frontier { mut frontier, .. }) = Begin::after(&format!("={}", status.position))
    else {
        return Ok(Frontier::default());
    };

    // A restore clears `is_following`, and may have lost events before the position.
    let kept = coverage::kept_offsets(task).await?;
    let end_of = |partition| kept.get(&partition).map_or(Offset::ZERO, |offsets| offsets.end);
    let is_beyond = frontier.0.iter().any(|(partition, position)| end_of(*partition) < *position);
    if frontier.0.is_empty() || status.is_following && !is_beyond {
        return Ok(frontier);
    }
    let files = store.list().await?;
    for (partition, position) in &mut frontier.0 {
        let bound = end_of(*partition).min(*position);
        let oldest = kept.get(partition).map_or(Offset::ZERO, |offsets| offsets.start);
        *position = rewind(task, store, &files, *partition, oldest, bound).await?;
    }
    Ok(frontier)
}

/// Walks back from `position` to the last file that has events of this history, and returns the
/// offset after those. Files that have been removed are taken to have had their events, and so are
/// those that end before `oldest`, the first offset that retention has kept.
async fn rewind(
    task: &Task,
    store: &Store,
    files: &[FileEntry],
    partition: PartitionNumber,
    oldest: Offset,
    mut position: Offset,
) -> Result<Offset> {
    let prefix = prefix(task, store, partition);
    let earlier = files.iter().filter_map(|file| {
        let digits = file.path.strip_prefix(&prefix)?.split(['-', '.']).next()?;
        Some((Offset(digits.parse().ok()?), file)).filter(|(first, _)| *first < position)
    });
    // The listing is sorted by name, and so by offset.
    let earlier: Vec<(Offset, &FileEntry)> = earlier.collect();
    for (first, file) in earlier.into_iter().rev() {
        let covered = coverage::of_file(task, store, file, partition, first).await?;
        if covered.shares_events || (first < covered.end && covered.end < oldest) {
            return Ok(covered.end);
        }
        position = first;
    }
    Ok(position)
}

/// Returns the start of the paths of a partition's files. The time tells them from another sink's.
fn prefix(task: &Task, store: &Store, partition: PartitionNumber) -> String {
    store.path(Some(&format!("{:x}-{}-", task.link.created_at.0, partition.0)))
}

/// Makes sure that a file has the events from `first` on, and returns the offset after them.
async fn export_file(
    task: &Task,
    store: &Store,
    partition: PartitionNumber,
    first: Offset,
    kept: &Range<Offset>,
) -> Result<Offset> {
    let stem = format!("{}{:020}", prefix(task, store, partition), first.0);
    let mut path = format!("{stem}.parquet");
    // Each history may have a file that starts here. The one that covers most decides.
    let mut covered_end = first;
    for fork in 1_u64.. {
        let file = match store.entry(&path).await {
            Err(ConnectorError::NotFound(_)) => break,
            file => file?,
        };
        let covered = coverage::of_file(task, store, &file, partition, first).await?;
        covered_end = covered_end.max(covered.end);
        path = format!("{stem}-{fork}.parquet");
    }
    if first < covered_end {
        return Ok(covered_end);
    }
    let from = first.max(kept.start);
    if first.0 != 0 && first < from {
        task.fail(&format!(
            "retention deleted {} events of partition {} before they were written",
            from.since(first),
            partition.0
        ));
    }
    let mut count = FILE_EVENTS_MAX.min(kept.end.since(from));
    loop {
        let offsets = from..from.advance(count);
        let rows = task.query(&coverage::select(task, "*", partition, &offsets)).await?;
        let bytes_max = if count <= 1 { u64::MAX } else { FILE_BYTES_MAX };
        let Some(mut file) = write(store, rows, bytes_max).await? else {
            count /= 2;
            continue;
        };
        coverage::record(task, &mut file, partition, &offsets).await?;
        file.finish(&path, Existing::Keep).await?;
        return Ok(offsets.end);
    }
}

/// Encodes a result, unless it takes more than `bytes_max`.
async fn write(store: &Store, mut rows: QueryResult, bytes_max: u64) -> Result<Option<FileWriter>> {
    let mut file = store.writer(rows.schema, WriteOptions::Parquet)?;
    while let Some(batch) = rows.batches.try_next().await? {
        if bytes_max < file.write(&batch)? {
            return Ok(None);
        }
    }
    Ok(Some(file))
}

pub(super) fn frontier_text(frontier: &Frontier) -> String {
    let places =
        frontier.0.iter().map(|(partition, offset)| format!("{}:{}", partition.0, offset.0));
    places.collect::<Vec<_>>().join(",")
}
