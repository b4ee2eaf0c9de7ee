//! The gRPC server of the peer port. The client side is [`alluvium_runtime::peer`].
//!
//! `service` implements the calls, `sender` authenticates the sending node, and `state` holds this
//! node's membership state. The other modules serve plan fragments, scans, view reads, query
//! listings and snapshots.

mod backup;
mod cuts;
mod fragment;
mod queries;
mod scan;
mod sender;
mod service;
mod snapshots;
mod state;
mod view_export;
mod view_read;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use alluvium_net::channel::incoming;
use alluvium_net::listener::Acceptor;
use alluvium_proto::peer::v1::peer_server::PeerServer;
use alluvium_runtime::peer::PEER_MESSAGE_BYTES_MAX;
use tonic::transport::Server;

use crate::grpc::transport::{FRAME_BYTES_MAX, HEADER_BYTES_MAX, WINDOW_BYTES};

pub use self::fragment::FragmentWorker;
pub use self::service::PeerService;
pub use self::snapshots::Snapshots;
pub use self::state::{InitRequest, MembershipState, PeerContext};
pub use crate::grpc::transport::ServeError;

/// The maximum concurrent calls from one peer. A query over a thousand partitions makes a thousand
/// calls, and could deadlock if one had to wait for another to end. A query that has enough rows
/// cancels all its calls at once, so the limit on pending resets is equally high. A lower one would
/// close the connection and fail the calls of other queries.
const CALLS_PER_PEER_MAX: u32 = 1 << 16;

/// Serves peer connections from `acceptor` until `stop` completes.
pub async fn serve_peers(
    membership: Arc<MembershipState>,
    acceptor: Acceptor,
    stop: impl Future<Output = ()> + Send + 'static,
) -> Result<(), ServeError> {
    let (_health, health_service) = tonic_health::server::health_reporter();
    // Responses have no limit, because a snapshot includes the staged rows of transactions.
    let peer = PeerServer::new(PeerService::new(membership))
        .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX);
    Server::builder()
        .max_concurrent_streams(CALLS_PER_PEER_MAX)
        .http2_max_header_list_size(HEADER_BYTES_MAX)
        .http2_max_pending_accept_reset_streams(Some(CALLS_PER_PEER_MAX as usize))
        .max_frame_size(FRAME_BYTES_MAX)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(2 * WINDOW_BYTES)
        .http2_keepalive_interval(Some(Duration::from_secs(2)))
        .http2_keepalive_timeout(Some(Duration::from_secs(2)))
        .add_service(health_service)
        .add_service(peer)
        .serve_with_incoming_shutdown(incoming(acceptor), stop)
        .await
        .map_err(|error| ServeError { reason: error.to_string() })
}
