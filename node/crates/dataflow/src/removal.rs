//! Removes a copy that statements may still be using.
//!
//! A node decides to remove a copy from the catalog of a moment ago. The table may have been
//! undropped since, or the copy may have moved back. A read that the removal interrupts therefore
//! goes on with the new copy that takes its place.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use alluvium_core::ids::ViewId;
use alluvium_sql::error::SqlError;

use crate::copies::{DataflowCopy, Dataflows, blocking};
use crate::plan::DataflowPlan;

/// The longest wait of a read for a removal, which itself waits for any audit of the copy.
const REMOVAL_WAIT_MAX: Duration = Duration::from_secs(10);

/// The copies that one attempt of a read advances.
pub(crate) struct InUse {
    dataflows: Arc<Dataflows>,
    copies: Vec<(ViewId, u32, Arc<DataflowCopy>)>,
}

impl InUse {
    /// Records the present copies of a view and of the views below it.
    pub(crate) fn new(dataflows: Arc<Dataflows>, view: ViewId, plan: &DataflowPlan) -> InUse {
        let below = plan.layers.below.iter().map(|of| (of.view.id, of.plan.shard));
        let all = below.chain([(view, plan.shard)]);
        let copies = all.map(|(view, shard)| (view, shard, dataflows.copy(view, shard))).collect();
        InUse { dataflows, copies }
    }

    /// Waits for any removal of these copies. Returns true if one of them has gone, so that another
    /// attempt can succeed. The caller must hold none of their locks.
    pub(crate) async fn was_removed(&self) -> bool {
        let mut was_removed = false;
        for (view, shard, copy) in &self.copies {
            drop(tokio::time::timeout(REMOVAL_WAIT_MAX, copy.removal.lock()).await);
            let present = self.dataflows.existing_shard(*view, *shard);
            was_removed |= present.is_none_or(|present| !Arc::ptr_eq(&present, copy));
        }
        was_removed
    }
}

impl Dataflows {
    /// Ends the steps of a copy that this node no longer needs, and deletes its state.
    ///
    /// # Errors
    /// Fails if the state cannot be deleted. The call can be retried.
    pub async fn remove(&self, view: ViewId, shard: u32) -> Result<(), SqlError> {
        let copy = self.copy(view, shard);
        let _removal = copy.removal.lock().await;
        if self.existing_shard(view, shard).is_none_or(|present| !Arc::ptr_eq(&present, &copy)) {
            return Ok(());
        }
        copy.stop.store(true, Ordering::Relaxed);
        for state in [&copy.state, &copy.scratch] {
            let mut state = Arc::clone(state).write_owned().await;
            blocking(move || state.clear_for_removal()).await??;
        }
        self.copies.lock().remove(&(view, shard));
        Ok(())
    }
}
