//! Restores one stream of a backup into a running cluster.
//!
//! The events form one sequence, partition after partition, and are appended by a producer that is
//! named after the backup and the stream. A batch's position is the number of events up to its end.
//! A file with gaps leaves its first positions unused.
//! Batches depend only on the files, so a repeated run continues where the last one stopped.

use std::sync::Arc;

use alluvium_client::appender::{AppendFailed, Appender, Batch, ProducerLife};
use alluvium_client::{Client, Freshness, Rows, Summary};
use alluvium_core::ids::{Offset, PartitionNumber};
use alluvium_core::meta::check_table_name;
use alluvium_core::meta::names::NAME_BYTES_MAX;
use alluvium_core::schema::{DeletedEvents, OffsetSet};
use arrow::compute::filter_record_batch;

use alluvium_core::stream::StreamDefinition;
use alluvium_formats::columns::{log_schema, offsets};
use alluvium_formats::layout::Layout;
use alluvium_formats::sql::ddl;
use arrow::datatypes::SchemaRef;
use arrow::record_batch::RecordBatch;
use bytes::Bytes;
use serde_json::json;

use super::RestoreArgs;
use super::detach::{detach, detach_from_tier};
use super::folder::Folder;
use super::manifest::{FileEntry, Manifest, StreamEntry};
use crate::error::{CliError, say_notice};
use crate::ingest::batches::Batches;
use crate::ingest::input::RowSource;
use crate::ingest::stream_schema;
use crate::output::Output;
use crate::status::format_count;

/// Rows per batch. An interrupted restore can be continued only with the same value.
const BATCH_ROWS: u64 = 10_000;

/// The events of a file, or why they cannot be decoded.
pub type Events = Box<dyn Iterator<Item = Result<RecordBatch, String>>>;

/// Decodes the contents of a file into the segment schema of a layout. The binary supplies it.
pub type Decode = fn(Bytes, Arc<Layout>) -> Result<Events, String>;

/// Restores the stream `name` and returns the manifest of the backup.
pub async fn restore(args: &RestoreArgs, name: &str, decode: Decode) -> Result<Manifest, CliError> {
    let target = args.new_name.as_deref().unwrap_or(name);
    check_table_name(target).map_err(|error| CliError::Usage(error.to_string()))?;
    let folder = Folder::open(&args.folder).await?;
    let mut manifest = folder.choose(args.backup.as_deref()).await?;
    let catalog = manifest.catalog()?;
    let entry = manifest.streams.iter_mut().find(|stream| stream.name == name);
    let Some((entry, stream)) = entry.zip(catalog.streams().get(name)) else {
        return Err(CliError::Failed(format!(
            "{} has no stream \"{name}\"; `alluvium backup list -o json` shows its streams",
            manifest.id
        )));
    };
    if stream.definition.schema.is_table() {
        return Err(CliError::Failed(format!(
            "\"{name}\" has a primary key, and such a table cannot be restored alone; restore the \
             whole backup into a data directory, and copy the table's rows from there"
        )));
    }
    // A log can still have the records that Kafka's DeleteRecords has deleted.
    for (number, partition) in (0..).zip(&mut entry.partitions) {
        let deleted_end = catalog.holds().cleanup(stream.id, PartitionNumber(number)).start.0;
        partition.start = partition.start.max(deleted_end.min(partition.end));
    }
    let mut definition = StreamDefinition { name: target.into(), ..stream.definition.clone() };
    if target != name {
        // The original may still have the topic.
        definition.schema.forget_topic_name();
    }
    definition.schema =
        detach_from_tier(definition.schema).map_err(|error| CliError::Failed(error.to_string()))?;
    let sequences = detach(&mut definition, catalog.sequences());
    let client = args.connect.connect().await?;
    let hash = |name: &str| format!("{:08x}", crc32fast::hash(name.as_bytes()));
    // With its schema, a name may be too long for the name of a producer.
    let source = if name.len() <= NAME_BYTES_MAX { name.to_owned() } else { hash(name) };
    let producer = format!("restore:{}:{source}:{}", manifest.id, hash(target));
    let session = open(&client, &definition, &sequences, &producer).await?;
    let appender = Appender::new(&client, target, session).sending_parts();
    let (schema, layout) =
        (log_schema(&definition.schema), Arc::new(Layout::new(&definition.schema)));
    let may_have_gaps = definition.schema.is_raw() || definition.schema.version() != 0;
    let mut run = Run { folder: &folder, schema, layout, may_have_gaps, decode, appender, session };
    run.append_all(entry, definition.schema.deleted()).await?;
    Ok(manifest)
}

