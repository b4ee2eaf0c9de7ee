//! Batches the small appends of one stream.
//!
//! Decoding one row costs a fraction of setting up its columns and handing it to a partition. So
//! appends that arrive while the previous batch is being written wait here and proceed as one
//! batch. A lone append does not wait, and there is no timer. Each append still gets its own
//! result: a validation error goes only to its sender, and an ack holds the offsets of its own
//! rows.
//!
//! Invariants: a driver runs whenever an append is waiting, and the appends of one batcher
//! reach a partition in arrival order. Appends with a producer sequence bypass the batcher, because
//! a sequence identifies exactly one batch.

use std::sync::Arc;

use alluvium_base::metrics::Metrics;
use alluvium_base::trace;
use alluvium_core::ids::{Offset, PartitionNumber};
use alluvium_core::partition::PartOutcome;
use alluvium_core::stream::Frontier;
use alluvium_core::stream::StreamDefinition;
use alluvium_formats::rows::{self, InvalidRows};
use alluvium_formats::value::{self, Value};
use arrow::datatypes::SchemaRef;
use arrow::record_batch::RecordBatch;
use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tracing::Span;

use super::parts::part_message;
use super::streams::ServedStream;
use super::{AppendAck, PartitionAck, batch_error, expired_notice};
use crate::error::AppendError;
use crate::partition::{LONE_BYTES_MAX, Permit};

/// The size limit of a small append. Larger ones cost more to decode than to dispatch.
pub const SMALL_BYTES_MAX: usize = 4 << 10;

/// The most appends in one batch: at most two megabytes of rows, a few milliseconds of work.
const JOINED_APPENDS_MAX: usize = 512;

/// The limit on the decoded size of a combined batch, the same as for any batch. A few compressed
/// bytes can expand enormously; appends over the limit are told to retry.
const UNPACKED_BYTES_MAX: usize = rows::UNPACKED_BYTES_MAX;

/// The queue of small appends of one stream.
#[derive(Debug, Default)]
pub struct AppendBatcher {
    queue: Mutex<BatchQueue>,
}

#[derive(Debug, Default)]
struct BatchQueue {
    waiting: Vec<SmallAppend>,
    is_driven: bool,
}

/// A small append and its reply channel.
#[derive(Debug)]
pub(super) struct SmallAppend {
    pub rows: SmallRows,
    pub permit: OwnedSemaphorePermit,
    pub reply: Reply,
    /// The span of the request.
    pub span: Span,
}

/// The rows of a small append.
#[derive(Debug)]
pub enum SmallRows {
    /// JSON objects.
    Json(Bytes),
    /// An Arrow IPC stream.
    ArrowIpc(Bytes),
    /// Valid rows in the log schema of the stream.
    Decoded(RecordBatch),
    /// One such row.
    Values(Vec<Value>),
}

type Reply = oneshot::Sender<Result<AppendAck, AppendError>>;

/// A caller whose rows are valid.
struct Sender {
    reply: Reply,
    row_count: usize,
}

/// The outcome of one partition's part: its offsets, if they are still known.
type PartOffsets = Result<Option<(Offset, Offset)>, AppendError>;

/// Appends batches until the queue is empty.
struct Driver {
    stream: Arc<ServedStream>,
    metrics: Arc<Metrics>,
    is_done: bool,
}

/// Queues an append in its stream's batcher. The result arrives on its reply channel.
///
/// Returns a driver unless one is running. The caller must run that to its end, even if its own
/// request is cancelled.
#[must_use]
pub(super) fn join(
    stream: &Arc<ServedStream>,
    metrics: &Arc<Metrics>,
    small: SmallAppend,
) -> Option<BoxFuture<'static, ()>> {
    let mut queue = stream.batcher.queue.lock();
    queue.waiting.push(small);
    if std::mem::replace(&mut queue.is_driven, true) {
        return None;
    }
    let driver =
        Driver { stream: Arc::clone(stream), metrics: Arc::clone(metrics), is_done: false };
    Some(Box::pin(driver.run()))
}

impl AppendBatcher {
    fn take(&self) -> Vec<SmallAppend> {
        let mut queue = self.queue.lock();
        let count = queue.waiting.len().min(JOINED_APPENDS_MAX);
        queue.is_driven = 0 < count;
        if count == queue.waiting.len() {
            let room = Vec::with_capacity(count);
            return std::mem::replace(&mut queue.waiting, room);
        }
        queue.waiting.drain(..count).collect()
    }
}

