//! Recognizes an `AppendStream` call that is a large load, and bounds its batches in flight.

use std::time::Duration;

use alluvium_proto::LOAD_HEADER;
use alluvium_service::append::LoadGroup;
use alluvium_service::node::Node;
use tonic::Request;

/// The time between two looks at the append budget while a load waits for it.
const BUDGET_POLL: Duration = Duration::from_millis(2);

/// Returns true if a call announces a large load.
pub(super) fn is_announced<T>(request: &Request<T>) -> bool {
    request.metadata().get(LOAD_HEADER).is_some_and(|value| value == "true")
}

/// Waits until a load may have another batch in flight.
pub(super) async fn await_room(node: &Node, in_flight: impl Fn() -> usize) {
    while !node.appends.has_room_for_load(in_flight()) {
        tokio::time::sleep(BUDGET_POLL).await;
    }
}

/// Adds a batch to its group. Returns true unless the group ends with it, as it must if the next
/// batch has to wait for acks.
pub(super) fn is_followed(
    node: &Node,
    group: &mut LoadGroup,
    byte_count: usize,
    in_flight: usize,
) -> bool {
    let has_room = group.add(byte_count) && node.appends.has_room_for_load(in_flight + 1);
    if !has_room {
        group.end();
    }
    has_room
}
