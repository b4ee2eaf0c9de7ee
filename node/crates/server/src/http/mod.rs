//! The HTTP server: health checks, metrics, SQL, ingestion and the web console.
//!
//! `/livez`, `/readyz`, `/restart-risk`, `/metrics` and `/alerts` expose no stream data.
//! `/debug/actors` exposes stream names and is for operators. `/v1/` is the API for clients without
//! a driver, described by `/v1/openapi.json`. `/console/` serves the web console, which uses `/v1/`
//! like any other client. The `origin` module protects these three from cross-site requests.

mod auth;
pub mod body;
mod changes;
mod console;
mod destination;
mod events;
mod failure;
mod ipc;
mod origin;
mod otlp;
mod parameters;
mod reading;
mod sql;
mod stream_events;
mod transaction;
mod upload;

use std::sync::Arc;

use alluvium_base::metrics;
use alluvium_service::node::Node;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::{StatusCode, header};
use axum::middleware::from_fn_with_state;
use axum::response::IntoResponse;
use axum::routing::{get, post};
use axum::{Json, Router};

use self::failure::Failure;
use crate::otlp::EXPORT_MESSAGE_BYTES_MAX;
use crate::state::ServerState;

/// The maximum size of a statement with its parameters.
const STATEMENT_BYTES_MAX: usize = 2 << 20;

/// The maximum size of an event batch, which is the limit of one append in every protocol.
const EVENTS_BYTES_MAX: usize = 8 << 20;

/// The OpenAPI description of `/v1/`.
const OPENAPI: &str = include_str!("openapi.json");

/// Returns the router for all HTTP routes.
pub fn router(state: Arc<ServerState>) -> Router {
    let sql = post(sql::sql).layer(DefaultBodyLimit::max(STATEMENT_BYTES_MAX));
    let transaction = post(transaction::run).layer(DefaultBodyLimit::max(STATEMENT_BYTES_MAX));
    let events = post(events::events).layer(DefaultBodyLimit::max(EVENTS_BYTES_MAX));
    let file = DefaultBodyLimit::max(upload::FILE_BYTES_MAX);
    let telemetry = DefaultBodyLimit::max(EXPORT_MESSAGE_BYTES_MAX);
    let for_own_pages = Router::new()
        .route("/debug/actors", get(actors))
        .route("/v1/sql", sql)
        .route("/v1/transaction", transaction)
        .route("/v1/streams/{name}/events", events)
        .route("/v1/streams/{name}/load", post(upload::load).layer(file))
        .route("/v1/infer", post(upload::infer).layer(file))
        .route("/v1/streams/{name}/events", get(stream_events::subscribe))
        .route("/v1/views/{name}/changes", get(changes::changes))
        .route("/v1/logs", post(otlp::logs).layer(telemetry))
        .route("/v1/metrics", post(otlp::metrics).layer(telemetry))
        .route("/v1/traces", post(otlp::traces).layer(telemetry))
        .merge(console::router())
        .route_layer(from_fn_with_state(state.clone(), origin::check));
    health_routes()
        .route("/v1/openapi.json", get(openapi))
        .merge(for_own_pages)
        .layer(from_fn_with_state(state.clone(), auth::admit))
        .with_state(state)
}

/// Returns the router of `metrics_listen`, which reaches no data and needs no login.
pub fn metrics_router(state: Arc<ServerState>) -> Router {
    health_routes().with_state(state)
}

fn health_routes() -> Router<Arc<ServerState>> {
    Router::new()
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .route("/restart-risk", get(restart_risk))
        .route("/metrics", get(metrics))
        .route("/alerts", get(alerts))
}

/// Returns the node, or a 503 error while it is starting.
fn node(state: &ServerState) -> Result<&Arc<Node>, Failure> {
    state.node().ok_or_else(|| {
        let reason = state.readiness().err().unwrap_or_default();
        let message = format!("the node is not ready: it {reason}");
        Failure::new(StatusCode::SERVICE_UNAVAILABLE, "57P03", message)
    })
}

/// Succeeds as long as the process responds.
async fn livez() -> &'static str {
    "ok\n"
}

/// Succeeds if the node serves appends and queries, and has caught up since its start.
async fn readyz(State(state): State<Arc<ServerState>>) -> impl IntoResponse {
    match state.readiness() {
        Ok(()) => (StatusCode::OK, "ready\n".to_string()),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
    }
}

/// Reports whether stopping this node would make a Raft group unavailable or take away its only
/// replica. The catalog and `system.partitions` identify the groups.
async fn restart_risk(State(state): State<Arc<ServerState>>) -> impl IntoResponse {
    let Some(node) = state.node() else {
        let reason = state.readiness().err().unwrap_or_default();
        let body = serde_json::json!({ "safe": false, "not_ready": reason });
        return (StatusCode::SERVICE_UNAVAILABLE, Json(body));
    };
    let risks = node.restart_risk().await;
    let safe = risks.is_empty();
    let status = if safe { StatusCode::OK } else { StatusCode::CONFLICT };
    (status, Json(serde_json::json!({ "safe": safe, "risks": risks })))
}

/// Returns the metrics in the OpenMetrics text format.
async fn metrics(State(state): State<Arc<ServerState>>) -> impl IntoResponse {
    let kind = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    let text = state.node().map_or_else(|| "# EOF\n".to_owned(), |node| node.metrics_text());
    ([(header::CONTENT_TYPE, kind)], text)
}

/// Returns the Prometheus alerting rules that match this node's metrics.
async fn alerts() -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "application/yaml")], metrics::ALERTS)
}

/// Returns the current activity of this node's actors.
async fn actors(State(state): State<Arc<ServerState>>) -> Result<Json<serde_json::Value>, Failure> {
    let actors = node(&state)?.metrics.actors().seen();
    Ok(Json(serde_json::json!({ "actors": actors })))
}

async fn openapi() -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "application/json")], OPENAPI)
}
