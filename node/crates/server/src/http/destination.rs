//! The stream that an HTTP request appends to, and the table for its bad rows.

use std::sync::Arc;

use alluvium_core::meta::access::Privilege;
use alluvium_core::meta::check_table_name;
use alluvium_core::schema::StreamSchema;
use alluvium_core::stream::Frontier;
use alluvium_formats::files::{Chunk, ChunkRows, Chunks, Findings};
use alluvium_formats::rows::{self, BadRow, dead_letters};
use alluvium_runtime::error::AppendError;
use alluvium_runtime::ingest::ClientRows;
use alluvium_runtime::ingest::streams::ServedStream;
use alluvium_service::append::Input;
use alluvium_service::client::{ClientContext, Protocol};
use alluvium_service::node::Node;
use alluvium_service::statement::StatementRequest;
use axum::http::StatusCode;
use serde_json::{Value, json};

use super::failure::Failure;
use super::reading::{self, BodyFile, Parameters, invalid};

/// A stream to which the client may append.
#[derive(Clone)]
pub struct Destination {
    served: Arc<ServedStream>,
    /// The dead-letter table of this request, which takes the place of the stream's.
    dead_letters: Option<String>,
    /// The name of the rows' source in dead letters.
    source: String,
}

impl Destination {
    /// Checks the client's privileges and quota. Unless the request is a dry run, also creates the
    /// dead-letter table that it names.
    pub async fn open(
        node: &Node,
        requester: &ClientContext,
        name: &str,
        parameters: &Parameters,
    ) -> Result<Destination, Failure> {
        let served = writable(node, requester, name).await?;
        node.appends.check_quota(&requester.caller).map_err(|error| Failure::of_append(&error))?;
        let dead_letters = match &parameters.dead_letters {
            Some(table) if !parameters.dry_run => {
                Some(prepare_dead_letters(node, requester, table).await?)
            }
            Some(_) | None => None,
        };
        Ok(Destination { served, dead_letters, source: parameters.source_name().to_owned() })
    }

    /// Returns the stream's present name.
    pub fn name(&self) -> &str {
        &self.served.stream.definition.name
    }

    /// Returns the stream's schema at the start of the request.
    pub fn schema(&self) -> &StreamSchema {
        &self.served.stream.definition.schema
    }

    /// Returns true if bad rows go to a table instead of refusing the request.
    pub fn has_dead_letters(&self) -> bool {
        self.dead_letters.is_some() || self.schema().input().dead_letters.is_some()
    }

    /// Starts to read a file's rows for the stream.
    pub async fn chunks(&self, file: BodyFile) -> Result<Chunks, Failure> {
        let schema = self.schema().clone();
        reading::decode(move || Ok(file.chunks(&schema)?)).await
    }

    /// Checks that all rows of a file fit the stream and the client's policies, and stores nothing.
    pub async fn check(
        &self,
        node: &Node,
        by: &ClientContext,
        file: BodyFile,
    ) -> Result<Findings, Failure> {
        let mut findings = Findings::default();
        let mut chunks = self.chunks(file).await?;
        while let Some((Chunk { rows, positions, mut bad_rows }, rest)) =
            reading::next_chunk(chunks).await?
        {
            chunks = rest;
            let rows = match rows {
                ChunkRows::Json(lines) => ClientRows::Json(lines.into()),
                ChunkRows::Batch(batch) => ClientRows::Rows(batch),
            };
            let sifted = node.appends.check(by, self.name(), Input::from(rows)).await;
            let failed = sifted.map_err(|error| Failure::of_append(&error))?.bad;
            let good_count = positions.len() - failed.len();
            let in_file =
                |bad: BadRow| BadRow { position: positions[bad.position as usize - 1], ..bad };
            bad_rows.extend(failed.into_iter().map(in_file));
            bad_rows.sort_by_key(|bad| bad.position);
            findings.count(&chunks, good_count, bad_rows);
            findings.notices.extend(chunks.take_notices());
        }
        Ok(findings)
    }

    /// Returns the input of an append for rows that have yet to be decoded.
    pub fn input(&self, rows: ClientRows) -> Input {
        Input {
            source: self.source.clone(),
            dead_letters: self.dead_letters.clone(),
            ..rows.into()
        }
    }

    /// Returns the input of an append for rows that a reader has decoded.
    pub fn input_of_chunk(&self, chunk: Chunk) -> Input {
        let rows = match chunk.rows {
            ChunkRows::Json(lines) => ClientRows::Json(lines.into()),
            // The append finds bad rows too, where a generated column fails.
            ChunkRows::Batch(batch) if self.has_dead_letters() => {
                ClientRows::Rows(rows::with_positions(batch, &self.source, chunk.positions))
            }
            ChunkRows::Batch(batch) => ClientRows::Rows(batch),
        };
        Input { bad: chunk.bad_rows, ..self.input(rows) }
    }
}

/// Returns a frontier as an object from partition numbers to offsets.
pub fn frontier_object(frontier: &Frontier) -> Value {
    frontier.0.iter().map(|(number, offset)| (number.0.to_string(), json!(offset.0))).collect()
}

/// Returns the stream that has or had the name `name`, if the client may append to it.
async fn writable(
    node: &Node,
    requester: &ClientContext,
    name: &str,
) -> Result<Arc<ServedStream>, Failure> {
    let name = node.streams.present_name(name);
    let allowed = node.allowed(requester, Privilege::Insert, &name).await;
    allowed.map_err(|refused| Failure::new(StatusCode::FORBIDDEN, "42501", refused.to_string()))?;
    node.appends.stream(&name).await.map_err(|error| Failure::of_append(&error))
}

/// Creates a dead-letter table if it is missing, and returns its present name.
async fn prepare_dead_letters(
    node: &Node,
    requester: &ClientContext,
    name: &str,
) -> Result<String, Failure> {
    check_table_name(name).map_err(invalid)?;
    let found = node.appends.stream(&node.streams.present_name(name)).await;
    if let Err(AppendError::UnknownStream { .. }) = found {
        let sql = dead_letters::create(name);
        let request = StatementRequest::new(sql, Protocol::Http, requester.clone());
        node.statements.run(request).await.map_err(|error| Failure::of_run("", &error))?;
    }
    let table = writable(node, requester, name).await?;
    let rights = node.guard.rights(&requester.caller);
    let allowed = rights.takes_dead_letters(&table.stream.definition.name);
    allowed.map_err(|error| Failure::of_run("", &error.into()))?;
    dead_letters::check(&table.stream.definition).map_err(invalid)?;
    Ok(table.stream.definition.name.clone())
}
