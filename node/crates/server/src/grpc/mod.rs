//! The native gRPC API: the `Ingest`, `Query`, `Transactions` and `Admin` services.
//!
//! [`convert`] translates protobuf messages into domain types, and [`status`] maps errors to gRPC
//! status codes.

pub mod admin;
mod backup;
mod batch_parts;
pub mod convert;
pub mod ingest;
mod large_loads;
pub mod query;
pub mod status;
mod stream_events;
#[cfg(test)]
mod tests;
pub mod transaction;
pub mod transport;

use std::sync::Arc;

use alluvium_base::trace::TRACEPARENT;
use alluvium_core::meta::access::caller::Caller;
use alluvium_net::channel;
use alluvium_query::settings::SessionSettings;
use alluvium_service::client::ClientContext;
use tonic::Request;

/// The metadata key with which a client that routes to owners itself disables forwarding.
pub const ONLY_HERE_HEADER: &str = "alluvium-only-here";

/// Returns true if this node must serve or reject the call instead of forwarding it.
fn is_only_here<T>(request: &Request<T>) -> bool {
    let value = request.metadata().get(ONLY_HERE_HEADER);
    value.and_then(|value| value.to_str().ok()).is_some_and(|value| value == "true")
}

/// Returns the call's W3C trace context, if any.
pub(crate) fn traceparent<T>(request: &Request<T>) -> Option<&str> {
    request.metadata().get(TRACEPARENT)?.to_str().ok()
}

/// Returns the caller that the dispatcher authenticated. A call that bypassed the dispatcher gets
/// an empty role, which has no privileges.
pub(crate) fn caller<T>(request: &Request<T>) -> Caller {
    let known = request.extensions().get::<Caller>().cloned();
    known.unwrap_or_else(|| Caller::Role("".into()))
}

/// Returns the caller together with its network address and the settings of the call.
pub(crate) fn requester<T>(request: &Request<T>) -> ClientContext {
    let requester = ClientContext::new(caller(request), channel::remote_of(request));
    match request.extensions().get::<Arc<SessionSettings>>() {
        Some(settings) => ClientContext { settings: Arc::clone(settings), ..requester },
        None => requester,
    }
}
