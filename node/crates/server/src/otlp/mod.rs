//! OTLP ingestion: OpenTelemetry logs, metrics and traces, each into its own stream.
//!
//! The first request creates a missing stream if the caller is allowed to. The `CREATE STREAM`
//! statements are the `.sql` files in this directory. Rows are encoded as JSON keyed by column
//! name, which a test checks against those statements. They take the normal append path, where
//! small appends are batched with others.
//!
//! OTLP has no producer sequences, so a retried request is appended again.

pub(crate) mod encoding;
mod json;
mod logs;
mod metrics;
#[cfg(test)]
mod tests;
mod traces;

use std::sync::Arc;

use alluvium_formats::rows::BATCH_BYTES_MAX;
use alluvium_proto::opentelemetry::collector::logs::v1 as logs_wire;
use alluvium_proto::opentelemetry::collector::logs::v1::logs_service_server::LogsService;
use alluvium_proto::opentelemetry::collector::metrics::v1 as metrics_wire;
use alluvium_proto::opentelemetry::collector::metrics::v1::metrics_service_server::MetricsService;
use alluvium_proto::opentelemetry::collector::trace::v1 as traces_wire;
use alluvium_proto::opentelemetry::collector::trace::v1::trace_service_server::TraceService;
use alluvium_runtime::error::AppendError;
use alluvium_runtime::ingest::ClientRows;
use alluvium_service::append::{AppendRequest, Routing};
use alluvium_service::client::{ClientContext, Protocol};
use alluvium_service::node::Node;
use alluvium_service::statement::StatementRequest;
use serde::Serialize;
use tonic::{Request, Response, Status};

use self::json::{ResourceColumns, ScopeColumns};
use self::logs::LogRow;
use self::traces::SpanRow;
use crate::grpc::ingest::writable;
use crate::grpc::{requester, status};

/// The size at which buffered rows are appended, which splits a large request into several batches.
/// A batch that exceeds it by one row is still within the batch limit.
const PIECE_BYTES: usize = BATCH_BYTES_MAX / 2;

/// The maximum bytes of rows that one request may expand to: 64 times the largest message. Every
/// row repeats its resource and scope, so a small request could otherwise expand enormously.
const REQUEST_BYTES_MAX: usize = 64 * EXPORT_MESSAGE_BYTES_MAX;

/// A kind of telemetry, with its stream and the statement that creates the stream.
#[derive(Clone, Copy, Debug)]
struct Signal {
    stream: &'static str,
    create: &'static str,
}

const LOGS: Signal = Signal { stream: "otel_logs", create: include_str!("otel_logs.sql") };
const METRICS: Signal = Signal { stream: "otel_metrics", create: include_str!("otel_metrics.sql") };
const TRACES: Signal = Signal { stream: "otel_traces", create: include_str!("otel_traces.sql") };

/// The implementation of the OTLP logs, metrics and trace services.
#[derive(Clone, Debug)]
pub struct OtlpService {
    node: Arc<Node>,
}

impl OtlpService {
    /// Creates the service for `node`.
    pub fn new(node: Arc<Node>) -> OtlpService {
        OtlpService { node }
    }

    /// Starts an export. Creates the stream if needed and checks that the caller may append to it.
    async fn begin(&self, requester: ClientContext, signal: Signal) -> Result<Export<'_>, Status> {
        let (node, stream) = (&self.node, signal.stream);
        if let Err(AppendError::UnknownStream { .. }) = node.appends.stream(stream).await {
            let made = node
                .statements
                .run(StatementRequest::new(signal.create, Protocol::Grpc, requester.clone()))
                .await;
            made.map_err(|error| status::export_status(status::run_status(&error)))?;
        }
        writable(node, &requester, stream.to_owned()).await?;
        node.appends.stream(stream).await.map_err(|error| export_status(&error))?;
        let (lines, rejected) = (Vec::new(), Rejected::default());
        Ok(Export { node, by: requester, stream, lines, byte_count: 0, rejected, notice: None })
    }
}

