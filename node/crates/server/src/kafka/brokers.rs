//! The nodes that serve Kafka's protocol, as this node last found them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::{GroupId, NodeId};
use alluvium_proto::peer::v1::HelloRequest;
use alluvium_runtime::peer::{Route, with_deadline_of};
use alluvium_service::node::Node;
use arc_swap::ArcSwap;
use kafka_protocol::messages::BrokerId;
use kafka_protocol::protocol::StrBytes;

/// The time within which a node must respond to count as a broker.
const HELLO_TIMEOUT: Duration = Duration::from_secs(2);

/// The host and port at which clients reach a broker.
pub(super) type Address = (StrBytes, i32);

/// This node, and its knowledge of the other brokers.
pub(super) struct Brokers {
    pub node: Arc<Node>,
    own: Option<Address>,
    known: ArcSwap<BTreeMap<NodeId, Address>>,
}

pub(super) fn broker_id(node: NodeId) -> BrokerId {
    BrokerId(i32::try_from(node.0).unwrap_or(i32::MAX))
}

fn address(text: &str) -> Option<Address> {
    let (host, port) = text.rsplit_once(':')?;
    Some((host.trim_matches(['[', ']']).to_owned().into(), port.parse().ok()?))
}

impl Brokers {
    pub fn new(node: Arc<Node>, advertised: &str) -> Brokers {
        Brokers { node, own: address(advertised), known: ArcSwap::default() }
    }

    /// Asks the other live nodes for the addresses of their listeners.
    pub async fn refresh(&self) {
        let (cluster, alive) = (&self.node.cluster, self.node.cluster.alive());
        let others = cluster.others().into_iter().filter(|node| alive.contains(node));
        let found = futures::future::join_all(others.map(|node| self.ask(node))).await;
        let own = self.own.clone().map(|address| (cluster.me(), address));
        self.known.store(Arc::new(found.into_iter().flatten().chain(own).collect()));
    }

    async fn ask(&self, node: NodeId) -> Option<(NodeId, Address)> {
        let mut client = self.node.peers.client(node, Route::Calls).ok()?;
        let hello = client.hello(HelloRequest::default());
        let hello = with_deadline_of(HELLO_TIMEOUT, node, hello).await.ok()?;
        let is_it = hello.node_id == node.0 && hello.cluster_id == self.node.cluster.id();
        Some((node, address(&hello.kafka_addr).filter(|_| is_it)?))
    }

    /// Returns the brokers, including this node.
    pub fn all(&self) -> Arc<BTreeMap<NodeId, Address>> {
        self.known.load_full()
    }

    /// Returns the broker that is nearest to a partition: its owner, a replica, or the first. There
    /// is none while this node is cut off from its cluster.
    pub fn leader(&self, brokers: &BTreeMap<NodeId, Address>, group: GroupId) -> Option<NodeId> {
        self.node.availability().ok()?;
        let (owner, replicas) = (self.node.cluster.owner(group), self.replicas(group));
        let mut nodes = owner.into_iter().chain(replicas).chain(brokers.keys().copied());
        nodes.find(|node| brokers.contains_key(node))
    }

    pub fn replicas(&self, group: GroupId) -> Vec<NodeId> {
        let known = self.node.cluster.known();
        known.placements.get(&group).into_iter().flat_map(|it| it.replicas.clone()).collect()
    }
}
