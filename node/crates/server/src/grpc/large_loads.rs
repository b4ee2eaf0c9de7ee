//! Recognizes an `AppendStream` call that is a large load, and bounds its batches in flight.

use std::time::Duration;

use alluvium_proto::LOAD_HEADER;
use alluvium_service::node::Node;
use tonic::Request;

use super::ingest::WINDOW_BATCHES;

/// The time between two looks at the append budget while a load waits for it.
const BUDGET_POLL: Duration = Duration::from_millis(2);

/// Returns true if a call announces a large load.
pub(super) fn is_announced<T>(request: &Request<T>) -> bool {
    request.metadata().get(LOAD_HEADER).is_some_and(|value| value == "true")
}

/// Waits until a load may have another batch in flight. Beyond the window of any call, loads use
/// only half of the append budget, so that they do not make the node refuse other appends.
pub(super) async fn await_room(node: &Node, in_flight: impl Fn() -> usize) {
    while WINDOW_BATCHES < in_flight() && !node.appends.has_spare_budget() {
        tokio::time::sleep(BUDGET_POLL).await;
    }
}
