//! The part of the host interface that supplies the system tables.

use std::time::Duration;

use alluvium_core::ids::{Offset, PartitionNumber};
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::time::Time;
use alluvium_core::transaction::{Activity, Holder};
use alluvium_sql::error::SqlError;
use async_trait::async_trait;

use super::HostError;

/// The contents of the system tables, and cancellation of running queries.
#[async_trait]
pub trait SystemHost: Send + Sync {
    /// Counts a statement that a point plan has completed.
    fn count_point_statement(&self) {}

    /// Returns the rows of `system.partitions`.
    async fn partitions(&self) -> Result<Vec<PartitionRow>, HostError>;

    /// Returns the rows of `system.nodes`, without removed nodes. A standalone host has none.
    async fn nodes(&self) -> Result<Vec<NodeRow>, HostError> {
        Ok(Vec::new())
    }

    /// Returns the rows of `system.moves`: the partitions that have not reached their target
    /// placement. A standalone host has none.
    async fn moves(&self) -> Result<Vec<MoveRow>, HostError> {
        Ok(Vec::new())
    }

    /// Returns the rows of `system.producers`.
    async fn producers(&self) -> Result<Vec<ProducerRow>, HostError>;

    /// Returns the rows of `system.segments`.
    async fn segments(&self) -> Result<Vec<SegmentRow>, HostError>;

    /// Returns the rows of `system.views`.
    async fn view_rows(&self) -> Result<Vec<ViewRow>, HostError> {
        Ok(Vec::new())
    }

    /// Returns the rows of `system.queries`: the queries running in the cluster. A host without
    /// listeners has none.
    async fn queries(&self) -> Vec<QueryRow> {
        Vec::new()
    }

    /// Cancels a query on any node. If `of` is given, the query must belong to that caller.
    async fn kill_query(&self, id: &str, of: Option<&Caller>) -> Result<(), HostError> {
        let _ = of;
        Err(HostError::UnknownQuery { id: id.into() })
    }

    /// Returns the transactions that are open in the cluster.
    async fn transactions(&self) -> Vec<Activity> {
        Vec::new()
    }

    /// Rolls back a transaction on any node. Returns false if it is over or is committing.
    async fn kill_transaction(&self, _holder: Holder) -> Result<bool, SqlError> {
        Ok(false)
    }

    /// Returns `committed`, `aborted`, `in progress` or `unknown`.
    async fn transaction_status(&self, _id: &str) -> Result<&'static str, SqlError> {
        Ok("unknown")
    }

    /// Returns the rows of `system.quarantine`.
    async fn quarantine_rows(&self) -> Result<Vec<QuarantineRow>, HostError> {
        Ok(Vec::new())
    }
}

/// A row of `system.partitions`.
#[derive(Clone, Debug)]
pub struct PartitionRow {
    /// Stream name.
    pub stream: String,
    /// Partition number.
    pub partition: PartitionNumber,
    /// Raft group id.
    pub group: u64,
    /// The owner's node id.
    pub owner: u64,
    /// Raft term.
    pub term: u64,
    /// `serving`, `starting`, `on other nodes`, or `damaged: …`.
    pub state: String,
    /// The ids of the nodes that hold a replica.
    pub replicas: Vec<u64>,
    /// Number of log entries that the slowest replica lacks. Only the owner knows it.
    pub lag: Option<u64>,
    /// First retained offset.
    pub start: Offset,
    /// Offset after the last event.
    pub end: Offset,
    /// Offset after the last sealed event.
    pub sealed_end: Offset,
    /// Size of the unsealed events.
    pub tail_bytes: u64,
    /// Number of segments.
    pub segment_count: u64,
    /// Total size of the segments.
    pub segment_bytes: u64,
    /// The ids of the nodes whose replica is damaged.
    pub damaged: Vec<u64>,
}

/// A row of `system.nodes`.
#[derive(Clone, Debug)]
pub struct NodeRow {
    /// Node id.
    pub node: u64,
    /// Node name.
    pub name: String,
    /// `active`, `draining` or `leaving`.
    pub state: String,
    /// True if the node has been heard from recently.
    pub alive: bool,
    /// The gRPC address for clients.
    pub client: String,
    /// The address for other nodes.
    pub peer: String,
    /// The HTTP address, which serves health checks.
    pub http: String,
    /// The PostgreSQL protocol address.
    pub pg: String,
    /// The locality, such as `region=eu,zone=a`.
    pub locality: String,
    /// Number of replicas on the node.
    pub replicas: u64,
    /// Number of partitions that the node owns.
    pub owned: u64,
    /// True if the node leads the meta group.
    pub leads_meta: bool,
    /// The version of the cluster, which is the same in every row.
    pub cluster_version: u32,
    /// The newest cluster version that the node's release supports and its configuration allows.
    pub max_cluster_version: u32,
}

