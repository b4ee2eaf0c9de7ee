//! Writes the changes of a view or table to a Kafka topic, as JSON values and tombstones by key.
//!
//! Each attempt reads what the topic has, starts with all rows and sends those that differ, so it
//! needs no position. The last record of each key then equals the row, even for a key that went
//! away while the sink was down. A header tells the view's records from any others in the topic.
//!
//! The attempt first takes the sink's transactional id. No earlier attempt can then add to what it
//! reads, so no change is sent twice or out of order.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_connectors::kafka::{
    Delivery, Isolation, Polled, Reader, Record, TransactionalWriter, Writer,
};
use alluvium_formats::print::to_record_values;
use arrow::array::RecordBatch;
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use super::files::frontier_text;
use super::postgres::is_upsert;
use super::subscription::{Messages, with_changes};
use crate::change_log::Steps;
use crate::connector::task::{Result, Task, TaskError};
use crate::view::{Begin, SubscriptionMessage, ViewReader};

/// The header that holds the view's name.
const VIEW_HEADER: &str = "alluvium.view";

/// The most records that await their acknowledgement.
const IN_FLIGHT_MAX: usize = 8_192;

/// The interval at which the sink looks whether another producer's transaction has ended.
const STABLE_INTERVAL: Duration = Duration::from_millis(250);

/// The longest wait for that. It exceeds the default timeout of a transaction.
const STABLE_WAIT_MAX: Duration = Duration::from_secs(75);

/// The hash for a key whose last record depends on the consumer's isolation. No value has it.
const UNSETTLED: u128 = 0;

enum Output {
    Transactional(TransactionalWriter),
    Idempotent(Writer),
}

struct Publisher<'a> {
    task: &'a Task,
    writer: Output,
    /// The indexes of the key columns in a change.
    key: Vec<usize>,
    /// True if the changes count rows, as those of a dataflow do. Those of a fold replace groups.
    counts_rows: bool,
    /// True if the key is the whole row, so that equal rows may share it.
    has_copies: bool,
    keys: HashMap<Bytes, Entry>,
    /// By key, the net number of each value that has come or gone since the last frontier.
    changed: HashMap<Bytes, Vec<(Bytes, i64)>>,
    /// The keys whose present rows the topic has refused for their size.
    too_large: BTreeSet<Bytes>,
}

#[derive(Default)]
struct Entry {
    /// The number of the view's rows that have the key.
    count: i64,
    /// The hash of the key's value in the topic.
    published: Option<u128>,
}

pub(in crate::connector) async fn run(
    task: &Task,
    key: Option<&[String]>,
    delivery: Delivery,
) -> Result<()> {
    let (connectors, settings) = (&task.node.connectors, task.settings()?);
    let (topic, view) = (task.link.remote.to_string(), task.link.local.clone());
    let (key, counts_rows, has_copies) = key_columns(task, key)?;
    task.copying();
    let reader = connectors.kafka_sink_reader(&settings, &topic, Isolation::Committed).await?;
    // This checks that the brokers are allowed and reachable, before the writer asks for its id.
    reader.partitions().await?;
    let writer = open_output(task, &topic, delivery).await?;
    let keys = match delivery {
        Delivery::AtLeastOnce => published(&reader, &view).await?,
        Delivery::Auto | Delivery::ExactlyOnce => {
            let all =
                connectors.kafka_sink_reader(&settings, &topic, Isolation::Uncommitted).await?;
            if !becomes_stable(&reader, &all).await? {
                degrade(task, delivery, "another producer keeps a transaction open in the topic")?;
            }
            settled(&reader, &all, &view).await?
        }
    };
    drop(reader);
    let changed = HashMap::new();
    let too_large = BTreeSet::new();
    let mut publisher =
        Publisher { task, writer, key, counts_rows, has_copies, keys, changed, too_large };
    with_changes(task, Begin::Snapshot, Steps::Combined, |messages| publisher.follow(messages))
        .await
}

