//! Serves another node's search for a cut: the ends of partitions, and holds on their folds.

use std::time::Duration;

use alluvium_core::ids::GroupId;
use alluvium_core::time::Time;
use alluvium_core::timeline::HoldStep;
use alluvium_proto::peer::v1 as proto;
use alluvium_proto::peer::v1::hold_folds_request::Step;
use alluvium_runtime::error::ReadError;
use alluvium_runtime::ingest::streams::Streams;
use alluvium_runtime::peer::convert;

/// The time for which a reader on a lost node can stop the folds.
const HOLD_LEASE: Duration = Duration::from_secs(5);

/// Returns the ends of a partition that this node owns, once it has all releases up to a time.
pub(super) async fn frontier(
    streams: &Streams,
    group: GroupId,
    time: Time,
) -> proto::GroupFrontier {
    let format = alluvium_query::distributed::compatibility_key();
    let Some(partition) = streams.partition(group) else {
        let error = ReadError::NoOwner { partition: Default::default(), owner: None };
        return convert::group_frontier(Err(error), format);
    };
    let read = partition.close_here(time).await;
    let boundary = read.as_ref().ok().and_then(|view| partition.boundary_here(view.end));
    proto::GroupFrontier {
        boundary: boundary.map(convert::boundary_to_wire),
        closed_end: partition.end_here_at(time).map(|end| end.0),
        ..convert::group_frontier(read, format)
    }
}

/// Applies a step of a hold. It has no effect on a node without a replica.
pub(super) fn hold(
    streams: &Streams,
    request: &proto::HoldFoldsRequest,
) -> proto::HoldFoldsResponse {
    let step = match request.step {
        Some(Step::Place(_)) => HoldStep::Place,
        Some(Step::MoveTo(time)) => HoldStep::Move(Time(time)),
        Some(Step::End(_)) | None => HoldStep::End,
    };
    let partition = streams.partition(GroupId(request.group));
    let latest = partition.map(|partition| partition.hold_here(request.id, step, HOLD_LEASE));
    proto::HoldFoldsResponse { latest: latest.unwrap_or_default().0 }
}
