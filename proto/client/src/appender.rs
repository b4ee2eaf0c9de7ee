//! Sends the batches of one producer, several at a time, and sees each of them through.
//!
//! Invariants: batches are sent in the order given and answered in that order; a batch is given up
//! only when the node says that it can never be taken, or when nothing has been acknowledged
//! through [`ATTEMPTS_MAX`] attempts. Until then it is sent again under its own sequence, so that a
//! batch whose answer was lost is not appended twice.

use std::collections::VecDeque;
use std::time::Duration;

use alluvium_proto::v1;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;

use crate::error::refused;
use crate::{Client, ClientError, Frontier, Retry, Rows};

/// Batches sent and not answered. A partition remembers this many of a producer, so that a retry of
/// any of them gets its offsets back.
pub const WINDOW_BATCHES: usize = 8;

/// Attempts without any acknowledgement before giving up: with the waits between them, about a
/// minute of a node that is down or full.
pub const ATTEMPTS_MAX: u32 = 36;

/// The longest wait between attempts: how late a node that is back may be noticed.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// This life of a producer, as the node knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerLife {
    /// The producer's id.
    pub producer_id: u64,
    /// Which life this is. Former ones are fenced.
    pub epoch: u32,
    /// The sequence of the first batch that some partition does not hold.
    pub next_sequence: u64,
    /// What was said of the source with the batch before that one.
    pub position: u64,
    /// What was said with `next_sequence`, where some partitions hold that batch: it must be sent
    /// again exactly.
    pub next_position: Option<u64>,
}

/// One batch, apart from its rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Batch {
    /// Its number: 1 more than that of the batch before.
    pub sequence: u64,
    /// Where the source stands after it.
    pub position: u64,
    /// How many events.
    pub event_count: u64,
}

/// A batch is durable and applied.
#[derive(Clone, Debug)]
pub struct Ack {
    /// The batch.
    pub batch: Batch,
    /// Ask a query `at least` this to see it.
    pub frontier: Frontier,
    /// It had been there before.
    pub duplicate: bool,
}

/// Why the batches from `batch` on are not appended.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub struct AppendFailed {
    /// The first batch that is not acknowledged.
    pub batch: Batch,
    /// Why.
    pub reason: ClientError,
}

/// See the module.
#[derive(Debug)]
pub struct Appender {
    client: Client,
    stream: String,
    life: ProducerLife,
    /// Sent and not answered, in order.
    waiting: VecDeque<(Batch, Rows)>,
    call: Option<Call>,
    /// Attempts since the last acknowledgement.
    attempts: u32,
    /// Why the last attempt brought no acknowledgement.
    trouble: watch::Sender<Option<ClientError>>,
}

/// One call of the wire. It takes as many requests as may wait, so that sending never blocks.
#[derive(Debug)]
struct Call {
    requests: mpsc::Sender<v1::AppendRequest>,
    answers: tonic::Streaming<v1::AppendStreamResponse>,
}

impl Client {
    /// Makes a producer of this name, or takes it over from its former life.
    ///
    /// # Errors
    /// When there is no such stream, or the caller may not append to it.
    pub async fn open_producer(
        &self,
        name: &str,
        stream: &str,
    ) -> Result<ProducerLife, ClientError> {
        let request = v1::OpenProducerRequest { name: name.into(), stream: stream.into() };
        let response = self.ingest().open_producer(request).await;
        let opened = response.map_err(|status| self.node.unanswered(&status))?.into_inner();
        Ok(ProducerLife {
            producer_id: opened.producer_id,
            epoch: opened.epoch,
            next_sequence: opened.next_sequence,
            position: opened.position,
            next_position: opened.next_position,
        })
    }
}

impl Appender {
    /// Begins to append to a stream as this producer.
    pub fn new(client: &Client, stream: &str, life: ProducerLife) -> Appender {
        Appender {
            client: client.clone(),
            stream: stream.to_owned(),
            life,
            waiting: VecDeque::new(),
            call: None,
            attempts: 0,
            trouble: watch::Sender::new(None),
        }
    }

    /// What keeps batches waiting, as long as something does: the node is away, or has no room.
    pub fn trouble(&self) -> watch::Receiver<Option<ClientError>> {
        self.trouble.subscribe()
    }

