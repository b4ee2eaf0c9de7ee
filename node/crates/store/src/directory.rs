//! Inspects and empties a data directory as a whole, for startup, restore and decommissioning.

use std::path::{Path, PathBuf};

use crate::error::StoreError;
use crate::files;
use crate::identity::{self, Identity};

/// The marker file of an unfinished restore.
pub(crate) const RESTORE_MARKER: &str = "restoring";

/// The marker file of an unfinished recovery.
pub(crate) const RECOVERY_MARKER: &str = "recovering";

/// Entries allowed in an empty directory. File systems create the first, and a released lock leaves
/// the second.
const IGNORED_ENTRIES: [&str; 2] = ["lost+found", "LOCK"];

/// True if a restore into the directory has started but not finished.
pub(crate) fn is_restoring(dir: &Path) -> bool {
    dir.join(RESTORE_MARKER).exists()
}

/// Lists the directory, omitting the restore marker and the ignored entries.
pub(crate) fn contents(dir: &Path) -> Result<Vec<PathBuf>, StoreError> {
    let mut found = files::list(dir)?;
    found.retain(|path| {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        name != RESTORE_MARKER && !IGNORED_ENTRIES.contains(&name)
    });
    Ok(found)
}

/// Deletes a file, or a directory recursively.
pub(crate) fn remove(path: &Path) -> Result<(), StoreError> {
    let removed =
        if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) };
    removed.map_err(StoreError::io("remove", path))
}

/// Reads the directory's identity. Fails if a restore or recovery is unfinished.
pub(crate) fn identity(dir: &Path) -> Result<Option<Identity>, StoreError> {
    if is_restoring(dir) {
        return Err(StoreError::Unfinished { dir: dir.to_path_buf() });
    }
    if dir.join(RECOVERY_MARKER).exists() {
        return Err(StoreError::Recovering { dir: dir.to_path_buf() });
    }
    identity::read(dir)
}
