//! Routes that take a whole file: `POST /v1/infer` and `POST /v1/streams/{name}/load`.
//!
//! A file is held in memory as it was sent, and decoded chunk by chunk. Its size and the number of
//! uploads are limited. `alluvium ingest` has neither limit, and can resume.

use std::sync::Arc;

use alluvium_core::stream::Frontier;
use alluvium_formats::files::{FileFormat, Findings, Inference};
use alluvium_formats::names;
use alluvium_formats::sql::ddl;
use alluvium_runtime::error::RETRY_AFTER;
use alluvium_service::client::ClientContext;
use alluvium_service::node::Node;
use axum::extract::{FromRequest, Path, Request, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use serde_json::{Value, json};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::body::TimedBody;
use super::destination::{Destination, frontier_object};
use super::failure::Failure;
use super::reading::{self, BodyFile, Parameters, invalid};
use super::sql::with_notices;
use crate::state::ServerState;

/// The maximum size of a file as it is sent.
pub const FILE_BYTES_MAX: usize = 64 << 20;

/// The maximum size of a file after decompression, which bounds the work of one request.
const UNPACKED_FILE_BYTES_MAX: u64 = 1 << 30;

/// Limits the files that are held in memory.
static UPLOADS: Semaphore = Semaphore::const_new(2);

/// The totals of the batches that a load has appended.
#[derive(Default)]
struct Loaded {
    event_count: u64,
    dead_letter_count: u64,
    frontier: Frontier,
    notices: Vec<String>,
}

/// Returns the statement and the columns of a stream for the file. Stores nothing.
pub async fn infer(parameters: Parameters, request: Request) -> Result<Json<Value>, Failure> {
    let (file, permit) = receive(parameters, request).await?;
    let inferred = reading::decode(move || {
        let _permit = permit;
        inferred(file)
    });
    Ok(Json(inferred.await?))
}

/// Checks the whole file, and then appends it in batches.
pub async fn load(
    State(state): State<Arc<ServerState>>,
    Path(name): Path<String>,
    Extension(requester): Extension<ClientContext>,
    mut parameters: Parameters,
    request: Request,
) -> Result<Json<Value>, Failure> {
    let node = Arc::clone(super::node(&state)?);
    let destination = Destination::open(&node, &requester, &name, &parameters).await?;
    parameters.read.keep_going = parameters.dry_run || destination.has_dead_letters();
    let (file, permit) = receive(parameters, request).await?;
    // A task of its own completes the load even if the client disconnects.
    let load = tokio::spawn(async move {
        let _permit = permit;
        let findings = destination.check(&node, &requester, file.clone()).await?;
        if file.parameters.dry_run {
            return Ok(reading::dry_run_report(&findings));
        }
        if let Some((_, message)) = findings.first_bad.first()
            && !destination.has_dead_letters()
        {
            return Err(invalid(message));
        }
        let mut loaded = Loaded { notices: findings.notices, ..Loaded::default() };
        let appended = loaded.append(&node, &requester, &destination, file).await;
        loaded.response(appended)
    });
    Ok(Json(load.await.map_err(Failure::internal)??))
}

/// Receives a file, unless too many are held already.
async fn receive(
    mut parameters: Parameters,
    request: Request,
) -> Result<(BodyFile, SemaphorePermit<'static>), Failure> {
    reading::check_content_encoding(request.headers())?;
    if parameters.read.format.is_none() && parameters.file.is_none() {
        // JSON is what curl's default type stands for, whatever the file is.
        let format = reading::format_of(request.headers()).unwrap_or_default();
        parameters.read.format = format.filter(|format| *format != FileFormat::NdJson);
    }
    let permit = UPLOADS.try_acquire().map_err(|_| {
        Failure::new(StatusCode::TOO_MANY_REQUESTS, "53400", "other files are being loaded; retry")
            .retry_after(RETRY_AFTER)
    })?;
    let TimedBody(bytes) = TimedBody::from_request(request, &()).await.map_err(|refusal| {
        let remedy = "load the file with `alluvium ingest`";
        if refusal.status() == StatusCode::PAYLOAD_TOO_LARGE {
            let limit = FILE_BYTES_MAX >> 20;
            return reading::too_large(format!("an upload may have {limit} MiB; {remedy}"));
        }
        Failure::new(refusal.status(), "57014", format!("the upload did not complete; {remedy}"))
    })?;
    Ok((BodyFile { parameters, bytes, unpacked_bytes_max: UNPACKED_FILE_BYTES_MAX }, permit))
}

/// Infers a stream for the file, and reads the file as its load would.
fn inferred(file: BodyFile) -> Result<Value, Failure> {
    let Parameters { stream, file: file_name, stream_options, .. } = &file.parameters;
    let derived = || names::stream_name(file_name.as_deref().unwrap_or_default());
    let name = stream.clone().unwrap_or_else(derived);
    let mut inference = Inference::default();
    inference.add(&mut file.open()?)?;
    let stream = inference.stream(&name, stream_options).map_err(invalid)?;
    let (definition, columns) = (&stream.definition, stream.definition.schema.columns());
    let mut findings = Findings::default();
    findings.add(file.chunks(&definition.schema)?)?;
    let described = columns.iter().zip(&stream.sources).map(|(column, source)| {
        json!({ "name": column.name, "type": column.column_type.to_string(), "source": source })
    });
    let object = json!({
        "stream": name,
        "ddl": ddl::create_stream(definition),
        "row_count": findings.good_count + findings.bad_count,
        "event_time": definition.event_time.map(|index| &columns[index].name),
        "columns": described.collect::<Vec<_>>(),
    });
    Ok(with_notices(object, &findings.notices))
}

impl Loaded {
    /// Appends each chunk of the file as one batch.
    async fn append(
        &mut self,
        node: &Node,
        by: &ClientContext,
        destination: &Destination,
        file: BodyFile,
    ) -> Result<(), Failure> {
        let mut chunks = destination.chunks(file).await?;
        while let Some((chunk, rest)) = reading::next_chunk(chunks).await? {
            chunks = rest;
            let input = destination.input_of_chunk(chunk);
            let ack = node.appends.append_waiting(by, destination.name(), None, input).await;
            let ack = ack.map_err(|error| Failure::of_append(&error))?;
            self.event_count += ack.event_count;
            self.dead_letter_count += ack.dead_letter_count;
            self.frontier.merge(&ack.frontier);
            for notice in ack.notices {
                if !self.notices.contains(&notice) {
                    self.notices.push(notice);
                }
            }
        }
        Ok(())
    }

    fn response(self, appended: Result<(), Failure>) -> Result<Value, Failure> {
        match appended {
            Ok(()) => {
                let object = json!({
                    "event_count": self.event_count,
                    "dead_letter_count": self.dead_letter_count,
                    "frontier": frontier_object(&self.frontier),
                });
                Ok(with_notices(object, &self.notices))
            }
            Err(failure) if self.event_count + self.dead_letter_count == 0 => Err(failure),
            Err(failure) => Err(failure.after_storing(self.event_count)),
        }
    }
}
