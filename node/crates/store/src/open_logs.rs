//! The registry of a store's open partition logs.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use alluvium_core::ids::GroupId;
use parking_lot::Mutex;

use crate::partition_log::PartitionLog;

/// The open partition logs, by group. The registry does not keep a log open.
#[derive(Default)]
pub(crate) struct OpenLogs {
    logs: Mutex<BTreeMap<GroupId, Weak<PartitionLog>>>,
}

impl OpenLogs {
    /// Registers a log, replacing any earlier one of its group.
    pub(crate) fn insert(&self, log: &Arc<PartitionLog>) {
        self.logs.lock().insert(log.group(), Arc::downgrade(log));
    }

    /// Returns a group's log if it is open.
    pub(crate) fn get(&self, group: GroupId) -> Option<Arc<PartitionLog>> {
        self.logs.lock().get(&group).and_then(Weak::upgrade)
    }

    /// Unregisters a group's log, and returns it if it is open.
    pub(crate) fn remove(&self, group: GroupId) -> Option<Arc<PartitionLog>> {
        self.logs.lock().remove(&group).and_then(|log| log.upgrade())
    }

    pub(crate) fn all(&self) -> Vec<Arc<PartitionLog>> {
        self.logs.lock().values().filter_map(Weak::upgrade).collect()
    }

    /// Returns the open logs by descending tail size.
    pub(crate) fn by_tail_bytes(&self) -> Vec<Arc<PartitionLog>> {
        let mut logs = self.all();
        logs.sort_by_key(|log| Reverse(log.view().tail_bytes));
        logs
    }
}
