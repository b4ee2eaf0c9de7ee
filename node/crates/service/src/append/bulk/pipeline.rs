//! Keeps many batches of one producer in flight, and repeats those that fail.
//!
//! A task awaits the acks, so that a client that pauses holds no memory. After one batch has
//! failed, its partition refuses the later ones as out of sequence. The pipeline then waits for all
//! of them, and appends the failed ones again, one at a time. Partitions that have a batch ignore
//! it.

use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_core::ids::StreamId;
use alluvium_core::partition::ProducerSequence;
use alluvium_proto::LOAD_WINDOW_BATCHES;
use alluvium_runtime::error::{AppendError, RETRY_AFTER};
use alluvium_runtime::ingest::AppendAck;
use tokio::sync::mpsc;

use super::Totals;
use crate::append::load_group::{GROUP_BYTES_MAX, LoadGroup};
use crate::append::{AppendService, Input, Routing, Submitted, forwarded};
use crate::client::ClientContext;

const WINDOW_BYTES_MAX: usize = GROUP_BYTES_MAX * 5 / 2;

/// The time after which a group ends, which bounds the delay of a slow client's rows.
const GROUP_TIME_MAX: Duration = Duration::from_secs(1);

/// The time for which a repeated batch waits for disk space, as a batch without a producer does.
const DISK_WAIT_MAX: Duration = Duration::from_secs(8);

/// The batches in flight to one stream.
#[derive(Debug)]
pub(super) struct Pipeline {
    pub stream: StreamId,
    /// The stamp of the next batch.
    pub next: ProducerSequence,
    appends: Arc<AppendService>,
    group: LoadGroup,
    group_age: Stopwatch,
    /// The window bounds both channels.
    submitted: mpsc::UnboundedSender<(Batch, Submitted)>,
    outcomes: mpsc::UnboundedReceiver<Outcome>,
    batch_count: usize,
    byte_count: usize,
}

/// A batch, as it would be appended again.
#[derive(Debug)]
struct Batch {
    by: ClientContext,
    stream: String,
    stamp: ProducerSequence,
    input: Input,
}

/// The ack of a batch, or the batch itself if it has failed.
#[derive(Debug)]
struct Outcome {
    byte_count: usize,
    ack: Result<AppendAck, Box<Batch>>,
}

impl Pipeline {
    pub fn new(appends: &Arc<AppendService>, stream: StreamId, next: ProducerSequence) -> Pipeline {
        let (submitted, pending) = mpsc::unbounded_channel();
        let (finished, outcomes) = mpsc::unbounded_channel();
        tokio::spawn(await_acks(Arc::clone(appends), pending, finished));
        Pipeline {
            stream,
            next,
            appends: Arc::clone(appends),
            group: LoadGroup::new(appends.pending_bytes_max()),
            group_age: Stopwatch::start(),
            submitted,
            outcomes,
            batch_count: 0,
            byte_count: 0,
        }
    }

    /// Hands a batch to its partitions, once the window has room. After an error none is in flight.
    pub async fn submit(
        &mut self,
        by: &ClientContext,
        stream: &str,
        input: Input,
        totals: &mut Totals,
    ) -> Result<(), AppendError> {
        while self.is_full() || !self.outcomes.is_empty() {
            self.settle_first(totals).await?;
        }

        // A batch that is refused before it reaches a partition ends the load after its
        // predecessors.
        let (watch, byte_count) = (Stopwatch::start(), input.byte_count());
        let permit = match self.appends.admit_patiently(&by.user(), byte_count).await {
            Ok(permit) => permit,
            Err(error) => return self.drain(totals).await.and(Err(error)),
        };
        let input = Input { is_followed: self.is_followed(byte_count), ..input };
        let pending = async {
            let served = self.appends.known_stream(stream)?;
            let stamp = Some(self.next);
            self.appends.dispatch(by, served, stamp, &input, Routing::Forward, permit).await
        };
        let pending = match pending.await.map_err(forwarded) {
            Err(error @ (AppendError::Invalid(_) | AppendError::Denied { .. })) => {
                self.appends.metrics.append_completed(false, watch.elapsed());
                return self.drain(totals).await.and(Err(error));
            }
            pending => pending,
        };

        let input = Input { is_followed: false, ..input };
        let batch = Batch { by: by.clone(), stream: stream.to_owned(), stamp: self.next, input };
        let sent = self.submitted.send((batch, Submitted { pending, watch }));
        sent.map_err(|_| AppendError::Stopping)?;
        self.next.sequence = self.next.sequence.next();
        self.batch_count += 1;
        self.byte_count += byte_count;
        Ok(())
    }

    /// Waits until all batches are stored, or one has failed for good.
    pub async fn drain(&mut self, totals: &mut Totals) -> Result<(), AppendError> {
        while self.batch_count != 0 {
            self.settle_first(totals).await?;
        }
        Ok(())
    }

    fn is_full(&self) -> bool {
        LOAD_WINDOW_BATCHES <= self.batch_count
            || WINDOW_BYTES_MAX <= self.byte_count
            || !self.appends.has_room_for_load(self.batch_count)
    }

    /// Adds a batch to the group. Returns true unless the group ends with it, as it must if the
    /// next batch has to wait for acks.
    fn is_followed(&mut self, byte_count: usize) -> bool {
        let has_room = self.group.add(byte_count)
            && self.group_age.elapsed() < GROUP_TIME_MAX
            && self.appends.has_room_for_load(self.batch_count + 1);
        if !has_room {
            self.group.end();
            self.group_age = Stopwatch::start();
        }
        has_room
    }

    /// Waits for the first batch in flight, or for all of them if that has failed.
    async fn settle_first(&mut self, totals: &mut Totals) -> Result<(), AppendError> {
        let mut acks = vec![self.next_outcome().await?];
        if acks[0].is_err() {
            // The others must return their part of the append budget before a retry asks for it.
            while self.batch_count != 0 {
                acks.push(self.next_outcome().await?);
            }
        }
        for ack in acks {
            let ack = match ack {
                Ok(ack) => Ok(ack),
                Err(batch) => Box::pin(self.repeat(&batch)).await,
            };
            totals.is_incomplete = ack.is_err();
            totals.add(ack?);
        }
        Ok(())
    }

    async fn next_outcome(&mut self) -> Result<Result<AppendAck, Box<Batch>>, AppendError> {
        let outcome = self.outcomes.recv().await.ok_or(AppendError::Stopping)?;
        self.batch_count -= 1;
        self.byte_count -= outcome.byte_count;
        Ok(outcome.ack)
    }

    async fn repeat(&self, batch: &Batch) -> Result<AppendAck, AppendError> {
        let (Batch { by, stream, stamp, input }, watch) = (batch, Stopwatch::start());
        loop {
            match self.appends.append_waiting(by, stream, Some(*stamp), input.clone()).await {
                Err(AppendError::DiskFull) if watch.elapsed() < DISK_WAIT_MAX => {}
                outcome => return outcome,
            }
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }
}

/// Reports the outcomes of the batches in their order.
async fn await_acks(
    appends: Arc<AppendService>,
    mut pending: mpsc::UnboundedReceiver<(Batch, Submitted)>,
    finished: mpsc::UnboundedSender<Outcome>,
) {
    let mut previous = None;
    while let Some((batch, submitted)) = pending.recv().await {
        let ack = appends.acknowledged(submitted, previous.as_ref()).await;
        previous = ack.is_ok().then_some(batch.stamp);
        let byte_count = batch.input.byte_count();
        // The call may have ended with its connection.
        let _ = finished.send(Outcome { byte_count, ack: ack.map_err(|_| Box::new(batch)) });
    }
}
