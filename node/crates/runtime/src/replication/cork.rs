//! Coalesces the writes and messages of an arbiter's replicas.
//!
//! A batch has a part for each partition. If the first part woke the log writer, it would be synced
//! alone while the others waited for a second fsync, and a link would send each part separately. So
//! both are woken only after every ready actor has run. There is no timer, so a lone write does not
//! wait. Only commit updates may be held longer: see `commit_updates`.

use std::sync::Arc;

use alluvium_base::clock::Stopwatch;
use alluvium_core::replica::Envelope;
use alluvium_store::LogWriter;
use parking_lot::Mutex;

use super::commit_updates::CommitUpdates;
use super::lending::{self, Queued};
use crate::cluster::Outbox;

/// The write and message coalescer of one arbiter.
#[derive(Debug)]
pub struct Cork {
    writer: LogWriter,
    outbox: Arc<Outbox>,
    /// `Some` while a task is scheduled to release it.
    corked: Mutex<Option<Corked>>,
    /// Held commit updates. A timer task runs while any may become due.
    updates: Mutex<CommitUpdates>,
    clock: Stopwatch,
}

#[derive(Debug, Default)]
struct Corked {
    sends: Vec<Envelope>,
    queued: Queued,
}

impl Cork {
    /// Creates a coalescer in front of the log writer and the outbox.
    pub fn new(writer: LogWriter, outbox: Arc<Outbox>) -> Cork {
        let (corked, updates) = Default::default();
        Cork { writer, outbox, corked, updates, clock: Stopwatch::start() }
    }

    /// Holds a step's messages and notes its writes. Must be called on an arbiter, or on a
    /// lent thread, which has no other steps to wait for.
    pub(super) fn hold(self: &Arc<Self>, sends: Vec<Envelope>, queued: Queued) {
        if sends.is_empty() && queued == Queued::Nothing {
            return;
        }
        if lending::note(queued) {
            return self.outbox.send(sends);
        }
        let mut corked = self.corked.lock();
        let corked = corked.get_or_insert_with(|| {
            actix::spawn(Arc::clone(self).release());
            Corked::default()
        });
        corked.sends.extend(sends);
        corked.queued = corked.queued.max(queued);
    }

    async fn release(self: Arc<Self>) {
        // Actors woken by other threads are in a separate run queue, behind this task.
        tokio::task::yield_now().await;
        let Corked { sends, queued } = self.corked.lock().take().unwrap_or_default();
        let mut updates = self.updates.lock();
        let is_watched = !updates.is_empty();
        let sends = sends.into_iter().map(|envelope| (envelope.content(), envelope));
        self.outbox.send(updates.pass(sends, self.clock.elapsed()));
        if !is_watched && !updates.is_empty() {
            actix::spawn(Arc::clone(&self).send_due_updates());
        }
        drop(updates);
        match queued {
            Queued::Nothing => {}
            Queued::OfSoleVoters => self.writer.write_or_wake(),
            Queued::Replicated => self.writer.wake(),
        }
    }

    async fn send_due_updates(self: Arc<Self>) {
        loop {
            let Some(wait) = self.updates.lock().wait(self.clock.elapsed()) else { return };
            tokio::time::sleep(wait).await;
            self.outbox.send(self.updates.lock().take_due(self.clock.elapsed()));
        }
    }
}
