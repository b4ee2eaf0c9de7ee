//! Connects the versions of a served stream, so that appends keep their order while it grows.
//!
//! Each batch in flight has a [`Ticket`]. Refused batches are routed again in the order of their
//! tickets, and a client's next batch waits until no batch of an earlier routing is left.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use alluvium_core::growth::Routing;
use alluvium_core::stream::StreamDefinition;
use tokio::sync::watch;

use super::streams::ServedStream;
use crate::error::AppendError;

/// The longest wait for a growth to end. It covers a failover of the node that drives it.
const WAIT_MAX: Duration = Duration::from_secs(20);

/// The routing of a batch, and its number among those of this node.
type Place = (Routing, u64);

/// The state that all versions of one served stream share.
#[derive(Debug, Default)]
pub(super) struct Succession {
    newest: watch::Sender<Weak<ServedStream>>,
    in_flight: watch::Sender<BTreeSet<Place>>,
    issued: AtomicU64,
}

/// The place of a batch in flight.
#[derive(Debug)]
pub(super) struct Ticket(Arc<Succession>, Place);

impl ServedStream {
    /// Makes this the next version of a stream, if that was served before.
    #[must_use]
    pub fn succeeding(mut self, former: Option<&ServedStream>) -> ServedStream {
        if let Some(former) = former {
            self.succession = Arc::clone(&former.succession);
        }
        self
    }

    pub(super) fn announce(self: &Arc<Self>) {
        let this = Arc::downgrade(self);
        self.succession
            .newest
            .send_if_modified(|newest| !std::mem::replace(newest, this).ptr_eq(newest));
    }

    /// Returns true if a partition has split for more partitions than this version has. Call it
    /// after a read, which may then have missed events.
    pub fn is_outgrown(&self) -> bool {
        self.partitions.first().is_some_and(|partition| {
            let heard = partition.peers.cluster().heard_routing(&self.stream.groups);
            self.stream.definition.partitions < heard.0
        })
    }

    /// Completes once a newer version has more partitions.
    pub async fn gains_partitions(&self) {
        let mut versions = self.succession.newest.subscribe();
        let has_more = |served: Arc<ServedStream>| self.partitions.len() < served.partitions.len();
        drop(versions.wait_for(|newest| newest.upgrade().is_some_and(has_more)).await);
    }

    /// Returns the newest version, once all its partitions take events.
    pub async fn grown(&self) -> Result<Arc<ServedStream>, AppendError> {
        self.newest_when(|definition| !definition.is_growing()).await
    }

    /// Returns the newest version, once that has a later routing than this one.
    pub(super) async fn rerouted(&self) -> Result<Arc<ServedStream>, AppendError> {
        let routing = self.stream.definition.routing();
        self.newest_when(|definition| routing < definition.routing()).await
    }

    async fn newest_when(
        &self,
        is_due: impl Fn(&StreamDefinition) -> bool,
    ) -> Result<Arc<ServedStream>, AppendError> {
        let mut versions = self.succession.newest.subscribe();
        let mut found = None;
        let wait = versions.wait_for(|newest| {
            found = newest.upgrade().filter(|served| is_due(&served.stream.definition));
            found.is_some()
        });
        drop(tokio::time::timeout(WAIT_MAX, wait).await);
        found.ok_or(AppendError::Split)
    }

    /// Waits until a batch with this version's routing cannot overtake one that was refused.
    pub async fn await_rerouting(&self) -> Result<(), AppendError> {
        let routing = self.stream.definition.routing();
        if routing == Routing::default() {
            return Ok(());
        }
        Box::pin(self.succession.await_place((routing, 0))).await
    }

    pub(super) fn ticket(&self) -> Ticket {
        let number = self.succession.issued.fetch_add(1, Ordering::Relaxed);
        let place = (self.stream.definition.routing(), number);
        // A further batch ends no wait.
        self.succession.in_flight.send_if_modified(|places| {
            places.insert(place);
            false
        });
        Ticket(Arc::clone(&self.succession), place)
    }
}

impl Succession {
    async fn await_place(&self, place: Place) -> Result<(), AppendError> {
        let mut in_flight = self.in_flight.subscribe();
        let wait = in_flight.wait_for(|places| places.first().is_none_or(|first| place <= *first));
        tokio::time::timeout(WAIT_MAX, wait).await.map(drop).map_err(|_| AppendError::Split)
    }
}

impl Ticket {
    /// Waits until all earlier batches are acknowledged or routed again.
    pub async fn await_turn(&self) -> Result<(), AppendError> {
        self.0.await_place(self.1).await
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let in_flight = &self.0.in_flight;
        in_flight.send_if_modified(|places| places.remove(&self.1) && !in_flight.is_closed());
    }
}
