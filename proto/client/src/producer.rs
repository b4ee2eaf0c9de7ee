//! Gathers events into batches and appends each of them exactly once.
//!
//! A producer has a source: events in an order that stays. The node keeps with each batch how many
//! events of the source are in up to its end, so that a later life of the producer, after a crash,
//! asks for that and goes on from there. A source that cannot be read again (what a sensor says
//! now) needs a new name for each life; then events are there once, but for those a crash takes.
//!
//! Invariant: one batch at most is on its way while the next is gathered. So one batch at most is
//! in some partitions and not in others when a life ends. The next life sends that one again
//! exactly as it was; where all others end, nobody needs to know.

use arrow_array::RecordBatch;
use bytes::Bytes;

use crate::appender::{Appender, Batch};
use crate::rows::encode;
use crate::{Client, ClientError, Frontier, Rows};

/// Events of a batch. Larger ones are hardly cheaper for each event, and answered later.
pub const BATCH_EVENTS_MAX: u64 = 10_000;

/// Bytes of a batch: with the rest of its request, within the 4 MiB that a node takes by default.
pub const BATCH_BYTES_MAX: usize = (4 << 20) - (64 << 10);

/// Bytes that a producer gathers for one. A later life may be given the same events in smaller
/// record batches, each with a head of its own, and must repeat them as one batch all the same.
const GATHERED_BYTES_MAX: usize = BATCH_BYTES_MAX / 2;

/// See the module.
#[derive(Debug)]
pub struct Producer {
    appender: Appender,
    next_sequence: u64,
    /// Events of the source up to the end of what is gathered.
    position: u64,
    gathered: Gathered,
    /// Where the batch that is gathered must end: a former life sent it, and part of it arrived.
    repeat_to: Option<u64>,
    /// What the acks so far reflect.
    frontier: Frontier,
    /// Why nothing more is appended.
    failure: Option<ClientError>,
}

/// Events of one form that will be a batch.
#[derive(Debug, Default)]
struct Gathered {
    event_count: u64,
    byte_count: usize,
    rows: GatheredRows,
}

#[derive(Debug, Default)]
enum GatheredRows {
    #[default]
    None,
    /// Objects, one a line.
    Json(Vec<u8>),
    /// Batches of one schema, the first of them also as it is sent alone.
    Arrow(Vec<RecordBatch>, Bytes),
}

impl Client {
    /// Makes a producer of this name for a stream, or takes it over from its former life, which can
    /// append nothing from then on.
    ///
    /// # Errors
    /// When there is no such stream, or the caller may not append to it.
    pub async fn producer(&self, name: &str, stream: &str) -> Result<Producer, ClientError> {
        let life = self.open_producer(name, stream).await?;
        Ok(Producer {
            appender: Appender::new(self, stream, life),
            next_sequence: life.next_sequence,
            position: life.position,
            gathered: Gathered::default(),
            repeat_to: life.next_position.filter(|&end| life.position < end),
            frontier: Frontier::start_of(stream),
            failure: None,
        })
    }
}

impl Producer {
    /// How many events of its source the producer has taken: go on with the one after them, also
    /// where a call was dropped before its end. Right after the producer is made, all of them are
    /// in the stream.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Takes the next events of the source. They leave with their batch: when it is full, or with
    /// [`Producer::flush`].
    ///
    /// # Errors
    /// When a batch can never be taken, or the node took none for about a minute. The producer is
    /// over then; a new one of its name knows what is in the stream.
    pub async fn append(&mut self, events: &RecordBatch) -> Result<(), ClientError> {
        self.check()?;
        let done = self.gather(events).await;
        self.remember(done)
    }

    /// Takes the next event of the source: one JSON object.
    ///
    /// # Errors
    /// As of [`Producer::append`].
    pub async fn append_json(&mut self, event: &str) -> Result<(), ClientError> {
        self.check()?;
        let done = self.gather_json(event).await;
        self.remember(done)
    }