async fn open_output(task: &Task, topic: &str, delivery: Delivery) -> Result<Output> {
    let connectors = &task.node.connectors;
    let settings = task.settings()?;
    if delivery != Delivery::AtLeastOnce {
        let id = task.remote_name();
        let error = match connectors.kafka_transactional_writer(&settings, topic, &id).await {
            Ok(writer) => return Ok(Output::Transactional(writer)),
            Err(error) => format!("cannot use the transactional id {id}: {error}"),
        };
        degrade(task, delivery, &error)?;
    }
    Ok(Output::Idempotent(connectors.kafka_writer(&settings, topic).await?))
}

/// Reports the cause for which a sink may repeat values, or fails if it must not.
fn degrade(task: &Task, delivery: Delivery, cause: &str) -> Result<()> {
    if delivery == Delivery::ExactlyOnce {
        return Err(TaskError::Other(cause.into()));
    }
    task.fail(&format!("writing at least once; {cause}"));
    task.recovered();
    Ok(())
}

/// Waits for the topic's open transactions, which hide the committed records after their first.
async fn becomes_stable(committed: &Reader, all: &Reader) -> Result<bool> {
    let watch = Stopwatch::start();
    for partition in all.partitions().await? {
        let end = all.offsets(partition).await?.end;
        while committed.offsets(partition).await?.end < end {
            if STABLE_WAIT_MAX < watch.elapsed() {
                return Ok(false);
            }
            tokio::time::sleep(STABLE_INTERVAL).await;
        }
    }
    Ok(true)
}

/// Like [`published`], for a topic to which the sink may have written in transactions.
async fn settled(committed: &Reader, all: &Reader, view: &str) -> Result<HashMap<Bytes, Entry>> {
    // Java's consumer reads aborted records by default, so a key that ends with one is sent again.
    let (mut keys, mut last) = tokio::try_join!(published(committed, view), published(all, view))?;
    for (key, entry) in &mut keys {
        if last.remove(key).is_none_or(|last| last.published != entry.published) {
            entry.published = Some(UNSETTLED);
        }
    }
    keys.extend(last.into_keys().map(|key| (key, Entry { count: 0, published: Some(UNSETTLED) })));
    Ok(keys)
}

/// Returns the key's columns, and the flags `counts_rows` and `has_copies` of a [`Publisher`].
pub(super) fn key_columns(
    task: &Task,
    named: Option<&[String]>,
) -> Result<(Vec<usize>, bool, bool)> {
    let (reader, view) = (&task.node.view_reader, &task.link.local);
    let (schema, own, counts_rows) = match reader.stored(view)? {
        Some((_, rows)) => (rows.schema, rows.key, true),
        None => {
            let groups = reader.groups(view)?;
            let own = groups.primary_key().into_iter().flat_map(|it| groups.schema.index_of(it));
            (groups.schema.clone(), own.collect(), false)
        }
    };
    let key: Vec<usize> = match named {
        Some(names) => names.iter().map(|it| Ok(schema.index_of(it)?)).collect::<Result<_>>()?,
        None => own.clone(),
    };
    if !counts_rows && BTreeSet::from_iter(&key) != BTreeSet::from_iter(&own) {
        return Err(TaskError::Other("the key must be the view's GROUP BY; leave it out".into()));
    }
    let has_copies = key.len() == schema.fields().len();
    // A change has `_change` before the view's columns.
    Ok((key.into_iter().map(|index| index + 1).collect(), counts_rows, has_copies))
}

/// Reads the keys that the view has in the topic.
async fn published(reader: &Reader, view: &str) -> Result<HashMap<Bytes, Entry>> {
    let (mut keys, mut unread) = (HashMap::new(), BTreeSet::new());
    for partition in reader.partitions().await? {
        reader.assign(partition, None).await?;
        unread.insert(partition);
    }
    let is_own = |(name, value): &(String, Option<Bytes>)| {
        name == VIEW_HEADER && value.as_ref().is_some_and(|value| value == view)
    };
    while !unread.is_empty() {
        let polled = reader.poll().await?;
        if polled.is_empty() {
            // This fails if the brokers have gone away.
            reader.partitions().await?;
        }
        for (partition, news) in polled {
            match news {
                Polled::Record(Record { key: Some(key), value, headers, .. }) => {
                    match value.filter(|_| headers.iter().any(is_own)) {
                        Some(it) => {
                            keys.insert(key, Entry { count: 0, published: Some(xxh3_128(&it)) })
                        }
                        None => keys.remove(&key),
                    };
                }
                Polled::Record(_) => {}
                Polled::End => drop(unread.remove(&partition)),
            }
        }
    }
    Ok(keys)
}

