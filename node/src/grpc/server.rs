//! Serving gRPC: which services, with which limits.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use alluvium_proto::opentelemetry::collector;
use alluvium_proto::peer::v1::peer_server::PeerServer;
use alluvium_proto::v1::admin_server::AdminServer;
use alluvium_proto::v1::ingest_server::IngestServer;
use alluvium_proto::v1::query_server::QueryServer;
use arrow_flight::flight_service_server::FlightServiceServer;
use futures::TryStreamExt as _;
use tonic::codec::CompressionEncoding;
use tonic::service::Routes;
use tonic::transport::Server;

use super::admin::AdminService;
use super::arriving::Room;
use super::flight::FlightSql;
use super::front::Front;
use super::ingest::IngestService;
use super::otlp::OtlpService;
use super::peer::{PEER_MESSAGE_BYTES_MAX, PeerService, Standing};
use super::query::QueryService;
use super::transport::incoming;
use crate::bootstrap::Node;
use crate::tls::{Conn, Gate};

/// The largest message of an exporter of OpenTelemetry, compressed and not. Exporters send some
/// hundred records at a time, and the collector takes no more either unless told otherwise. An
/// empty record is two bytes on its way and more than a hundred times that in memory: what one call
/// may take there is bounded by this alone.
pub const EXPORT_MESSAGE_BYTES_MAX: usize = 4 << 20;

/// HTTP/2 windows: large enough that a stream of 1 MiB batches never waits for a window update.
const WINDOW_BYTES: u32 = 8 << 20;

/// A frame of HTTP/2 is a system call for who sends it: of the usual 16 KiB, a batch takes dozens.
const FRAME_BYTES_MAX: u32 = 256 << 10;

/// Calls of one node that are under way at once. A query of a stream with a thousand partitions
/// makes as many, and one that had to wait for another to end could wait for itself. A query that
/// has enough takes them all back at once, so as many may be taken back before anybody looked at
/// them: fewer would end the connection, and with it the calls of other queries.
const CALLS_PER_PEER_MAX: u32 = 1 << 16;

/// The headers of one call in all. A token and a deadline are some hundred bytes.
const HEADER_BYTES_MAX: u32 = 16 << 10;

/// Calls of one connection that were taken back before anybody looked at them. More than a client
/// takes back by chance are an attack, and end the connection.
const RESETS_WAITING_MAX: usize = 20;

/// Calls of one connection that the node ended because they broke the rules of HTTP/2. That frees
/// a call's place as taking it back does (CVE-2025-8671).
const RESETS_PROVOKED_MAX: usize = 1_024;

/// Serves clients that come in at `gate` until `stop` is done.
pub async fn serve_clients(
    node: Arc<Node>,
    gate: Gate,
    stop: impl Future<Output = ()> + Send + 'static,
) -> Result<(), ServeError> {
    let (health, health_service) = tonic_health::server::health_reporter();
    health.set_serving::<IngestServer<IngestService>>().await;
    health.set_serving::<QueryServer<QueryService>>().await;
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(alluvium_proto::DESCRIPTORS)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .build_v1()
        .map_err(|error| ServeError { reason: error.to_string() })?;
    let (guard, limits) = (node.guard.clone(), node.limits);
    let message_bytes = usize::try_from(limits.message_bytes).unwrap_or(usize::MAX);
    // What arrives becomes appends under way: as much room for the one as for the other.
    let room = Room::new(node.ingest.pending_bytes_max(), message_bytes);
    let ingest = IngestServer::new(IngestService::new(node.clone()))
        .max_decoding_message_size(message_bytes);
    let query = QueryServer::new(QueryService::new(node.clone(), node.door.clone()))
        .max_decoding_message_size(message_bytes);
    let flight = FlightServiceServer::new(FlightSql::new(node.clone()))
        .max_decoding_message_size(message_bytes);
    let others = telemetry(&node, Routes::new(health_service))
        .add_service(reflection)
        .add_service(flight)
        .add_service(AdminServer::new(AdminService::new(node)));
    Server::builder()
        .max_concurrent_streams(limits.connection_calls)
        // Of those that have not begun to answer.
        .concurrency_limit_per_connection(limits.connection_calls.div_ceil(2) as usize)
        .max_connection_age(limits.connection_age)
        .http2_max_header_list_size(HEADER_BYTES_MAX)
        .http2_max_pending_accept_reset_streams(Some(RESETS_WAITING_MAX))
        .http2_max_local_error_reset_streams(Some(RESETS_PROVOKED_MAX))
        .max_frame_size(FRAME_BYTES_MAX)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .http2_keepalive_interval(Some(Duration::from_secs(20)))
        .http2_keepalive_timeout(Some(Duration::from_secs(10)))
        .serve_with_incoming_shutdown(
            Front::new(guard, limits, room, ingest, query, others),
            incoming(gate).map_ok(Conn::corked),
            stop,
        )
        .await
        .map_err(|error| ServeError { reason: error.to_string() })
}

/// Takes in what OpenTelemetry exports, which its collector compresses unless told otherwise.
fn telemetry(node: &Arc<Node>, routes: Routes) -> Routes {
    use collector::logs::v1::logs_service_server::LogsServiceServer;
    use collector::metrics::v1::metrics_service_server::MetricsServiceServer;
    use collector::trace::v1::trace_service_server::TraceServiceServer;
    let service = OtlpService::new(node.clone());
    let logs = LogsServiceServer::new(service.clone())
        .accept_compressed(CompressionEncoding::Gzip)
        .max_decoding_message_size(EXPORT_MESSAGE_BYTES_MAX);
    let metrics = MetricsServiceServer::new(service.clone())
        .accept_compressed(CompressionEncoding::Gzip)
        .max_decoding_message_size(EXPORT_MESSAGE_BYTES_MAX);
    let traces = TraceServiceServer::new(service)
        .accept_compressed(CompressionEncoding::Gzip)
        .max_decoding_message_size(EXPORT_MESSAGE_BYTES_MAX);
    routes.add_service(logs).add_service(metrics).add_service(traces)
}

/// Serves other nodes that come in at `gate` until `stop` is done.
pub async fn serve_peers(
    standing: Arc<Standing>,
    gate: Gate,
    stop: impl Future<Output = ()> + Send + 'static,
) -> Result<(), ServeError> {
    let (_health, health_service) = tonic_health::server::health_reporter();
    let peer = PeerServer::new(PeerService::new(standing))
        .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX);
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
        .serve_with_incoming_shutdown(incoming(gate), stop)
        .await
        .map_err(|error| ServeError { reason: error.to_string() })
}

/// Why serving ended before it was asked to.
#[derive(Debug, thiserror::Error)]
#[error("serve gRPC: {reason}")]
pub struct ServeError {
    /// As the transport says.
    pub reason: String,
}
