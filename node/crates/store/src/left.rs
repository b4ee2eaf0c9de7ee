//! A data directory whose node was removed from its cluster. A node is removed when it holds
//! nothing any more, so whoever starts there next may begin anew.
//!
//! A file says so: the node that hears it still has everything open.

use std::path::Path;

use crate::error::StoreError;
use crate::files;
use crate::lock::DirectoryLock;
use crate::restore;

/// Says that nothing in the directory is of use any more.
const MARK: &str = "left";

/// Lets the next start begin anew.
pub(crate) fn mark(dir: &Path) -> Result<(), StoreError> {
    files::write_whole(dir, MARK, b"the node was removed; the next start empties this directory\n")
}

/// Empties the directory if that was said of it.
pub(crate) fn clear(dir: &Path) -> Result<(), StoreError> {
    let mark = dir.join(MARK);
    if !mark.exists() {
        return Ok(());
    }
    let _lock = DirectoryLock::acquire(dir)?;
    // Another process may have begun anew here before the lock was free.
    if !mark.exists() {
        return Ok(());
    }
    let rest = restore::contents(dir)?;
    rest.iter().filter(|path| **path != mark).try_for_each(|path| restore::remove(path))?;
    // Last, so that what a crash has left is removed by the next start.
    files::sync_dir(dir)?;
    restore::remove(&mark)?;
    files::sync_dir(dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_directory_that_was_left_is_emptied() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("raft")).unwrap();
        for name in ["identity", "raft/1.sst"] {
            std::fs::write(dir.path().join(name), "x").unwrap();
        }
        clear(dir.path()).unwrap();
        assert!(dir.path().join("raft/1.sst").exists());
        mark(dir.path()).unwrap();
        let lock = DirectoryLock::acquire(dir.path()).unwrap();
        assert!(matches!(clear(dir.path()), Err(StoreError::InUse { .. })));
        assert!(dir.path().join("identity").exists(), "a node still runs there");
        drop(lock);
        clear(dir.path()).unwrap();
        assert_eq!(files::list(dir.path()).unwrap(), [dir.path().join("LOCK")]);
    }
}
