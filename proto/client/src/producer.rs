//! An idempotent producer that batches events and appends each exactly once.
//!
//! A producer reads from a replayable source: a sequence of events in a stable order. With each
//! batch, the cluster stores the number of source events consumed so far. After a crash, the
//! reopened producer reads that position and resumes from it. A source that cannot be replayed,
//! such as a live sensor, needs a new producer name on every start. Its events are then never
//! duplicated, but a crash can lose some.
//!
//! Invariant: at most one batch is in flight while the next is being filled. At most one batch can
//! therefore have reached only some partitions when an epoch ends. The next epoch resends exactly
//! that batch, and the boundaries of all other batches do not matter.

use arrow_array::RecordBatch;
use bytes::Bytes;

use crate::appender::{Appender, Batch};
use crate::rows::encode;
use crate::{Client, ClientError, Frontier, Rows};

/// Maximum number of events per batch. Larger batches barely lower the cost per event, and add
/// latency.
pub const BATCH_EVENTS_MAX: u64 = 10_000;

/// Maximum size of a batch, so that the whole request fits the node's default limit of 4 MiB.
pub const BATCH_BYTES_MAX: usize = (4 << 20) - (64 << 10);

/// Maximum size that a producer buffers for one batch. It leaves headroom for a later epoch, which
/// may receive the same events in smaller record batches, each with its own header, and must still
/// resend them as one batch.
const BUFFER_BYTES_MAX: usize = BATCH_BYTES_MAX / 2;

/// Buffers events into batches and appends each event exactly once. Create one with
/// [`Client::producer`], and after a crash resume the source at [`Producer::position`].
#[derive(Debug)]
pub struct Producer {
    appender: Appender,
    next_sequence: u64,
    /// The number of source events consumed, including buffered ones.
    position: u64,
    buffer: Buffer,
    /// The position at which the current batch must end, if an earlier epoch sent it and it reached
    /// only some partitions.
    repeat_to: Option<u64>,
    /// The frontier of all acks so far.
    frontier: Frontier,
    /// The error that permanently failed the producer.
    failure: Option<ClientError>,
}

/// The buffered events of the next batch, all in one format.
#[derive(Debug, Default)]
struct Buffer {
    event_count: u64,
    byte_count: usize,
    rows: BufferedRows,
}

#[derive(Debug, Default)]
enum BufferedRows {
    #[default]
    None,
    /// Newline-delimited JSON objects.
    Json(Vec<u8>),
    /// Record batches with one schema, and the first one's encoding for when it is sent alone.
    Arrow(Vec<RecordBatch>, Bytes),
}

impl Client {
    /// Creates the named producer for a stream, or takes it over with a new epoch. Earlier
    /// instances are fenced and can no longer append.
    ///
    /// # Errors
    /// Fails if the stream does not exist or the caller may not append to it.
    pub async fn producer(&self, name: &str, stream: &str) -> Result<Producer, ClientError> {
        let session = self.open_producer(name, stream).await?;
        Ok(Producer {
            appender: Appender::new(self, stream, session),
            next_sequence: session.next_sequence,
            position: session.position,
            buffer: Buffer::default(),
            repeat_to: session.next_position.filter(|&end| session.position < end),
            frontier: Frontier::start_of(stream),
            failure: None,
        })
    }
}

impl Producer {
    /// Returns the number of source events that the producer has consumed. Continue with the next
    /// event, even after a cancelled call. Right after the producer is opened, all of these events
    /// are in the stream.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Returns the warnings that came with the acks so far; see [`Appender::notices`].
    pub fn notices(&self) -> &[String] {
        self.appender.notices()
    }

    /// Buffers the next events of the source. They are sent when the batch is full or on
    /// [`Producer::flush`].
    ///
    /// # Errors
    /// Fails if a batch is rejected permanently, or if none is acknowledged for about a minute. The
    /// producer is then unusable. Reopen it under the same name to learn which events are in the
    /// stream.
    pub async fn append(&mut self, events: &RecordBatch) -> Result<(), ClientError> {
        self.check()?;
        let done = self.buffer_batch(events).await;
        self.remember(done)
    }

    /// Buffers the next event of the source, given as one JSON object.
    ///
    /// # Errors
    /// See [`Producer::append`].
    pub async fn append_json(&mut self, event: &str) -> Result<(), ClientError> {
        self.check()?;
        let done = self.buffer_json(event).await;
        self.remember(done)
    }

    /// Sends the buffered events and waits until all events are durable. Pass the returned frontier
    /// in [`crate::Freshness::AtLeast`] to read them.
    ///
    /// # Errors
    /// See [`Producer::append`]. After a crash, this also fails while a batch that must be resent
    /// is incomplete. Append its remaining events and flush again.
    pub async fn flush(&mut self) -> Result<Frontier, ClientError> {
        self.check()?;
        let is_begun = self.buffer.event_count != 0;
        if let Some(end) = self.repeat_to.filter(|&end| is_begun && self.position != end) {
            return Err(ClientError::refused(format!(
                "events up to {end} of the source must be resent as one batch; append \
                 them first (the position is {})",
                self.position
            )));
        }
        let done = self.send_all().await;
        self.remember(done)?;
        Ok(self.frontier.clone())
    }

    fn check(&self) -> Result<(), ClientError> {
        self.failure.clone().map_or(Ok(()), Err)
    }

    fn remember(&mut self, done: Result<(), ClientError>) -> Result<(), ClientError> {
        self.failure = done.as_ref().err().cloned();
        done
    }