impl Driver {
    async fn run(mut self) {
        loop {
            let taken = self.stream.batcher.take();
            if taken.is_empty() {
                self.is_done = true;
                return;
            }
            self.append(taken).await;
        }
    }

    async fn append(&self, taken: Vec<SmallAppend>) {
        let batch = trace::gathered(taken.iter().map(|small| &small.span));
        let Some((rows, senders, permit)) = self.decode(taken) else {
            return;
        };
        self.metrics.append_received(rows.num_rows() as u64, rows::own_bytes(&rows) as u64);
        let definition = &self.stream.stream.definition;
        let mut partitions = rows::partitions_of(definition, &rows, self.stream.next_turn());
        let rows = self.stream.layout.to_stored(rows);
        let mut parts = rows::split_by_partition(definition, &rows, &partitions);
        let mut placed = Vec::new();
        let mut served = Arc::clone(&self.stream);
        loop {
            let is_lone = senders.len() == 1 && parts.len() == 1;
            send(&served, parts, is_lone, &permit, &batch, &mut placed).await;
            if !placed.iter().any(|part| is_split(part.as_ref())) {
                break;
            }
            let Ok(present) = Box::pin(served.rerouted()).await else { break };
            served = present;
            let grown = definition.partitioned_like(&served.stream.definition);
            parts = reroute(&grown, &rows, &mut partitions, &mut placed);
        }
        let (stream, now) = (&self.stream.stream, self.stream.cluster_time());
        // Only a batch with expired events is examined sender by sender.
        let has_expired = expired_notice(stream, &rows, now).is_some();
        let notice = |first, count| {
            has_expired.then(|| expired_notice(stream, &rows.slice(first, count), now))?
        };
        ack_all(senders, &partitions, placed, notice);
    }

    /// Decodes all valid appends into one batch and rejects the others. Returns `None` if there is
    /// nothing to append.
    fn decode(&self, taken: Vec<SmallAppend>) -> Option<(RecordBatch, Vec<Sender>, Permit)> {
        let (mut json, mut ipc) = (Bodies::default(), Bodies::default());
        let mut decoded = Decoded::default();
        let mut values = Vec::new();
        let mut permits: Option<OwnedSemaphorePermit> = None;
        for SmallAppend { rows, permit, reply, span: _ } in taken {
            match &mut permits {
                Some(permits) => permits.merge(permit),
                None => permits = Some(permit),
            }
            let (bodies, bytes) = match rows {
                SmallRows::Json(bytes) => (&mut json, bytes),
                SmallRows::ArrowIpc(bytes) => (&mut ipc, bytes),
                SmallRows::Decoded(batch) => {
                    decoded.add(batch, reply);
                    continue;
                }
                SmallRows::Values(row) => {
                    values.push((row, reply));
                    continue;
                }
            };
            bodies.bytes.push(bytes);
            bodies.replies.push(reply);
        }
        let schema = &self.stream.stream.definition.schema;
        let log = &self.stream.log_schema;
        decoded.add_values(log, values);
        json.decode(
            |bodies| rows::decode_json_joined(schema, log, bodies),
            |body| rows::decode_json(schema, log, &body),
            &mut decoded,
        );
        ipc.decode(
            |bodies| rows::decode_ipc_joined(schema, log, bodies),
            |body| rows::decode_ipc(schema, log, body),
            &mut decoded,
        );
        let permit = Arc::new(permits?);
        let Decoded { batches, senders, .. } = decoded;
        (!senders.is_empty()).then(|| (rows::concat(log, &batches), senders, permit))
    }
}

/// Appends parts, and records their outcomes by partition.
async fn send(
    served: &ServedStream,
    parts: Vec<(PartitionNumber, RecordBatch)>,
    is_lone: bool,
    permit: &Permit,
    batch: &Span,
    placed: &mut Vec<Option<PartOffsets>>,
) {
    let routing = served.stream.definition.routing();
    let mut answers = Vec::new();
    for (number, rows) in parts {
        let (reply, answer) = oneshot::channel();
        let handle = &served.partitions[number.0 as usize];
        let span = trace::part(batch, number);
        let mut part = part_message(routing, None, Some(rows), permit, reply, span, false);
        part.is_lone = is_lone && part.bytes <= LONE_BYTES_MAX;
        answers.push((number, handle.append(part).map(|()| answer)));
    }
    placed.resize(served.partitions.len(), None);
    for (number, answer) in answers {
        placed[number.0 as usize] = Some(match answer {
            Ok(answer) => offsets(answer.await.unwrap_or(Err(AppendError::Lost))),
            Err(error) => Err(error),
        });
    }
}

