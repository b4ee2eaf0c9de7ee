//! Turns client batches into events in partitions.
//!
//! A batch of the log schema is split by key into *parts*, one sub-batch per partition, which go to
//! the partitions' owners. It is acknowledged once every part is durable and applied. A batch with
//! a producer sequence goes to *every* partition of the stream, with an empty part where it has no
//! events. Sequences are therefore dense in each partition, and a gap always means a missing batch.

mod batcher;
mod client_rows;
mod expired;
mod local;
mod parts;
mod quota;
mod rerouting;
pub mod streams;
mod succession;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use alluvium_base::metrics::Metrics;
use alluvium_base::trace;
use alluvium_core::ids::{Offset, PartitionNumber};
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::partition::{PartOutcome, ProducerSequence};
use alluvium_core::stream::{Frontier, Stream};
use alluvium_formats::layout::Layout;
use alluvium_formats::rows;
use alluvium_store::Store;
use arrow::record_batch::RecordBatch;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use self::batcher::SmallAppend;
use self::parts::{part_message, turn, with_empty_parts};
use self::quota::RateLimiters;
use self::rerouting::{Parts, Placement};
use self::streams::ServedStream;
use self::succession::Ticket;
use crate::cluster::Cluster;
use crate::error::AppendError;
use crate::handoff::Handoff;
use crate::partition::Permit;

pub use self::batcher::{AppendBatcher, SMALL_BYTES_MAX, SmallRows};
pub use self::client_rows::ClientRows;
pub use self::expired::expired_notice;
pub use self::local::LocalAppendError;

/// The longest time a batch waits for its caller's quota. It holds memory that others need.
const PACE_MAX: Duration = Duration::from_secs(10);

/// One unit of the append budget. Appends take whole units, so that one semaphore serves 2 GiB.
const UNIT_BYTES: usize = 1_024;

/// The position of a batch's events in one partition.
#[derive(Clone, Copy, Debug)]
pub struct PartitionAck {
    /// The partition.
    pub partition: PartitionNumber,
    /// Offsets `[first, end)`. `None` if so many batches followed before the ack that the partition
    /// remembers only the sequence.
    pub offsets: Option<(Offset, Offset)>,
    /// True if the partition already had the batch.
    pub duplicate: bool,
}

/// The acknowledgement that a batch is durable and applied.
#[derive(Clone, Debug)]
pub struct AppendAck {
    /// A query that reads at least up to this frontier sees the batch.
    pub frontier: Frontier,
    /// The result in each partition that received a part.
    pub partitions: Vec<PartitionAck>,
    /// True if every partition already had the batch.
    pub duplicate: bool,
    /// Events in the batch.
    pub event_count: u64,
    /// Bad rows of the batch, which are in the dead-letter table and are not counted as events.
    pub dead_letter_count: u64,
    /// Warnings for the producer; see [`expired_notice`].
    pub notices: Vec<String>,
}

/// The entry point for appends: applies backpressure and quotas, splits and dispatches.
#[derive(Debug)]
pub struct Ingest {
    store: Arc<Store>,
    metrics: Arc<Metrics>,
    budget: Arc<Semaphore>,
    budget_units: usize,
    tail_bytes_max: u64,
    rates: RateLimiters,
}

/// The memory limits beyond which appends see backpressure.
#[derive(Clone, Copy, Debug)]
pub struct IngestLimits {
    /// The append budget: bytes of appends in flight.
    pub pending_bytes_max: usize,
    /// Bytes of unsealed events in memory, over all partitions.
    pub tail_bytes_max: u64,
}

/// A dispatched batch that awaits its ack; see [`Split::hand_over`].
#[derive(Debug)]
pub struct PendingAppend {
    stream: Arc<ServedStream>,
    stamp: Option<ProducerSequence>,
    event_count: u64,
    notice: Option<String>,
    parts: Vec<PendingPart>,
    placement: Placement,
    ticket: Ticket,
    permit: Permit,
}

