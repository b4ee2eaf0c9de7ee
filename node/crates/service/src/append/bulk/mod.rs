//! Appends the batches of one call in their order: a `COPY` into a stream, or a Flight `DoPut`.
//!
//! The first batches are appended one at a time. Once the call has proved to be a large load, the
//! others go through a `pipeline`, so that their partitions can encode them together. That needs a
//! producer, whose sequence numbers keep the order and make retries safe. If the client has named
//! none, the node lends the call one of its `spare_producers`.

mod pipeline;
mod spare_producers;

use std::fmt::Display;
use std::sync::Arc;

use alluvium_core::ids::StreamId;
use alluvium_core::partition::ProducerSequence;
use alluvium_query::SqlError;
use alluvium_runtime::error::AppendError;
use alluvium_runtime::ingest::AppendAck;

use self::pipeline::Pipeline;
pub(super) use self::spare_producers::SpareProducers;
use super::load::copy_error;
use super::{AppendService, Input};
use crate::client::ClientContext;

/// The size from which a call is a large load. Its end then waits for further batches, which a
/// smaller call would notice.
const LARGE_BYTES_MIN: usize = 32 << 20;

/// The appends of one call. After an error it takes no further batch, and none is in flight.
#[derive(Debug)]
pub struct BulkAppend {
    appends: Arc<AppendService>,
    /// The client's own producer, with the sequence number of its next batch outside a pipeline.
    stamp: Option<ProducerSequence>,
    /// The size of the batches since the start, or since a pipeline was last tried.
    byte_count: usize,
    pipeline: Option<Pipeline>,
    totals: Totals,
}

/// The outcome of the batches up to the first that is in flight or has failed.
#[derive(Debug, Default)]
struct Totals {
    event_count: u64,
    notices: Vec<String>,
    /// True if rows beyond those may be stored, because a batch has failed in flight.
    is_incomplete: bool,
}

impl Totals {
    fn add(&mut self, ack: AppendAck) {
        self.event_count += ack.event_count;
        self.notices.extend(ack.notices);
    }
}

impl BulkAppend {
    /// Begins a call. `stamp` is that of its first batch, if the client has named a producer.
    #[must_use]
    pub fn new(appends: Arc<AppendService>, stamp: Option<ProducerSequence>) -> BulkAppend {
        BulkAppend { appends, stamp, byte_count: 0, pipeline: None, totals: Totals::default() }
    }

    /// Appends the next batch, and waits for capacity. The error may be that of an earlier batch.
    pub async fn append(
        &mut self,
        by: &ClientContext,
        stream: &str,
        input: Input,
    ) -> Result<(), AppendError> {
        // A pipeline ends if its stream has been replaced, or has got a dead-letter table.
        let suitable = self.suitable_stream(stream);
        if self.pipeline.as_ref().is_some_and(|pipeline| Some(pipeline.stream) != suitable) {
            self.finish().await?;
        }
        if let (None, Some(id)) = (&self.pipeline, suitable)
            && LARGE_BYTES_MIN <= self.byte_count
        {
            self.byte_count = 0;
            let stamp = match self.stamp {
                Some(stamp) => Some(stamp),
                None => Box::pin(self.appends.lend_producer(id, stream)).await,
            };
            self.pipeline = stamp.map(|stamp| Pipeline::new(&self.appends, id, stamp));
        }

        if let Some(pipeline) = &mut self.pipeline {
            let outcome = Box::pin(pipeline.submit(by, stream, input, &mut self.totals)).await;
            return outcome.inspect_err(|_| self.pipeline = None);
        }
        self.byte_count += input.byte_count();
        self.totals.add(self.appends.append_waiting(by, stream, self.stamp, input).await?);
        if let Some(stamp) = &mut self.stamp {
            stamp.sequence = stamp.sequence.next();
        }
        Ok(())
    }

    /// Waits for the batches in flight. Call it also if the client's input has failed, so that
    /// [`Self::event_count`] has all rows that remain.
    pub async fn finish(&mut self) -> Result<(), AppendError> {
        let Some(mut pipeline) = self.pipeline.take() else { return Ok(()) };
        Box::pin(pipeline.drain(&mut self.totals)).await?;
        match &mut self.stamp {
            Some(stamp) => *stamp = pipeline.next,
            None => self.appends.spare_producers.put(pipeline.stream, pipeline.next),
        }
        Ok(())
    }

    /// Returns a stamp of the client's own producer, if it has named one.
    #[must_use]
    pub fn stamp(&self) -> Option<&ProducerSequence> {
        self.stamp.as_ref()
    }

    /// Returns the number of events that are known to be stored.
    #[must_use]
    pub fn event_count(&self) -> u64 {
        self.totals.event_count
    }

    /// Removes and returns the warnings of the acknowledged batches.
    pub fn take_notices(&mut self) -> Vec<String> {
        std::mem::take(&mut self.totals.notices)
    }

    /// Returns true if the call has failed, and rows beyond [`Self::event_count`] may be stored.
    #[must_use]
    pub fn is_incomplete(&self) -> bool {
        self.totals.is_incomplete
    }

    /// Converts an error of this call into a SQL error, which does not yet count the stored rows.
    #[must_use]
    pub fn sql_error(&self, error: AppendError) -> SqlError {
        let error = copy_error(error, self.event_count());
        if self.is_incomplete() { incomplete(&error) } else { error }
    }

    /// Returns true if batches may be in flight.
    #[must_use]
    pub fn is_pipelined(&self) -> bool {
        self.pipeline.is_some()
    }

    /// Ends a call whose last step was dropped, and returns its error. No batch is repeated.
    pub fn abandon(&mut self, cause: &dyn Display) -> SqlError {
        self.pipeline = None;
        self.totals.is_incomplete = true;
        incomplete(cause)
    }

    /// Returns the stream's id if its batches may be pipelined. Those of a table are not encoded
    /// together, and dead letters are deduplicated only among a few batches in flight.
    fn suitable_stream(&self, name: &str) -> Option<StreamId> {
        let served = self.appends.known_stream(name).ok()?;
        let schema = &served.stream.definition.schema;
        (!schema.is_table() && schema.input().dead_letters.is_none()).then_some(served.stream.id)
    }
}

fn incomplete(cause: &dyn Display) -> SqlError {
    SqlError::in_doubt(format!("some later rows may have been appended too: {cause}"))
}
