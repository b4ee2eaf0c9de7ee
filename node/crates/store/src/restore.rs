//! Builds a data directory from a backup, before any node runs on it.
//!
//! Groups are restored one at a time: their files are staged and verified like those of a snapshot,
//! then the checkpoint is installed. Until the restore finishes, a marker file prevents a node from
//! starting on the directory and lets another restore start over.

mod events;
mod view_file;

use std::path::Path;

use alluvium_core::ids::GroupId;
use alluvium_core::replica::{Checkpoint, Members};

use crate::directory::{self, RESTORE_MARKER};
use crate::error::StoreError;
use crate::files;
use crate::identity::Identity;
use crate::lock::DirectoryLock;
use crate::options::StoreOptions;
use crate::snapshot::{SnapshotOffer, Staging};
use crate::store::Store;
use crate::view_partition::ViewPartitionId;
use crate::views::ViewImport;

/// A restore in progress.
#[derive(Debug)]
pub struct Restoring {
    store: Store,
}

impl Restoring {
    /// Starts a restore into an empty or missing directory, first deleting the remains of an
    /// unfinished restore.
    ///
    /// # Errors
    /// [`StoreError::NotEmpty`] if the directory contains anything else, [`StoreError::InUse`] if
    /// another process has locked it.
    pub fn begin(dir: &Path, options: StoreOptions) -> Result<Restoring, StoreError> {
        std::fs::create_dir_all(dir).map_err(StoreError::io("create", dir))?;
        check_free(dir)?;
        {
            let _lock = DirectoryLock::acquire(dir)?;
            // Another restore may have finished before this one acquired the lock.
            check_free(dir)?;
            files::write_atomic(
                dir,
                RESTORE_MARKER,
                b"a restore of this directory has not ended\n",
            )?;
            directory::contents(dir)?.iter().try_for_each(|path| directory::remove(path))?;
        }
        // Leave merging and verification to the node that will start here.
        let options = StoreOptions { merge: false, verify_after_open: false, ..options };
        Ok(Restoring { store: Store::open(dir, options)? })
    }

    /// Starts restoring a partition. The caller writes the segment files to the returned
    /// [`Staging`] and finishes it before calling [`Restoring::install`].
    ///
    /// # Errors
    /// [`StoreError::Staging`] if the offer is inconsistent, [`StoreError::NoSpace`] if the files
    /// do not fit on the disk.
    pub fn stage(
        &self,
        group: GroupId,
        members: &Members,
        offer: SnapshotOffer,
    ) -> Result<Staging, StoreError> {
        self.store.create_group(group, members)?;
        self.store.stage(group, offer)
    }

    /// Installs the checkpoint of a group: either a partition whose files are staged, or the meta
    /// group, which has no files. Blocks.
    ///
    /// # Errors
    /// If a write fails.
    pub fn install(&self, group: GroupId, checkpoint: &Checkpoint) -> Result<(), StoreError> {
        self.store.create_group(group, &checkpoint.members)?;
        self.store.install(group, checkpoint)
    }

    /// Starts restoring the state of a view partition.
    ///
    /// # Errors
    /// If a write fails.
    pub fn import_view(&self, id: ViewPartitionId) -> Result<ViewImport, StoreError> {
        self.store.views().import(id)
    }

    /// Writes the identity and completes the restore, after which a node can start on the
    /// directory.
    ///
    /// # Errors
    /// If a write fails. The restore then counts as unfinished.
    pub fn finish(self, identity: &Identity) -> Result<(), StoreError> {
        let dir = self.store.dir().to_path_buf();
        self.store.set_identity(identity)?;
        self.store.close()?;
        // The directory is still locked, so the next lock holder finds a complete restore.
        directory::remove(&dir.join(RESTORE_MARKER))?;
        files::sync_dir(&dir)
    }
}

/// Fails unless the directory is empty or holds an unfinished restore.
fn check_free(dir: &Path) -> Result<(), StoreError> {
    if directory::is_restoring(dir) || directory::contents(dir)?.is_empty() {
        return Ok(());
    }
    Err(StoreError::NotEmpty { dir: dir.to_path_buf() })
}