    async fn buffer_batch(&mut self, events: &RecordBatch) -> Result<(), ClientError> {
        // A stack of the remaining slices, with the next one on top.
        let mut left = vec![events.clone()];
        while let Some(events) = left.pop() {
            let count = events.num_rows();
            if count == 0 {
                continue;
            }
            if self.remaining_capacity() == 0 {
                // The call that filled the batch was cancelled before it could send it.
                self.send().await?;
            }
            let capacity = usize::try_from(self.remaining_capacity()).unwrap_or(usize::MAX);
            if capacity < count {
                left.extend([events.slice(capacity, count - capacity), events.slice(0, capacity)]);
                continue;
            }
            let bytes = encode(std::slice::from_ref(&events))?;
            if BUFFER_BYTES_MAX < bytes.len() && 1 < count && self.repeat_to.is_none() {
                let half = count / 2;
                left.extend([events.slice(half, count - half), events.slice(0, half)]);
                continue;
            }
            if !self.fits(bytes.len(), self.buffer.accepts(&events)) {
                self.send().await?;
            }
            self.position += count as u64;
            self.buffer.push(events, bytes);
            if self.remaining_capacity() == 0 {
                self.send().await?;
            }
        }
        Ok(())
    }

    async fn buffer_json(&mut self, event: &str) -> Result<(), ClientError> {
        let is_json = matches!(self.buffer.rows, BufferedRows::None | BufferedRows::Json(_));
        if self.remaining_capacity() == 0 || !self.fits(event.len() + 1, is_json) {
            self.send().await?;
        }
        self.position += 1;
        self.buffer.push_json(event);
        if self.remaining_capacity() == 0 {
            self.send().await?;
        }
        Ok(())
    }

    /// Returns the number of events that still fit in the batch.
    fn remaining_capacity(&self) -> u64 {
        match self.repeat_to {
            Some(end) => end - self.position,
            None => BATCH_EVENTS_MAX - self.buffer.event_count,
        }
    }

    fn fits(&self, byte_count: usize, is_same_format: bool) -> bool {
        let is_small = self.buffer.byte_count + byte_count <= BUFFER_BYTES_MAX;
        let is_first = self.buffer.event_count == 0;
        is_first || (is_same_format && (is_small || self.repeat_to.is_some()))
    }

    async fn send_all(&mut self) -> Result<(), ClientError> {
        self.send().await?;
        self.wait().await
    }

    /// Sends the buffered events once the previous batch is acknowledged.
    async fn send(&mut self) -> Result<(), ClientError> {
        if self.buffer.event_count == 0 {
            return Ok(());
        }
        if self.repeat_to.is_some_and(|end| self.position != end) {
            let message = "the events differ from those that an earlier epoch of this producer \
                           sent: use another name for another source";
            return Err(ClientError::refused(message));
        }
        self.wait().await?;
        self.repeat_to = None;
        let Buffer { event_count, rows, .. } = std::mem::take(&mut self.buffer);
        let batch = Batch { sequence: self.next_sequence, position: self.position, event_count };
        self.next_sequence += 1;
        let sent = self.appender.append(batch, rows.encoded()?).await;
        sent.map_err(|failed| failed.reason)?;
        Ok(())
    }

    /// Waits until no batch is in flight.
    async fn wait(&mut self) -> Result<(), ClientError> {
        while let Some(ack) = self.appender.next_ack().await.map_err(|failed| failed.reason)? {
            self.frontier.merge(&ack.frontier);
        }
        Ok(())
    }
}

impl Buffer {
    fn accepts(&self, events: &RecordBatch) -> bool {
        match &self.rows {
            BufferedRows::None => true,
            BufferedRows::Json(_) => false,
            BufferedRows::Arrow(batches, _) => {
                batches.first().is_none_or(|first| first.schema_ref() == events.schema_ref())
            }
        }
    }

    /// Adds events, which must have the same format and schema as those already buffered.
    fn push(&mut self, events: RecordBatch, bytes: Bytes) {
        self.event_count += events.num_rows() as u64;
        self.byte_count += bytes.len();
        match &mut self.rows {
            BufferedRows::Arrow(batches, _) => batches.push(events),
            BufferedRows::None | BufferedRows::Json(_) => {
                self.rows = BufferedRows::Arrow(vec![events], bytes);
            }
        }
    }

    fn push_json(&mut self, event: &str) {
        self.event_count += 1;
        self.byte_count += event.len() + 1;
        if !matches!(self.rows, BufferedRows::Json(_)) {
            self.rows = BufferedRows::Json(Vec::new());
        }
        if let BufferedRows::Json(lines) = &mut self.rows {
            lines.extend_from_slice(event.as_bytes());
            lines.push(b'\n');
        }
    }
}

impl BufferedRows {
    fn encoded(self) -> Result<Rows, ClientError> {
        Ok(match self {
            BufferedRows::None => Rows::Json(Bytes::new()),
            BufferedRows::Json(lines) => Rows::Json(lines.into()),
            BufferedRows::Arrow(batches, first) if batches.len() == 1 => Rows::ArrowIpc(first),
            BufferedRows::Arrow(batches, _) => Rows::ArrowIpc(encode(&batches)?),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::sync::Arc;

    use arrow_array::{ArrayRef, StringArray};

    use super::*;

    #[test]
    fn a_full_batch_can_be_repeated_in_small_pieces() {
        let count = usize::try_from(BATCH_EVENTS_MAX).unwrap();
        let texts = vec!["x".repeat(BUFFER_BYTES_MAX / count); count];
        let column: ArrayRef = Arc::new(StringArray::from(texts));
        let events = RecordBatch::try_from_iter([("text", column)]).unwrap();
        let pieces = (0..count).step_by(10).map(|first| events.slice(first, 10)).collect();
        let repeated = BufferedRows::Arrow(pieces, Bytes::new()).encoded().unwrap();
        assert_matches!(repeated, Rows::ArrowIpc(bytes) if bytes.len() <= BATCH_BYTES_MAX);
    }
}
