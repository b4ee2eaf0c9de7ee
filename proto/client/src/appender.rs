//! A low-level idempotent producer that pipelines batches and retries them.
//!
//! Invariants: batches are sent and acknowledged in the order given. A batch fails only if the node
//! rejects it permanently, or after [`ATTEMPTS_MAX`] attempts without any ack. Until then it is
//! resent with the same sequence number, so a batch whose ack was lost is not appended twice.

use std::collections::VecDeque;
use std::time::Duration;

use alluvium_proto::v1;
use bytes::Bytes;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;
use tonic::metadata::MetadataValue;

use crate::error::refused;
use crate::{Client, ClientError, Frontier, Retry, Rows};

/// Maximum number of unacknowledged batches. A partition retains the offsets of this many batches
/// per producer, so a retry of any of them still gets its offsets.
pub const WINDOW_BATCHES: usize = 8;

/// Maximum number of consecutive attempts without an ack. With backoff, this tolerates a node that
/// is down or overloaded for about a minute.
pub const ATTEMPTS_MAX: u32 = 36;

/// Maximum backoff between attempts, which bounds the delay in noticing that a node is back.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// Maximum number of different notices that an appender keeps.
const NOTICES_MAX: usize = 16;

/// The maximum size of the unacknowledged batches of a load.
const LOAD_WINDOW_BYTES: usize = 160 << 20;

/// The size from which a batch may not fit a node's default `message_bytes`.
const PARTED_FROM_BYTES: usize = (4 << 20) - (64 << 10) + 1;

/// The size of the parts of a batch that is too large for one message.
const PART_BYTES: usize = 1 << 20;

/// Maximum number of parts. A larger batch is sent whole, for the node to reject.
const PARTS_MAX: usize = 256;

/// A producer session: the producer's id, its new epoch, and the point from which it resumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerLife {
    /// The producer's id.
    pub producer_id: u64,
    /// The session's epoch. Earlier epochs are fenced.
    pub epoch: u32,
    /// The sequence number of the first batch that is missing from at least one partition.
    pub next_sequence: u64,
    /// The source position sent with the batch before `next_sequence`.
    pub position: u64,
    /// The position sent with batch `next_sequence`, if some partitions already hold it. Exactly
    /// that batch must then be resent.
    pub next_position: Option<u64>,
}

/// The metadata of one batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Batch {
    /// The sequence number, which is one more than the previous batch's.
    pub sequence: u64,
    /// The position in the source after this batch.
    pub position: u64,
    /// The number of events.
    pub event_count: u64,
}

/// An acknowledgement that a batch is durable and applied.
#[derive(Clone, Debug)]
pub struct Ack {
    /// The batch.
    pub batch: Batch,
    /// Pass this in [`crate::Freshness::AtLeast`] to read the batch's events.
    pub frontier: Frontier,
    /// True if the batch had already been appended.
    pub duplicate: bool,
    /// The rows of the batch that went to the stream's dead-letter table instead of the stream.
    pub dead_letter_count: u64,
}

/// An append failure. Neither `batch` nor any later batch was acknowledged.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub struct AppendFailed {
    /// The first batch that is not acknowledged.
    pub batch: Batch,
    /// The cause.
    pub reason: ClientError,
}

/// Appends one producer's batches in order, with up to [`WINDOW_BATCHES`] in flight, and retries
/// them idempotently. The caller forms the batches; [`crate::Producer`] does that automatically.
#[derive(Debug)]
pub struct Appender {
    client: Client,
    stream: String,
    session: ProducerLife,
    /// Unacknowledged batches, in order.
    waiting: VecDeque<(Batch, Rows)>,
    call: Option<Call>,
    /// Attempts since the last acknowledgement.
    attempts: u32,
    /// The error of the last attempt, if it failed.
    trouble: watch::Sender<Option<ClientError>>,
    notices: Vec<String>,
    sends_parts: bool,
    is_load: bool,
}

