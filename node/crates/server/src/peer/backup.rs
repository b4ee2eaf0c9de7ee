//! Serves the two steps of a backup's cut to the node that coordinates it.

use std::sync::Arc;

use alluvium_core::ids::GroupId;
use alluvium_core::time::Time;
use alluvium_proto::peer::v1 as proto;
use alluvium_proto::peer::v1::open_snapshot_response::Answer;
use alluvium_runtime::partition::PartitionHandle;
use tonic::Status;

use super::snapshots::Purpose;
use super::state::PeerContext;

pub(super) async fn begin_cut(
    context: &PeerContext,
    request: &proto::BeginBackupCutRequest,
) -> Result<proto::BeginBackupCutResponse, Status> {
    let partition = partition(context, GroupId(request.group))?;
    let earliest = partition.begin_backup_cut(request.attempt).await;
    let earliest = earliest.map_err(|error| Status::failed_precondition(error.to_string()))?;
    Ok(proto::BeginBackupCutResponse { earliest: earliest.0 })
}

pub(super) async fn finish_cut(
    context: &PeerContext,
    request: &proto::FinishBackupCutRequest,
) -> Result<proto::OpenSnapshotResponse, Status> {
    let partition = partition(context, GroupId(request.group))?;
    let snapshot = partition.finish_backup_cut(request.attempt, Time(request.time)).await;
    let snapshot = snapshot.map_err(|error| Status::failed_precondition(error.to_string()))?;
    let held = context.snapshots.hold(snapshot, Purpose::Backup);
    let answer = held.map_or_else(Answer::Refused, Answer::Snapshot);
    Ok(proto::OpenSnapshotResponse { answer: Some(answer) })
}

fn partition(context: &PeerContext, group: GroupId) -> Result<Arc<PartitionHandle>, Status> {
    let unknown = || Status::failed_precondition(format!("{group} is not known here; try again"));
    context.streams.partition(group).ok_or_else(unknown)
}
