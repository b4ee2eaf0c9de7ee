//! Chooses the nodes of a statement, and the node that reads each partition.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::{NodeId, PartitionNumber, StreamId, ViewId};
use alluvium_core::meta::access::caller::Caller;
use alluvium_dataflow::silence::{SilentPeers, unless_silent};
use futures::future::join_all;

use super::request::Request;
use super::scan::LocalNode;
use super::worker::Tasks;
use crate::host::Workers;

/// The time in which a node must confirm its version to take part in a statement.
const PROBE_WAIT: Duration = Duration::from_secs(1);

/// A partition that a statement reads, and the nodes that could read it.
#[derive(Clone, Debug)]
pub struct Readers {
    /// The stream of the partition.
    pub stream: StreamId,
    /// The number of the partition.
    pub partition: PartitionNumber,
    /// The number of events to read.
    pub events: u64,
    /// In order of preference, so the coordinator is first if it can read the partition.
    pub nodes: Vec<NodeId>,
}

/// The choice among the nodes that could read a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    /// The preferred node, which keeps traffic low and within the zone.
    Nearest,
    /// The node with the fewest events so far, which gives the statement the most memory and cores.
    LeastLoaded,
}

/// The nodes of a distributed statement.
#[derive(Debug)]
pub(crate) struct Routing {
    /// Task `i` of each stage runs on node `i`. The first is the coordinator.
    pub(super) nodes: Vec<NodeId>,
    readers: BTreeMap<(StreamId, PartitionNumber), NodeId>,
    pub(super) node: Arc<dyn LocalNode>,
    pub(super) workers: Arc<dyn Workers>,
    pub(super) tasks: Arc<Tasks>,
    pub(super) caller: Caller,
    /// True if the tasks report their metrics, for `EXPLAIN ANALYZE`.
    pub(super) is_analyzed: bool,
}

/// The node that coordinates a statement.
pub(crate) struct Coordinator {
    pub(crate) node: Arc<dyn LocalNode>,
    pub(crate) tasks: Arc<Tasks>,
    pub(crate) caller: Caller,
    pub(crate) is_analyzed: bool,
    pub(crate) silent: SilentPeers,
}

impl Coordinator {
    /// Assigns the partitions to nodes that respond and have this node's version. Returns `None` if
    /// that leaves no other node.
    pub(crate) async fn route(self, mut all: Vec<Readers>, choice: Choice) -> Option<Routing> {
        let Coordinator { node, tasks, caller, is_analyzed, silent } = self;
        let is_heard = |node: &NodeId| !silent.borrow().contains(node);
        for partition in all.iter_mut().filter(|it| it.nodes.iter().any(is_heard)) {
            partition.nodes.retain(is_heard);
        }
        let workers = node.workers();
        let (me, mut probed) = (workers.me(), BTreeSet::new());
        let readers = loop {
            let readers = assign(&all, choice);
            let new = readers.values().filter(|node| **node != me && probed.insert(**node));
            let probes = new.map(|node| async {
                (*node, responds(workers.as_ref(), silent.clone(), *node).await)
            });
            let outcomes = join_all(Vec::from_iter(probes)).await;
            if outcomes.iter().all(|(_, responds)| *responds) {
                break readers;
            }
            for partition in &mut all {
                partition.nodes.retain(|node| !outcomes.contains(&(*node, false)));
            }
        };
        let others = BTreeSet::from_iter(readers.values().copied().filter(|node| *node != me));
        let nodes = Vec::from_iter([me].into_iter().chain(others));
        (1 < nodes.len()).then_some(Routing {
            nodes,
            readers,
            node,
            workers,
            tasks,
            caller,
            is_analyzed,
        })
    }
}

/// Returns the id under which the rows of a table or view are routed. No stream has it.
pub(crate) fn source_of_rows(view: ViewId) -> StreamId {
    StreamId(1 << 63 | view.0)
}

async fn responds(workers: &dyn Workers, silent: SilentPeers, node: NodeId) -> bool {
    let probe = unless_silent(silent, node, workers.call(node, Request::Probe.encode()));
    matches!(tokio::time::timeout(PROBE_WAIT, probe).await, Ok(Ok(Ok(_))))
}

/// Returns the reader of each partition that has one.
pub fn assign(all: &[Readers], choice: Choice) -> BTreeMap<(StreamId, PartitionNumber), NodeId> {
    let mut loads: BTreeMap<NodeId, u64> = BTreeMap::new();
    let assigned = all.iter().filter_map(|Readers { stream, partition, events, nodes }| {
        let node = *match choice {
            Choice::Nearest => nodes.first(),
            Choice::LeastLoaded => nodes.iter().min_by_key(|node| loads.get(node)),
        }?;
        *loads.entry(node).or_default() += events;
        Some(((*stream, *partition), node))
    });
    assigned.collect()
}

impl Routing {
    /// Returns true if the scans of the stream are distributed.
    pub(crate) fn covers(&self, stream: StreamId) -> bool {
        self.readers.keys().any(|(read, _)| *read == stream)
    }

    /// Returns true if the scans of a table or view are distributed.
    pub(crate) fn covers_rows(&self, view: ViewId) -> bool {
        self.covers(source_of_rows(view))
    }

    /// Returns the task that reads a partition. The coordinator's pulls those without a reader.
    pub(super) fn task_of(&self, stream: StreamId, partition: PartitionNumber) -> usize {
        let reader = self.readers.get(&(stream, partition));
        self.nodes.iter().position(|node| Some(node) == reader).unwrap_or(0)
    }
}
