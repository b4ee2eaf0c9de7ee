//! Conversions between protobuf messages and domain types.

use std::collections::BTreeMap;
use std::time::Duration;

use alluvium_core::ids::{Epoch, Offset, PartitionNumber, ProducerId, Sequence, StreamId, ViewId};
use alluvium_core::partition::ProducerSequence;
use alluvium_core::stream::Frontier;
use alluvium_formats::wire;
use alluvium_proto::v1 as proto;
use alluvium_query::host::Freshness;
use alluvium_query::rights::Rights;
use alluvium_runtime::ingest::streams::Streams;
use alluvium_runtime::ingest::{AppendAck, ClientRows};
use alluvium_service::view::{
    Begin, CHUNK_BYTES, Lookup, LookupResult, RawKeys, Subscribe, SubscriptionMessage, Wait,
};
use tonic::Status;

/// A decoded append request.
#[derive(Debug)]
pub struct AppendCall {
    /// The stream name.
    pub stream: String,
    /// The producer sequence, if the append is idempotent.
    pub stamp: Option<ProducerSequence>,
    /// The events.
    pub rows: ClientRows,
    /// The encoded size of the rows.
    pub byte_count: usize,
}

/// Validates and converts an append request.
pub fn append_call(request: proto::AppendRequest) -> Result<AppendCall, Status> {
    let (rows, byte_count) = match request.rows {
        Some(proto::append_request::Rows::ArrowIpc(bytes)) => {
            let byte_count = bytes.len();
            (ClientRows::ArrowIpc(bytes), byte_count)
        }
        Some(proto::append_request::Rows::Json(bytes)) => {
            let byte_count = bytes.len();
            (ClientRows::Json(bytes), byte_count)
        }
        None => return Err(Status::invalid_argument("rows are missing; set arrow_ipc or json")),
    };
    Ok(AppendCall { stream: request.stream, stamp: stamp(request.producer)?, rows, byte_count })
}

/// Validates and converts the producer of an append request.
pub fn stamp(producer: Option<proto::ProducerStamp>) -> Result<Option<ProducerSequence>, Status> {
    let stamp = producer.map(|producer| ProducerSequence {
        producer: ProducerId(producer.producer_id),
        epoch: Epoch(producer.epoch),
        sequence: Sequence(producer.sequence),
        position: producer.position,
    });
    if stamp.is_some_and(|stamp| stamp.producer.is_node()) {
        return Err(Status::invalid_argument("producer_id was not issued by OpenProducer"));
    }
    Ok(stamp)
}

/// Converts an append's ack to its protobuf form.
pub fn append_response(stream: &str, ack: AppendAck) -> proto::AppendResponse {
    let partitions = ack.partitions.iter().map(|part| proto::PartitionAck {
        partition: part.partition.0,
        first: part.offsets.map(|(first, _)| first.0),
        end: part.offsets.map(|(_, end)| end.0),
        duplicate: part.duplicate,
    });
    proto::AppendResponse {
        partitions: partitions.collect(),
        frontier: Some(frontier(stream, &ack.frontier)),
        duplicate: ack.duplicate,
        event_count: ack.event_count,
        notices: ack.notices,
        dead_letter_count: ack.dead_letter_count,
    }
}

/// Converts a frontier to its protobuf form.
pub fn frontier(stream: &str, frontier: &Frontier) -> proto::Frontier {
    let offsets = frontier.0.iter().map(|(partition, offset)| (partition.0, offset.0));
    proto::Frontier { stream: stream.to_string(), offsets: offsets.collect(), view: None }
}

/// The node's streams, with the rights that determine which of them a caller may see.
#[derive(Debug)]
pub struct VisibleStreams<'a> {
    /// All streams.
    pub streams: &'a Streams,
    /// The caller's rights.
    pub rights: &'a Rights,
}

/// Converts the freshness requirement of a query.
pub fn freshness(
    requested: Option<proto::query_request::Freshness>,
    known: &VisibleStreams<'_>,
) -> Result<Freshness, Status> {
    let (exact, frontiers) = match requested {
        None => return Ok(Freshness::Linearizable),
        Some(proto::query_request::Freshness::AtLeast(frontiers)) => (false, frontiers),
        Some(proto::query_request::Freshness::AsOf(frontiers)) => (true, frontiers),
        Some(proto::query_request::Freshness::MaxStalenessMs(ms)) => {
            return Ok(Freshness::MaxStaleness(Duration::from_millis(ms.into())));
        }
    };
    let named = named(frontiers, known)?;
    Ok(if exact { Freshness::AsOf(named) } else { Freshness::AtLeast(named) })
}

/// Resolves the stream names in `frontiers`. A caller may name a stream that it cannot read,
/// because views of that stream report its frontiers. For such a stream, an unknown name or
/// partition is skipped, since an error would reveal what exists.
fn named(
    frontiers: proto::Frontiers,
    known: &VisibleStreams<'_>,
) -> Result<Vec<(StreamId, Frontier)>, Status> {
    let mut named = Vec::with_capacity(frontiers.frontiers.len());
    for frontier in frontiers.frontiers {
        let is_visible = known.rights.sees(&frontier.stream);
        let Some(served) = known.streams.get(&frontier.stream) else {
            if !is_visible {
                continue;
            }
            let message =
                format!("freshness names stream \"{}\", which does not exist", frontier.stream);
            return Err(Status::not_found(message));
        };
        let partition_count = served.stream.groups.len();
        let mut offsets = BTreeMap::new();
        for (partition, offset) in frontier.offsets {
            if partition_count <= partition as usize {
                if !is_visible {
                    continue;
                }
                let message = format!(
                    "freshness names partition {partition} of stream \"{}\", which has \
                     {partition_count}",
                    frontier.stream
                );
                return Err(Status::invalid_argument(message));
            }
            offsets.insert(PartitionNumber(partition), Offset(offset));
        }
        named.push((served.stream.id, Frontier(offsets)));
    }
    Ok(named)
}