/// A batch that was validated and split but not yet dispatched.
#[derive(Debug)]
pub struct Split {
    stream: Arc<ServedStream>,
    stamp: Option<ProducerSequence>,
    event_count: u64,
    notice: Option<String>,
    parts: Parts,
    placement: Placement,
}

/// A part that was dispatched to one partition.
#[derive(Debug)]
struct PendingPart {
    partition: PartitionNumber,
    /// Retained in case the part must be sent again.
    rows: Option<RecordBatch>,
    answer: oneshot::Receiver<Result<PartOutcome, AppendError>>,
}

impl Ingest {
    /// Creates the entry point for the streams of this node.
    pub fn new(
        store: Arc<Store>,
        metrics: Arc<Metrics>,
        cluster: Arc<Cluster>,
        limits: IngestLimits,
    ) -> Ingest {
        let budget_units = limits.pending_bytes_max.div_ceil(UNIT_BYTES).max(1);
        let budget = Arc::new(Semaphore::new(budget_units));
        let tail_bytes_max = limits.tail_bytes_max;
        let rates = RateLimiters::new(cluster);
        Ingest { store, metrics, budget, budget_units, tail_bytes_max, rates }
    }

    /// Returns the size of the append budget.
    pub fn pending_bytes_max(&self) -> usize {
        self.budget_units * UNIT_BYTES
    }

    /// Returns true if at least half of the append budget is free.
    pub fn has_spare_budget(&self) -> bool {
        self.budget_units / 2 <= self.budget.available_permits()
    }

    /// Acquires a permit from the append budget without waiting. Fails if the budget or the
    /// caller's quota is exhausted.
    pub fn admit(
        &self,
        by: &Caller,
        byte_count: usize,
    ) -> Result<OwnedSemaphorePermit, AppendError> {
        self.check_capacity()?;
        let acquired = self.budget.clone().try_acquire_many_owned(self.units(byte_count));
        let permit =
            acquired.map_err(|_| AppendError::Busy { reason: "too many appends are in flight" })?;
        let taken = self.rates.take(by, byte_count);
        taken.map_err(|retry_after| AppendError::OverQuota { retry_after })?;
        Ok(permit)
    }

    /// Rejects a caller that is over its quota. Call this before waiting for admission if the
    /// client can retry later.
    pub fn check_quota(&self, by: &Caller) -> Result<(), AppendError> {
        self.rates.check(by).map_err(|retry_after| AppendError::OverQuota { retry_after })
    }

    /// Waits until the caller's quota allows `byte_count` more bytes.
    pub async fn pace(&self, by: &Caller, byte_count: usize) {
        self.rates.pace(by, byte_count).await;
    }

    /// Waits for a permit from the append budget, for callers that stop reading their input
    /// meanwhile. A caller far over its quota is rejected after a timeout.
    pub async fn admit_waiting(
        &self,
        by: &Caller,
        byte_count: usize,
    ) -> Result<Permit, AppendError> {
        self.check_capacity()?;
        if tokio::time::timeout(PACE_MAX, self.pace(by, byte_count)).await.is_err() {
            let taken = self.rates.take(by, byte_count);
            taken.map_err(|retry_after| AppendError::OverQuota { retry_after })?;
        }
        let acquired = self.budget.clone().acquire_many_owned(self.units(byte_count)).await;
        let permit: OwnedSemaphorePermit = acquired.map_err(|_| AppendError::Stopping)?;
        // Check again, or all queued callers would write to a disk that filled up meanwhile.
        if self.store.has_space() { Ok(Arc::new(permit)) } else { Err(AppendError::DiskFull) }
    }

    fn check_capacity(&self) -> Result<(), AppendError> {
        if !self.store.has_space() {
            return Err(AppendError::DiskFull);
        }
        if self.tail_bytes_max < self.store.metrics().tail_bytes.get() {
            return Err(AppendError::Busy {
                reason: "events come in faster than they can be sealed, and fill the memory that \
                         memory_bytes allows them",
            });
        }
        Ok(())
    }

