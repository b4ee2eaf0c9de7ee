//! Sends the events of a partition to a node of another version.

use std::sync::Arc;

use alluvium_formats::rows;
use alluvium_proto::peer::v1 as proto;
use alluvium_proto::peer::v1::scan_response::Part;
use alluvium_runtime::error::ReadError;
use alluvium_runtime::partition::PartitionHandle;
use alluvium_runtime::peer::convert;
use alluvium_store::{EventReader, PartitionLog, PartitionView};
use arrow::datatypes::SchemaRef;
use tokio::sync::mpsc;
use tonic::Status;

/// The maximum events per message.
const ROWS_MAX: usize = 8_192;

/// The number of response messages buffered.
const PARTS_IN_FLIGHT: usize = 4;

/// The response stream for the scanning node.
pub(super) type Parts = mpsc::Receiver<Result<proto::ScanResponse, Status>>;

/// Streams the events of a partition that this node owns.
pub(super) async fn send(partition: &PartitionHandle, schema: SchemaRef) -> Parts {
    let (parts, received) = mpsc::channel(PARTS_IN_FLIGHT);
    let (view, log) = match (partition.read_here().await, partition.log()) {
        (Ok(view), Some(log)) => (view, log.clone()),
        (Err(ReadError::NoOwner { owner, .. }), _) => {
            let part = Part::NotOwner(convert::not_owner(owner));
            // Cannot fail, because this function holds the receiver.
            let _ = parts.send(Ok(proto::ScanResponse { part: Some(part) })).await;
            return received;
        }
        (Err(error), _) => return refused(parts, received, error.to_string()).await,
        (Ok(_), None) => {
            return refused(parts, received, "the partition has no event log here".into()).await;
        }
    };
    tokio::task::spawn_blocking(move || {
        if let Err(error) = send_all(&view, &log, &schema, &parts) {
            // The reader may have disconnected.
            let _ = parts.blocking_send(Err(Status::data_loss(error)));
        }
    });
    received
}

pub(crate) async fn refused(
    parts: mpsc::Sender<Result<proto::ScanResponse, Status>>,
    received: Parts,
    reason: String,
) -> Parts {
    let _ = parts.send(Ok(proto::ScanResponse { part: Some(Part::NotServed(reason)) })).await;
    received
}

fn send_all(
    view: &PartitionView,
    log: &Arc<PartitionLog>,
    schema: &SchemaRef,
    parts: &mpsc::Sender<Result<proto::ScanResponse, Status>>,
) -> Result<(), String> {
    let send = |part: Part| {
        let response = proto::ScanResponse { part: Some(part) };
        parts.blocking_send(Ok(response)).is_ok()
    };

    let (start, end) = (view.start, view.end);
    if !send(Part::Head(proto::ScanHead { start: start.0, end: end.0 })) {
        return Ok(());
    }
    let mut reader =
        EventReader::new(log.clone(), schema.clone(), start).map_err(|error| error.to_string())?;
    while reader.offset() < end {
        let Some(batch) = reader.next_before(end, ROWS_MAX).map_err(|error| error.to_string())?
        else {
            return Err(format!("the event log ends before offset {end}"));
        };
        let payload = rows::encode_payload(&batch.rows);
        if !send(Part::Rows(proto::ScanRows { first: batch.first.0, payload })) {
            return Ok(());
        }
    }
    Ok(())
}
