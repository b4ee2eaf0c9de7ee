//! `POST /v1/sql`: runs one statement and returns its rows as JSON, NDJSON, CSV or an Arrow stream.
//!
//! JSON is buffered as one document and has a size limit. The other formats are streamed.

use std::sync::Arc;
use std::time::Duration;

use alluvium_core::schema::ColumnType;
use alluvium_core::stream::Frontier;
use alluvium_formats::print::{Format, Printer};
use alluvium_query::{Parameter, Transaction};
use alluvium_service::client::{ClientContext, Protocol};
use alluvium_service::node::Node;
use alluvium_service::statement::{
    RunningStatement, StatementError, StatementRequest, interruption,
};
use arrow::datatypes::SchemaRef;
use arrow::record_batch::RecordBatch;
use axum::body::{Body, Bytes};
use axum::extract::{Extension, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures::StreamExt;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio_stream::wrappers::ReceiverStream;

use super::body::TimedBody;
use super::failure::Failure;
use super::ipc::StreamEncoder;
use crate::state::ServerState;

/// The maximum size of a JSON result. NDJSON, CSV and Arrow have no such limit.
pub(super) const DOCUMENT_BYTES_MAX: usize = 32 << 20;

/// The JSON request body.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SqlRequest {
    pub(super) sql: String,
    #[serde(default)]
    parameters: Vec<Value>,
    #[serde(default)]
    timeout_ms: u64,
}

/// The encoding of a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Encoding {
    Json,
    NdJson,
    Csv,
    Spreadsheet,
    Arrow,
}

impl Encoding {
    fn of(headers: &HeaderMap) -> Result<Encoding, Failure> {
        let Some(accept) = headers.get(header::ACCEPT) else {
            return Ok(Encoding::Json);
        };
        let accept = accept.to_str().unwrap_or_default();
        for part in accept.split(',') {
            let mut words = part.split(';').map(str::trim);
            match words.next().unwrap_or_default() {
                "application/json" | "application/*" | "*/*" | "" => return Ok(Encoding::Json),
                "application/x-ndjson" | "application/jsonl" => return Ok(Encoding::NdJson),
                "text/csv" if words.any(|word| word.eq_ignore_ascii_case(SPREADSHEET)) => {
                    return Ok(Encoding::Spreadsheet);
                }
                "text/csv" | "text/*" => return Ok(Encoding::Csv),
                ARROW => return Ok(Encoding::Arrow),
                _ => {}
            }
        }
        let message = format!(
            "cannot produce {accept}; accept application/json, application/x-ndjson, text/csv or \
             {ARROW}"
        );
        Err(Failure::new(StatusCode::NOT_ACCEPTABLE, "0A000", message))
    }

    fn content_type(self) -> &'static str {
        match self {
            Encoding::Json => "application/json",
            Encoding::NdJson => "application/x-ndjson",
            Encoding::Csv | Encoding::Spreadsheet => "text/csv; charset=utf-8",
            Encoding::Arrow => ARROW,
        }
    }
}

/// The parameter of `text/csv` that asks for [`Format::Spreadsheet`].
const SPREADSHEET: &str = "dialect=spreadsheet";

/// The media type of an Arrow IPC stream.
pub const ARROW: &str = "application/vnd.apache.arrow.stream";

/// Runs one statement and returns its result.
pub async fn sql(
    State(state): State<Arc<ServerState>>,
    Extension(requester): Extension<ClientContext>,
    headers: HeaderMap,
    TimedBody(body): TimedBody,
) -> Result<Response, Failure> {
    let node = super::node(&state)?;
    let encoding = Encoding::of(&headers)?;
    let sql_request = sql_request(&headers, &body)?;
    let sql = sql_request.sql.clone();
    let running = execute(node, requester, sql_request, None).await;
    let running = running.map_err(|error| Failure::of_run(&sql, &error))?;
    match encoding {
        Encoding::Json => document(running, &sql).await,
        Encoding::NdJson | Encoding::Csv | Encoding::Spreadsheet | Encoding::Arrow => {
            Ok(stream(running, encoding))
        }
    }
}

fn sql_request(headers: &HeaderMap, body: &[u8]) -> Result<SqlRequest, Failure> {
    let kind = headers.get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
    let bad = |message: String| Failure::new(StatusCode::BAD_REQUEST, "08P01", message);
    if kind.is_some_and(|kind| kind.starts_with("application/json")) {
        return serde_json::from_slice(body)
            .map_err(|error| bad(format!("invalid request: {error}")));
    }
    let sql = std::str::from_utf8(body).map_err(|_| bad("the statement is not UTF-8".into()))?;
    Ok(SqlRequest { sql: sql.to_owned(), parameters: Vec::new(), timeout_ms: 0 })
}