/// Describes a finished restore.
pub(super) fn report(
    manifest: &Manifest,
    name: &str,
    args: &RestoreArgs,
    output: Output,
) -> Result<String, CliError> {
    let (id, target) = (&manifest.id, args.new_name.as_deref().unwrap_or(name));
    let entry = manifest.streams.iter().find(|stream| stream.name == name);
    let mut events = 0;
    if let Some((entry, stream)) = entry.zip(manifest.catalog()?.streams().get(name)) {
        for (number, partition) in (0..).zip(&entry.partitions) {
            let deleted = stream.definition.schema.deleted().of(PartitionNumber(number));
            events += kept(&deleted, partition.start, partition.end);
        }
    }
    Ok(match output {
        Output::Json => format!(
            "{}\n",
            json!({ "backup": id, "stream": name, "restored_as": target, "event_count": events })
        ),
        Output::Table => format!(
            "restored stream {name} of {id} as {target}: {} events\nits offsets and append times \
             are new; its views, grants, policies and producers were not restored\n",
            format_count(events)
        ),
    })
}

/// Creates the stream and opens the producer. An existing stream is accepted if the producer has
/// appended to it, or if it is as a run that stopped before its first batch would have left it.
async fn open(
    client: &Client,
    definition: &StreamDefinition,
    after_creation: &[String],
    producer: &str,
) -> Result<ProducerLife, CliError> {
    let name = &definition.name;
    let listed = format!("SELECT 1 FROM system.streams WHERE name = '{name}'");
    if execute(client, &listed).await?.row_count == 0 {
        execute(client, &ddl::create_stream(definition)).await?;
        for statement in after_creation {
            execute(client, statement).await?;
        }
        return Ok(client.open_producer(producer, name).await?);
    }
    let (partitions, retention) =
        (definition.partitions, ddl::retention_text(definition.retention));
    let alike = format!("{listed} AND partitions = {partitions} AND retention = '{retention}'");
    // Opening a producer creates it, which a refused restore must not do.
    let known = format!("SELECT 1 FROM system.producers WHERE producer = '{producer}'");
    if execute(client, &alike).await?.row_count != 0
        && (execute(client, &known).await?.row_count != 0
            || is_untouched(client, definition).await?)
    {
        let session = client.open_producer(producer, name).await?;
        let has_begun = session.next_sequence != 0 || session.next_position.is_some();
        if has_begun || is_untouched(client, definition).await? {
            return Ok(session);
        }
    }
    Err(CliError::Failed(format!(
        "stream \"{name}\" already exists and is not an interrupted restore of this backup; choose \
         another name with --as, or the backup of the interrupted restore with --backup"
    )))
}

/// Returns true if the existing stream has the columns of `definition` and never had an event.
async fn is_untouched(client: &Client, definition: &StreamDefinition) -> Result<bool, CliError> {
    let name = &definition.name;
    let read = execute(client, &format!("SELECT 1 FROM \"{name}\" LIMIT 1")).await?;
    let mut ends = read.as_of.iter().flat_map(|frontier| frontier.offsets.values());
    let is_empty = read.row_count == 0 && ends.all(|end| *end == 0);
    Ok(is_empty
        && log_schema(&stream_schema(client, name).await?) == log_schema(&definition.schema))
}

async fn execute(client: &Client, sql: &str) -> Result<Summary, CliError> {
    let (_, summary) = client.query(sql, &Freshness::Latest).await?.collect().await?;
    Ok(summary)
}

struct Run<'a> {
    folder: &'a Folder,
    /// The stream's log schema.
    schema: SchemaRef,
    layout: Arc<Layout>,
    /// True if the stream may have been a raw one, whose files can lack offsets.
    may_have_gaps: bool,
    decode: Decode,
    appender: Appender,
    /// The producer's session, advanced with each batch that is sent.
    session: ProducerLife,
}

