//! Reads and appends the events of streams for the SQL engine.

use std::sync::Arc;

use alluvium_core::ids::{NodeId, Offset, PartitionNumber, StreamId, ViewId};
use alluvium_core::slice::Slice;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_core::time::Time;
use alluvium_formats::rows::BadRow;
use alluvium_formats::value::Value;
use alluvium_query::host::{
    Freshness, HostError, PartitionPin, RemotePartition, StreamHost, TailPin, Workers,
};
use alluvium_runtime::error::{AppendError, RETRY_AFTER, ReadError};
use alluvium_runtime::partition::PartitionHandle;
use arrow::record_batch::RecordBatch;
use async_trait::async_trait;
use futures::future::try_join_all;

use super::NodeHost;
use crate::maintenance::topic_compaction;
use crate::read::remote::{PeerWorkers, RemoteReplicas, holders};
use crate::read::together::{self, Source};
use crate::read::{MOVED_TRIES_MAX, MOVED_WAIT, read_error};
use crate::read::{cut, pin};

#[async_trait]
impl StreamHost for NodeHost {
    fn has_tier(&self) -> bool {
        self.tier.is_some()
    }

    async fn pin(
        &self,
        stream: &Stream,
        freshness: &Freshness,
    ) -> Result<Vec<PartitionPin>, HostError> {
        Ok(self.pin_within_gates(&[stream], freshness).await?.swap_remove(0))
    }

    async fn pin_together(
        &self,
        streams: &[Arc<Stream>],
        freshness: &Freshness,
    ) -> Result<Vec<Vec<PartitionPin>>, HostError> {
        let streams: Vec<&Stream> = streams.iter().map(Arc::as_ref).collect();
        self.pin_within_gates(&streams, freshness).await
    }

    fn local_cut(&self, stream: &Stream) -> Option<Frontier> {
        let served = self.streams.of(stream)?;
        if served.stream.definition.has_grown() || self.has_gate(stream) {
            return None;
        }
        cut::of_sole_voter(&served).filter(|_| !served.is_outgrown())
    }

    async fn pin_slices(
        &self,
        table: &Stream,
        slices: &[Slice],
        freshness: &Freshness,
    ) -> Result<Vec<PartitionPin>, HostError> {
        if freshness.is_exact(table.id) || !self.has_gate(table) {
            return Ok(self.pin_parts(&[table], slices, freshness).await?.swap_remove(0));
        }
        // A gate judges all partitions together.
        let mut pins = self.pin(table, freshness).await?;
        pins.retain(|pin| slices.iter().any(|slice| slice.reads(pin.partition)));
        Ok(pins)
    }

    fn slice_count(&self, table: StreamId) -> Option<u32> {
        self.cluster.known().table_placement.slice_count(ViewId::of_table(table))
    }

    async fn close_time(&self, streams: &[Arc<Stream>]) -> Result<Time, HostError> {
        let time = self.cluster.clock().physical();
        for stream in streams {
            let served = self.served(stream)?;
            let partitions = served.partitions.iter();
            let closings = Vec::from_iter(partitions.map(|it| it.end_at(time, Offset::ZERO)));
            try_join_all(closings).await.map_err(|error| read_error(&served, &error))?;
        }
        Ok(time)
    }

    async fn pin_closed(
        &self,
        streams: &[Arc<Stream>],
        time: Time,
    ) -> Result<Vec<Vec<PartitionPin>>, HostError> {
        let streams: Vec<&Stream> = streams.iter().map(Arc::as_ref).collect();
        self.close_through(&streams, time).await?;
        // A source's gate is not in the log, so it must not decide which rows an event meets.
        self.pin_at_cut(&streams, &Freshness::Linearizable).await
    }

    async fn pin_range(
        &self,
        stream: &Stream,
        partition: PartitionNumber,
        start: Offset,
        end: Offset,
    ) -> Result<PartitionPin, HostError> {
        let served = self.served(stream)?;
        pin::pin_range(&served, &pin::layout_of(&served, stream), partition, (start, end)).await
    }

    async fn pin_tail(
        &self,
        stream: &Stream,
        partition: PartitionNumber,
        start: Offset,
        end_min: Offset,
    ) -> Option<Vec<TailPin>> {
        let served = self.served(stream).ok()?;
        let handle = served.partitions.get(partition.0 as usize).filter(|it| it.is_here())?;
        let view = handle.read_soon(Some(end_min)).await.ok()??;
        if start < view.start.max(view.sealed_end) || view.end < end_min {
            return None;
        }
        let layout = pin::layout_of(&served, stream);
        let mut tail = Vec::new();
        for batch in view.tail.iter().rev().take_while(|batch| start < batch.end()) {
            let rows = batch.to_scan(&layout, partition).ok()?;
            tail.push(TailPin { first: batch.first, rows });
        }
        tail.reverse();
        Some(tail)
    }

    async fn await_compaction(
        &self,
        stream: &Stream,
        partition: PartitionNumber,
    ) -> Result<(), HostError> {
        let handle = self.partition(stream, partition)?;
        let Some(log) = handle.log() else { return Ok(()) };
        topic_compaction::wait(&self.cluster, log).await
    }

    fn holds(&self, stream: &Stream, partition: PartitionNumber) -> bool {
        self.partition(stream, partition).is_ok_and(|handle| handle.is_here())
    }

    fn other_replicas(&self, stream: &Stream, partition: PartitionNumber) -> Vec<NodeId> {
        let mut nodes = self.partition(stream, partition).map_or(Vec::new(), |it| holders(&it));
        let alive = self.cluster.alive();
        nodes.retain(|node| alive.contains(node));
        nodes
    }