/// A row of `system.moves`.
#[derive(Clone, Debug)]
pub struct MoveRow {
    /// Stream name; empty for the meta group.
    pub stream: String,
    /// Partition number.
    pub partition: PartitionNumber,
    /// Raft group id.
    pub group: u64,
    /// The nodes that currently hold a replica.
    pub replicas: Vec<u64>,
    /// The target replica set.
    pub wanted: Vec<u64>,
    /// The target owner.
    pub owner_wanted: u64,
}

/// A row of `system.queries`.
#[derive(Clone, Debug)]
pub struct QueryRow {
    /// The id to pass to `KILL QUERY`.
    pub id: String,
    /// The client protocol: `grpc`, `flight`, `postgres` or `http`.
    pub protocol: String,
    /// The caller that issued the query.
    pub caller: Caller,
    /// The client's address, if known.
    pub client: Option<String>,
    /// `planning`, `answering` or `stopping`.
    pub state: String,
    /// Start time.
    pub started_at: Time,
    /// Time since the start.
    pub elapsed: Duration,
    /// Number of rows produced so far.
    pub rows: u64,
    /// The statement text, possibly truncated.
    pub statement: String,
}

/// A row of `system.producers`: one producer in one partition.
#[derive(Clone, Debug)]
pub struct ProducerRow {
    /// Producer name.
    pub producer: String,
    /// Producer id.
    pub producer_id: u64,
    /// Stream name.
    pub stream: String,
    /// Partition.
    pub partition: PartitionNumber,
    /// Epoch.
    pub epoch: u32,
    /// Last sequence applied.
    pub last_sequence: u64,
    /// The source position that the producer sent with that sequence.
    pub position: u64,
    /// Time of the last append.
    pub last_appended_at: Time,
}

/// A row of `system.segments`.
#[derive(Clone, Debug)]
pub struct SegmentRow {
    /// Stream name.
    pub stream: String,
    /// Partition.
    pub partition: PartitionNumber,
    /// Segment id.
    pub segment: u64,
    /// First offset.
    pub first: Offset,
    /// Offset after the last event.
    pub end: Offset,
    /// The number of rows in the file.
    pub event_count: u64,
    /// File size.
    pub file_bytes: u64,
    /// Merge level, 0 for a newly sealed segment.
    pub level: u32,
    /// The key and the size of the file in tiered storage, if only that has the events.
    pub tiered: Option<(String, u64)>,
    /// Earliest event time, if the stream has an event time.
    pub event_time_min: Option<Time>,
    /// Latest event time, if the stream has an event time.
    pub event_time_max: Option<Time>,
    /// Time at which the file was written.
    pub created_at: Time,
    /// File name.
    pub file: String,
}

/// A row of `system.views`: one view in one partition. A view that folds no stream has a single
/// row, for partition 0.
#[derive(Clone, Debug)]
pub struct ViewRow {
    /// View name.
    pub view: String,
    /// The source stream, if the view folds one.
    pub stream: Option<String>,
    /// Partition.
    pub partition: PartitionNumber,
    /// `serving`, `building`, or `parked: …`.
    pub state: String,
    /// The offset after the last folded event.
    pub next_offset: Offset,
    /// Number of events in the partition that are not folded yet.
    pub lag_events: u64,
    /// Age of the oldest event that is not folded yet.
    pub lag: Duration,
    /// Number of groups.
    pub groups: u64,
    /// Size of the groups.
    pub state_bytes: u64,
    /// Number of events folded into groups.
    pub folded: u64,
    /// Number of events excluded by the `WHERE` clause.
    pub filtered: u64,
    /// Number of events whose window had already expired.
    pub expired: u64,
    /// Number of quarantined events.
    pub quarantined: u64,
    /// The event time before which no more events are expected.
    pub watermark: Option<Time>,
    /// The stream and the partition with the lowest watermark of the view.
    pub held_by: Option<(String, PartitionNumber)>,
    /// The most recent error.
    pub last_error: Option<String>,
    /// The id of this generation of the view.
    pub id: u64,
    /// The zone in which the view's query is evaluated.
    pub time_zone: String,
    /// True if the view keeps the original dialect, whose results may differ from PostgreSQL's.
    pub is_outdated: bool,
    /// True if an `ALTER` of an older release may have bound the view to another column.
    pub is_suspect: bool,
}

/// A row of `system.quarantine`: an event that a view could not fold.
#[derive(Clone, Debug)]
pub struct QuarantineRow {
    /// View name.
    pub view: String,
    /// The source stream.
    pub stream: String,
    /// Partition.
    pub partition: PartitionNumber,
    /// The event's offset.
    pub offset: Offset,
    /// The error that evaluating the event caused.
    pub reason: String,
    /// The columns of the event that the view reads, as JSON.
    pub event: String,
}
