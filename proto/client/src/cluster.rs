//! What a node says about itself and its cluster, and what nodes are meant to do.

use std::time::Duration;

use alluvium_proto::v1;

use crate::{Client, ClientError};

/// What a node says about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeStatus {
    /// Of the program.
    pub version: String,
    /// The node's number in its cluster.
    pub node_id: u64,
    /// The cluster.
    pub cluster_id: String,
    /// The node's name.
    pub name: String,
    /// Where clients reach it.
    pub client_addr: String,
    /// Where nodes reach it.
    pub peer_addr: String,
    /// Where it answers health and metrics.
    pub http_addr: String,
    /// Since it started.
    pub uptime: Duration,
    /// By name.
    pub streams: Vec<StreamStatus>,
    /// Resident memory.
    pub memory_bytes: u64,
    /// What the data directory takes.
    pub disk_bytes: u64,
    /// What a person should look at.
    pub warnings: Vec<String>,
    /// Who is in the cluster.
    pub nodes: Vec<NodeInfo>,
    /// Partitions that the loss of one more node would stop.
    pub partitions_at_risk: u64,
}

/// A stream as its node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamStatus {
    /// Its name.
    pub name: String,
    /// How many partitions.
    pub partitions: u32,
    /// Events kept.
    pub event_count: u64,
    /// Files.
    pub segment_count: u64,
    /// What they take.
    pub segment_bytes: u64,
    /// Events not in files yet take this much memory.
    pub tail_bytes: u64,
}

/// A node as another one knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeInfo {
    /// Its number.
    pub node_id: u64,
    /// What people call it.
    pub name: String,
    /// `active`, `draining` or `leaving`.
    pub state: String,
    /// Whether it was heard of lately.
    pub alive: bool,
    /// Where clients reach it.
    pub client_addr: String,
    /// Where nodes reach it.
    pub peer_addr: String,
    /// Where it stands.
    pub locality: String,
    /// Partitions it holds.
    pub replicas: u64,
    /// Partitions it owns.
    pub owned: u64,
    /// Whether it leads the meta group.
    pub leads_meta: bool,
    /// Why it owns something still though it is draining, where nobody else can own that; else
    /// empty.
    pub keeps: String,
}

/// What a node can be told to become.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeChange {
    /// Own nothing, take nothing.
    Drain,
    /// Give everything away and leave.
    Decommission,
    /// Do everything again.
    Activate,
}

impl Client {
    /// What the node says about itself.
    ///
    /// # Errors
    /// When the caller may not know it, or the node cannot be reached.
    pub async fn status(&self) -> Result<NodeStatus, ClientError> {
        let response = self.admin().status(v1::StatusRequest {}).await;
        let said = response.map_err(|status| self.node.unanswered(&status))?.into_inner();
        Ok(NodeStatus {
            version: said.version,
            node_id: said.node_id,
            cluster_id: said.cluster_id,
            name: said.name,
            client_addr: said.client_addr,
            peer_addr: said.peer_addr,
            http_addr: said.http_addr,
            uptime: Duration::from_millis(said.uptime_ms),
            streams: said.streams.into_iter().map(stream_status_from_wire).collect(),
            memory_bytes: said.memory_bytes,
            disk_bytes: said.disk_bytes,
            warnings: said.warnings,
            nodes: said.nodes.into_iter().map(node_info_from_wire).collect(),
            partitions_at_risk: said.partitions_at_risk,
        })
    }

    /// The nodes of the cluster.
    ///
    /// # Errors
    /// When the caller may not know them, or the node cannot be reached.
    pub async fn nodes(&self) -> Result<Vec<NodeInfo>, ClientError> {
        let response = self.admin().list_nodes(v1::ListNodesRequest {}).await;
        let said = response.map_err(|status| self.node.unanswered(&status))?.into_inner();
        Ok(said.nodes.into_iter().map(node_info_from_wire).collect())
    }

    /// Changes what a node is meant to do; `None` when it is none any more.
    ///
    /// # Errors
    /// When there is no such node or it cannot become that, and when the caller may not say so.
    pub async fn change_node(
        &self,
        node: &str,
        change: NodeChange,
    ) -> Result<Option<NodeInfo>, ClientError> {
        let change = match change {
            NodeChange::Drain => v1::NodeChange::Drain,
            NodeChange::Decommission => v1::NodeChange::Decommission,
            NodeChange::Activate => v1::NodeChange::Activate,
        };
        let request = v1::ChangeNodeRequest { node: node.into(), change: change.into() };
        let response = self.admin().change_node(request).await;
        let said = response.map_err(|status| self.node.unanswered(&status))?.into_inner();
        Ok(said.node.map(node_info_from_wire))
    }
}

fn stream_status_from_wire(stream: v1::StreamStatus) -> StreamStatus {
    StreamStatus {
        name: stream.name,
        partitions: stream.partitions,
        event_count: stream.event_count,
        segment_count: stream.segment_count,
        segment_bytes: stream.segment_bytes,
        tail_bytes: stream.tail_bytes,
    }
}

fn node_info_from_wire(info: v1::NodeInfo) -> NodeInfo {
    NodeInfo {
        node_id: info.node_id,
        name: info.name,
        state: info.state,
        alive: info.alive,
        client_addr: info.client_addr,
        peer_addr: info.peer_addr,
        locality: info.locality,
        replicas: info.replicas,
        owned: info.owned,
        leads_meta: info.leads_meta,
        keeps: info.keeps,
    }
}