    fn units(&self, byte_count: usize) -> u32 {
        let units = byte_count.div_ceil(UNIT_BYTES).clamp(1, self.budget_units);
        u32::try_from(units).expect("the budget is below 4 TiB")
    }

    /// Appends a small batch together with concurrent ones, and waits for its ack. Unless the
    /// rows are decoded, the stream must be one that [`rows::is_direct`] accepts.
    pub async fn append_small(
        &self,
        stream: &Arc<ServedStream>,
        rows: SmallRows,
        permit: OwnedSemaphorePermit,
    ) -> Result<AppendAck, AppendError> {
        let (reply, answer) = oneshot::channel();
        let is_statement = matches!(rows, SmallRows::Decoded(_) | SmallRows::Values(_));
        let small = SmallAppend { rows, permit, reply, span: trace::current() };
        let outcome = match batcher::join(stream, &self.metrics, small) {
            // A statement is polled until it ends, so it can drive its batch and wake no thread.
            Some(driver) if is_statement => {
                Handoff::new(driver, &Handle::current()).until(answer).await
            }
            Some(driver) => {
                tokio::spawn(driver);
                answer.await
            }
            None => answer.await,
        };
        outcome.unwrap_or(Err(AppendError::InDoubt))
    }

    /// Splits a batch that has exactly the log schema of `stream` by partition.
    pub fn split(
        &self,
        stream: Arc<ServedStream>,
        stamp: Option<ProducerSequence>,
        batch: RecordBatch,
    ) -> Split {
        let turn = turn(&stream, stamp.as_ref());
        self.split_at_turn(stream, stamp, batch, turn)
    }

    /// Like [`Ingest::split`], for a Kafka producer. A stream without a key keeps the batch in the
    /// partition that the producer chose, and no other partition sees its sequence number.
    pub fn split_at(
        &self,
        stream: Arc<ServedStream>,
        stamp: Option<ProducerSequence>,
        batch: RecordBatch,
        partition: PartitionNumber,
    ) -> Split {
        let mut split = self.split_at_turn(stream, stamp, batch, partition.0);
        if split.stream.stream.definition.partition_by.is_empty() {
            split.parts.retain(|(number, _)| *number == partition);
            split.placement = Placement::Chosen;
        }
        split
    }

    /// Assigns events to one partition, in the layout of `planned`, which may be an earlier
    /// definition of the stream. Their values are taken as they are.
    pub fn place(
        &self,
        (stream, planned): (Arc<ServedStream>, &Stream),
        partition: PartitionNumber,
        batch: RecordBatch,
    ) -> Result<Split, AppendError> {
        if planned.definition.routing() != stream.stream.definition.routing() {
            return Err(AppendError::Split);
        }
        let event_count = batch.num_rows() as u64;
        self.metrics.append_received(event_count, rows::own_bytes(&batch) as u64);
        let parts =
            vec![(partition, Some(Layout::new(&planned.definition.schema).to_stored(batch)))];
        Ok(Split {
            stream,
            stamp: None,
            event_count,
            notice: None,
            parts,
            placement: Placement::Fixed,
        })
    }

    /// Like [`Ingest::split`]. In a stream without a key, batches with one `number` go where the
    /// events of one key would.
    pub fn split_numbered(
        &self,
        stream: Arc<ServedStream>,
        stamp: Option<ProducerSequence>,
        batch: RecordBatch,
        number: u32,
    ) -> Split {
        let turn = stream.stream.definition.partition_of_turn(number.into()).0;
        Split {
            placement: Placement::Routed(Some(number)),
            ..self.split_at_turn(stream, stamp, batch, turn)
        }
    }

