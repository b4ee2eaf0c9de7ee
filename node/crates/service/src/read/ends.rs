//! Follows the ends of partitions that have no replica on this node.
//!
//! The owner is polled while the offsets change. Once two responses are equal, the poller sleeps
//! until [`PartitionHandle::remote_change`] wakes it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_core::ids::{GroupId, Offset};
use alluvium_runtime::partition::PartitionHandle;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

/// The shortest interval at which an owner is asked while a subscriber waits for its events.
const URGENT_INTERVAL: Duration = Duration::from_millis(25);

/// The shortest interval at other times.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// One poller for each remote partition that has readers, however many they are.
#[derive(Clone, Debug, Default)]
pub struct RemoteEnds(Arc<Mutex<BTreeMap<GroupId, Arc<Poller>>>>);

impl RemoteEnds {
    /// Returns a channel with the offsets that a partition holds, which is empty until its owner
    /// has responded. It closes when the owner stops responding or the partition moves here.
    pub fn watch(&self, handle: &Arc<PartitionHandle>) -> watch::Receiver<Range<Offset>> {
        self.subscribe(handle, |poller| {
            let ends = poller.urgent.subscribe();
            poller.hurry.notify_one();
            ends
        })
    }

    /// Like [`RemoteEnds::watch`], for a reader that can wait for [`POLL_INTERVAL`].
    pub(crate) fn watch_patiently(
        &self,
        handle: &Arc<PartitionHandle>,
    ) -> watch::Receiver<Range<Offset>> {
        self.subscribe(handle, |poller| poller.patient.subscribe())
    }

    fn subscribe(
        &self,
        handle: &Arc<PartitionHandle>,
        channel: impl FnOnce(&Poller) -> watch::Receiver<Range<Offset>>,
    ) -> watch::Receiver<Range<Offset>> {
        let mut pollers = self.0.lock();
        if let Some(poller) = pollers.get(&handle.group) {
            return channel(poller);
        }
        let poller = Arc::new(Poller::default());
        let ends = channel(&poller);
        pollers.insert(handle.group, Arc::clone(&poller));
        let (pollers, handle) = (self.clone(), Arc::clone(handle));
        tokio::spawn(async move {
            poller.run(&handle).await;
            pollers.0.lock().remove(&handle.group);
        });
        ends
    }
}

/// The channels to the readers of one partition.
#[derive(Debug, Default)]
struct Poller {
    urgent: watch::Sender<Range<Offset>>,
    patient: watch::Sender<Range<Offset>>,
    /// Ends the long pause when an urgent reader arrives.
    hurry: Notify,
}

impl Poller {
    /// Asks the owner until that fails or no reader is left.
    async fn run(&self, handle: &PartitionHandle) {
        let (age, mut patient_at) = (Stopwatch::start(), Duration::ZERO);
        let mut previous = None;
        while let Ok(ends) = handle.remote_ends().await {
            let found = ends.start..ends.end;

            // One subscriber must not make all other readers take small steps.
            let is_urgent = !self.urgent.is_closed();
            if !is_urgent || patient_at <= age.elapsed() {
                publish(&self.patient, found.clone());
                patient_at = age.elapsed() + POLL_INTERVAL;
            }
            if !is_urgent && self.patient.is_closed() {
                return;
            }

            let is_idle = previous.as_ref() == Some(&found);
            previous = Some(found.clone());
            let change = async {
                if is_idle {
                    Box::pin(handle.remote_change(found.clone())).await;
                }
            };
            if is_urgent {
                publish(&self.urgent, found.clone());
                let is_withheld = *self.patient.borrow() != found;
                let patient_in = patient_at.saturating_sub(age.elapsed());
                let pause = sleep(URGENT_INTERVAL);
                tokio::select! {
                    () = change => {}
                    () = self.urgent.closed() => {}
                    () = sleep(patient_in), if is_withheld => {}
                }
                pause.await;
                continue;
            }

            // The next urgent reader must not begin with outdated offsets.
            publish(&self.urgent, Range::default());
            let pause = sleep(POLL_INTERVAL);
            tokio::select! {
                () = change => {}
                () = self.patient.closed() => {}
                () = self.hurry.notified() => continue,
            }
            tokio::select! {
                () = pause => {}
                () = self.hurry.notified() => {}
            }
        }
    }
}

/// Wakes the readers of a channel if the offsets have changed.
fn publish(ends: &watch::Sender<Range<Offset>>, found: Range<Offset>) {
    ends.send_if_modified(|known| {
        let has_changed = *known != found;
        *known = found;
        has_changed
    });
}