/// Converts a lookup request.
pub fn lookup(request: proto::LookupRequest, known: &VisibleStreams<'_>) -> Result<Lookup, Status> {
    use proto::lookup_request::{Freshness as Requested, Keys};
    let keys = match request.keys {
        Some(Keys::Json(bytes)) => RawKeys::Json(bytes),
        Some(Keys::ArrowIpc(bytes)) => RawKeys::ArrowIpc(bytes),
        None => return Err(Status::invalid_argument("keys are missing; set json or arrow_ipc")),
    };
    let wait = match request.freshness {
        None | Some(Requested::AsItIs(false)) => Wait::For(Freshness::Linearizable),
        Some(Requested::AsItIs(true)) => Wait::Not,
        Some(Requested::AtLeast(frontiers)) => {
            Wait::For(Freshness::AtLeast(named(frontiers, known)?))
        }
        Some(Requested::MaxStalenessMs(ms)) => {
            Wait::For(Freshness::MaxStaleness(Duration::from_millis(ms.into())))
        }
    };
    let limit = match request.limit {
        0 => None,
        // A limit beyond `usize` exceeds every allowed limit, so saturating is safe.
        limit => Some(usize::try_from(limit).unwrap_or(usize::MAX)),
    };
    Ok(Lookup {
        view: request.view,
        keys,
        limit,
        columns: request.columns,
        wait,
        json_rows: request.json_rows,
        filter: None,
    })
}

/// Converts the result of a lookup.
pub fn lookup_response(found: LookupResult, json_rows: bool) -> proto::LookupResponse {
    use proto::lookup_response::Rows;
    let LookupResult { rows, frontier: (stream, at), notices } = found;
    let rows = if json_rows { Rows::Json(rows) } else { Rows::ArrowIpc(rows) };
    proto::LookupResponse { rows: Some(rows), frontier: Some(frontier(&stream, &at)), notices }
}

/// Converts a subscribe request.
pub fn subscribe(request: proto::SubscribeRequest) -> Subscribe {
    Subscribe { view: request.view, condition: request.r#where, from: begin(request.from) }
}

/// Converts a starting point that views have too.
pub fn begin(from: Option<proto::subscribe_request::From>) -> Begin {
    use proto::subscribe_request::From;
    match from {
        None | Some(From::Snapshot(false) | From::Stream(_)) => Begin::Now,
        Some(From::Snapshot(true)) => Begin::Snapshot,
        Some(From::Frontier(frontier)) => {
            let offsets = frontier.offsets.into_iter();
            let offsets =
                offsets.map(|(partition, offset)| (PartitionNumber(partition), Offset(offset)));
            let (stream, view) = (frontier.stream, frontier.view.map(ViewId));
            Begin::Frontier { stream, frontier: Frontier(offsets.collect()), view }
        }
    }
}

/// Encodes one message of a subscription. Rows whose encoding is too large for one response take
/// several, of which the last has the frontier.
pub fn subscribe_responses(message: SubscriptionMessage) -> Vec<proto::SubscribeResponse> {
    use proto::subscribe_response::Part;
    let response = |part| proto::SubscribeResponse { part: Some(part) };
    let changes =
        |batch, frontier| response(Part::Changes(proto::Changes { batch, frontier, missed: None }));
    match message {
        SubscriptionMessage::Schema(schema) => {
            vec![response(Part::Schema(wire::encode_schema(&schema)))]
        }
        SubscriptionMessage::Changes { batch, frontier: at, view } => {
            let of_view = |at: proto::Frontier| proto::Frontier { view: Some(view.0), ..at };
            let frontier = at.map(|(stream, at)| of_view(frontier(&stream, &at)));
            let pieces = batch.map(|batch| wire::encode_batch_in_pieces(&batch, CHUNK_BYTES));
            let mut pieces = pieces.unwrap_or_default();
            let last = changes(pieces.pop().unwrap_or_default(), frontier);
            pieces.into_iter().map(|piece| changes(piece, None)).chain([last]).collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use alluvium_core::ids::NodeId;

    use super::*;

    #[test]
    fn a_client_cannot_use_a_node_producer_id() {
        let call = |producer: ProducerId| {
            let stamp = proto::ProducerStamp { producer_id: producer.0, ..Default::default() };
            let rows = Some(proto::append_request::Rows::Json("{}".into()));
            append_call(proto::AppendRequest { producer: Some(stamp), rows, ..Default::default() })
        };
        assert!(call(ProducerId(7)).is_ok());
        let refused = call(ProducerId::of_node(NodeId(2), 0)).unwrap_err();
        assert_eq!(refused.code(), tonic::Code::InvalidArgument);
    }
}