    /// `turn` selects the partition if the stream has no key.
    fn split_at_turn(
        &self,
        stream: Arc<ServedStream>,
        stamp: Option<ProducerSequence>,
        batch: RecordBatch,
        turn: u32,
    ) -> Split {
        let event_count = batch.num_rows() as u64;
        self.metrics.append_received(event_count, rows::own_bytes(&batch) as u64);
        let notice = expired_notice(&stream.stream, &batch, stream.cluster_time());
        let batch = stream.layout.to_stored(batch);
        let split = rows::split(&stream.stream.definition, &batch, turn);
        let parts = with_empty_parts(split, &stream, stamp.as_ref());
        Split { stream, stamp, event_count, notice, parts, placement: Placement::Routed(None) }
    }
}

impl Split {
    /// Dispatches the parts in call order. The ack is awaited separately, so that a producer can
    /// pipeline its batches.
    pub fn hand_over(self, permit: Permit) -> Result<PendingAppend, AppendError> {
        self.hand_over_in_load(permit, false)
    }

    /// Like [`Split::hand_over`]. If the batch `is_followed` by more of a large load, its
    /// partitions wait for those and log them together.
    pub fn hand_over_in_load(
        self,
        permit: Permit,
        is_followed: bool,
    ) -> Result<PendingAppend, AppendError> {
        let Split { stream, stamp, event_count, notice, parts: split, placement } = self;
        let routing = stream.stream.definition.routing();
        let ticket = stream.ticket();
        let (batch, mut parts) = (trace::current(), Vec::with_capacity(split.len()));
        // Encode all parts before sending the first, so that they share an fsync.
        let mut messages = Vec::with_capacity(split.len());
        for (partition, rows) in split {
            let (reply, answer) = oneshot::channel();
            parts.push(PendingPart { partition, rows: rows.clone(), answer });
            let span = trace::part(&batch, partition);
            messages.push(part_message(routing, stamp, rows, &permit, reply, span, is_followed));
        }
        for (place, (part, message)) in parts.iter().zip(messages).enumerate() {
            let handed_over = stream.partitions[part.partition.0 as usize].append(message);
            handed_over.map_err(|error| batch_error(error, stamp, 0 < place))?;
        }
        Ok(PendingAppend { stream, stamp, event_count, notice, parts, placement, ticket, permit })
    }
}

impl PendingAppend {
    /// Waits until every partition has responded.
    ///
    /// `before` is the same client's previous batch, already acknowledged. During an ownership
    /// change, a batch can reach the new owner ahead of an earlier batch that is still at the old
    /// owner, and is rejected as out of sequence. Once all its predecessors are acknowledged that
    /// rejection is known to be premature, and the part is resent once.
    pub async fn acknowledged(
        mut self,
        before: Option<&ProducerSequence>,
    ) -> Result<AppendAck, AppendError> {
        let follows = self.stamp.as_ref().zip(before).is_some_and(|(it, before)| {
            it.producer == before.producer && it.sequence == before.sequence.next()
        });
        let mut ack = AppendAck {
            frontier: Frontier::default(),
            partitions: Vec::with_capacity(self.parts.len()),
            duplicate: !self.parts.is_empty(),
            event_count: self.event_count,
            dead_letter_count: 0,
            notices: Vec::from_iter(self.notice.take()),
        };
        let encoded = Arc::clone(&self.stream.stream);
        loop {
            let refused = self.gather(&mut ack, follows).await?;
            if refused.is_empty() {
                ack.partitions.sort_unstable_by_key(|part| part.partition);
                return Ok(ack);
            }
            let rerouted = Box::pin(self.reroute(refused, &encoded)).await;
            self = rerouted
                .map_err(|error| batch_error(error, self.stamp, !ack.partitions.is_empty()))?;
        }
    }

