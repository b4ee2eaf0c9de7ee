//! Writes the records of a raw stream to the same partitions of a Kafka topic, exactly once.
//!
//! Each transaction commits the stream's offsets as those of a group in that cluster. Kafka expires
//! the offsets of an idle group, and the position in the catalog then takes their place.

use std::collections::BTreeMap;
use std::time::Duration;

use alluvium_base::clock;
use alluvium_connectors::kafka::{Record, RecordWriter, Start, offsets_text, parse_offsets, raw};
use alluvium_core::ids::Offset;
use alluvium_formats::columns::offsets;
use futures::future::select_all;

use crate::client::ClientContext;
use crate::connector::task::{Result, Task, TaskError};
use crate::subscription::reader::{PartitionReader, Read};

/// The size of the reads of all partitions in one round.
const ROUND_BYTES: usize = 8 << 20;

/// The longest wait for records, after which a partition that has moved is noticed.
const IDLE_WAIT: Duration = Duration::from_secs(1);

/// The next offset in each partition of the stream.
type Position = BTreeMap<i32, i64>;

pub(in crate::connector) async fn run(task: &Task, start: &Start) -> Result<()> {
    let served = task.node.appends.stream(&task.link.local).await?;
    let topic = task.link.remote.to_string();
    let writer = task
        .node
        .connectors
        .kafka_record_writer(&task.settings()?, &topic, &task.remote_name())
        .await?;
    let count = served.partitions.len();
    if writer.group().partitions().await?.len() < count || !served.stream.definition.schema.is_raw()
    {
        let reason = format!("the stream must be raw, and the topic must have {count} partitions");
        return Err(TaskError::Other(reason));
    }
    let mut position = start.offsets.clone();
    position.extend(parse_offsets(&task.status().position).unwrap_or_default());
    position.extend(
        writer.group().committed().await?.into_iter().map(|(number, (next, _))| (number, next)),
    );

    let by = ClientContext::new(task.caller.clone(), None);
    let mut readers = Vec::new();
    for partition in &served.partitions {
        let mut reader = PartitionReader::new(&task.node, &by, &served, partition.number);
        reader.limit_reads(ROUND_BYTES / count);
        readers.push(reader);
    }
    let mut behind_since = task.status().behind_since;
    loop {
        let mut after = position.clone();
        let mut records = Vec::new();
        let mut is_behind = false;
        for (number, reader) in (0..).zip(&mut readers) {
            let (found, next) = read(task, reader, position.get(&number).copied()).await?;
            records.extend(found.into_iter().map(|record| (number, record)));
            after.insert(number, next);
            is_behind |= next.cast_unsigned() < reader.peek().end.0;
        }
        write(task, &writer, &records, position).await?;
        position = after;
        behind_since = is_behind.then(|| behind_since.unwrap_or_else(clock::now));
        task.reached(offsets_text(position.clone()), behind_since);
        if !is_behind {
            let changes =
                Vec::from_iter(readers.iter_mut().map(|reader| Box::pin(reader.changed())));
            drop(tokio::time::timeout(IDLE_WAIT, select_all(changes)).await);
        }
    }
}

/// Reads the records from an offset, or from the start. Also returns the offset after them.
async fn read(
    task: &Task,
    reader: &mut PartitionReader,
    from: Option<i64>,
) -> Result<(Vec<Record>, i64)> {
    let mut next = from.unwrap_or_default();
    let mut records = Vec::new();
    match reader.read(Offset(next.cast_unsigned())).await? {
        Read::Events { rows, next: end } => {
            let offsets = offsets::of(&rows).values().iter();
            records.extend(offsets.map(|&offset| Record { offset, ..Record::default() }));
            raw::fill(&mut records, &rows);
            next = end.0.cast_signed();
        }
        Read::Deleted { start } => {
            if from.is_some() {
                task.fail(&format!("retention deleted {next}..{start} before they were written"));
            }
            next = start.0.cast_signed();
        }
        Read::Pending => {}
    }
    Ok((records, next))
}

/// Commits records in order. Halving finds those that the topic refuses for their size.
async fn write(
    task: &Task,
    writer: &RecordWriter,
    records: &[(i32, Record)],
    mut position: Position,
) -> Result<()> {
    let mut groups = vec![records];
    while let Some(group) = groups.pop().filter(|group| !group.is_empty()) {
        let mut after = position.clone();
        after.extend(group.iter().map(|(number, record)| (*number, record.offset + 1)));
        if writer.commit(group, &after).await? {
            position = after;
        } else if let [(number, Record { offset, .. })] = group {
            task.fail(&format!(
                "the record at {number}:{offset} is too large for the topic, and was left out"
            ));
        } else {
            let (earlier, later) = group.split_at(group.len() / 2);
            groups.extend([later, earlier]);
        }
    }
    Ok(())
}
