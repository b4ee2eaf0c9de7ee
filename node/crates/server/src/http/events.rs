//! `POST /v1/streams/{name}/events`: appends events given as NDJSON, CSV or an Arrow stream.
//!
//! A request is one batch, which is validated and accepted or rejected as a whole. The headers
//! `alluvium-producer` and `alluvium-sequence` make the request idempotent.

use std::sync::Arc;

use alluvium_core::ids::Sequence;
use alluvium_core::meta::access::Privilege;
use alluvium_core::meta::access::caller::Caller;
use alluvium_formats::rows;
use alluvium_query::CopyRows;
use alluvium_runtime::error::AppendError;
use alluvium_runtime::ingest::AppendAck;
use alluvium_runtime::ingest::streams::ServedStream;
use alluvium_service::client::ClientContext;
use alluvium_service::node::Node;
use alluvium_service::statement::StatementError;
use arrow::record_batch::RecordBatch;
use axum::Extension;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode, header};
use serde_json::{Value, json};

use super::body::TimedBody;
use super::failure::Failure;
use super::sql::{ARROW, with_notices};
use crate::state::ServerState;

const PRODUCER: &str = "alluvium-producer";
const SEQUENCE: &str = "alluvium-sequence";

/// Appends one batch.
pub async fn events(
    State(state): State<Arc<ServerState>>,
    Path(name): Path<String>,
    Extension(requester): Extension<ClientContext>,
    headers: HeaderMap,
    TimedBody(body): TimedBody,
) -> Result<axum::Json<Value>, Failure> {
    let node = super::node(&state)?;
    let allowed = node.allowed(&requester, Privilege::Insert, &name).await;
    allowed.map_err(|refused| Failure::new(StatusCode::FORBIDDEN, "42501", refused.to_string()))?;
    let served = node.appends.stream(&name).await.map_err(|error| Failure::of_append(&error))?;
    node.appends.check_quota(&requester.caller).map_err(|error| Failure::of_append(&error))?;
    let batch = decode(node, &requester.caller, &served, &headers, body)?;
    let ack = match producer(&headers)? {
        None => {
            let appended = node.appends.append_waiting(&requester.caller, &name, None, batch).await;
            appended.map_err(|error| Failure::of_append(&error))?
        }
        Some((producer, sequence)) => {
            let (by, batch_of) = (&requester.caller, (producer, sequence));
            let appended = node.appends.append_as_producer(by, batch_of, &name, batch).await;
            appended.map_err(|error| Failure::of_producer(&error))?
        }
    };
    Ok(axum::Json(acknowledged(&ack)))
}

/// Returns the producer name and sequence number from the headers, if present.
fn producer(headers: &HeaderMap) -> Result<Option<(&str, Sequence)>, Failure> {
    let text = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    let bad = |message: String| Failure::new(StatusCode::BAD_REQUEST, "22023", message);
    match (text(PRODUCER), text(SEQUENCE)) {
        (None, None) => Ok(None),
        (Some(producer), Some(sequence)) => {
            let sequence = sequence.parse().map_err(|_| {
                bad(format!("{SEQUENCE} must be a number >= 0, not \"{sequence}\""))
            })?;
            Ok(Some((producer, Sequence(sequence))))
        }
        (Some(_), None) | (None, Some(_)) => {
            Err(bad(format!("{PRODUCER} and {SEQUENCE} must be sent together")))
        }
    }
}

fn decode(
    node: &Node,
    caller: &Caller,
    served: &ServedStream,
    headers: &HeaderMap,
    body: Bytes,
) -> Result<RecordBatch, Failure> {
    let schema = &served.stream.definition.schema;
    let kind = headers.get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
    let kind = kind.unwrap_or("application/x-ndjson");
    let invalid = |error| Failure::of_append(&AppendError::Invalid(error));
    match kind.split(';').next().unwrap_or_default().trim() {
        // The last type is curl's default for a request body.
        "application/x-ndjson"
        | "application/jsonl"
        | "application/json"
        | "application/x-www-form-urlencoded" => {
            rows::decode_json(schema, &served.log_schema, &body).map_err(invalid)
        }
        ARROW => rows::decode_ipc(schema, &served.log_schema, body).map_err(invalid),
        "text/csv" => csv(node, caller, served, &body),
        other => {
            let message = format!(
                "unsupported content type {other}; use application/x-ndjson, application/json, \
                 text/csv or {ARROW}"
            );
            Err(Failure::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "0A000", message))
        }
    }
}

/// Decodes CSV with a header line.
fn csv(
    node: &Node,
    caller: &Caller,
    served: &ServedStream,
    body: &[u8],
) -> Result<RecordBatch, Failure> {
    let end = body.iter().position(|byte| *byte == b'\n').unwrap_or(body.len());
    let names = String::from_utf8_lossy(&body[..end]);
    let names = names.trim_end_matches('\r').split(',').map(|name| {
        let name = name.trim().trim_matches('"');
        format!("\"{}\"", name.replace('"', "\"\""))
    });
    let names = names.collect::<Vec<_>>().join(", ");
    let name = served.stream.definition.name.replace('"', "\"\"");
    let copy = format!("COPY \"{name}\" ({names}) FROM STDIN (FORMAT csv, HEADER)");
    let failed = |error| Failure::of_run("", &StatementError::Sql(error));
    let mut rows = CopyRows::new(node.statements.engine(caller).copy_in(&copy).map_err(failed)?);
    let mut batches = rows.push(body).map_err(failed)?;
    batches.extend(rows.finish().map_err(failed)?);
    arrow::compute::concat_batches(&served.log_schema, &batches).map_err(Failure::internal)
}

fn acknowledged(ack: &AppendAck) -> Value {
    let frontier = ack.frontier.0.iter();
    let frontier = frontier.map(|(number, offset)| (number.0.to_string(), json!(offset.0)));
    let object = json!({
        "event_count": ack.event_count,
        "duplicate": ack.duplicate,
        "frontier": Value::Object(frontier.collect()),
    });
    with_notices(object, &ack.notices)
}
