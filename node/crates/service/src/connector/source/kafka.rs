//! Reads a Kafka topic into a stream or table, exactly once.
//!
//! Each partition of the topic has its own producer here, whose position is the offset after the
//! last record of a batch. The rows and the offset are thus stored together. A batch that reached
//! only some partitions is cut again at the same offset, and sent under the same number.
//!
//! Offsets mean nothing in a topic that was created again, so a further producer keeps the topic's
//! id as its position.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

use alluvium_base::clock::{self, Stopwatch};
use alluvium_connectors::kafka::{
    ConsumeOptions, Format, Polled, Reader, Reading, Record, Registry, decode, offsets_text, raw,
};
use alluvium_core::schema::StreamSchema;
use alluvium_formats::rows::{BATCH_BYTES_MAX, UNPACKED_BYTES_MAX};
use alluvium_runtime::error::AppendError;
use alluvium_runtime::ingest::ClientRows;
use futures::future::try_join_all;

use super::unchanged;
use super::writer::{Writer, partition_producer, topic_producer};
use crate::append::Input;
use crate::connector::task::{Result, Task, TaskError};

/// The interval at which new partitions are looked for, and the topic's id is checked.
pub(super) const DISCOVERY_INTERVAL: Duration = Duration::from_secs(3);

struct Source<'a> {
    task: &'a Task,
    options: &'a ConsumeOptions,
    reader: Reader,
    registry: Option<Registry>,
}

/// One partition of the topic.
struct Feed {
    number: i32,
    writer: Writer,
    /// The records that were read and not appended yet.
    records: Vec<Record>,
    is_at_end: bool,
}

pub(in crate::connector) async fn run(task: &Task, options: &ConsumeOptions) -> Result<()> {
    let (connectors, settings) = (&task.node.connectors, task.settings()?);
    let reader = connectors.kafka_reader(&settings, &task.link.remote.to_string()).await?;
    let source = Source { task, options, reader, registry: connectors.registry_of(&settings)? };
    let (mut feeds, mut behind_since) = (BTreeMap::new(), task.status().behind_since);
    let mut identity =
        Writer::open_as(task, &task.link.local, &topic_producer(task.object.id)).await?;
    identity.settle().await?;
    loop {
        for number in source.reader.partitions().await? {
            if let Entry::Vacant(place) = feeds.entry(number) {
                place.insert(source.open(number).await?);
            }
        }
        let has_read =
            |feed: &Feed| feed.writer.position() != 0 || feed.writer.unfinished().is_some();
        let has_start = options.start.offsets.values().any(|offset| *offset != 0);
        let has_offsets = has_start || feeds.values().any(has_read);
        check_topic_id(&source.reader, &mut identity, has_offsets).await?;
        let discovered = Stopwatch::start();
        while discovered.elapsed() < DISCOVERY_INTERVAL {
            let polled = source.reader.poll().await?;
            if polled.is_empty() {
                continue;
            }
            for (number, news) in polled {
                let Some(feed) = feeds.get_mut(&number) else { continue };
                feed.is_at_end = matches!(news, Polled::End);
                if let Polled::Record(record) = news {
                    feed.records.push(record);
                }
            }
            let appends = Vec::from_iter(feeds.values_mut().map(|feed| source.append(feed)));
            try_join_all(appends).await?;
            let is_behind = feeds.values().any(|feed| !feed.is_at_end);
            behind_since = is_behind.then(|| behind_since.unwrap_or_else(clock::now));
            let reached = feeds.values().map(|it| (it.number, it.writer.position().cast_signed()));
            task.reached(offsets_text(reached), behind_since);
        }
    }
}

/// Stores the topic's id, and fails if the source has offsets that belong to another.
pub(super) async fn check_topic_id(
    reader: &Reader,
    identity: &mut Writer,
    has_offsets: bool,
) -> Result<()> {
    let stored = identity.position();
    let Some(id) = reader.topic_id().await?.filter(|id| *id != stored) else {
        return Ok(());
    };
    if stored != 0 && has_offsets {
        let reason = "the topic was created again, so the source's offsets belong to other \
                      records; drop the source and create it again";
        return Err(TaskError::Other(reason.into()));
    }
    identity.mark(id).await
}

/// Returns the offset at which a partition is read on: `offset`, unless Kafka has deleted that.
pub(super) async fn resume_at(
    task: &Task,
    reader: &Reader,
    number: i32,
    offset: i64,
) -> Result<i64> {
    let held = reader.offsets(number).await?;
    if held.end < offset {
        return Err(TaskError::Other(format!(
            "partition {number} of the topic ends at {}, before offset {offset}; if the topic was \
             created again, create the source again",
            held.end
        )));
    }
    if offset < held.start {
        let last = held.start - 1;
        task.fail(&format!(
            "Kafka deleted the offsets {offset} to {last} of partition {number} before they were \
             read"
        ));
    }
    Ok(offset.max(held.start))
}