/// Binds the parameters of a statement and starts it.
pub(super) async fn execute(
    node: &Arc<Node>,
    requester: ClientContext,
    sql_request: SqlRequest,
    transaction: Option<Arc<Transaction>>,
) -> Result<RunningStatement, StatementError> {
    let SqlRequest { sql, parameters, timeout_ms } = sql_request;
    let timeout = (timeout_ms != 0).then(|| Duration::from_millis(timeout_ms));
    let asked = StatementRequest {
        timeout,
        transaction,
        ..StatementRequest::new(sql, Protocol::Http, requester)
    };
    let mut values = Vec::with_capacity(parameters.len());
    let types = node.statements.parameter_types(&asked, parameters.len()).await?;
    for (column_type, value) in types.into_iter().zip(parameters) {
        let text = text_of(&column_type, value);
        values.push(Parameter { column_type, text });
    }
    node.statements.run(StatementRequest { parameters: values, ..asked }).await
}

/// Converts a JSON parameter to the text that the engine parses. Lists become PostgreSQL array
/// literals.
fn text_of(column_type: &ColumnType, value: Value) -> Option<String> {
    match value {
        Value::Null => None,
        Value::String(text) => Some(text),
        Value::Array(items) if matches!(column_type, ColumnType::List(_)) => {
            let items = items.into_iter().map(|item| match text_of(&ColumnType::Text, item) {
                None => "NULL".to_owned(),
                Some(text) => format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"")),
            });
            Some(format!("{{{}}}", items.collect::<Vec<_>>().join(",")))
        }
        other => Some(other.to_string()),
    }
}

/// Responds with the whole result of a statement that commits on its own.
async fn document(running: RunningStatement, sql: &str) -> Result<Response, Failure> {
    let has_committed = running.tag.changed_rows().is_some();
    let Some(text) = json_result(running, sql, DOCUMENT_BYTES_MAX).await? else {
        let message = format!(
            "the result exceeds {DOCUMENT_BYTES_MAX} bytes of JSON; request application/x-ndjson, \
             text/csv or {ARROW}, or select fewer rows"
        );
        if has_committed {
            return Err(Failure::of_run(sql, &interruption::undelivered(&message)));
        }
        return Err(Failure::new(StatusCode::PAYLOAD_TOO_LARGE, "54000", message));
    };
    Ok(([(header::CONTENT_TYPE, Encoding::Json.content_type())], text).into_response())
}

/// Collects a result into a JSON object. Returns `None` if its rows exceed `bytes_max`.
pub(super) async fn json_result(
    running: RunningStatement,
    sql: &str,
    bytes_max: usize,
) -> Result<Option<String>, Failure> {
    let RunningStatement { schema, as_of, tag, notices, mut batches, .. } = running;
    let columns: Vec<Value> = schema.fields().iter().map(|field| column(field)).collect();
    let mut rows = Vec::new();
    let mut printer = Printer::new(Format::NdJson, schema);
    while let Some(batch) = batches.recv().await {
        let batch = batch.map_err(|error| Failure::of_run(sql, &error))?;
        printer.batch(&batch, &mut rows).map_err(Failure::internal)?;
        if bytes_max < rows.len() {
            return Ok(None);
        }
    }
    let row_count = printer.row_count();
    let as_of = json_frontiers(&as_of);
    let tag = tag.to_string();
    let head = json!({ "tag": tag, "columns": columns, "row_count": row_count, "as_of": as_of });
    let head = with_notices(head, &notices);
    let mut text = head.to_string();
    // The rows are already serialized, so splice them into the document as text.
    text.pop();
    text.push_str(",\"rows\":[");
    let rows = String::from_utf8(rows).map_err(Failure::internal)?;
    for (place, line) in rows.lines().enumerate() {
        if place != 0 {
            text.push(',');
        }
        text.push_str(line);
    }
    text.push_str("]}\n");
    Ok(Some(text))
}

/// Returns the offsets of frontiers by stream and partition.
pub(super) fn json_frontiers(frontiers: &[(String, Frontier)]) -> Value {
    let streams = frontiers.iter().map(|(stream, frontier)| {
        let offsets = frontier.0.iter();
        let offsets = offsets.map(|(number, offset)| (number.0.to_string(), json!(offset.0)));
        (stream.clone(), Value::Object(offsets.collect()))
    });
    Value::Object(streams.collect())
}

/// Adds the field `notices` to a JSON object, unless there are none.
pub fn with_notices(mut object: Value, notices: &[String]) -> Value {
    if !notices.is_empty() {
        object["notices"] = json!(notices);
    }
    object
}

