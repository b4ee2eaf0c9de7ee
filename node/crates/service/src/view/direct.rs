//! Lets the [shared feed](super::shared_feeds) of a change log send to idle subscribers itself.
//!
//! Most of the cost of a small message is to wake the subscriber's task, and to bring its memory
//! into the cache. A subscriber that needs no filter besides its key therefore leaves its channel
//! with the feed while it waits. The feed prepares the rows of a step once, for all of them.
//!
//! Invariant: the feed uses a channel only while nothing is queued for its subscriber. It gives the
//! channel up when it cannot send a whole step at once, and queues the rows as for any other.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::ids::{Offset, ViewId};
use alluvium_core::stream::Frontier;
use alluvium_dataflow::feed::Updates;
use alluvium_dataflow::routing::Routed;
use alluvium_views::dataflow::{Changes, conform};
use arrow::array::{ArrayRef, RecordBatch, StringArray, UInt32Array};
use arrow::compute::take_record_batch;
use parking_lot::Mutex;

use super::changes::{CHUNK_BYTES, Parts, REMOVE, SubscriptionMessage, UPSERT, marked_schema};

/// The most rows in a message of the feed. A larger one is worth the subscriber's own task.
const MESSAGE_ROWS_MAX: usize = 64;

/// The size of the messages that are prepared before any is sent. The network's threads then wake
/// once for all of them.
const BURST_BYTES: usize = 256 << 10;

/// The channels of the waiting subscribers of a feed, by their ids.
#[derive(Debug, Default)]
pub(super) struct Channels(BTreeMap<u64, Channel>);

#[derive(Debug)]
struct Channel {
    parts: Parts,
    /// The name in its frontiers, which stays if the view is renamed.
    name: String,
    /// The end of the last step that the subscriber has.
    sent: Offset,
    is_given_up: bool,
}

/// Keeps a subscriber's channel with the feed.
pub(crate) struct Loan {
    channels: Arc<Mutex<Channels>>,
    id: u64,
}

/// The end of a step.
pub(crate) struct StepEnd {
    pub offset: Offset,
    /// The frontier as subscribers get it.
    pub frontier: Frontier,
    pub number: ViewId,
}

impl Loan {
    /// Lends the channel of a subscriber that has the steps up to `sent`, if it is idle.
    pub(super) fn begin(
        channels: &Arc<Mutex<Channels>>,
        updates: &Updates,
        parts: &Parts,
        name: &str,
        sent: Offset,
    ) -> Option<Loan> {
        // The feed queues rows only under this lock.
        let mut locked = channels.lock();
        let id = updates.id_if_idle()?;
        locked.0.insert(
            id,
            Channel { parts: parts.clone(), name: name.to_owned(), sent, is_given_up: false },
        );
        Some(Loan { channels: Arc::clone(channels), id })
    }

    /// Takes the channel back, and returns the end of the last step that the subscriber has.
    pub fn end(self) -> Offset {
        self.channels.lock().0.remove(&self.id).expect("only its loan removes a channel").sent
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        self.channels.lock().0.remove(&self.id);
    }
}

impl Channels {
    /// Sends the last changes of a step where it can, and leaves the other subscribers in `routed`.
    pub fn send(&mut self, changes: &Changes, end: &StepEnd, routed: &mut Routed) {
        let Some(marked) = marked(changes) else { return self.give_up(routed) };
        let mut burst = Vec::new();
        let mut bytes = 0;
        for (id, numbers) in std::mem::take(routed) {
            let is_due = |channel: &Channel| !channel.is_given_up && channel.sent < end.offset;
            let rows = self.0.get(&id).filter(|channel| is_due(channel));
            let rows = rows.and_then(|_| message_rows(&marked, &changes.weights, &numbers));
            let Some(rows) = rows else {
                routed.insert(id, numbers);
                continue;
            };
            bytes += rows.get_array_memory_size();
            burst.push((id, numbers, rows));
            if BURST_BYTES < bytes {
                self.send_burst(std::mem::take(&mut burst), end, routed);
                bytes = 0;
            }
        }
        self.send_burst(burst, end, routed);
        self.give_up(routed);
    }

    /// Stops using the channels of the subscribers for whom rows are queued.
    pub fn give_up(&mut self, routed: &Routed) {
        for id in routed.keys() {
            if let Some(channel) = self.0.get_mut(id) {
                channel.is_given_up = true;
            }
        }
    }

    fn send_burst(
        &mut self,
        burst: Vec<(u64, Vec<u32>, RecordBatch)>,
        end: &StepEnd,
        unsent: &mut Routed,
    ) {
        for (id, numbers, rows) in burst {
            let channel = self.0.get_mut(&id).expect("the burst was prepared under the same lock");
            let frontier = Some((channel.name.clone(), end.frontier.clone()));
            let message =
                SubscriptionMessage::Changes { batch: Some(rows), frontier, view: end.number };
            if channel.parts.try_send(Ok(message)).is_ok() {
                channel.sent = end.offset;
            } else {
                unsent.insert(id, numbers);
            }
        }
    }
}

/// Returns the rows with the kind of each change.
fn marked(changes: &Changes) -> Option<RecordBatch> {
    let kinds = changes.weights.iter().map(|weight| if *weight < 0 { REMOVE } else { UPSERT });
    let mut columns: Vec<ArrayRef> = vec![Arc::new(StringArray::from_iter_values(kinds))];
    columns.extend_from_slice(changes.rows.columns());
    conform(&marked_schema(changes.rows.schema_ref()), columns, changes.weights.len()).ok()
}

/// Returns the rows with these numbers, if they have no copies and fit into one message.
fn message_rows(marked: &RecordBatch, weights: &[i64], numbers: &[u32]) -> Option<RecordBatch> {
    let has_copies = |number: &u32| weights[*number as usize].abs() != 1;
    if MESSAGE_ROWS_MAX < numbers.len() || numbers.iter().any(has_copies) {
        return None;
    }
    let rows = take_record_batch(marked, &UInt32Array::from(numbers.to_vec())).ok()?;
    (rows.get_array_memory_size() <= CHUNK_BYTES).then_some(rows)
}