/// An open `AppendStream` call. Its channel holds a full window, so sending never blocks.
#[derive(Debug)]
struct Call {
    requests: mpsc::Sender<v1::AppendRequest>,
    responses: tonic::Streaming<v1::AppendStreamResponse>,
    /// True if the node has confirmed that it joins the parts of a batch.
    takes_parts: bool,
}

impl Client {
    /// Creates the named producer, or takes it over with a new epoch.
    ///
    /// # Errors
    /// Fails if the stream does not exist or the caller may not append to it.
    pub async fn open_producer(
        &self,
        name: &str,
        stream: &str,
    ) -> Result<ProducerLife, ClientError> {
        Ok(self.open_loader(name, stream).await?.0)
    }

    /// Like [`Client::open_producer`], for an appender that is [loading](Appender::loading). Also
    /// returns the last batch that only some partitions hold, as its sequence number and position.
    /// All batches up to that one must end where they did before.
    ///
    /// # Errors
    /// As for [`Client::open_producer`].
    pub async fn open_loader(
        &self,
        name: &str,
        stream: &str,
    ) -> Result<(ProducerLife, Option<(u64, u64)>), ClientError> {
        let request = v1::OpenProducerRequest { name: name.into(), stream: stream.into() };
        let response = self.ingest().open_producer(request).await;
        let response = response.map_err(|status| self.node.unanswered(&status))?;
        let last = response.metadata().get(alluvium_proto::LAST_PARTIAL_HEADER).and_then(|value| {
            let (sequence, position) = value.to_str().ok()?.split_once(':')?;
            sequence.parse().ok().zip(position.parse().ok())
        });
        let opened = response.into_inner();
        let life = ProducerLife {
            producer_id: opened.producer_id,
            epoch: opened.epoch,
            next_sequence: opened.next_sequence,
            position: opened.position,
            next_position: opened.next_position,
        };
        Ok((life, last))
    }
}

impl Appender {
    /// Creates an appender for a stream from the result of [`Client::open_producer`].
    pub fn new(client: &Client, stream: &str, session: ProducerLife) -> Appender {
        Appender {
            client: client.clone(),
            stream: stream.to_owned(),
            session,
            waiting: VecDeque::new(),
            call: None,
            attempts: 0,
            trouble: watch::Sender::new(None),
            notices: Vec::new(),
            sends_parts: false,
            is_load: false,
        }
    }

    /// Sends an Arrow batch above 4 MiB in several messages, so that a row can be as
    /// large as SQL allows. A node of an earlier release gets it whole.
    #[must_use]
    pub fn sending_parts(self) -> Appender {
        Appender { sends_parts: true, ..self }
    }

    /// Keeps up to 160 batches and 160 MiB in flight, which a node stores together. That is faster
    /// for a large input, but each ack takes longer, and that of a retry may lack its frontier.
    #[must_use]
    pub fn loading(self) -> Appender {
        Appender { is_load: true, ..self }
    }

    /// Returns true if no further batch may be sent before an ack.
    fn is_window_full(&self) -> bool {
        if self.waiting.len() < WINDOW_BATCHES {
            return false;
        }
        let bytes = self.waiting.iter().map(|(_, Rows::ArrowIpc(it) | Rows::Json(it))| it.len());
        // A partition that lacks batch 0 while others are far ahead would seem to have expired it.
        !self.is_load
            || self.waiting[0].0.sequence == 0
            || alluvium_proto::LOAD_WINDOW_BATCHES <= self.waiting.len()
            || LOAD_WINDOW_BYTES <= bytes.sum()
    }

    /// Returns the messages of a batch, for a node that takes parts or not.
    fn messages(&self, batch: &Batch, rows: &Rows, takes_parts: bool) -> Vec<v1::AppendRequest> {
        use v1::append_request::Rows::ArrowIpc;
        let whole = self.request(batch, rows);
        let Some(bytes) = self.parted(rows).filter(|_| takes_parts) else { return vec![whole] };

        // Two messages without rows enclose the parts.
        let mut messages = vec![v1::AppendRequest { rows: None, ..whole }];
        for part in bytes.chunks(PART_BYTES) {
            let rows = Some(ArrowIpc(bytes.slice_ref(part)));
            messages.push(v1::AppendRequest { rows, ..v1::AppendRequest::default() });
        }
        messages.push(v1::AppendRequest::default());
        messages
    }