pub fn column(field: &arrow::datatypes::Field) -> Value {
    let column_type = alluvium_formats::columns::column_type_of_field(field);
    let name = column_type.map_or_else(|| field.data_type().to_string(), |known| known.to_string());
    json!({ "name": field.name(), "type": name })
}

/// Streams a result. In NDJSON, an error after the response has begun becomes the last line. The
/// other formats abort the body, which the client sees as an incomplete response.
fn stream(running: RunningStatement, encoding: Encoding) -> Response {
    let writer = Arc::new(Mutex::new(Writer::new(encoding, &running.schema)));
    let (begins, ends) = (writer.clone(), writer.clone());
    let head = futures::stream::once(async move { begins.lock().head() });
    let batches = ReceiverStream::new(running.batches);
    let rows = batches.map(move |batch| match batch {
        Ok(batch) => writer.lock().rows(&batch),
        Err(error) if encoding == Encoding::NdJson => {
            Ok(format!("{}\n", Failure::of_run("", &error).document()).into())
        }
        Err(error) => Err(std::io::Error::other(error.to_string())),
    });
    let tail = futures::stream::once(async move { ends.lock().tail() });
    let body = head.chain(rows).chain(tail);
    let content_type = [(header::CONTENT_TYPE, encoding.content_type())];
    (content_type, crate::notices::headers(&running.notices), Body::from_stream(body))
        .into_response()
}

/// An encoder for one of the streamed formats.
#[derive(Debug)]
enum Writer {
    Text { printer: Printer, header_of: Option<SchemaRef> },
    Arrow(Box<StreamEncoder>),
}

impl Writer {
    fn new(encoding: Encoding, schema: &SchemaRef) -> Writer {
        let format = match encoding {
            Encoding::Arrow => return Writer::Arrow(Box::new(StreamEncoder::new(schema))),
            Encoding::Csv => Format::Csv,
            Encoding::Spreadsheet => Format::Spreadsheet,
            Encoding::Json | Encoding::NdJson => Format::NdJson,
        };
        let has_header = format != Format::NdJson && !schema.fields().is_empty();
        Writer::Text {
            printer: Printer::new(format, schema.clone()),
            header_of: has_header.then(|| schema.clone()),
        }
    }

    /// Returns the bytes that precede the rows.
    fn head(&mut self) -> std::io::Result<Bytes> {
        let Writer::Text { header_of: Some(schema), .. } = self else {
            return Ok(Bytes::new());
        };
        let none = RecordBatch::new_empty(schema.clone());
        self.rows(&none)
    }

    fn rows(&mut self, batch: &RecordBatch) -> std::io::Result<Bytes> {
        match self {
            Writer::Arrow(encoder) => Ok(encoder.batch(batch)),
            Writer::Text { printer, .. } => {
                let mut out = Vec::new();
                printer.batch(batch, &mut out)?;
                Ok(out.into())
            }
        }
    }

    /// Returns the bytes that follow the rows.
    fn tail(&mut self) -> std::io::Result<Bytes> {
        match self {
            Writer::Arrow(encoder) => Ok(encoder.finish()),
            Writer::Text { .. } => Ok(Bytes::new()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_json_is_a_list_of_sql() {
        let list = ColumnType::List(Box::new(ColumnType::Text));
        let text = text_of(&list, json!(["a", null, 1, "b\"\\"])).unwrap();
        assert_eq!(text, r#"{"a",NULL,"1","b\"\\"}"#);
        assert_eq!(text_of(&ColumnType::Json, json!([1])).as_deref(), Some("[1]"));
        assert_eq!(text_of(&list, Value::Null), None);
    }

    fn running(notices: &[&str]) -> RunningStatement {
        RunningStatement {
            values: Vec::new(),
            schema: Arc::new(arrow::datatypes::Schema::empty()),
            as_of: Vec::new(),
            tag: alluvium_query::CommandTag::Select,
            notices: notices.iter().map(|notice| (*notice).to_owned()).collect(),
            batches: tokio::sync::mpsc::channel(1).1,
        }
    }

    #[tokio::test]
    async fn notices_are_a_field_of_json_and_a_header_of_other_formats() {
        for (notices, field) in [(&["mind"][..], Some(json!(["mind"]))), (&[], None)] {
            let body = document(running(notices), "").await.unwrap().into_body();
            let body = axum::body::to_bytes(body, usize::MAX).await.unwrap();
            let found: Value = serde_json::from_slice(&body).unwrap();
            assert_eq!(found.get("notices"), field.as_ref());
            let response = stream(running(notices), Encoding::Csv);
            let header = response.headers().get("alluvium-notices");
            assert_eq!(header.map(|it| serde_json::from_slice(it.as_bytes()).unwrap()), field);
        }
    }
}
