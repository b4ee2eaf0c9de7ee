//! Authentication middleware for the HTTP API.

use std::sync::Arc;

use alluvium_base::trace::{self, TRACEPARENT};
use alluvium_core::meta::access::Privilege;
use alluvium_core::meta::access::caller::Caller;
use alluvium_net::connection::identity;
use alluvium_service::auth::rules::{self, Rule};
use alluvium_service::auth::{AuthError, Origin};
use alluvium_service::client::{ClientContext, SETTING_HEADER, header_settings};
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use tracing::Instrument;

use super::failure::Failure;
use crate::state::ServerState;

/// Authenticates every request and attaches the caller to it as an [`ClientContext`]. When
/// authentication is required, a request without an access rule reaches no handler.
pub async fn admit(
    State(state): State<Arc<ServerState>>,
    mut request: Request,
    next: Next,
) -> Response {
    let rule = rules::of_route(request.method().as_str(), request.uri().path());
    let guard = match super::node(&state) {
        Ok(node) => node.guard.clone(),
        Err(not_ready) => {
            return match rule {
                Some(Rule::Open) | None => next.run(request).await,
                Some(_) => not_ready.into_response(),
            };
        }
    };
    let connection = request.extensions().get::<identity::ConnectionInfo>().cloned();
    let client = connection.as_ref().map(|connection| connection.remote);
    let headers = request.headers().get_all(SETTING_HEADER);
    let settings = match header_settings(headers.iter().map(HeaderValue::as_bytes)) {
        Ok(settings) => settings.unwrap_or_default(),
        Err(reason) => {
            return Failure::new(StatusCode::BAD_REQUEST, "22023", reason).into_response();
        }
    };
    let requester = |caller| ClientContext { caller, client, settings };
    let let_in = || {
        if let Some(connection) = &connection {
            connection.mark_authenticated();
        }
    };
    if !guard.is_required() {
        let_in();
        request.extensions_mut().insert(requester(Caller::Unrestricted));
        return run_traced(request, next, rule).await;
    }
    match rule {
        // No route requires the admin privilege and nothing here checks it, so deny the request.
        None | Some(Rule::Admin) => {
            let said = "permission denied: there is no rule for this path";
            Failure::new(StatusCode::FORBIDDEN, "42501", said).into_response()
        }
        Some(Rule::Open) => next.run(request).await,
        Some(
            rule @ (Rule::User | Rule::Select | Rule::Insert | Rule::Statement | Rule::Operate),
        ) => {
            let said = request.headers().get(header::AUTHORIZATION);
            let said = said.map(|value| value.to_str().unwrap_or_default().to_owned());
            let origin = connection.as_ref().map(Origin::of).unwrap_or_default();
            match guard.admit(said.as_deref(), &origin).await {
                Ok(caller) => {
                    if rule == Rule::Operate
                        && let Err(refused) = guard.rights(&caller).on_cluster(Privilege::Operate)
                    {
                        let (path, refused) = (request.uri().path(), refused.to_string());
                        guard.audit().call_refused(&caller, &origin, path, refused.clone());
                        return Failure::new(StatusCode::FORBIDDEN, "42501", refused)
                            .into_response();
                    }
                    let_in();
                    request.extensions_mut().insert(requester(caller));
                    run_traced(request, next, Some(rule)).await
                }
                Err(error) => unauthenticated(&error, request.headers()),
            }
        }
    }
}

/// Passes a request to its handler, in a trace span if it is a statement or an append.
async fn run_traced(request: Request, next: Next, rule: Option<Rule>) -> Response {
    let name = match rule {
        Some(Rule::Statement) if request.uri().path() == "/v1/transaction" => {
            "POST /v1/transaction"
        }
        Some(Rule::Statement) => "POST /v1/sql",
        // OTLP is not traced, so that a cluster can collect its own traces.
        Some(Rule::Insert) if request.uri().path().starts_with("/v1/streams/") => {
            "POST /v1/streams/{name}/events"
        }
        None
        | Some(
            Rule::Open | Rule::User | Rule::Select | Rule::Insert | Rule::Operate | Rule::Admin,
        ) => {
            return next.run(request).await;
        }
    };
    let span = trace::call(name, || request.headers().get(TRACEPARENT)?.to_str().ok());
    next.run(request).instrument(span).await
}

fn unauthenticated(error: &AuthError, headers: &HeaderMap) -> Response {
    let mut response = Failure::of_auth(error).into_response();
    // A Basic challenge makes a browser show its own login dialog before the console can.
    let is_page = headers.get("sec-fetch-dest").is_some_and(|dest| dest == "empty");
    let how = if is_page { "Password" } else { "Basic realm=\"alluvium\", charset=\"UTF-8\"" };
    response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static(how));
    response
}