    fn remote(
        &self,
        stream: &Stream,
        partition: PartitionNumber,
    ) -> Result<Arc<dyn RemotePartition>, HostError> {
        Ok(Arc::new(RemoteReplicas::new(self.partition(stream, partition)?)))
    }

    fn workers(&self) -> Arc<dyn Workers> {
        Arc::new(PeerWorkers::new(self.peers.clone()))
    }

    fn append_notice(&self, stream: &Stream, rows: &RecordBatch) -> Option<String> {
        alluvium_runtime::ingest::expired_notice(stream, rows, self.cluster.clock().physical())
    }

    async fn append(&self, stream: &Stream, rows: RecordBatch) -> Result<Frontier, HostError> {
        // `INSERT` has already been charged to the user's quota by `pace`.
        let ack = self.appends.append_inserted(stream, self.served(stream)?, rows).await;
        Ok(ack.map_err(append_error)?.frontier)
    }

    async fn append_row(
        &self,
        stream: &Stream,
        row: Vec<Value>,
    ) -> Result<(Frontier, Vec<String>), HostError> {
        let ack = self.appends.append_inserted_row(stream, self.served(stream)?, row).await;
        ack.map(|ack| (ack.frontier, ack.notices)).map_err(append_error)
    }

    async fn append_to(
        &self,
        table: &Stream,
        partition: PartitionNumber,
        events: RecordBatch,
    ) -> Result<Offset, HostError> {
        let ack = self.appends.append_placed((self.served(table)?, table), partition, events).await;
        let end = ack.map_err(append_error)?.frontier.0.get(&partition).copied();
        end.ok_or_else(|| append_error(AppendError::InDoubt))
    }

    async fn trim(
        &self,
        table: &Stream,
        partition: PartitionNumber,
        start: Offset,
        checked: ViewId,
    ) -> Result<(), HostError> {
        let (served, handle) = (self.served(table)?, self.partition(table, partition)?);
        handle.trim_here(start, checked).await.map_err(|error| read_error(&served, &error))
    }

    async fn append_dead_letters(&self, stream: &Stream, rows: &[BadRow]) -> Result<(), HostError> {
        self.appends.set_aside_inserted(&*self.served(stream)?, rows).await.map_err(append_error)
    }
}

impl NodeHost {
    pub(super) async fn pin_at_cut(
        &self,
        streams: &[&Stream],
        freshness: &Freshness,
    ) -> Result<Vec<Vec<PartitionPin>>, HostError> {
        self.pin_parts(streams, &[Slice::WHOLE], freshness).await
    }

    async fn pin_parts(
        &self,
        streams: &[&Stream],
        slices: &[Slice],
        freshness: &Freshness,
    ) -> Result<Vec<Vec<PartitionPin>>, HostError> {
        self.learn_partitions(freshness).await;
        let mut tries = 0;
        loop {
            let mut sources = Vec::with_capacity(streams.len());
            for stream in streams {
                let served = self.served(stream)?;
                sources.push(Source {
                    layout: pin::layout_of(&served, stream),
                    served,
                    slices: slices.to_vec(),
                });
            }
            match together::pin_together(&sources, freshness).await {
                // A partition moved during the attempt. Look up its new location and retry.
                Err(failed) if failed.is_transient && tries < MOVED_TRIES_MAX => tries += 1,
                pinned => return pinned.map_err(|failed| failed.error),
            }
            tokio::time::sleep(MOVED_WAIT).await;
        }
    }

    /// Brings the catalog up to date if a frontier has a partition that this node does not know.
    pub(super) async fn learn_partitions(&self, freshness: &Freshness) {
        let (Freshness::AtLeast(frontiers) | Freshness::AsOf(frontiers)) = freshness else {
            return;
        };
        let is_newer = frontiers.iter().any(|(id, frontier)| {
            self.streams
                .with_id(*id)
                .is_some_and(|served| served.stream.lacks_partition_of(frontier))
        });
        if is_newer && let Err(error) = Box::pin(self.meta.catch_up()).await {
            tracing::debug!(%error, "cannot bring the catalog up to date");
        }
    }

    /// Returns the handle of a local or remote partition.
    fn partition(
        &self,
        stream: &Stream,
        partition: PartitionNumber,
    ) -> Result<Arc<PartitionHandle>, HostError> {
        let served = self.served(stream)?;
        let handle = served.partitions.get(partition.0 as usize).cloned();
        handle.ok_or_else(|| read_error(&served, &ReadError::Moved { partition }))
    }
}

pub(super) fn append_error(error: AppendError) -> HostError {
    let reason = error.to_string();
    match error {
        AppendError::UnknownStream { name } => HostError::UnknownStream { name },
        AppendError::Invalid(_)
        | AppendError::Denied { .. }
        | AppendError::Fenced { .. }
        | AppendError::OutOfSequence { .. } => HostError::Invalid { reason },
        AppendError::Busy { .. } => HostError::Busy { reason, retry_after: RETRY_AFTER },
        AppendError::DiskFull => HostError::Full { reason },
        AppendError::OverQuota { retry_after } => HostError::Busy { reason, retry_after },
        // A statement has no producer sequence, so a retry could append its rows twice.
        AppendError::Lost | AppendError::InDoubt => HostError::InDoubt { reason },
        AppendError::Damaged { .. }
        | AppendError::Refused { .. }
        | AppendError::NoMajority { .. }
        | AppendError::Suspended { .. }
        | AppendError::NotOwner { .. }
        | AppendError::Split
        | AppendError::Stopping => HostError::Unavailable { reason },
    }
}
