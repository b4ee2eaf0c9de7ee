//! Passes the changes of a dataflow's result to its subscribers.
//!
//! A step never waits for a subscriber. Subscribers share the changes, and one that falls too far
//! behind is cut off.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::ids::StreamId;
use alluvium_core::stream::Frontier;
use alluvium_formats::rows::own_bytes;
use alluvium_views::dataflow::Changes;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The size of the changes that may wait for one subscriber.
const BACKLOG_BYTES_MAX: usize = 64 << 20;

/// The size that is assumed for a message besides its rows.
const MESSAGE_BYTES: usize = 1_024;

/// A message to a subscriber.
#[derive(Clone, Debug)]
pub enum Update {
    /// The changes of one step.
    Rows(Arc<Changes>),
    /// The changes so far lead to the result at these frontiers.
    Reached(Arc<BTreeMap<StreamId, Frontier>>),
    /// The subscriber was too slow, and later changes are lost to it.
    Overflow,
}

type Message = (Update, Option<OwnedSemaphorePermit>);

/// The subscribers of one copy.
#[derive(Debug, Default)]
pub(crate) struct Feed(Vec<(UnboundedSender<Message>, Arc<Semaphore>)>);

/// The receiving end of one subscriber.
#[derive(Debug)]
pub struct Updates(UnboundedReceiver<Message>);

impl Feed {
    pub(crate) fn subscribe(&mut self) -> Updates {
        let (sender, receiver) = unbounded_channel();
        self.0.retain(|(sender, _)| !sender.is_closed());
        self.0.push((sender, Arc::new(Semaphore::new(BACKLOG_BYTES_MAX))));
        Updates(receiver)
    }

    /// Sends an update. `update` is not called if there is no subscriber.
    pub(crate) fn send(&mut self, update: impl FnOnce() -> Update) {
        if self.0.is_empty() {
            return;
        }
        let update = update();
        let bytes = if let Update::Rows(changes) = &update { own_bytes(&changes.rows) } else { 0 };
        let bytes = u32::try_from(bytes + MESSAGE_BYTES).unwrap_or(u32::MAX);
        self.0.retain(|(sender, room)| {
            let permit = Arc::clone(room).try_acquire_many_owned(bytes).ok();
            let has_room = permit.is_some();
            let update = if has_room { update.clone() } else { Update::Overflow };
            sender.send((update, permit)).is_ok() && has_room
        });
    }
}

impl Updates {
    /// Returns the next update, or `None` once the copy has been discarded.
    pub async fn next(&mut self) -> Option<Update> {
        self.0.recv().await.map(|(update, _permit)| update)
    }
}
