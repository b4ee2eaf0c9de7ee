//! Appends audit events to the stream `audit`.
//!
//! Events wait in a bounded queue that one task drains. Unauthenticated clients can cause denials
//! by the thousand, so denials may fill only half of the queue and never displace allowed actions.
//! The append rate is limited so that a flood cannot quickly fill the disk. An event may be
//! appended twice if the stream's owner fails during the append.

use std::sync::Arc;
use std::time::Duration;

use alluvium_base::metrics::Metrics;
use alluvium_core::meta::access::AUDIT;
use alluvium_core::schema::{Column, ColumnType, StreamSchema};
use alluvium_core::stream::{StreamDefinition, Survive};
use alluvium_runtime::error::AppendError;
use alluvium_runtime::ingest::ClientRows;
use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use crate::append::AppendService;

/// The capacity of the queue. At 0.5 KB per event it holds 2 MB.
const QUEUE_CAPACITY: usize = 4_096;

/// The maximum batch size and the pause between batches, which allow 1,000 events per second.
const BATCH_MAX: usize = 100;
const PAUSE: Duration = Duration::from_millis(100);

/// The delay before a failed append is retried.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The retention of the audit stream.
const RETENTION: Duration = Duration::from_secs(365 * 86_400);

/// The sending side of the event queue.
#[derive(Debug)]
pub(super) struct Queue {
    waiting: mpsc::Sender<Queued>,
    metrics: Arc<Metrics>,
}

/// The task that appends queued events to the audit stream.
#[derive(Debug)]
pub struct Recorder {
    waiting: mpsc::Receiver<Queued>,
    metrics: Arc<Metrics>,
}

#[derive(Debug)]
enum Queued {
    /// An event, encoded as a JSON object.
    Event(String),
    /// A barrier that is signalled once all earlier events have been handled.
    Settled(oneshot::Sender<()>),
}

pub(super) fn new(metrics: Arc<Metrics>) -> (Queue, Recorder) {
    let (sender, waiting) = mpsc::channel(QUEUE_CAPACITY);
    (Queue { waiting: sender, metrics: metrics.clone() }, Recorder { waiting, metrics })
}

/// Returns the definition of the audit stream.
pub fn definition() -> StreamDefinition {
    let column = |name: &str, column_type: ColumnType, nullable: bool| {
        Column::new(name, column_type, nullable)
    };
    let columns = vec![
        column("happened_at", ColumnType::TimestampTz, false),
        column("node", ColumnType::BigInt, false),
        column("who", ColumnType::Text, true),
        column("client", ColumnType::Text, true),
        column("door", ColumnType::Text, true),
        column("action", ColumnType::Text, false),
        column("object", ColumnType::Text, true),
        column("statement", ColumnType::Text, true),
        column("allowed", ColumnType::Boolean, false),
        column("reason", ColumnType::Text, true),
    ];
    StreamDefinition {
        name: AUDIT.into(),
        schema: StreamSchema::new(columns).expect("column names are unique"),
        partition_by: Vec::new(),
        event_time: Some(0),
        partitions: 1,
        retention: Some(RETENTION),
        local_retention: None,
        replicas: 3,
        survive: Survive::Node,
        locality: Vec::new(),
    }
}

impl Queue {
    /// Enqueues an event, or counts it as lost if there is no capacity.
    pub fn push(&self, event: String, is_allowed: bool) {
        let has_capacity = is_allowed || QUEUE_CAPACITY / 2 < self.waiting.capacity();
        if !has_capacity || self.waiting.try_send(Queued::Event(event)).is_err() {
            self.lost();
        }
    }

    /// Counts an event that was not enqueued.
    pub fn lost(&self) {
        self.metrics.audit_lost(1);
    }

    /// Waits until all earlier events have been appended or are lost.
    pub async fn settle(&self) {
        let (done, settled) = oneshot::channel();
        if self.waiting.send(Queued::Settled(done)).await.is_ok() {
            // An error means that the recorder has stopped and will append nothing more.
            let _ = settled.await;
        }
    }
}

impl Recorder {
    /// Appends queued events until the sending side is dropped.
    pub async fn run(mut self, appends: Arc<AppendService>) {
        let mut taken = Vec::with_capacity(BATCH_MAX);
        while self.waiting.recv_many(&mut taken, BATCH_MAX).await != 0 {
            let (mut events, mut settled) = (Vec::new(), Vec::new());
            for waiting in taken.drain(..) {
                match waiting {
                    Queued::Event(event) => events.push(event),
                    Queued::Settled(done) => settled.push(done),
                }
            }
            if !events.is_empty() {
                self.append(&appends, &events).await;
            }
            for done in settled {
                // The waiter may have timed out.
                let _ = done.send(());
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn append(&self, appends: &AppendService, events: &[String]) {
        let rows = Bytes::from(events.join("\n"));
        loop {
            let rows = ClientRows::Json(rows.clone());
            match appends.append_internal(AUDIT, rows).await {
                Ok(_) => return,
                Err(error) if is_transient(&error) => {
                    tracing::debug!(%error, "cannot append audit events; retrying");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(error) => {
                    tracing::error!(%error, events = events.len(), "dropped audit events");
                    return self.metrics.audit_lost(events.len() as u64);
                }
            }
        }
    }
}

/// True if a later retry of the append may succeed.
fn is_transient(error: &AppendError) -> bool {
    match error {
        AppendError::Busy { .. }
        | AppendError::DiskFull
        | AppendError::NotOwner { .. }
        | AppendError::NoMajority { .. }
        | AppendError::Suspended { .. }
        // A duplicate event is better than a missing one.
        | AppendError::Lost
        | AppendError::InDoubt => true,
        AppendError::UnknownStream { .. }
        | AppendError::Invalid(_)
        | AppendError::Denied { .. }
        | AppendError::OverQuota { .. }
        | AppendError::Damaged { .. }
        | AppendError::Fenced { .. }
        | AppendError::OutOfSequence { .. }
        | AppendError::Refused { .. }
        | AppendError::Split
| AppendError::Stopping => false,
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[tokio::test]
    async fn denials_leave_capacity_for_allowed_actions() {
        let metrics = Arc::new(Metrics::default());
        let (queue, mut recorder) = new(metrics.clone());
        for _ in 0..QUEUE_CAPACITY {
            queue.push("refused".into(), false);
        }
        assert!(metrics.encode().contains("alluvium_audit_events_lost_total 2048\n"));
        queue.push("done".into(), true);
        let mut taken = Vec::new();
        let count = recorder.waiting.recv_many(&mut taken, QUEUE_CAPACITY).await;
        assert_eq!(count, QUEUE_CAPACITY / 2 + 1);
        assert_matches!(&taken[count - 1], Queued::Event(event) if event == "done");
        // Waiting on a stopped recorder returns immediately.
        drop(recorder);
        queue.settle().await;
    }
}