    /// Sends a batch. Where the window is full, waits for the oldest batch first and gives its ack.
    ///
    /// # Errors
    /// When a batch can never be taken, or the node took none for about a minute.
    pub async fn append(&mut self, batch: Batch, rows: Rows) -> Result<Option<Ack>, AppendFailed> {
        let ack = if WINDOW_BATCHES <= self.waiting.len() { self.next_ack().await? } else { None };
        let request = self.request(&batch, &rows);
        self.waiting.push_back((batch, rows));
        if let Some(call) = &self.call {
            // A call that is over says why with its answers. The batch goes out with the next one.
            let _ = call.requests.try_send(request);
        } else if let Err(reason) = self.open().await {
            self.wait_or_fail(reason).await?;
        }
        Ok(ack)
    }

    /// The ack of the oldest batch on its way; none when all are answered.
    ///
    /// # Errors
    /// As of [`Appender::append`].
    pub async fn next_ack(&mut self) -> Result<Option<Ack>, AppendFailed> {
        while !self.waiting.is_empty() {
            match self.answer().await {
                Ok(answer) => {
                    self.attempts = 0;
                    self.trouble.send_replace(None);
                    let (batch, _rows) = self.waiting.pop_front().expect("the loop saw one");
                    let frontier = answer.frontier.map(Frontier::from_wire);
                    let frontier = frontier.unwrap_or_else(|| Frontier::start_of(&self.stream));
                    return Ok(Some(Ack { batch, frontier, duplicate: answer.duplicate }));
                }
                Err(reason) => self.wait_or_fail(reason).await?,
            }
        }
        Ok(None)
    }

    async fn answer(&mut self) -> Result<v1::AppendResponse, ClientError> {
        use v1::append_stream_response::Answer;
        if self.call.is_none() {
            self.open().await?;
        }
        let node = &self.client.node;
        let call = self.call.as_mut().expect("opened above");
        let message = call.answers.message().await.map_err(|status| node.failed(&status))?;
        match message.map(|response| response.answer) {
            Some(Some(Answer::Ack(answer))) => Ok(answer),
            Some(Some(Answer::Failure(failure))) => {
                let after = failure.retry_after_ms.map(|ms| Duration::from_millis(ms.into()));
                let code = i32::try_from(failure.code).unwrap_or(Code::Unknown as i32);
                Err(refused(Code::from_i32(code), &failure.message, after))
            }
            Some(None) => Err(node.garbled("an answer to an append is empty")),
            None => Err(node.broken("the append call ended before all batches were answered")),
        }
    }

    /// Opens a call and sends everything that waits for an answer.
    async fn open(&mut self) -> Result<(), ClientError> {
        let (requests, queued) = mpsc::channel(WINDOW_BATCHES + 1);
        for (batch, rows) in &self.waiting {
            let request = self.request(batch, rows);
            requests.try_send(request).expect("the channel holds a whole window");
        }
        let response = self.client.ingest().append_stream(ReceiverStream::new(queued)).await;
        let response = response.map_err(|status| self.client.node.unanswered(&status))?;
        self.call = Some(Call { requests, answers: response.into_inner() });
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
                producer_id: self.life.producer_id,
                epoch: self.life.epoch,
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

/// What the node asked for at least, doubled with each attempt that brought nothing.
fn wait(after: Duration, attempts: u32) -> Duration {
    let doubled = after.saturating_mul(1 << attempts.saturating_sub(1).min(10));
    doubled.min(WAIT_MAX).max(after)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_grow_to_a_limit_but_never_below_what_the_node_asked() {
        let ms = Duration::from_millis;
        assert_eq!(wait(ms(50), 1), ms(50));
        assert_eq!(wait(ms(50), 4), ms(400));
        assert_eq!(wait(ms(50), ATTEMPTS_MAX), WAIT_MAX);
        assert_eq!(wait(ms(5_000), 1), ms(5_000));
        let total: Duration = (1..ATTEMPTS_MAX).map(|attempts| wait(ms(100), attempts)).sum();
        assert!(ms(45_000) < total && total < ms(90_000), "{total:?}");
    }
}
