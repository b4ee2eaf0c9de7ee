//! `Query.Subscribe` for a stream.

use std::sync::Arc;

use alluvium_formats::wire;
use alluvium_proto::v1 as proto;
use alluvium_proto::v1::subscribe_response::Part;
use alluvium_runtime::ingest::streams::ServedStream;
use alluvium_service::client::ClientContext;
use alluvium_service::node::Node;
use alluvium_service::subscription::{self, Message, Position, StreamRequest, Subscription};
use futures::{Stream, StreamExt, stream};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::{convert, status};

/// The target size of a message, below the default limit of 4 MiB in gRPC libraries.
const PIECE_BYTES: usize = 2 << 20;

/// Starts a subscription, and returns its responses.
pub(super) async fn subscribe(
    node: &Arc<Node>,
    requester: &ClientContext,
    served: Arc<ServedStream>,
    request: proto::SubscribeRequest,
) -> Result<impl Stream<Item = Result<proto::SubscribeResponse, Status>> + use<>, Status> {
    let subscription = subscription::subscribe(node, requester, served, requested(request)).await;
    let Subscription { schema, messages } = subscription.map_err(|it| status::sql_status(&it))?;
    let rest = ReceiverStream::new(messages).flat_map(|message| {
        stream::iter(match message {
            Ok(message) => Vec::from_iter(parts(message).into_iter().map(Ok)),
            Err(error) => vec![Err(status::sql_status(&error))],
        })
    });
    let parts = stream::iter([Ok(Part::Schema(wire::encode_schema(&schema)))]).chain(rest);
    Ok(parts.map(|part| part.map(|part| proto::SubscribeResponse { part: Some(part) })))
}

fn requested(request: proto::SubscribeRequest) -> StreamRequest {
    use proto::stream_start::From as Start;
    use proto::subscribe_request::From;
    let begin = |from| Position::Begin(convert::begin(from));
    let (from, consumer) = match request.from {
        Some(From::Stream(proto::StreamStart { from, consumer })) => match from {
            None => (begin(None), consumer),
            Some(Start::Start(is_set)) => (begin(Some(From::Snapshot(is_set))), consumer),
            Some(Start::Frontier(frontier)) => (begin(Some(From::Frontier(frontier))), consumer),
            Some(Start::Time(time)) => (Position::Time(time), consumer),
        },
        from => (begin(from), None),
    };
    StreamRequest { condition: request.r#where, from, consumer }
}

fn parts(message: Message) -> Vec<Part> {
    match message {
        Message::Events(rows, reached) => {
            let frontier = reached.map(|reached| {
                let at = convert::frontier(&reached.stream, &reached.frontier);
                proto::Frontier { view: Some(reached.id.0), ..at }
            });
            let mut pieces = match rows.num_rows() {
                0 => Vec::new(),
                _ => wire::encode_batch_in_pieces(&rows, PIECE_BYTES),
            };
            let changes = |batch, frontier| proto::Changes { batch, frontier, missed: None };
            let last = changes(pieces.pop().unwrap_or_default(), frontier);
            let earlier = pieces.into_iter().map(|batch| changes(batch, None));
            earlier.chain([last]).map(Part::Changes).collect()
        }
        Message::Missed(missed) => {
            let (first, end) = (missed.offsets.start.0, missed.offsets.end.0);
            let missed = Some(proto::Missed { partition: missed.partition.0, first, end });
            vec![Part::Changes(proto::Changes { missed, ..Default::default() })]
        }
    }
}
