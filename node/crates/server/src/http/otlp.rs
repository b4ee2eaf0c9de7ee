//! OTLP over HTTP: `POST /v1/logs`, `/v1/metrics` and `/v1/traces`.
//!
//! Requests go to the services that serve OTLP over gRPC. Exporters retry on 429, 502, 503 and 504
//! and drop their data on any other failure, so each failure that may pass has one of these codes.

use std::future::Future;
use std::io::Read;
use std::sync::Arc;

use alluvium_proto::opentelemetry::collector::logs::v1::logs_service_server::LogsService;
use alluvium_proto::opentelemetry::collector::metrics::v1::metrics_service_server::MetricsService;
use alluvium_proto::opentelemetry::collector::trace::v1::trace_service_server::TraceService;
use alluvium_service::client::ClientContext;
use axum::extract::{FromRequest, Request, State};
use axum::http::{HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use flate2::read::MultiGzDecoder;
use prost::Message;
use tokio::sync::Semaphore;
use tonic::{Code, Status};

use super::body::TimedBody;
use crate::otlp::encoding::Encoding;
use crate::otlp::{EXPORT_MESSAGE_BYTES_MAX, OtlpService};
use crate::state::ServerState;

/// Limits the requests that are held in decoded form, which is many times their size.
static DECODED: Semaphore = Semaphore::const_new(4);

/// Appends log records.
pub async fn logs(State(state): State<Arc<ServerState>>, request: Request) -> Response {
    let call = |service, request| async move { LogsService::export(&service, request).await };
    export(&state, "logs.v1.ExportLogsService", request, call).await
}

/// Appends data points.
pub async fn metrics(State(state): State<Arc<ServerState>>, request: Request) -> Response {
    let call = |service, request| async move { MetricsService::export(&service, request).await };
    export(&state, "metrics.v1.ExportMetricsService", request, call).await
}

/// Appends spans.
pub async fn traces(State(state): State<Arc<ServerState>>, request: Request) -> Response {
    let call = |service, request| async move { TraceService::export(&service, request).await };
    export(&state, "trace.v1.ExportTraceService", request, call).await
}

/// Serves a request by `call`. The names of its two messages start with `messages`.
async fn export<In, Out, Call>(
    state: &ServerState,
    messages: &str,
    request: Request,
    call: impl FnOnce(OtlpService, tonic::Request<In>) -> Call,
) -> Response
where
    In: Message + Default + 'static,
    Out: Message,
    Call: Future<Output = Result<tonic::Response<Out>, Status>>,
{
    let Some(encoding) = Encoding::of(&header_of(&request, header::CONTENT_TYPE)) else {
        let reason = "set Content-Type to application/x-protobuf or application/json";
        return failure(Encoding::Json, &Status::unimplemented(reason));
    };
    let name = |kind| format!("opentelemetry.proto.collector.{messages}{kind}");
    let served = async {
        let requester = request.extensions().get::<ClientContext>().cloned();
        let (Some(node), Some(requester)) = (state.node(), requester) else {
            return Err(Status::unavailable("the node is not ready; try again"));
        };
        let compression = header_of(&request, header::CONTENT_ENCODING);
        let body = receive(request).await?;
        let _decoded =
            DECODED.acquire().await.map_err(|error| Status::internal(error.to_string()))?;
        let request_name = name("Request");
        let decode = move || {
            let message = encoding.decode(&request_name, decompress(&compression, body)?);
            message.map_err(|reason| {
                Status::invalid_argument(format!("not an OTLP request: {reason}"))
            })
        };
        let message = tokio::task::spawn_blocking(decode).await;
        let mut request =
            tonic::Request::new(message.map_err(|error| Status::internal(error.to_string()))??);
        request.extensions_mut().insert(requester.caller);
        request.extensions_mut().insert(requester.settings);
        let response = call(OtlpService::new(node.clone()), request).await?;
        encoding.encode(&name("Response"), response.get_ref()).map_err(Status::internal)
    };
    match served.await {
        Ok(body) => ([(header::CONTENT_TYPE, encoding.content_type())], body).into_response(),
        Err(status) => failure(encoding, &status),
    }
}

fn header_of(request: &Request, name: HeaderName) -> String {
    let value = request.headers().get(name).and_then(|value| value.to_str().ok());
    value.unwrap_or_default().to_ascii_lowercase()
}

async fn receive(request: Request) -> Result<Bytes, Status> {
    match TimedBody::from_request(request, &()).await {
        Ok(TimedBody(body)) => Ok(body),
        Err(refusal) if refusal.status() == StatusCode::PAYLOAD_TOO_LARGE => Err(too_large()),
        Err(_) => Err(Status::unavailable("the request did not arrive in full; try again")),
    }
}

fn decompress(compression: &str, body: Bytes) -> Result<Bytes, Status> {
    match compression {
        "" | "identity" => Ok(body),
        "gzip" => {
            let mut plain = Vec::new();
            let mut decoder =
                MultiGzDecoder::new(&body[..]).take(EXPORT_MESSAGE_BYTES_MAX as u64 + 1);
            let read = decoder.read_to_end(&mut plain);
            read.map_err(|error| {
                Status::invalid_argument(format!("the body is not gzip: {error}"))
            })?;
            if EXPORT_MESSAGE_BYTES_MAX < plain.len() { Err(too_large()) } else { Ok(plain.into()) }
        }
        _ => Err(Status::unimplemented("set Content-Encoding to gzip, or leave it out")),
    }
}

fn too_large() -> Status {
    Status::resource_exhausted(format!(
        "a request may have {EXPORT_MESSAGE_BYTES_MAX} bytes before compression; send smaller \
         batches"
    ))
}

fn failure(encoding: Encoding, status: &Status) -> Response {
    let code = match status.code() {
        Code::InvalidArgument | Code::NotFound | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::ResourceExhausted => StatusCode::PAYLOAD_TOO_LARGE,
        Code::Unimplemented => StatusCode::UNSUPPORTED_MEDIA_TYPE,
        Code::Unavailable | Code::Cancelled | Code::Aborted | Code::DeadlineExceeded => {
            StatusCode::SERVICE_UNAVAILABLE
        }
        Code::Ok | Code::Unknown | Code::AlreadyExists | Code::Internal | Code::DataLoss => {
            StatusCode::INTERNAL_SERVER_ERROR
        }
    };
    let content_type = [(header::CONTENT_TYPE, encoding.content_type())];
    (code, content_type, encoding.encode_status(status)).into_response()
}