fn is_split(outcome: Option<&PartOffsets>) -> bool {
    matches!(outcome, Some(Err(AppendError::Split)))
}

/// Gives the rows that were refused after a split their new partitions, and returns their parts.
fn reroute(
    grown: &StreamDefinition,
    rows: &RecordBatch,
    partitions: &mut [PartitionNumber],
    placed: &mut [Option<PartOffsets>],
) -> Vec<(PartitionNumber, RecordBatch)> {
    let routed = rows::partitions_of(grown, rows, partitions[0].0);
    for (partition, new) in partitions.iter_mut().zip(routed) {
        if is_split(placed[partition.0 as usize].as_ref()) {
            *partition = new;
        }
    }
    for outcome in placed.iter_mut().filter(|outcome| is_split(outcome.as_ref())) {
        *outcome = None;
    }
    let mut parts = rows::split_by_partition(grown, rows, partitions);
    parts.retain(|(number, _)| placed.get(number.0 as usize).is_none_or(Option::is_none));
    parts
}

impl Drop for Driver {
    fn drop(&mut self) {
        if !self.is_done {
            // The task was cancelled at an await point. The next append starts a new driver, and
            // the waiting callers see an unknown outcome.
            *self.stream.batcher.queue.lock() = BatchQueue::default();
        }
    }
}

/// Request bodies of one encoding, with their reply channels.
#[derive(Default)]
struct Bodies {
    bytes: Vec<Bytes>,
    replies: Vec<Reply>,
}

/// The decoded appends that form the next batch.
#[derive(Default)]
struct Decoded {
    batches: Vec<RecordBatch>,
    senders: Vec<Sender>,
    bytes: usize,
}

impl Decoded {
    /// Adds a batch unless that exceeds the size limit, after which all further batches are
    /// rejected too. The first batch always fits.
    fn take(&mut self, batch: RecordBatch) -> bool {
        self.bytes += rows::own_bytes(&batch);
        let has_room = self.batches.is_empty() || self.bytes <= UNPACKED_BYTES_MAX;
        if has_room {
            self.batches.push(batch);
        }
        has_room
    }

    /// Adds one batch for senders of one row each, or rejects them all.
    fn add_values(&mut self, log: &SchemaRef, values: Vec<(Vec<Value>, Reply)>) {
        if values.is_empty() {
            return;
        }
        let batch = value::batch_of(log, &Vec::from_iter(values.iter().map(|(row, _)| &row[..])));
        let is_taken = batch.map(|batch| self.take(batch));
        for (_, reply) in values {
            match &is_taken {
                Ok(true) => self.senders.push(Sender { reply, row_count: 1 }),
                Ok(false) => refuse(reply),
                // The caller may have gone away.
                Err(error) => drop(
                    reply.send(Err(InvalidRows::Malformed { reason: error.to_string() }.into())),
                ),
            }
        }
    }

    /// Adds the rows of one sender, or rejects them.
    fn add(&mut self, batch: RecordBatch, reply: Reply) {
        let row_count = batch.num_rows();
        if self.take(batch) {
            self.senders.push(Sender { reply, row_count })
        } else {
            refuse(reply)
        }
    }
}

fn refuse(reply: Reply) {
    // The caller may have gone away.
    let _ = reply.send(Err(AppendError::Busy { reason: "too much data arrived at once" }));
}

impl Bodies {
    fn decode(
        self,
        joined: impl Fn(&[Bytes]) -> Option<(RecordBatch, Vec<usize>)>,
        alone: impl Fn(Bytes) -> Result<RecordBatch, InvalidRows>,
        decoded: &mut Decoded,
    ) {
        if self.bytes.is_empty() {
            return;
        }
        if let Some((batch, ends)) = joined(&self.bytes) {
            if !decoded.take(batch) {
                return self.replies.into_iter().for_each(refuse);
            }
            let mut first = 0;
            for (reply, end) in self.replies.into_iter().zip(ends) {
                decoded.senders.push(Sender { reply, row_count: end - first });
                first = end;
            }
            return;
        }
        for (bytes, reply) in self.bytes.into_iter().zip(self.replies) {
            // Do not even decode appends once the limit is reached.
            if UNPACKED_BYTES_MAX <= decoded.bytes {
                refuse(reply);
                continue;
            }
            match alone(bytes) {
                Ok(batch) => decoded.add(batch, reply),
                Err(invalid) => {
                    // The caller may have gone away.
                    let _ = reply.send(Err(invalid.into()));
                }
            }
        }
    }
}

