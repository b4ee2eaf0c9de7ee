//! The gRPC server of the client port: its services and transport limits.

pub mod dispatch;
pub mod idle;
pub mod inbound;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use alluvium_net::channel::incoming;
use alluvium_net::connection::Conn;
use alluvium_net::listener::Acceptor;
use alluvium_proto::opentelemetry::collector;
use alluvium_proto::v1::admin_server::AdminServer;
use alluvium_proto::v1::ingest_server::IngestServer;
use alluvium_proto::v1::query_server::QueryServer;
use alluvium_proto::v1::transactions_server::TransactionsServer;
use alluvium_service::node::Node;
use arrow_flight::flight_service_server::FlightServiceServer;
use futures::TryStreamExt as _;
use tonic::codec::CompressionEncoding;
use tonic::service::Routes;
use tonic::transport::Server;

use self::dispatch::Dispatcher;
use self::inbound::InboundBudget;
use crate::flight::FlightSql;
use crate::grpc::admin::AdminService;
use crate::grpc::ingest::IngestService;
use crate::grpc::query::QueryService;
use crate::grpc::transaction::TransactionService;
use crate::grpc::transport::{FRAME_BYTES_MAX, HEADER_BYTES_MAX, ServeError, WINDOW_BYTES};
use crate::otlp::{EXPORT_MESSAGE_BYTES_MAX, OtlpService};

/// The maximum streams per connection that the client resets before they are accepted. More than a
/// normal client causes indicates a rapid reset attack and closes the connection.
const RESETS_WAITING_MAX: usize = 20;

/// The maximum streams per connection that the node resets for HTTP/2 protocol errors. Such a reset
/// frees a stream slot just as a client's reset does (CVE-2025-8671).
const RESETS_PROVOKED_MAX: usize = 1_024;

/// Serves client connections from `acceptor` until `stop` completes.
pub async fn serve_clients(
    node: Arc<Node>,
    acceptor: Acceptor,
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
    // Incoming messages become pending appends, so both get a budget of the same size.
    let budget = InboundBudget::new(node.appends.pending_bytes_max(), message_bytes);
    let ingest = IngestServer::new(IngestService::new(node.clone()))
        .max_decoding_message_size(message_bytes);
    let query = QueryServer::new(QueryService::new(node.clone(), node.view_reader.clone()))
        .max_decoding_message_size(message_bytes);
    let transactions = TransactionsServer::new(TransactionService::new(node.clone()))
        .max_decoding_message_size(message_bytes);
    let flight = FlightServiceServer::new(FlightSql::new(node.clone()))
        .max_decoding_message_size(message_bytes);
    let others = telemetry(&node, Routes::new(health_service))
        .add_service(reflection)
        .add_service(flight)
        .add_service(transactions)
        .add_service(AdminServer::new(AdminService::new(node)));
    Server::builder()
        .max_concurrent_streams(limits.connection_calls)
        // Limits the calls that have not begun their response.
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
            Dispatcher::new(guard, limits, budget, ingest, query, others),
            incoming(acceptor).map_ok(Conn::corked),
            stop,
        )
        .await
        .map_err(|error| ServeError { reason: error.to_string() })
}

/// Adds the OTLP services. They accept gzip, which the OpenTelemetry Collector uses by default.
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