#[tonic::async_trait]
impl LogsService for OtlpService {
    async fn export(
        &self,
        request: Request<logs_wire::ExportLogsServiceRequest>,
    ) -> Result<Response<logs_wire::ExportLogsServiceResponse>, Status> {
        let mut export = self.begin(requester(&request), LOGS).await?;
        let request = request.into_inner();
        for resource in &request.resource_logs {
            let of_resource = line(&ResourceColumns::of(resource.resource.as_ref()));
            for scope in &resource.scope_logs {
                let of_scope = line(&ScopeColumns::of(scope.scope.as_ref()));
                let origin = [of_resource.as_slice(), of_scope.as_slice()];
                for record in &scope.log_records {
                    export.push(origin, &LogRow::of(record)).await?;
                }
            }
        }
        let partial_success = export.end().await?.map(|Rejected { count, reason }| {
            logs_wire::ExportLogsPartialSuccess {
                rejected_log_records: count,
                error_message: reason,
            }
        });
        Ok(Response::new(logs_wire::ExportLogsServiceResponse { partial_success }))
    }
}

#[tonic::async_trait]
impl MetricsService for OtlpService {
    async fn export(
        &self,
        request: Request<metrics_wire::ExportMetricsServiceRequest>,
    ) -> Result<Response<metrics_wire::ExportMetricsServiceResponse>, Status> {
        let mut export = self.begin(requester(&request), METRICS).await?;
        let request = request.into_inner();
        for resource in &request.resource_metrics {
            let of_resource = line(&ResourceColumns::of(resource.resource.as_ref()));
            for scope in &resource.scope_metrics {
                let of_scope = line(&ScopeColumns::of(scope.scope.as_ref()));
                let origin = [of_resource.as_slice(), of_scope.as_slice()];
                for metric in &scope.metrics {
                    let Some(points) = metrics::points(metric) else {
                        // The number of points is unknown as well.
                        let reason = format!("metric \"{}\" is of an unknown kind", metric.name);
                        export.rejected.add(0, reason);
                        continue;
                    };
                    for point in &points {
                        export.push(origin, point).await?;
                    }
                }
            }
        }
        let partial_success = export.end().await?.map(|Rejected { count, reason }| {
            metrics_wire::ExportMetricsPartialSuccess {
                rejected_data_points: count,
                error_message: reason,
            }
        });
        Ok(Response::new(metrics_wire::ExportMetricsServiceResponse { partial_success }))
    }
}

#[tonic::async_trait]
impl TraceService for OtlpService {
    async fn export(
        &self,
        request: Request<traces_wire::ExportTraceServiceRequest>,
    ) -> Result<Response<traces_wire::ExportTraceServiceResponse>, Status> {
        let mut export = self.begin(requester(&request), TRACES).await?;
        let request = request.into_inner();
        for resource in &request.resource_spans {
            let of_resource = line(&ResourceColumns::of(resource.resource.as_ref()));
            for scope in &resource.scope_spans {
                let of_scope = line(&ScopeColumns::of(scope.scope.as_ref()));
                let origin = [of_resource.as_slice(), of_scope.as_slice()];
                for span in &scope.spans {
                    match SpanRow::of(span) {
                        Some(row) => export.push(origin, &row).await?,
                        None => {
                            let reason =
                                format!("span \"{}\" has no trace_id or no span_id", span.name);
                            export.rejected.add(1, reason);
                        }
                    }
                }
            }
        }
        let partial_success = export.end().await?.map(|Rejected { count, reason }| {
            traces_wire::ExportTracePartialSuccess { rejected_spans: count, error_message: reason }
        });
        Ok(Response::new(traces_wire::ExportTraceServiceResponse { partial_success }))
    }
}

