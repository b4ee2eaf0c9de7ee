//! The methods of [`Store`] that take, receive and install snapshots. [`crate::snapshot`] describes
//! the steps.

use std::sync::Arc;

use alluvium_core::ids::GroupId;
use alluvium_core::replica::{Checkpoint, Writes};

use super::Store;
use crate::error::StoreError;
use crate::snapshot::{GroupSnapshot, SnapshotOffer, Staging, install, source};
use crate::staged::Staged;
use crate::{checkpoints, log_batch};

impl Store {
    /// Takes a snapshot for a replica that is behind the start of this node's log. Reads the
    /// checkpoint, but no segments.
    ///
    /// # Errors
    /// [`StoreError::NoCheckpoint`] if the group has no checkpoint yet, [`StoreError::Replaced`]
    /// while a snapshot is being installed on this node.
    pub fn snapshot(&self, group: GroupId) -> Result<GroupSnapshot, StoreError> {
        source::take_snapshot(&self.shared, &self.logs, group)
            .map_err(|error| error.of_group(group))
    }

    /// Starts or resumes receiving an offered snapshot. Segments that this node already has are
    /// reused. Blocks to verify them.
    ///
    /// # Errors
    /// [`StoreError::Staging`] if the offer is inconsistent or the group is already receiving a
    /// snapshot, [`StoreError::NoSpace`] if the files do not fit on the disk.
    pub fn stage(&self, group: GroupId, offer: SnapshotOffer) -> Result<Staging, StoreError> {
        Staging::begin(Arc::clone(&self.shared), &self.logs, group, offer)
    }

    /// Discards the staged snapshots of a group, when their checkpoints will not be installed.
    pub fn unstage(&self, group: GroupId) {
        self.shared.staged.forget(group);
    }

    /// Makes the checkpoint of a staged snapshot durable in advance. Otherwise the log writer does
    /// so during the install, which stalls all groups. Blocks.
    ///
    /// # Errors
    /// [`StoreError::Staging`] if the checkpoint belongs to another snapshot, or if the database
    /// cannot be written.
    pub fn prepare(&self, staged: &Staged, checkpoint: &Checkpoint) -> Result<(), StoreError> {
        let (group, position) = (staged.group(), staged.position());
        if checkpoint.position != position {
            let reason = format!("{:?} is not staged at {position:?}", checkpoint.position);
            return Err(StoreError::Staging { group, reason });
        }
        let digest = checkpoints::write(&self.shared, group, checkpoint)?;
        staged.set_prepared(digest);
        Ok(())
    }

    /// Installs a checkpoint and its staged segments for a group without a running replica. Blocks.
    pub(crate) fn install(
        &self,
        group: GroupId,
        checkpoint: &Checkpoint,
    ) -> Result<(), StoreError> {
        let (hard_state, install) = (None, Some(checkpoint.clone()));
        let entries = Vec::new();
        let writes = Writes { group, step: 0, install, hard_state, entries, must_sync: true };
        let shared = &self.shared;
        let _manifest = shared.manifest.lock();
        log_batch::write_direct(shared, &self.logs, &writes)?;
        install::written(shared, group, checkpoint.position);
        Ok(())
    }
}
