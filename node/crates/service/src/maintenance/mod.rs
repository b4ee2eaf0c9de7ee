//! The background loops that keep a node's stored data and views in order.
//!
//! [`start`] spawns each module's `run`, which returns when shutdown begins, if not before.

pub mod compaction;
pub mod erasure;
pub mod growth;
pub mod log_reclaim;
pub mod shard_upgrade;
pub mod stored_plans;
pub mod stream_indexes;
pub mod topic_compaction;
pub mod view_healing;
pub mod view_upgrade;

use std::sync::Arc;

use alluvium_dataflow::copies::Dataflows;
use tokio::runtime::Handle;

use crate::node::{
    Node, dataflows, flush_reports, reader_reports, round_reports, session, warm_up,
};
use crate::{change_log, connector, tiering};

/// Starts these loops, and those of the dataflows, the change logs, the connectors and tiering.
pub fn start(node: &Arc<Node>, dataflows: Arc<Dataflows>, io: &Handle) {
    warm_up::start(node, &dataflows);
    node.query_runtime.spawn(erasure::run(node.clone()));
    node.query_runtime.spawn(growth::run(node.clone()));
    node.query_runtime.spawn(compaction::run(node.clone(), dataflows.clone()));
    node.query_runtime.spawn(reader_reports::run(node.clone(), dataflows.clone()));
    node.query_runtime.spawn(dataflows::run(node.clone(), dataflows));
    node.query_runtime.spawn(stream_indexes::run(node.clone()));
    node.query_runtime.spawn(topic_compaction::run(node.clone()));
    node.query_runtime.spawn(flush_reports::run(node.clone()));
    node.query_runtime.spawn(round_reports::run(node.clone()));
    node.query_runtime.spawn(shard_upgrade::run(node.clone()));
    node.query_runtime.spawn(stored_plans::run(node.clone()));
    node.query_runtime.spawn(view_healing::run(node.clone()));
    node.query_runtime.spawn(view_upgrade::run(node.clone()));
    node.query_runtime.spawn(change_log::upkeep::run(node.clone()));
    node.query_runtime.spawn(connector::run(node.clone()));
    if let Some(tier) = &node.tier {
        io.spawn(tiering::run(node.clone(), tier.clone()));
    }
    io.spawn(session::leases::run(node.clone()));
    io.spawn(log_reclaim::run(node.clone()));
}
