//! Holds the folds of a replica on another node.

use std::time::Duration;

use alluvium_core::ids::{GroupId, NodeId};
use alluvium_core::time::Time;
use alluvium_core::timeline::HoldStep;
use alluvium_proto::peer::v1 as proto;
use alluvium_proto::peer::v1::hold_folds_request::Step;

use super::{PeerError, Peers, Route, with_deadline_of};

/// The deadline of a step. It is short because the folds of other replicas stand still meanwhile.
const STEP_MAX: Duration = Duration::from_secs(1);

impl Peers {
    /// Applies a step of a hold. Returns the commit time of the replica's last release.
    pub async fn hold_folds(
        &self,
        node: NodeId,
        group: GroupId,
        id: u64,
        step: HoldStep,
    ) -> Result<Time, PeerError> {
        let mut client = self.client(node, Route::Calls)?;
        let step = Some(match step {
            HoldStep::Place => Step::Place(true),
            HoldStep::Move(time) => Step::MoveTo(time.0),
            HoldStep::End => Step::End(true),
        });
        let to = Some(self.addressed(node));
        let request = proto::HoldFoldsRequest { to, group: group.0, id, step };
        Ok(Time(with_deadline_of(STEP_MAX, node, client.hold_folds(request)).await?.latest))
    }
}
