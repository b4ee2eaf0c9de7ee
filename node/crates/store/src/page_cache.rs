//! Keeps the log database's files out of the page cache.
//!
//! Every event passes through these files, but they are read only at startup. Left alone, they
//! would fill the cache at the append rate, evict segments, and then free hundreds of megabytes at
//! a time. Evicting their pages right after they are written lets the kernel reuse the same few
//! pages.

use std::collections::BTreeMap;
use std::fs::File;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};

use rustix::fs::{Advice, Mode, OFlags, fadvise, open};

/// Pages are evicted in steps of the kernel's largest folio size. The last step, which is still
/// being written, stays cached.
const STEP_BYTES: u64 = 2 << 20;

/// True if the file system of `dir` supports direct I/O.
pub(crate) fn supports_direct_io(dir: &Path) -> bool {
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::DIRECT | OFlags::CLOEXEC;
    open(dir, flags, Mode::WUSR).is_ok()
}

/// Evicts a file that has been synced. The call is advisory, so failure is harmless.
pub(crate) fn evict(file: &File) {
    let _ = fadvise(file, 0, None, Advice::DontNeed);
}

/// Tracks the offset up to which each file has been evicted.
#[derive(Debug, Default)]
pub(crate) struct Evictor(BTreeMap<PathBuf, u64>);

impl Evictor {
    /// Evicts the data appended to the log database's files. Returns true if there was any.
    pub(crate) fn catch_up(&mut self, files: impl Iterator<Item = PathBuf>) -> bool {
        let holds_entries =
            |path: &PathBuf| path.extension().is_some_and(|it| it == "log" || it == "blob");
        let now = files.filter(holds_entries).filter_map(|path| {
            let end = std::fs::metadata(&path).ok()?.len() / STEP_BYTES * STEP_BYTES;
            Some((path, end))
        });
        let before = std::mem::replace(&mut self.0, now.collect());
        // Skip files seen for the first time, since startup may still be reading them.
        let grown =
            self.0.iter().filter(|(path, end)| before.get(*path).is_some_and(|it| it < end));
        grown.filter_map(|(path, end)| evict_up_to(path, *end)).count() != 0
    }
}

/// Evicts a file up to `end`. Starts from offset 0 to include pages that were still dirty last
/// time. The call is advisory, so failure is harmless.
fn evict_up_to(path: &Path, end: u64) -> Option<()> {
    fadvise(File::open(path).ok()?, 0, Some(NonZeroU64::new(end)?), Advice::DontNeed).ok()
}