    /// Sends what is gathered and waits until everything taken so far is durable. Ask a query
    /// `AtLeast` what comes back to see it.
    ///
    /// # Errors
    /// As of [`Producer::append`]. Also right after a crash, while the events of a batch that must
    /// be repeated are not all here: append them, and all is well.
    pub async fn flush(&mut self) -> Result<Frontier, ClientError> {
        self.check()?;
        let is_begun = self.gathered.event_count != 0;
        if let Some(end) = self.repeat_to.filter(|&end| is_begun && self.position != end) {
            return Err(ClientError::refused(format!(
                "events up to {end} of the source left as one batch before, and must again; append \
                 them first ({} are here)",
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

    async fn gather(&mut self, events: &RecordBatch) -> Result<(), ClientError> {
        // What is left, the next on top.
        let mut left = vec![events.clone()];
        while let Some(events) = left.pop() {
            let count = events.num_rows();
            if count == 0 {
                continue;
            }
            if self.room() == 0 {
                // The call that filled the batch was dropped before its end.
                self.send().await?;
            }
            let room = usize::try_from(self.room()).unwrap_or(usize::MAX);
            if room < count {
                left.extend([events.slice(room, count - room), events.slice(0, room)]);
                continue;
            }
            let bytes = encode(std::slice::from_ref(&events))?;
            if GATHERED_BYTES_MAX < bytes.len() && 1 < count && self.repeat_to.is_none() {
                let half = count / 2;
                left.extend([events.slice(half, count - half), events.slice(0, half)]);
                continue;
            }
            if !self.fits(bytes.len(), self.gathered.goes_on_with(&events)) {
                self.send().await?;
            }
            self.position += count as u64;
            self.gathered.push(events, bytes);
            if self.room() == 0 {
                self.send().await?;
            }
        }
        Ok(())
    }

    async fn gather_json(&mut self, event: &str) -> Result<(), ClientError> {
        let is_json = matches!(self.gathered.rows, GatheredRows::None | GatheredRows::Json(_));
        if self.room() == 0 || !self.fits(event.len() + 1, is_json) {
            self.send().await?;
        }
        self.position += 1;
        self.gathered.push_json(event);
        if self.room() == 0 {
            self.send().await?;
        }
        Ok(())
    }

    /// How many more events the batch may have.
    fn room(&self) -> u64 {
        match self.repeat_to {
            Some(end) => end - self.position,
            None => BATCH_EVENTS_MAX - self.gathered.event_count,
        }
    }

    fn fits(&self, byte_count: usize, is_same_form: bool) -> bool {
        let is_small = self.gathered.byte_count + byte_count <= GATHERED_BYTES_MAX;
        let is_first = self.gathered.event_count == 0;
        is_first || (is_same_form && (is_small || self.repeat_to.is_some()))
    }

    async fn send_all(&mut self) -> Result<(), ClientError> {
        self.send().await?;
        self.wait().await
    }

    /// Sends what is gathered, once the batch before is answered.
    async fn send(&mut self) -> Result<(), ClientError> {
        if self.gathered.event_count == 0 {
            return Ok(());
        }
        if self.repeat_to.is_some_and(|end| self.position != end) {
            let message = "the events are not those that a former life of this producer sent: use \
                           another name for another source";
            return Err(ClientError::refused(message));
        }
        self.wait().await?;
        self.repeat_to = None;
        let Gathered { event_count, rows, .. } = std::mem::take(&mut self.gathered);
        let batch = Batch { sequence: self.next_sequence, position: self.position, event_count };
        self.next_sequence += 1;
        let sent = self.appender.append(batch, rows.encoded()?).await;
        sent.map_err(|failed| failed.reason)?;
        Ok(())
    }

    /// Waits until nothing is on its way.
    async fn wait(&mut self) -> Result<(), ClientError> {
        while let Some(ack) = self.appender.next_ack().await.map_err(|failed| failed.reason)? {
            self.frontier.merge(&ack.frontier);
        }
        Ok(())
    }
}

impl Gathered {
    fn goes_on_with(&self, events: &RecordBatch) -> bool {
        match &self.rows {
            GatheredRows::None => true,
            GatheredRows::Json(_) => false,
            GatheredRows::Arrow(batches, _) => {
                batches.first().is_none_or(|first| first.schema_ref() == events.schema_ref())
            }
        }
    }

    /// Adds events that go on with those before.
    fn push(&mut self, events: RecordBatch, bytes: Bytes) {
        self.event_count += events.num_rows() as u64;
        self.byte_count += bytes.len();
        match &mut self.rows {
            GatheredRows::Arrow(batches, _) => batches.push(events),
            GatheredRows::None | GatheredRows::Json(_) => {
                self.rows = GatheredRows::Arrow(vec![events], bytes);
            }
        }
    }

    fn push_json(&mut self, event: &str) {
        self.event_count += 1;
        self.byte_count += event.len() + 1;
        if !matches!(self.rows, GatheredRows::Json(_)) {
            self.rows = GatheredRows::Json(Vec::new());
        }
        if let GatheredRows::Json(lines) = &mut self.rows {
            lines.extend_from_slice(event.as_bytes());
            lines.push(b'\n');
        }
    }
}

impl GatheredRows {
    fn encoded(self) -> Result<Rows, ClientError> {
        Ok(match self {
            GatheredRows::None => Rows::Json(Bytes::new()),
            GatheredRows::Json(lines) => Rows::Json(lines.into()),
            GatheredRows::Arrow(batches, first) if batches.len() == 1 => Rows::ArrowIpc(first),
            GatheredRows::Arrow(batches, _) => Rows::ArrowIpc(encode(&batches)?),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow_array::{ArrayRef, StringArray};

    use super::*;

    #[test]
    fn a_full_batch_can_be_repeated_in_small_pieces() {
        let count = usize::try_from(BATCH_EVENTS_MAX).unwrap();
        let texts = vec!["x".repeat(GATHERED_BYTES_MAX / count); count];
        let column: ArrayRef = Arc::new(StringArray::from(texts));
        let events = RecordBatch::try_from_iter([("text", column)]).unwrap();
        let pieces = (0..count).step_by(10).map(|first| events.slice(first, 10)).collect();
        let repeated = GatheredRows::Arrow(pieces, Bytes::new()).encoded().unwrap();
        assert!(matches!(repeated, Rows::ArrowIpc(bytes) if bytes.len() <= BATCH_BYTES_MAX));
    }
}
