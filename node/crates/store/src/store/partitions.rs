//! Opens the partition logs of a [`Store`] and lists those that are open.

use std::sync::Arc;

use alluvium_core::ids::{GroupId, PartitionNumber};
use alluvium_core::stream::Stream;

use super::Store;
use crate::error::StoreError;
use crate::partition_log::PartitionLog;
use crate::segment::Segment;

impl PartitionLog {
    /// Opens a partition with the given segments (see [`Store::load`]) and an empty tail. The
    /// caller rebuilds the tail by replaying the log entries.
    ///
    /// # Errors
    /// If the group does not exist in the store.
    pub fn open(
        store: &Store,
        group: GroupId,
        stream: Arc<Stream>,
        number: PartitionNumber,

        segments: Vec<Arc<Segment>>,
    ) -> Result<Arc<PartitionLog>, StoreError> {
        let log = PartitionLog::new(&store.shared, group, stream, number, segments)?;
        let log = Arc::new(log);
        store.logs.insert(&log);
        store.segment_writer().schedule_maintenance(&log);
        Ok(log)
    }
}

impl Store {
    /// Returns the open partition logs that have a damaged segment.
    #[must_use]
    pub fn damaged_logs(&self) -> Vec<Arc<PartitionLog>> {
        let mut logs = self.logs.all();
        logs.retain(|log| log.damage().is_some());
        logs
    }

    /// Returns the open partition logs by descending tail size, which is the order in which to seal
    /// them under memory pressure.
    #[must_use]
    pub fn logs_by_tail_bytes(&self) -> Vec<Arc<PartitionLog>> {
        self.logs.by_tail_bytes()
    }
}
