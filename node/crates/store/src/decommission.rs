//! Wipes the data directory of a node that was removed from its cluster.
//!
//! A node is removed only after it holds no replicas, so the next process may start from an empty
//! directory. The removed node still has its databases open, so it only writes a marker file, and
//! the next startup deletes the contents.

use std::path::Path;

use crate::directory;
use crate::error::StoreError;
use crate::files;
use crate::lock::DirectoryLock;

/// The marker file of a directory whose contents are obsolete.
const MARKER: &str = "left";

/// Marks the directory to be wiped at the next startup.
pub(crate) fn mark(dir: &Path) -> Result<(), StoreError> {
    files::write_atomic(
        dir,
        MARKER,
        b"the node was removed; the next start empties this directory\n",
    )
}

/// Wipes the directory if it is marked.
pub(crate) fn clear(dir: &Path) -> Result<(), StoreError> {
    let mark = dir.join(MARKER);
    if !mark.exists() {
        return Ok(());
    }
    let _lock = DirectoryLock::acquire(dir)?;
    // Another process may have wiped the directory before this one acquired the lock.
    if !mark.exists() {
        return Ok(());
    }
    let rest = directory::contents(dir)?;
    rest.iter().filter(|path| **path != mark).try_for_each(|path| directory::remove(path))?;
    // Remove the marker last, so that the next startup finishes an interrupted wipe.
    files::sync_dir(dir)?;
    directory::remove(&mark)?;
    files::sync_dir(dir)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn wipes_only_a_marked_directory() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("raft")).unwrap();
        for name in ["identity", "raft/1.sst"] {
            std::fs::write(dir.path().join(name), "x").unwrap();
        }
        clear(dir.path()).unwrap();
        assert!(dir.path().join("raft/1.sst").exists());
        mark(dir.path()).unwrap();
        let lock = DirectoryLock::acquire(dir.path()).unwrap();
        assert_matches!(clear(dir.path()), Err(StoreError::InUse { .. }));
        assert!(dir.path().join("identity").exists(), "the directory is still in use");
        drop(lock);
        clear(dir.path()).unwrap();
        assert_eq!(files::list(dir.path()).unwrap(), [dir.path().join("LOCK")]);
    }
}
