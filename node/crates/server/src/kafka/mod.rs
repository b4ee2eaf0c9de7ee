//! Kafka's protocol. A topic is a stream, and a node is a broker.
//!
//! `connection` reads requests (`request`), authenticates the client (`login`) and dispatches:
//!
//! | module | requests |
//! |---|---|
//! | `topics` | Metadata, CreateTopics, DeleteTopics |
//! | `configs` | DescribeConfigs, AlterConfigs, IncrementalAlterConfigs |
//! | `delete_records` | DeleteRecords |
//! | `cluster` | DescribeCluster, DescribeLogDirs |
//! | `produce` | InitProducerId, Produce |
//! | `transactions` | AddPartitionsToTxn, AddOffsetsToTxn, TxnOffsetCommit, EndTxn |
//! | `transactional_produce` | Produce within a transaction |
//! | `fetch` | Fetch, ListOffsets |
//! | `groups` | FindCoordinator, JoinGroup, SyncGroup, Heartbeat, LeaveGroup, DescribeGroups |
//! | `offsets` | OffsetCommit, OffsetFetch, OffsetDelete, ListGroups, DeleteGroups |
//!
//! Any node serves any partition. The leaders that `brokers` reports only save clients a hop.
//! `records` encodes batches, and `coordinator` runs the groups of `alluvium_core::consumer_group`.

mod brokers;
mod cluster;
mod compression;
mod configs;
mod connection;
mod coordinator;
mod delete_records;
mod fetch;
#[cfg(test)]
mod fuzz;
mod groups;
mod login;
mod offsets;
mod partitions;
mod produce;
mod records;
mod refusal;
mod request;
mod topic_ids;
mod topics;
mod transactional_produce;
mod transactions;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use alluvium_net::listener::Acceptor;
use tokio::task::JoinSet;

use self::brokers::Brokers;
use self::coordinator::Coordinator;
use crate::state::ServerState;

/// The interval at which the other brokers are looked for and silent group members are removed.
const UPKEEP_INTERVAL: Duration = Duration::from_millis(500);

/// Serves connections from `acceptor` until `stop` completes. Until the node is ready, they are
/// closed at once, and clients try another broker.
pub async fn serve(
    state: Arc<ServerState>,
    mut acceptor: Acceptor,
    stop: impl Future<Output = ()>,
) {
    let (mut tasks, mut is_open) = (JoinSet::new(), state.is_open.subscribe());
    let served = async {
        let node = loop {
            match state.node() {
                Some(node) => break Arc::clone(node),
                None => tokio::select! {
                    _ = is_open.wait_for(|open| *open) => {}
                    accepted = acceptor.accept() => drop(accepted),
                },
            }
        };
        let brokers = Arc::new(Brokers::new(node, &state.membership().kafka_addr));
        brokers.refresh().await;
        let coordinator = Arc::new(Coordinator::new(Arc::clone(&brokers)));
        tasks.spawn(keep_up(Arc::clone(&coordinator)));
        tasks.spawn(transactions::expire(brokers));
        while let Some(conn) = acceptor.accept().await {
            while tasks.try_join_next().is_some() {}
            tasks.spawn(connection::serve(conn, Arc::clone(&coordinator)));
        }
    };
    tokio::select! {
        () = served => {}
        () = stop => {}
    }
}

async fn keep_up(coordinator: Arc<Coordinator>) {
    loop {
        tokio::time::sleep(UPKEEP_INTERVAL).await;
        coordinator.brokers.refresh().await;
        coordinator.sweep();
    }
}
