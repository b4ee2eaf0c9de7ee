//! Reads a [compacted](alluvium_core::meta::cleanup) topic for a view, whose copies must all get
//! the same records. A query takes what its replica has at the moment.

use alluvium_core::ids::{StreamId, ViewId};
use alluvium_core::stream::Stream;
use alluvium_sql::error::SqlError;

use super::Context;
use crate::distributed::pull::Order;
use crate::host::PartitionPin;
use crate::scan::snapshot::ReadSnapshot;

impl Context {
    /// Returns the events of `pins` as they are at the catalog's point of compaction.
    pub(crate) async fn compacted_snapshot(
        &self,
        stream: &Stream,
        pins: &[PartitionPin],
    ) -> Result<ReadSnapshot, SqlError> {
        let holds = self.host.view_holds().unwrap_or_default();
        let is_affected = |pin: &PartitionPin| {
            pin.start < holds.cleanup(stream.id, pin.partition).point.end.min(pin.end)
        };
        if !pins.iter().any(is_affected) {
            return Ok(ReadSnapshot::of(pins));
        }
        let mut pins = pins.to_vec();
        for pin in &mut pins {
            if pin.remote.is_none() && is_affected(pin) {
                self.host.await_compaction(stream, pin.partition).await?;
                *pin = self.host.pin_range(stream, pin.partition, pin.start, pin.end).await?;
            }
        }
        let mut snapshot = ReadSnapshot::of(&pins);
        snapshot.remote.iter_mut().for_each(|range| range.order = Order::Sequential);
        Ok(snapshot)
    }

    /// Returns true if a view may include records that compaction has removed from a stream.
    pub(crate) fn is_compacted_since(&self, stream: StreamId, view: ViewId) -> bool {
        self.host.view_holds().is_some_and(|holds| holds.is_compacted_since(stream, view))
    }
}
