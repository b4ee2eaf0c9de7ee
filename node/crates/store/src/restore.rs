//! A data directory that begins with a backup, before any node runs on it.
//!
//! Groups come one after the other: files are staged and compared as those of a snapshot are, then
//! the checkpoint is installed. A file in the directory says meanwhile that it is not whole: no
//! node starts on it, and the next restore begins anew there.

use std::path::{Path, PathBuf};

use alluvium_core::ids::GroupId;
use alluvium_core::replica::{Checkpoint, Members};

use crate::error::StoreError;
use crate::files;
use crate::identity::{self, Identity};
use crate::lock::DirectoryLock;
use crate::options::StoreOptions;
use crate::snapshot::{SnapshotOffer, Staging};
use crate::store::Store;

/// Says that the directory is not whole yet.
const MARK: &str = "restoring";

/// What an empty directory may hold: disks have the one, a lock that was released leaves the other.
const NOTHING: [&str; 2] = ["lost+found", "LOCK"];

/// See the module.
#[derive(Debug)]
pub struct Restoring {
    store: Store,
}

impl Restoring {
    /// Begins in a directory that is empty or not there. What a restore has left that did not end
    /// is removed first.
    ///
    /// # Errors
    /// [`StoreError::NotEmpty`] when something else is there, [`StoreError::InUse`] while another
    /// process has it.
    pub fn begin(dir: &Path, options: StoreOptions) -> Result<Restoring, StoreError> {
        std::fs::create_dir_all(dir).map_err(StoreError::io("create", dir))?;
        check_free(dir)?;
        {
            let _lock = DirectoryLock::acquire(dir)?;
            // Another restore may have ended here before the lock was free.
            check_free(dir)?;
            files::write_whole(dir, MARK, b"a restore of this directory has not ended\n")?;
            contents(dir)?.iter().try_for_each(|path| remove(path))?;
        }
        // Nobody reads yet: merging and checking are for the node that starts here.
        let options = StoreOptions { merge: false, verify_after_open: false, ..options };
        Ok(Restoring { store: Store::open(dir, options)? })
    }

    /// Begins to take a partition in: the files of its segments go into what comes back, which is
    /// finished before [`Restoring::take_in`].
    ///
    /// # Errors
    /// [`StoreError::Staging`] when the offer contradicts itself, [`StoreError::NoRoom`] when the
    /// files do not fit.
    pub fn stage(
        &self,
        group: GroupId,
        members: &Members,
        offer: SnapshotOffer,
    ) -> Result<Staging, StoreError> {
        self.store.create_group(group, members)?;
        self.store.stage(group, offer)
    }

    /// Takes a group in: a partition whose files are there, or the catalogue, which has none.
    /// Blocks.
    ///
    /// # Errors
    /// When something cannot be written.
    pub fn take_in(&self, group: GroupId, checkpoint: &Checkpoint) -> Result<(), StoreError> {
        self.store.create_group(group, &checkpoint.members)?;
        self.store.install(group, checkpoint)
    }

    /// Says who the directory is from now on: a node may start on it.
    ///
    /// # Errors
    /// When something cannot be written; then it is as if the restore had not ended.
    pub fn finish(self, identity: &Identity) -> Result<(), StoreError> {
        let dir = self.store.dir().to_path_buf();
        self.store.set_identity(identity)?;
        self.store.close()?;
        // Under the lock still: whoever has it next finds a directory that is whole.
        remove(&dir.join(MARK))?;
        files::sync_dir(&dir)
    }
}

/// Whether a restore may begin there.
fn check_free(dir: &Path) -> Result<(), StoreError> {
    if is_unfinished(dir) || contents(dir)?.is_empty() {
        return Ok(());
    }
    Err(StoreError::NotEmpty { dir: dir.to_path_buf() })
}

/// Whether a restore of the directory has begun and not ended.
pub(crate) fn is_unfinished(dir: &Path) -> bool {
    dir.join(MARK).exists()
}

/// What lies in the directory but for the mark.
pub(crate) fn contents(dir: &Path) -> Result<Vec<PathBuf>, StoreError> {
    let mut found = files::list(dir)?;
    found.retain(|path| {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        name != MARK && !NOTHING.contains(&name)
    });
    Ok(found)
}

/// Removes a file, or a folder with all that is in it.
pub(crate) fn remove(path: &Path) -> Result<(), StoreError> {
    let removed =
        if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) };
    removed.map_err(StoreError::io("remove", path))
}

/// The identity of a directory that is whole.
pub(crate) fn identity(dir: &Path) -> Result<Option<Identity>, StoreError> {
    if is_unfinished(dir) {
        return Err(StoreError::Unfinished { dir: dir.to_path_buf() });
    }
    identity::read(dir)
}
