//! The web server of an application. `examples/README.md` lists its routes.

use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use axum::body::{Body, Bytes};
use axum::extract::{Path, Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get, post};
use axum::{Json, Router};
use serde_json::{Value, json};

use super::cluster::Cluster;
use super::files::Files;

const POLICY: &str = "default-src 'self'; img-src data:; frame-ancestors 'none'";

pub(super) struct Site {
    /// The address and port on which the server listens.
    pub host: String,
    pub files: Files,
    pub cluster: Cluster,
    pub http: reqwest::Client,
}

impl Site {
    pub fn router(self: Arc<Site>) -> Router {
        Router::new()
            .route("/v1/{*path}", any(forward))
            .route("/demo/nodes", get(nodes))
            .route("/demo/nodes/{index}/kill", post(kill))
            .route("/demo/nodes/{index}/start", post(start))
            .route("/demo/correction", post(correct))
            .fallback(file)
            .layer(from_fn_with_state(Arc::clone(&self), check_origin))
            .with_state(self)
    }

    /// Runs a statement on a node that is up, and returns its result.
    pub async fn sql(&self, sql: &str, parameters: &[Value]) -> Result<Value> {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        let body = json!({ "sql": sql, "parameters": parameters }).to_string();
        let response = self.send(Method::POST, "/v1/sql", headers, body.into()).await?;
        let is_success = response.status().is_success();
        let result: Value = serde_json::from_slice(&response.bytes().await?)?;
        ensure!(is_success, "{}", result["error"]["message"].as_str().unwrap_or_default());
        Ok(result)
    }

    /// Sends a request to the first node that accepts a connection.
    async fn send(
        &self,
        method: Method,
        path: &str,
        headers: HeaderMap,
        body: Bytes,
    ) -> Result<reqwest::Response> {
        for (node, is_up) in self.cluster.nodes() {
            if !is_up {
                continue;
            }
            let request = self.http.request(method.clone(), format!("http://{}{path}", node.http));
            match request.headers(headers.clone()).body(body.clone()).send().await {
                Err(error) if error.is_connect() => {}
                response => return response.context("the node has not responded"),
            }
        }
        bail!("no node is up")
    }
}

/// Rejects the requests of other sites' pages, including those whose name resolves to loopback.
async fn check_origin(State(site): State<Arc<Site>>, request: Request, next: Next) -> Response {
    let own = format!("http://{}", site.host);
    let is_own_host = request.headers().get(header::HOST).is_some_and(|host| *host == site.host);
    let is_own_page = request.headers().get(header::ORIGIN).is_none_or(|origin| *origin == own);
    if !is_own_host || !is_own_page {
        return (StatusCode::FORBIDDEN, format!("open {own}/")).into_response();
    }
    next.run(request).await
}

async fn forward(
    State(site): State<Arc<Site>>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    match site.send(method, path, headers, body).await {
        Ok(response) => Response::<reqwest::Body>::from(response).map(Body::new),
        Err(error) => (StatusCode::BAD_GATEWAY, format!("{error:#}")).into_response(),
    }
}

async fn nodes(State(site): State<Arc<Site>>) -> Json<Value> {
    let nodes = site.cluster.nodes().into_iter();
    Json(nodes.map(|(node, is_up)| json!({ "http": node.http, "up": is_up })).collect())
}

async fn kill(State(site): State<Arc<Site>>, Path(index): Path<usize>) -> Response {
    outcome(site.cluster.kill(index).await, StatusCode::CONFLICT)
}

async fn start(State(site): State<Arc<Site>>, Path(index): Path<usize>) -> Response {
    outcome(site.cluster.start(index).await, StatusCode::CONFLICT)
}

async fn correct(State(site): State<Arc<Site>>, Json(parameters): Json<Vec<Value>>) -> Response {
    let Some(sql) = site.files.correction else {
        return (StatusCode::NOT_FOUND, "this application has no correction").into_response();
    };
    outcome(site.sql(sql, &parameters).await.map(drop), StatusCode::BAD_REQUEST)
}

async fn file(State(site): State<Arc<Site>>, uri: Uri) -> Response {
    let Some(text) = site.files.served_at(uri.path()) else {
        return (StatusCode::NOT_FOUND, "page not found").into_response();
    };
    let kind = match uri.path().rsplit('.').next() {
        Some("/") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        _ => "text/plain; charset=utf-8",
    };
    ([(header::CONTENT_TYPE, kind), (header::CONTENT_SECURITY_POLICY, POLICY)], text)
        .into_response()
}

fn outcome(result: Result<()>, failure: StatusCode) -> Response {
    result.map_err(|error| (failure, format!("{error:#}"))).into_response()
}
