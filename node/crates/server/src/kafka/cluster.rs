//! DescribeCluster and DescribeLogDirs.

use std::collections::BTreeMap;

use alluvium_query::host::Freshness;
use arrow::array::AsArray as _;
use arrow::datatypes::Int64Type;
use kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use kafka_protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use kafka_protocol::messages::{
    DescribeClusterRequest, DescribeClusterResponse, DescribeLogDirsRequest,
    DescribeLogDirsResponse,
};

use super::brokers::broker_id;
use super::refusal::{Result, code};
use super::topics::Topics;

/// The name of a broker's one log directory. Clients are not told the node's paths.
const LOG_DIR: &str = "/data";

pub(super) fn describe(topics: &Topics, _: &DescribeClusterRequest) -> DescribeClusterResponse {
    let all = topics.brokers.all();
    let brokers = all.iter().map(|(node, (host, port))| {
        let broker = DescribeClusterBroker::default().with_broker_id(broker_id(*node));
        broker.with_host(host.clone()).with_port(*port)
    });
    DescribeClusterResponse::default()
        .with_brokers(brokers.collect())
        .with_cluster_id(topics.node().cluster.id().into())
        .with_controller_id(broker_id(topics.node().cluster.me()))
}

/// Returns the sizes of the partitions that have a replica on this node.
pub(super) async fn log_dirs(
    topics: &Topics,
    request: DescribeLogDirsRequest,
) -> DescribeLogDirsResponse {
    let sizes = partition_sizes(topics).await;
    let asked = request.topics.map(|asked| {
        BTreeMap::from_iter(asked.into_iter().map(|topic| (topic.topic, topic.partitions)))
    });
    let mut described = Vec::new();
    for (name, served) in topics.listed() {
        let partitions = served.stream.partitions().filter_map(|(number, group)| {
            let index = number.0.cast_signed();
            let is_asked = match &asked {
                Some(asked) => asked.get(&name)?.contains(&index),
                None => true,
            };
            let is_here = topics.brokers.replicas(group).contains(&topics.node().cluster.me());
            let size = *sizes.as_ref().ok()?.get(&group.0.cast_signed())?;
            let partition = DescribeLogDirsPartition::default().with_partition_index(index);
            (is_asked && is_here).then(|| partition.with_partition_size(size))
        });
        let topic = DescribeLogDirsTopic::default().with_partitions(partitions.collect());
        if !topic.partitions.is_empty() {
            described.push(topic.with_name(name));
        }
    }
    let result = DescribeLogDirsResult::default().with_error_code(code(&sizes));
    let result = result.with_log_dir(LOG_DIR.into()).with_topics(described);
    DescribeLogDirsResponse::default().with_results(vec![result])
}

/// Returns the bytes of each partition that the client may see, by the id of its group.
async fn partition_sizes(topics: &Topics) -> Result<BTreeMap<i64, i64>> {
    let sql = "SELECT group_id, segment_bytes + tail_bytes FROM system.partitions";
    let engine = topics.node().statements.engine(&topics.by.caller);
    let mut sizes = BTreeMap::new();
    for rows in engine.run(sql, Freshness::Linearizable).await?.collect().await? {
        let column =
            |index| rows.column(index).as_primitive::<Int64Type>().values().iter().copied();
        sizes.extend(column(0).zip(column(1)));
    }
    Ok(sizes)
}