impl Run<'_> {
    async fn append_all(
        &mut self,
        stream: &StreamEntry,
        deleted: &DeletedEvents,
    ) -> Result<(), CliError> {
        let mut end = 0;
        for (number, partition) in (0..).zip(&stream.partitions) {
            let deleted = deleted.of(PartitionNumber(number));
            for file in &partition.files {
                end += kept(&deleted, file.first.max(partition.start), file.end);
                if self.session.position < end {
                    self.append_file(file, Offset(partition.start), &deleted, end).await?;
                }
            }
        }
        if let Some(notice) = self.appender.notices().first() {
            say_notice(notice);
        }
        Ok(())
    }

    /// Appends the events that the stream lacks from a file whose last event has position `end`.
    async fn append_file(
        &mut self,
        file: &FileEntry,
        start: Offset,
        deleted: &OffsetSet,
        end: u64,
    ) -> Result<(), CliError> {
        let (mut reader, mut contents) = (self.folder.read(file)?, Vec::new());
        while let Some(piece) = reader.next().await? {
            contents.extend_from_slice(&piece);
        }
        let contents = Bytes::from(contents);
        let open = || {
            let events = (self.decode)(contents.clone(), Arc::clone(&self.layout))
                .map_err(|reason| unreadable(file, &reason))?;
            Ok::<_, CliError>(FileEvents {
                file,
                events,
                deleted,
                start,
                schema: SchemaRef::clone(&self.schema),
            })
        };
        let mut count = kept(deleted, file.first.max(start.0), file.end);
        if self.may_have_gaps {
            let mut events = open()?;
            count = 0;
            while let Some(rows) = events.next()? {
                count += rows.num_rows() as u64;
            }
        }
        let mut batches = Batches::new(open()?, BATCH_ROWS, false);
        self.session.position = self.session.position.max(end.saturating_sub(count));
        let skipped = count - (end - self.session.position);
        batches.skip(skipped)?;
        if let Some(next) = self.session.next_position.take_if(|_| count != 0) {
            batches.end_next_at(skipped + next.saturating_sub(self.session.position));
        }
        while let Some(encoded) = batches.next_batch()? {
            self.session.position += encoded.event_count;
            let ProducerLife { next_sequence: sequence, position, .. } = self.session;
            let batch = Batch { sequence, position, event_count: encoded.event_count };
            self.appender.append(batch, Rows::ArrowIpc(encoded.rows)).await.map_err(interrupted)?;
            self.session.next_sequence += 1;
        }
        while self.appender.next_ack().await.map_err(interrupted)?.is_some() {}
        if self.session.position != end {
            return Err(unreadable(file, "its number of events does not match the manifest"));
        }
        Ok(())
    }
}

struct FileEvents<'a> {
    file: &'a FileEntry,
    events: Events,
    deleted: &'a OffsetSet,
    /// The first offset that retention has left.
    start: Offset,
    /// The stream's log schema.
    schema: SchemaRef,
}

impl RowSource for FileEvents<'_> {
    fn next(&mut self) -> Result<Option<RecordBatch>, CliError> {
        let rows =
            self.events.next().transpose().map_err(|reason| unreadable(self.file, &reason))?;
        // The hidden columns follow the stream's own, which have their stored names.
        let own = |rows: RecordBatch| {
            let rows = offsets::within(&rows, self.start..Offset(self.file.end));
            let kept = self.deleted.lacks_each(offsets::of(&rows).values());
            let columns = rows.columns()[..self.schema.fields().len()].to_vec();
            let rows = RecordBatch::try_new(SchemaRef::clone(&self.schema), columns)?;
            filter_record_batch(&rows, &kept.into())
        };
        rows.map(own).transpose().map_err(|error| unreadable(self.file, &error.to_string()))
    }
}

/// Returns the number of events in `first..end` that were not deleted.
fn kept(deleted: &OffsetSet, first: u64, end: u64) -> u64 {
    let first = first.min(end);
    end - first - deleted.count(Offset(first)..Offset(end))
}

fn unreadable(file: &FileEntry, reason: &str) -> CliError {
    CliError::Failed(format!("read {}: {reason}; restore from another backup", file.file))
}

fn interrupted(failed: AppendFailed) -> CliError {
    let AppendFailed { batch, reason } = failed;
    let restored = format_count(batch.position - batch.event_count);
    CliError::Failed(format!(
        "{reason}; {restored} events are restored, run the command again to continue"
    ))
}