impl Publisher<'_> {
    async fn follow(&mut self, mut messages: Messages) -> Result<()> {
        let mut is_snapshot = true;
        while let Some(message) = messages.recv().await {
            let SubscriptionMessage::Changes { batch, frontier, .. } = message? else { continue };
            batch.iter().try_for_each(|changes| self.add(changes))?;
            if is_snapshot && frontier.is_some() {
                let gone = self.keys.iter().filter(|(_, entry)| entry.count == 0);
                self.changed.extend(gone.map(|(key, _)| (key.clone(), Vec::new())));
            }
            if is_snapshot || frontier.is_some() {
                self.send().await?;
            }
            if let Some((_, frontier)) = frontier {
                is_snapshot = false;
                self.report(frontier_text(&frontier));
            }
        }
        Ok(())
    }

    fn report(&self, position: String) {
        let Some(key) = self.too_large.first() else { return self.task.reached(position, None) };
        let error = format!(
            "rows are too large for the topic and were left out; raise its max.message.bytes, then \
             pause and resume the sink; {} in all, the first with the key {}",
            self.too_large.len(),
            String::from_utf8_lossy(key)
        );
        self.task.advanced_despite(&error, position, None);
    }

    fn add(&mut self, changes: &RecordBatch) -> Result<()> {
        let keys = objects(&changes.project(&self.key)?)?;
        let values = objects(&changes.project(&Vec::from_iter(1..changes.num_columns()))?)?;
        for (row, (key, value)) in keys.into_iter().zip(values).enumerate() {
            let weight = if is_upsert(changes, row) { 1 } else { -1 };
            let entry = self.keys.entry(key.clone()).or_default();
            let values = self.changed.entry(key).or_default();
            if !self.counts_rows {
                (entry.count, *values) = (weight.max(0), vec![(value, weight)]);
                continue;
            }
            entry.count += weight;
            match values.iter_mut().find(|(known, _)| *known == value) {
                Some((_, net)) => *net += weight,
                None => values.push((value, weight)),
            }
        }
        Ok(())
    }

    /// Sends one record for each key whose value differs from the topic's.
    async fn send(&mut self) -> Result<()> {
        let view = Bytes::from(self.task.link.local.clone());
        let mut records = Vec::new();
        for (key, values) in std::mem::take(&mut self.changed) {
            let entry = self.keys.entry(key.clone()).or_default();
            let (count, before) = (entry.count, entry.published);
            if 1 < count && !self.has_copies {
                let key = String::from_utf8_lossy(&key);
                return Err(TaskError::Other(format!("{count} rows have the key {key}")));
            }
            let value = values.into_iter().find(|(_, net)| 0 < *net).map(|(value, _)| value);
            let after = match count {
                0 => self.keys.remove(&key).and(None),
                _ => {
                    entry.published = value.as_deref().map(xxh3_128).or(before);
                    entry.published
                }
            };
            if after != before {
                self.too_large.remove(&key);
                let headers = vec![(VIEW_HEADER.to_owned(), Some(view.clone()))];
                records.push(Record { key: Some(key), value, headers, ..Record::default() });
            }
        }
        for records in records.chunks(IN_FLIGHT_MAX) {
            // Without transactions, a former runner has to stop by itself.
            self.task.check_in_charge().await?;
            let refused = match &self.writer {
                Output::Transactional(writer) => writer.write(records).await?,
                Output::Idempotent(writer) => writer.write(records).await?,
            };
            let rows = refused.into_iter().filter(|record| record.value.is_some());
            self.too_large.extend(rows.filter_map(|record| record.key.clone()));
        }
        Ok(())
    }
}

/// Returns each row as a JSON object.
pub(super) fn objects(rows: &RecordBatch) -> Result<Vec<Bytes>> {
    if rows.num_columns() == 0 {
        return Ok(vec![Bytes::from_static(b"{}"); rows.num_rows()]);
    }
    let text = to_record_values(rows)?;
    let lines = text.split(|byte| *byte == b'\n').take(rows.num_rows());
    Ok(lines.map(Bytes::copy_from_slice).collect())
}