    /// Dispatches parts again, once the split for which they were refused is in the catalog.
    async fn reroute(
        &self,
        mut parts: Parts,
        encoded: &Stream,
    ) -> Result<PendingAppend, AppendError> {
        let PendingAppend { stamp, event_count, placement, .. } = *self;
        let stream = self.stream.rerouted().await?;
        self.ticket.await_turn().await?;
        if let Placement::Routed(number) = placement {
            parts = rerouting::divide(
                parts,
                stamp.as_ref(),
                number,
                &encoded.definition,
                &self.stream,
                &stream,
            );
        }
        Split { stream, stamp, event_count, notice: None, parts, placement }
            .hand_over(Arc::clone(&self.permit))
    }

    /// Adds the responses of the partitions to `ack`. Returns the parts that must be routed again.
    async fn gather(&mut self, ack: &mut AppendAck, follows: bool) -> Result<Parts, AppendError> {
        let routing = self.stream.stream.definition.routing();
        let mut refused = Parts::new();
        let mut failure = None;
        let mut may_be_appended = !ack.partitions.is_empty();
        for PendingPart { partition, rows, answer } in std::mem::take(&mut self.parts) {
            // A stopped partition drops its reply channels, which leaves the outcome unknown.
            let mut outcome = answer.await.unwrap_or(Err(AppendError::Lost));
            if follows && matches!(outcome, Ok(PartOutcome::OutOfSequence { .. })) {
                let (reply, answer) = oneshot::channel();
                let span = trace::part(&trace::current(), partition);
                let again = part_message(
                    routing,
                    self.stamp,
                    rows.clone(),
                    &self.permit,
                    reply,
                    span,
                    false,
                );
                outcome = match self.stream.partitions[partition.0 as usize].append(again) {
                    Ok(()) => answer.await.unwrap_or(Err(AppendError::Lost)),
                    Err(error) => Err(error),
                };
            }
            match outcome.and_then(|outcome| part_ack(partition, self.stamp.as_ref(), outcome)) {
                Ok(part) => {
                    ack.duplicate &= part.duplicate;
                    if let Some((_, end)) = part.offsets {
                        ack.frontier.0.insert(partition, end);
                    }
                    ack.partitions.push(part);
                    may_be_appended = true;
                }
                Err(AppendError::Split) if self.placement != Placement::Fixed => {
                    refused.push((partition, rows))
                }
                Err(error) => {
                    may_be_appended |= matches!(error, AppendError::Lost);
                    failure.get_or_insert(error);
                }
            }
        }
        match failure {
            Some(error) => Err(batch_error(error, self.stamp, may_be_appended)),
            None => Ok(refused),
        }
    }

    /// Returns the batch's producer sequence, if it has one.
    pub fn stamp(&self) -> Option<ProducerSequence> {
        self.stamp
    }
}

/// Converts a part's error into the error of the whole batch. The result invites a retry only if
/// that cannot duplicate events: no part may have been appended, or the batch has a producer
/// sequence.
fn batch_error(
    error: AppendError,
    stamp: Option<ProducerSequence>,
    may_be_appended: bool,
) -> AppendError {
    if may_be_appended && stamp.is_none() { AppendError::InDoubt } else { error }
}

fn part_ack(
    partition: PartitionNumber,
    stamp: Option<&ProducerSequence>,
    outcome: PartOutcome,
) -> Result<PartitionAck, AppendError> {
    // Only a part with a producer sequence can be fenced or out of sequence.
    let (epoch, sequence) = stamp.map(|stamp| (stamp.epoch, stamp.sequence)).unwrap_or_default();
    match outcome {
        PartOutcome::Appended { first, end } => {
            Ok(PartitionAck { partition, offsets: Some((first, end)), duplicate: false })
        }
        // Without a producer sequence, the duplicate came from this node, not the client.
        PartOutcome::Duplicate { offsets } => {
            Ok(PartitionAck { partition, offsets, duplicate: stamp.is_some() })
        }
        PartOutcome::Fenced { current } => Err(AppendError::Fenced { found: epoch, current }),
        PartOutcome::OutOfSequence { expected } => {
            Err(AppendError::OutOfSequence { partition, expected, found: sequence })
        }
    }
}
