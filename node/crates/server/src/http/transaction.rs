//! `POST /v1/transaction`: runs several statements atomically.
//!
//! The results are collected before the commit, so one that is too large changes nothing.

use std::sync::Arc;

use alluvium_query::{SqlError, Transaction};
use alluvium_service::client::ClientContext;
use alluvium_service::node::Node;
use axum::extract::{Extension, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::Deserialize;

use super::body::TimedBody;
use super::failure::Failure;
use super::sql::{self, DOCUMENT_BYTES_MAX, SqlRequest};
use crate::state::ServerState;

/// The JSON request body.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct TransactionRequest {
    statements: Vec<SqlRequest>,
}

/// Runs and commits the statements. Returns their results and the frontiers of their writes.
pub async fn run(
    State(state): State<Arc<ServerState>>,
    Extension(requester): Extension<ClientContext>,
    TimedBody(body): TimedBody,
) -> Result<Response, Failure> {
    let node = super::node(&state)?;
    let request: TransactionRequest = serde_json::from_slice(&body).map_err(|error| {
        Failure::new(StatusCode::BAD_REQUEST, "08P01", format!("invalid request: {error}"))
    })?;
    let transaction = node.statements.begin_atomic(&requester).map_err(failure_of)?;
    let mut results = Vec::new();
    let mut bytes_left = DOCUMENT_BYTES_MAX;
    for (index, statement) in request.statements.into_iter().enumerate() {
        let result = execute(node, &requester, transaction.shared(), statement, bytes_left).await;
        let result = result.map_err(|failure| {
            failure.after_rollback(transaction.shared().roll_back()).in_statement(index)
        })?;
        bytes_left -= result.len();
        results.push(result);
    }
    let written = node.statements.commit(&requester, transaction).await.map_err(failure_of)?;
    let written = sql::json_frontiers(&written);
    let text = format!("{{\"written\":{written},\"results\":[{}]}}\n", results.join(","));
    Ok(([(header::CONTENT_TYPE, "application/json")], text).into_response())
}

/// Runs one statement and returns its result as JSON of at most `bytes_max` bytes.
async fn execute(
    node: &Arc<Node>,
    requester: &ClientContext,
    transaction: &Arc<Transaction>,
    statement: SqlRequest,
    bytes_max: usize,
) -> Result<String, Failure> {
    let text = statement.sql.clone();
    let running =
        sql::execute(node, requester.clone(), statement, Some(Arc::clone(transaction))).await;
    let running = running.map_err(|error| Failure::of_run(&text, &error))?;
    let result = sql::json_result(running, &text, bytes_max).await?;
    result.filter(|result| result.len() <= bytes_max).ok_or_else(|| {
        let message =
            format!("the results exceed {DOCUMENT_BYTES_MAX} bytes of JSON; select fewer rows");
        Failure::new(StatusCode::PAYLOAD_TOO_LARGE, "54000", message)
    })
}

fn failure_of(error: SqlError) -> Failure {
    Failure::of_run("", &error.into())
}