/// Returns the offsets of a part without a producer sequence. Such a part is never fenced or out of
/// sequence, but it can be a duplicate if this node's forwarder sent it twice.
fn offsets(outcome: Result<PartOutcome, AppendError>) -> PartOffsets {
    match outcome? {
        PartOutcome::Appended { first, end } => Ok(Some((first, end))),
        PartOutcome::Duplicate { offsets } => Ok(offsets),
        PartOutcome::Fenced { .. } | PartOutcome::OutOfSequence { .. } => Err(AppendError::Lost),
    }
}

/// Sends each caller its offsets. Within a partition, rows keep the order of the batch. `notice`
/// returns the warning for a caller's rows, given the first of them and their count.
fn ack_all(
    senders: Vec<Sender>,
    partitions: &[PartitionNumber],
    mut placed: Vec<Option<PartOffsets>>,
    notice: impl Fn(usize, usize) -> Option<String>,
) {
    let mut first = 0;
    for Sender { reply, row_count } in senders {
        let own = &partitions[first..first + row_count];
        // The caller may have gone away.
        let _ = reply.send(ack(own, &mut placed, notice(first, row_count)));
        first += row_count;
    }
}

/// Builds the ack for rows that went to the partitions in `own`, consuming their offsets.
fn ack(
    own: &[PartitionNumber],
    placed: &mut [Option<PartOffsets>],
    notice: Option<String>,
) -> Result<AppendAck, AppendError> {
    let mut frontier = Frontier::default();
    let mut parts: Vec<PartitionAck> = Vec::with_capacity(1);
    let (mut failure, mut may_be_appended) = (None, false);
    for &partition in own {
        match placed[partition.0 as usize].as_mut() {
            Some(Ok(None)) => {
                may_be_appended = true;
                if parts.iter().all(|part| part.partition != partition) {
                    parts.push(PartitionAck { partition, offsets: None, duplicate: false });
                }
            }
            Some(Ok(Some((next, _end)))) => {
                may_be_appended = true;
                let first = *next;
                *next = first.advance(1);
                match parts.iter_mut().find(|part| part.partition == partition) {
                    Some(part) => part.offsets = part.offsets.map(|(first, _)| (first, *next)),
                    None => parts.push(PartitionAck {
                        partition,
                        offsets: Some((first, *next)),
                        duplicate: false,
                    }),
                }
                frontier.0.insert(partition, *next);
            }
            Some(Err(error)) => {
                may_be_appended |= matches!(error, AppendError::Lost);
                failure = Some(error.clone());
            }
            None => failure = Some(AppendError::InDoubt),
        }
    }
    if let Some(failure) = failure {
        return Err(batch_error(failure, None, may_be_appended));
    }
    parts.sort_unstable_by_key(|part| part.partition);
    Ok(AppendAck {
        frontier,
        partitions: parts,
        duplicate: false,
        event_count: own.len() as u64,
        dead_letter_count: 0,
        notices: Vec::from_iter(notice),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_notice_goes_only_to_the_sender_of_its_rows() {
        let (senders, answers): (Vec<_>, Vec<_>) = [2, 3, 1]
            .into_iter()
            .map(|row_count| {
                let (reply, answer) = oneshot::channel();
                (Sender { reply, row_count }, answer)
            })
            .unzip();
        let placed = vec![Some(Ok(Some((Offset(0), Offset(6)))))];
        let notice = |first, count| (first..first + count).contains(&4).then(|| "old".to_owned());
        ack_all(senders, &[PartitionNumber(0); 6], placed, notice);
        let acks = answers.into_iter().map(|mut answer| answer.try_recv().unwrap().unwrap());
        assert_eq!(acks.map(|ack| ack.notices.len()).collect::<Vec<_>>(), [0, 1, 0]);
    }
}
