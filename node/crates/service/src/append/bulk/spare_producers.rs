//! Lends anonymous producers to large loads whose clients name none.
//!
//! Partitions remember each producer for days, so a load that has ended well leaves its producer to
//! the next load of the same stream.

use std::time::Duration;

use alluvium_base::clock::{self, Stopwatch};
use alluvium_core::ids::StreamId;
use alluvium_core::meta::anonymous_producer_name;
use alluvium_core::partition::ProducerSequence;
use parking_lot::Mutex;

use crate::append::AppendService;

/// The time for which an unused producer is kept.
const IDLE_MAX: Duration = Duration::from_secs(600);

/// The longest wait for a new producer. Appends need no catalog, so a load then goes on without.
const OPEN_WAIT_MAX: Duration = Duration::from_secs(2);

/// The unused producers, each with its stream and with the stamp of its next batch.
#[derive(Debug, Default)]
pub(in crate::append) struct SpareProducers(Mutex<Vec<(StreamId, ProducerSequence, Stopwatch)>>);

impl SpareProducers {
    /// Keeps a producer of which all partitions have every batch before `next`.
    pub(super) fn put(&self, stream: StreamId, next: ProducerSequence) {
        self.0.lock().push((stream, next, Stopwatch::start()));
    }

    fn take(&self, stream: StreamId) -> Option<ProducerSequence> {
        let mut spare = self.0.lock();
        spare.retain(|(_, _, unused)| unused.elapsed() < IDLE_MAX);
        let index = spare.iter().rposition(|(id, ..)| *id == stream)?;
        Some(spare.remove(index).1)
    }
}

impl AppendService {
    /// Returns the next stamp of a producer that no other call uses, unless none can be opened.
    pub(super) async fn lend_producer(&self, id: StreamId, name: &str) -> Option<ProducerSequence> {
        if let Some(stamp) = self.spare_producers.take(id) {
            return Some(stamp);
        }
        let producer = anonymous_producer_name(clock::random_id());
        let opened = tokio::time::timeout(OPEN_WAIT_MAX, self.open_producer(&producer, name)).await;
        let opened = opened.ok()?;
        let opened = opened.inspect_err(|error| tracing::debug!(%error, "cannot open a producer"));
        opened.ok().map(|opened| ProducerSequence {
            producer: opened.id,
            epoch: opened.epoch,
            sequence: opened.next,
            position: 0,
        })
    }
}