    /// Returns the bytes of a batch that should be sent in parts.
    fn parted<'a>(&self, rows: &'a Rows) -> Option<&'a Bytes> {
        let Rows::ArrowIpc(bytes) = rows else { return None };
        let parted_sizes = PARTED_FROM_BYTES..=PARTS_MAX * PART_BYTES;
        (self.sends_parts && parted_sizes.contains(&bytes.len())).then_some(bytes)
    }

    /// Returns a watch on the error that is being retried, such as an unreachable or overloaded
    /// node. The next ack resets it to `None`.
    pub fn trouble(&self) -> watch::Receiver<Option<ClientError>> {
        self.trouble.subscribe()
    }

    /// Returns the warnings that came with the acks so far, each once and in order of arrival. One
    /// says, for example, that events are already past the stream's retention.
    pub fn notices(&self) -> &[String] {
        &self.notices
    }

    fn keep_notices(&mut self, notices: Vec<String>) {
        for notice in notices {
            if self.notices.len() < NOTICES_MAX && !self.notices.contains(&notice) {
                self.notices.push(notice);
            }
        }
    }

    /// Sends a batch. If the window is full, first waits for the oldest batch and returns its ack.
    ///
    /// # Errors
    /// Fails if a batch is rejected permanently, or if none is acknowledged for about a minute.
    pub async fn append(&mut self, batch: Batch, rows: Rows) -> Result<Option<Ack>, AppendFailed> {
        let ack = if self.is_window_full() { self.next_ack().await? } else { None };
        if let Some(call) = &self.call {
            // If the call has ended, its response stream has the error, and the next call resends
            // this batch.
            for message in self.messages(&batch, &rows, call.takes_parts) {
                let _ = call.requests.try_send(message);
            }
        }
        self.waiting.push_back((batch, rows));
        if self.call.is_none()
            && let Err(reason) = self.open().await
        {
            self.wait_or_fail(reason).await?;
        }
        Ok(ack)
    }

    /// Waits for the ack of the oldest batch in flight. Returns `None` if there is none.
    ///
    /// # Errors
    /// See [`Appender::append`].
    pub async fn next_ack(&mut self) -> Result<Option<Ack>, AppendFailed> {
        while !self.waiting.is_empty() {
            match self.next_response().await {
                Ok(answer) => {
                    self.attempts = 0;
                    self.trouble.send_replace(None);
                    self.keep_notices(answer.notices);
                    let (batch, _rows) = self.waiting.pop_front().expect("checked by the loop");
                    let frontier = answer.frontier.map(Frontier::from_wire);
                    let frontier = frontier.unwrap_or_else(|| Frontier::start_of(&self.stream));
                    let v1::AppendResponse { duplicate, dead_letter_count, .. } = answer;
                    return Ok(Some(Ack { batch, frontier, duplicate, dead_letter_count }));
                }
                Err(reason) => self.wait_or_fail(reason).await?,
            }
        }
        Ok(None)
    }

    async fn next_response(&mut self) -> Result<v1::AppendResponse, ClientError> {
        use v1::append_stream_response::Answer;
        if self.call.is_none() {
            self.open().await?;
        }
        let node = &self.client.node;
        let call = self.call.as_mut().expect("opened above");
        let message = call.responses.message().await.map_err(|status| node.failed(&status))?;
        match message.map(|response| response.answer) {
            Some(Some(Answer::Ack(answer))) => Ok(answer),
            Some(Some(Answer::Failure(failure))) => {
                let after = failure.retry_after_ms.map(|ms| Duration::from_millis(ms.into()));
                let code = i32::try_from(failure.code).unwrap_or(Code::Unknown as i32);
                Err(refused(Code::from_i32(code), &failure.message, after))
            }
            Some(None) => Err(node.garbled("an append response is empty")),
            None => Err(node.broken("the append call ended before all batches were acknowledged")),
        }
    }

    /// Opens a call and sends all unacknowledged batches.
    async fn open(&mut self) -> Result<(), ClientError> {
        let window =
            if self.is_load { alluvium_proto::LOAD_WINDOW_BATCHES } else { WINDOW_BATCHES };
        let (requests, queued) = mpsc::channel((window + 1) * (PARTS_MAX + 2));

        // The batches before the first large one need not wait for the node's headers.
        let whole_count =
            self.waiting.iter().take_while(|(_, rows)| self.parted(rows).is_none()).count();
        for (batch, rows) in self.waiting.range(..whole_count) {
            requests.try_send(self.request(batch, rows)).expect("the channel holds a whole window");
        }
        let mut request = tonic::Request::new(ReceiverStream::new(queued));
        let headers = [
            (alluvium_proto::BATCH_PARTS_HEADER, self.sends_parts),
            (alluvium_proto::LOAD_HEADER, self.is_load),
        ];
        for (key, _) in headers.into_iter().filter(|(_, is_set)| *is_set) {
            request.metadata_mut().insert(key, MetadataValue::from_static("true"));
        }
        let response = self.client.ingest().append_stream(request).await;
        let response = response.map_err(|status| self.client.node.unanswered(&status))?;

        let takes_parts = response.metadata().contains_key(alluvium_proto::BATCH_PARTS_HEADER);
        for (batch, rows) in self.waiting.range(whole_count..) {
            for message in self.messages(batch, rows, takes_parts) {
                // If the call has ended, its response stream has the error.
                let _ = requests.try_send(message);
            }
        }
        self.call = Some(Call { requests, responses: response.into_inner(), takes_parts });
        Ok(())
    }

    async fn wait_or_fail(&mut self, reason: ClientError) -> Result<(), AppendFailed> {
        self.call = None;
        self.attempts += 1;
        self.trouble.send_replace(Some(reason.clone()));
        let (oldest, _rows) = self.waiting.front().expect("only a batch that waits can fail");
        let after = match reason.retry() {
            Retry::After(after) if self.attempts < ATTEMPTS_MAX => after,
            Retry::After(_) | Retry::Never => {
                return Err(AppendFailed { batch: *oldest, reason });
            }
        };
        tokio::time::sleep(wait(after, self.attempts)).await;
        Ok(())
    }

    fn request(&self, batch: &Batch, rows: &Rows) -> v1::AppendRequest {
        use v1::append_request::Rows as Wire;
        v1::AppendRequest {
            stream: self.stream.clone(),
            producer: Some(v1::ProducerStamp {
                producer_id: self.session.producer_id,
                epoch: self.session.epoch,
                sequence: batch.sequence,
                position: batch.position,
            }),
            rows: Some(match rows {
                Rows::Json(bytes) => Wire::Json(bytes.clone()),
                Rows::ArrowIpc(bytes) => Wire::ArrowIpc(bytes.clone()),
            }),
        }
    }
}

/// Returns the exponential backoff for an attempt, which is never below the delay that the node
/// requested.
fn wait(after: Duration, attempts: u32) -> Duration {
    let doubled = after.saturating_mul(1 << attempts.saturating_sub(1).min(10));
    doubled.min(WAIT_MAX).max(after)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_is_capped_but_never_below_the_requested_delay() {
        let ms = Duration::from_millis;
        assert_eq!(wait(ms(50), 1), ms(50));
        assert_eq!(wait(ms(50), 4), ms(400));
        assert_eq!(wait(ms(50), ATTEMPTS_MAX), WAIT_MAX);
        assert_eq!(wait(ms(5_000), 1), ms(5_000));
        let total: Duration = (1..ATTEMPTS_MAX).map(|attempts| wait(ms(100), attempts)).sum();
        assert!(ms(45_000) < total && total < ms(90_000), "{total:?}");
    }
}
