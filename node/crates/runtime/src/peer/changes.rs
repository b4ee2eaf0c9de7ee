//! Waits for a change of a replica on another node.

use std::ops::Range;
use std::time::Duration;

use alluvium_core::ids::{GroupId, NodeId, Offset};
use alluvium_proto::peer::v1 as proto;

use super::{CALL_MAX, PeerError, Peers, Route, with_deadline_of};

/// The time for which a node holds a request. Keepalives detect a lost node much sooner.
pub(crate) const HOLD_MAX: Duration = Duration::from_secs(30);

impl Peers {
    /// Waits until a node no longer owns a partition with the `owned` offsets or, without them,
    /// until it owns the partition.
    pub(crate) async fn await_change(
        &self,
        node: NodeId,
        group: GroupId,
        owned: Option<Range<Offset>>,
    ) -> Result<(), PeerError> {
        let owned = owned.map(|held| proto::OwnedOffsets { start: held.start.0, end: held.end.0 });
        loop {
            let mut client = self.client(node, Route::Waits)?;
            let to = Some(self.addressed(node));
            let call = client.await_change(proto::AwaitChangeRequest { to, group: group.0, owned });
            if with_deadline_of(HOLD_MAX + CALL_MAX, node, call).await?.has_changed {
                return Ok(());
            }
        }
    }
}