/// An export request that is being appended to its stream.
struct Export<'a> {
    node: &'a Node,
    by: ClientContext,
    stream: &'static str,
    /// The buffered rows as NDJSON.
    lines: Vec<u8>,
    /// The total size of the rows accepted so far.
    byte_count: usize,
    rejected: Rejected,
    /// The first warning that came with an ack.
    notice: Option<String>,
}

/// The records that could not be converted to rows.
#[derive(Debug, Default)]
struct Rejected {
    count: i64,
    /// The reason for the first rejection.
    reason: String,
}

impl Rejected {
    fn add(&mut self, count: i64, reason: String) {
        self.count += count;
        if self.reason.is_empty() {
            self.reason = reason;
        }
    }

    /// Returns what the response reports, if anything. In OTLP, a message with a count of 0 is a
    /// warning.
    fn partial_success(self, notice: Option<String>) -> Option<Rejected> {
        let reason = Some(self.reason).filter(|reason| !reason.is_empty());
        let messages: Vec<String> = reason.into_iter().chain(notice).collect();
        (!messages.is_empty()).then(|| Rejected { count: self.count, reason: messages.join("; ") })
    }
}

impl Export<'_> {
    /// Adds one record with the columns of its resource and scope. Those are serialized once and
    /// passed separately, so the cost of a request with many scopes is linear in its size.
    async fn push(
        &mut self,
        origin: [&[u8]; 2],
        row: &(impl Serialize + Sync),
    ) -> Result<(), Status> {
        let row = line(row);
        let [of_resource, of_scope] = origin;
        let byte_count = row.len() + of_resource.len() + of_scope.len();
        if BATCH_BYTES_MAX - PIECE_BYTES <= byte_count {
            self.rejected.add(1, format!("a record of {byte_count} bytes is too large"));
            return Ok(());
        }
        if REQUEST_BYTES_MAX - self.byte_count < byte_count {
            let reason = "the request is too large once each record includes its resource";
            self.rejected.add(1, reason.to_owned());
            return Ok(());
        }
        self.byte_count += byte_count;
        self.lines.extend(joined(row, origin));
        if PIECE_BYTES <= self.lines.len() {
            self.append().await?;
        }
        Ok(())
    }

    /// Appends the remaining rows and returns the rejections and warnings, if any.
    async fn end(mut self) -> Result<Option<Rejected>, Status> {
        if !self.lines.is_empty() {
            self.append().await?;
        }
        Ok(self.rejected.partial_success(self.notice))
    }

    async fn append(&mut self) -> Result<(), Status> {
        let rows = ClientRows::Json(std::mem::take(&mut self.lines).into());
        let routing = Routing::Forward;
        let request =
            AppendRequest { by: &self.by, stream: self.stream, stamp: None, rows, routing };
        let outcome = self.node.appends.append(request).await;
        let ack = outcome.map_err(|error| status::export_status(status::here_status(&error)))?;
        self.notice = self.notice.take().or(ack.notices.into_iter().next());
        Ok(())
    }
}

fn export_status(error: &AppendError) -> Status {
    status::export_status(status::append_status(error))
}

/// Serializes columns as a JSON object.
fn line(row: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(row).expect("keys are strings and writing to a Vec cannot fail")
}

/// Merges non-empty JSON objects into one NDJSON line.
fn joined(mut row: Vec<u8>, origin: [&[u8]; 2]) -> Vec<u8> {
    for others in origin {
        row.pop();
        row.push(b',');
        row.extend_from_slice(&others[1..]);
    }
    row.push(b'\n');
    row
}

/// The maximum size of an OTLP message, both compressed and decompressed. Exporters send a few
/// hundred records at a time, and the OpenTelemetry Collector has the same default limit. An empty
/// record takes two bytes on the wire and over a hundred times as much in memory, and only this
/// limit bounds the memory of a call.
pub const EXPORT_MESSAGE_BYTES_MAX: usize = 4 << 20;
