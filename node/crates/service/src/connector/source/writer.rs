//! The producer through which a source appends, or a webhook sink keeps its state, one batch at a
//! time.

use std::ops::Range;
use std::sync::Arc;

use alluvium_core::foreign::{Link, Remote};
use alluvium_core::ids::{Offset, Sequence, StreamId};
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::partition::ProducerSequence;
use alluvium_core::schema::table::DELETED;
use alluvium_formats::columns::log_schema;
use arrow::array::{BooleanArray, RecordBatch};
use arrow::datatypes::{DataType, Field, Schema};

use crate::append::producers::ProducerEpoch;
use crate::append::{AppendService, Input};
use crate::client::ClientContext;
use crate::connector::task::{Result, Task};

pub(in crate::connector) struct Writer {
    appends: Arc<AppendService>,
    owner: Caller,
    stream: String,
    /// Its `next` and `position` follow the acknowledged batches.
    producer: ProducerEpoch,
}

/// Returns the names of a source's producers: for its stream, and for its table of files.
fn producer_names(source: u64) -> [String; 2] {
    [format!("source:{source}"), format!("source:{source}:files")]
}

/// Returns the name of a source's producer for one partition of a topic.
pub(super) fn partition_producer(source: u64, partition: i32) -> String {
    format!("source:{source}:{partition}")
}

/// Returns the name of the producer whose position is the id of a source's topic.
pub(super) fn topic_producer(source: u64) -> String {
    format!("source:{source}:topic")
}

/// Returns the name of a source's producer for a table that it replicates.
pub(super) fn table_producer(source: u64, link: &Link, table: StreamId) -> String {
    let [only, _] = producer_names(source);
    if matches!(link.remote, Remote::Schema { .. }) { format!("{only}:{}", table.0) } else { only }
}

/// Returns the name of the producer of a webhook sink.
pub(in crate::connector) fn sink_producer(sink: u64) -> String {
    format!("sink:{sink}")
}

/// Returns true for the name of any producer of a source or sink.
pub(crate) fn is_producer_of(id: u64, name: &str) -> bool {
    format!("{name}:").starts_with(&format!("source:{id}:")) || name == sink_producer(id)
}

/// Returns the stream or table to which a producer of a source writes, unless the source
/// replicates.
pub(crate) fn stream_of_producer<'a>(source: u64, link: &'a Link, producer: &str) -> &'a str {
    let [_, of_files] = producer_names(source);
    link.files_table.as_deref().filter(|_| producer == of_files).unwrap_or(&link.local)
}

impl Writer {
    /// Fences the source's earlier attempts.
    pub(super) async fn open(task: &Task, stream: &str) -> Result<Writer> {
        let name = &producer_names(task.object.id)[usize::from(stream != task.link.local)];
        Writer::open_as(task, stream, name).await
    }

    /// Like [`Writer::open`], with the producer that has this name.
    pub(in crate::connector) async fn open_as(
        task: &Task,
        stream: &str,
        name: &str,
    ) -> Result<Writer> {
        let writer = Writer::new(&task.node.appends, &task.caller, stream, name).await?;
        // `PAUSE` and `DROP` fence only the epochs that were opened before them.
        task.check_in_charge().await?;
        Ok(writer)
    }

    /// Like [`Writer::open_as`], outside a task.
    pub(super) async fn new(
        appends: &Arc<AppendService>,
        owner: &Caller,
        stream: &str,
        name: &str,
    ) -> Result<Writer> {
        let producer = appends.open_producer(name, stream).await?;
        Ok(Writer {
            appends: Arc::clone(appends),
            owner: owner.clone(),
            stream: stream.to_owned(),
            producer,
        })
    }

    /// Like [`Writer::open`], for a source that does not send the same batch again.
    pub(super) async fn open_settled(task: &Task, stream: &str) -> Result<Writer> {
        let mut writer = Writer::open(task, stream).await?;
        writer.settle().await?;
        Ok(writer)
    }

    /// Gives up a batch that has reached only some partitions. Those would take a different batch
    /// with its number for a duplicate.
    pub(super) async fn settle(&mut self) -> Result<()> {
        while self.producer.next < self.producer.end {
            let position = self.position().min(self.producer.next_position.unwrap_or(u64::MAX));
            self.mark(position).await?;
        }
        Ok(())
    }

    /// Returns the position that all partitions have reached, or 0 if there is none.
    pub(super) fn position(&self) -> u64 {
        self.producer.position
    }

    /// Returns the position of the next batch, if that has reached some partitions already.
    pub(super) fn unfinished(&self) -> Option<u64> {
        self.producer.next_position.filter(|_| self.producer.next < self.producer.end)
    }

    /// Returns the number of the next batch.
    pub(super) fn next(&self) -> Sequence {
        self.producer.next
    }

    /// Returns the stamp with which a mirror extends a partition by some offsets.
    pub(super) fn mirror_stamp(&self, offsets: Range<Offset>) -> ProducerSequence {
        ProducerSequence::of_mirror(self.producer.id, self.producer.epoch, offsets)
    }

    /// Stores a position without rows.
    pub(super) async fn mark(&mut self, position: u64) -> Result<()> {
        let served = self.appends.stream(&self.stream).await?;
        let schema = &served.stream.definition.schema;
        let columns = schema.input_columns().filter_map(|it| schema.position(&it.name));
        let none = RecordBatch::new_empty(log_schema(schema)).project(&Vec::from_iter(columns))?;
        self.append(Input::replicated(none), position).await
    }

    /// Appends rows, and with them the position from which the source resumes.
    pub(in crate::connector) async fn append(
        &mut self,
        rows: impl Into<Input>,
        position: u64,
    ) -> Result<()> {
        let ProducerEpoch { id, epoch, next, .. } = self.producer;
        let stamp = ProducerSequence { producer: id, epoch, sequence: next, position };
        let appends = &self.appends;
        let owner = ClientContext::new(self.owner.clone(), None);
        Box::pin(appends.append_waiting(&owner, &self.stream, Some(stamp), rows)).await?;
        (self.producer.next, self.producer.position) = (next.next(), position);
        Ok(())
    }
}

/// Adds the column that tells which rows of a table are deleted.
pub(super) fn with_deletions(rows: &RecordBatch, is_deleted: Vec<bool>) -> Result<RecordBatch> {
    let (mut fields, mut columns) = (rows.schema().fields().to_vec(), rows.columns().to_vec());
    fields.push(Arc::new(Field::new(DELETED, DataType::Boolean, true)));
    columns.push(Arc::new(BooleanArray::from(is_deleted)));
    Ok(RecordBatch::try_new(Arc::new(Schema::new(fields)), columns)?)
}
