//! Pins of the in-memory host, and its simulation of remote partitions.

use std::sync::Arc;

use alluvium_core::ids::{NodeId, Offset, PartitionNumber};
use alluvium_core::stream::{Frontier, Stream};
use alluvium_formats::columns;
use alluvium_formats::layout::Layout;
use alluvium_sql::error::SqlError;
use async_trait::async_trait;
use bytes::Bytes;

use super::{MemHost, Partition, index, of};
use crate::distributed::FragmentInput;
use crate::engine::Engine;
use crate::host::{
    FragmentOutput, Freshness, HostError, PartitionPin, RemotePartition, TailPin, Workers,
};

/// A simulated remote node with the same events.
#[derive(Debug)]
struct RemoteNode {
    engine: Engine,
    stream: Arc<Stream>,
    partition: PartitionNumber,
}

#[async_trait]
impl RemotePartition for RemoteNode {
    fn location(&self) -> String {
        "another node".into()
    }

    async fn execute_fragment(
        &self,
        fragment: Bytes,
        start: Offset,
        end: Offset,
    ) -> Result<FragmentOutput, SqlError> {
        let (stream, partition) = (Arc::clone(&self.stream), self.partition);
        let over = FragmentInput { stream, partition, start, end };
        self.engine.execute_fragment(&fragment, over).await
    }
}

/// Returns the node of a remote partition. One engine plays both such nodes.
pub(super) fn holder(partition: PartitionNumber) -> NodeId {
    NodeId(2 + u64::from(partition.0 / 2 % 2))
}

/// The engines of a simulated cluster.
#[derive(Clone, Debug)]
pub(super) struct Nodes {
    coordinator: Engine,
    other: Engine,
}

#[async_trait]
impl Workers for Option<Nodes> {
    fn me(&self) -> NodeId {
        NodeId(1)
    }

    async fn call(&self, node: NodeId, request: Bytes) -> Result<FragmentOutput, SqlError> {
        let unknown = || SqlError::unavailable(format!("{node} is not known"));
        let Nodes { coordinator, other } = self.as_ref().ok_or_else(unknown)?;
        if node == self.me() { coordinator } else { other }.serve_task(&request).await
    }
}

impl MemHost {
    /// Makes the even-numbered partitions remote for `coordinator`. `other` plays their nodes. Both
    /// must use this host.
    pub fn simulate_remote_node(&self, coordinator: Engine, other: Engine) {
        self.nodes.get_or_init(|| Nodes { coordinator, other });
    }

    /// Lets the reads of a stream that accept any frontier end at this one, as on a node that lags.
    /// A partition that it omits does not lag.
    pub fn lag_at(&self, name: &str, frontier: &Frontier) -> Result<(), HostError> {
        let mut streams = self.lock();
        let kept = of(&mut streams, name)?;
        for (number, partition) in (0..).map(PartitionNumber).zip(&mut kept.partitions) {
            partition.lagging_end = frontier.0.get(&number).copied();
        }
        Ok(())
    }

    pub(super) fn remote_node(
        &self,
        stream: &Stream,
        partition: PartitionNumber,
    ) -> Option<Arc<dyn RemotePartition>> {
        let engine = self.nodes.get().filter(|_| partition.0.is_multiple_of(2))?.other.clone();
        Some(Arc::new(RemoteNode { engine, stream: Arc::new(stream.clone()), partition }))
    }

    pub(super) fn pin_all(
        &self,
        stream: &Stream,
        freshness: &Freshness,
    ) -> Result<Vec<PartitionPin>, HostError> {
        let requested = requested(freshness, stream);
        let is_exact = matches!(freshness, Freshness::AsOf(_));
        let mut streams = self.lock();
        let kept = of(&mut streams, &stream.definition.name)?;
        let layout = Layout::new(&stream.definition.schema);
        let mut pins = Vec::new();
        for (number, partition) in (0..).map(PartitionNumber).zip(&kept.partitions) {
            let accepts_any = matches!(freshness, Freshness::AtLeast(list) if list.is_empty());
            let mut end = partition.lagging_end.filter(|_| accepts_any).unwrap_or(partition.end);
            if let Some(&wanted) = requested.as_ref().and_then(|frontier| frontier.0.get(&number)) {
                if partition.end < wanted || wanted < partition.start {
                    return Err(HostError::OutOfRange {
                        reason: format!(
                            "offset {wanted} of partition {number} is outside {}..{}",
                            partition.start, partition.end
                        ),
                    });
                }
                if is_exact {
                    end = wanted;
                }
            }
            pins.push(match self.remote_node(stream, number) {
                remote @ Some(_) => PartitionPin {
                    partition: number,
                    start: partition.start,
                    end,
                    segments: Vec::new(),
                    tail: Vec::new(),
                    remote,
                },
                None => pin(partition, number, end, &layout),
            });
        }
        Ok(pins)
    }

    pub(super) fn pin_one(
        &self,
        stream: &Stream,
        number: PartitionNumber,
        start: Offset,
        end: Offset,
    ) -> Result<PartitionPin, HostError> {
        let mut streams = self.lock();
        let kept = of(&mut streams, &stream.definition.name)?;
        let layout = Layout::new(&stream.definition.schema);
        let partition = &kept.partitions[index(number)];
        Ok(PartitionPin { start, ..pin(partition, number, end, &layout) })
    }
}

fn pin(
    partition: &Partition,
    number: PartitionNumber,
    end: Offset,
    layout: &Layout,
) -> PartitionPin {
    let tail = partition.tail.iter().map(|(first, appended_at, rows)| {
        let batch = columns::with_hidden(rows, *first, *appended_at);
        TailPin {
            first: *first,
            rows: layout.to_scan(&batch, number).expect("no event is newer than its stream"),
        }
    });
    PartitionPin {
        partition: number,
        start: partition.start,
        end,
        segments: partition.segments.clone(),
        tail: tail.collect(),
        remote: None,
    }
}

fn requested(freshness: &Freshness, stream: &Stream) -> Option<Frontier> {
    let list = match freshness {
        Freshness::Linearizable | Freshness::MaxStaleness(_) => return None,
        Freshness::AtLeast(list) | Freshness::AsOf(list) => list,
    };
    list.iter().find(|(id, _)| *id == stream.id).map(|(_, frontier)| frontier.clone())
}
