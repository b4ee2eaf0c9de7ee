//! Appends records to a change log in batches, as its only producer.

use std::sync::Arc;

use alluvium_core::change_log::Mark;
use alluvium_core::ids::Offset;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::partition::ProducerSequence;
use alluvium_core::stream::Stream;
use alluvium_query::change_records::RecordBuffer;
use alluvium_query::{PinnedLog, SqlError};

use super::{PARTITION, engine};
use crate::append::Input;
use crate::client::ClientContext;
use crate::node::Node;

/// The size of a batch, unless it has one larger record.
const BATCH_BYTES: usize = 1 << 20;

pub(super) struct Appender<'a> {
    node: &'a Node,
    stream: &'a str,
    layout: i64,
    /// The stamp of the next batch.
    stamp: ProducerSequence,
    /// The offset after the acknowledged records.
    durable_end: Offset,
    buffer: RecordBuffer,
}

impl<'a> Appender<'a> {
    /// Fences all earlier writers, and returns what they have written.
    pub async fn open(
        node: &'a Node,
        stream: &'a Arc<Stream>,
        layout: i64,
    ) -> Result<(Appender<'a>, PinnedLog), SqlError> {
        let name = &stream.definition.name;
        let producer =
            node.appends.open_producer(name, name).await.map_err(SqlError::unavailable)?;
        let written = engine(node).pin_log(stream, None).await?;
        let appender = Appender {
            node,
            stream: name,
            layout,
            stamp: ProducerSequence {
                producer: producer.id,
                epoch: producer.epoch,
                sequence: producer.next,
                position: 0,
            },
            durable_end: written.offsets().end,
            buffer: RecordBuffer::default(),
        };
        Ok((appender, written))
    }

    /// Returns the offset of the next record.
    pub fn end(&self) -> Offset {
        self.durable_end.advance(self.buffer.count() as u64)
    }

    /// Adds a change, or a row of a snapshot.
    pub async fn push(
        &mut self,
        data: &[u8],
        weight: i64,
        snapshot: Option<Offset>,
    ) -> Result<(), SqlError> {
        if BATCH_BYTES < self.buffer.bytes() + data.len() {
            self.flush().await?;
        }
        self.buffer.push(data, weight, snapshot);
        Ok(())
    }

    pub async fn push_mark(&mut self, mark: &Mark) -> Result<(), SqlError> {
        self.push(&mark.encode(), 0, None).await
    }

    /// Returns once all records are durable. After an error the appender must not be used.
    pub async fn flush(&mut self) -> Result<(), SqlError> {
        let end = self.end();
        if end == self.durable_end {
            return Ok(());
        }
        let records = Input { is_internal: true, ..Input::from(self.buffer.take(self.layout)) };
        let by = ClientContext::new(Caller::Unrestricted, None);
        let append = self.node.appends.append_waiting(&by, self.stream, Some(self.stamp), records);
        let ack = Box::pin(append).await.map_err(SqlError::unavailable)?;

        // Marks refer to offsets.
        if ack.frontier.0.get(&PARTITION) != Some(&end) {
            return Err(SqlError::unavailable("something else has written to the change log"));
        }
        self.durable_end = end;
        self.stamp.sequence = self.stamp.sequence.next();
        Ok(())
    }
}
