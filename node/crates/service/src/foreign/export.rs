//! Writes a stream, a table or a view into Parquet files.
//!
//! The files of a stream form a chain for each partition. A file is named after its first offset,
//! has its end in its metadata, and is never replaced. Whoever writes the next file thus continues
//! exactly where the others have stopped. A table or view is one file, which is replaced.

use std::time::Duration;

use alluvium_base::clock;
use alluvium_connectors::ConnectorError;
use alluvium_connectors::files::{Existing, FileWriter, Store, WriteOptions};
use alluvium_core::ids::{Offset, PartitionNumber};
use alluvium_core::stream::{Frontier, Stream};
use alluvium_formats::sql::ddl;
use alluvium_query::host::Freshness;
use alluvium_query::{QueryResult, SqlError};
use futures::TryStreamExt;

use super::task::{Result, Task, TaskError};
use crate::view::Begin;

/// The key in a file's metadata for the offset after its last event.
const END: &str = "alluvium.end";

/// The most events and bytes in the file of a stream, which is uploaded from memory.
const FILE_EVENTS_MAX: u64 = 1 << 20;
const FILE_BYTES_MAX: u64 = 64 << 20;

pub(super) async fn run(task: &Task, interval: Duration) -> Result<()> {
    let store = task.store()?;
    match task.stream().ok().filter(|stream| !stream.definition.schema.is_table()) {
        Some(stream) => export_events(task, &store, &stream, interval).await,
        None => export_rows(task, &store, interval).await,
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

async fn export_events(
    task: &Task,
    store: &Store,
    stream: &Stream,
    interval: Duration,
) -> Result<()> {
    // The reported position spares reading the whole chain, whose older files may be gone.
    let mut reached = match Begin::after(&format!("={}", task.status().position)) {
        Some(Begin::Frontier { frontier, .. }) => frontier,
        _ => Frontier::default(),
    };
    let host = task.node.statements.engine(&task.caller).host().clone();
    loop {
        let (started_at, pins) = (
            clock::now(),
            host.pin(stream, &Freshness::Linearizable).await.map_err(SqlError::from)?,
        );
        let ranges: Vec<_> =
            pins.into_iter().map(|pin| (pin.partition, pin.start, pin.end)).collect();
        for (partition, start, end) in ranges {
            let mut next = *reached.0.entry(partition).or_default();
            if end < next {
                return Err(TaskError::Other(
                    "the files have events that the stream has not; create the sink again".into(),
                ));
            }
            while next < end {
                next = export_file(task, store, (partition, next), start..end).await?;
                reached.0.insert(partition, next);
                task.reached(frontier_text(&reached), Some(started_at));
            }
        }
        task.reached(frontier_text(&reached), None);
        tokio::time::sleep(interval).await;
    }
}

/// Makes sure that the file which starts at `first` exists, and returns its end.
async fn export_file(
    task: &Task,
    store: &Store,
    (partition, first): (PartitionNumber, Offset),
    kept: std::ops::Range<Offset>,
) -> Result<Offset> {
    // The time tells the files of this sink from those of another.
    let path = store.path(Some(&format!(
        "{:x}-{}-{:020}.parquet",
        task.link.created_at.0, partition.0, first.0
    )));
    if let Some(end) = end_of(store, &path).await? {
        return Ok(end);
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
        let (stream, end) = (ddl::qualified(&task.link.local), from.advance(count));
        let range = format!(
            "_partition = {} AND _offset >= {} AND _offset < {}",
            partition.0, from.0, end.0
        );
        let rows = task.query(&format!("SELECT * FROM {stream} WHERE {range}")).await?;
        let Some(mut file) =
            write(store, rows, if count <= 1 { u64::MAX } else { FILE_BYTES_MAX }).await?
        else {
            count /= 2;
            continue;
        };
        file.annotate(END, end.0.to_string());
        return Ok(file.finish(&path, Existing::Keep).await.map(|()| end)?);
    }
}

async fn end_of(store: &Store, path: &str) -> Result<Option<Offset>> {
    let footer = match store.entry(path).await {
        Err(ConnectorError::NotFound(_)) => return Ok(None),
        entry => store.footer(&entry?).await?,
    };
    let end = footer.and_then(|footer| {
        let pairs = footer.metadata.file_metadata().key_value_metadata()?;
        pairs.iter().find(|pair| pair.key == END)?.value.as_ref()?.parse().ok()
    });
    let foreign = || TaskError::Other(format!("{} was not written by this sink", store.url(path)));
    end.map(|end| Some(Offset(end))).ok_or_else(foreign)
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
