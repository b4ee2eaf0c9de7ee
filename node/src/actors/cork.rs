//! What the replicas of an arbiter write and send in one go leaves together.
//!
//! A batch has a part for each partition. Woken for the first one, the log writer would sync it
//! alone and keep the others waiting for a second sync, and a link would send each by itself. So
//! both hear of it when every actor that is ready has had its turn. No timer is involved: a lone
//! write waits for nobody.

use std::sync::Arc;

use alluvium_core::replica::Envelope;
use alluvium_store::LogWriter;
use parking_lot::Mutex;

use crate::cluster::Outbox;

/// See the module.
#[derive(Debug)]
pub struct Cork {
    writer: LogWriter,
    outbox: Arc<Outbox>,
    /// There while a task is about to release it.
    corked: Mutex<Option<Corked>>,
}

#[derive(Debug, Default)]
struct Corked {
    sends: Vec<Envelope>,
    has_written: bool,
}

impl Cork {
    /// Before these two.
    pub fn new(writer: LogWriter, outbox: Arc<Outbox>) -> Cork {
        Cork { writer, outbox, corked: Mutex::default() }
    }

    /// Takes what a step sends, and whether it has enqueued writes. To be called on an arbiter.
    pub fn hold(self: &Arc<Self>, sends: Vec<Envelope>, has_written: bool) {
        if sends.is_empty() && !has_written {
            return;
        }
        let mut corked = self.corked.lock();
        let corked = corked.get_or_insert_with(|| {
            actix::spawn(Arc::clone(self).release());
            Corked::default()
        });
        corked.sends.extend(sends);
        corked.has_written |= has_written;
    }

    async fn release(self: Arc<Self>) {
        // Actors that other threads have woken stand in a queue of their own, behind this task.
        tokio::task::yield_now().await;
        let Corked { sends, has_written } = self.corked.lock().take().unwrap_or_default();
        self.outbox.send(sends);
        if has_written {
            self.writer.wake();
        }
    }
}
