//! File system helpers: atomic writes, directory syncs and listings.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};

use crate::error::StoreError;

/// Syncs a directory, making created, renamed and deleted entries durable.
pub(crate) fn sync_dir(dir: &Path) -> Result<(), StoreError> {
    // A failed sync is fatal, so a failed open must not be reported as one.
    let opened = File::open(dir).map_err(StoreError::io("open directory", dir))?;
    opened.sync_all().map_err(StoreError::io("sync directory", dir))
}

/// Atomically replaces the file `name`: after a crash it has either its old contents or `bytes`.
pub(crate) fn write_atomic(dir: &Path, name: &str, bytes: &[u8]) -> Result<(), StoreError> {
    replace_atomic(dir, name, |file| file.write_all(bytes))
}

/// Atomically replaces the file `name` with a new one that `write` fills.
pub(crate) fn replace_atomic(
    dir: &Path,
    name: &str,
    write: impl FnOnce(&mut File) -> std::io::Result<()>,
) -> Result<(), StoreError> {
    let temporary = dir.join(format!("{name}.tmp"));
    let path = dir.join(name);
    let mut file = File::create(&temporary).map_err(StoreError::io("create", &temporary))?;
    write(&mut file).and_then(|()| file.sync_all()).map_err(StoreError::io("write", &temporary))?;
    std::fs::rename(&temporary, &path).map_err(StoreError::io("rename", &temporary))?;
    sync_dir(dir)
}

/// Lists the entries of `dir`, sorted by name.
pub(crate) fn list(dir: &Path) -> Result<Vec<PathBuf>, StoreError> {
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(StoreError::io("list", dir))? {
        paths.push(entry.map_err(StoreError::io("list", dir))?.path());
    }
    paths.sort();
    Ok(paths)
}

/// Returns the total size of the files in `dir` and its subdirectories.
pub(crate) fn tree_bytes(dir: &Path) -> u64 {
    let mut total = 0;
    let mut folders = vec![dir.to_path_buf()];
    while let Some(folder) = folders.pop() {
        // Files may be deleted concurrently, so unreadable entries count as zero.
        let Ok(entries) = std::fs::read_dir(&folder) else { continue };
        for entry in entries.flatten() {
            match entry.metadata() {
                Ok(metadata) if metadata.is_dir() => folders.push(entry.path()),
                Ok(metadata) => total += metadata.len(),
                Err(_) => {}
            }
        }
    }
    total
}
