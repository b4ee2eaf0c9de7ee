//! Copies a Kafka topic into a raw stream in which each record keeps its partition and offset.
//!
//! The end of each local partition is the mirror's position in the topic. Offsets that have no
//! committed record there, such as the markers of transactions, become gaps.

use alluvium_base::clock::{self, Stopwatch};
use alluvium_connectors::kafka::{Polled, Reader, Record, Start, offsets_text};
use alluvium_core::ids::{Offset, PartitionNumber};
use alluvium_formats::rows::UNPACKED_BYTES_MAX;
use alluvium_formats::sql::ddl;
use futures::future::try_join_all;
use parking_lot::Mutex;

use super::kafka::{DISCOVERY_INTERVAL, check_topic_id, raw_input, resume_at};
use super::mirrored_groups;
use super::writer::{Writer, topic_producer};
use crate::client::ClientContext;
use crate::connector::task::{Result, Task, TaskError};
use crate::subscription::reader::held_offsets;

struct Mirror<'a> {
    task: &'a Task,
    reader: Reader,
    /// The producer that fences earlier attempts. Its position is the topic's id.
    identity: Writer,
}

/// One partition of the topic.
struct Feed {
    number: i32,
    /// The end of the local partition.
    end: i64,
    /// The records that were read and not appended yet.
    records: Vec<Record>,
    is_at_end: bool,
}

pub(in crate::connector) async fn run(task: &Task, start: &Start) -> Result<()> {
    let topic = task.link.remote.to_string();
    let reader = task.node.connectors.kafka_mirror_reader(&task.settings()?, &topic).await?;
    let mut identity =
        Writer::open_as(task, &task.link.local, &topic_producer(task.object.id)).await?;
    identity.settle().await?;
    let mut mirror = Mirror { task, reader, identity };
    let feeds = mirror.open(start).await?;
    let group_error = Mutex::new(None);
    tokio::select! {
        ended = mirror.follow(feeds, &group_error) => ended,
        () = mirrored_groups::follow(task, &group_error) => Ok(()),
    }
}

impl Mirror<'_> {
    /// Gives the stream the topic's partitions, and starts to read each at its local end.
    async fn open(&mut self, start: &Start) -> Result<Vec<Feed>> {
        let task = self.task;
        let count = self.reader.partitions().await?.len();
        if (task.stream()?.definition.partitions as usize) < count {
            let name = ddl::qualified(&task.link.local);
            task.query(&format!("ALTER STREAM {name} SET (partitions = {count})")).await?;
        }
        let served = task.node.appends.stream(&task.link.local).await?;
        let mut feeds = Vec::new();
        for partition in served.partitions.iter().take(count) {
            let end = held_offsets(&served, partition.number).await?.end.0.cast_signed();
            let number = partition.number.0.cast_signed();
            feeds.push(Feed { number, end, records: Vec::new(), is_at_end: false });
        }
        self.check_topic(&feeds).await?;
        for feed in &mut feeds {
            let next = match feed.end.max(start.offsets.get(&feed.number).copied().unwrap_or(0)) {
                0 => self.reader.offsets(feed.number).await?.start,
                offset => resume_at(task, &self.reader, feed.number, offset).await?,
            };
            self.append(feed, next).await?;
            self.reader.assign(feed.number, Some(next)).await?;
        }
        Ok(feeds)
    }

    async fn check_topic(&mut self, feeds: &[Feed]) -> Result<()> {
        let has_offsets = feeds.iter().any(|feed| feed.end != 0);
        check_topic_id(&self.reader, &mut self.identity, has_offsets).await
    }

    /// Copies records until the topic gains partitions.
    async fn follow(
        &mut self,
        mut feeds: Vec<Feed>,
        group_error: &Mutex<Option<String>>,
    ) -> Result<()> {
        let mut behind_since = self.task.status().behind_since;
        let mut discovered = Stopwatch::start();
        loop {
            if DISCOVERY_INTERVAL <= discovered.elapsed() {
                if feeds.len() < self.reader.partitions().await?.len() {
                    return Ok(());
                }
                self.check_topic(&feeds).await?;
                discovered = Stopwatch::start();
            }
            for (number, news) in self.reader.poll().await? {
                let Some(feed) = feeds.get_mut(number.cast_unsigned() as usize) else { continue };
                feed.is_at_end = matches!(news, Polled::End);
                if let Polled::Record(record) = news {
                    feed.records.push(record);
                }
            }
            let passed = self.reader.positions().await?;
            let mut appends = Vec::new();
            for feed in &mut feeds {
                let passed = passed.get(&feed.number).copied().unwrap_or_default();
                appends.push(self.append(feed, passed));
            }
            try_join_all(appends).await?;

            let is_behind = feeds.iter().any(|feed| !feed.is_at_end);
            behind_since = is_behind.then(|| behind_since.unwrap_or_else(clock::now));
            let position = offsets_text(feeds.iter().map(|feed| (feed.number, feed.end)));
            match &*group_error.lock() {
                Some(error) => self.task.advanced_despite(error, position, behind_since),
                None => self.task.reached(position, behind_since),
            }
        }
    }

    /// Appends the records of a feed, and then a gap up to `passed`.
    async fn append(&self, feed: &mut Feed, passed: i64) -> Result<()> {
        let mut records = std::mem::take(&mut feed.records);
        for large in records.extract_if(.., |record| UNPACKED_BYTES_MAX <= record.byte_count()) {
            let place = offsets_text([(feed.number, large.offset)]);
            self.task.fail(&format!("the record at {place} has 32 MiB or more, and was left out"));
        }
        let mut runs = Vec::new();
        let offset = |offset: i64| Offset(offset.cast_unsigned());
        for run in records.chunk_by(|one, next| one.offset + 1 == next.offset) {
            if run[0].offset < feed.end {
                return Err(TaskError::Other("the topic was truncated below the mirror".into()));
            }
            let end = run[run.len() - 1].offset + 1;
            runs.push((self.identity.mirror_stamp(offset(feed.end)..offset(end)), run.len()));
            feed.end = end;
        }
        if feed.end < passed {
            runs.push((self.identity.mirror_stamp(offset(feed.end)..offset(passed)), 0));
            feed.end = passed;
        }
        if runs.is_empty() {
            return Ok(());
        }
        let Task { node, link, caller, .. } = self.task;
        let input = raw_input(&self.task.stream()?.definition.schema, &records)?;
        let by = ClientContext::new(caller.clone(), None);
        let partition = PartitionNumber(feed.number.cast_unsigned());
        Ok(Box::pin(node.appends.append_mirrored(&by, &link.local, partition, input, &runs))
            .await?)
    }
}