impl Source<'_> {
    /// Fences earlier attempts at a partition, and starts to read where they stopped.
    async fn open(&self, number: i32) -> Result<Feed> {
        let name = partition_producer(self.task.object.id, number);
        let writer = Writer::open_as(self.task, &self.task.link.local, &name).await?;
        let stored = Some(writer.position().cast_signed()).filter(|offset| *offset != 0);
        let mut next = stored.or(self.options.start.offsets.get(&number).copied());
        if let Some(offset) = next {
            next = Some(resume_at(self.task, &self.reader, number, offset).await?);
        }
        self.reader.assign(number, next).await?;
        Ok(Feed { number, writer, records: Vec::new(), is_at_end: false })
    }

    async fn append(&self, feed: &mut Feed) -> Result<()> {
        let mut count_max = usize::MAX;
        while let Some(last) = feed.records.last() {
            let unfinished = feed.writer.unfinished().map(u64::cast_signed);
            let (count, bytes_max) = match unfinished {
                Some(end) if last.offset + 1 < end => return Ok(()),
                Some(end) => {
                    (feed.records.partition_point(|record| record.offset < end), usize::MAX)
                }
                None => (feed.records.len().min(count_max), BATCH_BYTES_MAX / 2),
            };
            let (mut input, count) = self.input(feed, count, bytes_max).await?;
            input.partition =
                self.options.partitions.map(|count| feed.number.cast_unsigned() % count);
            let source = input.source.clone();
            let end = unfinished.unwrap_or_else(|| feed.records[count - 1].offset + 1);
            let mut appended = feed.writer.append(input, end.cast_unsigned()).await;

            // Some limits refuse a whole batch despite a dead-letter table. Halving ends with
            // batches that fit, or with the one record that is at fault.
            if let Err(TaskError::Append(AppendError::Invalid(error))) = &appended
                && self.task.stream()?.definition.schema.input().dead_letters.is_some()
            {
                if count == 1 {
                    let bad = vec![feed.records[0].as_bad(error.to_string())];
                    let none = ClientRows::Datums([].into());
                    let input = Input { bad, source: source.clone(), ..none.into() };
                    appended = feed.writer.append(input, end.cast_unsigned()).await;
                } else if unfinished.is_none() {
                    count_max = count / 2;
                    continue;
                }
            }
            appended.map_err(|error| {
                if !error.is_due_to_data() {
                    return error;
                }
                let remedy = "correct the stream's columns, or give it a dead-letter table";
                let first = feed.records[0].offset;
                TaskError::Other(format!("{source}, from {first}: {error}; {remedy}"))
            })?;
            feed.records.drain(..count);
            count_max = count_max.saturating_mul(2);
        }
        Ok(())
    }

    /// Converts records until decoding has made `bytes_max` of them. Also returns their number.
    async fn input(&self, feed: &Feed, count: usize, bytes_max: usize) -> Result<(Input, usize)> {
        let number = feed.number;
        let records = &feed.records[..count];
        let stream = self.task.stream()?;
        let schema = &stream.definition.schema;
        let source = format!("topic {}, partition {number}", self.task.link.remote);
        let format = self.options.format.unwrap_or_else(|| Format::of(schema));
        if format == Format::Raw {
            return Ok((Input { source, ..raw_input(schema, records)? }, records.len()));
        }
        let registry = self.registry.as_ref();
        let is_debezium = format == Format::Debezium;
        let reading = Reading { schema, registry, is_debezium, keeps_going: true, bytes_max };
        let mut found = decode(records, reading).await?;
        if is_debezium {
            let is_resent = feed.writer.unfinished().is_some();
            Box::pin(unchanged::fill(self.task, records, reading, is_resent, &mut found)).await?;
        }
        let rows = ClientRows::Datums(found.rows.into());
        let input = Input { bad: found.bad, source, positions: found.offsets, ..rows.into() };
        Ok((input, found.record_count))
    }
}

pub(super) fn raw_input(schema: &StreamSchema, records: &[Record]) -> Result<Input> {
    if !schema.is_raw() {
        return Err(TaskError::Other(format!("the stream must have the columns {}", raw::COLUMNS)));
    }
    let fits = |record: &Record| record.byte_count() < UNPACKED_BYTES_MAX;
    let (good, large): (Vec<_>, Vec<_>) = records.iter().cloned().partition(fits);
    let bad = large.iter().map(|record| record.as_bad("the record has 32 MiB or more".into()));
    let positions = good.iter().map(|record| record.offset.cast_unsigned()).collect();
    let rows = ClientRows::Columns(raw::rows(schema, &good)?);
    Ok(Input { bad: bad.collect(), positions, ..rows.into() })
}
