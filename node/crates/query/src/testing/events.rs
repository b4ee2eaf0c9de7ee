//! Reads and appends of [`MemHost`].

use std::sync::Arc;

use alluvium_core::ids::{NodeId, Offset, PartitionNumber, ViewId};
use alluvium_core::stream::{Frontier, Stream};
use alluvium_core::time::Time;
use alluvium_formats::layout::Layout;
use arrow::array::RecordBatch;
use async_trait::async_trait;

use super::pins::holder;
use super::{MemHost, index, of};
use crate::host::{
    Freshness, HostError, PartitionPin, RemotePartition, StreamHost, TailPin, Workers,
};

#[async_trait]
impl StreamHost for MemHost {
    async fn close_time(&self, _: &[Arc<Stream>]) -> Result<Time, HostError> {
        Ok(Time(self.streams.lock().now))
    }

    async fn pin(
        &self,
        stream: &Stream,
        freshness: &Freshness,
    ) -> Result<Vec<PartitionPin>, HostError> {
        self.pin_all(stream, freshness)
    }

    /// Each append has a later time than all before it, so every time of an event is closed.
    async fn pin_closed(
        &self,
        streams: &[Arc<Stream>],
        _time: Time,
    ) -> Result<Vec<Vec<PartitionPin>>, HostError> {
        self.pin_together(streams, &Freshness::Linearizable).await
    }

    async fn pin_range(
        &self,
        stream: &Stream,
        partition: PartitionNumber,
        start: Offset,
        end: Offset,
    ) -> Result<PartitionPin, HostError> {
        self.pin_one(stream, partition, start, end)
    }

    async fn pin_tail(
        &self,
        stream: &Stream,
        partition: PartitionNumber,
        start: Offset,
        end_min: Offset,
    ) -> Option<Vec<TailPin>> {
        let pins = self.pin_all(stream, &Freshness::Linearizable).ok()?;
        let pin = pins.into_iter().nth(index(partition))?;
        let sealed_end = pin.tail.first().map_or(pin.end, |batch| batch.first);
        let has_all = pin.start.max(sealed_end) <= start && end_min <= pin.end;
        (has_all && pin.remote.is_none()).then_some(pin.tail)
    }

    fn holds(&self, stream: &Stream, partition: PartitionNumber) -> bool {
        self.remote_node(stream, partition).is_none()
    }

    fn other_replicas(&self, stream: &Stream, partition: PartitionNumber) -> Vec<NodeId> {
        Vec::from_iter(self.remote_node(stream, partition).map(|_| holder(partition)))
    }

    fn remote(
        &self,
        stream: &Stream,
        partition: PartitionNumber,
    ) -> Result<Arc<dyn RemotePartition>, HostError> {
        let reason = format!("partition {partition} has no other replica");
        self.remote_node(stream, partition).ok_or(HostError::Unavailable { reason })
    }

    fn workers(&self) -> Arc<dyn Workers> {
        Arc::new(self.nodes.get().cloned())
    }

    async fn append(&self, stream: &Stream, rows: RecordBatch) -> Result<Frontier, HostError> {
        self.append_rows(&stream.definition.name, &rows)
    }

    async fn append_to(
        &self,
        table: &Stream,
        partition: PartitionNumber,
        events: RecordBatch,
    ) -> Result<Offset, HostError> {
        // A real append takes time, in which concurrent statements read and write.
        tokio::task::yield_now().await;
        let mut streams = self.lock();
        streams.now += 1_000_000;
        let (now, events) =
            (Time(streams.now), Layout::new(&table.definition.schema).to_stored(events));
        Ok(of(&mut streams, &table.definition.name)?.partitions[index(partition)]
            .append(now, events))
    }

    async fn trim(
        &self,
        table: &Stream,
        partition: PartitionNumber,
        start: Offset,
        _checked: ViewId,
    ) -> Result<(), HostError> {
        of(&mut self.lock(), &table.definition.name)?.partitions[index(partition)].retain(start);
        Ok(())
    }
}
