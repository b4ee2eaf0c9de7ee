//! Reads a Kafka topic into a stream or table, exactly once.
//!
//! Each partition of the topic has its own producer here, whose position is the offset after the
//! last record of a batch. The rows and the offset are thus stored together. A batch that reached
//! only some partitions is cut again at the same offset, and sent under the same number.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

use alluvium_base::clock::{self, Stopwatch};
use alluvium_connectors::kafka::{
    ConsumeOptions, Format, Polled, Reader, Reading, Record, Registry, objects, offsets_text, raw,
};
use alluvium_formats::rows::BATCH_BYTES_MAX;
use alluvium_runtime::ingest::ClientRows;
use futures::future::try_join_all;

use super::writer::{Writer, partition_producer};
use crate::append::Input;
use crate::connector::task::{Result, Task, TaskError};

/// The interval at which new partitions are looked for.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(3);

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
    loop {
        for number in source.reader.partitions().await? {
            if let Entry::Vacant(place) = feeds.entry(number) {
                place.insert(source.open(number).await?);
            }
        }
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

impl Source<'_> {
    /// Fences earlier attempts at a partition, and starts to read where they stopped.
    async fn open(&self, number: i32) -> Result<Feed> {
        let name = partition_producer(self.task.object.id, number);
        let writer = Writer::open_as(self.task, &self.task.link.local, &name).await?;
        let stored = Some(writer.position().cast_signed()).filter(|offset| *offset != 0);
        let mut next = stored.or(self.options.offsets.get(&number).copied());
        if let Some(offset) = next {
            let held = self.reader.offsets(number).await?;
            if held.end < offset {
                return Err(TaskError::Other(format!(
                    "partition {number} of the topic ends at {}, before offset {offset}; if the \
                     topic was created again, create the source again",
                    held.end
                )));
            }
            if offset < held.start {
                let last = held.start - 1;
                self.task.fail(&format!(
                    "Kafka deleted the offsets {offset} to {last} of partition {number} before \
                     they were read"
                ));
                next = None;
            }
        }
        self.reader.assign(number, next).await?;
        Ok(Feed { number, writer, records: Vec::new(), is_at_end: false })
    }

    async fn append(&self, feed: &mut Feed) -> Result<()> {
        while let Some(last) = feed.records.last() {
            let unfinished = feed.writer.unfinished().map(u64::cast_signed);
            let mut count = match unfinished {
                Some(end) if last.offset + 1 < end => return Ok(()),
                Some(end) => feed.records.partition_point(|record| record.offset < end),
                None => feed.records.len(),
            };
            let mut input = self.input(feed.number, &feed.records[..count]).await?;
            // Avro grows when it becomes JSON.
            while unfinished.is_none() && 1 < count && BATCH_BYTES_MAX / 2 < input.rows.byte_count()
            {
                count /= 2;
                input = self.input(feed.number, &feed.records[..count]).await?;
            }
            let (first, source) = (feed.records[0].offset, input.source.clone());
            let end = unfinished.unwrap_or_else(|| feed.records[count - 1].offset + 1);
            feed.writer.append(input, end.cast_unsigned()).await.map_err(|error| {
                let remedy = "correct the stream's columns, or give it a dead-letter table";
                match error.is_due_to_data() {
                    true => TaskError::Other(format!("{source}, from {first}: {error}; {remedy}")),
                    false => error,
                }
            })?;
            feed.records.drain(..count);
        }
        Ok(())
    }

    async fn input(&self, number: i32, records: &[Record]) -> Result<Input> {
        let stream = self.task.stream()?;
        let schema = &stream.definition.schema;
        let source = format!("topic {}, partition {number}", self.task.link.remote);
        let format = self.options.format.unwrap_or_else(|| Format::of(schema));
        if format == Format::Raw && !raw::is_raw(schema) {
            return Err(TaskError::Other(format!(
                "the stream must have the columns {}",
                raw::COLUMNS
            )));
        }
        let (rows, positions, bad) = if format == Format::Raw {
            let offsets = records.iter().map(|record| record.offset.cast_unsigned()).collect();
            (ClientRows::Columns(raw::rows(schema, records)?), offsets, Vec::new())
        } else {
            let (registry, is_debezium) = (self.registry.as_ref(), format == Format::Debezium);
            let found = objects(records, Reading { schema, registry, is_debezium, isolates: true });
            let found = found.await?;
            (ClientRows::Json(found.json.into()), found.offsets, found.bad)
        };
        Ok(Input { bad, source, positions, ..rows.into() })
    }
}
