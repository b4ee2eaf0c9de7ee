//! Reads a view partition as it was at one moment, while it goes on being written.

use std::sync::Arc;

use rocksdb::{ReadOptions, Snapshot};

use super::ViewStates;
use crate::shared::Shared;
use crate::view_partition::ViewPartitionId;
use crate::write_buffer::Overlay;

/// Keeps a snapshot listed as open until RocksDB has released it.
pub(super) struct Registration {
    shared: Arc<Shared>,
    number: u64,
}

self_cell::self_cell!(
    pub(super) struct OwnedSnapshot {
        owner: Registration,
        #[covariant]
        dependent: Snapshot,
    }
);

/// The database and the buffered writes of one view partition, at one moment.
pub(super) struct ViewSnapshot {
    pub(super) id: ViewPartitionId,
    pub(super) overlay: Option<Arc<Overlay>>,
    stored: OwnedSnapshot,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.shared.views.snapshots.close(self.number);
    }
}

impl ViewStates {
    /// Returns a handle whose reads of one view partition's row and groups ignore later writes.
    #[must_use]
    pub fn snapshot(&self, id: ViewPartitionId) -> ViewStates {
        let open = || {
            let number = self.shared.views.snapshots.open(id);
            let registration = Registration { shared: Arc::clone(&self.shared), number };
            OwnedSnapshot::new(registration, |it| it.shared.databases.state_snapshot())
        };
        let take = || {
            let (overlay, stored) = self.with_overlay(id, open);
            Arc::new(ViewSnapshot { id, overlay, stored })
        };
        let snapshot = Some(self.snapshot.clone().unwrap_or_else(take));
        ViewStates { shared: Arc::clone(&self.shared), snapshot }
    }

    /// Returns the options for a read. They must not outlive this handle.
    pub(super) fn read_options(&self) -> ReadOptions {
        let mut options = ReadOptions::default();
        if let Some(snapshot) = &self.snapshot {
            options.set_snapshot(snapshot.stored.borrow_dependent());
        }
        options
    }
}
